//! What the daemons say: their problems, their inventory and `weft explain`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Result, anyhow};
use api::LeasePhase;
use model::cluster::Node;
use model::objects::{ObjectName, PolicyName, SERVICE_NAMES};
use model::report::{Inventory, NodeReport};
use model_drivers::addresses::external;
use model_drivers::manifests::{EXTERNAL_NAME, families, object_name};
use plan::explain::world::{Live, Topology};
use plan::explain::{Explained, Known, Names, Query, Shared, explain, onward};
use vswitch::pipeline::domains::Client;

use crate::simulation::Simulation;

/// A lookup outlasts any scenario.
const LOOKUP_LIFETIME_S: u32 = 3600;

impl Simulation {
    pub(crate) fn problems(&self, node: Node) -> Vec<String> {
        let daemon = &self.daemons[&node];
        let mut problems = Vec::from_iter(daemon.plan.problems.values().cloned());
        problems
            .extend(daemon.directory.lock().refused(&daemon.state).iter().map(ToString::to_string));

        let members = daemon.plan.nodes.map.members.values();
        let absent = members.filter(|member| !member.state.is_active());
        problems.extend(absent.map(|member| format!("{} is down", member.name)));
        problems.extend((daemon.phase != LeasePhase::Held).then(|| "it is not ready".to_owned()));
        problems
    }

    pub(crate) fn report(&self, node: Node) -> NodeReport {
        let machine = &self.machines[&node];
        let daemon = &self.daemons[&node];
        let members = daemon.plan.nodes.map.members.values();
        let inventory = Inventory {
            objects: self.objects_of(node),
            local_pods: machine.pods.keys().copied().collect(),
            nodes: members.filter(|member| member.state.is_active()).count(),
        };

        let subnets = machine.lease.subnets();
        let of_pods = machine.pods.values().flat_map(|pod| pod.addresses.iter().copied());
        NodeReport {
            node,
            problems: self.problems(node),
            inventory,
            addresses: subnets.iter().map(ipnetwork::IpNetwork::ip).chain(of_pods).collect(),
            keeps_addresses: subnets == self.addresses.nodes[&node].subnets,
        }
    }

    fn objects_of(&self, node: Node) -> BTreeSet<ObjectName> {
        let state = &self.daemons[&node].state;
        let mut names = Vec::from_iter(state.services().map(|view| &*view.service.id.name));
        names.extend(state.network_policies().map(|policy| &*policy.id.name));
        names.extend(state.cluster_policies().map(|policy| &*policy.name));
        names.extend(state.egress_addresses().iter().map(|egress| &*egress.name));

        let policies =
            [PolicyName::Admin, PolicyName::First, PolicyName::Second, PolicyName::Baseline];
        let possible =
            (1..=SERVICE_NAMES).map(ObjectName::Service).chain(policies.map(ObjectName::Policy));
        possible
            .chain([ObjectName::Egress])
            .filter(|name| names.contains(&object_name(*name).as_str()))
            .collect()
    }

    /// Records that every pod has looked up the external host, as the DNS server would.
    pub(crate) fn look_up_external(&self) {
        let answers =
            families(self.judge.world()).map(|family| (external(family), LOOKUP_LIFETIME_S));
        for (node, daemon) in &self.daemons {
            for pod in self.machines[node].pods.values() {
                let client =
                    Client::find(daemon.plan.tables(), daemon.switch.flows(), pod.addresses[0]);
                if let Some(client) = client.filter(Client::has_domain_rules) {
                    client.record(EXTERNAL_NAME, true, answers.clone(), self.now);
                }
            }
        }
    }

    pub(crate) fn topology(&self, node: Node) -> Topology {
        let machine = &self.machines[&node];
        let daemon = &self.daemons[&node];
        let mut attributes = daemon.attributes.others.clone();
        attributes.insert(machine.identity.id, daemon.attributes.own.clone());
        let shared = Shared {
            config: Arc::clone(&machine.config),
            gossip: Arc::clone(daemon.gossip.map()),
            attributes,
            flannel: Vec::new(),
            links: daemon.published.links.clone(),
            removed_links: daemon.published.removed_links.clone(),
            now: self.now,
        };

        let mut topology = Topology::of_map(&daemon.plan.nodes.map, &daemon.state);
        topology.domains = Names { resolved: None, flows: Some(Arc::clone(daemon.switch.flows())) };
        topology.live = Some(Live { shared, plan: Arc::clone(&daemon.plan) });
        topology
    }

    pub(crate) fn explain(
        &self,
        node: Node,
        topologies: &BTreeMap<Node, Topology>,
        query: &Query,
    ) -> Result<Explained> {
        let known = |node| {
            let machine = &self.machines[&node];
            let daemon = &self.daemons[&node];
            Known {
                config: &machine.config,
                state: &daemon.state,
                world: &topologies[&node],
                own: Some((&machine.identity.name, daemon.plan.tables())),
            }
        };

        let mut explained = explain(&known(node), query).map_err(|why| anyhow!(why))?;
        if let Some(next) = onward::next(&known(node), &explained) {
            let other =
                self.cluster.nodes().find(|other| *other.to_string() == *next.node).unwrap();
            onward::add(&mut explained, &next.node, onward::arrive(&known(other), &next.arrival));
        }
        Ok(explained)
    }
}
