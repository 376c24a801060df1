//! The linked cluster, which has one pod and is always up.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use clusterset::link::{Gateway, Link, Side, Taken};
use conf::cluster::linked::{self, ClusterSet, LinkedRange};
use conf::cluster::parse::parse;
use conf::cluster::{Change, Labels, Namespace, Object};
use model_drivers::addresses::{ALIASES, POD_RANGES, in_range, on_underlay};
use model_drivers::manifests;
use serde_json::Value;
use vswitch::port::PortIx;

use crate::packet::Packet;

/// A gateway's port to it.
pub(crate) const LINK_PORT: PortIx = PortIx(1);

/// The pod's address in its own cluster.
pub(crate) const POD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 244, 0, 2));

pub(crate) const IMPORT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 96, 0, 99));

pub(crate) const ENDPOINT: SocketAddr = SocketAddr::new(on_underlay(99), 4790);

/// Returns this cluster's record of a new link, whose gateways are the first two nodes.
pub(crate) fn record() -> Link {
    let side = |name: &str, alias: &str, nodes: &[&str]| Side {
        name: name.to_owned(),
        ranges: vec![POD_RANGES[0].parse().unwrap()],
        gateways: nodes
            .iter()
            .map(|node| Gateway { node: (*node).to_owned(), endpoint: None })
            .collect(),
        alias_pools: vec![alias.parse().unwrap()],
    };

    let (_, invitation) =
        Link::invite(side("west", ALIASES[1], &["n9"]), vec![Some(ENDPOINT)], 0).unwrap();
    Link::accept(side("east", ALIASES[0], &["n1", "n2"]), &invitation, &Taken::default(), 0)
        .unwrap()
}

pub(crate) fn cluster_set(link: Option<&Link>) -> ClusterSet {
    let ranges = link.iter().flat_map(|link| &link.peer).flat_map(|peer| {
        peer.ranges.iter().map(|mapping| LinkedRange {
            cluster: peer.name.as_str().into(),
            remote: mapping.remote,
            local: mapping.local,
        })
    });
    ClusterSet { name: link.map(|link| link.own.name.as_str().into()), ranges: ranges.collect() }
}

/// Returns the changes that make the pod known, as its cluster's catalog does, or unknown.
pub(crate) fn catalog(is_linked: bool) -> Vec<Change> {
    let address = in_range(POD, ALIASES[0]);
    let manifest = format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: p3, labels: {{app: web}}}}, \
         spec: {{containers: [{{name: server, image: server}}]}}, status: {{podIP: {address}}}}}"
    );
    let Object::Pod(mut pod) = parse(&manifest).accepted.remove(0).object else {
        unreachable!("the manifest has a Pod");
    };

    // It has the labels of a local pod, which must not count.
    let name = linked::namespace("west", manifests::SHOP);
    Arc::make_mut(&mut pod).id.namespace = Arc::clone(&name);
    let namespace = Namespace { name, labels: Labels::default() };

    let objects = [Object::Namespace(Arc::new(namespace)), Object::Pod(pod)];
    let change = |object: Object| match is_linked {
        true => Change::Set(object),
        false => Change::Remove(object.key()),
    };
    objects.map(change).into()
}

/// Returns a Service like the one that an import has.
pub(crate) fn import() -> [Value; 2] {
    manifests::without_selector("far", IMPORT, in_range(POD, ALIASES[0]))
}

/// Returns a packet of this cluster as the linked pod sees it.
pub(crate) fn outward(packet: Packet) -> Packet {
    translate(packet, ALIASES[1], POD_RANGES[0])
}

pub(crate) fn inward(packet: Packet) -> Packet {
    translate(packet, ALIASES[0], POD_RANGES[0])
}

fn translate(mut packet: Packet, source: &str, destination: &str) -> Packet {
    packet.from.set_ip(in_range(packet.from.ip(), source));
    packet.to.set_ip(in_range(packet.to.ip(), destination));
    packet
}
