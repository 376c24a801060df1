//! Labs with linked clusters.

use std::net::IpAddr;
use std::time::Duration;

use api::links::{LinkPhase, LinkStatus};
use ipnetwork::IpNetwork;
use lab::{Cluster, Lab, LabConfig};

use super::manual::shell;
use super::{TestLab, within};

const PATIENCE: Duration = Duration::from_secs(40);

/// Creates a lab of these clusters with one pod per node, and waits until the nodes of each have met.
#[track_caller]
pub fn clusters_lab(config: LabConfig, clusters: &[(&str, Cluster)]) -> TestLab {
    let mut lab = TestLab::up(LabConfig { nodes: 0, ..config });
    add_clusters(&mut lab, clusters);
    lab
}

/// Adds such clusters, whose nodes must have the next numbers.
#[track_caller]
pub fn add_clusters(lab: &mut Lab, clusters: &[(&str, Cluster)]) {
    for (name, cluster) in clusters {
        lab.add_cluster(name, cluster.clone()).unwrap();
    }
    let count = clusters.iter().map(|(_, cluster)| cluster.nodes.len()).sum::<usize>();
    for node in lab.add_nodes(count.try_into().unwrap()).unwrap() {
        lab.add_pod(&node).unwrap();
    }
    for (_, cluster) in clusters {
        let nodes = Vec::from_iter(cluster.nodes.iter().map(String::as_str));
        lab.wait_for_map(&nodes, PATIENCE).unwrap();
    }
}

/// Links two clusters. Each is given as a node, and the further arguments of its command.
#[track_caller]
pub fn link(lab: &Lab, (inviter, invite): (&str, &str), (accepter, accept): (&str, &str)) {
    let invitation = format!("$(weft link invite --node {inviter} {invite})");
    shell(lab, &format!("weft link accept --node {accepter} {accept} {invitation}"));
}

/// Returns a node's view of its link to `cluster`.
pub fn link_status(lab: &Lab, node: &str, cluster: &str) -> Option<LinkStatus> {
    let links = lab.admin(node).unwrap().links().ok()?.links;
    links.into_iter().find(|link| link.cluster.as_deref() == Some(cluster))
}

/// Waits until each of `nodes` sees all gateways of the link to `cluster` carry it.
#[track_caller]
pub fn wait_for_link(lab: &Lab, nodes: &[&str], cluster: &str) {
    for node in nodes {
        within(PATIENCE, || match link_status(lab, node, cluster) {
            Some(link)
                if link.state == LinkPhase::Up
                    && link.gateways.iter().all(|gateway| gateway.mtu.is_some()) =>
            {
                Ok(())
            }
            other => Err(format!("{node}: {other:?}")),
        });
    }
}

/// Returns the address at which `node` reaches an `address` of the linked `cluster`.
#[track_caller]
pub fn reached_at(lab: &Lab, node: &str, cluster: &str, address: IpAddr) -> IpAddr {
    let ranges = link_status(lab, node, cluster).unwrap().ranges;
    let range = ranges.iter().find(|range| range.remote.contains(address)).unwrap();
    match (range.local, address) {
        (IpNetwork::V4(local), IpAddr::V4(own)) => (local.ip() | (own & !local.mask())).into(),
        (IpNetwork::V6(local), IpAddr::V6(own)) => (local.ip() | (own & !local.mask())).into(),
        _ => unreachable!("an alias has the family of its range"),
    }
}

/// Applies manifests to the cluster of `node`.
#[track_caller]
pub fn apply(lab: &Lab, node: &str, manifests: &str) {
    let file = lab.dir().join(format!("{node}.yaml"));
    std::fs::write(&file, manifests).unwrap();
    shell(lab, &format!("weft apply --node {node} -f {}", file.display()));
}

/// Returns a Service of the namespace `lab` with more fields of its `spec`, and its export.
pub fn exported(name: &str, spec: &str) -> String {
    let metadata = format!("metadata: {{name: {name}, namespace: lab}}");
    format!(
        "{{apiVersion: v1, kind: Service, {metadata}, spec: {{{spec}}}}}\n---\n\
         {{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, {metadata}}}\n---\n"
    )
}
