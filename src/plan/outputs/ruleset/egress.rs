//! The nftables rules for egress addresses.
//!
//! One chain applies SNAT. Another checks every forwarded packet of a selected pod, and drops it unless
//! it is about to get its egress address. The check needs nothing from the switch, the fast path or the
//! daemon, so it also covers the moments in which they disagree.

use std::collections::{BTreeMap, BTreeSet};

use super::leaving::{EGRESS_CHECK, FOREIGN_SOURCES};
use super::masquerade::source_nat;
use super::set::Changes;
use super::syntax::texts;
use super::{Builder, Edge, Edit, Ip, Rule, Set, stage, when};
use crate::paths::egress::{self, EgressRules};

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>, egress: &EgressRules) {
    if egress.rules.is_empty() {
        return;
    }

    let reply = when!("ct direction reply ct status snat");
    rules.stage(stage::FORWARD_SEEN).push(reply.jump("egress_replies"));

    for ip in Ip::ALL {
        rules.chain(EGRESS_CHECK).extend([
            when!("{ip} saddr . ct reply {ip} daddr @egress_settled_{ip}").leave(),
            // The current or a former holder would send a stray packet back, or answer it with an error.
            when!("{ip} daddr @egress_addresses_{ip}").drop(),
            when!("{ip} saddr @egress_pods_{ip}").goto(format!("egress_check_{ip}")),
        ]);

        // The entries of another node's pod outlast it here, because that node may only be restarting.
        let stray =
            when!("ct reply {ip} daddr @egress_addresses_{ip} {ip} daddr != @egress_pods_{ip}");
        rules.chain("egress_replies").push(stray.drop());

        let leaving = when!("{ip} saddr @egress_pods_{ip} oifname != {}", edge.weft);
        rules.stage(stage::EGRESS_SOURCE).push(leaving.goto(format!("egress_source_{ip}")));

        add_family(rules, edge, egress, ip);
    }
    rules.chain(EGRESS_CHECK).push(Rule::always().goto(FOREIGN_SOURCES));

    for Changing { set, elements } in changing_sets(egress) {
        rules.declare(set.with(elements));
    }
}

fn add_family(rules: &mut Builder, edge: &Edge<'_>, egress: &EgressRules, ip: Ip) {
    let check = format!("egress_check_{ip}");
    let source = format!("egress_source_{ip}");

    let mut internal = texts(ip.among(&edge.host.ranges));
    internal.extend((ip == Ip::V4).then(|| "169.254.0.0/16".to_owned()));
    let internal = internal.iter().map(|range| when!("{ip} daddr {range}"));

    // The host's own DNAT may have replaced a node's address.
    let to_node = when!("{ip} daddr @egress_exempt_{ip}");
    let redirected = when!("ct original {ip} daddr @egress_exempt_{ip}");
    for exempt in internal.chain([to_node, redirected]) {
        rules.chain(&check).push(exempt.clone().goto(FOREIGN_SOURCES));
        rules.chain(&source).push(exempt.leave());
    }

    for (ix, rule) in egress.rules.iter().enumerate().filter(|(_, rule)| family_of(rule) == ip) {
        // A set cannot change its type when the table is replaced, so its name has the family.
        let mut packets = when!("{ip} saddr @egress_from_{ip}_{ix}");
        if rule.destinations.iter().all(|range| range.prefix() > 0) {
            let set = Set::new(format!("egress_to_{ip}_{ix}"), ip.address_type());
            packets = packets.and(format!("{ip} daddr @{}", set.name));
            rules.declare(set.with_prefixes(&rule.destinations));
        }

        rules.chain(&check).push(packets.clone().goto(format!("egress_{ix}")));
        rules.chain(format!("egress_{ix}")).extend(checks_of(rule));
        rules.chain(&source).extend(match rule.address {
            Some(address) => {
                source_nat(&packets, &format!("snat {ip} to {address}"), edge.untracked)
            }
            None => vec![packets.leave()],
        });
    }
    rules.chain(&check).push(Rule::always().goto(FOREIGN_SOURCES));
}

/// Returns the edits that turn the rules `before` into these, or `None` if that takes a new table.
pub fn update(egress: &EgressRules, before: &EgressRules) -> Option<Vec<Edit>> {
    if !egress.has_shape_of(before) {
        return None;
    }

    let mut changes = Changes::default();
    for (new, old) in changing_sets(egress).into_iter().zip(changing_sets(before)) {
        for element in old.elements.difference(&new.elements) {
            changes.deleted.push(new.set.name.clone(), element.clone());
        }
        for element in new.elements.difference(&old.elements) {
            changes.added.push(new.set.name.clone(), element.clone());
        }
    }

    let mut edits = changes.edits();
    for (ix, (new, old)) in egress.rules.iter().zip(&before.rules).enumerate() {
        if new.is_held != old.is_held {
            edits.push(Edit::Rules { chain: format!("egress_{ix}"), rules: checks_of(new) });
        }
    }
    Some(edits)
}

fn family_of(rule: &egress::Rule) -> Ip {
    rule.destinations.first().map_or(Ip::V4, |range| Ip::of(*range))
}

/// Returns the checks of the packets that `rule` selects.
fn checks_of(rule: &egress::Rule) -> Vec<Rule> {
    let Some(address) = rule.held() else { return vec![Rule::always().drop()] };
    vec![
        when!("ct reply {} daddr {address}", family_of(rule)).leave(),
        // A connection is confirmed after its first packet has passed the NAT chains.
        when!("ct status & confirmed == 0").leave(),
        Rule::always().drop(),
    ]
}

/// A set that changes in place.
struct Changing {
    set: Set,
    elements: BTreeSet<String>,
}

fn changing_sets(egress: &EgressRules) -> Vec<Changing> {
    let of_addresses = |name: String, ip: Ip, all: &BTreeSet<_>| Changing {
        set: Set::new(name, ip.address_type()),
        elements: ip.among(all).iter().map(std::net::IpAddr::to_string).collect(),
    };

    let mut sets = Vec::new();
    for (ix, rule) in egress.rules.iter().enumerate() {
        let ip = family_of(rule);
        sets.push(of_addresses(format!("egress_from_{ip}_{ix}"), ip, &rule.pods));
    }

    let pods = egress.pods().collect();
    let addresses = egress.addresses().collect();
    for ip in Ip::ALL {
        let pair = format!("{0} . {0}", ip.address_type());
        sets.extend([
            of_addresses(format!("egress_pods_{ip}"), ip, &pods),
            of_addresses(format!("egress_addresses_{ip}"), ip, &addresses),
            of_addresses(format!("egress_exempt_{ip}"), ip, &egress.exempt),
            Changing {
                set: Set::new(format!("egress_settled_{ip}"), pair),
                elements: settled(egress, ip),
            },
        ]);
    }
    sets
}

/// Returns `POD . ADDRESS` for each pod with a single rule, whose address this node holds. Its
/// connections that have that address skip the search for the rule.
fn settled(egress: &EgressRules, ip: Ip) -> BTreeSet<String> {
    let mut held = BTreeMap::new();
    for rule in egress.rules.iter().filter(|rule| family_of(rule) == ip) {
        for pod in &rule.pods {
            held.entry(pod).and_modify(|address| *address = None).or_insert_with(|| rule.held());
        }
    }
    held.into_iter().filter_map(|(pod, address)| Some(format!("{pod} . {}", address?))).collect()
}
