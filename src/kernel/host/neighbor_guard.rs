//! The nftables rules of the [`NeighborGuard`].
//!
//! Only the egress hook of a `netdev` table sees the destination's MAC address, and by then masquerading
//! has hidden that a pod has sent the packet. The `inet` table therefore tags its priority.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use plan::outputs::neighbor_guard::NeighborGuard;
use vswitch::mac::Mac;

use super::firewall_drops::BEFORE_COUNTERS;
use super::netlink::{Family, NftMonitor};
use super::nft::{self, TABLE, list};

/// The major part of a tagged priority. The minor part keeps the packet's own.
const TAG: &str = "7766";

/// The name of the chain and of its counter.
pub(super) const GUARD: &str = "neighbor_guard";

/// Gossip announces an address well within this time.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long after the last drop a report expires.
const EXPIRY: Duration = Duration::from_secs(30);

/// How long the kernel may keep a node's MAC address for an address that the node has given up.
const NEIGHBOR_AGE_MAX: Duration = Duration::from_secs(60);

/// Returns the rule that tags the packets from `interface` to `links`.
pub(super) fn tag(interface: &str, links: &BTreeSet<String>) -> String {
    quoted(links).map_or_else(String::new, |links| {
        format!("iifname \"{interface}\" oifname {{ {links} }} meta priority set meta priority | {TAG}:0\n")
    })
}

/// Lists interfaces, if there are any. The language has no escape for a quote.
fn quoted(links: &BTreeSet<String>) -> Option<String> {
    let usable = links.iter().filter(|name| !name.contains('"'));
    Some(list(usable.map(|name| format!("\"{name}\"")))).filter(|names| !names.is_empty())
}

fn removal() -> String {
    format!("table netdev {TABLE}\ndelete table netdev {TABLE}\n")
}

/// Returns the script that replaces the table, or `None` if there is nothing to do.
pub(super) fn script(guard: &NeighborGuard, has_table: bool) -> Option<String> {
    let Some(links) = quoted(&guard.links) else { return has_table.then(removal) };

    // `ether daddr` also tests the input interface, which this hook lacks.
    let as_number = |mac: &Mac| format!("0x{}", mac.to_string().replace(':', ""));
    let macs = list(guard.macs.iter().map(as_number));
    let check = match macs.is_empty() {
        true => String::new(),
        false => format!("@ll,0,48 {{ {macs} }} goto to_node\n"),
    };

    let verdicts = verdicts(guard, "daddr");

    Some(format!(
        "{}table netdev {TABLE} {{\ncounter {GUARD} {{ }}\nchain to_node {{\n{verdicts}}}\n\
         chain {GUARD} {{\ntype filter hook egress devices = {{ {links} }} priority filter; policy accept;\n\
         meta priority & ffff:0 != {TAG}:0 accept\nmeta priority set meta priority & 0:ffff\n{check}}}\n}}\n",
        removal()
    ))
}

/// Returns the chain of the `inet` table that keeps a node's unannounced address from the switch behind `interface`.
///
/// The switch would take that host for an external client, and serve a port that it has yet to hear of in plaintext.
pub(super) fn arrivals(interface: &str, guard: &NeighborGuard) -> String {
    if guard.macs.is_empty() {
        return String::new();
    }

    let macs = list(&guard.macs);
    let verdicts = verdicts(guard, "saddr");
    format!(
        "counter {GUARD} {{ }}\nchain from_node {{\nct direction reply accept\n{verdicts}}}\n\
         chain {GUARD} {{\ntype filter hook forward priority {BEFORE_COUNTERS}; policy accept;\n\
         oifname \"{interface}\" ether saddr {{ {macs} }} goto from_node\n}}\n"
    )
}

/// Returns the rules that drop a packet with an unannounced address in `field`.
fn verdicts(guard: &NeighborGuard, field: &str) -> String {
    let known = Vec::from_iter(guard.known.iter().copied().map(IpNetwork::from));
    let mut rules = matching(field, &known, "accept");
    for range in &guard.external {
        rules += &matching(field, &[*range], "accept");
    }
    for network in &guard.networks {
        rules += &matching(field, &[*network], &format!("counter name {GUARD} drop"));
    }
    rules
}

/// Returns the rules that apply `action` if `field` is in `prefixes`, which must not overlap.
fn matching(field: &str, prefixes: &[IpNetwork], action: &str) -> String {
    let rules = ["ip", "ip6"].map(|ip| {
        let elements = list(prefixes.iter().filter(|prefix| nft::family(prefix) == ip));
        (!elements.is_empty())
            .then(|| format!("meta protocol {ip} {ip} {field} {{ {elements} }} {action}\n"))
    });
    rules.into_iter().flatten().collect()
}

/// Removes the table, if it exists.
pub(super) fn remove() -> Result<(), nft::Error> {
    let failed = |cause| nft::Error::Run { cause };
    let has_table =
        match NftMonitor::open().and_then(|mut monitor| monitor.has_table(Family::Netdev, TABLE)) {
            // The kernel has no nftables.
            Err(error) if is_unsupported(&error) => false,
            result => result.map_err(failed)?,
        };

    if has_table { nft::run(TABLE, &removal()) } else { Ok(()) }
}

pub(super) fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EPROTONOSUPPORT | libc::EINVAL))
}

/// The drops since the table was loaded.
#[derive(Debug, Default)]
pub(super) struct Drops {
    count: u64,
    series: Option<Series>,
    /// Until when drops are expected.
    ignored_until: Option<Instant>,
}

/// Drops with less than [`EXPIRY`] between them.
#[derive(Debug, Clone, Copy)]
struct Series {
    first: Instant,
    last: Instant,
}

impl Drops {
    /// Begins to count for a new table. `has_lost_address` says whether it knows fewer addresses.
    pub(super) fn reset(&mut self, has_lost_address: bool, now: Instant) {
        let ignored_until =
            has_lost_address.then_some(now + NEIGHBOR_AGE_MAX).or(self.ignored_until);
        *self = Self { ignored_until, ..Self::default() };
    }

    /// Applies a reading of the counter. Returns a problem if no announcement has ended the drops.
    pub(super) fn update(&mut self, count: u64, now: Instant) -> Option<String> {
        self.series.take_if(|series| now >= series.last + EXPIRY);
        self.ignored_until.take_if(|until| now >= *until);
        if count > self.count && self.ignored_until.is_none() {
            self.series.get_or_insert(Series { first: now, last: now }).last = now;
        }
        self.count = count;

        let Series { first, last } = self.series?;
        (last >= first + PATIENCE).then(|| {
            "pods cannot talk to an address on this host's network that has the MAC address of a node, \
             because that node does not announce it (see `ip neighbor`). If it belongs to a guest of that \
             node, list it in `external` under [encryption]"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_drops_are_reported() {
        let start = Instant::now();
        let mut drops = Drops::default();
        let mut is_reported =
            |count, seconds| drops.update(count, start + Duration::from_secs(seconds)).is_some();

        assert!(!is_reported(5, 0));
        assert!(!is_reported(5, 20), "the drops have stopped");
        assert!(!is_reported(6, 100), "this is another series");
        assert!(is_reported(7, 110));
        assert!(!is_reported(7, 140));
    }

    #[test]
    fn a_former_address_is_not_reported_while_the_kernel_may_remember_it() {
        let start = Instant::now();
        let mut drops = Drops::default();
        drops.reset(true, start);
        drops.reset(false, start);

        let first = (1..100)
            .find(|second| drops.update(*second, start + Duration::from_secs(*second)).is_some());
        assert_eq!(first, Some(70));
    }
}
