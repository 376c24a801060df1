//! The counters that show whether a host firewall drops Weft's traffic.
//!
//! For each kind of traffic, one counter runs before all filter chains of the hook and one after
//! them. If only the first advances, a firewall drops that traffic. This needs no knowledge of the
//! firewall's rules and also covers legacy iptables.

use super::stage::{self, Hook};
use super::{Builder, Edge, Ip, Rule, TO_HOST, when};

/// A kind of traffic through one netfilter hook.
#[derive(Debug)]
pub struct Path {
    /// Its counters have this name, followed by `_seen`, `_passed` and `_rejected`.
    pub name: &'static str,
    /// Where it is counted.
    pub hook: Hook,
    /// `None` for both.
    family: Option<Ip>,
    /// Alternative conditions, in which `WEFT` stands for the name of Weft's interface. In `input`, they
    /// see only the packets from it.
    matches: &'static [&'static str],
    /// What the status calls it.
    pub description: &'static str,
}

/// The first match counts. The families have separate firewalls, so one's traffic must not hide the other's drops.
pub const PATHS: [Path; 12] = [
    Path {
        name: "egress6",
        hook: Hook::Forward,
        family: Some(Ip::V6),
        matches: &["meta nfproto ipv6 ct state new iifname WEFT"],
        description: "IPv6 connections from pods to external hosts",
    },
    Path {
        name: "ingress6",
        hook: Hook::Forward,
        family: Some(Ip::V6),
        matches: &["meta nfproto ipv6 ct state new oifname WEFT"],
        description: "external IPv6 connections to NodePorts, LoadBalancer IPs and host ports",
    },
    Path {
        name: "replies6",
        hook: Hook::Forward,
        family: Some(Ip::V6),
        matches: &[
            "meta nfproto ipv6 iifname WEFT ct direction reply",
            "meta nfproto ipv6 oifname WEFT ct direction reply",
        ],
        description: "IPv6 replies between pods and external hosts",
    },
    Path {
        name: "egress",
        hook: Hook::Forward,
        family: None,
        matches: &["ct state new iifname WEFT"],
        description: "connections from pods to external hosts",
    },
    Path {
        name: "ingress",
        hook: Hook::Forward,
        family: None,
        matches: &["ct state new oifname WEFT"],
        description: "external connections to NodePorts, LoadBalancer IPs and host ports",
    },
    Path {
        name: "replies",
        hook: Hook::Forward,
        family: None,
        matches: &["iifname WEFT ct direction reply", "oifname WEFT ct direction reply"],
        description: "replies between pods and external hosts",
    },
    Path {
        name: "dns",
        hook: Hook::Input,
        family: None,
        matches: &["udp dport 53"],
        description: "DNS queries from pods",
    },
    Path {
        name: "host",
        hook: Hook::Input,
        family: None,
        matches: &["tcp dport != 53 tcp flags == syn"],
        description: "connections from pod addresses to this host",
    },
    Path {
        name: LOCAL,
        hook: Hook::Output,
        family: None,
        // After routing, the kernel's own neighbor discovery seems to have arrived on that interface.
        matches: &["oifname WEFT meta l4proto { tcp, udp, icmp }"],
        description: "packets from this node to pods",
    },
    Path {
        name: UNENCRYPTED,
        hook: Hook::Output,
        family: None,
        matches: &[],
        description: "this host's packets for pods, because a NOTRACK rule or a routing rule keeps them from being encrypted",
    },
    Path {
        name: UNTRACKED,
        hook: Hook::Prerouting,
        family: None,
        matches: &[],
        description: "the replies to pods, because a NOTRACK rule keeps their connections from being masqueraded",
    },
    Path {
        name: "pods",
        hook: Hook::Prerouting,
        family: None,
        matches: &["iifname WEFT meta l4proto { tcp, udp }"],
        description: "all packets from pods",
    },
];

/// The chain that sees the switch's packets before any other does.
pub(super) const FROM_SWITCH: &str = "prerouting_seen";

/// The path of the host's own packets for pods.
const LOCAL: &str = "local";

/// The counter of those that Weft itself rejects between that path's counters.
pub const LOCAL_REJECTED: &str = "local_rejected";

/// The path of the packets that Weft's own rules count and drop, because they would miss the tunnel.
pub(super) const UNENCRYPTED: &str = "unencrypted";

/// The path of the connections that leave without masquerading.
pub(super) const UNTRACKED: &str = "untracked";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let seen = |hook| counting(edge, hook, "seen");
    let passed = |hook| counting(edge, hook, "passed");

    rules.chain(FROM_SWITCH).extend(seen(Hook::Prerouting));
    rules.stage(stage::PREROUTING_PASSED).extend(passed(Hook::Prerouting));

    rules.stage(stage::INPUT_SEEN).push(when!("iifname != {}", edge.weft).leave());
    rules.stage(stage::INPUT_SEEN).extend(seen(Hook::Input));
    rules.chain(TO_HOST).extend(passed(Hook::Input));

    rules.stage(stage::OUTPUT_SEEN).extend(seen(Hook::Output));
    rules.stage(stage::LEAVING).push(when!("meta iif 0").goto("output_passed"));
    rules.chain("output_passed").extend(passed(Hook::Output));

    rules.stage(stage::FORWARD_SEEN).extend(seen(Hook::Forward));
    rules.stage(stage::LEAVING).extend(passed(Hook::Forward));
}

/// Returns the rules for the counters of `hook` whose names end with `suffix`.
fn counting(edge: &Edge<'_>, hook: Hook, suffix: &str) -> Vec<Rule> {
    let mut rules = Vec::new();

    // Most packets pass these hooks, so a TCP connection is counted only by its handshake.
    if matches!(hook, Hook::Prerouting | Hook::Forward) {
        rules.push(when!("tcp flags & syn == 0").leave());
    }

    let is_used = |path: &&Path| path.family.is_none_or(|ip| edge.families.contains(&ip));
    for path in PATHS.iter().filter(|path| path.hook == hook).filter(is_used) {
        for condition in path.matches {
            let packets = Rule::always().and(condition.replace("WEFT", &edge.weft));
            rules.push(packets.count_as(format!("{}_{suffix}", path.name)).leave());
        }
    }
    rules
}
