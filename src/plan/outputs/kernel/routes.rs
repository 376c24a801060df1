//! The routes to the switch's addresses and peers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::pipeline::cache::zones;
use vswitch::port::PortIx;
use vswitch::tables::{self, Tables};

use super::route::{Route, address, flag, kind, traits};
use super::{KernelRoutes, PacketForms, host_routes};

pub(super) type Entries = BTreeMap<IpNetwork, Route>;

/// Returns the `port` field for the route of a local port: see `is_observed` in `bpf/maps.h`.
pub fn observation(links: &KernelRoutes, port: PortIx) -> [u8; 2] {
    [links.observed.contains(&port).into(), 0]
}

/// Returns the routes for `tables`.
pub(super) fn compile(tables: &Tables, links: &KernelRoutes, forms: &PacketForms) -> Entries {
    let mut entries = Entries::new();
    let mut peers = Vec::new();
    let reached = if forms.is_encrypted { &[] } else { tables.peers() };
    for (index, peer) in (0..=u16::MAX).zip(reached) {
        if forms.encrypted.contains(&peer.vtep_mac) {
            let reserved = Route { kind: kind::RESERVED, ..Route::default() };
            let prefixes = peer.leases.iter().copied().chain([peer.underlay.ip().into()]);
            entries.extend(prefixes.map(|prefix| (prefix, reserved)));
            peers.push(reserved);
            continue;
        }

        let is_fast = links.fast_peers.contains(&peer.vtep_mac);
        // IPv6 routers may drop UDP packets without a checksum.
        let needs_checksum =
            peer.underlay.is_ipv6() || forms.need_checksum.contains(&peer.vtep_mac);
        let has_same_port = peer.underlay.port() == tables.node.vxlan_port;
        // A peer with another port cannot answer the probes.
        let may_bypass =
            has_same_port && !forms.is_bound && !links.blocked_peers.contains(&peer.vtep_mac);
        let flags = [
            (forms.device_flag(), has_same_port && !forms.need_socket.contains(&peer.vtep_mac)),
            (flag::OWN_HEADER, may_bypass && is_fast && !needs_checksum),
            (flag::DISTRUSTED, forms.distrusted.contains(&peer.vtep_mac)),
            (flag::OUTLIVES, is_fast || links.watched_nodes.contains(&peer.vtep_mac)),
            (flag::ANY_VTEP, tables.is_foreign_node(peer.underlay.ip())),
        ];
        let route = Route {
            underlay: address(peer.underlay.ip()),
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
            let direct = if forms.direct.contains(lease) { flag::DIRECT } else { 0 };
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
            let underlay = tables.first_egress_holder(*ip).map_or(route.underlay, address);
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
