//! Rules that keep a container's networks outside the VPN of a client in that container.
//!
//! wg-quick sends everything to its tunnel, except what has a specific route in the main table, as a
//! bridge's subnet does. Weft's destinations are in [`super::rules`] instead, and the kernel puts a new
//! rule without a priority before those. They therefore need a jump over the VPN's rules:
//!
//! ```text
//! 4090: to 10.244.0.0/16 goto 4093
//! 4091: lookup main suppress_prefixlength 0     wg-quick's
//! 4092: not fwmark 0xca6c lookup 51820          wg-quick's
//! 4093: nop                                     Weft's other rules follow
//! ```
#![allow(clippy::wildcard_enum_match_arm, reason = "only a few netlink attributes matter here")]

use std::collections::BTreeSet;
use std::path::Path;

use ipnetwork::IpNetwork;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};

use super::error::unless;
use super::netlink::family;
use super::rules::{Matched, OWN, Rule, priority};
use super::{LinkError, Netlink};

/// The priority at which the jumps end. It precedes all of Weft's other rules.
const LANDING: u32 = OWN - 3;

const MAIN_TABLE: u8 = 254;

/// Maximum number of jumps added or deleted per call. A privileged container can create very many rules.
const CHANGES_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Jump {
    priority: u32,
    range: IpNetwork,
}

impl Jump {
    fn read(message: &RuleMessage) -> Option<Self> {
        if !message.attributes.contains(&RuleAttribute::Goto(LANDING)) {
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
        let mut message = rule(self.range.is_ipv4(), RuleAction::Goto, self.priority);
        message.header.dst_len = self.range.prefix();
        message.attributes.push(RuleAttribute::Destination(self.range.ip()));
        message.attributes.push(RuleAttribute::Goto(LANDING));
        message
    }
}

/// Adds or removes the jumps in the namespace at `netns`, as its other rules require. Idempotent.
///
/// # Errors
/// Fails if the namespace does not exist or the kernel rejects a request.
pub fn bypass_vpn(netns: &Path) -> Result<(), LinkError> {
    let mut netlink = Netlink::open_in(netns)?;
    let what = || "keep the container's networks outside its VPN".to_owned();

    for is_ipv4 in [true, false] {
        let rules = netlink.rule_messages(is_ipv4)?;
        let ranges = destinations(&rules);
        let present = BTreeSet::from_iter(rules.iter().filter_map(Jump::read));
        let wanted = jumps(&rules, &ranges);

        let is_landing =
            |it: &RuleMessage| it.header.action == RuleAction::Nop && priority(it) == LANDING;
        let needs_landing = !ranges.is_empty() && !rules.iter().any(is_landing);
        let landing = needs_landing.then(|| rule(is_ipv4, RuleAction::Nop, LANDING));
        let missing = wanted.difference(&present).take(CHANGES_MAX).map(|jump| jump.message());
        for message in landing.into_iter().chain(missing) {
            let request = RouteNetlinkMessage::NewRule(message);
            unless(netlink.execute(request, NLM_F_CREATE | NLM_F_EXCL, what), libc::EEXIST)?;
        }

        for jump in present.difference(&wanted).take(CHANGES_MAX) {
            let request = RouteNetlinkMessage::DelRule(jump.message());
            unless(netlink.execute(request, 0, what), libc::ENOENT)?;
        }
    }
    Ok(())
}

/// Returns the destinations of Weft's rules.
fn destinations(rules: &[RuleMessage]) -> BTreeSet<IpNetwork> {
    let destination = |rule: Rule| match rule.matched {
        Matched::To(range) | Matched::Peer(range) | Matched::Prefix(range) => Some(range),
        Matched::From(_) | Matched::Between(..) | Matched::Interface { .. } => None,
    };
    rules.iter().filter_map(Rule::read).filter_map(destination).collect()
}

/// Returns the jumps to `ranges`. There are none unless a VPN's rule exempts the connected subnets.
fn jumps(rules: &[RuleMessage], ranges: &BTreeSet<IpNetwork>) -> BTreeSet<Jump> {
    let exempts_subnets = |rule: &&RuleMessage| {
        rule.header.table == MAIN_TABLE
            && rule.attributes.contains(&RuleAttribute::SuppressPrefixLen(0))
    };
    let exemption = rules.iter().filter(exempts_subnets).map(priority).min();
    let Some(exemption) = exemption.filter(|priority| (2..LANDING).contains(priority)) else {
        return BTreeSet::new();
    };

    let is_widest = |range: &&IpNetwork| {
        !ranges.iter().any(|other| other.prefix() < range.prefix() && other.contains(range.ip()))
    };
    let jump = |range: &IpNetwork| Jump { priority: exemption - 1, range: *range };
    ranges.iter().filter(is_widest).map(jump).collect()
}

fn rule(is_ipv4: bool, action: RuleAction, priority: u32) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family(is_ipv4);
    message.header.action = action;
    message.attributes.push(RuleAttribute::Priority(priority));
    message
}
