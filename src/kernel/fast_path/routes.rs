//! The route map: the switch's addresses and peers, in the form that the programs look up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use aya::maps::{LpmTrie, MapData};
use ipnetwork::IpNetwork;
use plan::outputs::kernel::KernelRoutes;
use vswitch::mac::Mac;
use vswitch::pipeline::cache::frontends::NodePorts;
use vswitch::pipeline::cache::zones;
use vswitch::port::PortIx;
use vswitch::tables::{self, Peer, Tables};

use super::abi::{self, Address, Route, flag, kind, traits};
use super::host_routes;
use super::view::View;

/// How long the routes to a node with the fast path outlast its place in the switch's tables.
const GRACE: Duration = Duration::from_secs(60);
/// How long gossip may take to list the pods of a node that has returned.
const SETTLING: Duration = Duration::from_secs(2);

/// The index in a route that serves only probes. The switch has no such node.
const PROBE_ONLY: u16 = u16::MAX;

type Entries = BTreeMap<IpNetwork, Route>;

/// Returns the `port` field for the route of a local port: see `is_observed` in `bpf/maps.h`.
pub(super) fn observation(links: &KernelRoutes, port: PortIx) -> [u8; 2] {
    [links.observed.contains(&port).into(), 0]
}

/// The packet forms that work for each peer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Paths {
    /// Whether the switch has the tunnel's port, so that only it reaches other nodes.
    pub(super) is_encrypted: bool,
    /// Otherwise, the peers whose tunnel is encrypted. The programs get no route to them.
    pub(super) encrypted: BTreeSet<Mac>,
    /// Whether tunnel packets must leave through a VPN device.
    pub(super) is_bound: bool,
    /// The subnets whose direct path works.
    pub(super) direct: BTreeSet<IpNetwork>,
    /// The peers whose unencapsulated packets have been rejected.
    pub(super) distrusted: BTreeSet<Mac>,
    /// The peers that packets without a UDP checksum do not reach.
    pub(super) need_checksum: BTreeSet<Mac>,
    /// The peers that the packets of the vxlan device do not reach.
    pub(super) need_socket: BTreeSet<Mac>,
    /// Whether the host's firewall would treat those packets differently from the daemon's.
    pub(super) has_owner_rules: bool,
}

impl Paths {
    fn device_flag(&self) -> u8 {
        if self.is_bound { flag::VIA_BOUND } else { flag::VIA_DEVICE }
    }
}

/// The route map and a copy of its contents.
#[derive(Debug)]
pub(super) struct Routes {
    map: LpmTrie<MapData, Address, Route>,
    entries: Entries,
    /// The end of the grace period of each route that the tables no longer have.
    retained: BTreeMap<IpNetwork, Instant>,
    /// The end of the settling time of each retained route that is back with the same node.
    returned: BTreeMap<IpNetwork, Instant>,
    /// Whether the previous daemon has left the routes of the nodes that it knew.
    has_inherited_nodes: bool,
    /// With encryption, what that daemon left to the switch. This includes those nodes.
    inherited_reserved: Entries,
}

impl Routes {
    pub(super) fn new(map: LpmTrie<MapData, Address, Route>) -> Self {
        Self {
            map,
            entries: Entries::new(),
            retained: BTreeMap::new(),
            returned: BTreeMap::new(),
            has_inherited_nodes: false,
            inherited_reserved: Entries::new(),
        }
    }

    /// Takes over the routes of a previous daemon, from its own map if it had one. Its peers are retained
    /// until gossip knows them.
    pub(super) fn inherit(
        &mut self,
        previous: Option<&LpmTrie<MapData, Address, Route>>,
        now: Instant,
    ) -> Result<()> {
        for entry in Vec::from_iter(previous.unwrap_or(&self.map).iter()) {
            let (key, route) = entry?;
            let prefix = abi::prefix(&key).context("a route has an invalid prefix")?;
            if previous.is_some() {
                self.map.insert(&key, route, 0)?;
            }
            self.entries.insert(prefix, route);
            if matches!(route.kind, kind::PEER | kind::NODE) && route.index != PROBE_ONLY {
                self.retained.insert(prefix, now + GRACE);
                self.has_inherited_nodes = true;
            }
        }
        Ok(())
    }

    /// Trusts the inherited routes to distinguish external hosts from nodes until gossip has caught up.
    pub(super) fn keep_reserved(&mut self) {
        self.inherited_reserved.clone_from(&self.entries);
        self.inherited_reserved.retain(|_, route| route.kind == kind::RESERVED);
    }

    /// Makes the map match `tables`. Continues after an error, and the next call retries.
    pub(super) fn update(
        &mut self,
        tables: &Tables,
        links: &KernelRoutes,
        paths: &Paths,
        now: Instant,
    ) -> Result<()> {
        let mut wanted = compile(tables, links, paths);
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
            !wanted.contains_key(prefix) && !is_refused && !paths.is_encrypted
        });
        wanted.extend(self.retained.keys().filter_map(|prefix| {
            // A node without its daemon soon stops accepting unencapsulated packets.
            let route = self.entries.get(prefix)?;
            let mut flags = route.flags & !(flag::DIRECT | paths.device_flag());
            // Lost probes no longer count: the switch has no route to fall back on.
            if route.port == tables.node.vxlan_port.to_be_bytes() && !paths.has_owner_rules {
                flags |= paths.device_flag();
            }
            // Until gossip has caught up, it is this node's daemon that was away.
            let traits = if self.has_inherited_nodes && tables.is_incomplete() {
                route.traits
            } else {
                route.traits & !traits::PEER_NODE_PORTS | traits::ABSENT
            };
            Some((*prefix, Route { flags, traits, ..*route }))
        }));
        if !paths.is_encrypted {
            add_probe_routes(&mut wanted, tables, &links.gone_nodes);
        }
        if !tables.is_incomplete() {
            self.inherited_reserved.clear();
        }
        for (prefix, route) in &self.inherited_reserved {
            wanted.entry(*prefix).or_insert(*route);
        }
        let has_all_nodes = !self.inherited_reserved.is_empty()
            || (self.has_inherited_nodes && tables.is_incomplete() && !paths.is_encrypted);
        host_routes::complete(&mut wanted, tables, has_all_nodes);

        let mut result = Ok(());
        let mut stale: Vec<_> =
            self.entries.keys().filter(|prefix| !wanted.contains_key(prefix)).copied().collect();
        // A default route must not come before its exceptions.
        let (defaults, others): (Vec<_>, _) =
            wanted.into_iter().partition(|(prefix, _)| prefix.prefix() == 0);
        for (prefix, route) in others.into_iter().chain(defaults) {
            if self.entries.get(&prefix) == Some(&route) {
                continue;
            }
            match self.map.insert(&abi::key(prefix), route, 0) {
                Ok(()) => drop(self.entries.insert(prefix, route)),
                Err(error) => {
                    // The old entry may allow more than the new one.
                    stale.extend(self.entries.contains_key(&prefix).then_some(prefix));
                    result =
                        Err(error).with_context(|| format!("cannot add the route to {prefix}"));
                }
            }
        }
        for prefix in stale {
            match self.map.remove(&abi::key(prefix)) {
                Ok(()) => drop(self.entries.remove(&prefix)),
                Err(error) => {
                    result =
                        Err(error).with_context(|| format!("cannot remove the route to {prefix}"));
                }
            }
        }
        result
    }

    /// Describes the routes for the checks of the cache.
    pub(super) fn view(&self, tables: Arc<Tables>, has_host: bool, paths: &Paths) -> View {
        let pods = self.entries.iter().filter(|(_, route)| route.kind == kind::POD);
        let live = self.entries.iter().filter(|(prefix, _)| !self.retained.contains_key(prefix));
        let node_ports = live.filter_map(|(prefix, route)| {
            let is_its = |group: &NodePorts| route.traits & abi::node_ports(*group) != 0;
            Some(([NodePorts::Own, NodePorts::Peer].into_iter().find(is_its)?, prefix.ip()))
        });
        View {
            tables,
            pods: pods.map(|(prefix, _)| prefix.ip()).collect(),
            absent: self.retained.keys().copied().collect(),
            returned: self.returned.keys().copied().collect(),
            has_host,
            has_tunnel: !paths.is_encrypted,
            encrypted: paths.encrypted.clone(),
            node_ports: node_ports.collect(),
        }
    }

    /// Returns the SNAT addresses of the watched nodes, each with its node and path MTU.
    pub(super) fn probe_targets(&self, links: &KernelRoutes) -> Vec<(IpAddr, Mac, u16)> {
        let subnets = self.entries.iter().filter(|(prefix, route)| {
            route.kind == kind::PEER
                && links.watched_nodes.contains(&Mac(route.mac))
                && (**prefix != prefix.ip().into() || route.index == PROBE_ONLY)
        });
        subnets.map(|(subnet, route)| (subnet.network(), Mac(route.mac), route.mtu)).collect()
    }

    /// Whether there are routes to nodes whose pods may be unknown.
    pub(super) fn awaits_nodes(&self) -> bool {
        !(self.retained.is_empty() && self.returned.is_empty())
    }

    /// Ends the settling times that are over, and returns whether there were any. Call this only when
    /// the tables have all pods that gossip has received: a busy daemon applies them late.
    pub(super) fn settle(&mut self, now: Instant) -> bool {
        self.returned.extract_if(.., |_, end| *end <= now).count() > 0
    }

    /// Whether a grace period has ended since the last update.
    pub(super) fn is_due(&self, now: Instant) -> bool {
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
            underlay: abi::address(node.underlay.ip()),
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

/// Returns the routes for `tables`.
fn compile(tables: &Tables, links: &KernelRoutes, paths: &Paths) -> Entries {
    let mut entries = Entries::new();
    let mut peers = Vec::new();
    let reached = if paths.is_encrypted { &[] } else { tables.peers() };
    for (index, peer) in (0..=u16::MAX).zip(reached) {
        if paths.encrypted.contains(&peer.vtep_mac) {
            let reserved = Route { kind: kind::RESERVED, ..Route::default() };
            let prefixes = peer.leases.iter().copied().chain([peer.underlay.ip().into()]);
            entries.extend(prefixes.map(|prefix| (prefix, reserved)));
            peers.push(reserved);
            continue;
        }

        let is_fast = links.fast_peers.contains(&peer.vtep_mac);
        // IPv6 routers may drop UDP packets without a checksum.
        let needs_checksum =
            peer.underlay.is_ipv6() || paths.need_checksum.contains(&peer.vtep_mac);
        let has_same_port = peer.underlay.port() == tables.node.vxlan_port;
        // A peer with another port cannot answer the probes.
        let may_bypass =
            has_same_port && !paths.is_bound && !links.blocked_peers.contains(&peer.vtep_mac);
        let flags = [
            (paths.device_flag(), has_same_port && !paths.need_socket.contains(&peer.vtep_mac)),
            (flag::OWN_HEADER, may_bypass && is_fast && !needs_checksum),
            (flag::DISTRUSTED, paths.distrusted.contains(&peer.vtep_mac)),
            (flag::OUTLIVES, is_fast || links.watched_nodes.contains(&peer.vtep_mac)),
            (flag::ANY_VTEP, tables.is_foreign_node(peer.underlay.ip())),
        ];
        let route = Route {
            underlay: abi::address(peer.underlay.ip()),
            mac: peer.vtep_mac.0,
            mtu: peer.mtu,
            index,
            port: peer.underlay.port().to_be_bytes(),
            kind: kind::PEER,
            traits: traits::KNOWN,
            flags: flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).sum(),
            ..Route::default()
        };
        for lease in &peer.leases {
            let direct = if paths.direct.contains(lease) { flag::DIRECT } else { 0 };
            entries.insert(*lease, Route { flags: route.flags | direct, ..route });
        }
        entries.insert(peer.underlay.ip().into(), Route { kind: kind::NODE, traits: 0, ..route });
        peers.push(route);
    }
    // The switch answers for unassigned addresses, also if a packet comes without encapsulation.
    let unassigned = Route { kind: kind::LOCAL, mac: Mac::ROUTER.0, ..Route::default() };
    for subnet in &links.subnets {
        entries.entry(*subnet).or_insert(unassigned);
    }
    let masquerade = tables.masquerade();
    for address in masquerade.v4.map(IpAddr::V4).into_iter().chain(masquerade.v6.map(IpAddr::V6)) {
        entries.insert(address.into(), Route { kind: kind::LOCAL, ..Route::default() });
    }
    for (ix, port) in tables.ports() {
        let veth = links.veths.get(&ix).copied();
        let is_known = veth.is_some() && port.addresses.iter().all(|ip| zones::is_end(tables, *ip));
        let flags = [
            (flag::GATED, tables.is_gated(ix)),
            (flag::OWN_DNS_ONLY, tables.has_domain_rules(&port.addresses)),
        ];
        let route = Route {
            veth: veth.unwrap_or(0),
            mac: port.mac.0,
            mtu: port.mtu,
            index: ix.0,
            port: observation(links, ix),
            kind: if veth.is_some() { kind::POD } else { kind::LOCAL },
            flags: flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).sum(),
            traits: if is_known { traits::KNOWN } else { 0 },
            ..Route::default()
        };
        let own = if ix == PortIx::HOST { tables::Route::Host } else { tables::Route::Port(ix) };
        // Packets to the underlay address belong to the host.
        let is_routed =
            |ip: &&IpAddr| tables.route(**ip) == own && Some(**ip) != tables.node.underlay;
        entries.extend(port.addresses.iter().filter(is_routed).map(|ip| {
            let underlay = tables.first_egress_holder(*ip).map_or(route.underlay, abi::address);
            ((*ip).into(), Route { underlay, ..route })
        }));
    }
    entries.extend(zones::special(tables).filter_map(|(prefix, node)| {
        Some((prefix, host_routes::of_node(tables, prefix.ip(), &node?, &peers)?))
    }));
    // An external IP of a Service can be any address, even that of a pod.
    for address in tables.services().addresses() {
        let route = match tables.route(address) {
            tables::Route::Port(_) => entries.get(&address.into()),
            tables::Route::Node(node) if !tables.is_node(address) => peers.get(node.ix()),
            tables::Route::Node(_)
            | tables::Route::Host
            | tables::Route::Router
            | tables::Route::Nobody
            | tables::Route::Outside => None,
        };
        if let Some(route) = route.copied() {
            entries.insert(
                address.into(),
                Route { flags: route.flags | flag::GATED, traits: 0, ..route },
            );
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use vswitch::tables::{Node, TablesBuilder};

    use super::*;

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
        let paths = Paths { encrypted: [Mac([4; 6])].into(), ..Paths::default() };
        let entries = compile(&tables(Some(4)), &links, &paths);

        for prefix in ["10.244.2.0/24", "192.0.2.4/32"] {
            assert_eq!(entries[&prefix.parse::<IpNetwork>().unwrap()].kind, kind::RESERVED);
        }
        assert!(retain(&entries, &BTreeMap::new(), &tables(None), Instant::now()).is_empty());
    }

    #[test]
    fn only_fast_peers_are_retained_until_their_grace_period_ends_or_their_subnet_is_reused() {
        let (now, none) = (Instant::now(), BTreeMap::new());
        let of = |links| compile(&tables(Some(4)), &links, &Paths::default());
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
