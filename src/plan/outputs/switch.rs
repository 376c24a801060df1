//! The switch's tables.
//!
//! New tables make the switch and the kernel check their cached flows again, so they are built only
//! if something that they are built from differs.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use api::LeasePhase;
use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::observe::Observer;
use vswitch::policy::{Established, PolicyTable};
use vswitch::port::PortIx;
use vswitch::service::ServiceTable;
use vswitch::tables::{
    LinkLocal, LinkedRange, Masquerade, NextHop, Node, PortEntry, PortKind, Tables, TablesBuilder,
};
use vswitch::verdict::Egress;

use crate::compile::Pod;
use crate::compile::orphans::Orphans;
use crate::draft::{Draft, Subject};
use crate::inputs::ports::{GuestPort, LinkPort};
use crate::inputs::{gateway_v4, gateway_v6};
use crate::paths::links::Via;
use crate::paths::{Cause, Paths, mtu};

/// The tables, and what they are built from.
#[derive(Debug)]
pub(crate) struct Switch {
    pub(crate) tables: Arc<Tables>,
    pub(crate) paths: Paths,
    local: Option<Local>,
    /// The number of peers that the tables have no room for.
    left_out: usize,
}

/// What the tables have besides the paths.
#[derive(Debug, PartialEq)]
struct Local {
    node: Node,
    ranges: Vec<IpNetwork>,
    host_mtu: Option<u16>,
    host_addresses: BTreeSet<IpAddr>,
    link_local: LinkLocal,
    validates_sources: bool,
    has_rules: bool,
    pods: Vec<Pod>,
    awaiting_object: BTreeSet<IpAddr>,
    next_hops: Vec<NextHop>,
    guests: Vec<GuestPort>,
    link: Option<LinkPort>,
    segment_port: Option<u16>,
    observers: Vec<Same<Observer>>,
    has_offloads: bool,
    services: Same<ServiceTable>,
    policies: Same<PolicyTable>,
    established: Established,
}

/// A shared value that equals only itself.
#[derive(Debug)]
struct Same<T>(Arc<T>);

impl<T> PartialEq for Same<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Default for Switch {
    fn default() -> Self {
        let node = Node {
            vtep_mac: Mac::HOST,
            gateway_v4: None,
            gateway_v6: None,
            underlay: None,
            vxlan_port: 0,
            gossip_port: 0,
        };
        let tables = Arc::new(TablesBuilder::new(0, node, &[]).build());
        Self { tables, paths: Paths::default(), local: None, left_out: 0 }
    }
}

impl Switch {
    pub(crate) fn plan(
        draft: &mut Draft<'_>,
        paths: Paths,
        orphans: &Orphans,
        previous: &Self,
    ) -> Self {
        let local = Local::of(draft, orphans);
        let is_same = paths == previous.paths && Some(&local) == previous.local.as_ref();
        let (tables, left_out) = match is_same {
            true => (Arc::clone(&previous.tables), previous.left_out),
            false => build(previous.tables.generation + 1, &local, &paths),
        };

        let problem =
            (left_out > 0).then(|| format!("{left_out} nodes exceed the tables' limit of 65536"));
        draft.report(Subject::Tables, problem);

        Self { tables, paths, local: Some(local), left_out }
    }
}

impl Local {
    fn of(draft: &Draft<'_>, orphans: &Orphans) -> Self {
        let config = draft.config;
        let host = draft.host;
        let ports = draft.ports;
        let node = Node {
            vtep_mac: draft.id().vtep_mac(),
            gateway_v4: draft.lease.v4.map(gateway_v4),
            gateway_v6: draft.lease.v6.map(gateway_v6),
            underlay: draft.underlay_address(),
            vxlan_port: config.overlay.vxlan_port,
            gossip_port: config.overlay.gossip_port,
        };

        Self {
            node,
            ranges: config.lease.ranges.clone(),
            host_mtu: host
                .has_interface
                .then(|| mtu::of_pods(host.underlay.as_ref(), draft.encrypts())),
            host_addresses: host.addresses.clone(),
            link_local: host.link_local.clone(),
            validates_sources: host.validates_sources,
            has_rules: host.has_rules == Some(true),
            pods: pods(draft, orphans),
            awaiting_object: draft.awaiting_object.clone(),
            next_hops: ports.next_hops.clone(),
            guests: ports.guests.clone(),
            link: ports.link,
            segment_port: ports.has_segments.then_some(config.segments.port),
            observers: ports.observers.iter().cloned().map(Same).collect(),
            has_offloads: config.testing.offloads,
            services: Same(Arc::clone(&draft.compiled.services)),
            policies: Same(Arc::clone(draft.compiled.policies())),
            established: config.policy.established,
        }
    }

    /// Returns the policies without the pods that await their object, whose traffic the switch then denies.
    fn policies_of_known_pods(&self) -> Arc<PolicyTable> {
        let Same(policies) = &self.policies;
        if self.awaiting_object.is_empty() {
            return Arc::clone(policies);
        }

        let mut table = policies.edit();
        for address in &self.awaiting_object {
            table.remove_subject(*address);
        }
        Arc::new(table.build(policies.generation()))
    }
}

/// Returns the pods without the addresses that they must not use.
fn pods(draft: &Draft<'_>, orphans: &Orphans) -> Vec<Pod> {
    // Another node has the same ID and may have pods with the same addresses.
    let is_suspended = draft.phase == LeasePhase::Suspended;
    let cut_off = draft.map.cut_off(draft.id());
    let is_usable = |address: &IpAddr| {
        !is_suspended && !cut_off.contains(address) && !draft.ports.unidentified.contains(address)
    };

    let mut pods = draft.ports.pods.clone();
    for pod in &mut pods {
        pod.addresses.retain(is_usable);
        pod.is_pod &= !pod.addresses.iter().any(|address| orphans.open.contains(address));
        // Before the initial sync, any attachment may turn out to be a declared Pod.
        pod.is_pod |= !draft.compiled.is_synced();
    }
    pods
}

/// Returns the tables, and the number of peers that they have no room for.
fn build(generation: u64, local: &Local, paths: &Paths) -> (Arc<Tables>, usize) {
    let blocked = paths.blocked.iter().map(|blocked| blocked.prefix);
    let ranges = Vec::from_iter(local.ranges.iter().copied().chain(blocked));
    let mut tables = TablesBuilder::new(generation, local.node.clone(), &ranges);

    tables.awaited(paths.awaited).masquerade(masquerade(&local.node));
    add_ports(&mut tables, local);
    let left_out = paths.peers.iter().filter(|peer| tables.peer((*peer).clone()).is_none()).count();

    add_host(&mut tables, local, paths);
    add_nodes(&mut tables, local, paths);
    add_links(&mut tables, local.link, paths);
    add_guests(&mut tables, &local.guests, paths);

    tables
        .services(Arc::clone(&local.services.0))
        .next_hops(local.next_hops.clone())
        .precautions(paths.precautions.clone())
        .egress(Arc::clone(&paths.egress))
        .segment_port(local.segment_port)
        .offloads(local.has_offloads)
        .observers(local.observers.iter().map(|Same(observer)| Arc::clone(observer)).collect());
    (Arc::new(tables.build()), left_out)
}

/// Returns the SNAT addresses: each lease's network address, which precedes the gateway and is
/// never allocated to a pod.
fn masquerade(node: &Node) -> Masquerade {
    let v4 = |gateway: Ipv4Addr| Some(Ipv4Addr::from_bits(gateway.to_bits().checked_sub(1)?));
    let v6 = |gateway: Ipv6Addr| Some(Ipv6Addr::from_bits(gateway.to_bits().checked_sub(1)?));
    Masquerade { v4: node.gateway_v4.and_then(v4), v6: node.gateway_v6.and_then(v6) }
}

/// Returns the node's own addresses, which are reached through `weft0`.
fn host_addresses(node: &Node) -> Vec<IpAddr> {
    let gateways = [node.gateway_v4.map(IpAddr::V4), node.gateway_v6.map(IpAddr::V6)];
    gateways.into_iter().chain([node.underlay]).flatten().collect()
}

/// Adds the ports of the host and of the pods, with their policies.
fn add_ports(tables: &mut TablesBuilder, local: &Local) {
    if let Some(mtu) = local.host_mtu {
        let addresses = host_addresses(&local.node);
        tables
            .port(PortIx::HOST, PortEntry { kind: PortKind::Host, mac: Mac::HOST, mtu, addresses });
    }

    let policies = local.policies_of_known_pods();
    for pod in &local.pods {
        let addresses = pod.addresses.clone();
        let is_declared = addresses.iter().any(|address| policies.subject(*address).is_some());
        tables.port(
            pod.port,
            PortEntry { kind: PortKind::Pod, mac: pod.mac, mtu: pod.mtu, addresses },
        );
        if !pod.is_pod && !is_declared {
            tables.exempt(pod.port);
        }
    }
    tables.policies(policies, local.established);
}

fn add_host(tables: &mut TablesBuilder, local: &Local, paths: &Paths) {
    tables
        .link_local(local.link_local.clone())
        .source_validation(local.validates_sources)
        .host_addresses(local.host_addresses.clone())
        .own_aliases(paths.local.iter().copied())
        .own_addresses(paths.local_beside.clone())
        .public_address(paths.translated.map(|nat| nat.public))
        .depends_on_host_rules(local.has_rules)
        .behind_nat(paths.is_behind_nat);
}

fn add_nodes(tables: &mut TablesBuilder, local: &Local, paths: &Paths) {
    let of_nodes = paths.blocked.iter().filter(|blocked| blocked.cause != Cause::Linked);
    let hosts = of_nodes.map(|blocked| blocked.prefix.ip()).filter(|address| {
        !address.is_unspecified() && !local.ranges.iter().any(|range| range.contains(*address))
    });

    tables
        .absent(paths.absent.iter().copied())
        .rejoining(paths.is_rejoining)
        .withheld_hosts(hosts.collect())
        .foreign_nodes(paths.foreign.clone())
        .flannel_nodes(paths.flannel.clone())
        .unmasqueraded_underlay(paths.expects_flannel_pods)
        .peer_aliases(&paths.tunnelled)
        .node_port_aliases(paths.node_ports.clone())
        .shared_subnets(&paths.shared_subnets);
}

fn add_links(tables: &mut TablesBuilder, own: Option<LinkPort>, paths: &Paths) {
    let mut ranges = Vec::new();
    for route in &paths.linked {
        let egress = route.via.and_then(|via| match via {
            Via::Own => own.map(|own| Egress::Port(own.port)),
            Via::Node(address) => tables.peer_by_underlay(address).map(Egress::Node),
        });
        let gateways =
            route.gateways.iter().filter_map(|address| tables.peer_by_underlay(*address));
        ranges.extend(route.ranges.iter().map(|range| LinkedRange {
            range: *range,
            egress,
            mtu: route.mtu,
            gateways: gateways.clone().collect(),
        }));
    }

    if let Some(LinkPort { port, mtu }) = own {
        let mac = clusterset::gateway::MAC;
        let entry = PortEntry { kind: PortKind::Pod, mac, mtu, addresses: Vec::new() };
        // No policy applies, because the packets of a connection may pass different gateways.
        tables.port(port, entry).exempt(port);
    }
    tables.links(ranges);
}

fn add_guests(tables: &mut TablesBuilder, own: &[GuestPort], paths: &Paths) {
    let local = own
        .iter()
        .flat_map(|guest| guest.prefixes.iter().map(|prefix| (*prefix, Egress::Port(guest.port))));
    let remote = paths.guests.iter().filter_map(|guest| {
        Some((guest.prefix, Egress::Node(tables.peer_by_underlay(guest.node)?)))
    });
    let prefixes = Vec::from_iter(local.chain(remote));

    let settings = own.iter().map(|guest| (guest.port, guest.settings.clone()));
    tables.guests(settings.collect()).prefixes(prefixes);
}

#[cfg(test)]
mod tests {
    use vswitch::tables::{Peer, Route};

    use super::*;
    use crate::testing::{ENCRYPTING, Node, REQUIRE};

    #[test]
    fn tables_are_built_again_only_if_they_would_differ() {
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        node.attributes_of(2).addresses = [[198, 51, 100, 2].into()].into();
        let first = Arc::clone(node.plan().tables());

        node.attributes_of(2).manifests = 7;
        node.wait(100);
        assert!(Arc::ptr_eq(node.plan().tables(), &first));

        node.host.validates_sources ^= true;
        assert_eq!(node.plan().tables().generation, first.generation + 1);
    }

    #[test]
    fn tables_route_to_host_pods_and_peers() {
        let local = Local {
            node: vswitch::tables::Node {
                vtep_mac: Mac([2, 0, 0, 0, 0, 1]),
                gateway_v4: Some([10, 244, 1, 1].into()),
                gateway_v6: Some("fd00:10:244:1::1".parse().unwrap()),
                underlay: Some([192, 0, 2, 1].into()),
                vxlan_port: 4789,
                gossip_port: 7946,
            },
            ranges: vec!["10.244.0.0/16".parse().unwrap(), "fd00:10:244::/56".parse().unwrap()],
            host_mtu: Some(1450),
            pods: vec![Pod {
                port: PortIx(1),
                mac: Mac([2, 0, 0, 0, 1, 1]),
                mtu: 1450,
                addresses: vec![[10, 244, 1, 2].into()],
                is_pod: true,
            }],
            host_addresses: BTreeSet::new(),
            link_local: LinkLocal::None,
            validates_sources: true,
            has_rules: false,
            awaiting_object: BTreeSet::new(),
            next_hops: Vec::new(),
            guests: Vec::new(),
            link: None,
            segment_port: None,
            observers: Vec::new(),
            has_offloads: true,
            services: Same(Arc::new(ServiceTable::empty())),
            policies: Same(Arc::new(PolicyTable::off())),
            established: Established::default(),
        };
        let paths = Paths {
            peers: vec![Peer {
                name: "b".to_owned(),
                underlay: "192.0.2.2:4789".parse().unwrap(),
                vtep_mac: Mac([2, 0, 0, 0, 0, 2]),
                mtu: 1450,
                leases: vec!["10.244.2.0/24".parse().unwrap()],
            }],
            ..Paths::default()
        };

        let (tables, left_out) = build(7, &local, &paths);
        assert_eq!(left_out, 0);
        assert_eq!(tables.generation, 7);
        let route = |text: &str| tables.route(text.parse().unwrap());
        for host in ["10.244.1.1", "fd00:10:244:1::1", "192.0.2.1"] {
            assert_eq!(route(host), Route::Host, "{host}");
        }
        assert_eq!(route("10.244.1.2"), Route::Port(PortIx(1)));
        for masquerade in ["10.244.1.0", "fd00:10:244:1::"] {
            assert_eq!(route(masquerade), Route::Router, "{masquerade}");
        }
        assert!(matches!(route("10.244.2.77"), Route::Node(_)));
        assert!(matches!(route("192.0.2.2"), Route::Node(_)));
    }
}
