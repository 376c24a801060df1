//! The report of clients that are refused because of a setting. Named counters show them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use plan::outputs::ruleset::refusals::{AT_SITE, FOREIGN, OTHER_ADDRESS, TRANSIT, UNFORWARDED};

use super::recent_count::RecentCount;

/// The problem that each counter stands for.
const PROBLEMS: [(&str, &str); 5] = [
    (
        OTHER_ADDRESS,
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
            let counters = [(OTHER_ADDRESS.to_owned(), count)].into();
            refused.update(&counters, start + Duration::from_secs(seconds)).is_some()
        };

        assert!(!is_reported(2, 0));
        assert!(!is_reported(4, 30));
        assert!(is_reported(5, 31));
        assert!(is_reported(0, 60), "the table was replaced");
        assert!(!is_reported(0, 61));
    }
}
