//! The routes of the programs over time. Those to a node outlast its daemon, and this node's own.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::pipeline::cache::frontends::NodePorts;
use vswitch::tables::{self, Peer, Tables};

use super::route::{self, Route, address, flag, kind, traits};
use super::routes::{Entries, compile};
use super::{KernelRoutes, PacketForms, View, host_routes};

/// How long the routes to a node with the fast path outlast its place in the switch's tables.
const GRACE: Duration = Duration::from_secs(60);
/// How long gossip may take to list the pods of a node that has returned.
const SETTLING: Duration = Duration::from_secs(2);

/// The index in a route that serves only probes. The switch has no such node.
const PROBE_ONLY: u16 = u16::MAX;

/// The routes that the programs have, and the grace periods among them.
#[derive(Debug, Default)]
pub struct RouteTable {
    /// What the route map has. Whoever changes the map keeps this equal to it.
    pub entries: Entries,
    /// The end of the grace period of each route that the tables no longer have.
    retained: BTreeMap<IpNetwork, Instant>,
    /// The end of the settling time of each retained route that is back with the same node.
    returned: BTreeMap<IpNetwork, Instant>,
    /// Whether the previous daemon has left the routes of the nodes that it knew.
    has_inherited_nodes: bool,
    /// With encryption, what that daemon left to the switch. This includes those nodes.
    inherited_reserved: Entries,
}

impl RouteTable {
    /// Takes over a route of a previous daemon. Its peers are retained until gossip knows them.
    pub fn inherit(&mut self, prefix: IpNetwork, route: Route, now: Instant) {
        self.entries.insert(prefix, route);
        if matches!(route.kind, kind::PEER | kind::NODE) && route.index != PROBE_ONLY {
            self.retained.insert(prefix, now + GRACE);
            self.has_inherited_nodes = true;
        }
    }

    /// Trusts the inherited routes to distinguish external hosts from nodes until gossip has caught up.
    pub fn keep_reserved(&mut self) {
        self.inherited_reserved.clone_from(&self.entries);
        self.inherited_reserved.retain(|_, route| route.kind == kind::RESERVED);
    }

    /// Begins and ends grace periods, and returns the routes that the map should have.
    pub fn next(
        &mut self,
        tables: &Tables,
        links: &KernelRoutes,
        forms: &PacketForms,
        now: Instant,
    ) -> Entries {
        let mut wanted = compile(tables, links, forms);
        let has_same_node = |prefix: &IpNetwork| {
            self.entries
                .get(prefix)
                .zip(wanted.get(prefix))
                .is_some_and(|(old, new)| old.mac == new.mac)
        };
        self.returned.extend(self.retained.keys().map(|prefix| (*prefix, now + SETTLING)));
        self.returned.retain(|prefix, _| has_same_node(prefix));
        self.retained = retain(&self.entries, &self.retained, tables, now);
        self.retained.retain(|prefix, _| {
            let is_refused = self
                .entries
                .get(prefix)
                .is_some_and(|entry| links.refusing_peers.contains(&Mac(entry.mac)));
            !wanted.contains_key(prefix) && !is_refused && !forms.is_encrypted
        });
        wanted.extend(self.retained.keys().filter_map(|prefix| {
            // A node without its daemon soon stops accepting unencapsulated packets.
            let route = self.entries.get(prefix)?;
            let mut flags = route.flags & !(flag::DIRECT | forms.device_flag());
            // Lost probes no longer count: the switch has no route to fall back on.
            if route.port == tables.node.vxlan_port.to_be_bytes() && !forms.has_owner_rules {
                flags |= forms.device_flag();
            }
            // Until gossip has caught up, it is this node's daemon that was away.
            let traits = if self.has_inherited_nodes && tables.is_incomplete() {
                route.traits
            } else {
                route.traits & !traits::PEER_NODE_PORTS | traits::ABSENT
            };
            Some((*prefix, Route { flags, traits, ..*route }))
        }));
        if !forms.is_encrypted {
            add_probe_routes(&mut wanted, tables, &links.gone_nodes);
        }
        if !tables.is_incomplete() {
            self.inherited_reserved.clear();
        }
        for (prefix, route) in &self.inherited_reserved {
            wanted.entry(*prefix).or_insert(*route);
        }
        let has_all_nodes = !self.inherited_reserved.is_empty()
            || (self.has_inherited_nodes && tables.is_incomplete() && !forms.is_encrypted);
        host_routes::complete(&mut wanted, tables, has_all_nodes);
        wanted
    }

    /// Describes the routes for the checks of the cache.
    pub fn view(&self, tables: Arc<Tables>, has_host: bool, forms: &PacketForms) -> View {
        let pods = self.entries.iter().filter(|(_, route)| route.kind == kind::POD);
        let live = self.entries.iter().filter(|(prefix, _)| !self.retained.contains_key(prefix));
        let node_ports = live.filter_map(|(prefix, route)| {
            let is_its = |group: &NodePorts| route.traits & route::node_ports(*group) != 0;
            Some(([NodePorts::Own, NodePorts::Peer].into_iter().find(is_its)?, prefix.ip()))
        });
        View {
            tables,
            pods: pods.map(|(prefix, _)| prefix.ip()).collect(),
            absent: self.retained.keys().copied().collect(),
            returned: self.returned.keys().copied().collect(),
            has_host,
            has_tunnel: !forms.is_encrypted,
            encrypted: forms.encrypted.clone(),
            node_ports: node_ports.collect(),
        }
    }

    /// Returns the SNAT addresses of the watched nodes, each with its node and path MTU.
    pub fn probe_targets(&self, links: &KernelRoutes) -> Vec<(IpAddr, Mac, u16)> {
        let subnets = self.entries.iter().filter(|(prefix, route)| {
            route.kind == kind::PEER
                && links.watched_nodes.contains(&Mac(route.mac))
                && (**prefix != prefix.ip().into() || route.index == PROBE_ONLY)
        });
        subnets.map(|(subnet, route)| (subnet.network(), Mac(route.mac), route.mtu)).collect()
    }

    /// Whether there are routes to nodes whose pods may be unknown.
    pub fn awaits_nodes(&self) -> bool {
        !(self.retained.is_empty() && self.returned.is_empty())
    }

    /// Ends the settling times that are over, and returns whether there were any. Call this only when
    /// the tables have all pods that gossip has received: a busy daemon applies them late.
    pub fn settle(&mut self, now: Instant) -> bool {
        self.returned.extract_if(.., |_, end| *end <= now).count() > 0
    }

    /// Whether a grace period has ended since the last update.
    pub fn is_due(&self, now: Instant) -> bool {
        self.retained.values().any(|end| *end <= now)
    }
}

/// Returns the entries that are in their grace period, with its end. An address that has a new
/// owner gets none.
fn retain(
    entries: &Entries,
    before: &BTreeMap<IpNetwork, Instant>,
    tables: &Tables,
    now: Instant,
) -> BTreeMap<IpNetwork, Instant> {
    let unowned = entries.iter().filter(|(prefix, _)| {
        matches!(tables.route(prefix.network()), tables::Route::Nobody | tables::Route::Outside)
    });
    let ends = unowned.filter_map(|(prefix, route)| {
        let fresh = (route.flags & flag::OUTLIVES != 0).then_some(now + GRACE);
        Some((*prefix, before.get(prefix).copied().or(fresh)?))
    });
    ends.filter(|(_, end)| now < *end).collect()
}

/// Gives each of the `nodes` that has no routes one to its SNAT address, which passes only probes.
fn add_probe_routes(entries: &mut Entries, tables: &Tables, nodes: &[Peer]) {
    for node in nodes.iter().filter(|node| node.underlay.port() == tables.node.vxlan_port) {
        let route = Route {
            underlay: address(node.underlay.ip()),
            mac: node.vtep_mac.0,
            mtu: node.mtu,
            index: PROBE_ONLY,
            port: node.underlay.port().to_be_bytes(),
            kind: kind::PEER,
            flags: flag::GATED,
            ..Route::default()
        };
        for subnet in &node.leases {
            if !entries.contains_key(subnet) {
                entries.insert(subnet.network().into(), route);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use vswitch::tables::{Node, TablesBuilder};

    use super::*;
    use crate::testing::epoch;

    fn tables(peer: Option<u8>) -> Tables {
        let node = Node {
            vtep_mac: Mac([2; 6]),
            gateway_v4: None,
            gateway_v6: None,
            underlay: None,
            vxlan_port: 4789,
            gossip_port: 7946,
        };
        let mut builder = TablesBuilder::new(1, node, &["10.244.0.0/16".parse().unwrap()]);
        if let Some(number) = peer {
            let (underlay, leases) =
                (([192, 0, 2, number], 4789).into(), vec!["10.244.2.0/24".parse().unwrap()]);
            builder.peer(Peer {
                name: String::new(),
                underlay,
                vtep_mac: Mac([number; 6]),
                mtu: 1450,
                leases,
            });
        }
        builder.build()
    }

    #[test]
    fn an_encrypted_peer_is_left_to_the_switch_and_is_not_retained() {
        let links = KernelRoutes { fast_peers: [Mac([4; 6])].into(), ..KernelRoutes::default() };
        let forms = PacketForms { encrypted: [Mac([4; 6])].into(), ..PacketForms::default() };
        let entries = compile(&tables(Some(4)), &links, &forms);

        for prefix in ["10.244.2.0/24", "192.0.2.4/32"] {
            assert_eq!(entries[&prefix.parse::<IpNetwork>().unwrap()].kind, kind::RESERVED);
        }
        assert!(retain(&entries, &BTreeMap::new(), &tables(None), epoch()).is_empty());
    }

    #[test]
    fn only_fast_peers_are_retained_until_their_grace_period_ends_or_their_subnet_is_reused() {
        let (now, none) = (epoch(), BTreeMap::new());
        let of = |links| compile(&tables(Some(4)), &links, &PacketForms::default());
        assert_eq!(retain(&of(KernelRoutes::default()), &none, &tables(None), now), none);

        let entries =
            of(KernelRoutes { fast_peers: [Mac([4; 6])].into(), ..KernelRoutes::default() });
        let retained = retain(&entries, &none, &tables(None), now);
        assert_eq!(retained.len(), 2, "the subnet and the underlay address");
        assert_eq!(retain(&entries, &retained, &tables(None), now + GRACE / 2), retained);
        assert_eq!(retain(&entries, &retained, &tables(None), now + GRACE), none);
        let reused = retain(&entries, &retained, &tables(Some(6)), now);
        assert_eq!(
            Vec::from_iter(reused.keys().map(IpNetwork::ip)),
            [IpAddr::from([192, 0, 2, 4])]
        );
    }
}
