//! Weft itself: the real daemon on every node, pods attached by the real plugin.

use std::time::Duration;

use anyhow::Result;
use lab::{Interrupt, Wait};

use super::{Ground, Pod};

/// Timeout for the nodes to discover each other.
const MAP_LIMIT: Duration = Duration::from_secs(20);

pub(super) fn join(ground: &mut Ground) -> Result<()> {
    let lab = &mut ground.lab;
    let nodes: Vec<String> = lab.nodes().iter().map(|node| node.name.clone()).collect();
    for node in &nodes {
        lab.launch(node)?;
    }
    for node in &nodes {
        lab.wait_until_ready(node)?;
    }
    lab.wait_for_map(&nodes.iter().map(String::as_str).collect::<Vec<_>>(), MAP_LIMIT)?;
    for node in &nodes {
        let mut pods = Vec::new();
        for _ in 0..ground.layout.pods_per_node {
            let name = lab.add_pod(node)?;
            let namespace = lab.namespace(&name)?;
            let (_, pod) = lab.state().pod(&name)?;
            pods.push(Pod { namespace, addresses: pod.addresses.clone() });
        }
        ground.pods.push(pods);
    }
    Ok(())
}

pub(super) fn wait_for_direct_routing(ground: &Ground, interrupt: &Interrupt) -> Result<()> {
    let nodes = ground.lab.nodes();
    nodes.iter().try_for_each(|node| {
        interrupt.wait_for(MAP_LIMIT, || {
            let direct = ground.lab.admin(&node.name)?.fast_path()?.direct_nodes;
            Ok(match direct.len() + 1 == nodes.len() {
                true => Wait::Done(()),
                false => Wait::NotYet(format!("{} reaches only {direct:?} directly", node.name)),
            })
        })
    })
}
