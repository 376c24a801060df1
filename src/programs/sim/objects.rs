//! A simulated node's Services, policies and DNS records, compiled as the daemon does.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::NodeConfig;
use conf::cluster::{Change, ClusterState};
use dns::resolver::Resolver;
use dns::{message, names};
use ipnetwork::IpNetwork;
use overlay::gossip::Gossip;
use overlay::pods::LocalPod;
use vswitch::policy::PolicyTable;
use vswitch::service::ServiceTable;

use plan::compile::endpoints::NodeContext;
use plan::compile::facts::Facts;
use plan::compile::policies::{PolicyTables, Scope};
use plan::compile::services::ServiceTables;
use plan::compile::{policy_mode, primary_addresses};

#[derive(Debug)]
pub(super) struct Objects {
    state: ClusterState,
    /// The changes that have not been compiled yet.
    pub(super) pending: Vec<Change>,
    facts: Facts,
    services: ServiceTables,
    policies: PolicyTables,
    resolver: Resolver,
    pub(super) dns_address: IpAddr,
}

/// Returns the default configuration for a cluster with these pod ranges.
pub(super) fn config(ranges: &[IpNetwork]) -> NodeConfig {
    let mut config = NodeConfig::new("sim", Vec::new());
    config.lease.ranges = ranges.to_vec();
    config
}

impl Objects {
    pub(super) fn new(config: &NodeConfig, node: &str, now: Instant) -> Self {
        let place =
            NodeContext { node: node.into(), zone: None, balancing: config.services.balancing };
        let (pods, services) = (&config.lease.ranges, &config.services.ranges);
        Self {
            state: ClusterState::new(config.allocation()),
            pending: Vec::new(),
            facts: Facts::new(node, now),
            services: ServiceTables::new(place, services, pods, config.dns.addresses.clone()),
            policies: PolicyTables::new(Scope::All, policy_mode(&config.policy)),
            resolver: dns::resolver(&config.dns, &[&pods[..], services].concat(), 0),
            dns_address: config.dns.addresses[0],
        }
    }

    pub(super) fn compile(
        &mut self,
        gossip: &Gossip,
        own: &[LocalPod],
        underlay: IpAddr,
        now: Instant,
    ) -> (Arc<ServiceTable>, Arc<PolicyTable>) {
        self.pending.extend(self.facts.set_nodes(gossip.map()));
        self.pending.extend(self.facts.set_pods(Arc::clone(gossip.pods())));
        self.pending.extend(self.facts.set_own(own.iter(), now));
        let delta = self.state.apply(self.pending.drain(..));
        self.resolver.update(|directory| names::update(directory, &self.state, &delta));
        let services = self.services.update(
            &self.state,
            &delta.services,
            primary_addresses(Some(underlay), &[]),
        );
        let policies = self.policies.update(&self.state, &delta);
        (
            services,
            if self.policies.counts().policies > 0 {
                policies
            } else {
                Arc::new(PolicyTable::off())
            },
        )
    }

    /// Answers a DNS query from the cluster's zones. A malformed one gets no response.
    pub(super) fn answer(&self, query: &[u8], client: IpAddr) -> Option<Vec<u8>> {
        let request = message::parse(query).ok()?;
        Some(message::respond_udp(&request, &self.resolver.answer_alone(&request, client).0))
    }
}
