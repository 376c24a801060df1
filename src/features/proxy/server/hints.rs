//! A backend's 103 responses (RFC 8297) on their way to a client.

use std::cell::{Cell, RefCell};

use http::HeaderMap;

use super::convert;
use crate::message::fields::{Fields, is};

/// Maximum number of them for one request.
const HINTS_MAX: usize = 4;

#[derive(Debug, Default)]
pub(super) struct EarlyHints {
    waiting: RefCell<Vec<HeaderMap>>,
    count: Cell<usize>,
}

impl EarlyHints {
    /// Keeps only the headers that browsers use, because a route may hide others.
    pub(super) fn add(&self, mut fields: Fields) {
        fields.retain(|name| is(name, "link") || is(name, "content-security-policy"));
        self.count.update(|count| count + 1);

        // An invalid hint is no reason to fail the response.
        let headers = convert::to_headers(&fields).ok();
        self.waiting.borrow_mut().extend(headers.filter(|_| self.count.get() <= HINTS_MAX));
    }

    pub(super) fn take(&self) -> Vec<HeaderMap> {
        self.waiting.take()
    }
}
