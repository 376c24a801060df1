//! The tables of typical nodes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use vswitch::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, Protocol, ServicePort,
    ServiceTableBuilder, TrafficPolicy,
};

use super::transit::Closed;
use super::*;
use crate::compile::container_view::HostView;
use crate::testing::{ENCRYPTING, Node, REQUIRE};

const DUAL_STACK: &str = "lease.ranges = ['10.244.0.0/16', 'fd00:10:244::/56']\n\
                          services.ranges = ['10.96.0.0/12', 'fd00:10:96::/112']";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Returns a TCP Service whose endpoints are the local pods with these numbers.
pub(crate) fn node_port(port: u16, pods: &[u8]) -> ServicePort {
    let endpoint = |pod: &u8| Endpoint {
        address: [10, 244, 1, *pod].into(),
        port: 8080,
        is_local: true,
        is_near: true,
        state: EndpointState::Ready,
    };

    ServicePort {
        name: format!("default/s{port}:"),
        family: Family::V4,
        protocol: Protocol::Tcp,
        frontends: vec![Frontend::NodePort { port }],
        endpoints: pods.iter().map(endpoint).collect(),
        internal_policy: TrafficPolicy::Cluster,
        external_policy: TrafficPolicy::Cluster,
        algorithm: Algorithm::Random,
        affinity: None,
    }
}

pub(crate) fn frontends(services: impl IntoIterator<Item = ServicePort>) -> Frontends {
    let mut table = ServiceTableBuilder::new(Vec::new());
    table.node_addresses(["192.0.2.1", "127.0.0.1", "::1"].map(ip).into());
    for service in services {
        table.set(service).unwrap();
    }

    Frontends { services: Arc::new(table.build(0)), is_incomplete: false }
}

/// Returns the table of a node with the fast path and two NodePorts, on a host that is no router.
fn ruleset(node: &mut Node, support: Support) -> Ruleset {
    node.host.has_fast_path = true;
    let table = node.plan().host.table.clone().unwrap();

    let of_udp = ServicePort { protocol: Protocol::Udp, ..node_port(30_053, &[2]) };

    let contents = Contents {
        frontends: &frontends([node_port(30_080, &[2]), of_udp]),
        inherits_endpoints: false,
        egress: &EgressRules::default(),
        transit: &Transit { ipv4: Closed::AllExcept([].into()), ipv6: Closed::None },
        veth_prefix: "weftV",
    };
    Ruleset::new(&table, contents, support)
}

#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the snapshots are files")]
fn assert_snapshot(name: &str, node: &mut Node) {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("outputs/ruleset/snapshots/{name}.nft"));
    let text = format!("table inet weft {{\n{}}}\n", ruleset(node, Support::ALL));

    if std::env::var_os("WEFT_WRITE_DOCS").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    assert!(std::fs::read_to_string(&path).unwrap() == text, "{} is now:\n{text}", path.display());
}

#[test]
fn the_table_of_a_plain_node() {
    assert_snapshot("plain", &mut Node::new(""));
}

#[test]
fn the_table_of_a_dual_stack_node() {
    let mut node = Node::new(DUAL_STACK);
    node.subnets.push("fd00:10:244:1::/64".parse().unwrap());
    assert_snapshot("dual-stack", &mut node);
}

#[test]
fn the_table_of_an_encrypted_node() {
    let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
    node.lease_to(2, "10.244.2.0/24");
    assert_snapshot("encrypted", &mut node);
}

#[test]
fn the_table_of_a_docker_node() {
    let mut node = Node::new("");
    node.host.firewall.covered_bridges.insert("docker0".to_owned());
    node.ports.routable = Some(vec![ip("10.244.1.1")]);
    node.ports.subnets.push(HostView {
        subnet: "172.22.1.0/24".parse().unwrap(),
        gateway: Some(ip("172.22.1.1")),
        members: [(ip("172.22.1.5"), ip("10.244.1.2"))].into(),
        added: BTreeMap::new(),
        local: [(ip("10.244.1.2"), ip("172.22.1.5"))].into(),
    });
    assert_snapshot("docker", &mut node);
}

#[test]
fn a_plain_node_has_no_rule_for_ipv6_encryption_or_containers() {
    let text = ruleset(&mut Node::new(""), Support::ALL).to_string();
    for sign in ["ip6", "ipv6", "icmpv6", "detour", "plaintext", "members", "egress_check"] {
        assert!(!text.contains(sign), "{sign} in {text}");
    }
}

#[test]
fn each_part_that_a_system_may_lack_takes_all_of_its_rules_along() {
    let all = Support::ALL;
    for (support, sign) in [
        (Support { rewrites: false, ..all }, "addr set "),
        (Support { source_validation: false, ..all }, "fib saddr . iif"),
        (Support { udp_replies: false, ..all }, "udp_to_"),
        (Support { conntrack_labels: false, ..all }, "ct label"),
        (Support { socket_lookups: false, ..all }, "socket "),
    ] {
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        assert!(ruleset(&mut node, all).to_string().contains(sign), "{sign}");
        assert!(!ruleset(&mut node, support).to_string().contains(sign), "{sign}");
    }
}

#[test]
fn a_secondary_network_only_exempts_its_ports_from_conntrack() {
    let table = Table { untracked: vec![20_004], guard: None, host: None };
    let contents = Contents {
        frontends: &Frontends::default(),
        inherits_endpoints: false,
        egress: &EgressRules::default(),
        transit: &Transit::default(),
        veth_prefix: "weftV",
    };

    let mut rules = String::new();
    for chain in Ruleset::new(&table, contents, Support::ALL).chains {
        for rule in chain.rules {
            write!(rules, "{}: {rule}", chain.name).unwrap();
        }
    }
    assert_eq!(
        rules,
        "untracked_in: iifname \"weftV*\" counter drop\n\
         untracked_in: meta l4proto != tcp jump untracked_ports\n\
         untracked_ports: udp dport 20004 notrack return\n\
         first_out: udp dport 20004 notrack accept\n"
    );
}
