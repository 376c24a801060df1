//! The backend connections that carry a client's login.
//!
//! NTLM and Negotiate (RFC 4559) authenticate a connection instead of a request. Such a connection
//! never returns to the pool: it serves the client's later requests, and ends with the client's own.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;

use http::StatusCode;

use super::key::Key;
use super::pool::Link;
use crate::message::fields::starts_with;
use crate::message::head::{RequestHead, ResponseHead};

const SCHEMES: [&str; 4] = ["NTLM", "Negotiate", "Nego2", "Kerberos"];

/// Maximum number of idle backend connections of one client connection. The oldest is closed.
const KEPT_MAX: usize = 4;

pub(super) fn has_credentials(request: &RequestHead) -> bool {
    let names = ["authorization", "proxy-authorization"];
    names.into_iter().flat_map(|name| request.fields.elements(name)).any(is_for_connection)
}

pub(super) fn is_challenge(response: &ResponseHead) -> bool {
    let name = match response.status {
        StatusCode::UNAUTHORIZED => "www-authenticate",
        StatusCode::PROXY_AUTHENTICATION_REQUIRED => "proxy-authenticate",
        _ => return false,
    };
    response.fields.elements(name).any(is_for_connection)
}

fn is_for_connection(value: &[u8]) -> bool {
    SCHEMES.into_iter().any(|scheme| starts_with(value, scheme))
}

/// The idle backend connections of one client connection, the most recently used last.
#[derive(Default)]
pub(super) struct Logins(RefCell<Vec<Kept>>);

struct Kept {
    client: Option<IpAddr>,
    key: Key,
    link: Link,
}

/// The client of a request.
#[derive(Clone)]
pub(super) struct Owner {
    pub(super) logins: Rc<Logins>,
    /// It tells apart the clients of a trusted proxy, which share its connections.
    pub(super) client: Option<IpAddr>,
}

impl Owner {
    pub(super) fn has_any(&self) -> bool {
        !self.logins.0.borrow().is_empty()
    }

    pub(super) fn has(&self, key: &Key) -> bool {
        self.logins.0.borrow().iter().any(|kept| self.fits(kept, key))
    }

    pub(super) fn take(&self, key: &Key) -> Option<Link> {
        let mut all = self.logins.0.borrow_mut();
        all.retain_mut(|kept| kept.link.is_idle());

        let ix = all.iter().rposition(|kept| self.fits(kept, key))?;
        Some(all.remove(ix).link)
    }

    /// Keeps a connection if its exchange is complete.
    pub(super) fn keep(&self, key: Key, link: Link) {
        let Some(link) = link.for_next_request() else { return };

        let mut all = self.logins.0.borrow_mut();
        if all.len() == KEPT_MAX {
            all.remove(0);
        }
        all.push(Kept { client: self.client, key, link });
    }

    /// Small and large requests need the same login, so `is_bulk` does not count.
    fn fits(&self, kept: &Kept, key: &Key) -> bool {
        kept.client == self.client && kept.key == Key { is_bulk: kept.key.is_bulk, ..key.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connection_schemes_count() {
        for (value, expected) in [
            ("Negotiate YW5u", true),
            ("ntlm", true),
            ("Basic realm=\"a\", NTLM", true),
            ("Basic TlRMTQ==", false),
            ("Bearer Negotiate", false),
        ] {
            let mut request = RequestHead::default();
            request.fields.append("Authorization", value);
            assert_eq!(has_credentials(&request), expected, "{value}");

            let mut response =
                ResponseHead { status: StatusCode::UNAUTHORIZED, ..ResponseHead::default() };
            response.fields.append("WWW-Authenticate", value);
            assert_eq!(is_challenge(&response), expected, "{value}");
        }
    }
}
