//! Two clusters with the same pod range, for tests.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;
use objects::cluster::parse::parse;
use objects::cluster::{ClusterState, IpFamily, ObjectName, ServiceExport};
use objects::source::SharedDirectory;
use objects::source::scan::Found;
use overlay::node_id::NodeId;

use crate::catalog::{Catalog, Published};
use crate::imports::{Import, Imports, Remote, Sources};
use crate::link::{Link, Side, Taken};
use crate::table::Writer;

pub(crate) const WRITER: Writer = Writer { node: NodeId::MIN, now_ms: 1 };

pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub(crate) fn networks(text: &str) -> Vec<IpNetwork> {
    text.split_whitespace().map(|prefix| prefix.parse().unwrap()).collect()
}

pub(crate) fn side(name: &str) -> Side {
    let ranges = networks("10.244.0.0/16 fd00:10:244::/56");
    Side { name: name.into(), ranges, gateways: Vec::new(), alias_pools: Vec::new() }
}

/// The endpoint of a gateway of east (0) or west (1).
pub(crate) fn endpoint(cluster: u8, slot: u8) -> SocketAddr {
    ([192, 0, cluster, slot], 4787).into()
}

/// Returns east's open invitation, and west's record. Only east has reachable gateways.
pub(crate) fn accepted() -> [Link; 2] {
    let endpoints = vec![Some(endpoint(0, 0)), Some(endpoint(0, 1))];
    let (east, invitation) = Link::invite(side("east"), endpoints, 0).unwrap();
    [east, Link::accept(side("west"), &invitation, &Taken::default(), 0).unwrap()]
}

pub(crate) fn linked() -> [Link; 2] {
    let [east, west] = accepted();
    [east.enrol(&west.offer(Vec::new()), &Taken::default(), 0).unwrap(), west]
}

/// Returns the manifests of an exported Service whose endpoints serve its own port numbers.
pub(crate) fn exported(name: &str, spec: &str, addresses: &[&str]) -> String {
    let ports = &spec[spec.find('[').unwrap()..=spec.find(']').unwrap()];
    let endpoints =
        Vec::from_iter(addresses.iter().map(|address| format!("{{addresses: [{address}]}}")));
    format!(
        "---\n{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {spec}}}\n\
         ---\n{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: {ports}, endpoints: [{}], \
         metadata: {{name: {name}, labels: {{kubernetes.io/service-name: {name}}}}}}}\n\
         ---\n{{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, \
         metadata: {{name: {name}, creationTimestamp: '2026-01-01T00:00:00Z'}}}}\n",
        endpoints.join(", ")
    )
}

pub(crate) fn cluster(text: &str) -> (ClusterState, BTreeMap<ObjectName, ServiceExport>) {
    let (directory, mut state) = (SharedDirectory::default(), ClusterState::default());
    let file = Found::Text { file: "all.yaml".into(), text: text.into() };
    state.apply(directory.set_files(vec![file], |_, text| parse(text)).changes);
    assert_eq!(directory.lock().refused(&state), []);
    let exports = directory.lock().service_exports();
    (state, exports)
}

pub(crate) fn publish(text: &str) -> Published {
    let (state, exports) = cluster(text);
    Published::of(&state, exports.values(), &side("").ranges)
}

pub(crate) fn catalog_of(published: &Published) -> Catalog {
    let (mut catalog, ranges) = (Catalog::default(), linked()[0].ranges());
    for (index, shard) in (0..).zip(&published.shards) {
        catalog.set_shard(index, shard, &ranges);
    }
    catalog
}

/// Returns east's state and its only import.
pub(crate) fn imported(east: &str, west: &str, is_reachable: bool) -> (ClusterState, Import) {
    let ((mut state, exports), catalog) = (cluster(east), catalog_of(&publish(west)));
    let remotes = [("west", Remote { catalog: &catalog, is_reachable })].into();
    let sources = Sources {
        name: Some("east"),
        state: &state,
        exports: &exports,
        families: &[IpFamily::V4],
        remotes,
    };
    let (mut imports, items) =
        (Imports::default(), catalog.keys().map(|key| ("west".into(), key.clone())));
    let changes = imports.update(&sources, &items.collect(), exports.keys().cloned().collect());
    state.apply(changes);
    (state, Import::clone(imports.all().values().next().unwrap()))
}
