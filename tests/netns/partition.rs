//! Propagation of pod names across pod churn, daemon restarts and network partitions.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::common::place::pod;
use crate::common::traffic::{End, both_ways};
use crate::common::{TestLab, eventually, require_labs};
use api::MapPod;
use lab::LabConfig;

/// Time limit for a pod's addition or removal to propagate.
const KNOWN_MAX: Duration = Duration::from_secs(2);

/// Time limit for detecting a partition and for healing it.
const LOSS_MAX: Duration = Duration::from_secs(15);
const HEAL_MAX: Duration = Duration::from_secs(30);

#[test]
fn pods_are_known_by_name_on_every_node() {
    require_labs();
    let config = LabConfig { nodes: 3, pods_per_node: 1, ..LabConfig::new("names") };
    let mut lab = TestLab::up(config);
    let nodes = ["n1", "n2", "n3"];
    lab.wait_for_map(&nodes, LOSS_MAX).unwrap();
    eventually("the first pods are known everywhere", || knows(&lab, &nodes));

    let start = Instant::now();
    let added = lab.add_pod("n1").unwrap();
    within(KNOWN_MAX, start, "the new pod is known everywhere", || knows(&lab, &nodes));
    let seen = find(&lab, "n3", &added).unwrap();
    assert_eq!((seen.namespace.as_deref(), seen.node.as_deref()), (Some("lab"), Some("n1")));
    assert_eq!(seen.addresses, pod(&lab, &added).addresses);
    assert_eq!(seen.labels["lab/pod"], added);
    assert!(seen.age_s < 10, "{seen:?}");

    // After a kill, the daemon recovers from its on-disk state alone.
    lab.kill("n1").unwrap();
    lab.start("n1").unwrap();
    eventually("all pods are known again", || knows(&lab, &nodes));
    assert!(find(&lab, "n3", &added).is_some());

    // Remove a pod while the other nodes cannot receive the update.
    lab.cut("n1").unwrap();
    lab.remove_pod(&added).unwrap();
    lab.heal("n1").unwrap();
    lab.wait_for_map(&nodes, HEAL_MAX).unwrap();
    eventually("the removed pod is gone everywhere", || knows(&lab, &nodes));

    let start = Instant::now();
    lab.remove_pod("n1-p1").unwrap();
    within(KNOWN_MAX, start, "the second removal propagates", || knows(&lab, &nodes));
    assert!(find(&lab, "n2", "n1-p1").is_none());

    lab.stop("n3").unwrap();
    eventually("a departed node's pods are removed", || find(&lab, "n2", "n3-p1").is_none());
    lab.finish();
}

#[test(costly)]
fn partition_heals_with_all_pods() {
    require_labs();
    let config = LabConfig { nodes: 5, pods_per_node: 1, ..LabConfig::new("parts") };
    let mut lab = TestLab::up(config);
    let nodes = ["n1", "n2", "n3", "n4", "n5"];
    let (large, small) = nodes.split_at(3);
    lab.wait_for_map(&nodes, LOSS_MAX).unwrap();
    eventually("the first pods are known everywhere", || knows(&lab, &nodes));

    lab.divide(small).unwrap();
    lab.wait_for_map(large, LOSS_MAX).unwrap();
    lab.wait_for_map(small, LOSS_MAX).unwrap();
    for node in ["n1", "n3", "n4", "n5"] {
        lab.add_pod(node).unwrap();
    }
    lab.remove_pod("n2-p1").unwrap();
    lab.remove_pod("n5-p1").unwrap();
    eventually("each partition lists only its own pods", || {
        knows(&lab, large) && knows(&lab, small)
    });
    both_ways(&pod(&lab, "n1-p2"), &pod(&lab, "n3-p2"), 10_000);
    both_ways(&pod(&lab, "n4-p2"), &pod(&lab, "n5-p2"), 10_000);

    let start = Instant::now();
    lab.unite().unwrap();
    lab.wait_for_map(&nodes, HEAL_MAX).unwrap();
    eventually("all pods are known everywhere", || knows(&lab, &nodes));
    eprintln!("healed after {:?}", start.elapsed());
    let first = listed(&lab, "n1");
    for node in &nodes[1..] {
        assert_eq!(listed(&lab, node), first, "{node}");
    }
    let pods: Vec<End> = lab.state().pods().map(|(_, found)| pod(&lab, &found.name)).collect();
    for (ix, one) in pods.iter().enumerate() {
        for other in &pods[..ix] {
            both_ways(one, other, 10_000);
        }
    }
    lab.finish();
}

/// Whether each of these nodes lists exactly the pods of all of them.
fn knows(lab: &TestLab, nodes: &[&str]) -> bool {
    let of_nodes = lab.state().pods().filter(|(node, _)| nodes.contains(&node.name.as_str()));
    let real: BTreeSet<(String, String, Vec<IpAddr>)> = of_nodes
        .map(|(node, pod)| (pod.name.clone(), node.name.clone(), pod.addresses.clone()))
        .collect();
    nodes.iter().all(|node| listed(lab, node) == real)
}

/// Returns the name, node and addresses of every pod that a node lists.
fn listed(lab: &TestLab, node: &str) -> BTreeSet<(String, String, Vec<IpAddr>)> {
    let pods = lab.admin(node).unwrap().map_pods().unwrap_or_default();
    pods.into_iter().map(|pod| (pod.name, pod.node.unwrap_or_default(), pod.addresses)).collect()
}

fn find(lab: &TestLab, node: &str, name: &str) -> Option<MapPod> {
    let pods = lab.admin(node).unwrap().map_pods().unwrap();
    pods.into_iter().find(|pod| pod.name == name)
}

#[track_caller]
fn within(limit: Duration, start: Instant, what: &str, holds: impl FnMut() -> bool) {
    eventually(what, holds);
    let elapsed = start.elapsed();
    eprintln!("{what} after {elapsed:?}");
    assert!(elapsed < limit, "{what} only after {elapsed:?}");
}
