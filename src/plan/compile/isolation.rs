//! The policies that keep the containers of different networks apart. No I/O.
//!
//! Containers with the same networks and published ports share one admin policy. It only passes or
//! denies, so NetworkPolicies still apply within a network. It comes after all other admin policies,
//! which can therefore make exceptions.
//!
//! Two further kinds apply to single addresses of containers with several networks. One closes the
//! address to the other networks. The other reopens the ports of a Service at the one address that it uses for all.

mod links;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use conf::cluster::policy::{
    ClusterPolicy, NamespaceSelection, PodSelection, PolicyAction, PolicyPeer, PolicyPort,
    PolicyRule, PolicyTier, PortRange,
};
use conf::cluster::{
    Change, LabelSelector, Labels, Object, ObjectKind, ObjectName, Operator, Protocol, Requirement,
    Service, TargetPort,
};

pub use self::links::Links;
use super::policies::protocol_of;
use crate::inputs::membership::{
    self, ADDRESS_IN, DEFAULT_NETWORK, FOR_SITE, HOST, ISOLATION, ISOLATION_PREFIX, Membership,
    NETWORK, SERVES,
};

/// The priorities, which follow those of declared policies.
#[derive(Debug, Clone, Copy)]
enum Priority {
    Exports = 1001,
    Links,
    External,
    Containers,
    Services,
    Addresses,
}

/// Derives the policies from the pods that come and go.
#[derive(Debug, Default)]
pub struct Isolation {
    /// The labels of each container, by its name and node.
    containers: BTreeMap<(ObjectName, Arc<str>), Labels>,
    services: BTreeMap<ObjectName, Arc<Service>>,
    links: Links,
    /// The names of the nodes at other sites.
    elsewhere: BTreeSet<Arc<str>>,
    /// By name.
    policies: BTreeMap<Arc<str>, Arc<ClusterPolicy>>,
}

impl Isolation {
    /// Appends the changes of the policies that `changes` cause.
    pub fn extend(&mut self, changes: &mut Vec<Change>) {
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
            } else if let Change::Set(Object::Service(service)) = change {
                self.services.insert(service.id.clone(), Arc::clone(service));
                is_affected = true;
            } else if let Change::Remove(key) = change
                && key.kind == ObjectKind::Service
            {
                is_affected |= self.services.remove(&key.id).is_some();
            }
        }
        if is_affected {
            changes.extend(self.update());
        }
    }

    /// Returns the changes of the policies that new `links` cause.
    pub fn set_links(&mut self, links: Links) -> Vec<Change> {
        if links == self.links {
            return Vec::new();
        }
        self.links = links;
        self.update()
    }

    /// Returns the changes of the policies that follow from these `nodes` being at other sites.
    pub fn set_elsewhere(&mut self, nodes: BTreeSet<Arc<str>>) -> Vec<Change> {
        if nodes == self.elsewhere {
            return Vec::new();
        }
        self.elsewhere = nodes;
        self.update()
    }

    /// Selects the containers at this site, unless all are.
    fn at_this_site(&self) -> Option<PodSelection> {
        let distant = self.containers.iter().filter(|((_, node), _)| self.elsewhere.contains(node));
        let hosts = BTreeSet::from_iter(distant.filter_map(|(_, labels)| labels.get(HOST)));
        let hosts = Box::from_iter(hosts.into_iter().cloned());
        (!hosts.is_empty()).then(|| pods([(HOST.to_owned(), Operator::NotIn(hosts))]))
    }

    fn update(&mut self) -> Vec<Change> {
        let wanted = BTreeMap::from_iter(
            self.wanted().into_iter().map(|policy| (Arc::clone(&policy.name), Arc::new(policy))),
        );
        let object = |policy| Object::ClusterPolicy(Arc::clone(policy));
        let unused = self.policies.values().filter(|policy| !wanted.contains_key(&policy.name));
        let mut changes = Vec::from_iter(unused.map(|policy| Change::Remove(object(policy).key())));
        let changed =
            wanted.values().filter(|policy| self.policies.get(&policy.name) != Some(policy));
        changes.extend(changed.map(|policy| Change::Set(object(policy))));
        self.policies = wanted;
        changes
    }

    fn wanted(&self) -> Vec<ClusterPolicy> {
        let groups =
            self.containers.values().filter_map(|labels| Some((labels.get(ISOLATION)?, labels)));
        let groups = BTreeMap::from_iter(groups);
        // Any policy slows down new connections, and the default network alone needs none.
        let is_default = |own: Membership| own.network == DEFAULT_NETWORK && !own.is_internal;
        if groups.values().flat_map(|labels| Membership::all(labels)).all(is_default) {
            return Vec::new();
        }
        let multihomed = Vec::from_iter(
            self.containers.iter().filter(|(_, labels)| networks(labels).count() > 1),
        );
        let shared =
            BTreeSet::from_iter(multihomed.iter().flat_map(|(_, labels)| networks(labels)));
        let services = self.services.values().filter(|service| {
            multihomed.iter().any(|((id, _), labels)| may_select(service, id, labels))
        });
        let confined = groups.iter().filter(|(_, labels)| is_confined(labels));
        let confined = Vec::from_iter(confined.map(|(digest, _)| Arc::clone(digest)));
        let external = self.services.values().filter(|service| {
            let mut all = self.containers.iter();
            service.is_external() && all.any(|((id, _), labels)| may_select(service, id, labels))
        });
        let site = self.at_this_site();
        let of_groups = groups
            .into_iter()
            .map(|(digest, labels)| policy(digest, labels, &confined, site.as_ref()));
        let mut policies = Vec::from_iter(of_groups);
        policies.extend(external.map(|service| external_policy(service, &confined)));
        policies.extend(services.map(|service| service_policy(service)));
        policies.extend(shared.into_iter().map(address_policy));
        policies.extend(self.links.policies(&self.services));
        policies
    }
}

fn networks(labels: &Labels) -> impl Iterator<Item = &str> {
    labels.iter().filter_map(|(key, _)| key.strip_prefix(NETWORK))
}

/// A Pod manifest may add the labels that a container lacks.
fn may_select(service: &Service, id: &ObjectName, labels: &Labels) -> bool {
    service.id.namespace == id.namespace
        && !service.selector.is_empty()
        && !service.ports.is_empty()
        && service
            .selector
            .iter()
            .all(|(key, value)| labels.get(key).is_none_or(|own| own == value))
}

fn target_ports(service: &Service) -> Box<[PolicyPort]> {
    let ports = service.ports.iter().map(|port| match &port.target {
        TargetPort::Number(number) => PolicyPort::Numbers {
            protocol: port.protocol,
            ports: PortRange { first: *number, last: *number },
        },
        TargetPort::Name(name) => {
            PolicyPort::Named { protocol: Some(port.protocol), name: Arc::clone(name) }
        }
    });
    ports.collect()
}

/// Selects those of a Service's pods that have `label`.
fn selected_by(service: &Service, label: &str) -> PodSelection {
    let mut subject = pods([(label.to_owned(), Operator::Exists)]);
    subject.namespaces = NamespaceSelection::Own(Arc::clone(&service.id.namespace));
    subject.pods.labels = service.selector.clone();
    subject
}

fn service_policy(service: &Service) -> ClusterPolicy {
    let ports = target_ports(service);
    let open = PolicyRule { ports, ..rule("target ports", PolicyAction::Pass, None) };
    let subject = selected_by(service, SERVES);
    admin_policy(&format!("service:{}", service.id), Priority::Services, subject, [open].into())
}

/// Opens a Service that other machines can reach to other networks, like a published port.
fn external_policy(service: &Service, confined: &[Arc<str>]) -> ClusterPolicy {
    let mut clients = vec![(ISOLATION.to_owned(), Operator::Exists)];
    if !confined.is_empty() {
        clients.push((ISOLATION.to_owned(), Operator::NotIn(confined.into())));
    }

    let ports = target_ports(service);
    let open =
        PolicyRule { ports, ..rule("target ports", PolicyAction::Pass, Some(pods(clients))) };
    let subject = selected_by(service, ISOLATION);
    admin_policy(&format!("external:{}", service.id), Priority::External, subject, [open].into())
}

fn address_policy(network: &str) -> ClusterPolicy {
    let closed =
        rule("address in another network", PolicyAction::Deny, Some(strangers(&[network])));
    let subject = pods([(ADDRESS_IN.to_owned(), Operator::In([network.into()].into()))]);
    admin_policy(network, Priority::Addresses, subject, [closed].into())
}

fn admin_policy(
    name: &str,
    priority: Priority,
    subject: PodSelection,
    ingress: Box<[PolicyRule]>,
) -> ClusterPolicy {
    ClusterPolicy {
        kind: ObjectKind::ClusterNetworkPolicy,
        name: format!("{ISOLATION_PREFIX}{name}").into(),
        tier: PolicyTier::Admin,
        priority: priority as u16,
        subject,
        ingress,
        egress: Box::default(),
        is_closed: false,
    }
}

/// Selects the containers that are in none of the `networks`.
fn strangers(networks: &[&str]) -> PodSelection {
    pods(outside(networks).chain([(ISOLATION.to_owned(), Operator::Exists)]))
}

fn outside(networks: &[&str]) -> impl Iterator<Item = (String, Operator)> {
    networks.iter().map(|network| (format!("{NETWORK}{network}"), Operator::DoesNotExist))
}

/// Whether all of a container's networks are internal.
fn is_confined(labels: &Labels) -> bool {
    Membership::all(labels).iter().all(|own| own.is_internal)
}

/// Closes the published ports to the containers of other networks that have one of these digests.
fn closed_to_confined(networks: &[&str], confined: &[Arc<str>]) -> Option<PolicyRule> {
    let digests = Operator::In(confined.iter().cloned().collect());
    let peers = pods(outside(networks).chain([(ISOLATION.to_owned(), digests)]));
    (!confined.is_empty())
        .then(|| rule("from an internal network", PolicyAction::Deny, Some(peers)))
}

fn policy(
    digest: &Arc<str>,
    labels: &Labels,
    confined: &[Arc<str>],
    site: Option<&PodSelection>,
) -> ClusterPolicy {
    let networks = Vec::from_iter(networks(labels));
    let for_all = opening("published ports", labels, "", None);
    let for_site = opening("ports published for this site", labels, FOR_SITE, site.cloned());
    let for_host = labels.get(HOST).and_then(|host| {
        let neighbors = pods([(HOST.to_owned(), Operator::In([Arc::clone(host)].into()))]);
        opening("ports published for this host", labels, host, Some(neighbors))
    });

    let open = Vec::from_iter(for_all.into_iter().chain(for_site).chain(for_host));
    let exception = open.first().and_then(|_| closed_to_confined(&networks, confined));
    let closed = rule("no common network", PolicyAction::Deny, Some(strangers(&networks)));
    let ingress = exception.into_iter().chain(open).chain([closed]);

    let only_pods = [
        rule("pods", PolicyAction::Pass, Some(pods([]))),
        rule("internal network", PolicyAction::Deny, None),
    ];
    let name = format!("{}:{digest:.8}", networks.join(","));
    let subject = pods([(ISOLATION.to_owned(), Operator::In([Arc::clone(digest)].into()))]);
    let mut policy = admin_policy(&name, Priority::Containers, subject, ingress.collect());
    if is_confined(labels) {
        policy.egress = only_pods.into();
    }
    policy
}

/// Derives a policy from labels, one `KEY=VALUE` per line. This is the entry point for fuzzing.
///
/// # Panics
/// If the policy would separate two containers that have these labels and a network.
pub fn check_container_labels(text: &str) {
    let labels: Labels = text.lines().filter_map(|line| line.split_once('=')).collect();
    let policy = policy(&"digest".into(), &labels, &[], None);
    let denials = policy.ingress.iter().filter(|rule| rule.action == PolicyAction::Deny);
    let mut peers = denials.flat_map(|rule| rule.peers.iter().flatten());
    let is_denied =
        peers.any(|peer| matches!(peer, PolicyPeer::Pods(it) if it.pods.selects(&labels)));
    assert!(!is_denied || Membership::all(&labels).is_empty());
}

/// Returns the rule that lets `peers` use the ports that are published for `host`, if there are any.
fn opening(
    name: &str,
    labels: &Labels,
    host: &str,
    peers: Option<PodSelection>,
) -> Option<PolicyRule> {
    let ports: Box<[_]> = published(labels, host).collect();
    (!ports.is_empty()).then(|| PolicyRule { ports, ..rule(name, PolicyAction::Pass, peers) })
}

fn published(labels: &Labels, host: &str) -> impl Iterator<Item = PolicyPort> {
    membership::published_ports(labels, host).filter_map(|(number, ports)| {
        let wanted = vswitch::service::Protocol::from_number(number)?;
        let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
        let protocol = all.into_iter().find(|protocol| protocol_of(*protocol) == wanted)?;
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
