//! Detection of clients that are refused because of a setting. Named counters show them.
//!
//! For NodePorts, only the host's resets count: a port that a firewall closes, or on which a program
//! listens, is as its operator wants it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use plan::outputs::host::TableHost;

use super::container_subnets::chain;
use super::nft::{FIRST_OUT, family};
use super::recent_count::RecentCount;

/// Clients of a NodePort or a host port at an address that serves none. kube-proxy's iptables mode serves
/// NodePorts on every address, as `portmap` does host ports, so they are common after a migration.
const COUNTER: &str = "refused_clients";
/// Pods of foreign peers that arrive beside the tunnel, for anything but the host itself.
pub(super) const FOREIGN: &str = "refused_foreign_pods";
/// Pods at the public address of this node's site.
pub(super) const AT_SITE: &str = "refused_at_site";
/// Pods of other nodes at a port that the host forwards only for its external interface.
const UNFORWARDED: &str = "refused_unforwarded";
/// Packets between two other interfaces of a host that is no router.
pub(super) const TRANSIT: &str = "refused_transit";

/// The problem that each counter stands for.
const PROBLEMS: [(&str, &str); 5] = [
    (
        COUNTER,
        "clients are refused at a NodePort or a host port, because they use an address of this host that serves none, such as \
         a virtual IP or a second interface. Add its range to `addresses` under [node_ports], or \
         close the port in the firewall",
    ),
    (
        FOREIGN,
        "the pods of a flannel node or a static peer cannot use this node's NodePorts and host ports, because \
         their source cannot be verified beside the tunnel. Let that peer masquerade them",
    ),
    (
        AT_SITE,
        "pods connect to the public address of this node's router, and this host refuses them. It takes that \
         address because it is the only node, or the seed, at its site. If the router forwards the port to another machine, \
         list the address in `external` under [encryption] on all nodes",
    ),
    (
        UNFORWARDED,
        "the pods of other nodes miss a port that this host forwards, because they arrive through the tunnel and \
         the DNAT rule names an interface. Match the host's address with `-d` instead of `-i`",
    ),
    (
        TRANSIT,
        "Weft drops the packets that this host routes between its other interfaces, because only Weft has \
         enabled forwarding. If the host is a router, set net.ipv4.ip_forward = 1 or \
         net.ipv6.conf.all.forwarding = 1, now and at boot",
    ),
];

/// Number of refusals that are reported. A port scan causes fewer.
const REFUSALS_MIN: u64 = 3;

/// How long after the last one they are forgotten.
const EXPIRY: Duration = Duration::from_secs(30);

/// Returns the counters and their chains, as part of a table's body.
pub(super) fn rules() -> String {
    let mut counting = String::new();
    for (ip, version) in [("ip", 4), ("ip6", 6)] {
        // A host port without a `hostIP` is among those of the loopback address.
        for ports in ["node_ports", "own_ports"] {
            counting += &format!(
                "{ip} saddr != @nodes{version} meta l4proto . th sport @{ports}{version} counter name {COUNTER}\n"
            );
        }
    }

    // Only the reset that answers a SYN has the sequence number 0 (RFC 9293 §3.5.2).
    format!(
        "counter {COUNTER} {{ }}\ncounter {FOREIGN} {{ }}\ncounter {AT_SITE} {{ }}\n\
         chain refusals {{\n{counting}}}\n\
         chain {FIRST_OUT} {{\ntcp sequence 0 tcp flags rst oifname != \"lo\" jump refusals\n}}\n"
    )
}

/// Returns the counter [`UNFORWARDED`] with its chain, if the host forwards such ports.
pub(super) fn unforwarded(host: &TableHost) -> String {
    if host.forwarded_ports.is_empty() {
        return String::new();
    }

    let mut rules = format!("iifname != \"{}\" return\nct status dnat return\n", host.interface);
    for own in &host.subnets {
        rules += &format!("{} saddr {own} return\n", family(own));
    }
    // These addresses stand for the host only within the cluster.
    for range in host.ranges.iter().chain(&host.service_ranges) {
        rules += &format!("{} daddr {range} return\n", family(range));
    }
    for ports in &host.forwarded_ports {
        rules += &format!(
            "ct state new meta l4proto {{ tcp, udp }} th dport {}-{} counter name {UNFORWARDED} return\n",
            ports.start(),
            ports.end()
        );
    }

    // Members of a local subnet still have their pod addresses at this priority.
    let counting = chain("unforwarded", "filter hook input priority -200", &rules);
    format!("counter {UNFORWARDED} {{ }}\n{counting}")
}

#[derive(Debug, Default)]
pub(super) struct RefusedClients {
    counts: [RecentCount; PROBLEMS.len()],
    /// Whether [`AT_SITE`] shows a problem.
    pub(super) at_site: bool,
}

impl RefusedClients {
    /// Applies the readings of the table's counters, and returns the first problem.
    pub(super) fn update(
        &mut self,
        counters: &BTreeMap<String, u64>,
        now: Instant,
    ) -> Option<String> {
        let mut first = None;
        self.at_site = false;
        for (refusals, (counter, problem)) in self.counts.iter_mut().zip(PROBLEMS) {
            let counted = counters.get(counter).copied().unwrap_or(0);
            if refusals.update(counted, EXPIRY, now) >= REFUSALS_MIN {
                first.get_or_insert(problem);
                self.at_site |= counter == AT_SITE;
            }
        }
        first.map(str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_refusals_are_reported_until_they_stop() {
        let mut refused = RefusedClients::default();
        let start = Instant::now();
        let mut is_reported = |count: u64, seconds| {
            let counters = [(COUNTER.to_owned(), count)].into();
            refused.update(&counters, start + Duration::from_secs(seconds)).is_some()
        };

        assert!(!is_reported(2, 0));
        assert!(!is_reported(4, 30));
        assert!(is_reported(5, 31));
        assert!(is_reported(0, 60), "the table was replaced");
        assert!(!is_reported(0, 61));
    }
}
