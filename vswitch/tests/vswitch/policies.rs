//! Pipeline tests for policy enforcement: verdicts, drop reasons, replies, and the first packet
//! after a policy change.

#![allow(clippy::unwrap_used, reason = "test code")]

mod flows;
mod fragments;
mod services;
mod tftp;

use std::sync::Arc;
use std::time::Instant;

use crate::common::*;
use etherparse::{Icmpv4Type, IpNumber, TcpHeader};
use ipnetwork::IpNetwork;
use proptest::prelude::*;
use vswitch::flows::{FlowProtocol, Tuple};
use vswitch::frame::Ingress;
use vswitch::mac::Mac;
use vswitch::pipeline::connections::adopt;
use vswitch::policy::{
    Action, BitSet, Block, Direction, Enforcement, Established, Isolation, Peers, PolicyName,
    PolicyTable, PolicyTableBuilder, PortMatch, Question, Rule, RuleName, RuleSet, RuleSetSpec,
    SelectorIx, Subject, Tier, Traffic, evaluate,
};
use vswitch::port::PortIx;
use vswitch::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, Protocol, ServicePort,
    ServiceTableBuilder, TrafficPolicy,
};
use vswitch::tables::{Masquerade, Precautions, Tables, TablesBuilder};
use vswitch::verdict::{Egress, Reason};
use vswitch::wire::checksum;

const A: &str = "10.244.1.2";
const B: &str = "10.244.1.3";
const SMALL: &str = "10.244.1.4";
const REMOTE: &str = "10.244.2.9";
const UNKNOWN: &str = "10.244.2.77";
/// The peer node's SNAT address.
const OTHER_SWITCH: &str = "10.244.2.0";
const OTHER_GATEWAY: &str = "10.244.2.1";
const GATEWAY: &str = "10.244.1.1";
const NODE: &str = "192.0.2.1";
const EXTERNAL: &str = "203.0.113.9";
/// An address behind A, in the tests that route a prefix to it.
const ROUTED: &str = "172.20.0.1";
const VIP: &str = "10.96.0.7";
const DNS: &str = "10.96.0.10";

const FROM_A: Ingress = Ingress::Port(POD_A);
const FROM_B: Ingress = Ingress::Port(POD_B);
const FROM_SMALL: Ingress = Ingress::Port(POD_SMALL);
const FROM_HOST: Ingress = Ingress::Port(PortIx::HOST);
const FROM_PEER: Ingress = Ingress::Node(PEER);

const WEB: SelectorIx = SelectorIx(3);
const ADMIN: SelectorIx = SelectorIx(70);

const EGRESS: Option<Reason> = Some(Reason::PolicyDeniedEgress);
const INGRESS: Option<Reason> = Some(Reason::PolicyDeniedIngress);
const PENDING: Option<Reason> = Some(Reason::PolicyPending);
const LOST: Option<Reason> = Some(Reason::FragmentUnknown);

fn peers(selectors: &[SelectorIx], blocks: &[&str]) -> Peers {
    let block = |text: &&str| Block { cidr: text.parse().unwrap(), except: vec![] };
    Peers::Some { selectors: selectors.to_vec(), blocks: blocks.iter().map(block).collect() }
}

fn rule(tier: Tier, action: Action, peers: Peers, ports: &[(Protocol, u16)]) -> Rule {
    let policy = PolicyName::new(tier, "shop/p");
    let port = |(protocol, port): &(Protocol, u16)| PortMatch {
        protocol: *protocol,
        ports: *port..=*port,
    };
    let name = RuleName::new(policy, Direction::Ingress, 0);
    Rule { name, action, peers, ports: ports.iter().map(port).collect() }
}

fn allow(peers: Peers, ports: &[(Protocol, u16)]) -> Rule {
    rule(Tier::Namespace, Action::Accept, peers, ports)
}

fn isolated(rules: Vec<Rule>) -> Option<Arc<RuleSet>> {
    let policies = vec![PolicyName::new(Tier::Namespace, "shop/p")];
    let namespace = Some(Isolation { policies, rules });
    Some(Arc::new(RuleSet::new(RuleSetSpec { namespace, ..RuleSetSpec::default() })))
}

fn pod(name: &str, selectors: &[SelectorIx]) -> Subject {
    let selectors: BitSet = selectors.iter().copied().collect();
    let (name, selectors) = (Arc::from(name), Arc::new(selectors));
    Subject { name, selectors, egress: None, ingress: None, audit: false }
}

/// Pods without isolation. Only A and the remote pod match `WEB`.
fn subjects() -> Vec<(&'static str, Subject)> {
    vec![
        (A, pod("shop/a", &[WEB])),
        (B, pod("shop/b", &[])),
        (SMALL, pod("shop/small", &[])),
        (REMOTE, pod("shop/remote", &[WEB])),
    ]
}

/// Builds a policy table after applying `change` to each pod.
fn policies(generation: u64, change: impl Fn(&str, &mut Subject)) -> PolicyTable {
    let mut builder = PolicyTableBuilder::new(Enforcement::On);
    for (address, mut subject) in subjects() {
        change(address, &mut subject);
        let subject = Arc::new(subject);
        builder.subject(ip(address), Arc::clone(&subject));
        if let Some(last) = address.strip_prefix("10.244.1.") {
            builder.subject(ip(&format!("fd00:10:244:1::{last}")), subject);
        }
    }
    builder.build(generation)
}

fn ingress_of(pod: &'static str, rules: Option<Arc<RuleSet>>) -> impl Fn(&str, &mut Subject) {
    move |address, subject| {
        if address == pod {
            subject.ingress.clone_from(&rules);
        }
    }
}

fn egress_of(pod: &'static str, rules: Option<Arc<RuleSet>>) -> impl Fn(&str, &mut Subject) {
    move |address, subject| {
        if address == pod {
            subject.egress.clone_from(&rules);
        }
    }
}

/// Builds the shared test node's tables with these policies and a Service with these endpoints.
fn tables_of(policies: PolicyTable, established: Established, endpoints: &[&str]) -> Tables {
    builder_of(policies, established, endpoints).build()
}

fn builder_of(
    policies: PolicyTable,
    established: Established,
    endpoints: &[&str],
) -> TablesBuilder {
    let mut services = ServiceTableBuilder::new(vec!["10.96.0.0/16".parse().unwrap()]);
    services.answered(vec![ip(DNS)]);
    let endpoint = |address: &&str| Endpoint {
        address: ip(address),
        port: 8080,
        is_local: address.starts_with("10.244.1."),
        is_near: true,
        state: EndpointState::Ready,
    };
    let service = ServicePort {
        name: "shop/web:http".to_owned(),
        family: Family::V4,
        protocol: Protocol::Tcp,
        frontends: vec![
            Frontend::ClusterIp { address: ip(VIP), port: 80 },
            Frontend::NodePort { port: 30080 },
            Frontend::HostPort { address: ip(NODE), port: 8443 },
        ],
        endpoints: endpoints.iter().map(endpoint).collect(),
        internal_policy: TrafficPolicy::Cluster,
        external_policy: TrafficPolicy::Cluster,
        algorithm: Algorithm::Maglev,
        affinity: None,
    };
    let tftp = ServicePort {
        name: "shop/web:tftp".to_owned(),
        protocol: Protocol::Udp,
        frontends: vec![Frontend::NodePort { port: 30069 }],
        endpoints: service.endpoints.iter().map(|it| Endpoint { port: 69, ..*it }).collect(),
        ..service.clone()
    };
    services.set(service).unwrap();
    services.set(tftp).unwrap();
    let mut builder = tables_builder();
    builder.port(PortIx::HOST, host_port());
    builder.services(Arc::new(services.build(1)));
    builder.masquerade(Masquerade {
        v4: Some([10, 244, 1, 0].into()),
        v6: Some("fd00:10:244:1::".parse().unwrap()),
    });
    builder.policies(Arc::new(policies), established);
    builder
}

fn bench(policies: PolicyTable) -> Bench {
    Bench::with_tables(tables_of(policies, Established::Recheck, &[]))
}

/// Returns the ingress and MAC addresses of frames from this address.
fn sender(source: &str) -> (Ingress, Mac, Mac) {
    match source {
        A | ROUTED => (FROM_A, MAC_A, Mac::ROUTER),
        B => (FROM_B, MAC_B, Mac::ROUTER),
        SMALL => (FROM_SMALL, MAC_SMALL, Mac::ROUTER),
        REMOTE | UNKNOWN | OTHER_SWITCH | OTHER_GATEWAY => (FROM_PEER, PEER_VTEP, VTEP),
        _ => (FROM_HOST, Mac::HOST, Mac::ROUTER),
    }
}

type End<'a> = (&'a str, u16);

const SYN: u8 = 2;
const ACK: u8 = 16;
const RST: u8 = 4;

fn tcp_bytes(source: End<'_>, destination: End<'_>, flags: u8) -> Vec<u8> {
    let (_, from, to) = sender(source.0);
    let mut header = TcpHeader::new(source.1, destination.1, 1000, 64_000);
    (header.syn, header.ack) = (flags & SYN != 0, flags & ACK != 0);
    header.rst = flags & RST != 0;
    let mut bytes = Vec::new();
    let step = with_ip(from, to, source.0, destination.0, 64);
    step.tcp_header(header).write(&mut bytes, &[]).unwrap();
    bytes
}

fn tcp(bench: &mut Bench, source: End<'_>, destination: End<'_>, flags: u8) -> Option<Reason> {
    bench.reason_for(sender(source.0).0, &tcp_bytes(source, destination, flags)).0
}

fn udp_bytes(source: End<'_>, destination: End<'_>, payload: &[u8]) -> Vec<u8> {
    let (_, from, to) = sender(source.0);
    let mut bytes = Vec::new();
    let step = with_ip(from, to, source.0, destination.0, 64);
    step.udp(source.1, destination.1).write(&mut bytes, payload).unwrap();
    bytes
}

fn datagram(bench: &mut Bench, source: End<'_>, destination: End<'_>) -> Option<Reason> {
    bench.reason_for(sender(source.0).0, &udp_bytes(source, destination, b"x")).0
}

fn raw(
    bench: &mut Bench,
    source: &str,
    destination: &str,
    protocol: u8,
    bytes: &[u8],
) -> Option<Reason> {
    let (ingress, from, to) = sender(source);
    let mut frame = Vec::new();
    let step = with_ip(from, to, source, destination, 64);
    step.write(&mut frame, IpNumber(protocol), bytes).unwrap();
    bench.reason_for(ingress, &frame).0
}

fn sctp(bench: &mut Bench, source: End<'_>, destination: End<'_>, chunk: u8) -> Option<Reason> {
    let mut bytes = [source.1.to_be_bytes(), destination.1.to_be_bytes()].concat();
    bytes.extend([1, 2, 3, 4, 0, 0, 0, 0, chunk, 0, 0, 4]);
    raw(bench, source.0, destination.0, 132, &bytes)
}

/// Sends an ICMP echo message: type 8 is a request, type 0 a reply.
fn echo(bench: &mut Bench, source: &str, destination: &str, kind: u8, id: u16) -> Option<Reason> {
    let mut bytes = vec![kind, 0, 0, 0];
    bytes.extend(id.to_be_bytes());
    bytes.extend([0, 1]);
    raw(bench, source, destination, 1, &bytes)
}

#[test]
fn unmatched_traffic_is_dropped_and_replies_pass() {
    let rules = isolated(vec![allow(peers(&[WEB], &[]), &[(Protocol::Tcp, 80)])]);
    let mut bench = bench(policies(1, ingress_of(B, rules)));
    assert_eq!(tcp(&mut bench, (A, 4000), (B, 80), SYN), None);
    assert_eq!(tcp(&mut bench, (B, 80), (A, 4000), SYN | ACK), None);
    assert_eq!(tcp(&mut bench, (A, 4000), (B, 80), ACK), None);
    assert_eq!(tcp(&mut bench, (REMOTE, 4000), (B, 80), SYN), None);
    assert_eq!(tcp(&mut bench, (A, 4000), (B, 81), SYN), INGRESS);
    assert_eq!(tcp(&mut bench, (SMALL, 4000), (B, 80), SYN), INGRESS);
    assert_eq!(tcp(&mut bench, (EXTERNAL, 4000), (B, 80), SYN), INGRESS);
    assert_eq!(datagram(&mut bench, (A, 4000), (B, 80)), INGRESS);
    assert_eq!(sctp(&mut bench, (A, 4000), (B, 80), 1), INGRESS, "SCTP is not TCP");
    assert_eq!(raw(&mut bench, A, B, 47, &[0; 20]), INGRESS);
    // B's egress is unrestricted, and replies to it pass.
    for peer in [A, SMALL, REMOTE, EXTERNAL] {
        assert_eq!(tcp(&mut bench, (B, 5000), (peer, 443), SYN), None);
        assert_eq!(tcp(&mut bench, (peer, 443), (B, 5000), SYN | ACK), None, "{peer}");
        assert_eq!(datagram(&mut bench, (B, 5001), (peer, 53)), None);
        assert_eq!(datagram(&mut bench, (peer, 53), (B, 5001)), None, "{peer}");
    }
    assert_eq!(datagram(&mut bench, (SMALL, 53), (B, 5002)), INGRESS, "unsolicited");
}

#[test]
fn egress_isolated_pod_can_only_reply() {
    let mut bench = bench(policies(1, egress_of(A, isolated(vec![]))));
    assert_eq!(tcp(&mut bench, (B, 4000), (A, 80), SYN), None);
    assert_eq!(tcp(&mut bench, (A, 80), (B, 4000), SYN | ACK), None);
    assert_eq!(tcp(&mut bench, (A, 80), (B, 4001), SYN), EGRESS);
    assert_eq!(tcp(&mut bench, (A, 4000), (EXTERNAL, 80), SYN), EGRESS);
    assert_eq!(datagram(&mut bench, (A, 4000), (REMOTE, 80)), EGRESS);
    assert_eq!(sctp(&mut bench, (B, 5000), (A, 7), 1), None);
    assert_eq!(sctp(&mut bench, (A, 7), (B, 5000), 2), None, "an INIT ACK");
    assert_eq!(sctp(&mut bench, (A, 7), (B, 5000), 1), EGRESS, "an INIT is not a reply");
    assert_eq!(echo(&mut bench, B, A, 8, 9), None);
    assert_eq!(echo(&mut bench, A, B, 0, 9), None);
    assert_eq!(echo(&mut bench, A, B, 8, 9), EGRESS);
    assert_eq!(echo(&mut bench, A, B, 0, 10), EGRESS, "unsolicited");
    assert_eq!(raw(&mut bench, B, A, 47, &[0; 20]), None);
    assert_eq!(raw(&mut bench, A, B, 47, &[0; 20]), None, "GRE is tracked by address only");
    assert_eq!(raw(&mut bench, A, REMOTE, 47, &[0; 20]), EGRESS);
}

#[test]
fn a_node_always_reaches_its_pods_and_they_reach_only_its_dns_server() {
    let deny_all = policies(1, |address, subject| {
        if address == B {
            (subject.ingress, subject.egress) = (isolated(vec![]), isolated(vec![]));
        }
    });
    let mut bench = bench(deny_all);
    for own in [GATEWAY, NODE] {
        assert_eq!(tcp(&mut bench, (own, 4000), (B, 80), SYN), None, "a probe");
        assert_eq!(tcp(&mut bench, (B, 80), (own, 4000), SYN | ACK), None);
        assert_eq!(tcp(&mut bench, (B, 4000), (own, 10250), SYN), EGRESS);
    }
    assert_eq!(datagram(&mut bench, (B, 4000), (DNS, 53)), None, "the node serves DNS");
    assert_eq!(tcp(&mut bench, (B, 4000), (DNS, 22), SYN), EGRESS, "another port of the host");
    assert_eq!(tcp(&mut bench, (OTHER_GATEWAY, 4000), (B, 80), SYN), INGRESS, "another node");
    assert_eq!(tcp(&mut bench, (B, 4000), ("192.0.2.2", 10250), SYN), EGRESS, "another node");
}

#[test]
fn an_admin_rule_applies_to_the_own_node() {
    let deny = rule(Tier::Admin, Action::Deny, peers(&[], &["192.0.2.1/32"]), &[]);
    let rules = RuleSet::new(RuleSetSpec { admin: vec![deny], ..RuleSetSpec::default() });
    let mut bench = bench(policies(1, egress_of(A, Some(Arc::new(rules)))));

    assert_eq!(tcp(&mut bench, (A, 4000), (NODE, 22), SYN), EGRESS);
    assert_eq!(tcp(&mut bench, (A, 4000), (GATEWAY, 22), SYN), None);
    assert_eq!(tcp(&mut bench, (NODE, 4000), (A, 80), SYN), None, "a probe");
    assert_eq!(tcp(&mut bench, (A, 80), (NODE, 4000), SYN | ACK), None);
}

#[test]
fn the_rules_of_a_guest_cover_its_prefix_but_its_labels_do_not() {
    let to_web = || isolated(vec![allow(peers(&[WEB], &[]), &[])]);
    let table = policies(1, |address, subject| match address {
        A => {
            subject.egress = isolated(vec![allow(Peers::Everybody, &[(Protocol::Tcp, 80)])]);
            subject.ingress = to_web();
        }
        SMALL => subject.ingress = to_web(),
        _ => {}
    });
    let prefix = ("172.20.0.0/24".parse().unwrap(), Egress::Port(POD_A));
    let tables = built(builder_of(table, Established::Recheck, &[]), |it| it.prefixes([prefix]));
    let mut bench = Bench::with_tables(tables);

    assert_eq!(tcp(&mut bench, (ROUTED, 4000), (B, 80), SYN), None);
    assert_eq!(tcp(&mut bench, (B, 80), (ROUTED, 4000), SYN | ACK), None);
    assert_eq!(tcp(&mut bench, (ROUTED, 4000), (B, 81), SYN), EGRESS);
    assert_eq!(tcp(&mut bench, (ROUTED, 4000), (SMALL, 80), SYN), INGRESS);
    assert_eq!(tcp(&mut bench, (B, 4001), (ROUTED, 80), SYN), INGRESS);
    assert_eq!(tcp(&mut bench, (REMOTE, 4001), (ROUTED, 80), SYN), None);
}

#[test]
fn unknown_pod_fails_closed_until_policies_load() {
    let mut without_b = policies(1, |_, _| {}).edit();
    without_b.remove_subject(ip(B));
    let mut bench = bench(without_b.build(2));
    for peer in [A, REMOTE, EXTERNAL, GATEWAY] {
        assert_eq!(tcp(&mut bench, (B, 4000), (peer, 80), SYN), PENDING, "{peer}");
        assert_eq!(tcp(&mut bench, (peer, 4000), (B, 80), SYN), PENDING, "{peer}");
    }
    assert_eq!(tcp(&mut bench, (A, 4000), (REMOTE, 80), SYN), None);
    bench.tables = tables_of(policies(3, |_, _| {}), Established::Recheck, &[]);
    assert_eq!(tcp(&mut bench, (A, 4000), (B, 80), SYN), None);
    // With enforcement off, unknown pods are not blocked.
    bench.tables = tables_of(PolicyTable::off(), Established::Recheck, &[]);
    assert_eq!(tcp(&mut bench, (B, 4000), (A, 80), SYN), None);
}

#[test]
fn unknown_peer_does_not_bypass_label_rules() {
    let admin = |action, peers| {
        let admin = vec![rule(Tier::Admin, action, peers, &[])];
        Some(Arc::new(RuleSet::new(RuleSetSpec { admin, ..RuleSetSpec::default() })))
    };
    let mut denies = bench(policies(1, ingress_of(B, admin(Action::Deny, peers(&[ADMIN], &[])))));
    assert_eq!(tcp(&mut denies, (UNKNOWN, 4000), (B, 80), SYN), PENDING);
    assert_eq!(tcp(&mut denies, (REMOTE, 4000), (B, 80), SYN), None, "known not to match");
    assert_eq!(tcp(&mut denies, (OTHER_GATEWAY, 4000), (B, 80), SYN), None, "no pod");
    assert_eq!(tcp(&mut denies, (EXTERNAL, 4000), (B, 80), SYN), None, "no pod");
    // CIDR rules need no labels, and an allow rule with a selector never matches an unknown pod.
    let blocks = admin(Action::Deny, peers(&[], &["10.244.2.128/25"]));
    let mut by_address = bench(policies(1, ingress_of(B, blocks)));
    assert_eq!(tcp(&mut by_address, (UNKNOWN, 4000), (B, 80), SYN), None);
    let accepts = isolated(vec![allow(peers(&[ADMIN], &[]), &[])]);
    let mut by_label = bench(policies(1, ingress_of(B, accepts)));
    assert_eq!(tcp(&mut by_label, (UNKNOWN, 4000), (B, 80), SYN), INGRESS);
}

#[test]
fn denial_records_flow_and_policy() {
    let isolating = isolated(vec![]);
    let mut bench = bench(policies(1, ingress_of(B, isolating.clone())));
    assert_eq!(tcp(&mut bench, (SMALL, 4000), (B, 81), SYN), INGRESS);
    let flows = Arc::clone(bench.switch.flows());
    let denial = flows.denials().take().unwrap();
    assert_eq!(denial.direction, Direction::Ingress);
    assert_eq!((denial.from, denial.to, denial.port), (ip(SMALL), ip(B), 81));
    assert_eq!(&*denial.subject.name, "shop/b");
    assert_eq!(&*denial.peer.as_ref().unwrap().name, "shop/small");
    assert!(denial.rule.is_none() && !denial.is_audited);
    assert_eq!(denial.isolating()[0].as_str(), "shop/p");
    assert_eq!(isolating.unwrap().isolating()[0].denied(Direction::Ingress), 1);
    // The ring buffer is bounded and counts lost records.
    for port in 0..1000 {
        assert_eq!(tcp(&mut bench, (SMALL, 4000), (B, port), SYN), INGRESS);
    }
    let waiting = std::iter::from_fn(|| flows.denials().take()).count();
    assert_eq!(u64::try_from(waiting).unwrap() + flows.denials().take_lost(), 1000);
    assert_eq!(flows.len(), 0, "denied flows are not tracked");
}

#[test]
fn audit_mode_counts_but_allows() {
    let mut audited = bench(policies(1, |address, subject| {
        if address == B {
            subject.ingress = isolated(vec![]);
            subject.audit = true;
        }
    }));
    assert_eq!(tcp(&mut audited, (SMALL, 4000), (B, 81), SYN), None);
    let denial = audited.switch.flows().denials().take().unwrap();
    assert!(denial.is_audited);
    assert_eq!(denial.isolating()[0].denied(Direction::Ingress), 1);
    assert_eq!(tcp(&mut audited, (B, 81), (SMALL, 4000), SYN | ACK), None);
}

#[test]
fn pods_without_rules_are_not_tracked() {
    let mut bench = bench(policies(1, ingress_of(SMALL, isolated(vec![]))));
    assert_eq!(tcp(&mut bench, (A, 4000), (B, 80), SYN), None);
    assert_eq!(datagram(&mut bench, (A, 4000), (EXTERNAL, 80)), None);
    assert_eq!(bench.switch.flows().len(), 0);
    assert_eq!(tcp(&mut bench, (SMALL, 4000), (B, 80), SYN), None);
    assert_eq!(bench.switch.flows().len(), 1);
}

/// Generates rule sets of every tier over the test addresses.
fn rule_sets() -> impl Strategy<Value = Option<Arc<RuleSet>>> {
    let blocks = prop::sample::select(
        &["10.244.1.0/29", "10.244.2.0/24", "203.0.113.0/24", "0.0.0.0/0"][..],
    );
    let except = prop::option::of(prop::sample::select(&["10.244.1.2/32", "203.0.113.9/32"][..]));
    let block = (blocks, except).prop_map(|(cidr, except)| {
        let except: Vec<IpNetwork> = except.iter().map(|text| text.parse().unwrap()).collect();
        Peers::Some {
            selectors: vec![],
            blocks: vec![Block { cidr: cidr.parse().unwrap(), except }],
        }
    });
    let who = prop_oneof![
        Just(Peers::Everybody),
        Just(peers(&[WEB], &[])),
        Just(peers(&[ADMIN], &[])),
        block
    ];
    let port =
        prop::sample::select(&[(Protocol::Tcp, 80), (Protocol::Udp, 80), (Protocol::Tcp, 81)][..]);
    let action = prop::sample::select(&[Action::Accept, Action::Deny, Action::Pass][..]);
    let rules = |tier| {
        let one = (action.clone(), who.clone(), prop::collection::vec(port.clone(), 0..3));
        prop::collection::vec(one, 0..4).prop_map(move |rules| {
            let rules = rules.into_iter().map(|(action, peers, ports)| {
                let action = if tier == Tier::Namespace { Action::Accept } else { action };
                rule(tier, action, peers, &ports)
            });
            rules.collect::<Vec<_>>()
        })
    };
    let namespace = prop::option::of(rules(Tier::Namespace));
    let spec = (rules(Tier::Admin), namespace, rules(Tier::Baseline));
    prop::option::of(spec.prop_map(|(admin, namespace, baseline)| {
        let isolation =
            |rules| Isolation { policies: vec![PolicyName::new(Tier::Namespace, "p")], rules };
        let namespace = namespace.map(isolation);
        Arc::new(RuleSet::new(RuleSetSpec { admin, namespace, baseline }))
    }))
}

proptest! {
    /// The data path agrees with `evaluate`, both directly and through a Service.
    #[test]
    fn first_packet_matches_policy_verdict(
        sets in prop::collection::vec((rule_sets(), rule_sets()), 4),
        via_service in any::<bool>(),
    ) {
        let mut subjects: Vec<_> = subjects();
        for ((_, subject), (egress, ingress)) in subjects.iter_mut().zip(&sets) {
            (subject.egress, subject.ingress) = (egress.clone(), ingress.clone());
        }
        let mut builder = PolicyTableBuilder::new(Enforcement::On);
        for (address, subject) in &subjects {
            builder.subject(ip(address), Arc::new(subject.clone()));
            if let Some(last) = address.strip_prefix("10.244.1.") {
                builder.subject(ip(&format!("fd00:10:244:1::{last}")), Arc::new(subject.clone()));
            }
        }
        let table = builder.build(1);
        let mut source_port = 4000;
        for from in [A, B, SMALL, REMOTE, EXTERNAL] {
            for to in [A, B, SMALL, REMOTE, EXTERNAL] {
                let is_here = |address: &str| address.starts_with("10.244.1.");
                if from == to || !(is_here(from) || is_here(to)) {
                    continue;
                }
                for (protocol, port) in [(Protocol::Tcp, 80), (Protocol::Udp, 80), (Protocol::Sctp, 80), (Protocol::Tcp, 81)] {
                    source_port += 1;
                    let serves = via_service && is_here(from) && to != EXTERNAL && protocol == Protocol::Tcp;
                    let target_port = if serves { 8080 } else { port };
                    let question = Question {
                        from: ip(from),
                        to: ip(to),
                        traffic: Traffic::Port { protocol, port: target_port },
                        is_own_node: false,
                    };
                    let verdict = evaluate(&table, &question);
                    let denied = if is_here(from) && !verdict.egress.passes() {
                        EGRESS
                    } else if is_here(to) && !verdict.ingress.passes() {
                        INGRESS
                    } else {
                        None
                    };
                    let endpoints: &[&str] = if serves { &[to] } else { &[] };
                    let mut bench = Bench::with_tables(tables_of(table.clone(), Established::Recheck, endpoints));
                    let target = if serves { (VIP, 80) } else { (to, port) };
                    let found = match protocol {
                        Protocol::Tcp => tcp(&mut bench, (from, source_port), target, SYN),
                        Protocol::Udp => datagram(&mut bench, (from, source_port), target),
                        Protocol::Sctp => sctp(&mut bench, (from, source_port), target, 1),
                    };
                    prop_assert_eq!(found, denied, "{} → {} {}/{}", from, to, protocol, target_port);
                }
            }
        }
    }
}

/// The underlay address of the node of `REMOTE`.
const OTHER_NODE: &str = "192.0.2.2";

#[test]
fn the_snat_address_of_a_flannel_node_is_not_trusted() {
    let builder =
        || builder_of(policies(1, ingress_of(B, isolated(vec![]))), Established::Recheck, &[]);
    let verdict = |tables| tcp(&mut Bench::with_tables(tables), (OTHER_SWITCH, 5000), (B, 80), SYN);
    assert_eq!(verdict(builder().build()), None);
    assert_eq!(verdict(built(builder(), |it| it.foreign_nodes([ip(OTHER_NODE)].into()))), INGRESS);
}

#[test]
fn the_workloads_of_a_static_peer_are_not_awaited_as_pods() {
    let admin = vec![rule(Tier::Admin, Action::Deny, peers(&[ADMIN], &[]), &[])];
    let rules = Some(Arc::new(RuleSet::new(RuleSetSpec { admin, ..RuleSetSpec::default() })));
    let builder = || {
        let table = policies(1, ingress_of(B, rules.clone()));
        let mut builder = builder_of(table, Established::Recheck, &[]);
        builder.foreign_nodes([ip(OTHER_NODE)].into());
        builder
    };
    let verdict = |tables| tcp(&mut Bench::with_tables(tables), (UNKNOWN, 5000), (B, 80), SYN);
    assert_eq!(verdict(builder().build()), None);
    assert_eq!(verdict(built(builder(), |it| it.flannel_nodes([ip(OTHER_NODE)].into()))), PENDING);
}

#[test]
fn all_addresses_of_the_node_reach_its_pods_except_that_of_its_nat_gateway() {
    let verdict = |change: fn(&mut TablesBuilder) -> &mut TablesBuilder| {
        let builder =
            builder_of(policies(1, ingress_of(A, isolated(vec![]))), Established::Recheck, &[]);
        tcp(&mut Bench::with_tables(built(builder, change)), (EXTERNAL, 5000), (A, 80), SYN)
    };
    assert_eq!(verdict(|tables| tables), INGRESS);
    assert_eq!(verdict(|tables| tables.own_aliases([ip(EXTERNAL)])), None);
    assert_eq!(verdict(|tables| tables.own_addresses([ip(EXTERNAL)].into())), None);
    assert_eq!(verdict(|tables| tables.public_address(Some(ip(EXTERNAL)))), INGRESS);
}
