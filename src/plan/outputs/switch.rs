//! The switch's tables.
//!
//! New tables make the switch and the kernel check their cached flows again, so they are built only
//! if something that they are built from differs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::LeasePhase;
use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::observe::Observer;
use vswitch::policy::{Established, PolicyTable};
use vswitch::service::ServiceTable;
use vswitch::tables::{
    LinkLocal, LinkedRange, NextHop, Node, PortEntry, PortKind, Tables, TablesBuilder,
};
use vswitch::verdict::Egress;

use crate::compile::orphans::Orphans;
use crate::compile::{self, Pod};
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
    let (tables, left_out) = compile::compile(compile::Inputs {
        generation,
        node: local.node.clone(),
        ranges: local.ranges.iter().copied().chain(blocked).collect(),
        awaited: paths.awaited,
        host_mtu: local.host_mtu,
        pods: local.pods.clone(),
        peers: paths.peers.clone(),
        services: Arc::clone(&local.services.0),
        policies: local.policies_of_known_pods(),
        established: local.established,
    });

    let tables = with_host(tables, local, paths);
    let tables = with_nodes(tables, local, paths);
    let tables = with_links(tables, local.link, paths);
    let tables = with_guests(tables, &local.guests, paths)
        .with_next_hops(local.next_hops.clone())
        .with_precautions(paths.precautions.clone())
        .with_egress(Arc::clone(&paths.egress))
        .with_segment_port(local.segment_port)
        .with_offloads(local.has_offloads)
        .with_observers(
            local.observers.iter().map(|Same(observer)| Arc::clone(observer)).collect(),
        );
    (Arc::new(tables), left_out)
}

fn with_host(tables: Tables, local: &Local, paths: &Paths) -> Tables {
    let tables = tables
        .with_link_local(local.link_local.clone())
        .with_source_validation(local.validates_sources)
        .with_host_addresses(local.host_addresses.clone())
        .with_node_aliases(&paths.local, BTreeMap::new())
        .with_own_addresses(paths.local_beside.clone())
        .with_public_address(paths.translated.map(|nat| nat.public));
    let tables = if local.has_rules { tables.depending_on_host_rules() } else { tables };
    if paths.is_behind_nat { tables.behind_shared_nat() } else { tables }
}

fn with_nodes(tables: Tables, local: &Local, paths: &Paths) -> Tables {
    let of_nodes = paths.blocked.iter().filter(|blocked| blocked.cause != Cause::Linked);
    let hosts = of_nodes.map(|blocked| blocked.prefix.ip()).filter(|address| {
        !address.is_unspecified() && !local.ranges.iter().any(|range| range.contains(*address))
    });

    tables
        .with_absent(paths.absent.iter().copied())
        .with_rejoining(paths.is_rejoining)
        .with_withheld_hosts(hosts.collect())
        .with_foreign_nodes(paths.foreign.clone())
        .with_flannel_nodes(paths.flannel.clone())
        .with_unmasqueraded_underlay(paths.expects_flannel_pods)
        .with_node_aliases(&BTreeSet::new(), paths.tunnelled.clone())
        .with_node_port_aliases(paths.node_ports.clone())
        .with_shared_subnets(&paths.shared_subnets)
}

fn with_links(tables: Tables, own: Option<LinkPort>, paths: &Paths) -> Tables {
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

    let port = own.map(|LinkPort { port, mtu }| {
        let mac = clusterset::gateway::MAC;
        (port, PortEntry { kind: PortKind::Pod, mac, mtu, addresses: Vec::new() })
    });
    tables.with_links(port, ranges)
}

fn with_guests(tables: Tables, own: &[GuestPort], paths: &Paths) -> Tables {
    let local = own
        .iter()
        .flat_map(|guest| guest.prefixes.iter().map(|prefix| (*prefix, Egress::Port(guest.port))));
    let remote = paths.guests.iter().filter_map(|guest| {
        Some((guest.prefix, Egress::Node(tables.peer_by_underlay(guest.node)?)))
    });
    let prefixes = Vec::from_iter(local.chain(remote));

    let settings = own.iter().map(|guest| (guest.port, guest.settings.clone()));
    tables.with_guests(settings.collect()).with_prefixes(prefixes)
}

#[cfg(test)]
mod tests {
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
}
