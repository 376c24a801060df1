//! Access control by source address and by client certificate.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use http::StatusCode;
use ipnetwork::IpNetwork;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::certificates::Certificate;
use super::pattern::Pattern;
use super::reply::Reply;
use super::request::{ClientCertificate, Peer, Request};
use super::template::Template;
use super::trust::{Invalid, Trust, Usage};

/// An `allow` or `deny` directive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rule {
    /// `None` stands for all addresses.
    pub(crate) range: Option<IpNetwork>,
    pub(crate) allows: bool,
}

/// Returns the verdict of the first rule that covers `client`.
pub(super) fn verdict<'r>(
    mut rules: impl Iterator<Item = &'r Rule>,
    client: IpAddr,
) -> Option<bool> {
    let covers = |rule: &&Rule| rule.range.is_none_or(|range| range.contains(client));
    rules.find(covers).map(|rule| rule.allows)
}

pub(super) fn is_in(ranges: &[IpNetwork], address: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(address))
}

pub(super) fn source_denied() -> Reply {
    Reply::forbidden("the source address is not allowed")
}

/// What a host asks of client certificates.
#[derive(Debug)]
pub(crate) struct ClientAuth {
    pub(crate) demand: Demand,
    /// Maximum number of intermediate authorities.
    pub(crate) depth: usize,
    /// The pattern that the subject must match.
    pub(crate) subject: Option<Pattern>,
    /// Where to redirect clients without a valid certificate.
    pub(crate) error_page: Option<Template>,
    /// Whether backends get the whole certificate.
    pub(crate) passes_certificate: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    /// None is requested.
    Off,
    Required,
    /// A client may have none, but not an invalid one.
    Optional,
    /// The same, but the backend decides about an unknown issuer.
    Any,
}

impl ClientAuth {
    /// Checks the certificate of a request's connection.
    ///
    /// The handshake only proves that the client has the key. Verifying here lets the client get an
    /// HTTP response, and applies a changed authority to open connections and resumed sessions.
    pub(super) fn check(&self, trust: &Arc<Trust>, request: &mut Request<'_>) -> Result<(), Reply> {
        let is_misdirected =
            request.peer.server_name.as_ref().is_some_and(|name| *name != request.host);
        if self.demand != Demand::Off && is_misdirected {
            let reason = "the host differs from the one in the TLS handshake";
            return Err(Reply::new(StatusCode::MISDIRECTED_REQUEST, reason));
        }
        let now = UnixTime::since_unix_epoch(request.arrived_at.as_duration().unsigned_abs());
        request.certificate = self.verify(trust, request.peer, now);
        let problem = match (self.demand, request.certificate.as_ref().map(|found| &found.result)) {
            (Demand::Required, None) => Some("a client certificate is required".to_owned()),
            (Demand::Off, _) | (Demand::Any, Some(Err(Invalid::UnknownIssuer))) => None,
            (_, Some(Err(why))) => Some(format!("invalid client certificate: {why}")),
            _ => None,
        };
        if let Some(problem) = problem {
            let Some(page) = &self.error_page else { return Err(Reply::bad_request(problem)) };
            let redirect = Reply::redirect(StatusCode::FOUND, page.expand(request), "");
            return Err(Reply { reason: problem.into(), ..redirect });
        }
        let Some(pattern) = &self.subject else { return Ok(()) };
        let subject = request.certificate.as_ref().map(|found| found.parsed.subject());
        if pattern.is_match(subject.unwrap_or_default())? {
            Ok(())
        } else {
            Err(Reply::forbidden("the client certificate does not match auth-tls-match-cn"))
        }
    }

    /// Checks the certificate of a request to a Gateway. The handshake has done that too, but the
    /// authorities may have changed since.
    pub(super) fn check_again(
        &self,
        trust: &Arc<Trust>,
        request: &mut Request<'_>,
    ) -> Result<(), Reply> {
        let now = UnixTime::since_unix_epoch(request.arrived_at.as_duration().unsigned_abs());
        request.certificate = self.verify(trust, request.peer, now);
        let is_valid = request.certificate.as_ref().is_some_and(|found| found.result.is_ok());
        if is_valid || request.peer.is_imagined || self.demand != Demand::Required {
            return Ok(());
        }
        // This status makes a client open a new connection.
        Err(Reply::new(
            StatusCode::MISDIRECTED_REQUEST,
            "the connection has no valid client certificate",
        ))
    }

    fn verify(
        &self,
        trust: &Arc<Trust>,
        peer: &Peer,
        now: UnixTime,
    ) -> Option<Rc<ClientCertificate>> {
        let chain = peer.chain.split_first()?;
        let mut verified = peer.verified.borrow_mut();
        let is_current = |known: &Rc<ClientCertificate>| {
            Arc::ptr_eq(&known.checked_against.0, trust) && known.checked_against.1 == self.depth
        };
        if !verified.as_ref().is_some_and(is_current) {
            *verified = Some(Rc::new(ClientCertificate {
                // The handshake has failed if this does.
                parsed: Certificate::parse(chain.0).ok()?,
                result: trust.verify(chain, Usage::Client, self.depth, now),
                checked_against: (Arc::clone(trust), self.depth),
            }));
        }
        verified.clone()
    }
}
