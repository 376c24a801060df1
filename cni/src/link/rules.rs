//! Policy routing for an interface without the default route: a dedicated table, and rules that
//! select it for the interface's traffic.
//!
//! ```text
//! ip rule   4096: from 10.244.1.7 lookup 4099     replies, and sockets bound to the address
//!           4096: oif net1        lookup 4099     sockets bound to the interface
//! table     4099: 10.244.1.1 dev net1, default via 10.244.1.1 dev net1
//! ```
//!
//! The kernel removes the table's routes with the interface, but not the rules. Stale rules are
//! deleted when another interface is added or removed.
// Only a few variants of the netlink enums are relevant here.
#![allow(clippy::wildcard_enum_match_arm)]

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};

use super::error::unless;
use super::netlink::family;
use super::{LinkError, Netlink};

/// Priority of Weft's rules. Adding the interface index gives a unique table number and main-table
/// metric, above those that the kernel and common tools choose.
pub(super) const OWN: u32 = 4096;

/// The priorities of [`Matched::Peer`], [`Matched::To`] and [`Matched::Prefix`].
pub(super) const PEER: u32 = OWN - 1;
pub(super) const TO: u32 = OWN + 1;
const PREFIX: u32 = OWN + 3;

/// Maximum number of rules deleted per call. A privileged pod can create very many, which would
/// delay other requests.
const TIDIED_MAX: usize = 64;

/// The selector of a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Matched {
    /// Packets from this source address.
    From(IpAddr),
    /// New connections to this range. Such a rule follows those that have no range.
    To(IpNetwork),
    /// Packets from this address to this range.
    Between(IpAddr, IpNetwork),
    /// Like `To`, for one neighbor in a container's network. Such a rule precedes all others.
    Peer(IpNetwork),
    /// All packets to a prefix that belongs to a container's network.
    Prefix(IpNetwork),
    /// Packets from sockets bound to an interface.
    Interface {
        /// The interface name.
        name: String,
        /// The rule's address family.
        is_ipv4: bool,
    },
}

/// A policy routing rule owned by Weft.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    pub(super) matched: Matched,
    pub(super) table: u32,
}

impl Rule {
    /// Returns the source and interface rules that select the table of `ifname`.
    pub(super) fn both(address: IpAddr, ifname: &str, index: u32) -> [Self; 2] {
        let table = OWN.saturating_add(index);
        let interface = Matched::Interface { name: ifname.to_owned(), is_ipv4: address.is_ipv4() };
        [Matched::From(address), interface].map(|matched| Self { matched, table })
    }

    fn priority(&self) -> u32 {
        // The kernel takes a rule for a duplicate of a more specific one with the same priority.
        match self.matched {
            Matched::From(_) | Matched::Interface { .. } => OWN,
            Matched::To(_) => TO,
            Matched::Between(..) => OWN + 2,
            Matched::Peer(_) => PEER,
            Matched::Prefix(_) => PREFIX,
        }
    }

    fn message(&self) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.action = RuleAction::ToTable;
        message.attributes.push(RuleAttribute::Priority(self.priority()));
        message.attributes.push(RuleAttribute::Table(self.table));
        match &self.matched {
            Matched::From(address) => {
                message.header.family = family(address.is_ipv4());
                message.header.src_len = IpNetwork::from(*address).prefix();
                message.attributes.push(RuleAttribute::Source(*address));
            }
            Matched::To(range) | Matched::Peer(range) | Matched::Prefix(range) => {
                message.header.family = family(range.is_ipv4());
                message.header.dst_len = range.prefix();
                message.attributes.push(RuleAttribute::Destination(range.ip()));
                // Replies from another interface's address keep their route. See `Netlink::limit_ipv6_rules` for IPv6.
                if range.is_ipv4() && self.priority() != PREFIX {
                    message.header.src_len = 32;
                    message.attributes.push(RuleAttribute::Source([0; 4].into()));
                }
            }
            Matched::Between(address, range) => {
                message.header.family = family(address.is_ipv4());
                message.header.src_len = IpNetwork::from(*address).prefix();
                message.header.dst_len = range.prefix();
                message.attributes.push(RuleAttribute::Source(*address));
                message.attributes.push(RuleAttribute::Destination(range.ip()));
            }
            Matched::Interface { name, is_ipv4 } => {
                message.header.family = family(*is_ipv4);
                message.attributes.push(RuleAttribute::Oifname(name.clone()));
            }
        }
        message
    }

    /// Parses a rule, or returns `None` if Weft does not own it.
    pub(super) fn read(message: &RuleMessage) -> Option<Self> {
        let is_ipv4 = message.header.family == AddressFamily::Inet;
        let (mut priority, mut table, mut matched, mut range) = (0, None, None, None);
        for attribute in &message.attributes {
            match attribute {
                RuleAttribute::Priority(number) => priority = *number,
                RuleAttribute::Table(number) => table = Some(*number),
                RuleAttribute::Source(address) if !address.is_unspecified() => {
                    matched = Some(Matched::From(*address));
                }
                RuleAttribute::Destination(address) => {
                    range = IpNetwork::new(*address, message.header.dst_len).ok();
                }
                RuleAttribute::Oifname(name) => {
                    matched = Some(Matched::Interface { name: name.clone(), is_ipv4 });
                }
                _ => {}
            }
        }
        let matched = match (matched, range) {
            (Some(Matched::From(address)), Some(range)) => Matched::Between(address, range),
            (_, Some(range)) if priority == PEER => Matched::Peer(range),
            (_, Some(range)) if priority == PREFIX => Matched::Prefix(range),
            (_, Some(range)) => Matched::To(range),
            (matched, None) => matched?,
        };
        let rule = Self { matched, table: table.filter(|table| *table > OWN)? };
        (rule.priority() == priority).then_some(rule)
    }
}

impl std::fmt::Display for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.matched {
            Matched::From(address) => write!(f, "from {address}")?,
            Matched::To(range) | Matched::Peer(range) | Matched::Prefix(range) => {
                write!(f, "to {range}")?;
            }
            Matched::Between(address, range) => write!(f, "from {address} to {range}")?,
            Matched::Interface { name, is_ipv4 } => {
                write!(f, "{} oif {name}", if *is_ipv4 { "IPv4" } else { "IPv6" })?;
            }
        }
        write!(f, " lookup {}", self.table)
    }
}

/// Whether a rule of another program can give a packet another route than the local and main tables would.
pub(super) fn diverts(message: &RuleMessage) -> bool {
    /// The priority and the table of the kernel's last rule (ip-rule(8)).
    const DEFAULT: (u32, u8) = (32_767, 253);
    const MAIN_AND_LOCAL: [u8; 2] = [254, 255];

    let header = &message.header;
    let is_usual = header.action == RuleAction::ToTable
        && (MAIN_AND_LOCAL.contains(&header.table) || (priority(message), header.table) == DEFAULT);
    // Those rules name no address of the host.
    let is_own =
        message.attributes.contains(&RuleAttribute::Protocol(super::source_rules::PROTOCOL));
    !is_usual && !is_own
}

pub(super) fn priority(message: &RuleMessage) -> u32 {
    let priority = message.attributes.iter().find_map(|attribute| match attribute {
        RuleAttribute::Priority(number) => Some(*number),
        _ => None,
    });
    priority.unwrap_or(0)
}

impl Netlink {
    /// Lists Weft's rules.
    pub(super) fn rules(&mut self) -> Result<BTreeSet<Rule>, LinkError> {
        let mut rules = BTreeSet::new();
        for is_ipv4 in [true, false] {
            rules.extend(self.rule_messages(is_ipv4)?.iter().filter_map(Rule::read));
        }
        Ok(rules)
    }

    /// Lists the rules of all programs.
    pub(super) fn rule_messages(&mut self, is_ipv4: bool) -> Result<Vec<RuleMessage>, LinkError> {
        let mut request = RuleMessage::default();
        request.header.family = family(is_ipv4);
        let list = self.dump(&RouteNetlinkMessage::GetRule(request), "list the rules")?;

        // Without IPv6, the kernel answers with the rules of all families.
        let rules = list.into_iter().filter_map(|message| match message {
            RouteNetlinkMessage::NewRule(rule) if rule.header.family == family(is_ipv4) => {
                Some(rule)
            }
            _ => None,
        });
        Ok(rules.collect())
    }

    /// Returns the priority of the first rule that can give a packet another route than the local
    /// and main tables would.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn first_diverting_rule(&mut self, is_ipv4: bool) -> Result<Option<u32>, LinkError> {
        Ok(self.rule_messages(is_ipv4)?.iter().find(|rule| diverts(rule)).map(priority))
    }

    /// Adds or deletes the rule that leaves the namespace's own packets of a family without a route.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn set_mute(&mut self, is_ipv4: bool, is_mute: bool) -> Result<(), LinkError> {
        let mut rule = RuleMessage::default();
        rule.header.family = family(is_ipv4);
        rule.header.action = RuleAction::Blackhole;
        rule.attributes = vec![RuleAttribute::Priority(1), RuleAttribute::Iifname("lo".to_owned())];

        let what = || "change the rule `iif lo blackhole`".to_owned();
        match is_mute {
            true => self.execute(RouteNetlinkMessage::NewRule(rule), NLM_F_CREATE, what),
            false => self.execute(RouteNetlinkMessage::DelRule(rule), 0, what),
        }
    }

    /// Adds a rule unless it exists.
    pub(super) fn set_rule(&mut self, rule: &Rule) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::NewRule(rule.message());
        let what = || format!("add the rule `{rule}`");
        unless(self.execute(message, NLM_F_CREATE | NLM_F_EXCL, what), libc::EEXIST)
    }

    /// Lets the main table's more specific routes, such as that of a container's own tunnel, precede the
    /// rules for `range`.
    pub(super) fn prefer_routes_within(&mut self, range: IpNetwork) -> Result<(), LinkError> {
        const MAIN: u32 = 254;

        let mut rule = RuleMessage::default();
        rule.header.family = family(range.is_ipv4());
        rule.header.action = RuleAction::ToTable;
        rule.header.dst_len = range.prefix();
        rule.attributes = vec![
            RuleAttribute::Priority(OWN),
            RuleAttribute::Destination(range.ip()),
            RuleAttribute::Table(MAIN),
            RuleAttribute::SuppressPrefixLen(range.prefix().into()),
        ];

        let what = || format!("add the rule for the routes within {range}");
        let added =
            self.execute(RouteNetlinkMessage::NewRule(rule), NLM_F_CREATE | NLM_F_EXCL, what);
        unless(added, libc::EEXIST)
    }

    /// Lets IPv6 packets that already have a source skip the rules that are added at `limited` later, which then
    /// apply only to new connections. A lookup without a source matches no rule that has one.
    pub(super) fn limit_ipv6_rules(&mut self, limited: u32) -> Result<(), LinkError> {
        let rule = |action, priority| {
            let mut message = RuleMessage::default();
            message.header.family = AddressFamily::Inet6;
            message.header.action = action;
            message.attributes.push(RuleAttribute::Priority(priority));
            message
        };

        // Rules of one priority apply in the order of their creation. That before `TO` is in use.
        let before = if limited == PEER { PEER - 1 } else { limited };
        let after = limited + 1;

        let mut rules = vec![rule(RuleAction::Nop, after)];
        for first_group in [0, 0x8000] {
            let half = IpAddr::from([first_group, 0, 0, 0, 0, 0, 0, 0]);
            let mut skip = rule(RuleAction::Goto, before);
            skip.header.src_len = 1;
            skip.attributes.extend([RuleAttribute::Source(half), RuleAttribute::Goto(after)]);
            rules.push(skip);
        }

        for rule in rules {
            let what = || "add the rules for IPv6 replies".to_owned();
            let added =
                self.execute(RouteNetlinkMessage::NewRule(rule), NLM_F_CREATE | NLM_F_EXCL, what);
            unless(added, libc::EEXIST)?;
        }
        Ok(())
    }

    /// Removes Weft's rules for interfaces that no longer exist.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn tidy_rules(&mut self) -> Result<(), LinkError> {
        let rules = self.rules()?;
        if rules.is_empty() {
            return Ok(());
        }
        let tables: BTreeSet<u32> =
            self.links()?.iter().map(|link| OWN.saturating_add(link.index)).collect();
        let outdated = rules.iter().filter(|rule| !tables.contains(&rule.table));
        outdated.take(TIDIED_MAX).try_for_each(|rule| self.delete_rule(rule))
    }

    pub(super) fn delete_rule(&mut self, rule: &Rule) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::DelRule(rule.message());
        let what = || format!("delete the rule `{rule}`");
        unless(self.execute(message, 0, what), libc::ENOENT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_round_trip_and_foreign_rules_are_ignored() {
        for address in ["10.244.1.7", "fd00::7"] {
            let address: IpAddr = address.parse().unwrap();
            let with_range =
                [Matched::To(address.into()), Matched::Between(address, address.into())];
            let with_range = with_range.map(|matched| Rule { matched, table: OWN + 3 });
            let of_network = [Matched::Peer(address.into()), Matched::Prefix(address.into())];
            let of_network = of_network.map(|matched| Rule { matched, table: OWN + 3 });
            for rule in [Rule::both(address, "net1", 3), with_range, of_network].concat() {
                let mut message = rule.message();
                assert_eq!(Rule::read(&message), Some(rule));
                message.attributes[0] = RuleAttribute::Priority(100);
                assert_eq!(Rule::read(&message), None);
            }
        }
    }
}
