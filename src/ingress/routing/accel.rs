//! nginx's internal redirects, which a backend asks for with `X-Accel-Redirect`.

use http::{Method, StatusCode};

use super::decide::Matched;
use super::reply::Reply;
use crate::ingress::message::head::{RequestHead, ResponseHead};

pub(crate) const HEADER: &str = "x-accel-redirect";

/// The headers of the first response that replace those of the final one.
const KEPT: [&str; 4] = ["Content-Type", "Content-Disposition", "Cache-Control", "Expires"];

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
    head.target = target.replace(' ', "%20").replace('\t', "%09");
    if head.method != Method::HEAD {
        head.method = Method::GET;
    }
    for name in ["content-length", "transfer-encoding", "expect", "upgrade"] {
        head.fields.remove(name);
    }
    Ok(head)
}

/// Copies what the response that has redirected says about the final one.
pub(crate) fn keep_headers(first: &ResponseHead, last: &mut ResponseHead) {
    for name in KEPT.into_iter().filter(|name| first.fields.contains(name)) {
        last.fields.remove(name);
        first.fields.get_all(name).for_each(|value| last.fields.append(name, value));
    }
    first.fields.get_all("set-cookie").for_each(|value| last.fields.append("Set-Cookie", value));
}
