//! Tunnel reachability and path MTU discovery for each node.
//!
//! Gossip liveness does not prove that the tunnel works: a firewall may allow gossip but block
//! VXLAN, and a link may silently drop large packets. Each node therefore probes its peers through
//! the tunnel itself:
//!
//! ```text
//!  this node                                                                other node
//!  monitor ──► Paths ──► PathProbe per node                                 TunnelSource
//!     │  probe, 96 bytes up to the MTU: outer IP, UDP 4789, VXLAN, inner frame   │
//!     └──── the workers' own sending sockets ─────────────────────────────► Decapsulator ─► Responder
//!                                                                                │
//!  Decapsulator ◄───────────── reply, always 96 bytes, to UDP 4789 ──────────────┘
//!     └─ ReplyQueue ──► monitor ──► reports, events ──► control
//! ```
//!
//! - [`message`] defines the format, [`responder`] answers probes under a rate limit, [`probe`] is
//!   the state machine of one path (RFC 8899), and [`peers`] schedules all paths. None of them
//!   performs I/O.
//! - [`kernel`] reads the kernel's path MTU.
//! - [`monitor`] provides the sockets, timers and task.
//!
//! Replies are always short, so each node measures only its outbound direction. Probes and replies
//! both carry their sender's current MTU to inform the peer.

pub mod activity;
pub mod kernel;
pub mod message;
pub mod monitor;
pub mod peers;
pub mod probe;
pub mod responder;
