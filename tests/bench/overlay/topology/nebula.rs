//! Nebula. It connects hosts, so each node stands for all of its pods.

use anyhow::Result;
pub(super) use test_support::common::nebula::NEBULA;
use test_support::common::nebula::Nebula;

use super::{Ground, Pod};

pub(super) fn join(ground: &mut Ground) -> Result<()> {
    ground.daemons.push(Box::new(Nebula::start(&ground.lab)));

    for node in ground.lab.nodes() {
        let namespace = ground.lab.namespace(&node.name)?;
        let host = Pod { namespace, addresses: vec![Nebula::address(node.number)] };
        ground.pods.push(vec![host; ground.layout.pods_per_node.into()]);
    }
    Ok(())
}
