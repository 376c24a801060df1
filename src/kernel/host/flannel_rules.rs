//! Removal of the firewall rules that flanneld leaves behind. They would masquerade traffic that
//! Weft exempts. flanneld restores them if the node returns to it.

use std::io;

use ipnetwork::IpNetwork;

use super::iptables::{self, Backend};
use super::netlink::{Family, NftMonitor};
use super::nft;

/// flannel's table with `EnableNFTables`.
const TABLE: &str = "flannel-ipv4";

/// The chain to which it jumps from `POSTROUTING` otherwise.
const CHAIN: &str = "FLANNEL-POSTRTG";

/// Removes the rules for the pod `ranges`. Fails with [`io::ErrorKind::NotFound`] if there may be
/// some that no installed program can remove.
pub fn remove(ranges: &[IpNetwork]) -> io::Result<()> {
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
        let missing = format!("`{}` is not installed", backend.program());
        let listing = backend
            .run("-t nat -S")?
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, missing))?;
        let rules =
            Vec::from_iter(listing.lines().filter(|line| line.starts_with("-A POSTROUTING ")));
        for (ix, rule) in rules.iter().enumerate().rev() {
            if ranges.iter().any(|range| is_of_old_release(rule, *range)) {
                backend.run(&format!("-t nat -D POSTROUTING {}", ix + 1))?;
                tracing::info!("deleted flannel's rule `{rule}`");
            }
        }
        if listing.lines().any(|line| line.starts_with(&format!("-A {CHAIN} "))) {
            backend.run(&format!("-t nat -F {CHAIN}"))?;
            tracing::info!("flushed flannel's chain {CHAIN}");
        }
    }
    Ok(())
}

/// Whether a rule is one of the two with which releases before 0.20 masquerade, without a chain.
fn is_of_old_release(rule: &str, range: IpNetwork) -> bool {
    let matches = [format!("-s {range} ! -d 224.0.0.0/4"), format!("! -s {range} -d {range}")];
    rule.contains(" -j MASQUERADE")
        && matches.iter().any(|matched| rule.starts_with(&format!("-A POSTROUTING {matched} ")))
}
