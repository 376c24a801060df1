//! The policies that keep the containers of different networks apart. No I/O.
//!
//! Containers with the same networks and published ports share one admin policy. It only passes or
//! denies, so NetworkPolicies still apply within a network. It comes after all other admin policies,
//! which can therefore make exceptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use conf::cluster::policy::{
    ClusterPolicy, NamespaceSelection, PodSelection, PolicyAction, PolicyPeer, PolicyPort,
    PolicyRule, PolicyTier, PortRange,
};
use conf::cluster::{Change, LabelSelector, Labels, Object, ObjectKind, ObjectName, Protocol};
use conf::cluster::{Operator, Requirement};

use super::policies::protocol_of;
use crate::membership::{self, DEFAULT_NETWORK, ISOLATION, Membership, NETWORK};

/// Follows the priorities of declared policies, which end at 1000.
const PRIORITY: u16 = 1001;

/// Derives the policies from the pods that come and go.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// The labels of each container, by its name and node.
    containers: BTreeMap<(ObjectName, Arc<str>), Labels>,
    /// By the value of [`ISOLATION`].
    policies: BTreeMap<Arc<str>, Object>,
}

impl Isolation {
    /// Appends the changes of the policies that `changes` cause.
    pub(crate) fn extend(&mut self, changes: &mut Vec<Change>) {
        let mut is_affected = false;
        for change in &*changes {
            if let Change::SetPod(pod) = change {
                let key = (pod.id.clone(), Arc::clone(&pod.node));
                is_affected |= self.containers.remove(&key).is_some();
                if pod.labels.get(ISOLATION).is_some() {
                    self.containers.insert(key, pod.labels.clone());
                    is_affected = true;
                }
            } else if let Change::RemovePod { id, node } = change {
                is_affected |= self.containers.remove(&(id.clone(), Arc::clone(node))).is_some();
            }
        }
        if !is_affected {
            return;
        }
        let groups = self.containers.values().filter_map(|it| Some((it.get(ISOLATION)?, it)));
        let mut groups = BTreeMap::from_iter(groups);
        // Any policy slows down new connections, and the default network alone needs none.
        let is_default = |it: Membership| it.network == DEFAULT_NETWORK && !it.is_internal;
        if groups.values().flat_map(|labels| Membership::all(labels)).all(is_default) {
            groups.clear();
        }
        let unused = self.policies.extract_if(.., |digest, _| !groups.contains_key(digest));
        changes.extend(unused.map(|(_, policy)| Change::Remove(policy.key())));
        for (digest, labels) in groups {
            self.policies.entry(Arc::clone(digest)).or_insert_with(|| {
                let policy = Object::ClusterPolicy(Arc::new(policy(digest, labels)));
                changes.push(Change::Set(policy.clone()));
                policy
            });
        }
    }
}

fn policy(digest: &Arc<str>, labels: &Labels) -> ClusterPolicy {
    let memberships = Membership::all(labels);
    let networks = Vec::from_iter(memberships.iter().map(|it| it.network.as_str()));
    let outside = networks.iter().map(|it| (format!("{NETWORK}{it}"), Operator::DoesNotExist));
    let strangers = pods(outside.chain([(ISOLATION.to_owned(), Operator::Exists)]));
    let ports: Box<[_]> = published(labels).collect();
    let open = (!ports.is_empty())
        .then(|| PolicyRule { ports, ..rule("published ports", PolicyAction::Pass, None) });
    let closed = rule("no common network", PolicyAction::Deny, Some(strangers));
    let confined = [
        rule("pods", PolicyAction::Pass, Some(pods([]))),
        rule("internal network", PolicyAction::Deny, None),
    ];
    let is_internal = memberships.iter().all(|it| it.is_internal);
    ClusterPolicy {
        kind: ObjectKind::ClusterNetworkPolicy,
        // No declared object can have this name.
        name: format!("networks:{}:{digest:.8}", networks.join(",")).into(),
        tier: PolicyTier::Admin,
        priority: PRIORITY,
        subject: pods([(ISOLATION.to_owned(), Operator::In([Arc::clone(digest)].into()))]),
        ingress: open.into_iter().chain([closed]).collect(),
        egress: if is_internal { confined.into() } else { Box::default() },
        is_closed: false,
    }
}

/// Derives a policy from labels, one `KEY=VALUE` per line. This is the entry point for fuzzing.
///
/// # Panics
/// If the policy would separate two containers that have these labels and a network.
pub fn check_container_labels(text: &str) {
    let labels: Labels = text.lines().filter_map(|line| line.split_once('=')).collect();
    let policy = policy(&"digest".into(), &labels);
    let mut peers = policy.ingress.iter().flat_map(|rule| rule.peers.iter().flatten());
    let is_denied =
        peers.any(|peer| matches!(peer, PolicyPeer::Pods(it) if it.pods.selects(&labels)));
    assert!(!is_denied || Membership::all(&labels).is_empty());
}

fn published(labels: &Labels) -> impl Iterator<Item = PolicyPort> {
    membership::published_ports(labels).filter_map(|(number, ports)| {
        let wanted = vswitch::service::Protocol::from_number(number)?;
        let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
        let protocol = all.into_iter().find(|it| protocol_of(*it) == wanted)?;
        Some(PolicyPort::Numbers {
            protocol,
            ports: PortRange { first: *ports.start(), last: *ports.end() },
        })
    })
}

/// Selects the pods of all namespaces that meet the requirements.
fn pods(requirements: impl IntoIterator<Item = (String, Operator)>) -> PodSelection {
    let requirements = requirements.into_iter();
    let expressions =
        requirements.map(|(key, operator)| Requirement { key: key.into(), operator }).collect();
    PodSelection {
        namespaces: NamespaceSelection::Selected(LabelSelector::default()),
        pods: LabelSelector { expressions, ..LabelSelector::default() },
    }
}

fn rule(name: &str, action: PolicyAction, peers: Option<PodSelection>) -> PolicyRule {
    let peers = peers.map(|pods| [PolicyPeer::Pods(pods)].into());
    PolicyRule { name: Some(name.into()), action, peers, ports: Box::default() }
}
