//! Host ports (the `portMappings` capability): reachability from all client types, restarts and
//! exclusive ownership.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::container::{Container, addresses, call, text};
use crate::common::service::{
    Answer, Connection, PATIENCE, ask, refused_at_once, serve, serve_in, tcp, udp,
};
use crate::common::{IP, NFT, TestLab, eventually, require_labs, require_programs, run};
use lab::{Family, LabConfig, Namespace, Plan, WORLD, socket};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

const NODE: &str = "n1";
const V4: &str = "192.168.77.1";
const V6: &str = "fd00:77::1";

/// Where all containers listen.
const PORT: u16 = 80;

/// Clients: off the node, on the node, and the node itself.
const CLIENTS: [&str; 5] = [WORLD, "n2", "n2-p1", "n1-p1", NODE];

const SERVICE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  clusterIP: 10.96.0.80
  ports: [{name: http, port: 80, nodePort: 30080}]
---
";

#[test(costly)]
fn host_ports_are_reachable_from_all_clients() {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = lab("hostports", 2);
    let pod = Container::new(&lab, NODE, "published");
    serve_in(&pod.namespace, "published", PORT);
    let ports = json!([
        { "hostPort": 8080, "containerPort": 80, "protocol": "tcp" },
        { "hostPort": 8080, "containerPort": 80, "protocol": "UDP" },
        { "hostPort": 8081, "containerPort": 80, "protocol": "tcp", "hostIP": V4 },
        { "hostPort": 8082, "containerPort": 80, "protocol": "tcp", "hostIP": "::" },
        // Informational: host port 0 is not published.
        { "hostPort": 0, "containerPort": 9090, "protocol": "tcp" }
    ]);
    let result = with_ports(&pod, &ports).unwrap();
    all_clients_reach(&lab, "at first");
    client_address_is_preserved(&lab);
    other_ports_and_nodes_are_unaffected(&lab);
    host_ports_are_listed(&lab);
    check_detects_missing_mappings(&lab, &pod, &ports, &result);
    conflicting_mappings_are_rejected(&lab);

    lab.stop(NODE).unwrap();
    lab.start(NODE).unwrap();
    all_clients_reach(&lab, "after a restart");
    let world = lab.namespace(WORLD).unwrap();
    let refused = refused_while(&world, || {
        lab.kill(NODE).unwrap();
        lab.start(NODE).unwrap();
    });
    assert_eq!(refused, 0, "no connection is refused during the restart");
    all_clients_reach(&lab, "after the daemon was killed");
    let mut config = config(&pod, &ports);
    config["prevResult"] = result.clone();
    pod.call("CHECK", &config).unwrap();

    // Repeating ADD with different mappings updates the running container.
    let other = json!([{ "hostPort": 8090, "containerPort": 80 }]);
    assert_eq!(with_ports(&pod, &other).unwrap(), result);
    let world = lab.namespace(WORLD).unwrap();
    assert_eq!(server(tcp(&world, at(V4, 8090))), "published");
    refused_at_once("a removed port", || tcp(&world, at(V4, 8080)));
    pod.del();
    for client in CLIENTS {
        let namespace = lab.namespace(client).unwrap();
        refused_at_once(client, || tcp(&namespace, at(V4, 8090)));
    }
    lab.finish();
}

/// Mirrors the Kubernetes conformance test: three pods on a node share a port number and differ by
/// `hostIP` and protocol.
#[test]
fn host_port_is_shared_by_address_and_protocol() {
    require_labs();
    require_programs(&[NFT]);
    let lab = lab("threeports", 2);
    let node = lab.namespace(NODE).unwrap();
    let mut pods = Vec::new();
    for (name, address, protocol) in [
        ("pod1", "127.0.0.1", "TCP"),
        ("pod2", V4, "TCP"),
        ("pod3", V4, "UDP"),
        ("pod4", "::1", "TCP"),
    ] {
        let pod = Container::new(&lab, NODE, name);
        serve_in(&pod.namespace, name, PORT);
        let port = json!([{ "hostPort": 54323, "containerPort": 80, "protocol": protocol, "hostIP": address }]);
        with_ports(&pod, &port).unwrap();
        pods.push(pod);
    }
    // Connect from the node's address, as the conformance test does, and from a kernel-selected
    // one.
    for (loopback, source, name) in [("127.0.0.1", V4, "pod1"), ("::1", V6, "pod4")] {
        let to = at(loopback, 54323);
        let answer = read_answer(connect_from(&node, at(source, 0), to).unwrap());
        assert_eq!((answer.server.as_str(), answer.seen), (name, at(source, 0).ip()));
        assert_eq!(server(tcp(&node, to)), name);
    }
    assert_eq!(server(tcp(&node, at(V4, 54323))), "pod2");
    assert_eq!(server(udp(&node, at(V4, 54323))), "pod3");
    // A loopback mapping is unreachable from off the node.
    for client in [WORLD, "n2", "n2-p1", "n1-p1"] {
        let namespace = lab.namespace(client).unwrap();
        assert_eq!(server(tcp(&namespace, at(V4, 54323))), "pod2", "{client}");
    }
    for (pod, gone) in pods.iter().zip(["127.0.0.1", V4]) {
        pod.del();
        refused_at_once(gone, || tcp(&node, at(gone, 54323)));
    }
    lab.finish();
}

/// Connects from an address and port of the node's choice.
fn connect_from(node: &Namespace, from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    node.run(|| {
        let domain = if to.is_ipv4() { Domain::IPV4 } else { Domain::IPV6 };
        let socket = Socket::new(domain, Type::STREAM, None)?;
        socket.bind(&from.into())?;
        socket.connect_timeout(&to.into(), PATIENCE)?;
        Ok(socket.into())
    })?
}

fn read_answer(stream: TcpStream) -> Answer {
    Connection::of(stream).unwrap().first
}

#[test]
fn host_port_has_one_owner() {
    require_labs();
    require_programs(&[NFT]);
    let mut lab = lab("oneholder", 1);
    let ports = json!([
        { "hostPort": 53, "containerPort": 80, "protocol": "udp" },
        { "hostPort": 53, "containerPort": 80, "protocol": "tcp" }
    ]);
    let first = Container::new(&lab, NODE, "first");
    serve_in(&first.namespace, "first", PORT);
    with_ports(&first, &ports).unwrap();
    let clients = [WORLD, "n1-p1", NODE];
    let sockets = clients.map(|client| connected(&lab, client, at(V4, 53)));
    let all_hear = |expected: &str| {
        for (client, socket) in clients.iter().zip(&sockets) {
            eventually(&format!("{client} hears {expected}"), || {
                ask(socket).is_ok_and(|answer| answer.server == expected)
            });
        }
    };
    all_hear("first");

    // DEL frees the port, and clients that keep their source port reach the next owner.
    first.del();
    let second = Container::new(&lab, NODE, "second");
    serve_in(&second.namespace, "second", PORT);
    with_ports(&second, &ports).unwrap();
    all_hear("second");

    // Immediate transfer: the old container keeps its address but loses the port.
    with_ports(&second, &json!([])).unwrap();
    first.namespace.remove().unwrap();
    let third = Container::new(&lab, NODE, "third");
    serve_in(&third.namespace, "third", PORT);
    with_ports(&third, &ports).unwrap();
    all_hear("third");

    // GC.
    let mut gc = third.config();
    let pods = lab.admin(NODE).unwrap().pods().unwrap();
    gc["cni.dev/valid-attachments"] = (pods.iter())
        .filter(|pod| pod.container_id != "third")
        .map(|pod| json!({ "containerID": pod.container_id, "ifname": pod.ifname }))
        .collect();
    third.call("GC", &gc).unwrap();
    let fourth = Container::new(&lab, NODE, "fourth");
    serve_in(&fourth.namespace, "fourth", PORT);
    as_pod(&fourth, "db", &ports).unwrap();
    all_hear("fourth");

    // A container that disappeared without DEL does not block the port.
    fourth.namespace.remove().unwrap();
    let fifth = Container::new(&lab, NODE, "fifth");
    serve_in(&fifth.namespace, "fifth", PORT);
    as_pod(&fifth, "db", &ports).unwrap();
    all_hear("fifth");

    // A pod's new sandbox is added before the old one is deleted. The late DEL must not affect it.
    let sixth = Container::new(&lab, NODE, "sixth");
    serve_in(&sixth.namespace, "sixth", PORT);
    let error = as_pod(&sixth, "other", &ports).unwrap_err();
    assert_eq!(error["code"], 104, "{error}");
    assert!(text(&error).contains("port 53 on this node is already used by default/db"), "{error}");
    as_pod(&sixth, "db", &ports).unwrap();
    all_hear("sixth");
    fifth.del();
    all_hear("sixth");
    lab.stop(NODE).unwrap();
    lab.start(NODE).unwrap();
    all_hear("sixth");

    // The namespace is removed while the daemon is down.
    lab.stop(NODE).unwrap();
    sixth.namespace.remove().unwrap();
    lab.start(NODE).unwrap();
    let world = lab.namespace(WORLD).unwrap();
    eventually("the port is released", || {
        tcp(&world, at(V4, 53)).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    });
    lab.finish();
}

#[track_caller]
fn all_clients_reach(lab: &TestLab, when: &str) {
    for client in CLIENTS {
        let namespace = lab.namespace(client).unwrap();
        let own = [("127.0.0.1", 8080), ("::1", 8080), ("::1", 8082)];
        let own = own.into_iter().filter(|_| client == NODE);
        for (address, port) in
            [(V4, 8080), (V6, 8080), (V4, 8081), (V6, 8082)].into_iter().chain(own)
        {
            let to = at(address, port);
            eventually(&format!("{when}: {client} to {to} by TCP"), || {
                tcp(&namespace, to).is_ok_and(|answer| answer.server == "published")
            });
            if port == 8080 {
                eventually(&format!("{when}: {client} to {to} by UDP"), || {
                    udp(&namespace, to).is_ok_and(|answer| answer.server == "published")
                });
            }
        }
        refused_at_once(&format!("{client}: a port of one address"), || {
            tcp(&namespace, at(V6, 8081))
        });
        refused_at_once(&format!("{client}: a port of one family"), || {
            tcp(&namespace, at(V4, 8082))
        });
    }
}

fn client_address_is_preserved(lab: &TestLab) {
    let world = lab.namespace(WORLD).unwrap();
    for (address, family) in [(V4, Family::V4), (V6, Family::V6)] {
        assert_eq!(tcp(&world, at(address, 8080)).unwrap().seen, Plan::world(family).ip());
    }
    let (_, pod) = lab.state().pod("n1-p1").unwrap();
    let seen = tcp(&lab.namespace("n1-p1").unwrap(), at(V4, 8080)).unwrap().seen;
    assert!(pod.addresses.contains(&seen), "{seen}");
}

/// The node's other ports, and other nodes.
fn other_ports_and_nodes_are_unaffected(lab: &TestLab) {
    serve(lab, NODE, 8089);
    for client in CLIENTS {
        let namespace = lab.namespace(client).unwrap();
        assert_eq!(server(tcp(&namespace, at(V4, 8089))), NODE, "{client}");
        refused_at_once(&format!("{client} to the other node"), || {
            tcp(&namespace, at("192.168.77.2", 8080))
        });
    }
    // The node's own connections over loopback are left alone, whatever ports they use.
    let node = lab.namespace(NODE).unwrap();
    assert_eq!(server(tcp(&node, at("127.0.0.1", 8089))), NODE);
    let from = |port: u16| {
        let stream = connect_from(&node, at("127.0.0.1", port), at("127.0.0.1", 8089)).unwrap();
        read_answer(stream)
    };
    assert_eq!(from(8080).server, NODE, "the client's source port equals a host port");
}

fn host_ports_are_listed(lab: &TestLab) {
    let pods = lab.admin(NODE).unwrap().pods().unwrap();
    let pod = pods.iter().find(|pod| pod.container_id == "published").unwrap();
    assert_eq!(pod.host_ports.len(), 4, "{pod:?}");
    assert!(pod.host_ports.iter().all(|port| port.problem.is_none()), "{pod:?}");
    let mut command = std::process::Command::new(lab.dir().join("bin/weft"));
    command.args(["pods", "--local", "--socket"]).arg(socket(lab.dir(), NODE));
    let output = command.output().unwrap();
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    let expected = "8080->80/TCP, 192.168.77.1:8081->80/TCP, [::]:8082->80/TCP, 8080->80/UDP";
    assert!(shown.contains(expected), "{shown}");
}

fn check_detects_missing_mappings(lab: &TestLab, pod: &Container, ports: &Value, result: &Value) {
    let check = |ports: &Value| {
        let mut config = config(pod, ports);
        config["prevResult"] = result.clone();
        pod.call("CHECK", &config)
    };
    check(ports).unwrap();
    let error = check(&json!([{ "hostPort": 8099, "containerPort": 80 }])).unwrap_err();
    assert_eq!(error["code"], 103, "{error}");
    assert!(text(&error).contains("host port 8099/TCP: expected, found none"), "{error}");

    let node = lab.namespace(NODE).unwrap();
    run(&node, "nft flush set inet weft ports4");
    // CHECK fails until the daemon has restored the table.
    eventually("the table is restored", || {
        let missing = |error: &Value| {
            assert!(text(error).contains("missing from the nftables table"), "{error}");
        };
        check(ports).inspect_err(missing).is_ok()
    });
    assert_eq!(&with_ports(pod, ports).unwrap(), result);
    let world = lab.namespace(WORLD).unwrap();
    assert_eq!(server(tcp(&world, at(V4, 8080))), "published");
}

fn conflicting_mappings_are_rejected(lab: &TestLab) {
    fs::write(lab.manifests().join("service.yaml"), SERVICE).unwrap();
    let admin = lab.admin(NODE).unwrap();
    eventually("the Service is known", || admin.services().is_ok_and(|all| !all.is_empty()));
    let pod = Container::new(lab, NODE, "refused");
    let free = |report: api::ipam::IpamReport| {
        report.pools.into_iter().map(|pool| pool.free).collect::<Vec<_>>()
    };
    let before = free(admin.ipam().unwrap());
    for (port, code, why) in [
        (
            json!({ "hostPort": 8080 }),
            104,
            "TCP port 8080 on this node is already used by published/eth0",
        ),
        (json!({ "hostPort": 8081, "hostIP": "0.0.0.0" }), 104, "TCP port 8081 on this node is"),
        (json!({ "hostPort": 8081, "hostIP": V4 }), 104, "TCP port 8081 on 192.168.77.1 is"),
        (
            json!({ "hostPort": 30080 }),
            104,
            "TCP port 30080 on every node is already used by default/web:http",
        ),
        (json!({ "hostPort": 4789, "protocol": "udp" }), 104, "reserved for the node's tunnel"),
        (json!({ "hostPort": 9144 }), 104, "reserved for the node's metrics"),
        (json!({ "hostPort": 9, "hostIP": "224.0.0.9" }), 7, "hostIP 224.0.0.9 cannot be served"),
        (json!({ "hostPort": 9, "hostIP": "10.96.0.80" }), 7, "is in the cluster range"),
        (json!({ "hostPort": 9, "hostIP": "10.244.0.1" }), 7, "is in the cluster range"),
        (json!({ "hostPort": 9, "hostIP": "192.168.77.2" }), 7, "is not an address of this node"),
        (json!({ "hostPort": 443, "hostIP": "198.51.100.1" }), 7, "is not an address of this node"),
        (json!({ "hostPort": 70000 }), 7, "hostPort 70000 is out of range"),
        (json!({ "hostPort": 9, "protocol": "icmp" }), 7, "must be tcp, udp or sctp"),
    ] {
        let mut port = port;
        port["containerPort"] = json!(80);
        let error = with_ports(&pod, &json!([port])).unwrap_err();
        assert_eq!(error["code"], code, "{error}");
        assert!(text(&error).contains(why), "{error}");
        assert!(!pod.has_interface("eth0"));
    }
    let same =
        json!([{ "hostPort": 9, "containerPort": 80 }, { "hostPort": 9, "containerPort": 81 }]);
    assert_eq!(with_ports(&pod, &same).unwrap_err()["code"], 104);
    assert_eq!(free(admin.ipam().unwrap()), before, "no address was allocated");

    // The same number is still available with another protocol or address.
    run(&lab.namespace(NODE).unwrap(), "ip address add 192.168.77.101/24 dev eth0");
    let ports = json!([
        { "hostPort": 30080, "containerPort": 80, "protocol": "udp" },
        { "hostPort": 8081, "containerPort": 80, "hostIP": "192.168.77.101" }
    ]);
    let given = addresses(&with_ports(&pod, &ports).unwrap());
    assert_eq!(given.len(), 2);
    pod.del();
    fs::remove_file(lab.manifests().join("service.yaml")).unwrap();
}

fn config(pod: &Container, ports: &Value) -> Value {
    let mut config = pod.config();
    config["runtimeConfig"] = json!({ "portMappings": ports });
    config
}

fn with_ports(pod: &Container, ports: &Value) -> Result<Value, Value> {
    pod.call("ADD", &config(pod, ports))
}

/// ADD as Kubernetes calls it, for the pod `default/NAME`.
fn as_pod(pod: &Container, name: &str, ports: &Value) -> Result<Value, Value> {
    let mut command = pod.command("ADD");
    command.env("CNI_ARGS", format!("K8S_POD_NAMESPACE=default;K8S_POD_NAME={name}"));
    call(command, &config(pod, ports))
}

fn connected(lab: &TestLab, client: &str, to: SocketAddr) -> UdpSocket {
    let open = || {
        let socket = UdpSocket::bind(("0.0.0.0", 0)).unwrap();
        socket.connect(to).unwrap();
        socket
    };
    lab.namespace(client).unwrap().run(open).unwrap()
}

#[track_caller]
fn server(answer: io::Result<Answer>) -> String {
    answer.unwrap().server
}

fn at(address: &str, port: u16) -> SocketAddr {
    let address: IpAddr = address.parse().unwrap();
    SocketAddr::new(address, port)
}

/// Creates dual-stack nodes whose Node objects list both addresses, so host ports use both.
fn lab(name: &str, nodes: u8) -> TestLab {
    let lease = "ranges = [\"10.244.0.0/16\", \"fd00:10:244::/56\"]\nclaim_wait_ms = 300\nclaim_confirm_ms = 300";
    let extra = "[services]\nranges = [\"10.96.0.0/16\"]\n";
    let lab = TestLab::up(LabConfig {
        nodes,
        pods_per_node: 1,
        lease: Some(lease.to_owned()),
        extra: extra.to_owned(),
        ..LabConfig::new(name)
    });
    let node = |number: u8| {
        format!(
            "apiVersion: v1\nkind: Node\nmetadata: {{name: n{number}}}\nstatus: {{addresses: [{{type: InternalIP, \
             address: 192.168.77.{number}}}, {{type: InternalIP, address: \"fd00:77::{number}\"}}]}}\n---\n"
        )
    };
    let all: String = (1..=nodes).map(node).collect();
    fs::write(lab.manifests().join("nodes.yaml"), all).unwrap();
    for number in 1..=nodes {
        let admin = lab.admin(&format!("n{number}")).unwrap();
        eventually("the nodes' objects are known", || {
            admin.objects().is_ok_and(|listing| listing.accepted.len() >= usize::from(nodes))
        });
    }
    lab
}

/// Counts the connections to the host port that were refused during `restart`.
fn refused_while(client: &Namespace, restart: impl FnOnce()) -> usize {
    let server = SocketAddr::new(V4.parse().unwrap(), 8080);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let refused = scope.spawn(|| {
            let mut refused = 0;
            while !is_over.load(Ordering::Relaxed) {
                let patience = Duration::from_millis(5);
                let made = client.run(|| TcpStream::connect_timeout(&server, patience)).unwrap();
                let is_refused = made.is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused);
                refused += usize::from(is_refused);
            }
            refused
        });
        restart();
        is_over.store(true, Ordering::Relaxed);
        refused.join().unwrap()
    })
}
