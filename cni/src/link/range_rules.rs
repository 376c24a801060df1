//! Routing rules that keep the cluster's ranges in the main table, on a host that consults another table first.
//!
//! ```text
//! 5269: to 10.244.0.0/16 lookup main suppress_prefixlength 15
//! 5270: lookup 52                                                a VPN's
//! ```
//!
//! Only a route that is as specific as the range counts, so no packet leaves by the default route beside the VPN.
#![allow(clippy::wildcard_enum_match_arm, reason = "only a few netlink attributes matter here")]

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use rtnetlink::packet_core::NLM_F_CREATE;

use super::error::unless;
use super::netlink::family;
use super::rules::{diverts, priority};
use super::{LinkError, Netlink};

/// Marks these rules. No routing daemon has this number (`/etc/iproute2/rt_protos`).
const PROTOCOL: RouteProtocol = RouteProtocol::Other(88);

const MAIN_TABLE: u32 = 254;

/// The priority of the kernel's own rule for that table (ip-rule(8)).
const MAIN_PRIORITY: u32 = 32_766;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RangeRule {
    priority: u32,
    range: IpNetwork,
}

impl RangeRule {
    fn read(message: &RuleMessage) -> Option<Self> {
        if !message.attributes.contains(&RuleAttribute::Protocol(PROTOCOL)) {
            return None;
        }

        let address = message.attributes.iter().find_map(|attribute| match attribute {
            RuleAttribute::Destination(address) => Some(*address),
            _ => None,
        })?;
        let range = IpNetwork::new(address, message.header.dst_len).ok()?;
        Some(Self { priority: priority(message), range })
    }

    fn message(self) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.family = family(self.range.is_ipv4());
        message.header.action = RuleAction::ToTable;
        message.header.dst_len = self.range.prefix();
        message.attributes = vec![
            RuleAttribute::Priority(self.priority),
            RuleAttribute::Destination(self.range.ip()),
            RuleAttribute::Table(MAIN_TABLE),
            RuleAttribute::SuppressPrefixLen(self.range.prefix().saturating_sub(1).into()),
            RuleAttribute::Protocol(PROTOCOL),
        ];
        message
    }
}

impl Netlink {
    /// Makes the main table decide for `ranges` before any other, and removes the rules for other ranges.
    /// A host without other tables gets no rule.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn keep_in_main_table(&mut self, ranges: &[IpNetwork]) -> Result<(), LinkError> {
        for is_ipv4 in [true, false] {
            let rules = match self.rule_messages(is_ipv4) {
                // The kernel lacks policy routing.
                Err(error) if error.refusal() == Some(libc::EAFNOSUPPORT) => continue,
                rules => rules?,
            };
            let present = BTreeSet::from_iter(rules.iter().filter_map(RangeRule::read));
            let wanted = wanted(&rules, ranges, is_ipv4);

            for rule in wanted.difference(&present) {
                let what = || format!("add the routing rule for {}", rule.range);
                self.execute(RouteNetlinkMessage::NewRule(rule.message()), NLM_F_CREATE, what)?;
            }

            for rule in present.difference(&wanted) {
                let what = || format!("delete the routing rule for {}", rule.range);
                let deleted = self.execute(RouteNetlinkMessage::DelRule(rule.message()), 0, what);
                unless(deleted, libc::ENOENT)?;
            }
        }
        Ok(())
    }
}

/// Rules that refuse packets stay effective, and a VRF keeps its own address space.
fn wanted(rules: &[RuleMessage], ranges: &[IpNetwork], is_ipv4: bool) -> BTreeSet<RangeRule> {
    let selects_other_table = |rule: &&RuleMessage| {
        diverts(rule)
            && [RuleAction::ToTable, RuleAction::Goto].contains(&rule.header.action)
            && !rule.attributes.contains(&RuleAttribute::L3MDev(true))
    };
    let first = rules.iter().filter(selects_other_table).map(priority).min();
    let Some(first) = first.filter(|first| *first < MAIN_PRIORITY) else { return BTreeSet::new() };

    let of_family = ranges.iter().filter(|range| range.is_ipv4() == is_ipv4 && range.prefix() > 0);
    let rule = |range: &IpNetwork| RangeRule { priority: first.saturating_sub(1), range: *range };
    of_family.map(rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(priority: u32, action: RuleAction, table: u8) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.action = action;
        message.header.table = table;
        message.attributes.push(RuleAttribute::Priority(priority));
        message
    }

    fn priorities(rules: &[RuleMessage]) -> Vec<u32> {
        let ranges = ["10.244.0.0/16".parse().unwrap(), "fd00::/56".parse().unwrap()];
        wanted(rules, &ranges, true).iter().map(|rule| rule.priority).collect()
    }

    #[test]
    fn a_range_precedes_the_first_other_table_but_neither_a_vrf_nor_a_refusal() {
        let mut vrf = rule(1000, RuleAction::ToTable, 0);
        vrf.attributes.push(RuleAttribute::L3MDev(true));
        let mut rules = vec![
            rule(0, RuleAction::ToTable, 255),
            rule(100, RuleAction::Prohibit, 0),
            vrf,
            rule(32_766, RuleAction::ToTable, 254),
            rule(32_767, RuleAction::ToTable, 253),
            rule(40_000, RuleAction::ToTable, 7),
        ];
        assert!(priorities(&rules).is_empty());

        rules.push(rule(5270, RuleAction::ToTable, 52));
        rules.push(rule(6000, RuleAction::ToTable, 53));
        assert_eq!(priorities(&rules), [5269]);
    }
}
