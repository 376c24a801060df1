//! The rules that let pods reply to bridge containers if Docker writes nftables rules, as version 29 can.
//!
//! As with iptables, Docker drops every packet that arrives with such a container's address, before conntrack.
//! Only a rule in that very chain can exempt the replies. A chain of Weft's then drops what is no reply. It
//! is in Docker's table too, so that the exemption never outlasts it.

use std::collections::BTreeSet;
use std::io;

use ipnetwork::IpNetwork;

use super::netlink::{Family, NftMonitor};
use super::nft;

pub(super) const TABLE: &str = "docker-bridges";
const FILTER: &str = "raw-PREROUTING";
const GUARD: &str = "weft-replies";
const COMMENT: &str = "comment \"weft: replies\"";

/// Makes the rules match Docker's. Without an `interface`, removes them.
pub(super) fn apply(monitor: &mut NftMonitor, interface: Option<&str>) -> io::Result<()> {
    for (family, ip) in [(Family::Ipv4, "ip"), (Family::Ipv6, "ip6")] {
        if !monitor.has_table(family, TABLE)? {
            continue;
        }

        let listing = nft::list_table(ip, TABLE).map_err(io::Error::other)?;
        let script = edits(interface, ip, &listing);
        if !script.is_empty() {
            nft::run(TABLE, &script).map_err(io::Error::other)?;
        }
    }
    Ok(())
}

/// Returns the transaction for the table of the family `ip`, given its listing with handles.
fn edits(interface: Option<&str>, ip: &str, listing: &str) -> String {
    let (own, of_docker): (Vec<_>, Vec<_>) =
        rules_of(FILTER, listing).partition(|rule| rule.contains(COMMENT));
    let exempted = BTreeSet::from_iter(own.iter().filter_map(|rule| destination(rule)));
    let guarded = BTreeSet::from_iter(rules_of(GUARD, listing).filter_map(destination));

    let name = format!("\"{}\"", interface.unwrap_or_default());
    // Docker's rule names the interfaces that the operator trusts.
    let closes =
        |rule: &&str| interface.is_some() && rule.contains(" drop") && !rule.contains(&name);
    let protected = of_docker.into_iter().filter(closes).filter_map(destination);
    let protected = BTreeSet::from_iter(protected.filter(|range| !range.ip().is_loopback()));
    if exempted == protected && guarded == protected {
        return String::new();
    }

    let table = format!("{ip} {TABLE}");
    let mut script = String::new();
    for handle in own.into_iter().filter_map(handle) {
        script += &format!("delete rule {table} {FILTER} handle {handle}\n");
    }

    script += &format!(
        "add chain {table} {GUARD} {{ type filter hook prerouting priority mangle; }}\n\
         flush chain {table} {GUARD}\n"
    );
    if protected.is_empty() {
        return script + &format!("delete chain {table} {GUARD}\n");
    }

    script += &format!("add rule {table} {GUARD} ct state established,related accept\n");
    for range in protected {
        let from_pods = format!("iifname {name} {ip} daddr {range}");
        script += &format!(
            "add rule {table} {GUARD} {from_pods} counter drop\n\
             insert rule {table} {FILTER} {from_pods} accept {COMMENT}\n"
        );
    }
    script
}

fn rules_of<'a>(chain: &str, listing: &'a str) -> impl Iterator<Item = &'a str> {
    let start = format!("chain {chain} {{");
    let lines = listing.lines().map(str::trim).skip_while(move |line| !line.starts_with(&start));
    lines.skip(1).take_while(|line| *line != "}")
}

fn destination(rule: &str) -> Option<IpNetwork> {
    rule.split(' ').skip_while(|word| *word != "daddr").nth(1)?.parse().ok()
}

fn handle(rule: &str) -> Option<u64> {
    rule.rsplit_once("# handle ")?.1.parse().ok()
}

/// Reads `input` as a table's listing. None of its text may become a command.
pub fn fuzz(input: &[u8]) {
    let listing = String::from_utf8_lossy(input);
    for interface in [None, Some("weft0")] {
        for line in edits(interface, "ip", &listing).lines() {
            assert!(line.contains(TABLE), "{line}");
            assert!(line.starts_with("add chain ") || !line.contains(';'), "{line}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(filter: &str, guard: &str) -> String {
        format!(
            "chain raw-PREROUTING {{ # handle 1\n{filter}\n}}\nchain weft-replies {{ # handle 2\n{guard}\n}}\n"
        )
    }

    #[test]
    fn ports_on_loopback_and_bridges_that_trust_weft_are_left_alone() {
        let filter = "iifname != \"lo\" ip daddr 127.0.0.1 tcp dport 80 counter drop # handle 3\n\
                      ip daddr 172.18.0.2 iifname != { \"br0\", \"weft0\" } counter drop # handle 4";
        assert_eq!(edits(Some("weft0"), "ip", &listing(filter, "")), "");
    }

    #[test]
    fn the_rules_stay_until_weft_is_removed() {
        let filter = "iifname \"weft0\" ip daddr 172.17.0.2 accept comment \"weft: replies\" # handle 7\n\
                      ip daddr 172.17.0.2 iifname != \"docker0\" counter drop # handle 4";
        let listing = listing(filter, "iifname \"weft0\" ip daddr 172.17.0.2 counter drop");
        assert_eq!(edits(Some("weft0"), "ip", &listing), "");

        let removal = edits(None, "ip", &listing);
        assert!(removal.starts_with("delete rule ip docker-bridges raw-PREROUTING handle 7\n"));
        assert!(removal.ends_with("delete chain ip docker-bridges weft-replies\n"));
    }
}
