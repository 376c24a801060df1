//! What a request must have, apart from its host and path, to match a rule of a Gateway API route.

use std::borrow::Cow;
use std::sync::Arc;

use http::Method;
use percent_encoding::percent_decode_str;

use super::class::Forwarding;
use super::origin;
use super::pattern::Pattern;
use super::reply::Reply;
use super::request::Request;
use crate::message::fields::starts_with;

#[derive(Debug)]
pub(crate) struct Conditions {
    pub(crate) is_grpc: bool,
    pub(crate) method: Option<Arc<str>>,
    pub(crate) headers: Vec<(Arc<str>, Expected)>,
    pub(crate) query: Vec<(Arc<str>, Expected)>,
}

#[derive(Debug)]
pub(crate) enum Expected {
    Text(Arc<str>),
    /// A pattern as written, and its compiled form, which is anchored at both ends.
    Pattern(Arc<str>, Pattern),
}

impl Expected {
    fn accepts(&self, value: Option<&[u8]>) -> Result<bool, Reply> {
        match (self, value) {
            (_, None) => Ok(false),
            (Self::Text(text), Some(value)) => Ok(text.as_bytes() == value),
            (Self::Pattern(_, pattern), Some(value)) => pattern.is_match(value),
        }
    }
}

impl Conditions {
    pub(super) fn hold(
        &self,
        request: &Request<'_>,
        forwarding: &Forwarding,
    ) -> Result<bool, Reply> {
        let fields = &request.head.fields;
        let is_grpc = || {
            request.head.method == Method::POST
                && fields
                    .get("content-type")
                    .is_some_and(|found| starts_with(found, "application/grpc"))
        };
        let method = request.announced_method.unwrap_or_else(|| request.head.method.as_str());
        if self.method.as_deref().is_some_and(|expected| expected != method)
            || (self.is_grpc && !is_grpc())
        {
            return Ok(false);
        }
        for (name, expected) in &self.headers {
            let separator: &[u8] = if name.eq_ignore_ascii_case("cookie") { b"; " } else { b"," };
            let sent = match fields.get_all(name).count() {
                0 | 1 => fields.get(name).map(Cow::Borrowed),
                _ => fields.joined(name, separator).map(Cow::Owned),
            };
            let value = origin::value(forwarding, request, name, sent);
            if !expected.accepts(value.as_deref())? {
                return Ok(false);
            }
        }
        for (name, expected) in &self.query {
            let pairs = request.query.iter().flat_map(|query| query.split('&'));
            let mut pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
            let first = pairs.find(|(found, _)| percent_decode_str(found).eq(name.bytes()));
            let value = first.map(|(_, value)| Cow::from(percent_decode_str(value)));
            if !expected.accepts(value.as_deref())? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns each condition as text.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut all = Vec::from_iter(self.method.iter().map(|method| format!("method {method}")));
        for (subject, list) in [("header", &self.headers), ("query", &self.query)] {
            all.extend(list.iter().map(|(name, expected)| match expected {
                Expected::Text(text) => format!("{subject} {name} = {text}"),
                Expected::Pattern(text, _) => format!("{subject} {name} ~ {text}"),
            }));
        }
        all
    }
}
