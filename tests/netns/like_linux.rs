//! What works under flannel and kube-proxy, in both data paths.

use std::collections::BTreeSet;
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use lab::probe::Ping;
use lab::{Family, Lab, LabConfig, Namespace, Plan, UNDERLAY, WORLD};
use socket2::{Domain, Protocol, Socket, Type};

use crate::common::place::pod;
use crate::common::service::{
    Connection, ask, ask_at_length, expose, refused_at_once, serve, tcp, udp, udp_socket,
    udp_socket_from,
};
use crate::common::{
    IP, NFT, StopOnDrop, TestLab, eventually, nft, require_labs, require_programs, run,
    wait_for_problem, within,
};

const PATIENCE: Duration = Duration::from_secs(20);
const WORLD_ADDRESS: [u8; 4] = [203, 0, 113, 10];

fn cluster(name: &str, extra: &str) -> TestLab {
    require_labs();
    require_programs(&[IP, NFT]);
    TestLab::up(LabConfig {
        nodes: 2,
        pods_per_node: 1,
        extra: extra.to_owned(),
        ..LabConfig::new(name)
    })
}

fn remote_pod(lab: &Lab) -> IpAddr {
    pod(lab, "n2-p1").addresses[0]
}

/// Routes an address through `n1`, from the external host.
fn route_through_n1(lab: &Lab, address: IpAddr) {
    run(&lab.namespace(UNDERLAY).unwrap(), &format!("ip route add {address} via 192.168.77.1"));
    run(&lab.namespace(WORLD).unwrap(), &format!("ip route add {address} via 203.0.113.1"));
}

/// Keeps TCP in `namespace` from sending a segment again just because its acknowledgement is late.
fn wait_for_late_acknowledgements(namespace: &Namespace) {
    let route = run(namespace, "ip route show default");
    run(namespace, &format!("ip route change {route} rto_min 60s"));

    let disable_tail_loss_probes = || fs::write("/proc/sys/net/ipv4/tcp_early_retrans", "0");
    namespace.run(disable_tail_loss_probes).unwrap().unwrap();
}

#[test]
fn conntrack_remembers_a_half_closed_connection_for_an_hour() {
    let lab = cluster("half-closed", "");
    let server = SocketAddr::from((WORLD_ADDRESS, 9000));
    let _listener =
        lab.namespace(WORLD).unwrap().run(|| TcpListener::bind(server)).unwrap().unwrap();

    // Conntrack takes a retransmitted FIN for the server's, and the connection for closed
    // (`tcp_conntracks` in net/netfilter/nf_conntrack_proto_tcp.c).
    let client = lab.namespace("n1-p1").unwrap();
    wait_for_late_acknowledgements(&client);

    let mut stream = within(PATIENCE, || client.run(|| TcpStream::connect(server)).unwrap());
    stream.write_all(b"request").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();

    let host = lab.namespace("n1").unwrap();
    let seconds: u32 = within(PATIENCE, || {
        let table =
            host.run(|| fs::read_to_string("/proc/thread-self/net/nf_conntrack")).unwrap().unwrap();
        let words = Vec::from_iter(table.split_whitespace());
        let state = words.iter().position(|word| *word == "CLOSE_WAIT");
        state.map(|ix| words[ix - 1].parse().unwrap()).ok_or_else(|| table.clone())
    });
    assert!((3500..=3600).contains(&seconds), "{seconds}");
    lab.finish();
}

#[test]
fn a_privileged_source_port_stays_privileged_through_a_node_port() {
    let lab = cluster("privileged", "");
    let listener =
        lab.namespace("n2-p1").unwrap().run(|| TcpListener::bind("0.0.0.0:80")).unwrap().unwrap();
    expose(&lab, 30_080, remote_pod(&lab));

    let world = lab.namespace(WORLD).unwrap();
    let node_port = SocketAddr::from(([192, 168, 77, 1], 30_080));
    for port in [700, 701, 22, 23] {
        let _stream = within(PATIENCE, || {
            let socket = world.run(|| Socket::new(Domain::IPV4, Type::STREAM, None)).unwrap()?;
            socket.bind(&SocketAddr::from(([0; 4], port)).into())?;
            socket.connect_timeout(&node_port.into(), Duration::from_secs(2)).map(|()| socket)
        });
        let (_, client) = listener.accept().unwrap();
        assert!(client.port() < 1024, "{port} has become {client}");
    }
    lab.finish();
}

#[test]
fn a_routed_client_pings_the_pods_of_other_nodes_unless_a_policy_denies_it() {
    let lab = cluster("routed-ping", "");
    route_through_n1(&lab, remote_pod(&lab));
    let world = lab.namespace(WORLD).unwrap();
    let answers = |payload_len| {
        Ping { payload_len, ..Ping::new(remote_pod(&lab)) }.run(&world).unwrap().is_ok()
    };
    let allow = |cidr: &str| {
        let policy = format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p, namespace: lab}}, \
             spec: {{podSelector: {{}}, ingress: [{{from: [{{ipBlock: {{cidr: {cidr}}}}}]}}]}}}}"
        );
        fs::write(lab.manifests().join("policy.yaml"), policy).unwrap();
    };

    eventually("the pod answers", || answers(56) && answers(4000));
    allow("198.51.100.0/24");
    eventually("the policy denies the client", || !answers(56));
    allow("203.0.113.0/24");
    eventually("the policy allows the client", || answers(56) && answers(4000));
    lab.finish();
}

#[test]
fn a_datagram_that_a_node_fragments_further_passes_a_policy() {
    let lab = cluster("refragmented", "");
    route_through_n1(&lab, remote_pod(&lab));
    serve(&lab, "n2-p1", 9000);
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p, namespace: lab}, \
                  spec: {podSelector: {}, ingress: [{ports: [{port: 9000, protocol: UDP}]}]}}";
    fs::write(lab.manifests().join("policy.yaml"), policy).unwrap();

    let world = lab.namespace(WORLD).unwrap();
    let socket = udp_socket(&world, SocketAddr::new(remote_pod(&lab), 9000)).unwrap();
    let is_closed = || !Ping::new(remote_pod(&lab)).run(&world).unwrap().is_ok();
    eventually("the policy applies", || is_closed() && ask(&socket).is_ok());

    // Only the last fragment of each fits the tunnel.
    for _ in 0..50 {
        ask_at_length(&socket, 3000).unwrap();
    }
    lab.finish();
}

#[test]
fn replies_that_a_router_sends_to_the_wrong_node_are_reported() {
    let lab = cluster("one-route", "[routing]\nno_masquerade = ['203.0.113.0/24']\n");
    route_through_n1(&lab, remote_pod(&lab));
    serve(&lab, WORLD, 9000);

    let client = lab.namespace("n2-p1").unwrap();
    let server = SocketAddr::from((WORLD_ADDRESS, 9000));
    assert!(Connection::open_within(&client, server, Duration::from_secs(4)).is_err());
    wait_for_problem(&lab, "n1", "a route to each node's subnet");
    lab.finish();
}

#[test]
fn a_cluster_ip_may_have_the_port_of_gossip() {
    let lab = cluster("memberlist", "");
    serve(&lab, "n2-p1", 7946);
    let service = "{apiVersion: v1, kind: Service, metadata: {name: members, namespace: lab}, spec: {\
                   clusterIP: 10.96.0.81, selector: {lab/pod: n2-p1}, ports: [{port: 7946, protocol: UDP}]}}";
    fs::write(lab.manifests().join("service.yaml"), service).unwrap();

    let client = lab.namespace("n1-p1").unwrap();
    let answer = within(PATIENCE, || udp(&client, ([10, 96, 0, 81], 7946).into()));
    assert_eq!(answer.server, "n2-p1");
    lab.finish();
}

#[test]
fn a_pod_may_send_from_the_port_of_the_tunnel() {
    let lab = cluster("source-port", "");
    serve(&lab, WORLD, 8080);
    let client = lab.namespace("n1-p1").unwrap();
    for family in Family::ALL {
        let socket = udp_socket_from(&client, 4789, (Plan::world(family).ip(), 8080).into());
        assert_eq!(within(PATIENCE, || ask(&socket)).server, WORLD);
    }
    lab.finish();
}

#[test]
fn a_node_reuses_a_udp_source_port_from_another_of_its_addresses() {
    let lab = cluster("reused-port", "");
    serve(&lab, "n2-p1", 9000);
    let node = lab.namespace("n1").unwrap();
    let server = SocketAddr::new(remote_pod(&lab), 9000);

    for source in ["192.168.77.1:20000", "0.0.0.0:20000"] {
        let socket = node.run(|| UdpSocket::bind(source)).unwrap().unwrap();
        socket.connect(server).unwrap();
        let answer = within(PATIENCE, || ask(&socket));
        assert_eq!(answer.seen, socket.local_addr().unwrap().ip());
    }
    lab.finish();
}

#[test]
fn an_empty_echo_request_is_answered_from_another_node() {
    let lab = cluster("empty-echo", "");
    let open = || Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4));
    let socket = UdpSocket::from(lab.namespace("n1-p1").unwrap().run(open).unwrap().unwrap());
    socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();

    let mut reply = [0; 100];
    let len = within(PATIENCE, || {
        socket.send_to(&[8, 0, 0xf7, 0xff, 0, 0, 0, 0], (remote_pod(&lab), 0))?;
        socket.recv(&mut reply)
    });
    assert_eq!((len, reply[20]), (28, 0));
    lab.finish();
}

#[test]
fn fragmented_datagrams_keep_their_place_in_their_flow() {
    const BURST: u8 = 30;

    let lab = cluster("order", "");
    let to = SocketAddr::new(remote_pod(&lab), 9000);
    let server = lab.namespace("n2-p1").unwrap().run(|| UdpSocket::bind(to)).unwrap().unwrap();
    server.set_read_timeout(Some(PATIENCE)).unwrap();
    let client = lab.namespace("n1-p1").unwrap();
    eventually("the path works", || Ping::new(to.ip()).run(&client).unwrap().is_ok());

    // Linux itself reorders the packets of a sender that moves between CPUs.
    let mut one_cpu = rustix::thread::CpuSet::new();
    one_cpu.set(rustix::thread::sched_getcpu());
    rustix::thread::sched_setaffinity(None, &one_cpu).unwrap();

    // Each flow may take another socket of the tunnel.
    for _ in 0..16 {
        let socket = udp_socket(&client, to).unwrap();
        for number in 0..BURST {
            let len = if number % 5 == 0 { 2000 } else { 100 };
            socket.send(&vec![number; len]).unwrap();
        }

        let mut first = [0];
        let order = (0..BURST).map(|_| server.recv(&mut first).map(|_| first[0]).unwrap());
        assert_eq!(Vec::from_iter(order), Vec::from_iter(0..BURST));
    }
    lab.finish();
}

#[test]
fn new_connections_wait_for_a_restart_that_outlasts_arp() {
    const ARP_TIME: Duration = Duration::from_secs(5);
    let mut lab = cluster("slow-restart", "");
    serve(&lab, "n2-p1", 8080);
    let to = SocketAddr::new(remote_pod(&lab), 8080);
    let clients = ["n1-p1", "n1"].map(|place| lab.namespace(place).unwrap());

    lab.stop("n1").unwrap();
    for client in &clients {
        run(client, "ip neighbor flush all");
    }
    let attempts = clients.clone().map(|client| {
        thread::spawn(move || Connection::open_within(&client, to, ARP_TIME).map(drop))
    });
    for attempt in attempts {
        // With the fast path, it succeeds.
        if let Err(error) = attempt.join().unwrap() {
            assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
        }
    }

    lab.start("n1").unwrap();
    for client in &clients {
        within(PATIENCE, || tcp(client, to));
    }
    lab.finish();
}

#[test]
fn a_connection_outlives_its_node_port_and_external_ip() {
    const EXTERNAL_IP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);

    let lab = cluster("deleted-port", "");
    serve(&lab, "n2-p1", 80);
    route_through_n1(&lab, EXTERNAL_IP.into());
    let endpoint = remote_pod(&lab);
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {{type: NodePort, \
         externalIPs: [{EXTERNAL_IP}], ports: [{{port: 80, nodePort: 30080}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: web}}, \
         subsets: [{{addresses: [{{ip: {endpoint}}}], ports: [{{port: 80}}]}}]}}"
    );
    let manifest = lab.manifests().join("web.yaml");
    fs::write(&manifest, service).unwrap();

    let node_port = SocketAddr::from(([192, 168, 77, 1], 30_080));
    let clients = [WORLD, "n1", "n2"].map(|place| lab.namespace(place).unwrap());
    let mut connections = Vec::new();
    for to in [node_port, SocketAddr::from((EXTERNAL_IP, 80))] {
        for client in &clients {
            connections.push(within(PATIENCE, || Connection::open(client, to)));
        }
    }

    fs::remove_file(manifest).unwrap();
    for node in &clients[1..] {
        eventually("the ports are no longer served", || {
            !run(node, "nft list set inet weft node_ports4").contains("30080")
        });
    }
    refused_at_once("a new connection", || tcp(&clients[0], node_port));
    for connection in &mut connections {
        connection.many(100).unwrap();
    }
    lab.finish();
}

#[test]
fn a_new_service_takes_no_open_connection_of_the_host() {
    let lab = cluster("earlier-connection", "");
    serve(&lab, "n2-p1", 80);
    serve(&lab, WORLD, 80);
    serve(&lab, "n1", 30_080);
    let node = lab.namespace("n1").unwrap();
    let world = lab.namespace(WORLD).unwrap();
    let external = SocketAddr::from((WORLD_ADDRESS, 80));
    let node_port = SocketAddr::from(([192, 168, 77, 1], 30_080));
    let mut outbound = Connection::open(&node, external).unwrap();
    let mut inbound = Connection::open(&world, node_port).unwrap();

    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {{type: NodePort, \
         externalIPs: [{}], ports: [{{port: 80, nodePort: 30080}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: web}}, \
         subsets: [{{addresses: [{{ip: {}}}], ports: [{{port: 80}}]}}]}}",
        external.ip(),
        remote_pod(&lab)
    );
    fs::write(lab.manifests().join("web.yaml"), service).unwrap();
    for (client, to) in [(&node, external), (&world, node_port)] {
        eventually("new connections reach the Service", || {
            tcp(client, to).is_ok_and(|answer| answer.server == "n2-p1")
        });
    }

    outbound.many(100).unwrap();
    inbound.many(100).unwrap();
    lab.finish();
}

#[test]
fn a_udp_flow_to_another_nodes_host_keeps_its_source_through_a_restart() {
    let mut lab = cluster("host-endpoint", "");
    serve(&lab, "n2", 8080);
    let service = "{apiVersion: v1, kind: Service, metadata: {name: host}, \
                   spec: {clusterIP: 10.96.0.82, ports: [{port: 80, protocol: UDP}]}}\n---\n\
                   {apiVersion: v1, kind: Endpoints, metadata: {name: host}, \
                   subsets: [{addresses: [{ip: 192.168.77.2}], ports: [{port: 8080, protocol: UDP}]}]}";
    fs::write(lab.manifests().join("service.yaml"), service).unwrap();
    let socket =
        udp_socket(&lab.namespace("n1-p1").unwrap(), ([10, 96, 0, 82], 80).into()).unwrap();
    let source = within(PATIENCE, || ask(&socket)).seen;
    socket.set_read_timeout(Some(Duration::from_millis(10))).unwrap();

    let is_done = AtomicBool::new(false);
    let seen = thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut seen = BTreeSet::new();
            while !is_done.load(Ordering::Relaxed) {
                // Datagrams are lost while the daemon is down.
                seen.extend(ask_at_length(&socket, 3).map(|answer| answer.seen));
                thread::park_timeout(Duration::from_millis(2));
            }
            seen
        });
        let stop = StopOnDrop(&is_done);
        lab.stop("n1").unwrap();
        lab.start("n1").unwrap();
        lab.wait_for_map(&["n1", "n2"], PATIENCE).unwrap();
        drop(stop);
        client.join().unwrap()
    });

    assert!(seen.iter().all(|seen| *seen == source), "{source} became {seen:?}");
    assert_eq!(within(PATIENCE, || ask(&socket)).seen, source);
    lab.finish();
}

#[test]
fn the_host_resolves_names_although_it_masquerades_all_private_sources() {
    require_programs(&[("dig", "bind9-dnsutils")]);
    let lab = cluster("masquerade-all", "");
    let host = lab.namespace("n1").unwrap();
    expose(&lab, 30_080, remote_pod(&lab));
    nft(
        &host,
        "table ip vpn { chain c { type nat hook postrouting priority srcnat; ip saddr 10.0.0.0/8 masquerade; }; }",
    );

    for transport in ["+notcp", "+tcp"] {
        let dig =
            format!("dig +short +time=5 {transport} @10.96.0.10 s30080.default.svc.cluster.local");
        eventually(&dig, || run(&host, &dig).starts_with("10."));
    }
    lab.finish();
}
