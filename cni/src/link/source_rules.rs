//! Policy routing on the host, for traffic that has to leave by the link of its address.
//!
//! ```text
//! ip rule   32765: from all lookup main suppress_prefixlength 0   all routes but the default one
//!           32765: from 198.51.100.16 lookup 4099                 one rule per source
//! table      4099: default via 198.51.100.254 dev eth1            copied from the main table
//! ```
//!
//! The rules come last before the main table, so the host's own rules take precedence.
// Only a few variants of the netlink enums are relevant here.
#![allow(clippy::wildcard_enum_match_arm)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::NLM_F_CREATE;

use super::error::unless;
use super::netlink::family;
use super::routes::default_destination;
use super::rules::OWN;
use super::{LinkError, Netlink, Route};

const PRIORITY: u32 = 32_765;

/// Marks the rules as Weft's. No routing daemon has this number (`/etc/iproute2/rt_protos`).
pub(super) const PROTOCOL: RouteProtocol = RouteProtocol::Other(87);

const MAIN: u32 = 254;

/// Traffic that gets or has an address of one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkTraffic {
    /// Its source when it is routed, which is before SNAT.
    pub source: IpAddr,
    /// Its destinations.
    pub destination: IpNetwork,
    /// Its source on the link.
    pub address: IpAddr,
    /// The interface to the link.
    pub interface: String,
}

/// One of Weft's rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Rule {
    /// `None` for the rule that precedes all others of a family.
    source: Option<IpAddr>,
    destination: IpNetwork,
    table: u32,
}

/// The parts of a rule in the kernel that matter here.
#[derive(Debug)]
struct Found {
    source: Option<IpNetwork>,
    destination: IpNetwork,
    table: u32,
    is_own: bool,
    /// Whether it selects a table by nothing but addresses.
    is_plain: bool,
}

impl Found {
    fn read(message: &RuleMessage) -> Self {
        let header = &message.header;
        let mut found = Self {
            source: None,
            destination: default_destination(header.family == AddressFamily::Inet),
            table: header.table.into(),
            is_own: false,
            is_plain: header.action == RuleAction::ToTable
                && !header.flags.contains(RuleFlags::Invert),
        };
        for attribute in &message.attributes {
            match attribute {
                RuleAttribute::Source(ip) => {
                    found.source = IpNetwork::new(*ip, header.src_len).ok();
                }
                RuleAttribute::Destination(ip) => {
                    found.destination =
                        IpNetwork::new(*ip, header.dst_len).unwrap_or(found.destination);
                }
                RuleAttribute::Table(table) => found.table = *table,
                RuleAttribute::Protocol(protocol) => found.is_own = *protocol == PROTOCOL,
                RuleAttribute::Priority(_) | RuleAttribute::SuppressPrefixLen(u32::MAX) => {}
                _ => found.is_plain = false,
            }
        }
        found
    }

    /// Whether it is a rule of the host for all traffic from `address`.
    fn selects(&self, address: IpAddr) -> bool {
        let has_source = self.source.is_some_and(|source| source.contains(address));
        has_source && self.is_plain && !self.is_own && self.destination.prefix() == 0
    }
}

impl Rule {
    fn message(&self) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.family = family(self.destination.is_ipv4());
        message.header.action = RuleAction::ToTable;
        message.attributes = vec![
            RuleAttribute::Priority(PRIORITY),
            RuleAttribute::Table(self.table),
            RuleAttribute::Protocol(PROTOCOL),
        ];

        match self.source {
            Some(source) => {
                message.header.src_len = IpNetwork::from(source).prefix();
                message.attributes.push(RuleAttribute::Source(source));
            }
            None => message.attributes.push(RuleAttribute::SuppressPrefixLen(0)),
        }
        if self.destination.prefix() > 0 {
            message.header.dst_len = self.destination.prefix();
            message.attributes.push(RuleAttribute::Destination(self.destination.ip()));
        }
        message
    }
}

/// The rules of each source, in the order in which they apply.
type BySource = BTreeMap<Option<IpAddr>, Vec<Rule>>;

impl Netlink {
    /// Makes `traffic` use the default route of its own link, or the host's rule for its address. Of
    /// two entries for a packet, the first applies. Removes what earlier calls have added for other traffic.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn route_by_link(&mut self, traffic: &[LinkTraffic]) -> Result<(), LinkError> {
        for is_ipv4 in [true, false] {
            let own = Vec::from_iter(traffic.iter().filter(|one| one.source.is_ipv4() == is_ipv4));
            self.route_family_by_link(is_ipv4, &own)?;
        }
        Ok(())
    }

    /// Lists the sources that the rules of other programs name.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn rule_sources(&mut self) -> Result<Vec<IpNetwork>, LinkError> {
        let mut rules = self.rules_of_family(true)?;
        rules.extend(self.rules_of_family(false)?);
        Ok(rules.iter().filter(|rule| !rule.is_own).filter_map(|rule| rule.source).collect())
    }

    fn route_family_by_link(
        &mut self,
        is_ipv4: bool,
        traffic: &[&LinkTraffic],
    ) -> Result<(), LinkError> {
        let found = self.rules_of_family(is_ipv4)?;
        let defaults =
            if traffic.is_empty() { BTreeMap::new() } else { self.other_defaults(is_ipv4)? };
        let wanted = wanted_rules(traffic, &found, &defaults);

        let mut present = BySource::new();
        for rule in found.iter().filter(|rule| rule.is_own) {
            let source = rule.source.map(|source| source.ip());
            let rule = Rule { source, destination: rule.destination, table: rule.table };
            present.entry(source).or_default().push(rule);
        }

        let used = BTreeSet::from_iter(wanted.values().flatten().map(|rule| rule.table));
        for route in defaults.values().filter(|route| used.contains(&table_of(route))) {
            self.set_default_in(table_of(route), is_ipv4, Some(*route))?;
        }

        // The first rule cannot be put back in front of the others.
        let is_headed = present.contains_key(&None);
        let stays =
            |source: &Option<IpAddr>| is_headed && present.get(source) == wanted.get(source);
        for (_, rules) in present.iter().rev().filter(|(source, _)| !stays(source)) {
            for rule in rules {
                let message = RouteNetlinkMessage::DelRule(rule.message());
                unless(self.execute(message, 0, || describe("delete", rule)), libc::ENOENT)?;
            }
        }
        for rule in wanted.iter().filter(|(source, _)| !stays(source)).flat_map(|(_, rules)| rules)
        {
            let message = RouteNetlinkMessage::NewRule(rule.message());
            self.execute(message, NLM_F_CREATE, || describe("add", rule))?;
        }

        let former = BTreeSet::from_iter(present.values().flatten().map(|rule| rule.table));
        for table in former.difference(&used) {
            let is_hosts = found.iter().any(|rule| !rule.is_own && rule.table == *table);
            if *table > OWN && !is_hosts {
                self.set_default_in(*table, is_ipv4, None)?;
            }
        }
        Ok(())
    }

    /// Replaces the route of one family in the table of an interface.
    fn set_default_in(
        &mut self,
        table: u32,
        is_ipv4: bool,
        route: Option<Route>,
    ) -> Result<(), LinkError> {
        let index = table - OWN;
        let mut routes = BTreeSet::from_iter(self.routes_in(table)?);
        routes.retain(|route| route.index == index && route.destination.is_ipv4() != is_ipv4);
        routes.extend(route);
        self.replace_routes(table, index, &routes)
    }

    fn rules_of_family(&mut self, is_ipv4: bool) -> Result<Vec<Found>, LinkError> {
        Ok(self.rule_messages(is_ipv4)?.iter().map(Found::read).collect())
    }

    /// Returns the best default route of each interface that the host does not prefer anyway.
    fn other_defaults(&mut self, is_ipv4: bool) -> Result<BTreeMap<String, Route>, LinkError> {
        let mut routes =
            self.routes_to(&|destination| destination == default_destination(is_ipv4))?;
        routes.sort_by_key(|route| route.metric);

        let mut defaults = BTreeMap::new();
        let preferred = routes.first().map(|route| route.index);
        routes.retain(|route| Some(route.index) != preferred);
        let links = if routes.is_empty() { Vec::new() } else { self.links()? };
        for route in routes {
            if let Some(link) = links.iter().find(|link| link.index == route.index) {
                defaults.entry(link.name.clone()).or_insert(route);
            }
        }
        Ok(defaults)
    }
}

fn table_of(route: &Route) -> u32 {
    OWN.saturating_add(route.index)
}

fn wanted_rules(
    traffic: &[&LinkTraffic],
    found: &[Found],
    defaults: &BTreeMap<String, Route>,
) -> BySource {
    let mut wanted = BySource::new();
    for one in traffic {
        let of_host = found.iter().find(|rule| rule.selects(one.address));
        if of_host.is_some() && one.source == one.address {
            continue;
        }
        let of_link = defaults.get(&one.interface).map(table_of);
        let table = of_host.map(|rule| rule.table).or(of_link).unwrap_or(MAIN);
        let source = Some(one.source);
        wanted.entry(source).or_default().push(Rule {
            source,
            destination: one.destination,
            table,
        });
    }

    wanted.retain(|_, rules| rules.iter().any(|rule| rule.table != MAIN));
    if let Some(first) = traffic.first().filter(|_| !wanted.is_empty()) {
        let destination = default_destination(first.source.is_ipv4());
        wanted.insert(None, vec![Rule { source: None, destination, table: MAIN }]);
    }
    wanted
}

fn describe(action: &str, rule: &Rule) -> String {
    let source = rule.source.map_or_else(|| "all".to_owned(), |source| source.to_string());
    format!("{action} the rule `from {source} to {} lookup {}`", rule.destination, rule.table)
}
