//! nginx's internal redirects, which a backend asks for with `X-Accel-Redirect`.

use http::{Method, StatusCode};

use super::matched::Matched;
use super::path::escape_target;
use super::reply::Reply;
use crate::message::fields::Fields;
use crate::message::head::{RequestHead, ResponseHead};

pub(crate) const HEADER: &str = "x-accel-redirect";

/// The headers of the first response that replace those of the final one.
const REPLACED: [&str; 2] = ["Content-Disposition", "Expires"];

/// Those that are added to it.
const ADDED: [&str; 2] = ["Cache-Control", "Set-Cookie"];

pub(crate) fn is_asked(response: &ResponseHead, matched: &Matched<'_>) -> bool {
    matched.route.is_some_and(|route| route.policy.class.is_nginx)
        && response.fields.contains(HEADER)
        && !matched.edits().any(|edits| edits.ignores_internal_redirects)
}

/// Returns the request that `response` asks for, which has no body.
pub(crate) fn request(
    original: &RequestHead,
    response: &ResponseHead,
) -> Result<RequestHead, Reply> {
    let is_path = |text: &&str| text.starts_with('/');
    let target = response.fields.text(HEADER).filter(is_path);
    let target = target
        .ok_or_else(|| Reply::new(StatusCode::BAD_GATEWAY, "X-Accel-Redirect has no path"))?;
    let mut head = original.clone();
    head.target = escape_target(target).into_owned();
    if head.method != Method::HEAD {
        head.method = Method::GET;
    }
    for name in ["content-length", "transfer-encoding", "expect", "upgrade"] {
        head.fields.remove(name);
    }
    Ok(head)
}

/// Copies what the response that has redirected says about the final one.
pub(crate) fn keep_headers(first: &Fields, last: &mut Fields) {
    // Frameworks label even an empty response as HTML, which a file must not inherit.
    let lacks_type = !last.contains("Content-Type");
    for name in REPLACED.into_iter().filter(|name| first.contains(name)) {
        last.remove(name);
    }
    for name in REPLACED.into_iter().chain(ADDED).chain(lacks_type.then_some("Content-Type")) {
        first.get_all(name).for_each(|value| last.append(name, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_keeps_its_media_type() {
        let fields = |media_type: &str, cache: &str| {
            let mut fields = Fields::default();
            fields.append("Content-Type", media_type);
            fields.append("Cache-Control", cache);
            fields
        };
        let (first, mut last) = (fields("text/html", "private"), fields("image/png", "max-age=1"));
        keep_headers(&first, &mut last);
        assert_eq!(Vec::from_iter(last.get_all("content-type")), [b"image/png"]);
        assert_eq!(last.get_all("cache-control").count(), 2);
        last.remove("content-type");
        keep_headers(&first, &mut last);
        assert_eq!(last.text("content-type"), Some("text/html"));
    }
}
