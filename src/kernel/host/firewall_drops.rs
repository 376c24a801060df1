//! Detection of host firewalls that drop Weft's traffic.
//!
//! For each kind of traffic, one counter runs before all filter chains of the hook and one after
//! them. If only the first advances, a firewall drops that traffic. This needs no knowledge of the
//! firewall's rules and also covers legacy iptables.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::names::TO_HOST;
use super::nft::{self, HostRules, family};
use super::steering::FROM_SWITCH;

/// Number of packets in a row that must be dropped before a path counts as blocked.
const DROPS_MIN: u64 = 3;

/// How long after the last drop a change of the ruleset counts as the fix.
const QUIET: Duration = Duration::from_secs(5);

/// How long after the last drop a report expires. The drops may have been intentional.
const EXPIRY: Duration = Duration::from_secs(60);

/// Maximum number of chains that a report names.
const CHAINS_NAMED: usize = 4;

/// A kind of traffic through one netfilter hook.
#[derive(Debug)]
struct Path {
    name: &'static str,
    hook: &'static str,
    /// Alternative matches, in which `WEFT` stands for the name of Weft's interface. In `prerouting` and
    /// `input`, they see only the packets from it.
    matches: &'static [&'static str],
    description: &'static str,
}

/// The first match counts. The families have separate firewalls, so one's traffic must not hide the other's drops.
const PATHS: [Path; 14] = [
    Path {
        name: "egress6",
        hook: "forward",
        matches: &["meta nfproto ipv6 ct state new iifname WEFT"],
        description: "IPv6 connections from pods to external hosts",
    },
    Path {
        name: "ingress6",
        hook: "forward",
        matches: &["meta nfproto ipv6 ct state new oifname WEFT"],
        description: "external IPv6 connections to NodePorts, LoadBalancer IPs and host ports",
    },
    Path {
        name: "replies6",
        hook: "forward",
        matches: &[
            "meta nfproto ipv6 iifname WEFT ct direction reply",
            "meta nfproto ipv6 oifname WEFT ct direction reply",
        ],
        description: "IPv6 replies between pods and external hosts",
    },
    Path {
        name: "egress",
        hook: "forward",
        matches: &["ct state new iifname WEFT"],
        description: "connections from pods to external hosts",
    },
    Path {
        name: "ingress",
        hook: "forward",
        matches: &["ct state new oifname WEFT"],
        description: "external connections to NodePorts, LoadBalancer IPs and host ports",
    },
    Path {
        name: "replies",
        hook: "forward",
        matches: &["iifname WEFT ct direction reply", "oifname WEFT ct direction reply"],
        description: "replies between pods and external hosts",
    },
    Path {
        name: "dns",
        hook: "input",
        matches: &["udp dport 53"],
        description: "DNS queries from pods",
    },
    Path {
        name: "host",
        hook: "input",
        matches: &["tcp dport != 53 tcp flags == syn"],
        description: "connections from pod addresses to this host",
    },
    Path {
        name: LOCAL,
        hook: "output",
        matches: &["oifname WEFT"],
        description: "packets from this node to pods",
    },
    Path {
        name: UNENCRYPTED,
        hook: "output",
        matches: &[],
        description: "this host's packets for pods, because a NOTRACK rule or a routing rule keeps them from being encrypted",
    },
    Path {
        name: UNTRACKED,
        hook: "prerouting",
        matches: &[],
        description: "the replies to pods, because a NOTRACK rule keeps their connections from being masqueraded",
    },
    Path {
        name: ALL_OF_PODS,
        hook: "prerouting",
        matches: &["meta l4proto { tcp, udp }"],
        description: "all packets from pods",
    },
    // These replies have a source address that is not routed to Weft's interface.
    Path {
        name: "sources4",
        hook: "prerouting",
        matches: &["ip saddr @nodes4", "ip saddr . meta l4proto . th sport @ports4"],
        description: "replies of IPv4 NodePorts and external IPs, as an rpfilter rule does",
    },
    Path {
        name: "sources6",
        hook: "prerouting",
        matches: &["ip6 saddr @nodes6", "ip6 saddr . meta l4proto . th sport @ports6"],
        description: "replies of IPv6 NodePorts and external IPs, as an rpfilter rule does",
    },
];

/// The chain for Weft's own checks of forwarded packets. Its counters come last, so that the checks'
/// drops are not blamed on a firewall.
pub(super) const FORWARD_CHECKS: &str = "forward_seen";

/// The same for the host's own packets.
pub(super) const OUTPUT_CHECKS: &str = "output_seen";

/// The last chain before routing. Rules that are added to it precede its counters.
pub(super) const BEFORE_ROUTING: &str = "prerouting_passed";

/// Each hook with the priority of its first counter, and a rule that skips most traffic early: a
/// TCP connection is counted only by its handshake. In `output`, the counter follows Weft's own drop
/// rules; in `prerouting`, it is in [`FROM_SWITCH`]. The last counter of `input` is in [`TO_HOST`].
const HOOKS: [(&str, Option<i32>, &str); 4] = [
    ("prerouting", None, "tcp flags & syn == 0 return\n"),
    ("forward", Some(-350), "tcp flags & syn == 0 return\n"),
    ("input", Some(-350), ""),
    ("output", Some(-199), ""),
];

/// The only path that overlaps others. Those do not have a pod's address as their source.
const ALL_OF_PODS: &str = "pods";

/// The path of the host's own packets for pods.
const LOCAL: &str = "local";

/// The counter of those that Weft itself rejects between that path's counters.
pub(super) const LOCAL_REJECTED: &str = "local_rejected";

/// The path of the packets that Weft's own rules count and drop, because they would miss the tunnel.
pub(super) const UNENCRYPTED: &str = "unencrypted";

/// The path of the connections that leave without masquerading.
pub(super) const UNTRACKED: &str = "untracked";

/// Drops at this priority of the forward and input hooks are not blamed on a firewall.
pub(super) const BEFORE_COUNTERS: i32 = -351;

/// The priority of the counters that follow all filter chains.
pub(super) const LAST: i32 = 2_000_000_000;

/// Returns the counters and chains, as part of a table's body. `checks` may add to those chains.
pub(super) fn rules(host: &HostRules<'_>, checks: &str) -> String {
    let (mut declarations, mut counting) = (String::new(), String::new());
    let skip_pods = String::from_iter(
        host.ranges.iter().map(|range| format!("\n{} saddr {range} return", family(range))),
    );
    for (hook, first, guard) in HOOKS {
        let last = (hook != "input").then_some(LAST);
        for (stage, priority, shared) in [("seen", first, FROM_SWITCH), ("passed", last, TO_HOST)] {
            let (mut chain, mut rules) = (shared.to_owned(), String::new());
            if let Some(priority) = priority {
                chain = format!("{hook}_{stage}");
                let _ = writeln!(
                    declarations,
                    "chain {chain} {{\ntype filter hook {hook} priority {priority}; policy accept;\n}}"
                );
                if matches!(hook, "prerouting" | "input") {
                    rules += "iifname != WEFT return\n";
                }
            }
            rules += guard;
            for Path { name, matches, .. } in PATHS.iter().filter(|path| path.hook == hook) {
                let _ = writeln!(declarations, "counter {name}_{stage} {{ }}");
                let then = if *name == ALL_OF_PODS { &skip_pods } else { " return" };
                for test in *matches {
                    let _ = writeln!(rules, "{test} counter name {name}_{stage}{then}");
                }
            }
            let _ = writeln!(counting, "chain {chain} {{\n{rules}}}");
        }
    }
    let _ = writeln!(declarations, "counter {LOCAL_REJECTED} {{ }}");
    declarations + checks + &counting.replace("WEFT", &format!("\"{}\"", host.interface))
}

/// The state of all paths, in the order of [`PATHS`].
#[derive(Debug, Default)]
pub(super) struct FirewallDrops([PathState; PATHS.len()]);

#[derive(Debug, Default)]
struct PathState {
    seen: u64,
    passed: u64,
    /// Packets dropped since the last one that passed.
    dropped: u64,
    last_drop: Option<Instant>,
    ruleset_changed: bool,
}

impl FirewallDrops {
    /// Applies new counter readings. Returns whether the set of blocked paths changed.
    pub(super) fn update(
        &mut self,
        counters: &BTreeMap<String, u64>,
        ruleset_changed: bool,
        now: Instant,
    ) -> bool {
        let mut changed = false;
        for (path, state) in PATHS.iter().zip(&mut self.0) {
            let read =
                |stage| counters.get(&format!("{}_{stage}", path.name)).copied().unwrap_or(0);
            let was_blocked = state.is_blocked();
            let seen = read("seen").saturating_sub(read("rejected"));
            state.update(seen, read("passed"), ruleset_changed, now);
            changed |= was_blocked != state.is_blocked();
        }
        changed
    }

    /// Records that the table was replaced, which resets its counters.
    pub(super) fn reset_counters(&mut self) {
        self.0.iter_mut().for_each(|state| (state.seen, state.passed) = (0, 0));
    }

    /// Describes the blocked traffic and the chains that may cause it. Runs `nft`.
    pub(super) fn describe(&self, interface: &str) -> Option<String> {
        let blocked = PATHS.iter().zip(&self.0).filter(|(_, state)| state.is_blocked());
        let (hooks, traffic): (Vec<_>, Vec<_>) =
            blocked.map(|(path, _)| (path.hook, path.description)).unzip();
        if hooks.is_empty() {
            return None;
        }

        let listed = nft::list_chains().map_err(|error| error.to_string());
        let chains = match listed
            .and_then(|json| suspects(&json, &hooks).map_err(|error| error.to_string()))
        {
            Ok(chains) if chains.is_empty() => "see `iptables-legacy -S`".to_owned(),
            Ok(chains) => format!("see chain {}", chains.join(", ")),
            Err(error) => format!("cannot list its chains: {error}"),
        };
        Some(format!(
            "a host firewall drops {} ({chains}). Unless that is intended, accept traffic from and to {interface}; with firewalld, give \
             {interface} a zone of its own, add policies that accept from that zone to ANY and from ANY to it, open the host's ports for pods \
             in that zone, and set IPv6_rpfilter=no",
            traffic.join(" and ")
        ))
    }
}

impl PathState {
    fn update(&mut self, seen: u64, passed: u64, ruleset_changed: bool, now: Instant) {
        self.ruleset_changed |= ruleset_changed;
        if passed > self.passed {
            self.dropped = 0;
        } else if seen > self.seen {
            self.dropped += seen - self.seen;
            self.last_drop = Some(now);
            self.ruleset_changed = ruleset_changed;
        } else {
            let quiet = if self.ruleset_changed { QUIET } else { EXPIRY };
            if self.last_drop.is_none_or(|at| now >= at + quiet) {
                self.dropped = 0;
            }
        }
        (self.seen, self.passed) = (seen, passed);
    }

    fn is_blocked(&self) -> bool {
        self.dropped >= DROPS_MIN
    }
}

/// Returns the other tables' filter chains on `hooks`: those with a drop policy, or else all.
fn suspects(json: &[u8], hooks: &[&str]) -> serde_json::Result<Vec<String>> {
    #[derive(Deserialize)]
    struct Listing {
        nftables: Vec<Entry>,
    }
    #[derive(Deserialize)]
    struct Entry {
        chain: Option<Chain>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Chain {
        family: String,
        table: String,
        name: String,
        r#type: String,
        hook: String,
        policy: String,
    }
    let listing: Listing = serde_json::from_slice(json)?;
    let mut chains: Vec<Chain> =
        listing.nftables.into_iter().filter_map(|entry| entry.chain).collect();
    chains.retain(|chain| {
        chain.r#type == "filter"
            && hooks.contains(&chain.hook.as_str())
            && chain.table.split('.').next() != Some(nft::TABLE)
    });
    if chains.iter().any(|chain| chain.policy == "drop") {
        chains.retain(|chain| chain.policy == "drop");
    }
    let name = |chain: &Chain| format!("`{} {} {}`", chain.family, chain.table, chain.name);
    Ok(chains.iter().take(CHAINS_NAMED).map(name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_blocked_while_no_packet_passes() {
        let (mut state, now) = (PathState::default(), Instant::now());
        state.update(10, 1, false, now);
        assert!(!state.is_blocked(), "a firewall may filter some of the traffic");
        state.update(13, 1, false, now);
        state.update(13, 1, false, now + 2 * QUIET);
        assert!(state.is_blocked(), "a short silence does not clear it");
        state.update(14, 2, false, now);
        assert!(!state.is_blocked());
    }

    #[test]
    fn what_weft_rejects_is_not_blamed_on_a_firewall() {
        let is_blamed = |rejected| {
            let counters = [("local_seen".to_owned(), 5), (LOCAL_REJECTED.to_owned(), rejected)];
            FirewallDrops::default().update(&counters.into(), false, Instant::now())
        };
        assert!(is_blamed(0));
        assert!(!is_blamed(5));
    }

    #[test]
    fn report_expires_when_the_drops_stop() {
        let (mut state, now) = (PathState::default(), Instant::now());
        state.update(5, 0, false, now);
        state.update(5, 0, false, now + EXPIRY);
        assert!(!state.is_blocked());
    }

    #[test]
    fn ruleset_change_clears_a_path_once_the_drops_stop() {
        let (mut state, now) = (PathState::default(), Instant::now());
        state.update(5, 0, false, now);
        state.update(5, 0, true, now + QUIET / 2);
        assert!(state.is_blocked());
        state.update(5, 0, false, now + QUIET);
        assert!(!state.is_blocked());
    }
}
