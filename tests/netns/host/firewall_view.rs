//! The host's filter rules see what they would see after the DNAT of kube-proxy or Docker.

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use lab::{Namespace, WORLD};

use super::{PATIENCE, PORT, assert_recovers, cluster, on_node};
use crate::common::place::{add_pod_with_host_port, pod};
use crate::common::service::{Connection, address, ask, serve, tcp, udp, udp_socket};
use crate::common::{
    IPTABLES, SYSCTL, TestLab, counted, eventually, nft, require_programs, run, within,
};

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
    assert_closes(&lab, "output", "ip daddr 10.244.0.0/16", "n1", "10.96.0.80:80");
    lab.finish();
}

#[test]
fn several_endpoints_show_the_pod_range_and_their_port() {
    let mut lab = cluster("view-range", "");
    let second =
        lab.add_pod_as("n1", "lab", [("app".to_owned(), "web".to_owned())].into()).unwrap();
    serve(&lab, &second, PORT);
    let world = lab.namespace(WORLD).unwrap();
    let node_port: SocketAddr = NODE_PORT.parse().unwrap();
    eventually("the second endpoint answers", || {
        tcp(&world, node_port).is_ok_and(|answer| answer.server == second)
    });

    assert_closes(&lab, "forward", "ip daddr 10.244.0.0/16 tcp dport 8080", WORLD, NODE_PORT);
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

/// Such an entry has no room for conntrack labels.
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
fn a_rule_holds_for_a_flow_whose_entry_has_begun_with_the_server() {
    let mut lab = cluster("view-reversed", "");
    require_programs(&[SYSCTL]);
    on_node(&lab, "sysctl net.netfilter.nf_conntrack_udp_timeout=1");
    let published = add_pod_with_host_port(&mut lab, "n1", "published", (8081, PORT));
    let server = lab.namespace(&published).unwrap().run(|| UdpSocket::bind(("0.0.0.0", PORT)));
    let server = server.unwrap().unwrap();
    server.set_read_timeout(Some(PATIENCE)).unwrap();

    let client = udp_socket(&lab.namespace(WORLD).unwrap(), HOST_PORT.parse().unwrap()).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    let arrival = || client.send(b"?").and_then(|_| server.recv_from(&mut [0; 8]));
    let (_, seen) = within(Duration::from_secs(20), arrival);

    filter(&lab, "forward", "iifname eth0 ip daddr 10.244.0.0/16 drop");
    let node = lab.namespace("n1").unwrap();
    let entries = || node.run(|| fs::read_to_string("/proc/thread-self/net/nf_conntrack"));
    eventually("the entry expires", || !entries().unwrap().unwrap().contains("port=8081"));

    on_node(&lab, "sysctl net.netfilter.nf_conntrack_udp_timeout=100");
    server.send_to(b"!", seen).unwrap();
    eventually("the server's datagram has passed", || client.recv(&mut [0; 8]).is_ok());
    assert_eq!(arrival().unwrap_err().kind(), ErrorKind::WouldBlock);
    lab.finish();
}

#[test]
fn a_rule_against_spoofed_loopback_addresses_leaves_the_hosts_own_ports_open() {
    let lab = cluster("view-loopback", "");
    filter(&lab, "input", "iifname lo accept; ip saddr 127.0.0.0/8 drop");
    let node = lab.namespace("n1").unwrap();
    eventually("the NodePort answers on loopback", || connects(&node, "127.0.0.1:30080"));
    lab.finish();
}

#[test]
fn a_setting_keeps_the_endpoints_hidden() {
    let lab = cluster("view-off", "[firewall]\nshow_endpoints = false\n");
    filter(&lab, "forward", "iifname eth0 ct state new ip daddr 10.244.0.0/16 drop");
    assert_recovers(&lab, "a rule for the pod range");
    assert_closes(&lab, "forward", "tcp dport 30080", WORLD, NODE_PORT);
    lab.finish();
}

/// The manual of release 0.1.2 had this rule.
#[test]
fn a_rule_for_a_published_port_on_the_interface_keeps_working() {
    let mut lab = cluster("view-kept", "");
    require_programs(&[IPTABLES]);
    publish(&mut lab);
    let world = lab.namespace(WORLD).unwrap();
    eventually("the host port answers", || connects(&world, HOST_PORT));

    lab.stop("n1").unwrap();
    on_node(
        &lab,
        "iptables-nft -N DOCKER-USER; iptables-nft -A FORWARD -j DOCKER-USER; \
         iptables-nft -A DOCKER-USER -i eth0 -o weft0 -p tcp --dport 8081 -j DROP",
    );
    lab.start("n1").unwrap();
    assert_recovers(&lab, "a restart");
    assert!(!connects(&world, HOST_PORT));
    assert!(udp(&world, HOST_PORT.parse().unwrap()).is_ok());
    lab.finish();
}
