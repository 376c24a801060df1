//! Normalization of request paths, so that routing, access control and the backend agree.

use std::borrow::Cow;
use std::fmt::Write as _;

use percent_encoding::{
    AsciiSet, CONTROLS, percent_decode_str, percent_encode, utf8_percent_encode,
};

/// Normalizes a path (RFC 3986 §6.2.2): decodes unreserved characters, encodes those that a path
/// may not contain, resolves `.` and `..`, and merges slashes. `%2F` stays encoded.
///
/// Returns `None` for a relative path, an invalid escape, a NUL, or a `..;` segment, which some
/// servers treat as `..`.
pub(crate) fn normalize(path: &str) -> Option<Cow<'_, str>> {
    let bytes = path.as_bytes();
    if bytes.first() != Some(&b'/') {
        return None;
    }
    let is_plain =
        bytes.iter().all(|byte| is_unreserved(*byte) || is_delimiter(*byte) || *byte == b'/');
    if is_plain && !bytes.windows(2).any(|pair| matches!(pair, b"//" | b"/.")) {
        return Some(path.into());
    }
    let recoded = recode(path, is_unreserved)?;
    let mut normal = String::with_capacity(recoded.len());
    let mut ends_with_slash = false;
    for segment in recoded.split('/') {
        ends_with_slash = matches!(segment, "" | "." | "..");
        match segment {
            "" | "." => {}
            ".." => normal.truncate(normal.rfind('/').unwrap_or(0)),
            _ if segment.starts_with("..;") || segment.starts_with("..%3B") => return None,
            _ => normal.extend(["/", segment]),
        }
    }
    if ends_with_slash {
        normal.push('/');
    }
    Some(normal.into())
}

/// Returns the path that a backend gets: as it was sent, but with `.` and `..` resolved as in
/// [`normalize`]. A backslash is encoded, because some servers treat it as a slash.
pub(crate) fn resolve_dots(path: &str) -> Cow<'_, str> {
    if !path.bytes().any(|byte| matches!(byte, b'%' | b'\\')) && !path.contains("/.") {
        return path.into();
    }
    let mut resolved = String::with_capacity(path.len());
    let mut ends_with_dots = false;
    for segment in path.split('/').skip(1) {
        let dots = segment.replace("%2e", ".").replace("%2E", ".");
        ends_with_dots = dots == "." || dots == "..";
        if dots == ".." {
            resolved.truncate(resolved.trim_end_matches('/').rfind('/').unwrap_or(0));
        } else if !ends_with_dots {
            resolved.extend(["/", &segment.replace('\\', "%5C")]);
        }
    }
    if ends_with_dots {
        resolved.push('/');
    }
    resolved.into()
}

/// Reads `%2F` in a [match key](match_key) as a slash, as nginx and many backends do. Returns `None`
/// if that reveals a `..` segment: servers disagree about where such a path leads.
pub(crate) fn split_at_escaped_slashes(key: Cow<'_, str>) -> Option<Cow<'_, str>> {
    if !key.contains("%2F") {
        return Some(key);
    }
    let split = key.replace("%2F", "/");
    normalize(&split).filter(|_| !leaves_its_directory(&split)).map(|key| key.into_owned().into())
}

/// Returns what follows the first `count` segments of a path and the slash after them, or `None` if
/// the path ends there. Segments are counted as [`split_at_escaped_slashes`] leaves them.
pub(super) fn after_segments(path: &str, mut count: usize) -> Option<&str> {
    let mut rest = path.strip_prefix('/')?;
    while count > 0 {
        let (segment, after) = rest.match_indices(['/', '%']).find_map(|(ix, _)| {
            let after =
                ["/", "%2F", "%2f"].iter().find_map(|slash| rest[ix..].strip_prefix(slash))?;
            Some((&rest[..ix], after))
        })?;
        count -= usize::from(!matches!(segment, "" | "." | "%2E" | "%2e"));
        rest = after;
    }
    Some(rest)
}

/// Returns the text that nginx matches patterns against. Slashes, and what would change the meaning
/// of the text as a target or a header, stay encoded.
pub(crate) fn decode(path: &str) -> Cow<'_, str> {
    if !path.contains('%') {
        return path.into();
    }
    let (mut decoded, mut rest) = (Vec::with_capacity(path.len()), path.as_bytes());
    while let [first, after @ ..] = rest {
        let digits = after
            .get(..2)
            .filter(|digits| *first == b'%' && digits.iter().all(u8::is_ascii_hexdigit));
        let byte =
            digits.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok());
        let byte = byte.filter(|byte| !byte.is_ascii_control() && !b"/%?#\\".contains(byte));
        decoded.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &after[2..] } else { after };
    }
    // Bytes that are not UTF-8 match no text, and must not hide the rest of the path.
    escape_invalid_utf8(&decoded).into()
}

/// Converts bytes to text, with an escape for each byte that is not UTF-8.
pub(super) fn escape_invalid_utf8(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(percent_encode(chunk.invalid(), CONTROLS));
    }
    text
}

/// Returns the value of nginx's `$uri` for a normalized path.
pub(crate) fn uri(path: &str) -> Cow<'_, str> {
    if !path.contains("%2F") {
        return decode(path);
    }
    let mut uri = decode(path).replace("%2F", "/");
    while uri.contains("//") || uri.contains("/./") {
        uri = uri.replace("//", "/").replace("/./", "/");
    }
    uri.into()
}

/// Whether a backend could read a segment of `path` as `..`.
pub(crate) fn leaves_its_directory(path: &str) -> bool {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    decoded.split(['/', '\\']).any(|segment| segment == ".." || segment.starts_with("..;"))
}

/// Encodes the characters that cannot appear in a request line.
pub(crate) fn escape_target(target: &str) -> Cow<'_, str> {
    const UNSAFE: &AsciiSet = &CONTROLS.add(b' ').add(b'#');
    utf8_percent_encode(target, UNSAFE).into()
}

/// Returns the form of a normalized path that routes are compared with. It also decodes the
/// delimiters, because most backends do not distinguish `%3A` from `:`.
pub(crate) fn match_key(normal: &str) -> Cow<'_, str> {
    let decoded = normal.contains('%').then(|| recode(normal, is_delimiter)).flatten();
    decoded.map_or(Cow::Borrowed(normal), Cow::Owned)
}

/// Decodes the escapes of the bytes that `decodes` selects, and writes all others in upper case.
fn recode(path: &str, decodes: fn(u8) -> bool) -> Option<String> {
    let (mut recoded, mut bytes) = (String::with_capacity(path.len()), path.bytes());
    while let Some(byte) = bytes.next() {
        let (byte, is_literal) = match byte {
            b'%' => {
                let mut digit = || char::from(bytes.next()?).to_digit(16);
                let byte = u8::try_from(digit()? * 16 + digit()?).ok()?;
                (byte, decodes(byte))
            }
            _ => (byte, is_unreserved(byte) || is_delimiter(byte) || byte == b'/'),
        };
        match byte {
            0 => return None,
            _ if is_literal => recoded.push(byte.into()),
            _ => write!(recoded, "%{byte:02X}").ok()?,
        }
    }
    Some(recoded)
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// Whether `byte` is one of the other characters that a segment may contain (RFC 3986 §3.3).
fn is_delimiter(byte: u8) -> bool {
    matches!(byte, b'!' | b'$' | b'&'..=b',' | b':' | b';' | b'=' | b'@')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_paths_have_one_form() {
        for (path, normal) in [
            ("/", "/"),
            ("/a/b.c/", "/a/b.c/"),
            ("//a///b", "/a/b"),
            ("/a/./b/../c", "/a/c"),
            ("/a/b/..", "/a/"),
            ("/../../a", "/a"),
            ("/a/%2e%2E/%62", "/b"),
            ("/a%2fb/..%2F", "/a%2Fb/..%2F"),
            ("/a/%252e%252e/b", "/a/%252e%252e/b"),
            ("/.well-known/..x", "/.well-known/..x"),
            ("/a\\b/\u{e9}%2b", "/a%5Cb/%C3%A9%2B"),
        ] {
            assert_eq!(normalize(path).as_deref(), Some(normal), "{path}");
            assert_eq!(normalize(normal).as_deref(), Some(normal));
        }
        for path in ["", "*", "a", "/%", "/%2", "/%zz", "/%00", "/a/..;/b", "/a/%2e.%3b/b"] {
            assert_eq!(normalize(path), None, "{path}");
        }
        assert_eq!(match_key("/a%3Ab%2Fc%20"), "/a:b%2Fc%20");
    }

    #[test]
    fn backend_gets_a_path_that_is_routed_alike() {
        for (path, forwarded) in [
            ("//a///b%2f%62", "//a///b%2f%62"),
            ("/a//b/./c", "/a//b/c"),
            ("/a//%2E%2e/b", "/b"),
            ("/a/b/..", "/a/"),
            ("/..", "/"),
            ("/a\\..\\b", "/a%5C..%5Cb"),
        ] {
            assert_eq!(resolve_dots(path), forwarded);
            assert_eq!(normalize(forwarded), normalize(path));
        }
        assert_eq!(split_at_escaped_slashes("/a%2F%2Fb".into()).as_deref(), Some("/a/b"));
        assert_eq!(split_at_escaped_slashes("/a/..%2Fb".into()), None);
        assert_eq!(uri("/b%C3%BCro%2F%2F%3A%20%E9%3F%0A%25"), "/b\u{fc}ro/: %E9%3F%0A%25");
    }
}
