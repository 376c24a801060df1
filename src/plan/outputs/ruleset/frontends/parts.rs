//! The elements, chains and sets that some Services add to the table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use vswitch::service::{Frontend, Protocol, Service};

use super::choice::Choices;
use super::{Frontends, PREFIX};
use crate::outputs::ruleset::set::{Changes, Elements};
use crate::outputs::ruleset::{Builder, Edge, Edit, Ip, Rule, Set, word};

/// The address in the sets and maps of a port that all IPv4 loopback addresses have.
pub(super) const ANY_LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0));

const PORT_TYPE: &str = "inet_proto . inet_service";

/// Where a frontend is. Each place has its own sets and maps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// At one address. That takes precedence over a NodePort.
    Address,
    /// At the node's addresses.
    Nodes,
}

impl Place {
    /// Returns the set of its frontends. Other rules need it, because `nft` 1.0.6 cannot test for a map's key.
    pub(super) fn ports(self, ip: Ip) -> Set {
        Set::new(format!("{}s{}", self.word(), ip.version()), self.key_type(ip))
    }

    /// Returns the map from each frontend to the chain that picks its endpoint.
    pub(super) fn choices(self, ip: Ip) -> Set {
        let name = format!("{PREFIX}{}_choices{}", self.word(), ip.version());
        Set::new(name, self.key_type(ip)).to("verdict")
    }

    /// Returns the map from a frontend and an index to an endpoint.
    pub(super) fn endpoints(self, ip: Ip) -> Set {
        let name = format!("{PREFIX}{}_endpoints{}", self.word(), ip.version());
        let endpoint = format!("{} . inet_service", ip.address_type());
        Set::new(name, format!("{} . classid", self.key_type(ip))).to(endpoint)
    }

    /// Returns the name of the chain that translates.
    pub(super) fn chain(self, ip: Ip) -> String {
        format!("to_{}{}", self.word(), ip.version())
    }

    pub(super) fn packet_key(self, ip: Ip) -> String {
        match self {
            Self::Address => format!("{ip} daddr . meta l4proto . th dport"),
            Self::Nodes => "meta l4proto . th dport".to_owned(),
        }
    }

    fn key_type(self, ip: Ip) -> String {
        match self {
            Self::Address => format!("{} . {PORT_TYPE}", ip.address_type()),
            Self::Nodes => PORT_TYPE.to_owned(),
        }
    }

    fn word(self) -> &'static str {
        match self {
            Self::Address => "port",
            Self::Nodes => "node_port",
        }
    }
}

/// Returns the set of the host ports at the loopback address.
pub(super) fn own_ports(ip: Ip) -> Set {
    Set::new(format!("own_ports{}", ip.version()), PORT_TYPE)
}

/// Returns the key of a frontend. A NodePort has no address.
pub(super) fn key(address: Option<IpAddr>, protocol: Protocol, port: u16) -> String {
    match address {
        Some(address) => format!("{address} . {} . {port}", word(protocol)),
        None => format!("{} . {port}", word(protocol)),
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Element {
    set: String,
    text: String,
}

#[derive(Debug, Default)]
pub(super) struct Parts {
    elements: BTreeSet<Element>,
    /// The chains that any Service may use. They stay until the table is replaced.
    pub(super) shared_chains: BTreeMap<String, Vec<Rule>>,
    /// The chains of one Service.
    pub(super) own_chains: BTreeMap<String, Vec<Rule>>,
    /// The clients that have session affinity, by the names of their sets.
    pub(super) sessions: BTreeMap<String, Set>,
}

impl Parts {
    /// Returns the parts of `services`, which are among the `frontends`.
    pub(super) fn of<'a>(
        edge: &Edge<'_>,
        frontends: &Frontends,
        services: impl Iterator<Item = &'a Service>,
    ) -> Self {
        let mut parts = Self::default();
        for service in services {
            if edge.families.contains(&service.spec().family.into()) {
                parts.add_service(edge, &Choices::new(frontends, service));
            }
        }
        parts
    }

    fn add_service(&mut self, edge: &Edge<'_>, choices: &Choices<'_>) {
        for (ix, frontend) in choices.service.spec().frontends.iter().enumerate() {
            if matches!(frontend, Frontend::ClusterIp { .. }) {
                continue;
            }

            let (address, port) = frontend.place();
            let chain = choices.add_chain(self, ix, frontend);
            self.add_frontend(choices, address, port, &chain);

            // The ports at the containers' gateway are those that are published on every address.
            if address.is_some() && address == edge.gateway(Ip::V4) {
                self.add_frontend(choices, Some(ANY_LOOPBACK), port, &chain);
            }
            if address.is_some_and(|address| address == choices.ip.localhost()) {
                self.push(own_ports(choices.ip), key(None, choices.service.spec().protocol, port));
            }
        }
    }

    fn add_frontend(
        &mut self,
        choices: &Choices<'_>,
        address: Option<IpAddr>,
        port: u16,
        chain: &str,
    ) {
        let ip = choices.ip;
        let place = if address.is_some() { Place::Address } else { Place::Nodes };
        let key = key(address, choices.service.spec().protocol, port);

        for (index, endpoint) in choices.endpoints() {
            let element = format!("{key} . {index} : {} . {}", endpoint.address, endpoint.port);
            self.push(place.endpoints(ip), element);
        }
        self.push(place.choices(ip), format!("{key} : jump {chain}"));
        self.push(place.ports(ip), key);
    }

    fn push(&mut self, set: Set, text: String) {
        self.elements.insert(Element { set: set.name, text });
    }

    pub(super) fn elements(&self) -> Elements {
        let mut elements = Elements::default();
        for Element { set, text } in &self.elements {
            elements.push(set.clone(), text.clone());
        }
        elements
    }

    pub(super) fn add_chains(self, rules: &mut Builder) {
        for set in self.sessions.into_values() {
            rules.declare(set);
        }
        for (name, chain) in self.shared_chains.into_iter().chain(self.own_chains) {
            *rules.mapped_chain(name) = chain;
        }
    }

    /// Returns the edits that turn the parts `before` into these. Nothing is used before it exists, or
    /// deleted while it is used.
    pub(super) fn edits(&self, before: &Self) -> Vec<Edit> {
        let new_sessions = missing_from(&self.sessions, &before.sessions);
        let mut edits = Vec::from_iter(new_sessions.map(|(_, set)| Edit::AddSet(set.clone())));

        let is_changed = |(name, rules): &(&String, &Vec<Rule>)| {
            let former = before.shared_chains.get(*name).or_else(|| before.own_chains.get(*name));
            former != Some(rules)
        };
        let changed = self.shared_chains.iter().chain(&self.own_chains).filter(is_changed);
        let changed = Vec::from_iter(changed);
        edits.extend(changed.iter().map(|(name, _)| Edit::AddChain((*name).clone())));
        for (name, rules) in changed {
            edits.push(Edit::Rules { chain: name.clone(), rules: rules.clone() });
        }

        let mut changes = Changes::default();
        for Element { set, text } in before.elements.difference(&self.elements) {
            changes.deleted.push(set.clone(), text.clone());
        }
        for Element { set, text } in self.elements.difference(&before.elements) {
            changes.added.push(set.clone(), text.clone());
        }
        edits.extend(changes.edits());

        let old_chains =
            || missing_from(&before.own_chains, &self.own_chains).map(|(name, _)| name);
        edits.extend(old_chains().map(|name| Edit::Rules { chain: name.clone(), rules: vec![] }));
        edits.extend(old_chains().map(|name| Edit::DeleteChain(name.clone())));

        let old_sessions = missing_from(&before.sessions, &self.sessions);
        edits.extend(old_sessions.map(|(name, _)| Edit::DeleteSet(name.clone())));
        edits
    }
}

/// Returns those of `all` whose names the `others` lack.
fn missing_from<'a, T>(
    all: &'a BTreeMap<String, T>,
    others: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    all.iter().filter(|(name, _)| !others.contains_key(*name))
}
