//! What makes connections to backends interchangeable.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::routing::backend::Protocol;
use crate::routing::tls::BackendTls;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) address: SocketAddr,
    pub(super) protocol: Protocol,
    /// The name of a TLS backend that has one.
    pub(super) name: Option<Arc<str>>,
    pub(super) tls: Option<Arc<BackendTls>>,
    /// Whether requests may fill the backend's receive window, which the timeout for unacknowledged
    /// data would mistake for a failure.
    pub(super) is_bulk: bool,
}
