//! The subnets of Docker networks whose containers have stopped.
//!
//! A bridge keeps its subnet until the network is removed. Without a route, the host's packets for a stopped
//! container would go to the default gateway.

use std::collections::BTreeMap;

use ipam::Allocation;
use ipnetwork::IpNetwork;
use plan::inputs::membership::{self, DOCKER_NETWORK};

use super::docker::Docker;

/// Maximum number of networks that are remembered.
const NETWORKS_MAX: usize = 256;

/// By the beginning of their network's ID.
#[derive(Debug, Default)]
pub(in crate::control) struct IdleSubnets(BTreeMap<String, Vec<IpNetwork>>);

impl IdleSubnets {
    /// Remembers those of an endpoint that is gone.
    pub(super) fn note(&mut self, held: &Allocation) {
        let Some(own) = membership::of_interface(held) else { return };
        let Some(network) = held.record.labels.get(DOCKER_NETWORK) else { return };

        let declared = membership::subnets_of(&own);
        let subnets =
            Vec::from_iter(declared.flat_map(|it| IpNetwork::new(it.network(), it.prefix())));
        if !subnets.is_empty() && self.0.len() < NETWORKS_MAX {
            self.0.insert(network.clone(), subnets);
        }
    }

    pub(in crate::control) fn all(&self) -> impl Iterator<Item = IpNetwork> {
        self.0.values().flatten().copied()
    }
}

impl Docker<'_> {
    pub(crate) fn forget_network(&mut self, id: &str) {
        self.0.docker.idle_subnets.0.retain(|start, _| !id.starts_with(start));
    }
}
