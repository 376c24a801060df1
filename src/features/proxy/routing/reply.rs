//! Responses that the proxy generates.

use std::borrow::Cow;

use http::StatusCode;

/// The status with which nginx closes a connection without a response.
pub(crate) const NO_RESPONSE: u16 = 444;

/// A response that does not come from a backend.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    /// The cause, for the access log and explanations. Clients do not see it.
    pub(crate) reason: Cow<'static, str>,
    pub(crate) headers: Vec<(&'static str, Vec<u8>)>,
    /// The body, if it is not the name of the status.
    pub(crate) text: Option<Box<str>>,
    /// Whether a directive of a snippet has asked for it.
    pub(crate) is_from_snippet: bool,
}

impl Reply {
    pub(crate) fn new(status: StatusCode, reason: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status,
            reason: reason.into(),
            headers: Vec::new(),
            text: None,
            is_from_snippet: false,
        }
    }

    pub(crate) fn bad_request(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }

    pub(crate) fn forbidden(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::FORBIDDEN, reason)
    }

    pub(crate) fn not_found(reason: &'static str) -> Self {
        Self::new(StatusCode::NOT_FOUND, reason)
    }

    pub(crate) fn unavailable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    pub(crate) fn too_large() -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "the body exceeds proxy-body-size")
    }

    pub(crate) fn redirect(status: StatusCode, location: String, reason: &'static str) -> Self {
        if location.contains(|character: char| character.is_ascii_control()) {
            return Self::bad_request("the request yields an invalid redirect");
        }
        Self::new(status, reason).with("Location", location.replace(' ', "%20"))
    }

    pub(super) fn by_snippet(self) -> Self {
        Self { is_from_snippet: true, ..self }
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}
