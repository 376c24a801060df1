//! The nftables rules for egress addresses.
//!
//! One chain applies SNAT. Another checks every forwarded packet of a selected pod, and drops it unless
//! it is about to get its egress address. The check needs nothing from the switch, the fast path or the
//! daemon, so it also covers the moments in which they disagree.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use plan::paths::egress::{EgressRules, Rule};

use super::firewall_drops::FORWARD_CHECKS;
use super::leaving::{FOREIGN_SOURCES, LEAVING};
use super::nft::{family, list, source_nat};

/// The keyword and the set type of each family.
const FAMILIES: [(&str, &str); 2] = [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")];

/// The earliest priority of a NAT chain. A host's own masquerading would otherwise choose the address.
const FIRST_NAT: i32 = -199;

/// The parts of the host that the chains refer to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Surroundings<'a> {
    pub(super) table: &'a str,
    pub(super) interface: &'a str,
    /// The cluster's pod ranges.
    pub(super) ranges: &'a [IpNetwork],
    /// The UDP ports that conntrack ignores.
    pub(super) untracked: &'a [u16],
}

fn family_of(rule: &Rule) -> &'static str {
    rule.destinations.first().map_or("ip", family)
}

/// Returns the commands that fill the chain that checks the rule's packets.
fn check(rule: &Rule, table: &str, ix: usize) -> String {
    let add = format!("add rule inet {table} egress_{ix}");
    // A connection is confirmed after its first packet has passed the NAT chains.
    let passes = rule.held().map(|address| {
        let ip = family_of(rule);
        format!(
            "{add} ct reply {ip} daddr {address} return\n{add} ct status & confirmed == 0 return\n"
        )
    });
    format!(
        "flush chain inet {table} egress_{ix}\n{}{add} counter drop\n",
        passes.unwrap_or_default()
    )
}

/// Returns the commands that add everything to a new table.
pub(super) fn script(egress: &EgressRules, host: &Surroundings<'_>) -> String {
    if egress.rules.is_empty() {
        return String::new();
    }
    let Surroundings { table, interface, .. } = *host;
    let mut body = String::new();
    let mut check = String::new();
    let mut replies = String::new();
    let mut source = String::new();
    for (ip, kind) in FAMILIES {
        body += &chains_of_family(egress, ip, kind, host);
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
    format!(
        "table inet {table} {{\n{body}chain egress_check {{\n{check}goto {FOREIGN_SOURCES}\n}}\n\
         chain egress_replies {{\n{replies}}}\n\
         chain egress_source {{\ntype nat hook postrouting priority {FIRST_NAT}; policy accept;\n{source}}}\n}}\n\
         insert rule inet {table} {FORWARD_CHECKS} ct direction reply ct status snat jump egress_replies\n\
         insert rule inet {table} {LEAVING} goto egress_check\n{}",
        fill(egress, table, None)
    )
}

fn chains_of_family(egress: &EgressRules, ip: &str, kind: &str, host: &Surroundings<'_>) -> String {
    let Surroundings { ranges, untracked, .. } = *host;
    let sets = ["pods", "addresses", "exempt"]
        .map(|set| format!("set egress_{set}_{ip} {{ type {kind}; }}\n"));
    let mut text = sets.concat();
    let mut check = String::new();
    let mut source = String::new();
    text += &format!("set egress_settled_{ip} {{ type {kind} . {kind}; }}\n");
    let ranges = ranges.iter().filter(|range| family(range) == ip).map(ToString::to_string);
    let internal = ranges.chain((ip == "ip").then(|| "169.254.0.0/16".to_owned()));
    let exempt = internal.map(|range| format!("{ip} daddr {range}"));
    // The host's own DNAT may have replaced a node's address.
    for exempt in
        exempt.chain(["", "ct original "].map(|of| format!("{of}{ip} daddr @egress_exempt_{ip}")))
    {
        check += &format!("{exempt} goto {FOREIGN_SOURCES}\n");
        source += &format!("{exempt} return\n");
    }
    for (ix, rule) in egress.rules.iter().enumerate().filter(|(_, rule)| family_of(rule) == ip) {
        // A set cannot change its type when the table is replaced, so its name has the family.
        let mut matches = format!("{ip} saddr @egress_from_{ip}_{ix}");
        text +=
            &format!("set egress_from_{ip}_{ix} {{ type {kind}; }}\nchain egress_{ix} {{\n}}\n");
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
            |address| source_nat(&matches, &format!("snat {ip} to {address}"), untracked),
        );
    }
    format!(
        "{text}chain egress_check_{ip} {{\n{check}goto {FOREIGN_SOURCES}\n}}\n\
         chain egress_source_{ip} {{\n{source}}}\n"
    )
}

/// Returns the commands that turn the rules `before` into these, or `None` if that takes a new table.
pub(super) fn update(egress: &EgressRules, table: &str, before: &EgressRules) -> Option<String> {
    egress.has_shape_of(before).then(|| fill(egress, table, Some(before)))
}

/// Returns the commands for the sets and checks that differ from `before`, which has the same shape.
fn fill(egress: &EgressRules, table: &str, before: Option<&EgressRules>) -> String {
    let mut text = String::new();
    let mut old_sets = before.into_iter().flat_map(sets);
    for (name, new) in sets(egress) {
        let (_, old) = old_sets.next().unwrap_or_default();
        text += &edit_set(table, &name, &old, &new);
    }
    for (ip, _) in FAMILIES {
        let old = before.map(|before| settled(before, ip)).unwrap_or_default();
        text += &edit_set(table, &format!("egress_settled_{ip}"), &old, &settled(egress, ip));
    }
    for (ix, rule) in egress.rules.iter().enumerate() {
        let was_held = before.and_then(|before| before.rules.get(ix)).map(|old| old.is_held);
        text.extend((was_held != Some(rule.is_held)).then(|| check(rule, table, ix)));
    }
    text
}

/// Returns the name and the elements of each set that changes in place.
fn sets(egress: &EgressRules) -> Vec<(String, BTreeSet<IpAddr>)> {
    let mut sets =
        Vec::from_iter(egress.rules.iter().enumerate().map(|(ix, rule)| {
            (format!("egress_from_{}_{ix}", family_of(rule)), rule.pods.clone())
        }));
    for (name, all) in [
        ("pods", egress.pods().collect()),
        ("addresses", egress.addresses().collect()),
        ("exempt", egress.exempt.clone()),
    ] {
        let (v4, v6) = all.into_iter().partition(IpAddr::is_ipv4);
        sets.extend([(format!("egress_{name}_ip"), v4), (format!("egress_{name}_ip6"), v6)]);
    }
    sets
}

/// Returns `POD . ADDRESS` for each pod with a single rule, whose address this node holds. Its
/// connections that have that address skip the search for the rule.
fn settled(egress: &EgressRules, ip: &str) -> BTreeSet<String> {
    let mut held = BTreeMap::new();
    for rule in egress.rules.iter().filter(|rule| family_of(rule) == ip) {
        for pod in &rule.pods {
            held.entry(pod).and_modify(|address| *address = None).or_insert_with(|| rule.held());
        }
    }
    held.into_iter().filter_map(|(pod, address)| Some(format!("{pod} . {}", address?))).collect()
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
