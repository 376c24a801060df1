//! Links between clusters, and the Services that they export.
//!
//! ```text
//!   this cluster                                                     a linked cluster
//!   objects ─► catalog ─► gateway ══════ WireGuard over UDP ══════ gateway ◄─ catalog ◄─ objects
//!                            │ fetches the other's catalog
//!                            ▼
//!                  table (replicated by gossip) ─► imports on every node ─► Services, DNS, policies
//! ```
//!
//! A [`link`] pins the other cluster's key, name and [`ranges`]. Nothing else that it sends is trusted:
//! every packet and catalog item is checked against those. Only [`gateway`] performs I/O.

pub mod catalog;
pub mod gateway;
pub mod gateway_names;
pub mod imports;
pub mod kubernetes;
pub mod link;
pub mod ranges;
pub mod table;

#[cfg(test)]
mod fixtures;

/// Returns a hash that all nodes and releases agree on. It is zero for no bytes.
fn digest(bytes: &[u8]) -> u64 {
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    let first = hash.as_ref().first_chunk().filter(|_| !bytes.is_empty());
    first.map_or(0, |first| u64::from_be_bytes(*first))
}

/// Gives `input` to every parser of what another cluster or an operator provides.
pub fn fuzz(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let _rejected = text.parse::<link::Invitation>();
    let network = |text: &str| text.parse().expect("it is a prefix");
    let range = ranges::Mapping { remote: network("10.0.0.0/8"), local: network("241.0.0.0/8") };
    let ranges = ranges::Ranges { own: vec![range.remote], theirs: vec![range] };
    catalog::Catalog::default().set_shard(0, &text, &ranges);
    gateway::fuzz(input, &ranges);
}
