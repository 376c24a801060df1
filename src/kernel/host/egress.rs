//! The nftables rules for egress addresses.
//!
//! One chain applies SNAT. Another checks every forwarded packet of a selected pod, and drops it unless
//! it is about to get its egress address. The check needs nothing from the switch, the fast path or the
//! daemon, so it also covers the moments in which they disagree.
//!
//! The switch delivers these packets with a TTL of zero, so that they cannot leave without the table.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::firewall_drops::FORWARD_CHECKS;
use super::nft::{family, list};
use super::steering::FROM_SWITCH;

/// The keyword and the set type of each family.
const FAMILIES: [(&str, &str); 2] = [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")];

/// The earliest priority of a NAT chain. A host's own masquerading would otherwise choose the address.
const FIRST_NAT: i32 = -199;

/// The rules of a node. Without any, the table has none of these chains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EgressRules {
    /// The first match applies.
    pub rules: Vec<Rule>,
    /// The addresses of all nodes.
    pub exempt: BTreeSet<IpAddr>,
}

/// The traffic of one family from some pods to some destinations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    pub pods: BTreeSet<IpAddr>,
    /// Not empty.
    pub destinations: Vec<IpNetwork>,
    pub address: Option<IpAddr>,
    /// Whether this node holds the address. Otherwise the traffic must not leave here.
    pub is_held: bool,
}

/// The parts of the host that the chains refer to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Surroundings<'a> {
    pub(super) table: &'a str,
    pub(super) interface: &'a str,
    /// The node's pod subnets.
    pub(super) subnets: &'a [IpNetwork],
    /// The cluster's pod ranges.
    pub(super) ranges: &'a [IpNetwork],
    /// Whether the table has [`super::plaintext_guard`].
    pub(super) guards_plaintext: bool,
}

impl Rule {
    fn family(&self) -> &'static str {
        self.destinations.first().map_or("ip", family)
    }

    fn held(&self) -> Option<IpAddr> {
        self.address.filter(|_| self.is_held)
    }

    fn has_shape_of(&self, other: &Self) -> bool {
        (self.address, &self.destinations) == (other.address, &other.destinations)
    }

    /// Returns the commands that fill the chain that checks the rule's packets.
    fn check(&self, table: &str, ix: usize) -> String {
        let add = format!("add rule inet {table} egress_{ix}");
        // A connection is confirmed after its first packet has passed the NAT chains.
        let passes = self.held().map(|address| {
            let ip = self.family();
            format!("{add} ct reply {ip} daddr {address} return\n{add} ct status & confirmed == 0 return\n")
        });
        format!(
            "flush chain inet {table} egress_{ix}\n{}{add} counter drop\n",
            passes.unwrap_or_default()
        )
    }
}

impl EgressRules {
    /// Returns the commands that add everything to a new table.
    pub(super) fn script(&self, host: &Surroundings<'_>) -> String {
        if self.rules.is_empty() {
            return String::new();
        }
        let Surroundings { table, interface, subnets, ranges, guards_plaintext } = *host;
        let each = |all: &[IpNetwork], action: &str| {
            String::from_iter(
                all.iter().map(|range| format!("{} saddr {range} {action}\n", family(range))),
            )
        };
        // The switch relays for other nodes' pods, which masquerading would let out unchanged.
        let mut body = format!(
            "chain egress_foreign {{\n{}iifname != \"{interface}\" return\nct status dnat return\n{}}}\n",
            each(subnets, "return"),
            each(ranges, "counter drop")
        );
        let (mut check, mut replies, mut source) = (String::new(), String::new(), String::new());
        for (ip, kind) in FAMILIES {
            body += &self.chains_of_family(ip, kind, ranges);
            // The current or a former holder would send a stray packet back, or answer it with an error.
            check += &format!(
                "{ip} saddr . ct reply {ip} daddr @egress_settled_{ip} return\n\
                 {ip} daddr @egress_addresses_{ip} counter drop\n{ip} saddr @egress_pods_{ip} goto egress_check_{ip}\n"
            );
            // The entries of another node's pod outlast it here, because that node may only be restarting.
            replies += &format!(
                "ct reply {ip} daddr @egress_addresses_{ip} {ip} daddr != @egress_pods_{ip} counter drop\n"
            );
            source += &format!(
                "{ip} saddr @egress_pods_{ip} oifname != \"{interface}\" goto egress_source_{ip}\n"
            );
        }
        let relays =
            format!("insert rule inet {table} plaintext_forward iifname \"{interface}\" accept\n");
        format!(
            "table inet {table} {{\n{body}chain egress_check {{\nct direction reply return\n{check}goto egress_foreign\n}}\n\
             chain egress_replies {{\n{replies}}}\n\
             chain egress_source {{\ntype nat hook postrouting priority {FIRST_NAT}; policy accept;\n{source}}}\n}}\n\
             insert rule inet {table} {FROM_SWITCH} ip6 hoplimit 0 ip6 hoplimit set 64\n\
             insert rule inet {table} {FROM_SWITCH} ip ttl 0 ip ttl set 64\n\
             insert rule inet {table} {FORWARD_CHECKS} ct direction reply ct status snat jump egress_replies\n\
             insert rule inet {table} {FORWARD_CHECKS} oifname != \"{interface}\" jump egress_check\n{}{}",
            if guards_plaintext { &relays } else { "" },
            self.fill(table, None)
        )
    }

    fn chains_of_family(&self, ip: &str, kind: &str, ranges: &[IpNetwork]) -> String {
        let sets = ["pods", "addresses", "exempt"]
            .map(|set| format!("set egress_{set}_{ip} {{ type {kind}; }}\n"));
        let (mut text, mut check, mut source) = (sets.concat(), String::new(), String::new());
        text += &format!("set egress_settled_{ip} {{ type {kind} . {kind}; }}\n");
        let ranges = ranges.iter().filter(|range| family(range) == ip).map(ToString::to_string);
        let internal = ranges.chain((ip == "ip").then(|| "169.254.0.0/16".to_owned()));
        let exempt = internal.map(|range| format!("{ip} daddr {range}"));
        // The host's own DNAT may have replaced a node's address.
        for exempt in exempt
            .chain(["", "ct original "].map(|of| format!("{of}{ip} daddr @egress_exempt_{ip}")))
        {
            check += &format!("{exempt} goto egress_foreign\n");
            source += &format!("{exempt} return\n");
        }
        for (ix, rule) in self.rules.iter().enumerate().filter(|(_, rule)| rule.family() == ip) {
            // A set cannot change its type when the table is replaced, so its name has the family.
            let mut matches = format!("{ip} saddr @egress_from_{ip}_{ix}");
            text += &format!(
                "set egress_from_{ip}_{ix} {{ type {kind}; }}\nchain egress_{ix} {{\n}}\n"
            );
            if rule.destinations.iter().all(|range| range.prefix() > 0) {
                let elements = list(&rule.destinations);
                text += &format!(
                    "set egress_to_{ip}_{ix} {{ type {kind}; flags interval; auto-merge; elements = {{ {elements} }}; }}\n"
                );
                matches += &format!(" {ip} daddr @egress_to_{ip}_{ix}");
            }
            check += &format!("{matches} goto egress_{ix}\n");
            source += &rule.address.map_or_else(
                || format!("{matches} return\n"),
                |address| format!("{matches} snat {ip} to {address}\n"),
            );
        }
        format!(
            "{text}chain egress_check_{ip} {{\n{check}goto egress_foreign\n}}\n\
             chain egress_source_{ip} {{\n{source}}}\n"
        )
    }

    /// Returns the commands that turn the rules `before` into these, or `None` if that takes a new table.
    pub(super) fn update(&self, table: &str, before: &Self) -> Option<String> {
        self.has_shape_of(before).then(|| self.fill(table, Some(before)))
    }

    fn has_shape_of(&self, other: &Self) -> bool {
        self.rules.len() == other.rules.len()
            && self.rules.iter().zip(&other.rules).all(|(one, other)| one.has_shape_of(other))
    }

    /// Returns the commands for the sets and checks that differ from `before`, which has the same shape.
    fn fill(&self, table: &str, before: Option<&Self>) -> String {
        let mut text = String::new();
        let mut old_sets = before.into_iter().flat_map(Self::sets);
        for (name, new) in self.sets() {
            let (_, old) = old_sets.next().unwrap_or_default();
            text += &edit_set(table, &name, &old, &new);
        }
        for (ip, _) in FAMILIES {
            let old = before.map(|before| before.settled(ip)).unwrap_or_default();
            text += &edit_set(table, &format!("egress_settled_{ip}"), &old, &self.settled(ip));
        }
        for (ix, rule) in self.rules.iter().enumerate() {
            let was_held = before.and_then(|before| before.rules.get(ix)).map(|old| old.is_held);
            text.extend((was_held != Some(rule.is_held)).then(|| rule.check(table, ix)));
        }
        text
    }

    /// Returns the name and the elements of each set that changes in place.
    fn sets(&self) -> Vec<(String, BTreeSet<IpAddr>)> {
        let mut sets =
            Vec::from_iter(self.rules.iter().enumerate().map(|(ix, rule)| {
                (format!("egress_from_{}_{ix}", rule.family()), rule.pods.clone())
            }));
        for (name, all) in [
            ("pods", self.pods().collect()),
            ("addresses", self.addresses().collect()),
            ("exempt", self.exempt.clone()),
        ] {
            let (v4, v6) = all.into_iter().partition(IpAddr::is_ipv4);
            sets.extend([(format!("egress_{name}_ip"), v4), (format!("egress_{name}_ip6"), v6)]);
        }
        sets
    }

    /// Returns `POD . ADDRESS` for each pod with a single rule, whose address this node holds. Its
    /// connections that have that address skip the search for the rule.
    fn settled(&self, ip: &str) -> BTreeSet<String> {
        let mut held = BTreeMap::new();
        for rule in self.rules.iter().filter(|rule| rule.family() == ip) {
            for pod in &rule.pods {
                held.entry(pod)
                    .and_modify(|address| *address = None)
                    .or_insert_with(|| rule.held());
            }
        }
        held.into_iter()
            .filter_map(|(pod, address)| Some(format!("{pod} . {}", address?)))
            .collect()
    }

    fn pods(&self) -> impl Iterator<Item = IpAddr> {
        self.rules.iter().flat_map(|rule| &rule.pods).copied()
    }

    /// Returns the pods whose conntrack entries may be wrong after the change from `before`. Those that
    /// are no longer selected count only if they are in the node's `subnets`.
    pub fn pods_to_clean(&self, before: &Self, subnets: &[IpNetwork]) -> BTreeSet<IpAddr> {
        let (mut pods, selected) = (self.changed_pods(before), BTreeSet::from_iter(self.pods()));
        pods.retain(|pod| {
            selected.contains(pod) || subnets.iter().any(|subnet| subnet.contains(*pod))
        });
        pods
    }

    fn changed_pods(&self, before: &Self) -> BTreeSet<IpAddr> {
        if !self.has_shape_of(before) || self.exempt != before.exempt {
            return self.pods().chain(before.pods()).collect();
        }
        let pairs = self.rules.iter().zip(&before.rules);
        let changed = pairs.map(|(new, old)| match new.is_held == old.is_held {
            true => &new.pods ^ &old.pods,
            false => &new.pods | &old.pods,
        });
        changed.flatten().collect()
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.rules.iter().filter_map(|rule| rule.address)
    }

    /// Whether a connection may leave with `source`, or `None` if no rule applies to it.
    pub(super) fn allows(&self, pod: IpAddr, destination: IpAddr, source: IpAddr) -> Option<bool> {
        let applies = |rule: &&Rule| {
            rule.pods.contains(&pod)
                && rule.destinations.iter().any(|range| range.contains(destination))
        };
        let rule =
            self.rules.iter().find(applies).filter(|_| !self.exempt.contains(&destination))?;
        Some(rule.held() == Some(source))
    }
}

/// Returns the commands that change the elements of a set from `old` to `new`.
fn edit_set<T: Ord + Display>(
    table: &str,
    name: &str,
    old: &BTreeSet<T>,
    new: &BTreeSet<T>,
) -> String {
    let changes = [("delete", list(old.difference(new))), ("add", list(new.difference(old)))];
    let changes = changes.into_iter().filter(|(_, elements)| !elements.is_empty());
    String::from_iter(
        changes.map(|(verb, elements)| {
            format!("{verb} element inet {table} {name} {{ {elements} }}\n")
        }),
    )
}
