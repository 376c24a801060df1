//! Tests of incremental policy compilation: what is rebuilt and what is reused.

use conf::cluster::parse::parse;
use conf::cluster::{Authority, Change, ClusterState, Labels, ObjectName, PodFact, ServiceConfig};
use conf::source::Directory;
use vswitch::policy::Traffic;

use super::*;

struct Node {
    directory: Directory,
    state: ClusterState,
    tables: PolicyTables,
}

impl Node {
    fn new() -> Self {
        let mode = Mode { enforcement: Enforcement::On, ..Mode::default() };
        Self {
            directory: Directory::new(),
            state: ClusterState::default(),
            tables: PolicyTables::new(Scope::All, mode),
        }
    }

    fn set(&mut self, file: &str, text: &str) {
        let changes = self.directory.set_file(file, parse(text));
        let refused = self.directory.listing(&self.state).refused;
        assert!(refused.is_empty(), "{refused:?}");
        let delta = self.state.apply(changes);
        self.tables.update(&self.state, &delta);
    }

    fn remove(&mut self, file: &str) {
        let changes = self.directory.remove_file(file);
        let delta = self.state.apply(changes);
        self.tables.update(&self.state, &delta);
    }

    fn subject(&self, address: &str) -> Arc<Subject> {
        Arc::clone(self.tables.table().subject(address.parse().unwrap()).unwrap())
    }
}

fn pod(name: &str, address: &str, ports: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\nspec: {{containers: [{{ports: \
         [{ports}]}}]}}\nstatus: {{podIP: {address}}}\n---\n"
    )
}

fn policy(name: &str, spec: &str) -> String {
    format!(
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n---\n"
    )
}

#[test]
fn pods_with_same_policies_share_rules() {
    let mut node = Node::new();
    node.set("pods", &(pod("a", "10.0.0.1", "") + &pod("b", "10.0.0.2", "")));
    node.set("policies", &policy("p", "ingress: [{ports: [{port: 80}]}]"));
    let (a, b) = (node.subject("10.0.0.1"), node.subject("10.0.0.2"));
    assert!(Arc::ptr_eq(a.ingress.as_ref().unwrap(), b.ingress.as_ref().unwrap()));
    assert!(a.egress.is_none());
    assert_eq!(node.tables.counts().rule_sets, 1);
    // With a named port, rules are shared only if it resolves to the same number.
    node.set("policies", &policy("p", "ingress: [{ports: [{port: http}]}]"));
    let port = |number: u16| format!("{{name: http, containerPort: {number}}}");
    node.set("pods", &(pod("a", "10.0.0.1", &port(80)) + &pod("b", "10.0.0.2", &port(81))));
    let (a, b) = (node.subject("10.0.0.1"), node.subject("10.0.0.2"));
    assert!(!Arc::ptr_eq(a.ingress.as_ref().unwrap(), b.ingress.as_ref().unwrap()));
}

/// An attached pod whose labels come from its Pod object.
fn attached(name: &str, address: &str) -> PodFact {
    PodFact {
        id: ObjectName::new("default", name),
        node: "n1".into(),
        addresses: [address.parse().unwrap()].into(),
        labels: Labels::default(),
        host_network: false,
        since_ms: 0,
    }
}

#[test]
fn unknown_pod_does_not_inherit_previous_identity() {
    let mut node = Node::new();
    let config = ServiceConfig { authority: Authority::Kubernetes, ..ServiceConfig::default() };
    node.state = ClusterState::new(config);
    node.set("policies", &policy("p", "podSelector: {matchLabels: {app: a}}"));
    node.set("a", &pod("a", "10.0.0.1", ""));
    let address: IpAddr = "10.0.0.1".parse().unwrap();
    assert!(node.subject("10.0.0.1").ingress.is_some());
    // The deletion of `a` was never observed.
    let delta = node.state.apply([Change::SetPod(attached("b", "10.0.0.1"))]);
    node.tables.update(&node.state, &delta);
    assert!(node.tables.table().subject(address).is_none());
    node.set("b", &pod("b", "10.0.0.1", ""));
    assert!(node.subject("10.0.0.1").ingress.is_none(), "b owns the address");
    node.remove("b");
    assert!(node.tables.table().subject(address).is_none());
    let delta = node
        .state
        .apply([Change::RemovePod { id: ObjectName::new("default", "b"), node: "n1".into() }]);
    node.tables.update(&node.state, &delta);
    assert!(node.subject("10.0.0.1").ingress.is_some(), "a is the only remaining claimant");
}

/// A container without a pod name.
fn unnamed(node: &str, addresses: &[&str]) -> Change {
    Change::SetPod(PodFact {
        id: ObjectName::new("", "c1"),
        node: node.into(),
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        ..attached("", "10.0.0.1")
    })
}

#[test]
fn an_unnamed_pod_is_an_unlabelled_one_in_default_until_a_pod_lists_an_address() {
    for authority in [Authority::Weft, Authority::Kubernetes] {
        let mut node = Node::new();
        node.state = ClusterState::new(ServiceConfig { authority, ..ServiceConfig::default() });
        let unlabelled = "podSelector: {matchExpressions: [{key: app, operator: DoesNotExist}]}";
        node.set("policies", &policy("p", unlabelled));

        let pods = [unnamed("n1", &["10.0.0.1", "fd00::1"]), unnamed("n2", &["10.0.1.1"])];
        let delta = node.state.apply(pods);
        node.tables.update(&node.state, &delta);
        assert_eq!(node.state.pods().count(), 0);
        assert_eq!(&*node.subject("10.0.1.1").name, "default/c1@n2");
        assert!(node.subject("fd00::1").ingress.is_some(), "{authority:?}");

        node.set("a", &pod("a", "10.0.0.1", ""));
        assert_eq!(&*node.subject("fd00::1").name, "default/a");
        node.remove("a");
        assert_eq!(&*node.subject("fd00::1").name, "default/c1@n1");

        let id = ObjectName::new("", "c1");
        let delta = node.state.apply([Change::RemovePod { id, node: "n1".into() }]);
        assert_eq!(node.tables.update(&node.state, &delta).len(), 1);
    }
}

#[test]
fn a_rule_for_nodes_covers_the_addresses_that_only_local_pods_reach() {
    let mut node = Node::new();
    let deny = "{apiVersion: policy.networking.k8s.io/v1alpha1, kind: AdminNetworkPolicy, \
        metadata: {name: a}, spec: {priority: 1, subject: {namespaces: {}}, \
        egress: [{action: Deny, to: [{nodes: {}}]}]}}";
    let host = "{apiVersion: v1, kind: Node, metadata: {name: n1}}";
    node.set("all", &format!("{}{deny}\n---\n{host}", pod("a", "10.0.0.1", "")));

    let bridge = IpAddr::from([172, 17, 0, 1]);
    let delta = node.state.set_local_addresses("n1", &[bridge].into());
    let table = node.tables.update(&node.state, &delta);

    let from = [10, 0, 0, 1].into();
    let question = vswitch::policy::Question {
        from,
        to: bridge,
        traffic: Traffic::Portless,
        is_own_node: true,
    };
    assert!(!vswitch::policy::evaluate(&table, &question).passes());
}

#[test]
fn kubernetes_pod_has_no_subject_without_its_object() {
    for (authority, has_subject) in [(Authority::Weft, true), (Authority::Kubernetes, false)] {
        let mut node = Node::new();
        node.state = ClusterState::new(ServiceConfig { authority, ..ServiceConfig::default() });
        let delta = node.state.apply([Change::SetPod(attached("a", "10.0.0.1"))]);
        node.tables.update(&node.state, &delta);
        node.set("policies", &policy("p", "podSelector: {matchLabels: {app: a}}"));
        let subject = |node: &Node| node.tables.table().subject([10, 0, 0, 1].into()).cloned();
        assert_eq!(subject(&node).is_some(), has_subject, "{authority:?}");
        node.set("pods", &pod("a", "10.0.0.1", ""));
        assert!(subject(&node).is_some_and(|subject| subject.ingress.is_some()), "{authority:?}");
    }
}

#[test]
fn only_changed_subjects_are_rebuilt() {
    let mut node = Node::new();
    node.set("pods", &(pod("a", "10.0.0.1", "") + &pod("b", "10.0.0.2", "")));
    node.set(
        "p",
        &policy(
            "p",
            "podSelector: {matchLabels: {app: a}}, ingress: [{from: [{podSelector: {}}]}]",
        ),
    );
    let generation = node.tables.table().generation();
    let (a, b) = (node.subject("10.0.0.1"), node.subject("10.0.0.2"));
    // Readiness and annotations do not affect the table.
    let ready = pod("b", "10.0.0.2", "")
        .replace("podIP", "conditions: [{type: Ready, status: 'False'}], podIP");
    node.set("pods", &(pod("a", "10.0.0.1", "") + &ready));
    assert_eq!(node.tables.table().generation(), generation);
    // Adding a pod does not rebuild other pods' subjects.
    node.set("more", &pod("c", "10.0.0.3", ""));
    assert_ne!(node.tables.table().generation(), generation);
    assert!(
        Arc::ptr_eq(&a, &node.subject("10.0.0.1")) && Arc::ptr_eq(&b, &node.subject("10.0.0.2"))
    );
    // Removing a policy releases its rules and selectors.
    node.remove("p");
    assert!(!node.subject("10.0.0.1").is_judged());
    assert_eq!(node.tables.counts().selectors, 0);
    node.remove("more");
    node.remove("pods");
    assert!(node.tables.table().is_empty() && node.tables.table().policies().is_empty());
}

#[test]
fn unchanged_rules_keep_their_counters() {
    let mut node = Node::new();
    node.set("pods", &pod("a", "10.0.0.1", ""));
    node.set("p", &policy("p", "ingress: [{ports: [{port: 80}]}, {ports: [{port: 81}]}]"));
    let names = |node: &Node| {
        let policies = node.tables.table().policies();
        let [policy] = policies[..] else { panic!("{policies:?}") };
        (Arc::clone(&policy.name), policy.rules.clone())
    };
    let before = names(&node);
    node.set("p", &policy("p", "ingress: [{ports: [{port: 80}]}, {ports: [{port: 82}]}]"));
    let after = names(&node);
    assert!(Arc::ptr_eq(&before.0, &after.0));
    assert!(Arc::ptr_eq(&before.1[0], &after.1[0]) && !Arc::ptr_eq(&before.1[1], &after.1[1]));
}

#[test]
fn address_conflict_is_won_by_first_name() {
    let mut node = Node::new();
    node.set("b", &pod("b", "10.0.0.1", ""));
    assert_eq!(&*node.subject("10.0.0.1").name, "default/b");
    node.set("a", &pod("a", "10.0.0.1", ""));
    assert_eq!(&*node.subject("10.0.0.1").name, "default/a");
    node.remove("a");
    assert_eq!(&*node.subject("10.0.0.1").name, "default/b");
}

#[test]
fn misses_report_peer_and_port_matches() {
    let mut node = Node::new();
    node.set("pods", &(pod("a", "10.0.0.1", "") + &pod("b", "10.0.0.2", "")));
    let peers = "from: [{podSelector: {matchLabels: {app: b}}}]";
    node.set(
        "p",
        &policy(
            "p",
            &format!(
                "podSelector: {{matchLabels: {{app: a}}}}, ingress: [{{{peers}, ports: [{{port: 80}}]}}, {{ports: [{{port: \
                 http}}]}}, {{from: [{{ipBlock: {{cidr: 192.0.2.0/24}}}}]}}]"
            ),
        ),
    );
    let id = ObjectName::new("default", "a");
    let traffic = Traffic::Port { protocol: vswitch::service::Protocol::Tcp, port: 81 };
    let misses = node.tables.misses(&id, Direction::Ingress, "10.0.0.2".parse().unwrap(), traffic);
    let seen: Vec<_> = misses.iter().map(|miss| (miss.rule, miss.peer, miss.port)).collect();
    assert_eq!(seen, [(0, true, false), (1, true, false), (2, false, true)]);
}

#[test]
fn a_linked_cluster_reaches_only_the_default_network_and_exported_ports() {
    use conf::cluster::ServiceExport;
    use vswitch::policy::{Question, evaluate};

    use crate::compile::isolation::{Isolation, Links};
    use crate::inputs::membership::{ISOLATION, NETWORK};

    let container = |(number, network, kind): (u8, &str, &str)| {
        let key = format!("{NETWORK}{network}");
        let labels = [(key.as_str(), kind), (ISOLATION, network), ("app", network)];
        Change::SetPod(PodFact {
            labels: labels.into_iter().collect(),
            ..attached(&format!("c{number}"), &format!("10.0.0.{number}"))
        })
    };
    let members = [(1, "weft", "member"), (2, "front", "member"), (3, "back", "internal")];
    let mut changes = Vec::from(members.map(container));

    let namespace = attached("c1", "10.0.0.1").id.namespace;
    let manifests = parse(&format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: {namespace}}}, \
         spec: {{selector: {{app: front}}, ports: [{{port: 81, targetPort: 80}}]}}}}"
    ));
    changes.extend(manifests.accepted.into_iter().map(|it| Change::Set(it.object)));

    let mut node = Node::new();
    let mut isolation = Isolation::default();
    isolation.extend(&mut changes);

    let mut open_with = |exports| {
        let ranges = vec!["241.0.0.0/16".parse().unwrap()];
        changes.extend(isolation.set_links(Links { ranges, exports: Arc::new(exports) }));
        let delta = node.state.apply(changes.drain(..));
        node.tables.update(&node.state, &delta);

        [(1, 22), (2, 80), (2, 22), (3, 80)].map(|(server, port)| {
            let from = IpAddr::from([241, 0, 0, 9]);
            let to = IpAddr::from([10, 0, 0, server]);
            let traffic = Traffic::Port { protocol: vswitch::service::Protocol::Tcp, port };
            let question = Question { from, to, traffic, is_own_node: false };
            evaluate(node.tables.table(), &question).passes()
        })
    };
    assert_eq!(open_with([].into()), [true, false, false, false]);

    let id = ObjectName::new(namespace, "web");
    let export = serde_json::json!({ "id": id, "labels": Labels::default(), "annotations": {} });
    let export: ServiceExport = serde_json::from_value(export).unwrap();
    assert_eq!(open_with([(id, export)].into()), [true, true, false, false]);
}

#[test]
fn a_port_on_a_lan_address_is_closed_to_the_other_networks_of_other_sites() {
    use vswitch::policy::{Question, evaluate};

    use crate::compile::isolation::Isolation;
    use crate::inputs::membership::{FOR_SITE, HOST, ISOLATION, NETWORK};

    let container = |(number, host, network): (u8, &str, &str)| {
        let key = format!("{NETWORK}{network}");
        let labels = [
            (key.as_str(), ""),
            (ISOLATION, network),
            (HOST, host),
            ("port.weft.io/6-80-80", FOR_SITE),
            ("port.weft.io/6-443-443", ""),
        ];
        Change::SetPod(PodFact {
            node: host.into(),
            labels: labels.into_iter().collect(),
            ..attached(&format!("c{number}"), &format!("10.0.0.{number}"))
        })
    };
    let members = [(1, "nas", "own"), (2, "pc", "other"), (3, "vps", "other"), (4, "vps", "own")];
    let mut changes = Vec::from(members.map(container));

    let mut isolation = Isolation::default();
    isolation.extend(&mut changes);
    changes.extend(isolation.set_elsewhere(["vps".into()].into()));

    let mut node = Node::new();
    let delta = node.state.apply(changes);
    node.tables.update(&node.state, &delta);

    let passing = |port| {
        [2, 3, 4].map(|client| {
            let [from, to] = [client, 1].map(|last| IpAddr::from([10, 0, 0, last]));
            let traffic = Traffic::Port { protocol: vswitch::service::Protocol::Tcp, port };
            let question = Question { from, to, traffic, is_own_node: false };
            evaluate(node.tables.table(), &question).passes()
        })
    };
    assert_eq!(passing(80), [true, false, true]);
    assert_eq!(passing(443), [true, true, true]);
}

#[test]
fn audit_mode_keeps_container_networks_apart() {
    use vswitch::policy::{Question, evaluate};

    use crate::inputs::membership::{ISOLATION, NETWORK};

    let mut node = Node::new();
    node.tables =
        PolicyTables::new(Scope::All, Mode { enforcement: Enforcement::Audit, ..Mode::default() });

    let container = |(number, network): (u8, &str)| {
        let key = format!("{NETWORK}{network}");
        let labels = [(key.as_str(), ""), (ISOLATION, network)].into_iter().collect();
        Change::SetPod(PodFact {
            labels,
            ..attached(&format!("c{number}"), &format!("10.0.0.{number}"))
        })
    };
    let mut changes = Vec::from([(1, "front"), (2, "front"), (3, "back")].map(container));
    crate::compile::isolation::Isolation::default().extend(&mut changes);
    let delta = node.state.apply(changes);
    node.tables.update(&node.state, &delta);

    let mut passing_with = |action: &str| {
        let policy = format!(
            "{{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {{name: a}}, spec: {{tier: Admin, \
             priority: 1, subject: {{namespaces: {{}}}}, ingress: [{{action: {action}, from: [{{namespaces: {{}}}}]}}]}}}}"
        );
        node.set("admin", &policy);
        [2, 3].map(|server| {
            let [from, to] = [1, server].map(|last| IpAddr::from([10, 0, 0, last]));
            let question = Question { from, to, traffic: Traffic::Portless, is_own_node: false };
            evaluate(node.tables.table(), &question).passes()
        })
    };
    assert_eq!(passing_with("Deny"), [true, false], "the declared rule is only audited");
    assert_eq!(passing_with("Pass"), [true, true], "it makes an exception");
}
