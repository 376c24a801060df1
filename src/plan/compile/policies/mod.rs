//! Incremental compilation of the switch's policy table. No I/O.
//!
//! ```text
//!   policies ──► rules (rules.rs) ─────────────────────────────┐
//!      └──► selectors in use (selectors.rs) ◄── labels, ports ─┤
//!                                                              ▼
//!   pods ──► for each: which selectors, which policies ──► Subject ──► PolicyTable
//! ```
//!
//! The cost of an update is proportional to the change. A new pod is matched only against selectors
//! that can apply to its namespace, and no rule is recompiled for it. A changed policy is compiled
//! once; only the pods it selects get new rules, and only the pods matching a new selector get new
//! selector bits. Pods with the same policies share one rule set.

mod pods;
mod report;
mod rules;
mod selectors;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use conf::cluster::policy::{NamespaceSelection, PodSelection};
use conf::cluster::{ClusterState, Delta, Labels, ObjectKey, ObjectKind, ObjectName, linked};
use vswitch::policy::{
    Action, Direction, Enforcement, Isolation, PolicyTable, PolicyTableBuilder, Rule, RuleSet,
    RuleSetSpec, Subject, Tier,
};

pub(super) use self::pods::is_policy_subject;
pub(crate) use self::pods::owner;
use self::pods::{Pod, Pods};
pub use self::report::Miss;
use self::rules::{Compiled, Compiler, Order, Source};
use self::selectors::{NamedPort, Selector, Selectors, selects_namespace};
pub use super::protocol::protocol_of;
use crate::inputs::membership::ISOLATION_PREFIX;

/// The pods to compile rules for. Other pods are still known as peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Scope {
    /// All pods.
    #[default]
    All,
    /// Only these pods.
    Pods(BTreeSet<ObjectName>),
}

impl Scope {
    fn has(&self, id: &ObjectName) -> bool {
        match self {
            Self::All => true,
            Self::Pods(pods) => pods.contains(id),
        }
    }
}

/// The policy enforcement mode.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mode {
    /// The default for all namespaces.
    pub enforcement: Enforcement,
    /// Namespaces in audit mode, where denials are counted but not enforced.
    pub audited: BTreeSet<Arc<str>>,
}

/// Returns the configured policy enforcement mode.
pub(crate) fn policy_mode(config: &conf::PolicyConfig) -> Mode {
    let enforcement = if config.audit { Enforcement::Audit } else { Enforcement::On };
    Mode {
        enforcement,
        audited: config.audit_namespaces.iter().map(|name| name.as_str().into()).collect(),
    }
}

/// Builds each [`PolicyTable`] incrementally from the previous one.
#[derive(Debug)]
pub struct PolicyTables {
    scope: Scope,
    mode: Mode,
    table: PolicyTable,
    generation: u64,
    version: u64,
    pods: Pods,
    selectors: Selectors,
    policies: BTreeMap<ObjectKey, Compiled>,
    /// Cluster-scoped policies in evaluation order.
    ordered: BTreeMap<(Tier, Order), ObjectKey>,
    /// Shared rule sets, each alive while a pod uses it.
    rule_sets: BTreeMap<RuleSetKey, Weak<RuleSet>>,
    /// The size of `rule_sets` above which unused entries are removed.
    sweep_at: usize,
}

/// Identifies a pod's rule set for one direction by the policy versions and the named ports that
/// they reference.
type RuleSetKey = (Direction, Vec<u64>, Vec<NamedPort>);

/// Minimum number of rule sets before unused ones are removed.
const SWEEP_MIN: usize = 256;

/// The namespace and the label by which policies select the pods of CoreDNS.
const DNS_NAMESPACE: &str = "kube-system";
const DNS_LABEL: (&str, &str) = ("k8s-app", "kube-dns");

impl PolicyTables {
    /// Creates an empty table.
    pub fn new(scope: Scope, mode: Mode) -> Self {
        let table = PolicyTableBuilder::new(mode.enforcement).build(0);
        Self {
            scope,
            mode,
            table,
            generation: 0,
            version: 0,
            pods: Pods::default(),
            selectors: Selectors::default(),
            policies: BTreeMap::new(),
            ordered: BTreeMap::new(),
            rule_sets: BTreeMap::new(),
            sweep_at: SWEEP_MIN,
        }
    }

    /// Compiles a complete state with enforcement on, for one-off queries.
    pub fn of(state: &ClusterState, scope: Scope) -> Self {
        let mode = Mode { enforcement: Enforcement::On, ..Mode::default() };
        let mut tables = Self::new(scope, mode);
        tables.apply_all(state);
        tables
    }

    /// Applies all pods and policies in `state`.
    pub fn apply_all(&mut self, state: &ClusterState) -> Arc<PolicyTable> {
        let pods = state.pods_with_linked().chain(state.unnamed_pods());
        let delta = Delta {
            pods: pods.map(|view| view.id.clone()).collect(),
            policies: Source::keys(state).collect(),
            ..Delta::default()
        };
        self.update(state, &delta)
    }

    /// Returns the most recently built table.
    pub fn table(&self) -> &PolicyTable {
        &self.table
    }

    /// Returns the numbers of pods, policies, selectors and shared rule sets.
    pub fn counts(&self) -> PolicyCounts {
        let rule_sets = self.rule_sets.values().filter(|rules| rules.strong_count() > 0).count();
        PolicyCounts {
            pods: self.pods.len(),
            policies: self.policies.len(),
            selectors: self.selectors.len(),
            rule_sets,
        }
    }

    /// Returns the name of a policy that has domain names, if any has.
    pub fn with_domain_names(&self) -> Option<&str> {
        let mut policies = self.ordered.values().filter_map(|key| self.policies.get(key));
        Some(policies.find(|compiled| !compiled.domains.is_empty())?.policy.name.as_str())
    }

    /// Whether a policy could select a pod of `namespace`, whatever its labels.
    pub(super) fn may_select_in(&self, namespace: &Arc<str>) -> bool {
        !self.ordered.is_empty() || of_namespace(&self.policies, namespace).next().is_some()
    }

    /// Whether any policy has `nodes` as a peer.
    pub(crate) fn names_nodes(&self) -> bool {
        self.ordered
            .values()
            .filter_map(|key| self.policies.get(key))
            .any(|policy| policy.needs_nodes)
    }

    /// Applies `delta` and returns the new table. The generation stays the same if nothing changed.
    pub fn update(&mut self, state: &ClusterState, delta: &Delta) -> Arc<PolicyTable> {
        let mut builder = self.table.edit();
        let mut work = Work::default();
        self.apply_pods(state, delta, &mut work);
        self.apply_policies(state, delta, &mut work, &mut builder);
        self.find_selected(state, &mut work);
        let mut is_new = self.make_subjects(state, &mut work);
        is_new |= self.set_addresses(state, &work.addresses, &mut builder);
        is_new |= self.set_dns_selectors(state, &mut builder);
        is_new |= work.is_new;
        if is_new {
            self.generation += 1;
        }
        self.table = builder.build(self.generation);
        if self.rule_sets.len() > self.sweep_at {
            self.rule_sets.retain(|_, rules| rules.strong_count() > 0);
            self.sweep_at = (self.rule_sets.len() * 2).max(SWEEP_MIN);
        }
        Arc::new(self.table.clone())
    }

    fn apply_pods(&mut self, state: &ClusterState, delta: &Delta, work: &mut Work) {
        for id in &delta.pods {
            let view = state.pod(&id.namespace, &id.name).or_else(|| state.unnamed_pod(id));
            let unknown = self.pods.set_unknown(state, id, view.map(|view| &**view));
            work.pods_moved |= !unknown.is_empty();
            work.addresses.extend(unknown);
            let view = view.filter(|view| is_policy_subject(state, view));
            let mut pod = view.map(|view| Pod::of(view));
            let before = self.pods.get(id);
            let has_moved = before.map(|pod| (&pod.addresses, &pod.ports))
                != pod.as_ref().map(|pod| (&pod.addresses, &pod.ports));
            work.pods_moved |= has_moved;
            let same_labels = before.map(|pod| &pod.labels) == pod.as_ref().map(|pod| &pod.labels);
            if !has_moved && same_labels {
                continue;
            }
            work.addresses.extend(before.into_iter().flat_map(|pod| &pod.addresses));
            work.addresses.extend(pod.iter().flat_map(|pod| &pod.addresses));
            if let Some(pod) = &mut pod {
                pod.subject = before.and_then(|before| before.subject.clone());
                work.pods.insert(id.clone());
            }
            self.pods.set(id, pod, &mut work.port_names);
        }
        for namespace in &delta.namespaces {
            let pods = self.pods.of_namespace(namespace);
            let ids =
                pods.map(|(name, _)| ObjectName::new(Arc::clone(namespace), Arc::clone(name)));
            work.pods.extend(ids);
        }
    }

    fn apply_policies(
        &mut self,
        state: &ClusterState,
        delta: &Delta,
        work: &mut Work,
        builder: &mut PolicyTableBuilder,
    ) {
        let needs_recompile = |compiled: &Compiled| {
            (compiled.needs_nodes && !delta.nodes.is_empty())
                || (compiled.needs_addresses && work.pods_moved)
                || compiled.port_names.iter().any(|name| work.port_names.contains(name))
        };
        let stale = self.policies.iter().filter(|(_, compiled)| needs_recompile(compiled));
        let keys: BTreeSet<ObjectKey> =
            stale.map(|(key, _)| key.clone()).chain(delta.policies.iter().cloned()).collect();
        work.is_new |= !keys.is_empty();
        for key in keys {
            let before = self.policies.remove(&key);
            if let Some(before) = &before {
                self.ordered.remove(&(before.source.tier(), before.source.order()));
                work.subjects.push(before.subject.clone());
                builder.remove_policy(before.policy.name.tier(), before.policy.name.as_str());
            }
            if let Some(source) = Source::find(state, &key) {
                self.version += 1;
                let mut compiler = Compiler {
                    state,
                    pods: &self.pods,
                    selectors: &mut self.selectors,
                    new_selectors: &mut work.selectors,
                };
                let compiled = compiler.compile(source, before.as_ref(), self.version);
                let place = (compiled.source.tier(), compiled.source.order());
                if compiled.source.tier() != Tier::Namespace {
                    self.ordered.insert(place, key.clone());
                }
                work.subjects.push(compiled.subject.clone());
                builder.policy(Arc::clone(&compiled.policy));
                self.policies.insert(key, compiled);
            }
            // Release last, so that selectors used by both versions keep their index.
            for selector in before.iter().flat_map(|before| &before.selectors) {
                self.selectors.release(selector);
            }
        }
    }

    /// Finds the pods selected by changed policies or matched by new selectors.
    fn find_selected(&self, state: &ClusterState, work: &mut Work) {
        let new =
            work.selectors.iter().map(|Selector { pods, port }| (pods.as_ref(), port.as_ref()));
        let changed = work.subjects.iter().map(|pods| (Some(pods), None));
        let mut found = Vec::new();
        for (pods, port) in new.chain(changed) {
            let has_port =
                |pod: &Pod| port.is_none_or(|port| pod.ports.binary_search(port).is_ok());
            let is_selected =
                |pod: &Pod| pods.is_none_or(|pods| pod.is_selected_by(&pods.pods)) && has_port(pod);
            let mut take = |namespace: &Arc<str>| {
                let pods = self.pods.of_namespace(namespace).filter(|(_, pod)| is_selected(pod));
                found.extend(
                    pods.map(|(name, _)| ObjectName::new(Arc::clone(namespace), Arc::clone(name))),
                );
            };
            match pods.map(|pods| &pods.namespaces) {
                Some(NamespaceSelection::Own(own)) => take(own),
                None => self.pods.namespaces().for_each(take),
                Some(selected @ NamespaceSelection::Selected(_)) => {
                    let namespaces = self.pods.namespaces().filter(|namespace| {
                        selects_namespace(selected, namespace, &state.namespace_labels(namespace))
                    });
                    namespaces.for_each(take);
                }
            }
        }
        work.pods.extend(found);
    }

    /// Rebuilds the subjects of the affected pods. Returns whether any changed.
    fn make_subjects(&mut self, state: &ClusterState, work: &mut Work) -> bool {
        let ids: Vec<ObjectName> = std::mem::take(&mut work.pods).into_iter().collect();
        let mut is_new = false;
        for ids in ids.chunk_by(|one, other| one.namespace == other.namespace) {
            is_new |= self.make_of_namespace(state, ids, &mut work.addresses);
        }
        is_new
    }

    /// Rebuilds subjects within one namespace, adding the changed pods' addresses to `addresses`.
    fn make_of_namespace(
        &mut self,
        state: &ClusterState,
        ids: &[ObjectName],
        addresses: &mut BTreeSet<IpAddr>,
    ) -> bool {
        let Some(first) = ids.first() else { return false };
        let namespace = &first.namespace;
        let labels = state.namespace_labels(namespace);
        let candidates = self.selectors.of_namespace(namespace, &labels);
        // The pods of a linked cluster are only peers.
        let ordered = self.ordered.values().filter(|_| linked::cluster_of(namespace).is_none());
        let cluster = ordered.filter_map(|key| self.policies.get(key));
        let of_cluster = cluster
            .filter(|compiled| selects_namespace(&compiled.subject.namespaces, namespace, &labels));
        let own = of_namespace(&self.policies, namespace);
        let policies: Vec<&Compiled> = of_cluster.chain(own).collect();
        let audit = self.mode.audited.contains(namespace);
        let mut is_new = false;
        for id in ids {
            let Some(pod) = self.pods.get_mut(id) else { continue };
            let mut make = |labels: &Labels, before: Option<&Arc<Subject>>| {
                let selecting = policies.iter().copied();
                let selecting: Vec<&Compiled> =
                    selecting.filter(|compiled| compiled.subject.pods.selects(labels)).collect();
                let mut rules = |direction| {
                    let rules =
                        self.scope.has(id).then(|| rule_set(direction, &selecting, &pod.ports));
                    rules.flatten().map(|(key, make)| {
                        let known = self.rule_sets.get(&key).and_then(Weak::upgrade);
                        known.unwrap_or_else(|| {
                            let made = Arc::new(make());
                            self.rule_sets.insert(key, Arc::downgrade(&made));
                            made
                        })
                    })
                };
                let (egress, ingress) = (rules(Direction::Egress), rules(Direction::Ingress));
                let selectors = candidates.matched(labels, &pod.ports);
                if let Some(before) = before
                    && *before.selectors == selectors
                    && is_same(before.egress.as_ref(), egress.as_ref())
                    && is_same(before.ingress.as_ref(), ingress.as_ref())
                    && before.audit == audit
                {
                    return Arc::clone(before);
                }
                let name = match before {
                    Some(before) => Arc::clone(&before.name),
                    None => id.to_string().into(),
                };
                addresses.extend(&pod.addresses);
                is_new = true;
                Arc::new(Subject { name, selectors: Arc::new(selectors), egress, ingress, audit })
            };
            pod.subject = Some(make(&pod.labels, pod.subject.as_ref()));
            let by_address = pod
                .address_labels
                .iter()
                .map(|(address, labels)| (*address, make(labels, pod.by_address.get(address))));
            pod.by_address = by_address.collect();
        }
        is_new
    }

    /// Matches the selectors against a pod of CoreDNS. Returns whether the result has changed.
    fn set_dns_selectors(&self, state: &ClusterState, builder: &mut PolicyTableBuilder) -> bool {
        let namespace = Arc::from(DNS_NAMESPACE);
        let candidates =
            self.selectors.of_namespace(&namespace, &state.namespace_labels(&namespace));
        let selectors = candidates.matched(&Labels::from_iter([DNS_LABEL]), &[]);

        let is_new = selectors != *self.table.dns_selectors();
        builder.dns_selectors(selectors);
        is_new
    }

    /// Maps `addresses` to their current owners in the table. Returns whether any mapping changed.
    fn set_addresses(
        &self,
        state: &ClusterState,
        addresses: &BTreeSet<IpAddr>,
        builder: &mut PolicyTableBuilder,
    ) -> bool {
        let mut is_new = false;
        // A Pod that lists one address of an unnamed pod has all of them.
        let unnamed = addresses.iter().filter_map(|address| state.unnamed_pod_at(*address));
        for address in addresses.iter().chain(unnamed.flat_map(|view| &view.addresses)) {
            let id = owner(state, *address).map(|view| &view.id);
            let subject = id.and_then(|id| self.pods.get(id)?.subject_at(*address));
            if is_same(self.table.subject(*address), subject) {
                continue;
            }
            is_new = true;
            match subject {
                Some(subject) => builder.subject(*address, Arc::clone(subject)),
                None => builder.remove_subject(*address),
            };
        }
        is_new
    }
}

/// Size statistics of the policy table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PolicyCounts {
    /// Pods that policies can apply to.
    pub pods: usize,
    /// Policies.
    pub policies: usize,
    /// Distinct peer selectors.
    pub selectors: usize,
    /// Distinct rule sets in use.
    pub rule_sets: usize,
}

/// Pending work during an update.
#[derive(Debug, Default)]
struct Work {
    /// Pods whose subject may change.
    pods: BTreeSet<ObjectName>,
    /// Whether any pod's addresses or ports changed.
    pods_moved: bool,
    /// Port names whose set of numbers changed.
    port_names: BTreeSet<Arc<str>>,
    /// Newly created selectors.
    selectors: Vec<Selector>,
    /// The old and new pod selections of changed policies.
    subjects: Vec<PodSelection>,
    /// Addresses whose subject may change.
    addresses: BTreeSet<IpAddr>,
    /// Whether the table changed in a way that no subject reflects.
    is_new: bool,
}

/// The NetworkPolicies of a namespace, by name.
fn of_namespace<'p>(
    policies: &'p BTreeMap<ObjectKey, Compiled>,
    namespace: &Arc<str>,
) -> impl Iterator<Item = &'p Compiled> {
    let kind = ObjectKind::NetworkPolicy;
    let first = ObjectKey { kind, id: ObjectName::new(Arc::clone(namespace), "") };
    let namespace = Arc::clone(namespace);
    let is_in = move |key: &ObjectKey| key.kind == kind && key.id.namespace == namespace;
    policies.range(first..).take_while(move |(key, _)| is_in(key)).map(|(_, compiled)| compiled)
}

/// Returns the key and a constructor for a pod's rule set, or `None` if no policy covers
/// `direction`.
fn rule_set<'p>(
    direction: Direction,
    selecting: &'p [&'p Compiled],
    ports: &'p [NamedPort],
) -> Option<(RuleSetKey, impl FnOnce() -> RuleSet + 'p)> {
    let covering: Vec<&Compiled> =
        selecting.iter().copied().filter(|compiled| compiled.covers(direction)).collect();
    if covering.is_empty() {
        return None;
    }
    let versions = covering.iter().map(|compiled| compiled.version).collect();
    let referenced = ports.iter().filter(|port| {
        direction == Direction::Ingress && covering.iter().any(|compiled| compiled.references(port))
    });
    let key = (direction, versions, referenced.cloned().collect());
    Some((key, move || compile_rules(direction, &covering, ports)))
}

fn compile_rules(direction: Direction, covering: &[&Compiled], ports: &[NamedPort]) -> RuleSet {
    let mut spec = RuleSetSpec::default();
    for compiled in covering {
        let rules = compiled.rules_for(direction, ports);
        match compiled.source.tier() {
            Tier::Admin => spec.admin.extend(rules),
            Tier::Baseline => spec.baseline.extend(rules),
            Tier::Namespace => {
                let isolation = spec.namespace.get_or_insert_with(Isolation::default);
                isolation.policies.push(Arc::clone(&compiled.policy.name));
                isolation.rules.extend(rules);
            }
        }
    }

    let compile = |spec| {
        let domains = covering.iter().filter(|_| direction == Direction::Egress);
        let domains = domains.flat_map(|compiled| &compiled.domains);
        RuleSet::new(spec).with_domains(domains.map(|(name, selector)| (&**name, *selector)))
    };
    let Some(isolation) = network_isolation(&spec) else { return compile(spec) };

    let rules = compile(spec.clone()).with_unaudited(isolation);
    if direction == Direction::Ingress {
        return rules;
    }

    // As on a bridge, the containers of an internal network reach their host.
    spec.admin.retain(|rule| !isolates_networks(rule));
    rules.with_own_node(compile(spec))
}

fn isolates_networks(rule: &Rule) -> bool {
    rule.name.policy.as_str().starts_with(ISOLATION_PREFIX)
}

/// Returns the rules that keep container networks apart, with the admin rules that make exceptions.
fn network_isolation(spec: &RuleSetSpec) -> Option<RuleSet> {
    let admin =
        spec.admin.iter().filter(|rule| isolates_networks(rule) || rule.action != Action::Deny);

    let has_any = spec.admin.iter().any(isolates_networks);
    has_any.then(|| {
        RuleSet::new(RuleSetSpec { admin: admin.cloned().collect(), ..RuleSetSpec::default() })
    })
}

fn is_same<T>(one: Option<&Arc<T>>, other: Option<&Arc<T>>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => Arc::ptr_eq(one, other),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

#[cfg(test)]
mod tests;
