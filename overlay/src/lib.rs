//! The overlay network: the VXLAN tunnel, gossip membership and the replicated subnet map.
//!
//! The data plane and the control plane are connected only through the switch's tables:
//!
//! - **Data plane**: [`encap`] and [`decap`] convert between frames and VXLAN datagrams
//!   ([`vxlan`]). [`tunnel`] connects them to the [`udp`] sockets as a worker's uplink and source.
//! - **Control plane**: [`gossip`] tracks nodes and negotiates leases, producing the
//!   [`subnet::SubnetMap`]. [`agent`] provides its socket, timers and storage.
//!
//! [`seal`] encrypts and authenticates gossip, and manages the cluster keys. [`wireguard`] encrypts
//! the tunnel. [`sites`] carries both planes to nodes behind NAT, which are known by an [`alias`].
//!
//! [`underlay`] selects the address that both planes use. [`send_offload`], [`buffers`] and
//! [`path`] track UDP GSO support, socket buffers and drops, and path health and MTU.

pub mod agent;
pub mod alias;
pub mod buffers;
pub mod config;
pub mod decap;
pub mod encap;
pub mod entries;
pub mod error;
pub mod gossip;
pub mod interfaces;
pub mod memory_file;
pub mod node_id;
pub mod path;
pub mod pods;
pub mod seal;
pub mod send_offload;
pub mod sites;
mod span;
pub mod state_file;
pub mod subnet;
pub mod tunnel;
pub mod udp;
pub mod underlay;
pub mod underlay_pin;
pub mod vxlan;
pub mod wireguard;

// The tests share files with the fuzz targets and the other test programs, which use this name.
#[cfg(test)]
extern crate self as overlay;
#[cfg(test)]
mod tests;
