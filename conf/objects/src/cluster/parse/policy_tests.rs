//! Table-driven tests for policy parsing and validation messages.

use super::*;
use crate::cluster::labels::{LabelSelector, Operator};
use crate::cluster::object::{ObjectName, Protocol};
use crate::cluster::policy::*;

/// Returns the errors in `text` as `line: field: reason`.
fn refused(text: &str) -> Vec<String> {
    let manifests = parse(text);
    let problems = manifests.refused.iter().flat_map(|refused| &refused.problems);
    problems.map(|problem| format!("{}: {problem}", problem.line)).collect()
}

fn accepted(text: &str) -> (Object, Vec<String>) {
    let manifests = parse(text);
    assert_eq!(refused(text), Vec::<String>::new(), "{text}");
    let [one] = &manifests.accepted[..] else { panic!("{manifests:?}") };
    (one.object.clone(), one.notes.iter().map(ToString::to_string).collect())
}

/// Builds a NetworkPolicy whose spec starts on line 4.
fn network(spec: &str) -> String {
    let lines: String = spec.lines().map(|line| format!("  {line}\n")).collect();
    format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p, namespace: a}},\n\n spec: {{\n{lines} }}}}\n"
    )
}

fn policy(spec: &str) -> NetworkPolicy {
    let (Object::NetworkPolicy(policy), _) = accepted(&network(spec)) else { panic!("{spec}") };
    (*policy).clone()
}

fn only_rule(rules: Option<&[PolicyRule]>) -> PolicyRule {
    let Some([rule]) = rules else { panic!("{rules:?}") };
    rule.clone()
}

/// Returns whether a policy applies to ingress and to egress.
fn directions(spec: &str) -> (bool, bool) {
    let policy = policy(spec);
    (policy.ingress.is_some(), policy.egress.is_some())
}

#[test]
fn policy_types_get_api_server_defaults() {
    for (spec, ingress, egress) in [
        // "policies that contain an egress section are assumed to affect egress, and all policies (whether or
        // not they contain an ingress section) are assumed to affect ingress"
        ("", true, false),
        ("podSelector: {}", true, false),
        ("ingress: [{}]", true, false),
        ("egress: [{}]", true, true),
        ("egress: [{}], ingress: []", true, true),
        // The API server checks the length, so an empty section does not count.
        ("egress: []", true, false),
        ("policyTypes: []", true, false),
        ("policyTypes: [], egress: [{}]", true, true),
        // "If you want to write an egress-only policy, you must explicitly specify policyTypes [ "Egress" ]"
        ("policyTypes: [Egress]", false, true),
        ("policyTypes: [Egress], egress: [{}]", false, true),
        ("policyTypes: [Ingress]", true, false),
        ("policyTypes: [Ingress], egress: [{}]", true, false),
        ("policyTypes: [Ingress, Egress]", true, true),
        ("policyTypes: [Ingress, Ingress]", true, false),
    ] {
        assert_eq!(directions(spec), (ingress, egress), "{spec}");
    }
    let bare = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p, namespace: a}\n";
    let (Object::NetworkPolicy(bare), _) = accepted(bare) else { panic!() };
    assert_eq!((bare.pods.clone(), bare.ingress.is_some()), (LabelSelector::default(), true));
}

#[test]
fn ineffective_rules_produce_warning() {
    let (_, notes) = accepted(&network("policyTypes: [Ingress], egress: [{}]"));
    assert_eq!(
        notes,
        ["spec.egress: has no effect: spec.policyTypes does not include this direction"]
    );
    let (_, notes) = accepted(&network("policyTypes: [Ingress], egress: []"));
    assert!(notes.is_empty(), "{notes:?}");
}

#[test]
fn empty_and_missing_fields_follow_api_semantics() {
    // No rule: isolated, nothing allowed. An empty rule: everything allowed.
    assert_eq!(policy("ingress: []").ingress.as_deref(), Some(&[][..]));
    assert_eq!(policy("").ingress.as_deref(), Some(&[][..]));
    for spec in ["ingress: [{}]", "ingress: [{from: [], ports: []}]", "ingress: [{from: null}]"] {
        let rule = only_rule(policy(spec).ingress.as_deref());
        assert_eq!((rule.peers, rule.ports.len()), (None, 0), "{spec}");
    }
    let pods = |spec: &str| {
        let rule = only_rule(policy(spec).ingress.as_deref());
        let Some([PolicyPeer::Pods(pods)]) = rule.peers.as_deref() else { panic!("{spec}") };
        pods.clone()
    };
    let everything = LabelSelector::default();
    // podSelector alone: the policy's own namespace. namespaceSelector alone: all pods there.
    let own = pods("ingress: [{from: [{podSelector: {}}]}]");
    assert_eq!(own.namespaces, NamespaceSelection::Own("a".into()));
    assert_eq!(own.pods, everything);
    let all = pods("ingress: [{from: [{namespaceSelector: {}}]}]");
    assert_eq!(all.namespaces, NamespaceSelection::Selected(everything.clone()));
    assert_eq!(all.pods, everything);
    // Both in one entry: both selectors must match.
    let both = pods(
        "ingress: [{from: [{namespaceSelector: {matchLabels: {x: y}}, podSelector: {matchLabels: {app: web}}}]}]",
    );
    let NamespaceSelection::Selected(namespaces) = &both.namespaces else { panic!() };
    assert_eq!(namespaces.labels.get("x").map(AsRef::as_ref), Some("y"));
    assert_eq!(both.pods.labels.get("app").map(AsRef::as_ref), Some("web"));
    // As two entries: either may match.
    let two = policy("ingress: [{from: [{namespaceSelector: {}}, {podSelector: {}}]}]");
    assert_eq!(only_rule(two.ingress.as_deref()).peers.map(|peers| peers.len()), Some(2));
}

#[test]
fn ports_in_every_form() {
    let ports = |ports: &str| {
        let policy = policy(&format!("egress: [{{ports: [{ports}]}}]"));
        only_rule(policy.egress.as_deref()).ports
    };
    let numbers =
        |protocol, first, last| PolicyPort::Numbers { protocol, ports: PortRange { first, last } };
    assert_eq!(*ports("{}"), [numbers(Protocol::Tcp, 0, 65_535)]);
    assert_eq!(*ports("{port: 80}"), [numbers(Protocol::Tcp, 80, 80)]);
    assert_eq!(*ports("{protocol: SCTP}"), [numbers(Protocol::Sctp, 0, 65_535)]);
    assert_eq!(
        *ports("{protocol: UDP, port: 80, endPort: 80}, {port: 1, endPort: 65535}"),
        [numbers(Protocol::Udp, 80, 80), numbers(Protocol::Tcp, 1, 65_535)]
    );
    assert_eq!(
        *ports("{protocol: UDP, port: dns}"),
        [PolicyPort::Named { protocol: Some(Protocol::Udp), name: "dns".into() }]
    );
}

#[test]
fn blocks_and_expressions() {
    let policy = policy(
        "podSelector: {matchLabels: {a: b}, matchExpressions: [{key: k, operator: In, values: [x, ''\
         ]}, {key: k, operator: NotIn, values: [y]}, {key: l, operator: Exists}, {key: m, operator: DoesNotExist, values: []}]},\n\
         ingress: [{from: [{ipBlock: {cidr: 10.0.0.7/8, except: [10.1.0.0/16, 10.1.0.0/16]}}, {ipBlock: {cidr: 'fd00::/8'}}]}]",
    );
    assert_eq!(policy.pods.expressions.len(), 4);
    assert_eq!(
        policy.pods.expressions[0].operator,
        Operator::In(Box::new(["x".into(), "".into()]))
    );
    let rule = only_rule(policy.ingress.as_deref());
    let Some([PolicyPeer::Block(v4), PolicyPeer::Block(v6)]) = rule.peers.as_deref() else {
        panic!("{rule:?}")
    };
    assert_eq!((v4.cidr.to_string().as_str(), v4.except.len()), ("10.0.0.0/8", 2));
    assert_eq!(v6.cidr.to_string(), "fd00::/8");
}

#[test]
fn rejects_invalid_network_policies() {
    let table: &[(&str, &[&str])] = &[
        (
            "policyTypes: [ingress]",
            &["4: spec.policyTypes[0]: Unsupported value: \"ingress\": supported values: \
                 Ingress, Egress"],
        ),
        (
            "policyTypes: [Ingress, Egress, Ingress]",
            &["4: spec.policyTypes: Too many: 3: must have at most 2 items"],
        ),
        ("ingres: [{}]", &["4: spec.ingres: unknown field; did you mean ingress?"]),
        ("ingress: [{to: [{podSelector: {}}]}]", &["4: spec.ingress[0].to: unknown field"]),
        (
            "ingress: [\n{from: [{}]}]",
            &["5: spec.ingress[0].from[0]: Required value: must specify podSelector, \
                 namespaceSelector or ipBlock"],
        ),
        (
            "ingress: [{from: [null]}]",
            &["4: spec.ingress[0].from[0]: Invalid type: got null, expected a map"],
        ),
        ("ingress: [null]", &["4: spec.ingress[0]: Invalid type: got null, expected a map"]),
        (
            "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}, podSelector: {}}]}]",
            &["4: spec.ingress[0].from[0].ipBlock: Forbidden: may not be combined with \
                 podSelector or namespaceSelector"],
        ),
        (
            "ingress: [{from: [{ipBlock: {}}]}]",
            &["4: spec.ingress[0].from[0].ipBlock.cidr: Required value"],
        ),
        (
            "ingress: [{from: [{ipBlock: {cidr: 10.0.0.1}}]}]",
            &["4: spec.ingress[0].from[0].ipBlock.cidr: Invalid value: \"10.0.0.1\": must be a \
                 valid CIDR, such as 192.0.2.0/24"],
        ),
        (
            "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/33}}]}]",
            &["4: spec.ingress[0].from[0].ipBlock.cidr: Invalid value: \"10.0.0.0/33\": must be \
                 a valid CIDR, such as 192.0.2.0/24"],
        ),
        (
            "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/255.0.0.0}}]}]",
            &["4: spec.ingress[0].from[0].ipBlock.cidr: Invalid value: \"10.0.0.0/255.0.0.0\": \
                 must be a valid CIDR, such as 192.0.2.0/24"],
        ),
        (
            "ingress: [{from: [{ipBlock: {cidr: '::ffff:10.0.0.0/104'}}]}]",
            &["4: spec.ingress[0].from[0].ipBlock.cidr: Invalid value: \"::ffff:10.0.0.0/104\": \
                 must not be an IPv4-mapped IPv6 address; use the IPv4 form"],
        ),
        (
            "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except:\n [10.0.0.0/8, 11.0.0.0/16, 'fd00::/16']}}]}]",
            &[
                "5: spec.ingress[0].from[0].ipBlock.except[0]: Invalid value: 10.0.0.0/8: must be \
                 a strict subset of cidr",
                "5: spec.ingress[0].from[0].ipBlock.except[1]: Invalid value: 11.0.0.0/16: must \
                 be a strict subset of cidr",
                "5: spec.ingress[0].from[0].ipBlock.except[2]: Invalid value: fd00::/16: must be \
                 a strict subset of cidr",
            ],
        ),
        (
            "egress: [{ports: [{protocol: ICMP}]}]",
            &["4: spec.egress[0].ports[0].protocol: Unsupported value: \"ICMP\": supported \
                 values: TCP, UDP, SCTP"],
        ),
        (
            "egress: [{ports: [{port: 0}]}]",
            &["4: spec.egress[0].ports[0].port: Invalid value: 0: must be between 1 and 65535, \
                 inclusive"],
        ),
        (
            "egress: [{ports: [{port: '80'}]}]",
            &["4: spec.egress[0].ports[0].port: Invalid value: \"80\": must be a port name: at \
                 most 15 lowercase alphanumeric characters or '-', with at least one letter and \
                 no leading, trailing or consecutive hyphens"],
        ),
        (
            "egress: [{ports: [{port: 80, endPort: 79}]}]",
            &["4: spec.egress[0].ports[0].endPort: Invalid value: 79: must be greater than or \
                 equal to port (80)"],
        ),
        (
            "egress: [{ports: [{port: 80, endPort: 65536}]}]",
            &["4: spec.egress[0].ports[0].endPort: Invalid value: 65536: must be between 1 and \
                 65535, inclusive"],
        ),
        (
            "egress: [{ports: [{endPort: 80}]}]",
            &["4: spec.egress[0].ports[0].endPort: Forbidden: may not be specified without port"],
        ),
        (
            "egress: [{ports: [{port: http, endPort: 80}]}]",
            &["4: spec.egress[0].ports[0].endPort: Forbidden: may not be specified for a named \
                 port"],
        ),
        (
            "podSelector: {matchExpressions: [{key: a, operator: in, values: [b]}]}",
            &["4: spec.podSelector.matchExpressions[0].operator: Unsupported value: \"in\": \
                 supported values: In, NotIn, Exists, DoesNotExist"],
        ),
        (
            "podSelector: {matchExpressions: [{key: a, operator: In}]}",
            &["4: spec.podSelector.matchExpressions[0].values: Required value: must be \
                 specified when operator is In or NotIn"],
        ),
        (
            "podSelector: {matchExpressions: [{key: a, operator: NotIn, values: []}]}",
            &["4: spec.podSelector.matchExpressions[0].values: Required value: must be \
                 specified when operator is In or NotIn"],
        ),
        (
            "podSelector: {matchExpressions: [{key: a, operator: Exists, values: [b]}]}",
            &["4: spec.podSelector.matchExpressions[0].values: Forbidden: may not be specified \
                 when operator is Exists or DoesNotExist"],
        ),
        (
            "podSelector: {matchExpressions: [{operator: Exists}]}",
            &["4: spec.podSelector.matchExpressions[0].key: Required value"],
        ),
        (
            "podSelector: {matchLabels: {a: b c}}",
            &["4: spec.podSelector.matchLabels[a]: Invalid value: \"b c\": must be a label \
                 value: at most 63 alphanumeric characters, '-', '_' or '.', starting and ending \
                 with an alphanumeric character"],
        ),
        ("podSelector: {app: web}", &["4: spec.podSelector.app: unknown field"]),
    ];
    for (spec, expected) in table {
        assert_eq!(refused(&network(spec)), *expected, "{spec}");
    }
}

/// Builds a cluster-scoped policy whose spec is on line 3.
fn cluster(kind: &str, version: &str, name: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: policy.networking.k8s.io/{version}, kind: {kind}, metadata: {{name: {name}}},\n\n spec: {{{spec}}}}}\n"
    )
}

fn newest(spec: &str) -> String {
    cluster("ClusterNetworkPolicy", "v1alpha2", "p", spec)
}

fn admin(spec: &str) -> String {
    cluster("AdminNetworkPolicy", "v1alpha1", "p", spec)
}

#[test]
fn parses_all_cluster_policy_kinds() {
    let spec = "tier: Baseline, priority: 7, subject: {namespaces: {}}, ingress: [{name: one, action: Pass, from: \
                [{namespaces: {}}, {pods: {namespaceSelector: {}, podSelector: {matchLabels: {a: b}}}}], protocols: \
                [{tcp: {destinationPort: {number: 80}}}, {udp: {destinationPort: {range: {start: 1, end: 9}}}}, \
                {destinationNamedPort: web}]}], egress: [{action: Deny, to: [{networks: [10.0.0.0/8, 'fd00::/8']}, {nodes: {}}]}]";
    let (Object::ClusterPolicy(policy), _) = accepted(&newest(spec)) else { panic!() };
    assert_eq!((policy.tier, policy.priority), (PolicyTier::Baseline, 7));
    let [rule] = &*policy.ingress else { panic!() };
    assert_eq!((rule.name.as_deref(), rule.action), (Some("one"), PolicyAction::Pass));
    assert_eq!(rule.peers.as_deref().map(<[_]>::len), Some(2));
    let ports = [
        PolicyPort::Numbers { protocol: Protocol::Tcp, ports: PortRange { first: 80, last: 80 } },
        PolicyPort::Numbers { protocol: Protocol::Udp, ports: PortRange { first: 1, last: 9 } },
        PolicyPort::Named { protocol: None, name: "web".into() },
    ];
    assert_eq!(*rule.ports, ports);
    let [rule] = &*policy.egress else { panic!() };
    let Some([PolicyPeer::Block(_), PolicyPeer::Block(_), PolicyPeer::Nodes(_)]) =
        rule.peers.as_deref()
    else {
        panic!("{rule:?}")
    };

    let spec = "priority: 1000, subject: {pods: {namespaceSelector: {}, podSelector: {}}}, ingress: [{action: Allow, from: \
                [{namespaces: {}}], ports: [{portNumber: {port: 80}}, {portRange: {protocol: SCTP, start: 1, end: 2}}, \
                {namedPort: web}]}]";
    let (Object::ClusterPolicy(policy), _) = accepted(&admin(spec)) else { panic!() };
    assert_eq!((policy.tier, policy.priority), (PolicyTier::Admin, 1000));
    assert_eq!(policy.ingress[0].action, PolicyAction::Accept);
    assert_eq!(policy.ingress[0].ports.len(), 3);

    let text = cluster(
        "BaselineAdminNetworkPolicy",
        "v1alpha1",
        "default",
        "subject: {namespaces: {}}, egress: [{action: Deny, to: [{namespaces: {}}]}]",
    );
    let (Object::ClusterPolicy(policy), _) = accepted(&text) else { panic!() };
    assert_eq!((policy.tier, policy.egress[0].action), (PolicyTier::Baseline, PolicyAction::Deny));
}

#[test]
fn rejects_invalid_cluster_policies() {
    let start = "tier: Admin, priority: 1, subject: {namespaces: {}}";
    let rule = |rule: &str| newest(&format!("{start}, egress: [{{{rule}}}]"));
    let old = |rule: &str| {
        admin(&format!("priority: 1, subject: {{namespaces: {{}}}}, ingress: [{{{rule}}}]"))
    };
    let to = "action: Accept, to: [{namespaces: {}}]";
    let from = "action: Allow, from: [{namespaces: {}}]";
    let table: Vec<(String, &[&str])> = vec![
        (newest("priority: 1, subject: {namespaces: {}}"), &["3: spec.tier: Required value"]),
        (
            newest("tier: Namespace, priority: 1, subject: {namespaces: {}}"),
            &["3: spec.tier: Unsupported value: \"Namespace\": supported values: Admin, \
                 Baseline"],
        ),
        (
            newest("tier: Admin, priority: 1001, subject: {namespaces: {}}"),
            &["3: spec.priority: Invalid value: 1001: must be between 0 and 1000, inclusive"],
        ),
        (newest("tier: Admin, priority: 1"), &["3: spec.subject: Required value"]),
        (
            newest("tier: Admin, priority: 1, subject: {}"),
            &["3: spec.subject: Invalid value: must set exactly one of namespaces, pods (found \
                 0)"],
        ),
        (
            newest(
                "tier: Admin, priority: 1, subject: {namespaces: {}, pods: {namespaceSelector: {}, podSelector: {}}}",
            ),
            &["3: spec.subject: Invalid value: must set exactly one of namespaces, pods (found \
                 2)"],
        ),
        (
            rule("action: Allow, to: [{namespaces: {}}]"),
            &["3: spec.egress[0].action: Unsupported value: \"Allow\": supported values: \
                 Accept, Deny, Pass"],
        ),
        (rule("action: Deny"), &["3: spec.egress[0].to: Required value"]),
        (
            rule("action: Deny, to: []"),
            &["3: spec.egress[0].to: Required value: must contain at least one peer"],
        ),
        (
            rule("action: Deny, to: [{}]"),
            &["3: spec.egress[0].to[0]: Invalid value: must set exactly one of namespaces, \
                 pods, nodes, networks, domainNames (found 0)"],
        ),
        (
            rule("action: Deny, to: [{domainNames: [example.org]}]"),
            &["3: spec.egress[0].to[0]: Forbidden: domainNames can only allow traffic; follow \
                 such a rule with one that denies the networks 0.0.0.0/0 and ::/0"],
        ),
        (
            rule("action: Accept, to: [{domainNames: [a.org, 'api-*.example.org']}]"),
            &["3: spec.egress[0].to[0].domainNames[1]: Invalid value: \"api-*.example.org\": may \
                 have '*' only as its whole first label, as in *.example.org"],
        ),
        (
            rule("action: Deny, to: [{networks: []}]"),
            &["3: spec.egress[0].to[0].networks: Required value: must contain at least one CIDR"],
        ),
        (
            rule(
                "action: Deny, to: [{networks: [10.0.0.0/8]}], protocols: [{destinationNamedPort: web}]",
            ),
            &["3: spec.egress[0].to[0]: Forbidden: networks and nodes may not be used with a \
                 named port"],
        ),
        (
            rule(&format!("{to}, protocols: []")),
            &["3: spec.egress[0].protocols: Invalid value: must not be empty; omit it to match \
                 all ports"],
        ),
        (
            rule(&format!("{to}, protocols: [{{}}]")),
            &["3: spec.egress[0].protocols[0]: Invalid value: must set exactly one of tcp, udp, \
                 sctp, destinationNamedPort (found 0)"],
        ),
        (
            rule(&format!("{to}, protocols: [{{tcp: {{}}}}]")),
            &["3: spec.egress[0].protocols[0].tcp.destinationPort: Required value"],
        ),
        (
            rule(&format!("{to}, protocols: [{{tcp: {{destinationPort: {{}}}}}}]")),
            &["3: spec.egress[0].protocols[0].tcp.destinationPort: Invalid value: must set \
                 exactly one of number, range (found 0)"],
        ),
        (
            rule(&format!(
                "{to}, protocols: [{{tcp: {{destinationPort: {{range: {{start: 2, end: 2}}}}}}}}]"
            )),
            &["3: spec.egress[0].protocols[0].tcp.destinationPort.range.end: Invalid value: 2: \
                 must be greater than start (2)"],
        ),
        (
            rule(&format!("{to}, name: {}", "x".repeat(101))),
            &["3: spec.egress[0].name: Invalid value: \
                 \"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx…\": must be no \
                 more than 100 characters"],
        ),
        (
            newest(&format!("{start}, ingress: [{{action: Deny, from: [{{nodes: {{}}}}]}}]")),
            &[
                "3: spec.ingress[0].from[0]: Invalid value: must set exactly one of namespaces, \
                 pods (found 0)",
                "3: spec.ingress[0].from[0].nodes: unknown field",
            ],
        ),
        (
            old("action: Accept, from: [{namespaces: {}}]"),
            &["3: spec.ingress[0].action: Unsupported value: \"Accept\": supported values: \
                 Allow, Deny, Pass"],
        ),
        (
            old(&format!("{from}, ports: [{{}}]")),
            &["3: spec.ingress[0].ports[0]: Invalid value: must set exactly one of portNumber, \
                 portRange, namedPort (found 0)"],
        ),
        (
            cluster("BaselineAdminNetworkPolicy", "v1alpha1", "other", "subject: {namespaces: {}}"),
            &["1: metadata.name: Invalid value: \"other\": must be \"default\": only one such \
                 policy may exist"],
        ),
        (
            cluster(
                "BaselineAdminNetworkPolicy",
                "v1alpha1",
                "default",
                "subject: {namespaces: {}}, ingress: [{action: Pass, from: [{namespaces: {}}]}]",
            ),
            &["3: spec.ingress[0].action: Unsupported value: \"Pass\": supported values: Allow, \
                 Deny"],
        ),
        (
            cluster("ClusterNetworkPolicy", "v1alpha1", "p", ""),
            &["1: apiVersion: unsupported version \"v1alpha1\" for ClusterNetworkPolicy; use \
                 policy.networking.k8s.io/v1alpha2"],
        ),
    ];
    for (text, expected) in table {
        assert_eq!(refused(&text), *expected, "{text}");
    }
}

/// Returns the fail-closed substitute for the single rejected object in `text`.
fn closed(text: &str) -> Option<Object> {
    let manifests = parse(text);
    let [one] = &manifests.refused[..] else { panic!("{text}: {manifests:?}") };
    let object = one.closed.as_ref().map(|closed| closed.object.clone());
    assert!(object.iter().all(Object::is_closed), "{object:?}");
    object
}

#[test]
fn rejected_network_policy_fails_closed() {
    let selected = r#"podSelector: {matchLabels: {app: "db"}},"#;
    for (spec, is_selected, ingress, egress) in [
        (format!("{selected} ingress: [{{form: []}}]"), true, true, false),
        (format!("{selected} ingress: 1, egress: [{{too: []}}]"), true, true, true),
        (format!("{selected} ingress: 1, egress: []"), true, true, false),
        (format!("{selected} policyTypes: [Egress], egress: [{{to: [{{}}]}}]"), true, false, true),
        (format!("{selected} policyTypes: [Ingress], ingres: []"), true, true, false),
        (format!("{selected} policyTypes: [Ingres]"), true, true, true),
        (format!("{selected} policyType: [Ingress]"), true, true, true),
        (
            "podSelector: {matchLabels: {app: 1}}, policyTypes: [Egress]".to_owned(),
            false,
            false,
            true,
        ),
        ("podSelector: {matchLabel: {app: a}}".to_owned(), false, true, false),
        ("podselector: {matchLabels: {app: a}}".to_owned(), false, true, true),
    ] {
        let Some(Object::NetworkPolicy(policy)) = closed(&network(&spec)) else { panic!("{spec}") };
        assert_eq!(policy.id, ObjectName::new("a", "p"));
        assert_eq!(policy.pods != LabelSelector::default(), is_selected, "{spec}");
        let directions = (policy.ingress.as_deref(), policy.egress.as_deref());
        assert_eq!(directions, (ingress.then_some(&[][..]), egress.then_some(&[][..])), "{spec}");
    }
}

#[test]
fn substitute_requires_identifiable_policy() {
    let text = |api_version: &str, meta: &str, spec: &str| {
        format!("{{{api_version} kind: NetworkPolicy, metadata: {{{meta}}}, {spec}}}")
    };
    let right = "apiVersion: networking.k8s.io/v1,";
    for (text, expected) in [
        (text("", "name: p, namespace: a", "spec: {}"), Some("a/p")),
        (text("apiVersion: networking.k8s.io/v2,", "name: p", "spec: {}"), Some("default/p")),
        (text(right, "name: A_b, namespace: a", "spec: {}"), Some("a/(line 1)")),
        (text(right, "namespace: a", "spec: {}"), Some("a/(line 1)")),
        (text(right, "name: p, namespace: a", "spec: 1"), Some("a/p")),
        (text(right, "name: p, namespace: a", "sepc: {}"), Some("a/p")),
        (text(right, "name: p", "spec: {}").replace("Policy", "Polciy"), Some("default/p")),
        (text("apiVersion: networking.k8s.oi/v1,", "name: p", "spec: {}"), Some("default/p")),
        (text(right, "name: p, namespace: A.", "spec: {}"), Some("a/p")),
        (text(right, "name: p, namspace: a", "spec: {}"), Some("a/p")),
        (
            "{apiVersion: v1, kind: Service, metadata: {name: p}, spec: {prots: []}}".to_owned(),
            None,
        ),
        ("kind: ]".to_owned(), None),
    ] {
        let found = closed(&text).map(|object| object.key().id.to_string());
        assert_eq!(found.as_deref(), expected, "{text}");
    }
}

#[test]
fn an_unreadable_namespace_isolates_the_selected_pods_everywhere() {
    for namespace in ["a_b", "1", "'${NAMESPACE}'", "'{{ shop }}'", "[a]"] {
        let text = format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p, namespace: {namespace}}}, \
             spec: {{podSelector: {{matchLabels: {{app: db}}}}, ingress: [{{}}]}}}}"
        );
        let Some(Object::ClusterPolicy(policy)) = closed(&text) else { panic!("{namespace}") };

        assert_eq!(policy.tier, PolicyTier::Baseline);
        assert_eq!(
            policy.subject.namespaces,
            NamespaceSelection::Selected(LabelSelector::default())
        );
        assert_ne!(policy.subject.pods, LabelSelector::default());
        assert!(
            matches!(&*policy.ingress, [rule] if rule.action == PolicyAction::Deny && rule.peers.is_none())
        );
        assert!(policy.egress.is_empty());
    }
}

#[test]
fn an_annotation_does_not_give_an_unparsable_policy_its_namespace() {
    for (lines, expected) in [
        ("  namespace: shop\n", "shop/p"),
        ("  namespace shop\n", "shop/p"),
        ("", "default/p"),
        ("  namespace: shop\n  labels: {namespace: ops}\n", "p (unknown namespace)"),
    ] {
        let text = format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata:\n  name: p\n  \
             annotations: {{note: Closes this namespace to everyone}}\n{lines}spec: {{\n"
        );
        assert_eq!(closed(&text).unwrap().key().id.to_string(), expected);
    }
}

#[test]
fn a_mistake_in_the_key_metadata_does_not_move_a_policy() {
    for key in ["metdata", "Metadata", "metadata:\nmetadata"] {
        let text = format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n{key}:\n  name: p\n  namespace: shop\n\
             spec: {{podSelector: {{}}}}\n"
        );
        assert_eq!(closed(&text).unwrap().key().id.to_string(), "shop/p", "{key}");
    }
}

#[test]
fn a_rejected_pod_keeps_its_addresses_under_policies() {
    let substitute = |rest: &str| {
        let text = format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: db, namespace: shop, labels: {{app: db, bad: 'a b'}}}}\n{rest}"
        );
        parse(&text).refused.remove(0).closed.map(|closed| closed.object)
    };
    let status = "status: {podIPs: [{ip: 10.244.1.50}]}\n";

    let Some(Object::Pod(pod)) = substitute(status) else { panic!("it has no substitute") };
    assert_eq!(pod.id.to_string(), "shop/db");
    assert_eq!(pod.labels.get("app").map(AsRef::as_ref), Some("db"));
    assert_eq!(*pod.addresses, [std::net::IpAddr::from([10, 244, 1, 50])]);
    assert_eq!(pod.ready, Some(false));

    assert_eq!(substitute("spec: {}\n"), None);
    assert_eq!(substitute(&format!("spec: {{hostNetwork: true}}\n{status}")), None);
}

#[test]
fn a_rejected_namespace_keeps_its_misplaced_labels() {
    for key in ["labels", "  lables"] {
        let text = format!(
            "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n{key}:\n    tier: secret\n"
        );
        let substitute = parse(&text).refused.remove(0).closed.unwrap();
        let Object::Namespace(namespace) = substitute.object else { panic!("{key}") };
        assert_eq!(namespace.labels.get("tier").map(AsRef::as_ref), Some("secret"), "{key}");
    }
}

#[test]
fn third_party_policies_are_ignored() {
    for (api_version, kind) in [
        ("crd.projectcalico.org/v1", "NetworkPolicy"),
        ("cilium.io/v2", "CiliumNetworkPolicy"),
        ("networking.k8s.io/v1", "IPAddress"),
    ] {
        let manifests = parse(&format!("{{apiVersion: {api_version}, kind: {kind}}}"));
        assert_eq!((manifests.refused.len(), manifests.ignored.len()), (0, 1), "{kind}");
    }
}

#[test]
fn rejected_cluster_policy_fails_closed_per_rule() {
    let policy = |spec: &str| {
        let text = format!(
            "{{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {{name: p}}, spec: {{{spec}}}}}"
        );
        let Some(Object::ClusterPolicy(policy)) = closed(&text) else { panic!("{spec}") };
        (*policy).clone()
    };
    let head = "tier: Baseline, priority: 7, subject: {namespaces: {matchLabels: {a: b}}},";
    let domains = r#"{domainNames: ["example.com"]}"#;
    let invalid = r#"{domainNames: ["example..com"]}"#;
    let pods = "{namespaces: {}}";
    let tcp = "{tcp: {destinationPort: {number: 80}}}";
    // Expected action, peer count (`None` matches all peers) and port count of the single rule.
    for (rule, action, peers, ports) in [
        (format!("action: Deny, to: [{domains}]"), PolicyAction::Deny, None, 0),
        (
            format!("action: Deny, to: [{pods}, {domains}], protocols: [{tcp}]"),
            PolicyAction::Deny,
            None,
            1,
        ),
        (format!("action: Accept, to: [{pods}, {invalid}]"), PolicyAction::Accept, Some(1), 0),
        (format!("action: Accept, to: [{invalid}]"), PolicyAction::Accept, Some(0), 0),
        (format!("action: Pass, to: [{domains}]"), PolicyAction::Deny, None, 0),
        (format!("action: Pass, to: [{domains}, {{newOnes: {{}}}}]"), PolicyAction::Deny, None, 0),
        (
            format!("action: Deny, to: [{pods}], protocols: [{tcp}, {{tcp: {{}}}}]"),
            PolicyAction::Deny,
            Some(1),
            0,
        ),
        (
            format!("action: Accept, to: [{pods}], protocols: [{tcp}, {{tcp: {{}}}}]"),
            PolicyAction::Accept,
            Some(1),
            1,
        ),
        (
            format!("action: Accept, to: [{pods}], protocols: [{{tcp: {{}}}}]"),
            PolicyAction::Accept,
            Some(0),
            0,
        ),
        (
            format!("action: Accept, to: [{pods}], protocol: [{tcp}]"),
            PolicyAction::Accept,
            Some(0),
            0,
        ),
        (format!("action: Allow, to: [{pods}]"), PolicyAction::Deny, Some(1), 0),
        ("action: Deny".to_owned(), PolicyAction::Deny, None, 0),
    ] {
        let found = policy(&format!("{head} egress: [{{{rule}}}]"));
        assert_eq!((found.tier, found.priority), (PolicyTier::Baseline, 7));
        assert!(found.ingress.is_empty());
        let [found] = &found.egress[..] else { panic!("{rule}") };
        assert_eq!(found.action, action, "{rule}");
        assert_eq!(found.peers.as_ref().map(|peers| peers.len()), peers, "{rule}");
        assert_eq!(found.ports.len(), ports, "{rule}");
    }
    // With an invalid subject, Deny rules apply to all pods and Accept rules to none.
    let accept_and_deny =
        format!("egress: [{{action: Accept, to: [{pods}]}}, {{action: Deny, to: [{pods}]}}]");
    let found =
        policy(&format!("tier: Baseline, priority: 7, subject: {{pods: {{}}}}, {accept_and_deny}"));
    let NamespaceSelection::Selected(namespaces) = &found.subject.namespaces else { panic!() };
    assert_eq!(
        (namespaces, &found.subject.pods),
        (&LabelSelector::default(), &LabelSelector::default())
    );
    let peers: Vec<_> =
        found.egress.iter().map(|rule| rule.peers.as_ref().unwrap().len()).collect();
    assert_eq!(peers, [0, 1]);
    // A missing rule list may be hidden under a misspelled field name.
    let found = policy(&format!("{head} {accept_and_deny}, ingres: []"));
    assert_eq!((found.ingress.len(), found.egress.len()), (1, 2));
    assert_eq!((found.ingress[0].action, &found.ingress[0].peers), (PolicyAction::Deny, &None));
}

#[test]
fn unknown_peer_type_fails_closed() {
    let text = r#"{"metadata":{"name":"p"},"spec":{"tier":"Admin","priority":1,"subject":{"namespaces":{}},
        "ingress":[{"action":"Deny","from":[{"newOnes":{}}]},{"action":"Accept","from":[{"newOnes":{}}]}]}}"#;
    let object: ApiObject = serde_json::from_str(text).unwrap();
    let refused = parse_api(ObjectKind::ClusterNetworkPolicy, &object).unwrap_err();
    let Some(Object::ClusterPolicy(policy)) = refused.closed.map(|closed| closed.object) else {
        panic!()
    };
    assert_eq!(policy.ingress[0].peers, None);
    assert_eq!(policy.ingress[1].peers, Some(Box::default()));
}
