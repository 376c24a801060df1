//! The spellings of a path that a backend may read as the path of a protected route.
//!
//! The proxy cannot know how a backend reads a path, so no reading may skip an access control:
//!
//! | spelling | reading | backends |
//! |---|---|---|
//! | `/admin%2Fusers` | `/admin/users` | WSGI servers, Go, nginx |
//! | `/admin%5Cusers` | `/admin/users` | IIS |
//! | `/admin;a/users` | `/admin/users` | Servlet containers |
//! | `//a/admin/users` | `/admin/users` | Those that parse the target as a URL, as with Node.js |
//! | `/ADMIN/users/` | `/admin/users` | Express, ASP.NET |

use std::borrow::Cow;

use super::path::{leaves_its_directory, normalize, split_at_escaped_slashes};
use super::reply::Reply;
use super::request::Request;

/// A route of an Ingress, or a match of a Gateway API rule.
pub(super) trait Guarded {
    /// Returns its path or pattern.
    fn path(&self) -> &str;

    /// Whether it authenticates or rejects any of its requests.
    fn is_protected(&self) -> bool;

    /// Whether a request that it admits has passed the access controls of `other`.
    fn covers(&self, other: &Self) -> bool;
}

/// Selects the routes that a lookup compares without regard to letter case and a final slash.
pub(super) type IsLoose<'a, T> = &'a dyn Fn(&T) -> bool;

/// How `%2F` is matched, unless only the other way leads to a protected route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EscapedSlash {
    Text,
    Separator,
}

/// Returns the form of a [match key](super::path::match_key) by which its request is routed.
pub(super) fn routed_key<'k, 't, T: Guarded + 't>(
    key: Cow<'k, str>,
    usual: EscapedSlash,
    find: impl Fn(&str, IsLoose<'_, T>) -> Result<Option<&'t T>, Reply>,
) -> Result<Cow<'k, str>, Reply> {
    if !key.contains("%2F") {
        return Ok(key);
    }

    let (usual, other) = match (usual, split_at_escaped_slashes(key.clone())) {
        (EscapedSlash::Text, None) => return Ok(key),
        (EscapedSlash::Text, Some(split)) => (key, split),
        (EscapedSlash::Separator, None) => return Err(invalid_path()),
        (EscapedSlash::Separator, Some(split)) => (split, key),
    };

    let is_protected =
        |key: &str| find(key, &|_| false).map(|found| found.is_some_and(T::is_protected));
    let needs_other = !is_protected(&usual)? && is_protected(&other)?;
    Ok(if needs_other { other } else { usual })
}

/// Fails if a backend may read the path as that of a protected route which `own` does not cover.
/// Only a host with a protected route needs this check.
pub(super) fn check<'t, T: Guarded + 't>(
    request: &Request<'_>,
    key: &str,
    own: &T,
    find: impl Fn(&str, IsLoose<'_, T>) -> Result<Option<&'t T>, Reply>,
) -> Result<(), Reply> {
    let is_evaded =
        |other: &T| !std::ptr::eq(other, own) && other.is_protected() && !own.covers(other);
    let is_loose = |other: &T| is_evaded(other) && !are_told_apart(own.path(), other.path());

    check_readings(request, key, |reading| Ok(find(reading, &is_loose)?.is_some_and(is_evaded)))
}

/// Fails if `is_protected` holds for `key`, or for another path that a backend may take it for.
pub(super) fn check_readings(
    request: &Request<'_>,
    key: &str,
    is_protected: impl Fn(&str) -> Result<bool, Reply>,
) -> Result<(), Reply> {
    let has_authority = !request.is_rewritten && request.target.starts_with("//");
    let others = other_readings(key, has_authority).ok_or_else(invalid_path)?;
    for reading in others.iter().map(String::as_str).chain([key]) {
        if is_protected(reading)? {
            return Err(Reply::bad_request("a backend may read the path as a protected one"));
        }
    }
    Ok(())
}

/// Whether two routes differ only in letter case or a final slash. Their backends then regard both.
fn are_told_apart(one: &str, other: &str) -> bool {
    one != other && one.trim_end_matches('/').eq_ignore_ascii_case(other.trim_end_matches('/'))
}

/// Returns the other paths that backends may take `key` for, of which there are fewer than 32.
/// Returns `None` if one has a `..` segment, because servers disagree about where it leads.
fn other_readings(key: &str, has_authority: bool) -> Option<Vec<String>> {
    let has_other =
        has_authority || key.contains(';') || key.contains("%2F") || key.contains("%5C");
    if !has_other {
        return Some(Vec::new());
    } else if leaves_its_directory(key) {
        return None;
    }

    let mut all = vec![key.to_owned()];
    if has_authority {
        all.push(without_authority(key).to_owned());
    }

    // Some servers remove parameters before they decode a path, and others afterwards.
    let steps: [fn(&str) -> String; 4] = [
        without_parameters,
        |path| path.replace("%2F", "/"),
        |path| path.replace("%5C", "/"),
        without_parameters,
    ];
    for step in steps {
        for ix in 0..all.len() {
            let reading = normalize(&step(&all[ix]))?.into_owned();
            if !all.contains(&reading) {
                all.push(reading);
            }
        }
    }
    Some(all.split_off(1))
}

fn without_authority(key: &str) -> &str {
    key.match_indices('/').nth(1).map_or("/", |(ix, _)| &key[ix..])
}

fn without_parameters(path: &str) -> String {
    let names = path.split('/').filter_map(|segment| segment.split(';').next());
    Vec::from_iter(names).join("/")
}

fn invalid_path() -> Reply {
    Reply::bad_request("invalid path")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_combine_in_any_order() {
        for (key, expected) in [
            ("/a/b%20c", &[][..]),
            ("/a%2F%2Fb", &["/a/b"]),
            ("/a%5Cb%2Fc", &["/a%5Cb/c", "/a/b%2Fc", "/a/b/c"]),
            ("/;x/.;y/a", &["/a"]),
            ("/a;x%2Fb/c", &["/a/c", "/a;x/b/c", "/a/b/c"]),
        ] {
            assert_eq!(other_readings(key, false).unwrap(), expected, "{key}");
        }

        assert_eq!(other_readings("/host/a", true).unwrap(), ["/a"]);
        assert_eq!(other_readings("/host", true).unwrap(), ["/"]);
    }

    #[test]
    fn a_hidden_dot_segment_has_no_reading() {
        for key in ["/a/..%2Fb", "/a%5C..%5Cb", "/a%2F..;x/b"] {
            assert_eq!(other_readings(key, false), None, "{key}");
        }
    }
}
