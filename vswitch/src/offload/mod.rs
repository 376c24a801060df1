//! GSO frames: virtio-net headers, segmentation and coalescing.
//!
//! ```text
//!   pod's kernel ── vnet::decode ──► Frame with Gso ── Cut ──► packets ──► tunnel
//!   pod's kernel ◄── vnet::encode ── Frame with Gso ◄── Coalescer ── packets ◄── tunnel
//! ```
//!
//! GSO frames pass between local ports unsegmented. Segmenting a coalesced frame reproduces the
//! original packets in order, with two exceptions that do not affect the receiver: PSH moves to the
//! last packet, and a constant IPv4 ID on Don't Fragment packets becomes an incrementing one
//! (RFC 6864 §4.1).

mod chain;
mod coalesce;
mod cut;
mod vnet;

pub use chain::{CHAIN_MAX, Chain, LongFrames};
pub use coalesce::{Coalescer, Options, UDP_SEGMENTS_MAX};
pub use cut::Segmenter;
pub use vnet::{VnetHeader, decode, encode};

/// Maximum number of packets in a GSO frame.
///
/// The sender chooses the segment size. With one byte per segment, a 64 kB frame would expand to
/// 65 000 packets with over 50 bytes of headers each, so this limit bounds the work. The smallest
/// segments that Linux sends, 48 bytes (`TCP_MIN_SND_MSS`), stay within it.
pub const SEGMENTS_MAX: u16 = 2048;

#[cfg(test)]
mod tests;
