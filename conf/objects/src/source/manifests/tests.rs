use super::*;
use crate::cluster::ServiceConfig;
use crate::cluster::parse::parse;

fn service(name: &str, spec: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{ports: [{{port: 80}}]{spec}}}\n---\n"
    )
}

struct Cluster {
    directory: Directory,
    state: ClusterState,
}

impl Cluster {
    fn new() -> Self {
        Self { directory: Directory::new(), state: ClusterState::default() }
    }

    fn set(&mut self, file: &str, text: &str) -> usize {
        let changes = self.directory.set_file(file, parse(text));
        self.apply(changes)
    }

    fn remove(&mut self, file: &str) -> usize {
        let changes = self.directory.remove_file(file);
        self.apply(changes)
    }

    fn apply(&mut self, changes: Vec<Change>) -> usize {
        let count = changes.len();
        self.state.apply(changes);
        count
    }

    fn accepted(&self) -> Vec<String> {
        let listing = self.directory.listing(&self.state);
        let counts = self.directory.counts(&self.state);
        assert_eq!(counts.accepted, listing.accepted.len());
        listing.accepted.iter().map(|a| format!("{}:{} {}", a.file, a.line, a.name)).collect()
    }

    fn refused(&self) -> Vec<String> {
        self.directory.listing(&self.state).refused.iter().map(ToString::to_string).collect()
    }
}

#[test]
fn only_differences_produce_changes() {
    let mut cluster = Cluster::new();
    let (a, b) = (service("a", ""), service("b", ""));
    assert_eq!(cluster.set("x.yaml", &format!("{a}{b}")), 2);
    assert_eq!(cluster.set("x.yaml", &format!("{a}{b}")), 0);
    assert_eq!(cluster.set("x.yaml", &format!("# moved\n{b}{a}")), 0);
    assert_eq!(cluster.accepted(), ["x.yaml:2 b", "x.yaml:7 a"]);
    let other = service("a", ", sessionAffinity: ClientIP");
    assert_eq!(cluster.set("x.yaml", &format!("{other}{b}")), 1);
    assert_eq!(cluster.set("x.yaml", &other), 1);
    assert_eq!(cluster.remove("x.yaml"), 1);
    assert_eq!(cluster.state.services().count(), 0);
}

#[test]
fn first_definition_wins_until_removed() {
    let mut cluster = Cluster::new();
    cluster.set("b.yaml", &service("web", ", clusterIP: 10.96.1.2"));
    cluster.set("a.yaml", &(service("web", ", clusterIP: 10.96.1.1") + &service("web", "")));
    let address = |cluster: &Cluster| {
        cluster.state.service("default", "web").unwrap().cluster_ips[0].to_string()
    };
    assert_eq!(address(&cluster), "10.96.1.1");
    assert_eq!(cluster.accepted(), ["a.yaml:1 web"]);
    assert_eq!(
        cluster.refused(),
        [
            "a.yaml:6: metadata.name: Duplicate value: already defined at a.yaml:1; remove \
                 one definition",
            "b.yaml:1: metadata.name: Duplicate value: already defined at a.yaml:1; remove \
                 one definition",
        ]
    );
    cluster.remove("a.yaml");
    assert_eq!(address(&cluster), "10.96.1.2");
    assert!(cluster.refused().is_empty());
}

#[test]
fn rejected_update_keeps_previous_version() {
    let mut cluster = Cluster::new();
    let (a, b) = (service("a", ""), service("b", ""));
    cluster.set("x.yaml", &format!("{a}{b}"));
    for _ in 0..2 {
        let broken = a.replace("port: 80", "prot: 80");
        assert_eq!(cluster.set("x.yaml", &format!("# again\n{broken}{b}")), 0);
        assert_eq!(cluster.accepted(), ["x.yaml:7 b", "x.yaml:1 a"]);
        assert_eq!(cluster.refused().len(), 2, "{:?}", cluster.refused());
        let notes = &cluster.directory.listing(&cluster.state).accepted[1].notes;
        assert_eq!(*notes, ["the new definition was rejected; the previous version stays active"]);
    }
    // A deleted object is removed even if another object in the file is rejected.
    assert_eq!(cluster.set("x.yaml", &a.replace("port: 80", "prot: 80")), 1);
    assert_eq!(cluster.accepted(), ["x.yaml:1 a"]);
    assert_eq!(cluster.set("x.yaml", ""), 1);
    assert!(cluster.accepted().is_empty());
    // An object that was never valid has no version to keep.
    cluster.set("x.yaml", &a.replace("port: 80", "prot: 80"));
    assert!(cluster.accepted().is_empty());
}

#[test]
fn syntax_error_keeps_previous_objects() {
    let mut cluster = Cluster::new();
    let (a, b) = (service("a", ""), service("b", ""));
    cluster.set("x.yaml", &format!("{a}{b}"));
    let other = service("a", ", sessionAffinity: ClientIP");
    assert_eq!(cluster.set("x.yaml", &format!("{other}{}", b.replace("80}]", "80}"))), 1);
    assert_eq!(cluster.accepted(), ["x.yaml:1 a", "x.yaml:6 b"]);
    assert_eq!(cluster.refused().len(), 1, "{:?}", cluster.refused());
    assert!(
        cluster.refused()[0].starts_with("x.yaml:9: invalid YAML: "),
        "{:?}",
        cluster.refused()
    );

    // An unreadable file is treated as unchanged.
    cluster.directory.set_unreadable("x.yaml", "Permission denied".into());
    assert_eq!(cluster.accepted(), ["x.yaml:1 a", "x.yaml:6 b"]);
    assert!(cluster.refused()[0].starts_with("x.yaml: Permission denied; weftd denies"));
    cluster.set("x.yaml", &a);
    assert!(cluster.refused().is_empty());
}

#[test]
fn typo_in_object_identity_keeps_previous_version() {
    let policy = |name: &str| {
        format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata:\n  name: {name}\nspec: {{podSelector: {{}}}}\n"
        )
    };
    let long = "long-".repeat(16) + "name";
    for (name, right, wrong) in [
        ("p", "kind: NetworkPolicy\n", ""),
        ("p", "kind: NetworkPolicy", "kind: []"),
        ("p", "kind: NetworkPolicy", "kind: NetworkPolcy"),
        ("p", "networking.k8s.io", "networking.k8s.oi"),
        ("p", "networking.k8s.io/v1", "networking.k8s.io/v2"),
        ("p", "apiVersion: networking.k8s.io/v1\n", ""),
        ("p", "name: p", "name: P"),
        ("p", "name: p", "name: p\n  namespace: Default"),
        ("p", "name: p", "name: p\n  namespace: a_b"),
        ("p", "name: p", "nmae: p"),
        ("p", "metadata:\n  name: p", "metadata: p"),
        (&long, "podSelector", "podSelektor"),
    ] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.set("x.yaml", &policy(name)), 1);
        for _ in 0..2 {
            assert_eq!(cluster.set("x.yaml", &policy(name).replace(right, wrong)), 0, "{wrong}");
            assert_eq!(cluster.accepted().len(), 1, "{wrong}");
        }
        assert_eq!(cluster.set("x.yaml", &policy("other")), 2, "{wrong}");
    }
    // An unrelated kind is not treated as a typo.
    let mut cluster = Cluster::new();
    cluster.set("x.yaml", &policy("p"));
    assert_eq!(cluster.set("x.yaml", &policy("p").replace("NetworkPolicy", "Ingress")), 1);
}

#[test]
fn a_never_valid_namespace_has_its_valid_labels() {
    let mut cluster = Cluster::new();
    let text = "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {zone: dmz, mesh: true}}}";
    cluster.set("x.yaml", text);

    let labels = &cluster.state.namespace("shop").unwrap().labels;
    assert_eq!(labels.get("zone").map(AsRef::as_ref), Some("dmz"));
    assert_eq!(cluster.refused().len(), 1, "{:?}", cluster.refused());
}

#[test]
fn a_namespace_that_cannot_be_parsed_or_identified_has_its_labels() {
    let valid = "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n  labels:\n    zone: dmz\n    team: a\n";
    let mistakes = [
        ("    team", "\tteam"),
        ("    team", "   team"),
        ("team: a", "team: \"a"),
        ("zone: dmz", "zone dmz"),
        ("labels:\n    zone: dmz\n    team: a", "labels: {zone: dmz, team: a"),
        ("  name: shop\n  labels:\n", "  labels:\n    name: other\n   name: shop\n"),
        ("kind: Namespace", "kind: Namespce"),
        ("apiVersion: v1\n", ""),
    ];

    for (right, wrong) in mistakes {
        let mut cluster = Cluster::new();
        cluster.set("x.yaml", &valid.replace(right, wrong));

        let labels = &cluster.state.namespace("shop").expect(wrong).labels;
        assert_eq!(labels.get("zone").map(AsRef::as_ref), Some("dmz"), "{wrong}");
        assert_eq!(cluster.refused().len(), 1, "{:?}", cluster.refused());
    }
}

#[test]
fn never_valid_policy_fails_closed() {
    let policy = |name: &str, spec: &str| {
        format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: {name}}}\nspec: {{podSelector: {{}}, {spec}}}\n---\n"
        )
    };
    let (right, wrong) = (policy("p", "ingress: [{}]"), policy("p", "ingres: [{}]"));
    let active = |cluster: &Cluster| {
        let policy = cluster.state.network_policy("default", "p")?;
        assert_eq!(policy.is_closed, policy.egress.is_some());
        Some(policy.is_closed)
    };
    let mut cluster = Cluster::new();
    for round in 0..2 {
        assert_eq!(cluster.set("x.yaml", &format!("# {round}\n{wrong}")), 1 - round);
        assert_eq!(active(&cluster), Some(true));
        assert!(cluster.accepted().is_empty());
        assert_eq!(
            cluster.refused(),
            [
                "x.yaml:5: spec.ingres: unknown field; did you mean ingress?",
                "x.yaml:2: this policy has no earlier valid version; until it is fixed, it \
                     denies all ingress and egress traffic for all pods in namespace default",
            ]
        );
        assert_eq!(cluster.directory.counts(&cluster.state).refused, 1);
    }
    let mut other = Cluster::new();
    other.set("x.yaml", "kind: ]");
    assert!(other.refused()[0].ends_with("; any policies in it are not enforced"));
    // A syntax error keeps the substitute active.
    assert_eq!(cluster.set("x.yaml", "kind: ]"), 0);
    assert_eq!(active(&cluster), Some(true));
    // A valid definition appears in another file, then in this one.
    assert_eq!(cluster.set("y.yaml", &right), 1);
    assert_eq!((active(&cluster), cluster.refused().len()), (Some(false), 1));
    assert_eq!(cluster.directory.counts(&cluster.state).refused, 1);
    assert_eq!(cluster.remove("y.yaml"), 1);
    assert_eq!(cluster.set("x.yaml", &right), 1);
    assert_eq!(active(&cluster), Some(false));
    // An earlier valid version is preferred to a substitute.
    assert_eq!(cluster.set("x.yaml", &wrong), 0);
    assert_eq!(active(&cluster), Some(false));
    // A second, invalid policy does not displace the valid one.
    assert_eq!(cluster.set("x.yaml", &(right + &policy("q", "ingres: []"))), 1);
    assert_eq!(active(&cluster), Some(false));
    assert!(cluster.state.network_policy("default", "q").unwrap().is_closed);
    assert_eq!(cluster.set("x.yaml", ""), 2);
}

#[test]
fn unparsable_policy_fails_closed_unless_it_has_an_earlier_version() {
    let policy = |name: &str| {
        format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n\
                 metadata: {{name: {name}}}\nspec: {{ingress: [{{}}]}}\n---\n"
        )
    };
    let broken = |name| policy(name).replace("]}", "}");
    let mut cluster = Cluster::new();
    cluster.set("x.yaml", &policy("old"));
    assert_eq!(cluster.set("x.yaml", &broken("old")), 0);
    assert_eq!(cluster.set("x.yaml", &(broken("old") + &broken("new"))), 1);
    assert!(!cluster.state.network_policy("default", "old").unwrap().is_closed);
    assert!(cluster.state.network_policy("default", "new").unwrap().is_closed);
    cluster.set("x.yaml", &(policy("old") + &policy("new")));
    assert_eq!(cluster.state.closed_policies(), 0);
}

#[test]
fn rejected_endpoints_keep_previous_version() {
    let text = "{apiVersion: v1, kind: Endpoints, metadata: {name: web}, \
                    subsets: [{addresses: [{ip: 192.0.2.7}], ports: [{port: 80}]}]}";
    let mut cluster = Cluster::new();
    assert_eq!(cluster.set("x.yaml", text), 1);
    assert_eq!(cluster.set("x.yaml", &text.replace("ip:", "pi:")), 0);
    assert_eq!(cluster.accepted(), ["x.yaml:1 web"]);
}

#[test]
fn new_definition_replaces_kept_version() {
    let mut cluster = Cluster::new();
    let address = |cluster: &Cluster| {
        cluster.state.service("default", "web").unwrap().cluster_ips[0].to_string()
    };
    let first = service("web", ", clusterIP: 10.96.1.1");
    cluster.set("a.yaml", &first);
    cluster.set("a.yaml", &first.replace("port: 80", "prot: 80"));
    assert_eq!(cluster.set("b.yaml", &service("web", ", clusterIP: 10.96.1.2")), 1);
    assert_eq!(address(&cluster), "10.96.1.2");
    assert_eq!(cluster.accepted(), ["b.yaml:1 web"]);
    assert_eq!(
        cluster.refused().len(),
        2,
        "expected only validation errors: {:?}",
        cluster.refused()
    );
    assert_eq!(cluster.remove("b.yaml"), 1);
    assert_eq!(address(&cluster), "10.96.1.1");
}

#[test]
fn conflicts_are_reported_at_field_line() {
    let mut cluster = Cluster::new();
    let text = "apiVersion: v1\nkind: Service\nmetadata: {name: NAME}\nspec:\n  ports: [{port: 80}]\n  clusterIP: IP\n---\n";
    let service =
        |name: &str, ip: &str| text.replace("NAME", name).replace("IP\n", &format!("{ip}\n"));
    cluster.set(
        "x.yaml",
        &(service("b", "10.96.0.9") + &service("a", "10.96.0.9") + &service("c", "192.0.2.1")),
    );
    assert_eq!(cluster.accepted(), ["x.yaml:8 a"]);
    assert_eq!(
        cluster.refused(),
        [
            "x.yaml:6: spec.clusterIP: address is already allocated to Service default/a; \
                 choose another or omit the field",
            "x.yaml:20: spec.clusterIP: address is not in the Service range 10.96.0.0/12; \
                 choose another or omit the field",
        ]
    );
    cluster.set("x.yaml", &service("b", "10.96.0.9"));
    assert!(cluster.refused().is_empty());
}

#[test]
fn exhausted_pool_produces_warning() {
    let config = ServiceConfig { node_ports: 30_000..=30_000, ..ServiceConfig::default() };
    let mut cluster = Cluster::new();
    cluster.state = ClusterState::new(config);
    cluster.set("x.yaml", &(service("a", ", type: NodePort") + &service("b", ", type: NodePort")));
    let listing = cluster.directory.listing(&cluster.state);
    assert_eq!(listing.accepted[0].notes, Vec::<String>::new());
    assert_eq!(
        listing.accepted[1].notes,
        ["spec.ports[0].nodePort: node port range 30000-30000 is full; extend [services] \
                 node_ports"]
    );
}

#[test]
fn an_invalid_egress_address_keeps_its_previous_version_and_a_duplicate_is_rejected() {
    let set = |cluster: &mut Cluster, file: &str, address: &str| {
        let text = format!(
            "{{apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {{name: a}}, \
             spec: {{addresses: [{address}], namespaceSelector: {{}}}}}}"
        );
        cluster.set(file, &text);
        let all = cluster.state.egress_addresses().iter();
        Vec::from_iter(all.map(|object| format!("{:?}", object.addresses)))
    };
    let mut cluster = Cluster::new();

    assert_eq!(set(&mut cluster, "a.yaml", "wrong"), ["[]"]);
    assert_eq!(cluster.accepted(), Vec::<String>::new());
    for edit in ["192.0.2.1", "wrong", "{{"] {
        assert_eq!(set(&mut cluster, "a.yaml", edit), ["[192.0.2.1]"], "{edit}");
    }

    assert_eq!(set(&mut cluster, "a.yaml", "192.0.2.2"), ["[192.0.2.2]"]);
    assert_eq!(set(&mut cluster, "b.yaml", "192.0.2.3"), ["[192.0.2.2]"]);
    let refused = cluster.directory.refused(&cluster.state);
    assert!(refused[0].to_string().starts_with("b.yaml:1: metadata.name: Duplicate value"));

    cluster.remove("a.yaml");
    assert_eq!(set(&mut cluster, "b.yaml", "192.0.2.3"), ["[192.0.2.3]"]);
}
