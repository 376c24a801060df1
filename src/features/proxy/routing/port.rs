//! The names of ports.

use std::fmt;

use objects::cluster::{ObjectName, Protocol};

/// A TCP or UDP port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port {
    /// The port number.
    pub number: u16,
    /// Whether it is for UDP instead of TCP.
    pub is_udp: bool,
}

impl Port {
    pub(crate) fn tcp(number: u16) -> Self {
        Self { number, is_udp: false }
    }

    /// Returns its protocol in a Service.
    pub fn protocol(self) -> Protocol {
        if self.is_udp { Protocol::Udp } else { Protocol::Tcp }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {}", self.protocol(), self.number)
    }
}

/// A port that a Gateway's clients connect to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct GatewayPort {
    pub(crate) gateway: ObjectName,
    pub(crate) port: Port,
}

/// Where a connection has arrived.
#[derive(Debug, Clone)]
pub(crate) enum Entrance {
    /// At this local port for Ingresses, which a Gateway may share.
    Ingress(u16),
    /// The connection stays with this Gateway, even if another one gets the local port.
    Gateway(GatewayPort),
}

impl Default for Entrance {
    fn default() -> Self {
        Self::Ingress(0)
    }
}
