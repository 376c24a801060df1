//! The parts of a Gateway.

use std::net::IpAddr;
use std::sync::Arc;

use super::reference::Reference;
use crate::cluster::labels::LabelSelector;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    pub name: Arc<str>,
    /// Empty for all hosts.
    pub hostname: Arc<str>,
    pub port: u16,
    /// `None` for another implementation's protocol.
    pub protocol: Option<ListenerProtocol>,
    pub certificates: Vec<Reference>,
    pub route_namespaces: Namespaces,
    /// The allowed kinds. One of another API group has the form `KIND.GROUP`.
    pub route_kinds: Vec<Arc<str>>,
    /// Whether it has `filters`, which may authenticate its requests.
    pub has_filters: bool,
}

/// A listener's protocol together with its TLS mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerProtocol {
    Http,
    Https,
    TlsPassthrough,
    TlsTerminate,
    Tcp,
    Udp,
}

impl ListenerProtocol {
    pub fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Https)
    }

    pub fn is_tls(self) -> bool {
        self.terminates_tls() || self == Self::TlsPassthrough
    }

    pub fn terminates_tls(self) -> bool {
        matches!(self, Self::Https | Self::TlsTerminate)
    }
}

/// The namespaces whose objects may attach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Namespaces {
    #[default]
    None,
    Same,
    All,
    Selector(LabelSelector),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Address {
    Ip(IpAddr),
    /// An IP address that the implementation chooses.
    Any,
    /// A host name, or another implementation's type.
    Unsupported,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientValidation {
    pub authorities: Vec<Reference>,
    /// Whether the mode is `AllowInsecureFallback`.
    pub is_optional: bool,
}
