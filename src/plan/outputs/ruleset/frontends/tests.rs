use vswitch::service::{Endpoint, EndpointState, Frontend, ServicePort, TrafficPolicy};

use super::*;
use crate::outputs::ruleset::tests::{frontends, node_port};
use crate::testing::Node;

/// Returns the commands that turn one set of Services into another.
fn commands(before: &Frontends, after: &Frontends) -> Vec<String> {
    let table = Node::new("").plan().host.table.clone().unwrap();
    let edits = after.update(before, &table, Support::ALL).unwrap();
    let text = String::from_iter(edits.iter().map(|edit| edit.commands("weft")));

    text.lines().map(|line| line.replace(" inet weft", "")).collect()
}

fn with(frontends: &Frontends, service: ServicePort) -> Frontends {
    let mut builder = frontends.services.edit();
    builder.set(service).unwrap();
    Frontends { services: Arc::new(builder.build(0)), ..frontends.clone() }
}

#[test]
fn one_endpoint_among_many_services_changes_one_element() {
    let before = frontends((30_000..32_000).map(|port| node_port(port, &[2, 3])));
    let after = with(&before, node_port(30_080, &[2, 4]));

    assert_eq!(
        commands(&before, &after),
        [
            "delete element dnat_node_port_endpoints4 { tcp . 30080 . 7767:1 : 10.244.1.3 . 8080 }",
            "add element dnat_node_port_endpoints4 { tcp . 30080 . 7767:1 : 10.244.1.4 . 8080 }",
        ]
    );
}

#[test]
fn a_chain_exists_before_an_element_leads_to_it() {
    let before = frontends([node_port(30_080, &[2])]);
    let after = with(&before, node_port(30_080, &[2, 3]));

    assert_eq!(
        commands(&before, &after),
        [
            "add chain dnat_cluster4_2",
            "flush chain dnat_cluster4_2",
            "add rule dnat_cluster4_2 meta priority set jhash ip saddr . th sport mod 2 seed 0x77656674 offset 0x77670000",
            "delete element dnat_node_port_choices4 { tcp . 30080 : jump dnat_cluster4_1 }",
            "add element dnat_node_port_choices4 { tcp . 30080 : jump dnat_cluster4_2 }",
            "add element dnat_node_port_endpoints4 { tcp . 30080 . 7767:1 : 10.244.1.3 . 8080 }",
        ]
    );
}

#[test]
fn only_the_sessions_of_a_lost_endpoint_end() {
    let sticky = |pods| ServicePort {
        affinity: Some(std::time::Duration::from_secs(60)),
        ..node_port(30_080, pods)
    };
    let before = frontends([sticky(&[2, 3])]);
    let commands = commands(&before, &with(&before, sticky(&[3])));

    let of_sets = Vec::from_iter(commands.iter().filter(|line| line.contains("e set ")));
    assert_eq!(of_sets.len(), 1, "{commands:#?}");
    assert!(of_sets[0].ends_with("_10.244.1.2_8080_60s"), "{commands:#?}");
}

#[test]
fn a_local_service_without_a_local_endpoint_serves_only_the_host() {
    let remote = Endpoint {
        address: [10, 244, 2, 2].into(),
        port: 8080,
        is_local: false,
        is_near: true,
        state: EndpointState::Ready,
    };
    let service = ServicePort {
        external_policy: TrafficPolicy::Local,
        endpoints: vec![remote],
        ..node_port(30_080, &[])
    };
    let commands = commands(&frontends([]), &frontends([service])).join("\n");

    assert!(commands.contains("_0 meta iif 0 goto dnat_cluster4_1\n"), "{commands}");
    assert!(commands.contains("_0 goto dnat_no_local_endpoint\n"), "{commands}");
}

#[test]
fn source_ranges_of_the_other_family_admit_nobody() {
    let balancer = Frontend::LoadBalancer {
        address: [198, 51, 100, 1].into(),
        port: 80,
        source_ranges: vec!["2001:db8::/32".parse().unwrap()],
    };
    let service = ServicePort { frontends: vec![balancer], ..node_port(30_080, &[2]) };
    let commands = commands(&frontends([]), &frontends([service])).join("\n");

    assert!(commands.contains("_0 counter name source_range drop\n"), "{commands}");
}
