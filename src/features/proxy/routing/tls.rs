//! TLS settings toward clients and backends.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use objects::cluster::gateway::AlternativeName;
use tokio_rustls::rustls::CipherSuite;

use super::certificates::Identity;
use super::trust::Trust;

/// The TLS 1.2 cipher suites that the proxy has, with their IDs and OpenSSL's names.
pub(crate) const CIPHERS: [(u16, &str); 6] = [
    (0xc02c, "ECDHE-ECDSA-AES256-GCM-SHA384"),
    (0xc030, "ECDHE-RSA-AES256-GCM-SHA384"),
    (0xcca9, "ECDHE-ECDSA-CHACHA20-POLY1305"),
    (0xcca8, "ECDHE-RSA-CHACHA20-POLY1305"),
    (0xc02b, "ECDHE-ECDSA-AES128-GCM-SHA256"),
    (0xc02f, "ECDHE-RSA-AES128-GCM-SHA256"),
];

/// Returns OpenSSL's names for the version and the cipher suite of a connection.
pub(crate) fn names(suite: CipherSuite) -> (&'static str, String) {
    match CIPHERS.iter().find(|(id, _)| *id == u16::from(suite)) {
        Some((_, name)) => ("TLSv1.2", (*name).to_owned()),
        None => ("TLSv1.3", suite.as_str().unwrap_or_default().replace("TLS13_", "TLS_")),
    }
}

/// The protocol versions and cipher suites that may be negotiated.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Versions {
    pub(crate) has_tls12: bool,
    pub(crate) has_tls13: bool,
    /// The IDs of the TLS 1.2 cipher suites in order of preference. `None` allows all.
    pub(crate) ciphers: Option<Arc<[u16]>>,
}

impl Default for Versions {
    fn default() -> Self {
        Self { has_tls12: true, has_tls13: true, ciphers: None }
    }
}

impl Versions {
    /// Returns the rank of a TLS 1.2 cipher suite, or `None` if it is not allowed.
    pub(crate) fn rank(&self, suite: CipherSuite) -> Option<usize> {
        let Some(ciphers) = &self.ciphers else { return Some(0) };
        ciphers.iter().position(|id| *id == u16::from(suite))
    }
}

/// How a host negotiates TLS with its clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Handshake {
    pub(crate) versions: Versions,
    pub(crate) follows_client_order: bool,
    pub(crate) lacks_http2: bool,
}

/// How a route negotiates TLS with its backends. Connections are shared only if this is equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct BackendTls {
    /// Whether the handshake names the server (SNI).
    pub(crate) sends_name: bool,
    pub(crate) verification: Verification,
    /// If there are any, the certificate needs one of them instead of the server's name.
    pub(crate) alternative_names: Vec<AlternativeName>,
    /// The client certificate.
    pub(crate) identity: Option<Same<Identity>>,
    pub(crate) versions: Versions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) enum Verification {
    #[default]
    None,
    /// Against the system's certificate authorities.
    System,
    /// Against these authorities, with at most so many intermediate ones.
    Trust(Same<Trust>, usize),
}

/// A shared value that is equal only to itself.
#[derive(Debug)]
pub(crate) struct Same<T>(pub(crate) Arc<T>);

impl<T> Clone for Same<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> PartialEq for Same<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Eq for Same<T> {}

impl<T> Hash for Same<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}
