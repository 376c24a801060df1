//! Paths between nodes behind NAT, below gossip and the encrypted tunnel.
//!
//! A node behind NAT advertises an [alias](crate::alias) address, and the upper layers know it only by that. This
//! module maps each peer's address to its current path: a UDP endpoint, or a relay. Everything for
//! such a peer leaves from the tunnel's listening port, so one NAT mapping carries it all.
//!
//! ```text
//!  gossip ─► agent ─► Mesh ── probes, gossip ──► ┌────────────────┐
//!                      │ Routes                  │ listening port │ ◄─► peer or relay
//!  workers ─► WireGuard ─► Sites ── datagrams ─► └────────────────┘
//! ```
//!
//! `Mesh` finds the paths without I/O. [`Sites`] shares them with the workers, which also do the
//! relaying. Two nodes without an alias use none of this for their own traffic.

mod lans;
mod memory;
mod mesh;
mod peer;
mod port;
mod probe;
mod report;
mod routes;
mod shared;
mod shares;
mod wire;

pub use self::lans::Neighbor;
pub use self::memory::FILE;
pub(crate) use self::memory::Memory;
pub use self::mesh::hostile::fuzz;
pub(crate) use self::mesh::{Local, Mesh};
pub(crate) use self::port::ListeningPort;
pub use self::report::{DropReason, PeerPath, Report};
#[cfg(any(test, feature = "sim"))]
pub(crate) use self::routes::Arrival;
pub(crate) use self::shared::GOSSIP_LEN_MAX;
pub use self::shared::Sites;
#[cfg(any(test, feature = "sim"))]
pub(crate) use self::wire::Header;

#[cfg(test)]
mod tests;
