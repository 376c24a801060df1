//! A simulated node's Services, policies and DNS records, compiled as the daemon does.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::cluster::{Change, ClusterState};
use conf::{EncryptionMode, NodeConfig};
use dns::resolver::Resolver;
use dns::{message, names};
use ipnetwork::IpNetwork;
use overlay::gossip::{Gossip, LocalNode};
use overlay::pods::LocalPod;
use plan::compile::facts::Facts;
use plan::compile::{Compiler, Target};

#[derive(Debug)]
pub(super) struct Objects {
    pub(super) state: ClusterState,
    pub(super) compiled: Compiler,
    /// The changes that have not been compiled yet.
    pub(super) pending: Vec<Change>,
    facts: Facts,
    resolver: Resolver,
}

/// Returns the default configuration for a cluster with these pod ranges.
pub(super) fn config(ranges: &[IpNetwork]) -> NodeConfig {
    let mut config = NodeConfig::new("sim", Vec::new());
    config.lease.ranges = ranges.to_vec();

    // The simulated tunnels have no cipher, so the pods' MTU needs no room for one.
    config.encryption.mode = EncryptionMode::Off;
    config
}

impl Objects {
    /// Starts without Services and policies, which stays so until [`Objects::compile`].
    pub(super) fn new(config: &NodeConfig, node: &str, now: Instant) -> Self {
        let state = config.cluster_state();
        let ranges = [&config.lease.ranges[..], &config.services.ranges].concat();
        Self {
            compiled: Compiler::new(config, node, &state).without_policies(),
            state,
            pending: Vec::new(),
            facts: Facts::new(node, now),
            resolver: dns::resolver(&config.dns, &ranges, 0),
        }
    }

    pub(super) fn compile(
        &mut self,
        config: &NodeConfig,
        local: &LocalNode,
        gossip: &Gossip,
        own: &[LocalPod],
        now: Instant,
    ) {
        self.pending.extend(self.facts.set_nodes(gossip.map()));
        self.pending.extend(self.facts.set_pods(Arc::clone(gossip.pods())));
        self.pending.extend(self.facts.set_own(own.iter(), now));
        let delta = self.state.apply(self.pending.drain(..));
        self.resolver.update(|directory| names::update(directory, &self.state, &delta));

        let target = Target {
            config,
            name: &local.name,
            state: &self.state,
            underlay: Some(local.underlay),
            addresses: &BTreeSet::from([local.underlay]),
        };
        self.compiled.reserve_nodes(&self.state, gossip.map());
        self.compiled.update(target, &delta, true);
    }

    /// Answers a DNS query from the cluster's zones. A malformed one gets no response.
    pub(super) fn answer(&self, query: &[u8], client: IpAddr) -> Option<Vec<u8>> {
        let request = message::parse(query).ok()?;
        Some(message::respond_udp(&request, &self.resolver.answer_alone(&request, client).0))
    }
}
