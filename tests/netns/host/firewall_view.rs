//! The host's filter rules see what they would see after the DNAT of kube-proxy or Docker.

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use lab::{Namespace, UNDERLAY, WORLD};

use super::{PATIENCE, PORT, assert_recovers, cluster, on_node};
use crate::common::place::{add_pod_with_host_port, pod};
use crate::common::service::{Connection, address, ask, expose, serve, tcp, udp, udp_socket};
use crate::common::{IPTABLES, TestLab, counted, eventually, nft, require_programs, run, within};

const NODE_PORT: &str = "192.168.77.1:30080";
const HOST_PORT: &str = "192.168.77.1:8081";

/// Replaces the rules of a firewall on `n1`.
fn filter(lab: &TestLab, hook: &str, rules: &str) {
    let chain = format!("chain rules {{ type filter hook {hook} priority filter; {rules}; }}");
    let script = format!("table inet wall; delete table inet wall; table inet wall {{ {chain}; }}");
    nft(&lab.namespace("n1").unwrap(), &script);
}

fn connects(from: &Namespace, to: &str) -> bool {
    Connection::open_within(from, to.parse().unwrap(), PATIENCE).is_ok()
}

/// Asserts that `rule` drops the connections to `to`, which work without it.
#[track_caller]
fn assert_closes(lab: &TestLab, hook: &str, rule: &str, from: &str, to: &str) {
    let client = lab.namespace(from).unwrap();
    filter(lab, hook, "counter");
    eventually(&format!("{from} reaches {to}"), || connects(&client, to));

    filter(lab, hook, &format!("{rule} counter drop"));
    assert!(!connects(&client, to), "{from} reaches {to} in spite of `{rule}`");
    assert!(counted(&lab.namespace("n1").unwrap(), "inet wall rules") > 0, "{rule}");
}

fn publish(lab: &mut TestLab) -> String {
    let name = add_pod_with_host_port(lab, "n1", "published", (8081, PORT));
    serve(lab, &name, PORT);
    name
}

#[test]
fn filter_rules_see_the_endpoint_in_both_directions() {
    let mut lab = cluster("view", "[node_ports]\naddresses = [\"fd00:77::/64\"]\n");
    let published = publish(&mut lab);
    let is = |name: &str, is_ipv4| {
        let ip = if is_ipv4 { "ip" } else { "ip6" };
        let address = address(&pod(&lab, name).addresses, is_ipv4);
        [
            format!("{ip} daddr {address} tcp dport {PORT}"),
            format!("{ip} saddr {address} tcp sport {PORT}"),
        ]
    };

    for (to, [request, reply]) in [
        (NODE_PORT, is("n2-p1", true)),
        (HOST_PORT, is(&published, true)),
        ("[fd00:77::1]:8081", is(&published, false)),
    ] {
        assert_closes(&lab, "forward", &format!("iifname eth0 {request}"), WORLD, to);
        assert_closes(&lab, "forward", &format!("oifname eth0 {reply}"), WORLD, to);
        assert_closes(&lab, "prerouting", &request, WORLD, to);
        assert_closes(&lab, "output", &request, "n1", to);
    }
    assert_closes(&lab, "output", &is("n2-p1", true)[0], "n1", "192.168.77.240:80");
    assert_closes(&lab, "output", "ip daddr 10.96.0.0/12", "n1", "10.96.0.80:80");
    lab.finish();
}

#[test]
fn each_of_several_endpoints_shows_its_address() {
    let mut lab = cluster("view-range", "");
    let second =
        lab.add_pod_as("n1", "lab", [("app".to_owned(), "web".to_owned())].into()).unwrap();
    serve(&lab, &second, PORT);
    let world = lab.namespace(WORLD).unwrap();
    let node_port: SocketAddr = NODE_PORT.parse().unwrap();
    eventually("the second endpoint answers", || {
        tcp(&world, node_port).is_ok_and(|answer| answer.server == second)
    });

    let [one, other] = [&*second, "n2-p1"].map(|name| address(&pod(&lab, name).addresses, true));
    let to_both = format!("ct status dnat ip daddr {{ {one}, {other} }} tcp dport 8080");
    assert_closes(&lab, "forward", &to_both, WORLD, NODE_PORT);
    assert_closes(
        &lab,
        "forward",
        "meta l4proto tcp ct original proto-dst 30080",
        WORLD,
        NODE_PORT,
    );
    lab.finish();
}

#[test]
fn a_connection_to_a_deleted_node_port_still_shows_the_pod_range() {
    let lab = cluster("view-deleted", "");
    let node = lab.namespace("n1").unwrap();
    let world = lab.namespace(WORLD).unwrap();
    let mut connection = Connection::open(&world, NODE_PORT.parse().unwrap()).unwrap();

    fs::remove_file(lab.manifests().join("web.yaml")).unwrap();
    eventually("the port is gone", || !run(&node, "nft list table inet weft").contains("30080"));

    for rule in ["iifname eth0 ip daddr 10.244.0.0/16", "oifname eth0 ip saddr 10.244.0.0/16"] {
        filter(&lab, "forward", &format!("{rule} counter"));
        connection.many(10).unwrap();
        assert!(counted(&node, "inet wall rules") > 0, "{rule}");
    }
    lab.finish();
}

#[test]
fn flannels_accept_rules_and_a_bogon_filter_let_everything_pass() {
    let mut lab = cluster("view-flannel", "");
    publish(&mut lab);
    let rules = "policy drop; ip daddr 240.0.0.0/4 drop; ip saddr 10.244.0.0/16 accept; \
                 ip daddr 10.244.0.0/16 accept; meta nfproto ipv6 accept";
    filter(&lab, "forward", rules);

    assert_recovers(&lab, "the rules are loaded");
    let world = lab.namespace(WORLD).unwrap();
    eventually("the host port answers datagrams", || {
        udp(&world, HOST_PORT.parse().unwrap()).is_ok()
    });

    filter(&lab, "forward", "ip daddr 10.244.0.0/16 meta l4proto tcp reject with tcp reset");
    let refusal = tcp(&world, NODE_PORT.parse().unwrap()).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::ConnectionRefused);
    lab.finish();
}

#[test]
fn a_client_that_conntrack_has_seen_before_the_start_is_served() {
    let mut lab = cluster("view-early", "");
    publish(&mut lab);
    lab.stop("n1").unwrap();
    on_node(&lab, "nft flush ruleset");
    filter(&lab, "input", "ct state established accept");

    let socket = udp_socket(&lab.namespace(WORLD).unwrap(), HOST_PORT.parse().unwrap()).unwrap();
    assert_eq!(ask(&socket).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    lab.start("n1").unwrap();
    eventually("the same socket gets an answer", || ask(&socket).is_ok());
    lab.finish();
}

#[test]
fn a_rule_against_spoofed_loopback_addresses_leaves_the_hosts_own_ports_open() {
    let lab = cluster("view-loopback", "");
    let rules = "iifname lo accept; ip saddr 127.0.0.0/8 drop; ip daddr 127.0.0.0/8 drop";
    filter(&lab, "input", rules);
    let node = lab.namespace("n1").unwrap();
    eventually("the NodePort answers on loopback", || connects(&node, "127.0.0.1:30080"));
    lab.finish();
}

#[test]
fn an_endpoint_on_another_machine_is_served_although_forward_drops() {
    let lab = cluster("view-foreign", "");
    require_programs(&[IPTABLES]);
    on_node(&lab, "iptables-nft -P FORWARD DROP");
    let gateway = lab.admin("n1").unwrap().status().unwrap().leases[0].iter().nth(1).unwrap();
    let underlay = [192, 168, 77, 1].into();

    // Another node is reached through the tunnel.
    for (port, server, host, source) in
        [(30_081, "n2", 2, gateway), (30_082, UNDERLAY, 254, underlay)]
    {
        serve(&lab, server, 80);
        expose(&lab, port, [192, 168, 77, host].into());

        for (client, address) in [(WORLD, underlay), ("n1", [127, 0, 0, 1].into())] {
            let client = lab.namespace(client).unwrap();
            let to = SocketAddr::new(address, port);
            let answer = within(Duration::from_secs(20), || tcp(&client, to));
            assert_eq!((&*answer.server, answer.seen), (server, source));
        }
    }
    lab.finish();
}
