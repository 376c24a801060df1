//! New connections on a node whose daemon is down.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use weft::lab::{Family, Lab, LabConfig, Plan, WORLD};

use super::{
    PATIENCE, PORT, REQUIRED, SERVICE, allow_only, cluster, connect, filter_wire, is_blocked,
    reaches, server, status, until_cached, until_opened_in_kernel, write,
};
use crate::common::service::{Connection, ask, serve, udp_socket};
use crate::common::{
    IP, NFT, TestLab, daemon, eventually, require_fast_path, require_programs, run,
    unexpected_problems, within,
};

fn kill(lab: &mut Lab, node: &str, other: &str) {
    lab.kill(node).unwrap();
    lab.wait_for_map(&[other], PATIENCE).unwrap();
}

#[test]
fn the_host_reaches_a_pod_if_the_daemon_dies_right_after_its_start() {
    require_fast_path();
    require_programs(&[NFT, IP]);
    let config = LabConfig {
        nodes: 1,
        pods_per_node: 1,
        extra: REQUIRED.to_owned(),
        ..LabConfig::new("early")
    };
    let mut lab = TestLab::up(config);
    lab.kill("n1").unwrap();
    let neighbors = run(&lab.namespace("n1").unwrap(), "ip neighbor show dev weft0 nud permanent");
    assert_eq!(neighbors.lines().count(), 2, "{neighbors}");
    assert!(reaches(&lab, "n1", "n1-p1"));
    lab.finish();
}

#[test]
fn every_path_works_and_the_next_daemon_adopts_its_connections() {
    require_programs(&[NFT, ("dig", "bind9-dnsutils")]);
    let mut lab = cluster("paths", "[dns]\naddresses = [\"10.96.0.10\", \"fd00:10:96::a\"]\n");
    let node = Plan::node(Family::V4, 1).ip();
    let mut paths = vec![("n1-p2", SocketAddr::new(node, PORT), "n1")];
    for (pod, port) in [("n1-p1", 30_001), ("n2-p1", 30_002)] {
        let ports = ["TCP", "UDP"].map(|protocol| {
            format!(
                "{{name: {}, protocol: {protocol}, port: {PORT}, nodePort: {port}}}",
                protocol.to_lowercase()
            )
        });
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {pod}, namespace: lab}}, \
             spec: {{type: NodePort, selector: {{lab/pod: {pod}}}, ports: [{}]}}}}",
            ports.join(", ")
        );
        write(&lab, &format!("{pod}.yaml"), &service);
        until_opened_in_kernel(&lab, "n1", WORLD, (node, port).into());
        paths.extend([WORLD, "n1", "n2", "n1-p1"].map(|from| (from, (node, port).into(), pod)));
    }
    for (family, service) in Family::ALL.into_iter().zip(SERVICE) {
        paths.push(("n1-p2", (Plan::world(family).ip(), PORT).into(), WORLD));
        paths.extend(
            ["n1-p2", "n2-p2"].map(|pod| ("n1", server(&lab, pod, family == Family::V4), pod)),
        );
        paths.extend(["n1", "n1-p2"].map(|from| (from, service.parse().unwrap(), "n2-p1")));
    }
    for host in ["n1", WORLD] {
        serve(&lab, host, PORT);
    }

    kill(&mut lab, "n1", "n2");
    let mut connections = Vec::new();
    for (from, to, expected) in paths {
        let client = lab.namespace(from).unwrap();
        let connection = within(PATIENCE, || {
            Connection::open(&client, to).map_err(|error| format!("{from} to {to}: {error}"))
        });
        let answer = within(PATIENCE, || {
            ask(&udp_socket(&client, to).unwrap())
                .map_err(|error| format!("{from} to {to}: {error}"))
        });
        assert_eq!([&connection.first.server, &answer.server], [expected; 2], "{from} to {to}");
        connections.push(connection);
    }
    for server in ["@10.96.0.10", "+tcp @10.96.0.10", "@fd00:10:96::a"] {
        let dig = format!("dig +short {server} web.lab.svc.cluster.local");
        assert_eq!(run(&lab.namespace("n1-p2").unwrap(), &dig).trim(), "10.96.0.80", "{dig}");
    }

    // In the end only the switch forwards, so it must have learned the translations.
    lab.start("n1").unwrap();
    lab.wait_for_map(&["n1", "n2"], PATIENCE).unwrap();
    lab.stop("n1").unwrap();
    let userspace = daemon::start(&lab, "n1", &["--fast-path", "off"], |text| text);
    daemon::wait_until_ready(&lab, "n1");
    connect(&lab, "n1-p2", SERVICE[0].parse().unwrap());
    connect(&lab, "n2-p2", server(&lab, "n1-p2", true));
    assert!(!status(&lab, "n1").active);
    for mut connection in connections {
        assert_eq!(connection.again().unwrap().seen, connection.first.seen);
    }
    daemon::stop(userspace);
    lab.finish();
}

#[test]
fn only_known_verdicts_and_the_own_node_pass_a_policy() {
    require_programs(&[NFT]);
    let mut lab = cluster("known", "");
    let [known, unknown] = [true, false].map(|is_ipv4| server(&lab, "n2-p2", is_ipv4));
    for client in ["n1-p2", "n1-p1"] {
        allow_only(&lab, client);
        until_opened_in_kernel(&lab, "n2", client, known);
    }
    kill(&mut lab, "n2", "n1");
    connect(&lab, "n1-p1", known);
    connect(&lab, "n2", unknown);
    assert!(is_blocked(&lab, "n1-p1", unknown));
    assert!(is_blocked(&lab, "n1-p2", known), "a revoked verdict has survived");
    lab.finish();
}

#[test]
fn a_flood_neither_evicts_nor_blocks_another_pod() {
    let mut lab = cluster("flood", "");
    let services = SERVICE.map(|service| service.parse::<SocketAddr>().unwrap());
    until_opened_in_kernel(&lab, "n1", "n1-p1", services[0]);
    kill(&mut lab, "n1", "n2");
    let open = || Vec::from_iter((0..20).map(|_| connect(&lab, "n1-p1", services[0])));
    let earlier = open();
    // That is almost twice the capacity.
    let flood = || {
        for port in 9000..u16::MAX {
            UdpSocket::bind(("0.0.0.0", port)).unwrap().send_to(b"x", services[0]).unwrap();
        }
    };
    lab.namespace("n1-p2").unwrap().run(flood).unwrap();
    for mut connection in earlier.into_iter().chain(open()) {
        assert_eq!(connection.again().unwrap().server, "n2-p1");
    }
    lab.finish();
}

#[test]
fn with_required_encryption_only_local_traffic_continues() {
    require_programs(&[NFT]);
    let mut lab = cluster("sealed", "[encryption]\nmode = \"require\"\n");
    let [world, other_node] = [Plan::world(Family::V4), Plan::node(Family::V4, 1)]
        .map(|host| SocketAddr::new(host.ip(), PORT));
    for host in ["n1", WORLD] {
        serve(&lab, host, PORT);
    }
    let local = [world, server(&lab, "n2-p1", true), SERVICE[0].parse().unwrap()];
    let remote = [other_node, server(&lab, "n1-p1", true)];
    for to in remote {
        connect(&lab, "n2-p2", to);
    }
    for to in local {
        until_opened_in_kernel(&lab, "n2", "n2-p2", to);
    }
    lab.kill("n2").unwrap();
    eventually("external hosts are withheld", || is_blocked(&lab, "n2-p2", world));
    for to in &local[1..] {
        connect(&lab, "n2-p2", *to);
    }
    assert_eq!(remote.map(|to| is_blocked(&lab, "n2-p2", to)), [true; 2]);
    lab.finish();
}

#[test]
fn peers_keep_a_node_and_its_endpoints_while_its_kernel_answers() {
    let mut lab = cluster("kept", "");
    let service = SERVICE[0].parse().unwrap();
    kill(&mut lab, "n2", "n1");
    let is_reported =
        || format!("{:?}", unexpected_problems(&lab, "n1")).contains("weftd does not answer on n2");
    eventually("the status names the node", is_reported);
    eventually("the grace period of its pods is over", || {
        lab.admin("n1")
            .unwrap()
            .nodes()
            .unwrap()
            .iter()
            .any(|node| node.name == "n2" && node.since_s > 7)
    });
    assert_eq!(connect(&lab, "n1-p2", service).first.server, "n2-p1");
    // A new policy still knows the labels of that node's pods.
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: only, namespace: lab}, \
        spec: {podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {lab/pod: n2-p2}}}]}]}}";
    write(&lab, "policy.yaml", policy);
    let guarded = server(&lab, "n1-p1", true);
    eventually("the policy applies", || is_blocked(&lab, "n2-p1", guarded));
    connect(&lab, "n2-p2", guarded);

    filter_wire(&lab, "udp dport 4789 drop");
    eventually("the Service has no endpoint", || {
        let attempt = Connection::open_within(
            &lab.namespace("n1-p2").unwrap(),
            service,
            Duration::from_secs(1),
        );
        attempt.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    });
    assert!(!is_reported());
    lab.finish();
}

#[test]
fn a_client_with_session_affinity_stays_with_one_endpoint() {
    let mut lab = cluster("sticky", "");
    let [one, two] = ["n2-p1", "n2-p2"].map(|pod| server(&lab, pod, true).ip());
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: sticky, namespace: lab}}, spec: {{clusterIP: 10.96.0.81, \
         sessionAffinity: ClientIP, ports: [{{port: 80}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: sticky, namespace: lab}}, \
         subsets: [{{addresses: [{{ip: {one}}}, {{ip: {two}}}], ports: [{{port: {PORT}}}]}}]}}"
    );
    write(&lab, "sticky.yaml", &service);
    let to = "10.96.0.81:80".parse().unwrap();
    let mut first = connect(&lab, "n1-p1", to);
    until_cached(&lab, &["n1"], || drop(first.again().unwrap()));
    kill(&mut lab, "n1", "n2");
    for client in ["n1-p1", "n1-p2"] {
        let servers = Vec::from_iter((0..20).map(|_| connect(&lab, client, to).first.server));
        assert!(servers.iter().all(|server| *server == servers[0]), "{servers:?}");
    }
    lab.finish();
}
