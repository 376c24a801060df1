//! New connections on a node whose daemon is down.
//!
//! # Limits
//!
//! - With required encryption, traffic with external hosts waits, because any of them may have become a node. That
//!   lasts until the next daemon hears a peer, or for 5 s after its start.
//! - The last known policies also apply to the clients of the node's NodePorts whose endpoint is on another node.
//! - Another node's pod that uses a host port, a `Local` NodePort or the host's DNAT connects only if it has done
//!   so before. Routed clients reach those pods of other nodes that any of them has reached before. After a crash
//!   during a change, such connections wait for up to 3 s, and the change may not apply.
//! - The node's pods reach no new Service, not even at another node's NodePort. Up to 32,768 clients keep their
//!   session affinity, and a client with a local endpoint may count twice. Without Kubernetes, the node's pods get
//!   new connections only if their Service has no other endpoints.
//! - When the connection table is full, the client with the most entries loses one. The kernel forwards all
//!   established TCP connections, up to `flows_max`.
//! - ICMP errors are forwarded, but not sent. Packets from outside that exceed the pods' MTU therefore pass as they
//!   are, except across an IPv6 underlay. After a crash, this and the selection by hash begin within 3 s.
//! - If a node that answers DNS is silent for a second, the resolvers' retries go to the next node. Open DNS
//!   connections over TCP are closed. Pods with domain policies open no connections that a name allows. A daemon
//!   that hangs holds the DNS address, so its host resolves nothing until the watchdog or the liveness probe ends
//!   it.
//! - During a handover, DNS queries over UDP that no other node can take wait for the new daemon. With required
//!   encryption, a query may time out.
//! - Nothing watches the host's rules, so `bypass = "auto"` ends after 4 s, and direct routing within 9 s. A
//!   program that enables forwarding has to wait for the daemon.
//! - `rp_filter=1` on `weft0` stops traffic through the host. Accept rules are not added in advance, because they
//!   would override later deny rules. Traffic through a recreated VPN device is dropped. Packets above a lowered
//!   MTU on a VPN or IPv6 underlay are dropped too, because the programs can neither report nor fragment them.
//! - In a DaemonSet, the routes of `kernel_table` stay, because IPv4 routes cannot expire and no process outlives
//!   the container.
//! - Peers with the fast path probe up to 500 such nodes, once a second. They give a node up when its subnet is no
//!   longer reserved (`[lease] hold_s`), when another node takes its subnet or address, or when a gossip key is
//!   removed. If it stops answering, they drop its routes within 60 s, and restore them once it answers again.
//! - Without Kubernetes, a peer has the node's pods as it last saw them. Above 1000 pods in the cluster, the peer
//!   saves them for its own restart only once it has noticed the outage. `weft status` reports a node whose pods it
//!   lacks.
//! - A peer that forwards in userspace learns of up to 32 such nodes from the peers with the fast path, so one of
//!   those has to be running.

mod dns;
mod remembered;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use lab::{Family, Lab, LabConfig, Plan, UNDERLAY, WORLD, socket};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::UdpGsoSegment;
use socket2::{Domain, Protocol, Socket, Type};

use super::{
    PATIENCE, PORT, RANGES, REQUIRED, SERVICE, allow_only, array, cluster, connect, filter_wire,
    is_blocked, reaches, server, start, status, sticky_service, until_cached,
    until_opened_in_kernel, write,
};
use crate::common::service::{Connection, ask, ask_at_length, serve, silent, udp_socket};
use crate::common::{
    IP, NFT, TestLab, daemon, eventually, nft, require_fast_path, require_programs, run,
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

#[test(costly)]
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
        paths.push(("n1", (Ipv4Addr::LOCALHOST, port).into(), pod));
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

    let host = lab.namespace("n1").unwrap();
    nft(
        &host,
        "table inet qos { chain c { type filter hook postrouting priority 0; meta priority set 1:10 ; }; }",
    );
    // As for a routing daemon. Without the daemon, `weft0` has no carrier.
    let linkdown = |path: &str| format!("/proc/sys/net/{path}/ignore_routes_with_linkdown");
    for path in ["ipv4/conf/all", "ipv6/conf/all"] {
        host.run(|| fs::write(linkdown(path), "1")).unwrap().unwrap();
    }
    eventually("only weft0 is exempt", || {
        let read = |path| host.run(|| fs::read_to_string(linkdown(path))).unwrap().unwrap();
        ["ipv4/conf/eth0", "ipv4/conf/all", "ipv6/conf/weft0"].map(read) == ["1\n", "0\n", "0\n"]
    });
    run(&host, "ip neighbor flush dev weft0 nud all");
    eventually("the neighbors are restored", || {
        run(&host, "ip neighbor show dev weft0 nud permanent").lines().count() == 2
    });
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
        for client in ["n1-p2", "n1"] {
            let answer = run(&lab.namespace(client).unwrap(), &dig);
            assert_eq!(answer.trim(), "10.96.0.80", "{client}: {dig}");
        }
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
    // The verdicts outlive a daemon that has only inherited them.
    lab.stop("n2").unwrap();
    lab.start("n2").unwrap();
    lab.wait_for_map(&["n1", "n2"], PATIENCE).unwrap();
    kill(&mut lab, "n2", "n1");
    connect(&lab, "n1-p1", known);
    connect(&lab, "n2", unknown);
    assert!(is_blocked(&lab, "n1-p1", unknown));
    assert!(is_blocked(&lab, "n1-p2", known), "a revoked verdict has survived");
    let socket = udp_socket(&lab.namespace("n1-p2").unwrap(), known).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    silent("fragments", &ask_at_length(&socket, 4000));

    // A daemon that does not know the client yet must not give it a verdict.
    lab.kill("n1").unwrap();
    lab.launch("n2").unwrap();
    within(2 * PATIENCE, || {
        assert!(is_blocked(&lab, "n1-p2", known), "an unknown pod has passed");
        let status = lab.admin("n2").unwrap().status().ok();
        status.filter(|status| status.uptime_s > 4).ok_or("the daemon is starting")
    });
    lab.finish();
}

#[test(costly)]
fn a_policy_stops_nothing_in_the_direction_that_it_leaves_open() {
    require_programs(&[NFT]);
    let mut lab = cluster("one-way", "");
    let policies = [("n1-p1", "Ingress"), ("n1-p2", "Egress")].map(|(pod, closed)| {
        format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: {pod}, namespace: lab}}, \
             spec: {{podSelector: {{matchLabels: {{lab/pod: {pod}}}}}, policyTypes: [{closed}]}}}}"
        )
    });
    write(&lab, "policy.yaml", &policies.join("\n---\n"));
    let [client, server_only, remote] =
        ["n1-p1", "n1-p2", "n2-p2"].map(|pod| server(&lab, pod, true));
    eventually("the policies apply", || is_blocked(&lab, "n2-p2", client));
    until_opened_in_kernel(&lab, "n1", "n1-p1", server(&lab, "n2-p1", true));

    kill(&mut lab, "n1", "n2");
    connect(&lab, "n1-p1", remote);
    connect(&lab, "n2-p2", server_only);
    connect(&lab, "n1-p1", server_only);
    assert!(is_blocked(&lab, "n2-p2", client));
    assert!(is_blocked(&lab, "n1-p2", remote));
    assert!(is_blocked(&lab, "n1-p2", client));
    lab.finish();
}

#[test(costly)]
fn a_flood_neither_evicts_nor_blocks_another_pod() {
    let mut lab = cluster("flood", "");
    let services = SERVICE.map(|service| service.parse::<SocketAddr>().unwrap());
    until_opened_in_kernel(&lab, "n1", "n1-p1", services[0]);
    let mut idle = connect(&lab, "n1-p2", services[0]);
    let flood = |lab: &Lab, ports: std::ops::Range<u16>| {
        let send = |port| {
            UdpSocket::bind(("0.0.0.0", port)).unwrap().send_to(b"x", services[0]).unwrap();
        };
        lab.namespace("n1-p2").unwrap().run(|| ports.for_each(send)).unwrap();
    };
    // The daemon makes room once three quarters of the table are in use.
    flood(&lab, 9000..35_000);
    eventually("the table is crowded", || status(&lab, "n1").flows > 24_576);
    eventually("idle flows are evicted", || status(&lab, "n1").flows < 24_576);
    kill(&mut lab, "n1", "n2");
    idle.again().unwrap();
    let open = || Vec::from_iter((0..20).map(|_| connect(&lab, "n1-p1", services[0])));
    let earlier = open();
    // That is almost twice the capacity.
    flood(&lab, 9000..u16::MAX);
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

#[test(costly)]
fn peers_keep_a_node_and_its_endpoints_while_its_kernel_answers() {
    require_programs(&[NFT]);
    let mut lab = start(LabConfig {
        nodes: 3,
        extra: format!("{REQUIRED}{RANGES}"),
        ..LabConfig::new("kept")
    });
    let service = SERVICE[0].parse().unwrap();
    lab.kill("n2").unwrap();
    let is_reported_in = |lab: &Lab| {
        format!("{:?}", unexpected_problems(lab, "n1")).contains("weftd does not answer on n2")
    };
    eventually("the status names the node", || is_reported_in(&lab));
    eventually("its pods are saved", || {
        socket(lab.dir(), "n1").with_file_name("departed-pods.json").exists()
    });
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    let is_reported = || is_reported_in(&lab);
    eventually("the next daemon has outlasted its own grace period", || {
        lab.admin("n1").unwrap().status().unwrap().uptime_s > 7
    });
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

    filter_wire(&lab, &format!("ip daddr {} drop", Plan::node(Family::V4, 2).ip()));
    eventually("the Service has no endpoint", || {
        let attempt = Connection::open_within(
            &lab.namespace("n1-p2").unwrap(),
            service,
            Duration::from_secs(1),
        );
        attempt.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    });
    assert!(!is_reported());

    run(&lab.namespace(UNDERLAY).unwrap(), "nft flush ruleset");
    eventually("its pods return with its link", || {
        let client = lab.namespace("n1-p2").unwrap();
        Connection::open_within(&client, service, Duration::from_secs(1)).is_ok()
    });
    lab.finish();
}

#[test(costly)]
fn a_peer_without_routes_to_such_a_node_finds_it() {
    require_programs(&[NFT]);
    let extra = format!("{REQUIRED}{RANGES}");
    let mut lab =
        start(LabConfig { nodes: 3, pods_per_node: 1, extra, ..LabConfig::new("witness") });
    let unattended = server(&lab, "n2-p1", true);
    lab.kill("n2").unwrap();
    let is_reported = |lab: &Lab| {
        format!("{:?}", unexpected_problems(lab, "n1")).contains("weftd does not answer on n2")
    };

    // Turning the fast path off removes its maps, as a reboot does.
    lab.stop("n1").unwrap();
    let userspace = daemon::start(&lab, "n1", &["--fast-path", "off"], |text| text);
    daemon::wait_until_ready(&lab, "n1");
    eventually("the userspace peer keeps the node", || is_reported(&lab));
    connect(&lab, "n1-p1", unattended);
    daemon::stop(userspace);

    lab.launch("n1").unwrap();
    daemon::wait_until_ready(&lab, "n1");
    eventually("its own probes are answered", || is_reported(&lab));
    connect(&lab, "n1-p1", unattended);
    lab.finish();
}

#[test(costly)]
fn a_session_with_such_a_node_survives_a_restart_of_the_only_other_daemon() {
    let mut lab = cluster("alone", "");
    let service = sticky_service(&lab, &["n2-p1"]);
    connect(&lab, "n1-p1", service);
    kill(&mut lab, "n2", "n1");

    lab.stop("n1").unwrap();
    lab.launch("n1").unwrap();
    // The grace period of the restart hides that the switch has no route to that node.
    within(3 * PATIENCE, || {
        let admin = lab.admin("n1").map_err(|error| error.to_string())?;
        let status = admin.status().map_err(|error| error.to_string())?;
        (status.ready && status.uptime_s > 7).then_some(()).ok_or_else(|| format!("{status:?}"))
    });
    for client in ["n1-p1", "n1-p2"] {
        connect(&lab, client, service).many(20).unwrap();
    }
    lab.finish();
}

#[test(costly)]
fn large_writes_and_a_smaller_route_mtu_need_no_daemon() {
    const SEGMENT_LEN: usize = 1000;
    require_programs(&[NFT]);
    let mut lab = cluster("large", "");
    let client = lab.namespace("n1-p1").unwrap();
    let to = SocketAddr::new(server(&lab, "n2-p1", true).ip(), 9000);
    let receiver = lab.namespace("n2-p1").unwrap().run(|| UdpSocket::bind(to)).unwrap().unwrap();
    receiver.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let sender = udp_socket(&client, to).unwrap();
    setsockopt(&sender, UdpGsoSegment, &SEGMENT_LEN.try_into().unwrap()).unwrap();
    let arrives = || {
        sender.send(&[7; 3 * SEGMENT_LEN]).unwrap();
        (0..3).all(|_| receiver.recv(&mut [0; 3 * SEGMENT_LEN]).is_ok_and(|len| len == SEGMENT_LEN))
    };

    kill(&mut lab, "n1", "n2");
    // This ends the bypass, as does the absence of the daemon after a while.
    array::<[u64; 3]>(&lab, "n1", "limits_1").set(0, [0; 3], 0).unwrap();
    eventually("the segments arrive", arrives);

    run(&lab.namespace("n1").unwrap(), "ip route add 192.168.77.2 dev eth0 mtu 900");
    eventually("they arrive in outer fragments", arrives);
    lab.finish();
}

#[test(costly)]
fn external_datagrams_above_the_pods_mtu_reach_node_ports() {
    const LENGTHS: [usize; 2] = [1472, 3000];
    require_programs(&[NFT]);
    let mut lab = cluster("oversize", "");
    let client = lab.namespace(WORLD).unwrap();
    let targets = [("n1-p1", 30_001), ("n2-p1", 30_002)].map(|(pod, port)| {
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {pod}, namespace: lab}}, spec: {{type: NodePort, \
             selector: {{lab/pod: {pod}}}, ports: [{{protocol: UDP, port: {PORT}, nodePort: {port}}}]}}}}"
        );
        write(&lab, &format!("{pod}.yaml"), &service);
        SocketAddr::new(Plan::node(Family::V4, 1).ip(), port)
    });
    for to in targets {
        let socket = udp_socket(&client, to).unwrap();
        within(PATIENCE, || ask(&socket));
        until_cached(&lab, &["n1"], || drop(ask(&socket).unwrap()));
    }

    for node in ["n1", "n2"] {
        lab.stop(node).unwrap();
        for to in targets {
            for len in LENGTHS {
                run(&client, "ip route flush cache");
                // As under Linux, the first one may only teach the client the path's MTU.
                let socket = udp_socket(&client, to).unwrap();
                socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
                within(PATIENCE, || {
                    let answer = ask_at_length(&socket, len);
                    answer.map_err(|error| format!("{len} bytes to {to} without {node}: {error}"))
                });
            }
        }
    }
    lab.finish();
}

#[test(costly)]
fn a_pod_with_an_egress_address_reconnects_to_its_servers() {
    const ADDRESS: &str = "192.168.77.250";
    require_programs(&[NFT]);
    let mut lab = cluster("egress", "");
    serve(&lab, WORLD, PORT);
    let world = SocketAddr::new(Plan::world(Family::V4).ip(), PORT);
    let object = format!(
        "{{apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {{name: out}}, spec: {{addresses: [{ADDRESS}], \
         namespaceSelector: {{}}, nodeSelector: {{matchLabels: {{kubernetes.io/hostname: n2}}}}}}}}"
    );
    write(&lab, "egress.yaml", &object);
    let has_address = |connection: &Connection| connection.first.seen.to_string() == ADDRESS;

    // The last pod is on the holder.
    for (node, client) in [("n1", "n1-p1"), ("n2", "n2-p1")] {
        eventually("the address applies", || has_address(&connect(&lab, client, world)));
        until_cached(&lab, &[node], {
            let mut connection = connect(&lab, client, world);
            move || drop(connection.again().unwrap())
        });

        lab.kill(node).unwrap();
        let mut connection = connect(&lab, client, world);
        assert!(has_address(&connection), "{client}");

        lab.start(node).unwrap();
        lab.wait_for_map(&["n1", "n2"], PATIENCE).unwrap();
        connection.many(20).unwrap();
    }
    lab.finish();
}

#[test(costly)]
fn routed_clients_and_the_other_ports_of_a_foreign_balancer_ip_keep_working() {
    require_programs(&[NFT]);
    let mut lab = cluster("routed", "load_balancer_pool = [\"198.18.0.1/32\"]\n");
    serve(&lab, WORLD, PORT);
    let balancer = Plan::world(Family::V4).ip();
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: front, namespace: lab}}, spec: {{type: LoadBalancer, \
         selector: {{lab/pod: n2-p1}}, ports: [{{port: 80, targetPort: {PORT}}}]}}, \
         status: {{loadBalancer: {{ingress: [{{ip: {balancer}}}]}}}}}}"
    );
    write(&lab, "front.yaml", &service);
    until_opened_in_kernel(&lab, "n1", "n1-p1", (balancer, 80).into());

    run(&lab.namespace(UNDERLAY).unwrap(), "ip route add 10.244.0.0/16 via 192.168.77.1");
    run(&lab.namespace(WORLD).unwrap(), "ip route add 10.244.0.0/16 via 203.0.113.1");
    let remote = server(&lab, "n2-p2", true);
    let mut earlier = connect(&lab, WORLD, remote);
    until_cached(&lab, &["n1"], || drop(earlier.again().unwrap()));

    lab.kill("n1").unwrap();
    assert_eq!(connect(&lab, "n1-p1", (balancer, PORT).into()).first.server, WORLD);
    let mut routed = connect(&lab, WORLD, remote);
    assert_eq!(routed.first.seen, earlier.first.seen);
    within(PATIENCE, || ask(&udp_socket(&lab.namespace(WORLD).unwrap(), remote).unwrap()));

    lab.start("n1").unwrap();
    lab.wait_for_map(&["n1", "n2"], PATIENCE).unwrap();
    routed.many(20).unwrap();

    // A policy ends the verdict for all ports.
    let mut last = connect(&lab, WORLD, remote);
    until_cached(&lab, &["n1"], || drop(last.again().unwrap()));
    allow_only(&lab, "n1-p1");
    eventually("the policy applies", || is_blocked(&lab, WORLD, remote));
    kill(&mut lab, "n1", "n2");
    assert!(is_blocked(&lab, WORLD, remote));
    lab.finish();
}

#[test(costly)]
fn the_hosts_own_dnat_and_a_local_node_port_keep_working() {
    require_programs(&[NFT]);
    let mut lab = cluster("forwarded", "");
    let node = Plan::node(Family::V4, 1).ip();
    let rule = format!(
        "meta l4proto {{ tcp, udp }} th dport 9000 dnat to {}",
        server(&lab, "n1-p1", true)
    );
    nft(
        &lab.namespace("n1").unwrap(),
        &format!(
            "table ip t {{ chain c {{ type nat hook prerouting priority dstnat; {rule}; }}; }}"
        ),
    );
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: local, namespace: lab}}, spec: {{type: NodePort, \
         externalTrafficPolicy: Local, selector: {{lab/pod: n1-p1}}, ports: [{{protocol: UDP, port: {PORT}, nodePort: 30001}}]}}}}"
    );
    write(&lab, "local.yaml", &service);
    let ask_from = |lab: &Lab, client: &str, port: u16| {
        let client = lab.namespace(client).unwrap();
        within(PATIENCE, || {
            let socket = udp_socket(&client, (node, port).into()).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            ask(&socket)
        })
    };
    ask_from(&lab, "n2-p1", 30_001);

    let clients = ["n1-p2", "n2-p1", "n2"];
    let forwarded = SocketAddr::new(node, 9000);
    for client in clients {
        ask_from(&lab, client, 9000);
    }

    let packets_of_switch = || {
        let of_kernel = status(&lab, "n1").packets;
        lab.admin("n1").unwrap().counters().unwrap().received - of_kernel
    };
    let mut open = Vec::from(clients.map(|client| connect(&lab, client, forwarded)));
    eventually("the kernel has the connections", || {
        const ROUNDS: u64 = 20;
        let before = packets_of_switch();
        for _ in 0..ROUNDS {
            open.iter_mut().for_each(|connection| drop(connection.again().unwrap()));
        }
        packets_of_switch() < before + ROUNDS
    });

    kill(&mut lab, "n1", "n2");
    lab.kill("n2").unwrap();
    for (client, earlier) in clients.into_iter().zip(&mut open) {
        assert_eq!(ask_from(&lab, client, 9000).seen, earlier.again().expect(client).seen);
    }
    open.extend(clients.map(|client| connect(&lab, client, forwarded)));
    assert_eq!(ask_from(&lab, "n2-p1", 30_001).server, "n1-p1");

    lab.launch("n1").unwrap();
    lab.start("n2").unwrap();
    lab.wait_for_map(&["n1", "n2"], PATIENCE).unwrap();
    for mut connection in open {
        connection.many(20).unwrap();
    }
    lab.finish();
}

#[test(costly)]
fn sessions_and_idle_connections_of_the_switch_survive() {
    require_programs(&[NFT]);
    let mut lab = cluster("sticky", "");
    let clients = ["n1", "n1-p1", "n1-p2"];
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: out, namespace: lab}, \
        spec: {podSelector: {}, policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]}}";
    write(&lab, "policy.yaml", policy);
    let to = sticky_service(&lab, &["n2-p1"]);
    // These are too short to be cached for their traffic.
    let open = |client| {
        within(PATIENCE, || {
            lab.namespace(client)
                .unwrap()
                .run(|| TcpStream::connect_timeout(&to, Duration::from_secs(1)))
                .unwrap()
        })
    };
    let idle = clients.map(open);
    sticky_service(&lab, &["n2-p1", "n2-p2", "n1-p1", "n1-p2"]);
    let started = lab.admin("n1").unwrap().status().unwrap().uptime_s;
    eventually("the kernel has the connections and the new endpoints", || {
        status(&lab, "n1").flows >= idle.len()
            && lab.admin("n1").unwrap().status().unwrap().uptime_s > started + 2
    });
    kill(&mut lab, "n1", "n2");
    for (client, stream) in clients.into_iter().zip(idle) {
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        assert_eq!(Connection::of(stream).unwrap().again().unwrap().server, "n2-p1");
        assert_eq!(connect(&lab, client, to).first.server, "n2-p1", "{client}");
    }
    lab.finish();
}

#[test(costly)]
fn fragments_and_icmp_errors_pass_also_after_a_capture() {
    require_programs(&[NFT]);
    let mut lab = cluster("unusual", "");
    serve(&lab, WORLD, PORT);
    let capture = ["capture", "--port", "9", "--socket"];
    let mut capture = Command::new(env!("CARGO_BIN_EXE_weft"))
        .args(capture)
        .arg(socket(lab.dir(), "n1"))
        .spawn()
        .unwrap();
    eventually("the pods are in the switch", || status(&lab, "n1").pods == 0);
    kill(&mut lab, "n1", "n2");
    capture.wait().unwrap();

    let client = lab.namespace("n1-p1").unwrap();
    let mut targets = Vec::from(SERVICE.map(|service| service.parse().unwrap()));
    for family in Family::ALL {
        targets.extend(["n1-p2", "n2-p1"].map(|pod| server(&lab, pod, family == Family::V4)));
        targets.push((Plan::world(family).ip(), PORT).into());
    }
    let request = |to, len| {
        let socket = udp_socket(&client, to).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        ask_at_length(&socket, len)
    };
    for to in &targets {
        eventually(&format!("{to} gets a large datagram"), || request(*to, 4000).is_ok());
    }
    let reject = format!(
        "table inet t {{ chain c {{ type filter hook input priority 0; udp dport {PORT} reject; }}; }}"
    );
    for place in ["n1-p2", "n2-p1", WORLD] {
        nft(&lab.namespace(place).unwrap(), &reject);
    }
    for to in targets {
        eventually(&format!("{to} refuses"), || {
            request(to, 1).is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
        });
    }
    lab.finish();
}

#[test(costly)]
fn protocols_without_ports_pass_unless_a_policy_applies() {
    const ESP: i32 = 50;
    const GRE: i32 = 47;
    require_programs(&[NFT]);
    let mut lab = cluster("portless", "");
    serve(&lab, WORLD, PORT);
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed, namespace: lab}, \
        spec: {podSelector: {matchLabels: {lab/pod: n1-p2}}}}";
    write(&lab, "policy.yaml", policy);
    let guarded = server(&lab, "n1-p2", true);
    eventually("the policy applies", || is_blocked(&lab, "n1-p1", guarded));
    kill(&mut lab, "n1", "n2");

    let is_answered = |place: &str, to: SocketAddr, protocol: i32, len: usize| {
        let [client, server] = ["n1-p1", place].map(|place| {
            let open =
                || Socket::new(Domain::for_address(to), Type::RAW, Some(Protocol::from(protocol)));
            // This type has the same calls for datagrams.
            let socket = UdpSocket::from(lab.namespace(place).unwrap().run(open).unwrap().unwrap());
            socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            socket
        });
        let payload = vec![0; len];

        client.send_to(&payload, (to.ip(), 0)).unwrap();
        server.recv_from(&mut [0]).is_ok_and(|(_, from)| {
            server.send_to(&payload, from).unwrap();
            client.recv(&mut [0]).is_ok()
        })
    };

    for family in Family::ALL {
        let remote = server(&lab, "n2-p1", family == Family::V4);
        let world = SocketAddr::new(Plan::world(family).ip(), 0);
        for (place, to) in [("n2-p1", remote), (WORLD, world)] {
            for protocol in [ESP, GRE] {
                eventually(&format!("{to} answers protocol {protocol}"), || {
                    is_answered(place, to, protocol, 100)
                });
            }
        }
        assert!(is_answered("n2-p1", remote, ESP, 4000), "fragments for {remote}");
    }
    assert!(!is_answered("n1-p2", guarded, ESP, 100));
    lab.finish();
}

#[test]
fn source_ranges_still_apply() {
    require_programs(&[NFT]);
    let mut lab = cluster("ranges", "load_balancer_pool = [\"198.18.0.1/32\"]\n");
    let to = "198.18.0.1:80".parse().unwrap();
    for client in ["n1-p2", "n1-p1"] {
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: ranges, namespace: lab}}, spec: {{type: LoadBalancer, \
             loadBalancerSourceRanges: [{}/32], selector: {{lab/pod: n2-p1}}, ports: [{{port: 80, targetPort: {PORT}}}]}}}}",
            server(&lab, client, true).ip()
        );
        write(&lab, "ranges.yaml", &service);
        until_opened_in_kernel(&lab, "n1", client, to);
    }
    lab.kill("n1").unwrap();
    connect(&lab, "n1-p1", to);
    assert!(is_blocked(&lab, "n1-p2", to));
    lab.finish();
}

#[test]
fn verdicts_hold_after_a_crash_during_their_update_but_not_after_a_failed_update() {
    // The size of `struct shared`, and the positions of its versions of the verdicts.
    const WORDS: usize = 4618;
    const WANTED: usize = 3;
    const APPLIED: usize = 4;
    let mut lab = cluster("updating", "");
    allow_only(&lab, "n1-p1");
    let guarded = server(&lab, "n1-p2", true);
    until_opened_in_kernel(&lab, "n1", "n1-p1", guarded);
    lab.kill("n1").unwrap();
    let mut shared = array::<[u64; WORDS]>(&lab, "n1", "shared_1");
    let mut set = |word: usize, version| {
        let mut words = shared.get(&0, 0).unwrap();
        words[word] = version;
        shared.set(0, words, 0).unwrap();
    };

    set(WANTED, u64::MAX);
    connect(&lab, "n1-p1", guarded);
    assert!(is_blocked(&lab, "n2-p2", guarded));
    set(APPLIED, 0);
    assert!(is_blocked(&lab, "n1-p1", guarded));
    lab.finish();
}
