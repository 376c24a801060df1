//! Policy reporting: selected pods, counters and reasons why rules do not match.

use std::fmt;
use std::net::IpAddr;

use api::policy::{DirectionStatus, PolicyStatus, RuleStatus};
use conf::cluster::{ClusterState, ObjectName, linked};
use serde::{Deserialize, Serialize};
use vswitch::policy::{Action, BitSet, Direction, Peers, PortMatch, Tier, Traffic};

use super::rules::{Compiled, Source};
use super::selectors::selects_namespace;
use super::{PolicyTables, of_namespace};

/// A rule that does not match, with the parts of it that do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Miss {
    /// The policy, as `namespace/name`.
    pub policy: String,
    /// Zero-based index among the policy's rules for the direction.
    pub rule: u32,
    /// Whether the peer matches.
    pub peer: bool,
    /// Whether the protocol and port match.
    pub port: bool,
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { policy, rule, peer, port } = self;
        let why = match (peer, port) {
            (true, _) => "matches the peer but not the port",
            (false, true) => "matches the port but not the peer",
            (false, false) => "matches neither the peer nor the port",
        };
        write!(f, "rule {rule} of {policy} {why}")
    }
}

impl PolicyTables {
    /// All policies, by kind and name.
    pub fn list(&self, state: &ClusterState) -> Vec<PolicyStatus> {
        self.policies
            .iter()
            .map(|(key, compiled)| PolicyStatus {
                kind: key.kind.to_string(),
                namespace: key.id.namespace.to_string(),
                name: key.id.name.to_string(),
                tier: compiled.source.tier().to_string(),
                priority: match &compiled.source {
                    Source::Network(_) => None,
                    Source::Cluster(policy) => Some(policy.priority),
                },
                pods: self.pods_of(state, compiled),
                ingress: status(compiled, Direction::Ingress),
                egress: status(compiled, Direction::Egress),
            })
            .collect()
    }

    /// Returns the pods that a policy selects.
    fn pods_of(&self, state: &ClusterState, compiled: &Compiled) -> Vec<String> {
        let subject = &compiled.subject;
        let mut found = Vec::new();
        for namespace in self.pods.namespaces().filter(|name| linked::cluster_of(name).is_none()) {
            let labels = state.namespace_labels(namespace);
            if selects_namespace(&subject.namespaces, namespace, &labels) {
                let pods = self.pods.of_namespace(namespace);
                let pods = pods.filter(|(_, pod)| pod.is_selected_by(&subject.pods));
                found.extend(pods.map(|(name, _)| format!("{namespace}/{name}")));
            }
        }
        found
    }

    /// Reports, for each rule of the NetworkPolicies isolating a pod, whether peer and port match.
    pub fn misses(
        &self,
        id: &ObjectName,
        direction: Direction,
        peer: IpAddr,
        traffic: Traffic,
    ) -> Vec<Miss> {
        let Some(pod) = self.pods.get(id) else { return Vec::new() };
        let nothing = BitSet::default();
        let subject = self.table.subject(peer);
        let bits = subject.map_or(&nothing, |subject| &*subject.selectors);
        let own = of_namespace(&self.policies, &id.namespace);
        let isolating = own.filter(|compiled| {
            compiled.covers(direction) && compiled.subject.pods.selects(&pod.labels)
        });
        let mut misses: Vec<Miss> = Vec::new();
        for compiled in isolating {
            for (name, peers, ports) in compiled.parts_for(direction, &pod.ports) {
                let (is_peer, is_port) =
                    (matches_peer(peers, peer, bits), matches_traffic(ports.as_deref(), traffic));
                let policy = name.policy.to_string();
                // A rule with named ports expands to several; merge them again.
                match misses.last_mut() {
                    Some(last) if last.policy == policy && last.rule == name.rule => {
                        last.peer |= is_peer;
                        last.port |= is_port;
                    }
                    _ => {
                        let (peer, port) = (is_peer, is_port);
                        misses.push(Miss { policy, rule: name.rule, peer, port });
                    }
                }
            }
        }
        misses
    }
}

fn status(compiled: &Compiled, direction: Direction) -> Option<DirectionStatus> {
    let rules = compiled.source.rules(direction)?;
    let names = compiled.policy.rules.iter().filter(|name| name.direction == direction);
    let rules = rules.iter().zip(names).map(|(rule, name)| {
        let counts = name.counts();
        RuleStatus {
            name: rule.name.as_ref().map(ToString::to_string),
            action: match super::rules::action(rule.action) {
                Action::Accept => "accept",
                Action::Deny => "deny",
                Action::Pass => "pass",
            }
            .to_owned(),
            matched: counts.matched,
            denied: counts.denied,
        }
    });
    let is_isolating = compiled.source.tier() == Tier::Namespace;
    let denied = if is_isolating { compiled.policy.name.denied(direction) } else { 0 };
    Some(DirectionStatus { rules: rules.collect(), denied })
}

fn matches_peer(peers: &Peers, address: IpAddr, bits: &BitSet) -> bool {
    match peers {
        Peers::Everybody => true,
        Peers::Some { selectors, blocks } => {
            selectors.iter().any(|selector| bits.contains(*selector))
                || blocks.iter().any(|block| {
                    block.cidr.contains(address)
                        && !block.except.iter().any(|except| except.contains(address))
                })
        }
    }
}

/// `None` matches no traffic.
fn matches_traffic(ports: Option<&[PortMatch]>, traffic: Traffic) -> bool {
    let Some(ports) = ports else { return false };
    let Traffic::Port { protocol, port } = traffic else { return ports.is_empty() };
    let is_match = |entry: &PortMatch| entry.protocol == protocol && entry.ports.contains(&port);
    ports.is_empty() || ports.iter().any(is_match)
}
