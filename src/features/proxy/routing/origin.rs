//! The headers that describe a request's client. Routes match the values that backends get.

use std::borrow::Cow;

use super::class::Forwarding;
use super::request::Request;
use super::variables;
use crate::message::fields::{is, starts_with};

/// Passes the name and value of each header that the proxy sets to `take`.
pub(super) fn describe(
    forwarding: &Forwarding,
    request: &Request<'_>,
    mut take: impl FnMut(&str, &str),
) {
    let is_believed = forwarding.believes(request);
    let believed = |name| if is_believed { request.fields().text(name) } else { None };

    let client = request.client_text();
    take("X-Real-IP", &client);
    if forwarding.trusts(request) || forwarding.passes_chain {
        take("X-Forwarded-For", &variables::forwarded_chain(request));
    } else {
        take("X-Forwarded-For", &client);
    }

    let host = forwarding.original_host(request).or_else(|| believed("x-forwarded-host"));
    take("X-Forwarded-Host", host.unwrap_or(request.authority));
    take("X-Forwarded-Port", believed("x-forwarded-port").unwrap_or(&request.port()));
    take("X-Forwarded-Proto", request.scheme());
}

/// Whether a header is accepted only from a proxy that is believed.
pub(super) fn is_claim(name: &[u8]) -> bool {
    ["x-forwarded-", "ssl-client-"].iter().any(|start| starts_with(name, start))
        || ["forwarded", "x-real-ip", "x-scheme"].iter().any(|whole| is(name, whole))
}

/// Returns the value of a header for a route's match. `sent` is the client's own.
pub(super) fn value<'r>(
    forwarding: &Forwarding,
    request: &Request<'_>,
    name: &str,
    sent: Option<Cow<'r, [u8]>>,
) -> Option<Cow<'r, [u8]>> {
    if !is_claim(name.as_bytes()) {
        return sent;
    }

    let mut found = sent.filter(|_| forwarding.believes(request));
    describe(forwarding, request, |own, value| {
        if own.eq_ignore_ascii_case(name) {
            found = Some(Vec::from(value).into());
        }
    });
    found
}
