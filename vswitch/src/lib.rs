//! The virtual switch: frames in, frames out.
//!
//! ```text
//!  pod ── tap ──► Source ─► Batch ─► Switch::forward ─► Egress::Port ─► Sink ──► tap ── pod
//!                                        │  ▲
//!                                        │  └───────── Source ◄─ tunnel (other node)
//!                                        └──────────── Egress::Node ─► Uplink ─► tunnel
//! ```
//!
//! - [`runtime`] runs the worker threads. A worker polls its sources for a batch of
//!   [`frame::Frame`]s and borrows the active [`tables::Tables`] for that batch.
//! - [`pipeline`] gives every frame a [`verdict::Verdict`], starting at [`pipeline::switch`].
//! - [`offload`] segments GSO frames and coalesces packets into them.
//! - [`device`] has the real ports; `sim` has in-memory ones.
//!
//! Only `runtime` and `device` do I/O. Everything else takes the time as an argument.

pub mod config;
pub mod counters;
pub mod device;
pub mod flows;
pub mod frame;
pub mod ix;
pub mod mac;
pub mod observe;
pub mod offload;
pub mod pipeline;
pub mod policy;
pub mod port;
mod prefix_map;
pub mod runtime;
pub mod service;
mod share;
#[cfg(feature = "sim")]
pub mod sim;
mod sync;
pub mod tables;
pub mod verdict;
pub mod wire;
