//! Compilation of one policy into switch rules.
//!
//! Named ports are resolved here. In an ingress rule, the name refers to the selected pod, so
//! resolution waits until that pod is known. In an egress rule, it refers to the destination: the
//! rule expands to one rule per port number in use, each limited to the peers that have that
//! number.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::policy::{
    ClusterPolicy, IpBlock, NamespaceSelection, NetworkPolicy, PodSelection, PolicyAction,
    PolicyPeer, PolicyPort, PolicyRule, PolicyTier,
};
use conf::cluster::{ClusterState, ObjectKey, ObjectKind, ObjectName};
use ipnetwork::IpNetwork;
use vswitch::policy::{
    Action, Block, Direction, Peers, Policy, PolicyName, PortMatch, Rule, RuleName, SelectorIx,
    Tier,
};
use vswitch::service::Protocol;

use super::pods::{Pods, owner};
use super::selectors::{NamedPort, Selector, Selectors};
use crate::compile::protocol::protocol_of;

/// A policy as declared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    Network(Arc<NetworkPolicy>),
    Cluster(Arc<ClusterPolicy>),
}

/// Priority, name, and kind.
pub(super) type Order = (u16, ObjectName, ObjectKind);

/// A compiled policy.
#[derive(Debug)]
pub(super) struct Compiled {
    /// A number unique to this compilation.
    pub(super) version: u64,
    pub(super) source: Source,
    /// The pods that the policy selects.
    pub(super) subject: PodSelection,
    /// The names of the policy and its rules.
    pub(super) policy: Arc<Policy>,
    /// `None` if the policy does not cover this direction.
    pub(super) ingress: Option<Vec<IngressRule>>,
    pub(super) egress: Option<Vec<Rule>>,
    /// The selectors used by its rules.
    pub(super) selectors: Vec<Selector>,
    /// The domain names in its egress rules, each with its selector.
    pub(super) domains: Vec<(Arc<str>, SelectorIx)>,
    /// The port names used by its egress rules.
    pub(super) port_names: BTreeSet<Arc<str>>,
    /// Whether the rules also depend on the addresses of pods with those ports.
    pub(super) needs_addresses: bool,
    /// Whether any rule has node peers.
    pub(super) needs_nodes: bool,
}

/// An ingress rule whose named ports are resolved per selected pod.
#[derive(Debug)]
pub(super) struct IngressRule {
    rule: Rule,
    names: Vec<PortName>,
}

/// A port name, optionally limited to one protocol.
type PortName = (Option<Protocol>, Arc<str>);

/// The context for compiling a policy.
#[derive(Debug)]
pub(super) struct Compiler<'c> {
    pub(super) state: &'c ClusterState,
    pub(super) pods: &'c Pods,
    pub(super) selectors: &'c mut Selectors,
    /// Collects the selectors created during compilation.
    pub(super) new_selectors: &'c mut Vec<Selector>,
}

impl Source {
    /// Looks up a policy by key.
    pub(super) fn find(state: &ClusterState, key: &ObjectKey) -> Option<Self> {
        let ObjectName { namespace, name } = &key.id;
        if key.kind == ObjectKind::NetworkPolicy {
            return state.network_policy(namespace, name).cloned().map(Self::Network);
        }
        state.cluster_policy(key.kind, name).cloned().map(Self::Cluster)
    }

    /// Returns the keys of all policies.
    pub(super) fn keys(state: &ClusterState) -> impl Iterator<Item = ObjectKey> {
        let network = state
            .network_policies()
            .map(|policy| ObjectKey { kind: ObjectKind::NetworkPolicy, id: policy.id.clone() });
        let cluster = state.cluster_policies().map(|policy| ObjectKey {
            kind: policy.kind,
            id: ObjectName::new("", Arc::clone(&policy.name)),
        });
        network.chain(cluster)
    }

    /// Returns the pods that the policy selects.
    pub(super) fn subject(&self) -> PodSelection {
        match self {
            Self::Network(policy) => PodSelection {
                namespaces: NamespaceSelection::Own(Arc::clone(&policy.id.namespace)),
                pods: policy.pods.clone(),
            },
            Self::Cluster(policy) => policy.subject.clone(),
        }
    }

    pub(super) fn tier(&self) -> Tier {
        match self {
            Self::Network(_) => Tier::Namespace,
            Self::Cluster(policy) => match policy.tier {
                PolicyTier::Admin => Tier::Admin,
                PolicyTier::Baseline => Tier::Baseline,
            },
        }
    }

    /// Returns the sort key within the tier. Ties in priority are broken by name, so all nodes
    /// agree.
    pub(super) fn order(&self) -> Order {
        match self {
            Self::Network(policy) => (0, policy.id.clone(), ObjectKind::NetworkPolicy),
            Self::Cluster(policy) => {
                (policy.priority, ObjectName::new("", Arc::clone(&policy.name)), policy.kind)
            }
        }
    }

    /// Returns the display name.
    pub(super) fn title(&self) -> String {
        match self {
            Self::Network(policy) => policy.id.to_string(),
            Self::Cluster(policy) => title(policy.kind, &policy.name),
        }
    }

    pub(super) fn rules(&self, direction: Direction) -> Option<&[PolicyRule]> {
        match (self, direction) {
            (Self::Network(policy), Direction::Ingress) => policy.ingress.as_deref(),
            (Self::Network(policy), Direction::Egress) => policy.egress.as_deref(),
            // A cluster-scoped policy without rules for a direction does not affect it.
            (Self::Cluster(policy), Direction::Ingress) => {
                Some(&*policy.ingress).filter(|rules| !rules.is_empty())
            }
            (Self::Cluster(policy), Direction::Egress) => {
                Some(&*policy.egress).filter(|rules| !rules.is_empty())
            }
        }
    }
}

/// A rule's name, peers and ports. `None` means that no port matches.
pub(super) type Parts<'c> = (&'c Arc<RuleName>, &'c Peers, Option<Vec<PortMatch>>);

impl Compiled {
    /// Whether the policy applies to `direction`.
    pub(super) fn covers(&self, direction: Direction) -> bool {
        match direction {
            Direction::Egress => self.egress.is_some(),
            Direction::Ingress => self.ingress.is_some(),
        }
    }

    /// Whether an ingress rule refers to this port by name.
    pub(super) fn references(&self, port: &NamedPort) -> bool {
        self.ingress.iter().flatten().any(|rule| rule.references(port))
    }

    /// Like [`Self::rules_for`], but returns [`Parts`] and keeps rules that match no port.
    pub(super) fn parts_for(&self, direction: Direction, ports: &[NamedPort]) -> Vec<Parts<'_>> {
        match direction {
            Direction::Egress => {
                let rules = self.egress.iter().flatten();
                rules.map(|rule| (&rule.name, &rule.peers, Some(rule.ports.clone()))).collect()
            }
            Direction::Ingress => {
                let rules = self.ingress.iter().flatten();
                let part = |rule: &'_ IngressRule| rule.for_pod(ports).map(|rule| rule.ports);
                rules.map(|rule| (&rule.rule.name, &rule.rule.peers, part(rule))).collect()
            }
        }
    }

    /// Returns the rules for a pod with these named ports.
    pub(super) fn rules_for(&self, direction: Direction, ports: &[NamedPort]) -> Vec<Rule> {
        match direction {
            Direction::Egress => self.egress.iter().flatten().cloned().collect(),
            Direction::Ingress => {
                self.ingress.iter().flatten().filter_map(|rule| rule.for_pod(ports)).collect()
            }
        }
    }
}

/// Returns the display name of a cluster-scoped policy. Kinds other than ClusterNetworkPolicy are
/// prefixed, as in `kubectl` output.
pub(super) fn title(kind: ObjectKind, name: &str) -> String {
    if kind == ObjectKind::ClusterNetworkPolicy {
        return name.to_owned();
    }
    format!("{}/{name}", kind.as_str().to_lowercase())
}

impl Compiler<'_> {
    /// Compiles a policy. Rules unchanged from `before` keep their name objects, and with them
    /// their counters.
    pub(super) fn compile(
        &mut self,
        source: Source,
        before: Option<&Compiled>,
        version: u64,
    ) -> Compiled {
        let name = match before {
            Some(before) if before.source.tier() == source.tier() => {
                Arc::clone(&before.policy.name)
            }
            Some(_) | None => PolicyName::new(source.tier(), &source.title()),
        };
        let mut compiled = Compiled {
            version,
            subject: source.subject(),
            policy: Arc::new(Policy { name: Arc::clone(&name), rules: Vec::new() }),
            ingress: None,
            egress: None,
            selectors: Vec::new(),
            domains: Vec::new(),
            port_names: BTreeSet::new(),
            needs_addresses: false,
            needs_nodes: false,
            source: source.clone(),
        };
        let mut names = Vec::new();
        if let Some(rules) = source.rules(Direction::Ingress) {
            let names_of = rule_names(&name, &source, before, Direction::Ingress, rules);
            let rules = names_of.iter().zip(rules);
            let made = rules.map(|(name, rule)| self.ingress(rule, name, &mut compiled));
            compiled.ingress = Some(made.collect::<Vec<_>>());
            names.extend(names_of);
        }
        if let Some(rules) = source.rules(Direction::Egress) {
            let names_of = rule_names(&name, &source, before, Direction::Egress, rules);
            let mut made = Vec::new();
            for (name, rule) in names_of.iter().zip(rules) {
                self.egress(rule, name, &mut compiled, &mut made);
            }
            compiled.egress = Some(made);
            names.extend(names_of);
        }
        compiled.policy = Arc::new(Policy { name, rules: names });
        compiled
    }

    fn ingress(
        &mut self,
        rule: &PolicyRule,
        name: &Arc<RuleName>,
        compiled: &mut Compiled,
    ) -> IngressRule {
        let peers = self.peers(rule, compiled);
        let (ports, names) = numbers_and_names(rule);
        let name = Arc::clone(name);
        let rule = Rule { name, action: action(rule.action), peers, ports };
        IngressRule { rule, names }
    }

    fn egress(
        &mut self,
        rule: &PolicyRule,
        name: &Arc<RuleName>,
        compiled: &mut Compiled,
        made: &mut Vec<Rule>,
    ) {
        let (ports, names) = numbers_and_names(rule);
        let action = action(rule.action);
        if !ports.is_empty() || names.is_empty() {
            let peers = self.peers(rule, compiled);
            made.push(Rule { name: Arc::clone(name), action, peers, ports });
        }
        for (protocol, port_name) in names {
            compiled.port_names.insert(Arc::clone(&port_name));
            for port in self.pods.numbers(&port_name, protocol) {
                let peers = self.peers_with(rule, &port, compiled);
                let ports = vec![port_match(&port)];
                made.push(Rule { name: Arc::clone(name), action, peers, ports });
            }
        }
    }

    /// Compiles a rule's peers.
    fn peers(&mut self, rule: &PolicyRule, compiled: &mut Compiled) -> Peers {
        let Some(peers) = &rule.peers else { return Peers::Everybody };
        let (mut selectors, mut blocks) = (Vec::new(), Vec::new());
        for peer in peers {
            match peer {
                PolicyPeer::Pods(pods) => {
                    let selector = self.selector(Some(pods), None, compiled);
                    let names = peer.domain_names().into_iter().flatten();
                    compiled.domains.extend(names.map(|name| (Arc::clone(name), selector)));
                    selectors.push(selector);
                    if rule.action == PolicyAction::Deny {
                        let ranges = self.state.cluster_set().denied_by(pods);
                        blocks.extend(ranges.into_iter().map(block_of));
                    }
                }
                PolicyPeer::Block(IpBlock { cidr, except }) => {
                    let clusters = self.state.cluster_set();
                    let excepted = except.iter().flat_map(|except| clusters.aliases_in(*except));
                    let excepted = excepted.filter(|alias| {
                        alias.prefix() > cidr.prefix() && cidr.contains(alias.ip())
                    });
                    let is_denial = rule.action == PolicyAction::Deny;
                    let except =
                        except.iter().copied().chain(excepted.filter(|_| !is_denial)).collect();
                    blocks.push(Block { cidr: *cidr, except });
                    blocks.extend(clusters.aliases_in(*cidr).filter(|_| is_denial).map(block_of));
                }
                PolicyPeer::Nodes(selector) => {
                    compiled.needs_nodes = true;
                    let addresses = self.state.addresses_of_nodes(selector);
                    blocks.extend(addresses.into_iter().map(|address| block_of(address.into())));
                }
            }
        }
        Peers::Some { selectors, blocks }
    }

    /// Compiles a rule's peers, limited to those that declare `port`.
    fn peers_with(
        &mut self,
        rule: &PolicyRule,
        port: &NamedPort,
        compiled: &mut Compiled,
    ) -> Peers {
        let Some(peers) = &rule.peers else {
            let selectors = vec![self.selector(None, Some(port), compiled)];
            return Peers::Some { selectors, blocks: Vec::new() };
        };
        let (mut selectors, mut blocks) = (Vec::new(), Vec::new());
        for peer in peers {
            let linked = match peer {
                _ if rule.action != PolicyAction::Deny => Vec::new(),
                PolicyPeer::Pods(pods) => self.state.cluster_set().denied_by(pods),
                PolicyPeer::Block(block) => {
                    self.state.cluster_set().aliases_in(block.cidr).collect()
                }
                PolicyPeer::Nodes(_) => Vec::new(),
            };
            if !linked.is_empty() {
                compiled.needs_addresses = true;
                let addresses = self.pods.addresses_with(port).map(|(_, address)| address);
                let denied =
                    addresses.filter(|address| linked.iter().any(|range| range.contains(*address)));
                blocks.extend(denied.map(|address| block_of(address.into())));
            }
            match peer {
                PolicyPeer::Pods(pods) => {
                    selectors.push(self.selector(Some(pods), Some(port), compiled));
                }
                PolicyPeer::Block(IpBlock { cidr, except }) => {
                    compiled.needs_addresses = true;
                    let is_in_block = |(id, address): &(ObjectName, IpAddr)| {
                        cidr.contains(*address)
                            && !except.iter().any(|except| except.contains(*address))
                            && owner(self.state, *address).is_some_and(|pod| pod.id == *id)
                    };
                    let addresses = self.pods.addresses_with(port).filter(is_in_block);
                    blocks.extend(addresses.map(|(_, address)| block_of(address.into())));
                }
                // Nodes have no named ports.
                PolicyPeer::Nodes(_) => {}
            }
        }
        Peers::Some { selectors, blocks }
    }

    fn selector(
        &mut self,
        pods: Option<&PodSelection>,
        port: Option<&NamedPort>,
        compiled: &mut Compiled,
    ) -> SelectorIx {
        let selector = Selector { pods: pods.cloned(), port: port.cloned() };
        let (ix, is_new) = self.selectors.acquire(&selector);
        if is_new {
            self.new_selectors.push(selector.clone());
        }
        compiled.selectors.push(selector);
        ix
    }
}

impl IngressRule {
    /// Resolves the rule for a pod. Returns `None` if the rule has only named ports and the pod has
    /// none of them.
    fn for_pod(&self, ports: &[NamedPort]) -> Option<Rule> {
        let mut rule = self.rule.clone();
        rule.ports.extend(ports.iter().filter(|port| self.references(port)).map(port_match));
        // An empty port list would match all ports.
        let matches_nothing = rule.ports.is_empty() && !self.names.is_empty();
        (!matches_nothing).then_some(rule)
    }

    fn references(&self, port: &NamedPort) -> bool {
        self.names.iter().any(|(protocol, name)| {
            *name == port.name && protocol.is_none_or(|protocol| protocol == port.protocol)
        })
    }
}

fn rule_names(
    name: &Arc<PolicyName>,
    source: &Source,
    before: Option<&Compiled>,
    direction: Direction,
    rules: &[PolicyRule],
) -> Vec<Arc<RuleName>> {
    let before = before.filter(|before| before.source.tier() == source.tier());
    let old_rules = before.and_then(|before| before.source.rules(direction)).unwrap_or_default();
    let old_name = |ix: usize, rule: &PolicyRule| {
        let before = before.filter(|_| old_rules.get(ix) == Some(rule))?;
        let names = before.policy.rules.iter();
        names.filter(|name| name.direction == direction).nth(ix).cloned()
    };
    let name_of = |(ix, rule)| {
        let number = u32::try_from(ix).unwrap_or(u32::MAX);
        old_name(ix, rule).unwrap_or_else(|| RuleName::new(Arc::clone(name), direction, number))
    };
    rules.iter().enumerate().map(name_of).collect()
}

/// Splits a rule's ports into numeric and named ones.
fn numbers_and_names(rule: &PolicyRule) -> (Vec<PortMatch>, Vec<PortName>) {
    let (mut numbers, mut names) = (Vec::new(), Vec::new());
    for port in &rule.ports {
        match port {
            PolicyPort::Numbers { protocol, ports } => {
                let protocol = protocol_of(*protocol);
                numbers.push(PortMatch { protocol, ports: ports.range() });
            }
            PolicyPort::Named { protocol, name } => {
                names.push((protocol.map(protocol_of), Arc::clone(name)));
            }
        }
    }
    (numbers, names)
}

fn port_match(port: &NamedPort) -> PortMatch {
    PortMatch { protocol: port.protocol, ports: port.number..=port.number }
}

fn block_of(cidr: IpNetwork) -> Block {
    Block { cidr, except: Vec::new() }
}

pub(super) fn action(action: PolicyAction) -> Action {
    match action {
        PolicyAction::Accept => Action::Accept,
        PolicyAction::Deny => Action::Deny,
        PolicyAction::Pass => Action::Pass,
    }
}
