//! Detection of clients that use a NodePort or a host port at an address of the host that serves none.
//!
//! kube-proxy's iptables mode serves NodePorts on every address, as `portmap` does host ports, so such clients are common after a
//! migration. Only the host's resets count: a port that a firewall closes, or on which a program
//! listens, is as its operator wants it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::nft::FIRST_OUT;

const COUNTER: &str = "refused_clients";

/// Number of refusals that are reported. A port scan causes fewer.
const REFUSALS_MIN: u64 = 3;

/// How long after the last one they are forgotten.
const EXPIRY: Duration = Duration::from_secs(30);

/// Returns the counter and its chains, as part of a table's body.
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
        "counter {COUNTER} {{ }}\n\
         chain refusals {{\n{counting}}}\n\
         chain {FIRST_OUT} {{\ntcp sequence 0 tcp flags rst oifname != \"lo\" jump refusals\n}}\n"
    )
}

#[derive(Debug, Default)]
pub(super) struct RefusedClients {
    /// The last reading of the counter, which starts again with each new table.
    counted: u64,
    recent: u64,
    last: Option<Instant>,
}

impl RefusedClients {
    /// Applies the readings of the table's counters, and returns the problem.
    pub(super) fn update(
        &mut self,
        counters: &BTreeMap<String, u64>,
        now: Instant,
    ) -> Option<String> {
        if self.last.take_if(|last| now >= *last + EXPIRY).is_some() {
            self.recent = 0;
        }

        let counted = counters.get(COUNTER).copied().unwrap_or(0);
        if counted > self.counted {
            self.recent += counted - self.counted;
            self.last = Some(now);
        }
        self.counted = counted;

        (self.recent >= REFUSALS_MIN).then(|| {
            "clients are refused at a NodePort or a host port, because they use an address of this host that serves none, such as \
             a virtual IP or a second interface. Add its range to `addresses` under [node_ports], or \
             close the port in the firewall"
                .to_owned()
        })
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
