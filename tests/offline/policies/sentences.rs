//! Policy tests from manifests to verdicts: one case for each statement in the API documentation,
//! and random clusters compared with a reference evaluator.
//!
//! For 100 000 clusters: `WEFT_POLICY_SEEDS=100000 cargo test --release --test offline random_clusters -- --nocapture`

#![allow(clippy::unwrap_used, reason = "test code")]

use std::net::IpAddr;

use super::random::{Maker, PORTS, PROTOCOLS};
use super::reference::{Sent, World, addresses, node_addresses};
use conf::cluster::ClusterState;
use conf::cluster::parse::parse;
use conf::source::Directory;
use plan::compile::policies::{Mode, PolicyTables, Scope};
use plan::policy::is_own_node;
use serde_json::Value;
use vswitch::policy::{Enforcement, Question, Traffic, evaluate};
use vswitch::service::Protocol;

/// Number of random clusters, unless `WEFT_POLICY_SEEDS` is set.
const SEEDS: u64 = 150;

/// Number of changes applied to each cluster.
const CHANGES: usize = 3;

/// Number of queries against each cluster state.
const QUESTIONS: usize = 60;

/// The daemon's view of a cluster.
struct System {
    directory: Directory,
    state: ClusterState,
    tables: PolicyTables,
}

impl System {
    fn new() -> Self {
        let mode = Mode { enforcement: Enforcement::On, ..Mode::default() };
        Self {
            directory: Directory::new(),
            state: ClusterState::default(),
            tables: PolicyTables::new(Scope::All, mode),
        }
    }

    /// Loads the manifests of `world` and applies only what changed.
    fn load(&mut self, world: &World) {
        let text: Vec<String> = world.objects.iter().map(ToString::to_string).collect();
        let changes = self.directory.set_file("all.json", parse(&text.join("\n---\n")));
        let delta = self.state.apply(changes);
        self.tables.update(&self.state, &delta);
        let refused = self.directory.listing(&self.state).refused;
        let refused: Vec<String> = refused.iter().map(ToString::to_string).collect();
        assert!(refused.is_empty(), "{refused:#?} {text:#?}");
    }

    fn allows(&self, from: IpAddr, to: IpAddr, sent: Sent) -> bool {
        allows(&self.tables, &self.state, from, to, sent)
    }
}

fn allows(
    tables: &PolicyTables,
    state: &ClusterState,
    from: IpAddr,
    to: IpAddr,
    sent: Sent,
) -> bool {
    let protocol = |name| match name {
        "TCP" => Protocol::Tcp,
        "UDP" => Protocol::Udp,
        "SCTP" => Protocol::Sctp,
        other => panic!("{other}"),
    };
    let traffic = match sent {
        None => Traffic::Portless,
        Some((name, port)) => Traffic::Port { protocol: protocol(name), port },
    };
    let is_own_node = is_own_node(state, from, to);
    evaluate(tables.table(), &Question { from, to, traffic, is_own_node }).passes()
}

#[test]
fn random_clusters_match_the_reference() {
    let seeds = std::env::var("WEFT_POLICY_SEEDS").ok().and_then(|text| text.parse().ok());
    let first: u64 =
        std::env::var("WEFT_POLICY_FIRST").ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let seeds: u64 = seeds.unwrap_or(SEEDS);
    let (mut allowed, mut asked) = (0_u64, 0_u64);
    for seed in first..first + seeds {
        let mut maker = Maker::new(seed);
        let mut world = maker.world();
        let mut system = System::new();
        for change in 0..=CHANGES {
            system.load(&world);
            let fresh = PolicyTables::of(&system.state, Scope::All);
            let ends = ends(&world);
            for _ in 0..QUESTIONS {
                let from = maker.pick(&ends);
                let same_family: Vec<IpAddr> =
                    ends.iter().copied().filter(|to| to.is_ipv4() == from.is_ipv4()).collect();
                let to = maker.pick(&same_family);
                let sent = (!maker.one_in(8)).then(|| (maker.pick(&PROTOCOLS), maker.pick(&PORTS)));
                let expected = world.allows(from, to, sent);
                let place = || {
                    format!("seed {seed}, change {change}: {from} -> {to} {sent:?} in {world:#?}")
                };
                assert_eq!(system.allows(from, to, sent), expected, "{}", place());
                assert_eq!(
                    allows(&fresh, &system.state, from, to, sent),
                    expected,
                    "full rebuild: {}",
                    place()
                );
                allowed += u64::from(expected);
                asked += 1;
            }
            maker.change(&mut world);
        }
    }
    println!(
        "{seeds} clusters in {} states each, {asked} questions, {allowed} allowed, 0 differences",
        CHANGES + 1
    );
    // The comparison is only meaningful if both verdicts are common.
    assert!(allowed > asked / 10 && asked - allowed > asked / 10, "{allowed} of {asked}");
}

fn ends(world: &World) -> Vec<IpAddr> {
    let of = |object: &Value| match object["kind"].as_str().unwrap() {
        "Pod" => addresses(object),
        "Node" => node_addresses(object),
        _ => Vec::new(),
    };
    let outside = ["192.0.2.200", "10.0.0.200", "2001:db8:1::1"];
    let outside = outside.iter().map(|text| text.parse().unwrap());
    world.objects.iter().flat_map(of).chain(outside).collect()
}

/// The cluster used by the cases: two nodes and two namespaces with a few pods each.
const CLUSTER: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: a, labels: {team: blue}}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: b, labels: {team: green}}}
---
{apiVersion: v1, kind: Node, metadata: {name: n1, labels: {zone: east}}, status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: n2, labels: {zone: west}}, status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: a, labels: {app: web}}, spec: {nodeName: n1, containers: [{ports: [{name: http, containerPort: 80}]}]}, status: {podIPs: [{ip: 10.0.0.1}, {ip: 'fd00::1'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db, namespace: a, labels: {app: db}}, spec: {nodeName: n2, containers: [{ports: [{name: sql, containerPort: 5432}]}]}, status: {podIPs: [{ip: 10.0.0.2}, {ip: 'fd00::2'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: b, labels: {app: web}}, spec: {nodeName: n1, containers: [{ports: [{name: http, containerPort: 8080}]}]}, status: {podIPs: [{ip: 10.0.0.3}, {ip: 'fd00::3'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: api, namespace: b, labels: {app: api}}, spec: {nodeName: n2, containers: [{ports: [{name: http, containerPort: 80, protocol: UDP}]}]}, status: {podIPs: [{ip: 10.0.0.4}, {ip: 'fd00::4'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: host, namespace: b, labels: {app: web}}, spec: {nodeName: n2, hostNetwork: true, containers: []}, status: {podIPs: [{ip: 192.0.2.2}]}}
";

/// A NetworkPolicy in the namespace a.
fn policy(name: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: {name}, namespace: a}}, spec: {{{spec}}}}}\n---\n"
    )
}

/// A ClusterNetworkPolicy.
fn cluster(name: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {{name: {name}}}, spec: \
         {{{spec}}}}}\n---\n"
    )
}

/// Checks both evaluators against lines of the form `FROM TO WHAT yes|no`. `FROM` and `TO` are
/// addresses or `namespace/name` pods, with a `/6` suffix for IPv6. `WHAT` is, for example, `TCP80`
/// or `ICMP`.
fn expect(policies: &str, lines: &str) {
    let text = format!("{CLUSTER}---\n{policies}");
    let documents = text.split("---\n").filter(|document| !document.trim().is_empty());
    let objects = documents.map(|document| serde_saphyr::from_str::<Value>(document).unwrap());
    let world = World { objects: objects.collect() };
    let mut system = System::new();
    system.load(&world);
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let [from, to, what, answer] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let sent = match what {
            "ICMP" => None,
            what => PROTOCOLS.iter().find_map(|protocol| {
                Some((*protocol, what.strip_prefix(protocol)?.parse().unwrap()))
            }),
        };
        assert!(sent.is_some() || what == "ICMP", "{line}");
        let (from, to) = (end(&world, from), end(&world, to));
        let expected = answer == "yes";
        assert!(expected || answer == "no", "{line}");
        assert_eq!(world.allows(from, to, sent), expected, "the reference: {line}\n{policies}");
        assert_eq!(system.allows(from, to, sent), expected, "{line}\n{policies}");
    }
}

fn end(world: &World, text: &str) -> IpAddr {
    if let Ok(address) = text.parse() {
        return address;
    }
    let (text, family) = match text.strip_suffix("/6") {
        Some(text) => (text, 1),
        None => (text, 0),
    };
    let (namespace, name) = text.split_once('/').unwrap();
    let pod = world.objects.iter().find(|object| {
        object["kind"] == "Pod"
            && object["metadata"]["namespace"] == namespace
            && object["metadata"]["name"] == name
    });
    addresses(pod.unwrap_or_else(|| panic!("{text}")))[family]
}

#[test]
fn without_policies_everything_is_allowed() {
    expect("", "a/web b/web TCP80 yes\n203.0.113.9 a/web UDP1 yes\na/web 203.0.113.9 ICMP yes");
}

#[test]
fn an_empty_selector_matches_all_pods_of_the_policys_namespace_only() {
    // "An empty selector matches all pods in the policy's namespace."
    // "If this field is empty then this NetworkPolicy does not allow any traffic"
    expect(
        &policy("deny", "podSelector: {}"),
        "b/web a/web TCP80 no
         b/web a/db TCP80 no
         a/db a/web TCP80 no
         b/web a/web ICMP no
         b/web a/web SCTP80 no
         203.0.113.9 a/web TCP80 no
         b/web/6 a/web/6 TCP80 no
         a/web b/web TCP80 yes
         a/web 203.0.113.9 TCP80 yes
         b/api b/web TCP80 yes",
    );
}

#[test]
fn default_deny_of_egress() {
    expect(
        &policy("deny", "podSelector: {}, policyTypes: [Egress]"),
        "a/web b/web TCP80 no
         a/web a/db TCP80 no
         a/web 203.0.113.9 UDP53 no
         a/web b/web ICMP no
         b/web a/web TCP80 yes
         203.0.113.9 a/web TCP80 yes",
    );
}

#[test]
fn an_empty_rule_allows_everything_and_no_rule_nothing() {
    expect(
        &policy("all", "podSelector: {}, ingress: [{}]"),
        "b/web a/web TCP80 yes\n203.0.113.9 a/web ICMP yes",
    );
    expect(&policy("none", "podSelector: {}, ingress: []"), "b/web a/web TCP80 no");
    // "If this field is empty or missing, this rule matches all sources" and likewise all ports.
    expect(
        &policy("all", "podSelector: {}, ingress: [{from: [], ports: []}]"),
        "203.0.113.9 a/web ICMP yes",
    );
}

#[test]
fn an_empty_peer_selector_is_not_an_empty_list() {
    // An empty podSelector matches all pods in the policy's namespace, and an empty
    // namespaceSelector matches all pods. Neither matches external addresses.
    expect(
        &policy("own", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}]"),
        "a/db a/web TCP80 yes\nb/web a/web TCP80 no\n203.0.113.9 a/web TCP80 no",
    );
    expect(
        &policy("all", "podSelector: {}, ingress: [{from: [{namespaceSelector: {}}]}]"),
        "a/db a/web TCP80 yes\nb/web a/web TCP80 yes\n203.0.113.9 a/web TCP80 no\n192.0.2.2 a/web TCP80 no",
    );
}

#[test]
fn selectors_in_one_peer_are_anded_and_peers_are_ored() {
    let both =
        "namespaceSelector: {matchLabels: {team: green}}, podSelector: {matchLabels: {app: web}}";
    expect(
        &policy("and", &format!("podSelector: {{}}, ingress: [{{from: [{{{both}}}]}}]")),
        "b/web a/db TCP80 yes\nb/api a/db TCP80 no\na/web a/db TCP80 no",
    );
    let either = "{namespaceSelector: {matchLabels: {team: green}}}, {podSelector: {matchLabels: {app: web}}}";
    expect(
        &policy("or", &format!("podSelector: {{}}, ingress: [{{from: [{either}]}}]")),
        "b/web a/db TCP80 yes\nb/api a/db TCP80 yes\na/web a/db TCP80 yes\na/db a/web TCP80 no",
    );
}

#[test]
fn every_operator_of_match_expressions() {
    let with = |expression: &str| {
        policy(
            "p",
            &format!(
                "podSelector: {{}}, ingress: [{{from: [{{namespaceSelector: {{}}, podSelector: {{matchExpressions: \
                 [{{{expression}}}]}}}}]}}]"
            ),
        )
    };
    expect(
        &with("key: app, operator: In, values: [web, api]"),
        "b/web a/db TCP80 yes\nb/api a/db TCP80 yes\na/db a/web TCP80 no",
    );
    expect(
        &with("key: app, operator: NotIn, values: [web]"),
        "b/web a/db TCP80 no\nb/api a/db TCP80 yes\na/db a/web TCP80 yes",
    );
    // NotIn also matches objects without the label.
    expect(&with("key: none, operator: NotIn, values: [web]"), "b/web a/db TCP80 yes");
    expect(&with("key: app, operator: Exists"), "b/web a/db TCP80 yes");
    expect(&with("key: none, operator: Exists"), "b/web a/db TCP80 no");
    expect(&with("key: none, operator: DoesNotExist"), "b/web a/db TCP80 yes");
    expect(&with("key: app, operator: DoesNotExist"), "b/web a/db TCP80 no");
}

#[test]
fn a_namespace_can_be_selected_by_its_name() {
    let by_name = "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: b}}";
    expect(
        &policy("p", &format!("podSelector: {{}}, ingress: [{{from: [{{{by_name}}}]}}]")),
        "b/web a/db TCP80 yes\na/web a/db TCP80 no",
    );
}

#[test]
fn rules_and_policies_are_a_union() {
    // "the ingress rules for each are combined additively"
    expect(
        &(policy(
            "one",
            "podSelector: {matchLabels: {app: web}}, ingress: [{ports: [{port: 80}]}]",
        ) + &policy(
            "two",
            "podSelector: {}, ingress: [{ports: [{port: 81}]}, {ports: [{port: 82}]}]",
        ) + &policy("deny", "podSelector: {}")),
        "b/web a/web TCP80 yes
         b/web a/web TCP81 yes
         b/web a/web TCP82 yes
         b/web a/web TCP83 no
         b/web a/db TCP80 no
         b/web a/db TCP81 yes",
    );
}

#[test]
fn both_sides_have_to_allow() {
    expect(
        &(policy(
            "out",
            "podSelector: {matchLabels: {app: web}}, policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]",
        ) + &policy(
            "in",
            "podSelector: {matchLabels: {app: db}}, ingress: [{ports: [{port: 5432}]}]",
        )),
        "a/web a/db TCP5432 yes\na/web a/db TCP80 no\na/web b/web TCP5432 no\nb/web a/db TCP5432 yes",
    );
}

#[test]
fn a_pod_always_reaches_itself() {
    let deny = policy("deny", "podSelector: {}, policyTypes: [Ingress, Egress]");
    expect(&deny, "a/web a/web TCP80 yes\na/web/6 a/web/6 ICMP yes\na/web a/db TCP80 no");
}

#[test]
fn only_ingress_from_the_pods_own_node_is_always_allowed() {
    let deny = policy("deny", "podSelector: {}, policyTypes: [Ingress, Egress]");
    expect(
        &deny,
        "192.0.2.1 a/web TCP80 yes
         a/web 192.0.2.1 TCP80 no
         192.0.2.2 a/web TCP80 no
         a/web 192.0.2.2 TCP80 no
         192.0.2.2 a/db TCP80 yes",
    );
}

#[test]
fn host_network_pods_are_treated_as_their_node() {
    // No policy selects them, and as peers they are their node's addresses.
    let in_b = policy("deny", "podSelector: {}, policyTypes: [Ingress, Egress]")
        .replace("namespace: a", "namespace: b");
    expect(&in_b, "a/web b/host TCP80 yes\nb/host a/web TCP80 yes\na/web b/web TCP80 no");
    let web = "{namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}";
    expect(
        &policy("p", &format!("podSelector: {{}}, ingress: [{{from: [{web}]}}]")),
        "b/web a/web TCP80 yes\nb/host a/web TCP80 no",
    );
    expect(
        &policy("p", "podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.2/32}}]}]"),
        "b/host a/web TCP80 yes\nb/web a/web TCP80 no",
    );
}

#[test]
fn ip_block_matches_any_address_including_pods() {
    let block = |block: &str| {
        policy("p", &format!("podSelector: {{}}, ingress: [{{from: [{{ipBlock: {{{block}}}}}]}}]"))
    };
    expect(
        &block("cidr: 10.0.0.0/24, except: [10.0.0.4/32]"),
        "b/web a/web TCP80 yes\nb/api a/web TCP80 no\n203.0.113.9 a/web TCP80 no\nb/web/6 a/web/6 TCP80 no",
    );
    expect(
        &block("cidr: 0.0.0.0/0"),
        "b/web a/web TCP80 yes\n203.0.113.9 a/web ICMP yes\n192.0.2.2 a/web TCP80 yes\nb/web/6 a/web/6 TCP80 no",
    );
    expect(&block("cidr: '::/0'"), "b/web/6 a/web/6 TCP80 yes\nb/web a/web TCP80 no");
    expect(
        &policy(
            "p",
            "podSelector: {}, policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 203.0.113.0/24}}]}]",
        ),
        "a/web 203.0.113.9 TCP80 yes\na/web b/web TCP80 no\na/web 192.0.2.2 TCP80 no",
    );
}

#[test]
fn except_in_one_rule_does_not_override_another() {
    let except = "{from: [{ipBlock: {cidr: 10.0.0.0/24, except: [10.0.0.3/32]}}]}";
    let again = "{from: [{ipBlock: {cidr: 10.0.0.3/32}}]}";
    let of = |rules: &str| format!("podSelector: {{}}, ingress: [{rules}]");
    expect(&policy("p", &of(except)), "b/web a/web TCP80 no");
    expect(&policy("p", &of(&format!("{except}, {again}"))), "b/web a/web TCP80 yes");
    let two = policy("p", &of(except)) + &policy("q", &of(again));
    expect(&two, "b/web a/web TCP80 yes");
}

#[test]
fn ports_by_number_and_range_and_protocol() {
    let ports =
        |ports: &str| policy("p", &format!("podSelector: {{}}, ingress: [{{ports: [{ports}]}}]"));
    // "If not specified, this field defaults to TCP."
    expect(
        &ports("{port: 80}"),
        "b/web a/web TCP80 yes\nb/web a/web UDP80 no\nb/web a/web SCTP80 no",
    );
    // "If this field is not provided, this matches all port names and numbers."
    expect(
        &ports("{protocol: UDP}"),
        "b/web a/web UDP1 yes\nb/web a/web UDP65535 yes\nb/web a/web TCP1 no\nb/web a/web ICMP no",
    );
    // "the range of ports from port to endPort if set, inclusive"
    expect(
        &ports("{port: 80, endPort: 82}"),
        "b/web a/web TCP79 no\nb/web a/web TCP80 yes\nb/web a/web TCP82 yes\nb/web a/web TCP83 no",
    );
    expect(&ports("{port: 1, endPort: 65535}"), "b/web a/web TCP65535 yes\nb/web a/web UDP1 no");
    // SCTP isolates, and is never taken for TCP.
    expect(
        &ports("{protocol: SCTP, port: 80}"),
        "b/web a/web SCTP80 yes\nb/web a/web SCTP81 no\nb/web a/web TCP80 no",
    );
    // Port rules never match protocols without ports.
    expect(&ports("{port: 80}"), "b/web a/web ICMP no");
    expect(&policy("p", "podSelector: {}, ingress: [{}]"), "b/web a/web ICMP yes");
}

#[test]
fn named_ports_resolve_on_the_destination_pod() {
    let inwards =
        |spec: &str| policy("p", &format!("podSelector: {{}}, ingress: [{{ports: [{spec}]}}]"));
    expect(
        &inwards("{port: http}"),
        "b/web a/web TCP80 yes\nb/web a/web TCP8080 no\nb/web a/db TCP80 no\nb/web a/web ICMP no",
    );
    // A name that the pod lacks, or defines for another protocol, matches no port.
    expect(&inwards("{port: sql}"), "b/web a/web TCP5432 no\nb/web a/db TCP5432 yes");
    expect(&inwards("{port: http, protocol: UDP}"), "b/web a/web UDP80 no\nb/web a/web TCP80 no");
    let outwards = |peers: &str, port: &str| {
        policy(
            "p",
            &format!(
                "podSelector: {{}}, policyTypes: [Egress], egress: [{{to: [{peers}], ports: [{port}]}}]"
            ),
        )
    };
    // Each destination resolves the name to its own port number.
    let all = "{namespaceSelector: {}}";
    expect(
        &outwards(all, "{port: http}"),
        "a/db a/web TCP80 yes
         a/db b/web TCP8080 yes
         a/db b/web TCP80 no
         a/db a/web TCP8080 no
         a/db b/api TCP80 no
         a/db b/api UDP80 no",
    );
    expect(
        &outwards(all, "{port: http, protocol: UDP}"),
        "a/db b/api UDP80 yes\na/db b/api TCP80 no",
    );
    expect(
        &outwards("", "{port: http}, {port: 443}"),
        "a/db b/web TCP8080 yes\na/db b/web TCP443 yes\na/db 203.0.113.9 TCP8080 no\na/db 203.0.113.9 TCP443 yes",
    );
    // An ipBlock selects pods by address, so named ports resolve on those pods.
    expect(
        &outwards("{ipBlock: {cidr: 10.0.0.0/24, except: [10.0.0.1/32]}}", "{port: http}"),
        "a/db b/web TCP8080 yes\na/db a/web TCP80 no\na/db b/web/6 TCP8080 no",
    );
}

#[test]
fn tiers_are_evaluated_in_order() {
    let subject = "subject: {namespaces: {}}";
    let from_b = "from: [{namespaces: {matchLabels: {team: green}}}]";
    let admin = |action: &str, priority: u16| {
        cluster(
            &format!("c{priority}"),
            &format!(
                "tier: Admin, priority: {priority}, {subject}, ingress: [{{action: {action}, {from_b}}}]"
            ),
        )
    };
    let baseline = |action: &str| {
        cluster(
            "base",
            &format!(
                "tier: Baseline, priority: 0, {subject}, ingress: [{{action: {action}, {from_b}}}]"
            ),
        )
    };
    let deny = policy("deny", "podSelector: {}");
    let allow = policy("allow", "podSelector: {}, ingress: [{}]");
    // Admin rules take precedence over NetworkPolicies, for both Accept and Deny.
    expect(&(admin("Accept", 1) + &deny), "b/web a/web TCP80 yes\na/db a/web TCP80 no");
    expect(&(admin("Deny", 1) + &allow), "b/web a/web TCP80 no\na/db a/web TCP80 yes");
    // Pass defers to NetworkPolicies, or to the baseline tier if none selects the pod.
    expect(&(admin("Pass", 1) + &deny), "b/web a/web TCP80 no");
    expect(&(admin("Pass", 1) + &allow + &baseline("Deny")), "b/web a/web TCP80 yes");
    expect(&(admin("Pass", 1) + &baseline("Deny")), "b/web a/web TCP80 no\na/db a/web TCP80 yes");
    // Pass skips the remaining rules of its tier.
    expect(&(admin("Pass", 1) + &admin("Deny", 2)), "b/web a/web TCP80 yes");
    expect(&(admin("Deny", 1) + &admin("Accept", 2)), "b/web a/web TCP80 no");
    // "Further evaluation only happens for Pods not selected by a v1.NetworkPolicy."
    expect(&(baseline("Accept") + &deny), "b/web a/web TCP80 no");
    expect(&baseline("Deny"), "b/web a/web TCP80 no\nb/web b/api TCP80 no\na/web a/db TCP80 yes");
    // Pod selectors match neither nodes nor external addresses.
    expect(
        &admin("Deny", 1),
        "192.0.2.2 a/web TCP80 yes\nb/host a/web TCP80 yes\n203.0.113.9 a/web TCP80 yes",
    );
}

#[test]
fn cluster_rules_apply_in_order_for_every_peer_type() {
    let egress = |rules: &str| {
        cluster(
            "c",
            &format!(
                "tier: Admin, priority: 1, subject: {{pods: {{namespaceSelector: {{}}, podSelector: \
             {{matchLabels: {{app: web}}}}}}}}, egress: [{rules}]"
            ),
        )
    };
    expect(
        &egress(
            "{action: Accept, to: [{networks: [10.0.0.4/32]}]}, {action: Deny, to: [{networks: [0.0.0.0/0]}]}",
        ),
        "a/web b/api TCP80 yes
         a/web a/db TCP80 no
         a/web 203.0.113.9 ICMP no
         a/web/6 a/db/6 TCP80 yes
         a/db a/web TCP80 yes
         a/web 192.0.2.1 TCP80 no",
    );
    expect(
        &egress("{action: Deny, to: [{nodes: {matchLabels: {zone: west}}}]}"),
        "a/web 192.0.2.2 TCP80 no\na/web b/host TCP80 no\na/web b/api TCP80 yes",
    );
    expect(
        &egress(
            "{action: Deny, to: [{namespaces: {}}], protocols: [{destinationNamedPort: http}, {tcp: {destinationPort: \
                 {range: {start: 90, end: 99}}}}]}",
        ),
        "a/web b/web TCP8080 no
         a/web b/api UDP80 no
         a/web b/api TCP80 yes
         a/web b/api TCP95 no
         a/web b/api UDP95 yes
         a/web b/api ICMP yes",
    );
}

#[test]
fn v1alpha1_kinds_are_equivalent() {
    let old = |kind: &str, name: &str, spec: &str| {
        format!(
            "{{apiVersion: policy.networking.k8s.io/v1alpha1, kind: {kind}, metadata: {{name: {name}}}, spec: \
             {{subject: {{namespaces: {{}}}}, {spec}}}}}\n---\n"
        )
    };
    let rule = |action: &str| {
        format!(
            "ingress: [{{action: {action}, from: [{{namespaces: {{matchLabels: {{team: green}}}}}}], ports: [{{portNumber: {{port: \
             80}}}}, {{portRange: {{protocol: UDP, start: 1, end: 9}}}}, {{namedPort: sql}}]}}]"
        )
    };
    expect(
        &old("AdminNetworkPolicy", "p", &format!("priority: 1, {}", rule("Deny"))),
        "b/web a/web TCP80 no
         b/web a/web TCP81 yes
         b/web a/web UDP9 no
         b/web a/db TCP5432 no
         a/web a/db TCP80 yes",
    );
    let baseline = old("BaselineAdminNetworkPolicy", "default", &rule("Deny"));
    expect(&baseline, "b/web a/web TCP80 no");
    expect(
        &(baseline + &policy("allow", "podSelector: {}, ingress: [{}]")),
        "b/web a/web TCP80 yes",
    );
}
