//! Removal of the firewall rules that flanneld leaves behind. They would masquerade traffic that
//! Weft exempts. flanneld restores them if the node returns to it.

use std::io;

use super::iptables::{self, Backend};
use super::netlink::{Family, NftMonitor};
use super::nft;

/// flannel's table with `EnableNFTables`.
const TABLE: &str = "flannel-ipv4";

/// The chain to which it jumps from `POSTROUTING` otherwise.
const CHAIN: &str = "FLANNEL-POSTRTG";

pub(crate) fn remove() -> io::Result<()> {
    let mut backends = Vec::new();
    // Without nftables in the kernel, there are no such rules either.
    if let Ok(mut nftables) = NftMonitor::open() {
        if nftables.has_table(Family::Ipv4, TABLE)? {
            nft::run(TABLE, &format!("delete table ip {TABLE}\n")).map_err(io::Error::other)?;
        }
        backends.extend(nftables.has_table(Family::Ipv4, "nat")?.then(|| Backend::nft(true)));
    }
    let has_legacy = iptables::legacy_tables(true).iter().any(|table| table == "nat");
    for backend in backends.into_iter().chain(has_legacy.then(|| Backend::legacy(true))) {
        let listing = backend.run("-t nat -S")?.unwrap_or_default();
        if listing.lines().any(|line| line.starts_with(&format!("-A {CHAIN} "))) {
            backend.run(&format!("-t nat -F {CHAIN}"))?;
            tracing::info!("flushed flannel's chain {CHAIN}");
        }
    }
    Ok(())
}
