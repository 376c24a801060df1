//! Connections that share ports with Services, pass through the host's conntrack, or outlive a pod
//! or a daemon.
//!
//! # Limits
//!
//! - After a crash, if the endpoint of a Service connection that the last snapshot lacks sends first, its packet
//!   reaches the client untranslated. The data path does not wait for storage.
//! - After a restart, a client whose session affinity names an endpoint on another node waits for up to 30 s until
//!   that node is heard again.
//! - If any policy exists, pods do not reach the NodePorts and host ports of a node that is down (`awaited`),
//!   because SNAT would hide the client.
//! - A client may use one source port for two flows, one to a Service and one directly to its endpoint. The
//!   endpoint could not tell them apart, so Weft changes the source port of one. With TCP, it changes the newer
//!   connection, which repeats its SYN after 10 ms if it goes to the Service, because only the endpoint's reply
//!   reveals an untracked connection. With UDP, it always changes the direct flow.
//! - A client outside the pods loses its connection when the Service gives up its LoadBalancer IP, which is then no
//!   longer announced.
//! - The host's rules remember 65,535 clients with session affinity per endpoint. Further clients get an endpoint
//!   by their address.
//! - A pod's packets for a new LoadBalancer IP, or for another node's new address or port, may get SNAT for a
//!   second, or for as long as the other node is cut off.
//! - With a policy for `nodes`, a node's own pods wait a second or two for its new address.

use std::fs;
use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::Duration;

use etherparse::TcpHeader;
use lab::probe::Ping;
use lab::{Lab, LabConfig, Namespace, UNDERLAY, WORLD};
use socket2::{Domain, Protocol, Socket, Type};

use crate::common::place::{add_pod_with_host_port, pod};
use crate::common::service::{
    Connection, ask, ask_at_length, serve, tcp, udp, udp_socket, udp_socket_from,
};
use crate::common::{
    IP, NFT, TestLab, counted, eventually, nft, require_labs, require_programs, run,
    unexpected_problems, within,
};

const PORT: u16 = 8080;
const CLIENT: &str = "n1-p1";
const SERVER: &str = "n2-p1";
const WORLD_SERVER: &str = "203.0.113.10:8080";
const LIMIT: Duration = Duration::from_secs(20);

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: web, namespace: lab}
spec:
  type: NodePort
  clusterIP: 10.96.0.80
  sessionAffinity: ClientIP
  selector: {app: web}
  ports:
  - {name: tcp, port: 80, targetPort: 8080, nodePort: 30080}
  - {name: udp, port: 80, targetPort: 8080, nodePort: 30080, protocol: UDP}
";

fn cluster(name: &str) -> TestLab {
    require_labs();
    let config = LabConfig { nodes: 2, pods_per_node: 0, ipv6: false, ..LabConfig::new(name) };
    let mut lab = TestLab::up(config);
    fs::write(lab.manifests().join("web.yaml"), SERVICE).unwrap();
    lab.add_pod("n1").unwrap();
    add_endpoint(&mut lab);
    serve(&lab, WORLD, PORT);
    let client = lab.namespace(CLIENT).unwrap();
    eventually("the Service answers", || tcp(&client, at("10.96.0.80:80")).is_ok());
    lab
}

fn add_endpoint(lab: &mut Lab) {
    let pod = lab.add_pod_as("n2", "lab", [("app".into(), "web".into())].into()).unwrap();
    serve(lab, &pod, PORT);
}

fn at(address: &str) -> SocketAddr {
    address.parse().unwrap()
}

fn address(lab: &Lab, name: &str) -> IpAddr {
    pod(lab, name).addresses[0]
}

#[test]
fn a_closed_direct_connection_costs_a_service_connection_no_retransmission() {
    require_programs(&[NFT, IP, ("nstat", "iproute2")]);
    let lab = cluster("closed");
    let [client, server] = [CLIENT, SERVER].map(|pod| lab.namespace(pod).unwrap());
    let service = "{apiVersion: v1, kind: Service, metadata: {name: short, namespace: lab}, \
                   spec: {clusterIP: 10.96.0.81, selector: {app: web}, ports: [{port: 81}]}}";
    fs::write(lab.manifests().join("short.yaml"), service).unwrap();
    let listener = server.run(|| TcpListener::bind("0.0.0.0:81")).unwrap().unwrap();
    // The endpoint closes first, and so stays in TIME-WAIT. Returns the source port that it saw.
    let exchange = |port: u16, to: SocketAddr| {
        let mut socket = client.run(|| Socket::new(Domain::IPV4, Type::STREAM, None)).unwrap()?;
        socket.bind(&SocketAddr::from(([0; 4], port)).into())?;
        socket.connect_timeout(&to.into(), LIMIT)?;
        let seen = listener.accept()?.1.port();
        socket.read_to_end(&mut Vec::new()).map(|_| seen)
    };
    let resets =
        || run(&client, "nstat -asz TcpOutRsts").split_whitespace().nth(2).unwrap().to_owned();
    assert_eq!(within(LIMIT, || exchange(20_000, at("10.96.0.81:81"))), 20_000);
    // A client resets the acknowledgment that an endpoint in TIME-WAIT sends instead of accepting.
    let before = resets();
    for port in 41_000..41_020 {
        exchange(port, SocketAddr::new(address(&lab, SERVER), 81)).unwrap();
        assert_ne!(within(LIMIT, || exchange(port, at("10.96.0.81:81"))), port);
    }
    assert_eq!(resets(), before);
    lab.finish();
}

#[test]
fn a_source_port_is_shared_by_a_service_and_its_endpoint() {
    require_programs(&[NFT]);
    let lab = cluster("reuse");
    let client = lab.namespace(CLIENT).unwrap();
    let (direct, service) = (SocketAddr::new(address(&lab, SERVER), PORT), at("10.96.0.80:80"));
    for order in [[direct, service], [direct, service], [service, direct], [direct, service]] {
        let open = |to| within(LIMIT, || Connection::open_from(&client, 41_000, to));
        for mut connection in order.map(open) {
            connection.again().unwrap_or_else(|error| panic!("{order:?}: {error}"));
        }
    }
    for (port, order) in [(41_001, [service, direct]), (41_002, [direct, service])] {
        let sockets = order.map(|to| udp_socket_from(&client, port, to));
        for socket in sockets.iter().chain(&sockets) {
            ask(socket).unwrap_or_else(|error| panic!("{order:?}: {error}"));
        }
    }
    lab.finish();
}

#[test]
fn an_oversized_datagram_to_a_node_port_leaves_the_tunnel_mtu() {
    require_programs(&[NFT, IP]);
    let lab = cluster("narrowed");
    let node = lab.namespace("n1").unwrap();
    let socket = udp_socket(&node, at("192.168.77.2:30080")).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    eventually("the datagram is answered", || ask_at_length(&socket, 1472).is_ok());
    assert!(run(&node, "ip route get 192.168.77.2").contains("mtu 1450"));
    let full = Ping { payload_len: 1422, dont_fragment: true, ..Ping::new(address(&lab, SERVER)) };
    eventually("full packets pass", || full.run(&lab.namespace(CLIENT).unwrap()).unwrap().is_ok());
    lab.finish();
}

#[test]
fn a_crash_after_a_deletion_leaves_no_conntrack_entry() {
    require_programs(&[NFT]);
    let mut lab = cluster("forgotten");
    let last = lab.add_pod("n1").unwrap();
    let port = 5060;
    let peer = udp_socket_from(&lab.namespace(WORLD).unwrap(), port, at("192.168.77.1:5060"));
    let socket = udp_socket_from(&lab.namespace(&last).unwrap(), port, peer.local_addr().unwrap());
    within(LIMIT, || socket.send(b"hello").and_then(|_| peer.recv(&mut [0; 8])));
    // The second deletion waits for the next listing of the table.
    for pod in [CLIENT, &last] {
        lab.remove_pod(pod).unwrap();
    }
    lab.kill("n1").unwrap();
    lab.start("n1").unwrap();
    // While the entry exists, it takes the peer's datagrams away from the node, and they renew it.
    serve(&lab, "n1", port);
    eventually("the peer reaches the node", || {
        ask(&peer).is_ok_and(|answer| answer.server == "n1")
    });
    lab.finish();
}

#[test]
fn a_udp_peer_reaches_whatever_has_the_host_port_now() {
    require_programs(&[NFT]);
    let mut lab = cluster("replaced");
    let (port, peer) = (5060, at("203.0.113.10:5060"));
    let socket = udp_socket_from(&lab.namespace(WORLD).unwrap(), port, at("192.168.77.1:5060"));
    let greet = |from: &Namespace| {
        udp_socket_from(from, port, peer).send(b"hello").unwrap();
    };
    // A program on the node, and then each pod, sends from that port first.
    greet(&lab.namespace("n1").unwrap());
    socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    for speaks_first in [false, true, true, false] {
        let pod = add_pod_with_host_port(&mut lab, "n1", "phone", (port, port));
        if speaks_first {
            greet(&lab.namespace(&pod).unwrap());
        }
        serve(&lab, &pod, port);
        eventually(&format!("the peer reaches {pod}"), || {
            ask_at_length(&socket, 3).is_ok_and(|answer| answer.server == pod)
        });
        lab.remove_pod(&pod).unwrap();
    }
    lab.finish();
}

/// Sends TCP segments whose sequence numbers cover all quarters of the sequence space.
fn send_stray_segments(from: &Namespace, source: SocketAddr, destination: SocketAddr) {
    let (SocketAddr::V4(source), SocketAddr::V4(destination)) = (source, destination) else {
        panic!("IPv4 addresses are expected");
    };
    let open = || Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::TCP));
    let socket = from.run(open).unwrap().unwrap();
    for (seq, ack) in (0..16_u32).map(|n| ((n % 4) << 30, (n / 4) << 30)) {
        let mut header = TcpHeader::new(source.port(), destination.port(), seq, 500);
        (header.ack, header.acknowledgment_number) = (true, ack);
        let ends = (source.ip().octets(), destination.ip().octets());
        header.checksum = header.calc_checksum_ipv4_raw(ends.0, ends.1, b"xx").unwrap();
        socket.send_to(&[&header.to_bytes()[..], b"xx"].concat(), &destination.into()).unwrap();
    }
}

#[test]
fn segments_outside_the_window_neither_reset_nor_leak() {
    require_programs(&[NFT]);
    let lab = cluster("window");
    let [client, node, router, world] =
        [CLIENT, "n1", UNDERLAY, WORLD].map(|name| lab.namespace(name).unwrap());
    let watch = "table ip t { chain c { type filter hook prerouting priority raw; \
                 ip saddr 192.168.77.1 tcp flags rst counter; ip saddr 10.244.0.0/16 counter; }; }";
    nft(&router, watch);
    let server = at(WORLD_SERVER);
    let mut connection = Connection::open_from(&client, 41_000, server).unwrap();
    send_stray_segments(&world, server, at("192.168.77.1:41000"));
    send_stray_segments(&client, SocketAddr::new(address(&lab, CLIENT), 41_000), server);
    connection.again().unwrap();
    assert_eq!(counted(&router, "ip t c"), 0);
    for chain in ["inet weft output_seen", "inet weft unmasqueraded"] {
        assert!(counted(&node, chain) > 0, "no packet was invalid in {chain}");
    }
    lab.finish();
}

#[test]
fn a_node_connects_from_ports_that_are_also_frontends() {
    require_programs(&[NFT]);
    let mut lab = cluster("diverted");
    // The port is an ephemeral one, but below those that the tunnel binds at random.
    let holder = add_pod_with_host_port(&mut lab, "n1", "grpc", (40_051, PORT));
    serve(&lab, &holder, PORT);
    serve(&lab, CLIENT, PORT);
    let node = lab.namespace("n1").unwrap();
    for port in [40_051, 30_080] {
        let mut external = Connection::open_from(&node, port, at(WORLD_SERVER)).unwrap();
        assert_eq!(external.again().unwrap().server, WORLD);
        assert_eq!(ask(&udp_socket_from(&node, port, at(WORLD_SERVER))).unwrap().server, WORLD);
        for pod in [CLIENT, SERVER] {
            let socket =
                node.run(|| Socket::new(Domain::IPV4, Type::STREAM, None)).unwrap().unwrap();
            socket.set_reuse_address(true).unwrap();
            socket.set_read_timeout(Some(LIMIT)).unwrap();
            socket.bind(&SocketAddr::from(([192, 168, 77, 1], port)).into()).unwrap();
            let to = SocketAddr::new(address(&lab, pod), PORT);
            socket.connect_timeout(&to.into(), LIMIT).unwrap();
            assert_eq!(Connection::of(socket.into()).unwrap().again().unwrap().server, pod);
        }
    }
    lab.finish();
}

/// Policies admit the address of the pod's own node, which masquerading would give to every client.
#[test]
fn a_masquerading_port_forward_keeps_the_clients_address() {
    require_programs(&[NFT]);
    let mut lab = cluster("own-forward");
    let target = lab.add_pod_as("n1", "lab", [("app".into(), "own".into())].into()).unwrap();
    serve(&lab, &target, PORT);
    let service = SERVICE.replace("web", "own").replace(".80", ".81").replace("30080", "30081");
    fs::write(lab.manifests().join("own.yaml"), service).unwrap();

    let table = format!(
        "table ip own {{ chain in {{ type nat hook prerouting priority dstnat; \
         meta l4proto {{ tcp, udp }} th dport 7000 dnat to {}:{PORT}; \
         meta l4proto {{ tcp, udp }} th dport 7001 dnat to 10.96.0.81:80; }}; \
         chain out {{ type nat hook postrouting priority srcnat; masquerade; }}; }}",
        address(&lab, &target)
    );
    nft(&lab.namespace("n1").unwrap(), &table);

    let ports = [at("192.168.77.1:7000"), at("192.168.77.1:7001")];
    let clients = [
        (WORLD, at(WORLD_SERVER).ip()),
        (CLIENT, address(&lab, CLIENT)),
        (SERVER, address(&lab, SERVER)),
    ];
    for port in ports {
        for (name, source) in clients {
            let client = lab.namespace(name).unwrap();
            assert_eq!(within(LIMIT, || tcp(&client, port)).seen, source, "{name} to {port}");
            assert_eq!(udp(&client, port).unwrap().seen, source, "{name} to {port}");
        }

        let itself = lab.namespace(&target).unwrap();
        assert_eq!(tcp(&itself, port).unwrap().server, target, "hairpin to {port}");
    }

    let deny = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: d, namespace: lab}, \
                spec: {podSelector: {matchLabels: {app: own}}}}";
    fs::write(lab.manifests().join("deny.yaml"), deny).unwrap();
    for (name, _) in clients {
        let client = lab.namespace(name).unwrap();
        let is_denied =
            |port| Connection::open_within(&client, port, Duration::from_millis(500)).is_err();
        eventually(&format!("the policy denies {name}"), || ports.into_iter().all(is_denied));
    }
    lab.finish();
}

#[test]
fn replies_return_through_dnat_rules_of_the_host() {
    require_programs(&[NFT]);
    let mut lab = cluster("dnat");
    let target = lab.add_pod("n1").unwrap();
    serve(&lab, &target, PORT);
    let rule = format!(
        "table ip t {{ chain c {{ type nat hook prerouting priority dstnat; \
         meta l4proto {{ tcp, udp }} th dport 18080 dnat to {}:{PORT}; }}; }}",
        address(&lab, &target)
    );
    nft(&lab.namespace("n1").unwrap(), &rule);
    let port = at("192.168.77.1:18080");
    let n2 = IpAddr::from([192, 168, 77, 2]);
    let clients = [(CLIENT, address(&lab, CLIENT)), (SERVER, address(&lab, SERVER)), ("n2", n2)];
    let mut open = Vec::new();
    for (name, source) in clients {
        let client = lab.namespace(name).unwrap();
        assert_eq!(udp(&client, port).unwrap().seen, source);
        let connection = Connection::open_within(&client, port, LIMIT).unwrap();
        assert_eq!(connection.first.seen, source);
        open.push(connection);
    }
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    open.iter_mut().for_each(|connection| assert_eq!(connection.again().unwrap().server, target));

    // The client address is kept, so policies still apply.
    let deny = format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: d, namespace: lab}}, \
         spec: {{podSelector: {{matchLabels: {{lab/pod: {target}}}}}}}}}"
    );
    fs::write(lab.manifests().join("deny.yaml"), deny).unwrap();
    eventually("the policy denies all clients", || {
        clients.iter().all(|(name, _)| {
            let client = lab.namespace(name).unwrap();
            Connection::open_within(&client, port, Duration::from_millis(500)).is_err()
        })
    });
    lab.finish();
}

#[test(costly)]
fn session_affinity_survives_a_restart_and_a_crash() {
    require_programs(&[NFT]);
    let mut lab = cluster("affinity");
    let clients: Vec<_> = (0..8).map(|_| lab.add_pod("n1").unwrap()).collect();
    let servers = |lab: &Lab| -> Vec<String> {
        let ask = |name: &String| {
            let client = lab.namespace(name).unwrap();
            within(LIMIT, || tcp(&client, at("10.96.0.80:80"))).server
        };
        clients.iter().map(ask).collect()
    };
    let before = servers(&lab);
    (0..3).for_each(|_| add_endpoint(&mut lab));
    for end in [Lab::stop, Lab::kill] {
        end(&mut lab, "n1").unwrap();
        lab.start("n1").unwrap();
        let admin = lab.admin("n1").unwrap();
        eventually("n1 knows all endpoints", || admin.services().unwrap()[0].ready == 4);
        assert_eq!(servers(&lab), before);
    }
    eventually("n1 has no problem", || unexpected_problems(&lab, "n1").is_empty());
    lab.finish();
}
