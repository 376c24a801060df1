//! Traffic when the kernel's tables are full.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use aya::maps::lpm_trie::Key;
use aya::maps::{HashMap, LpmTrie, Map};
use lab::{Family, Lab, LabConfig, Plan, UNDERLAY};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::TcpRepair;
use socket2::{Domain, Socket, Type};

use super::{
    PATIENCE, PORT, RANGES, REQUIRED, SERVICE, allow_only, array, connect, is_blocked, map, select,
    server, start, sticky_service, until_opened_in_kernel, write,
};
use crate::common::service::{ask, serve};
use crate::common::{
    IP, NFT, TestLab, counted, daemon, eventually, nft, require_fast_path, require_programs, run,
    unexpected_problems, within,
};
use crate::slow_calls::let_pass;

/// The size of the tables in these tests.
const ENTRIES_MAX: u16 = 64;

const POOL: &str = "load_balancer_pool = [\"198.19.0.0/28\"]\n";

fn settings(entries_max: u16) -> String {
    format!("{REQUIRED}entries_max = {entries_max}\n{RANGES}{POOL}")
}

/// Like [`super::cluster`], with small tables.
fn small_cluster(name: &str) -> TestLab {
    let lab = start(LabConfig { nodes: 2, extra: settings(ENTRIES_MAX), ..LabConfig::new(name) });
    until_service_is_in_kernel(&lab);
    lab
}

fn single_node(name: &str) -> TestLab {
    require_fast_path();
    let extra = settings(ENTRIES_MAX);
    let lab = TestLab::up(LabConfig { nodes: 1, extra, ..LabConfig::new(name) });
    serve(&lab, "n1-p2", PORT);
    select(&lab, "n1-p2");
    until_service_is_in_kernel(&lab);
    lab
}

fn until_service_is_in_kernel(lab: &TestLab) {
    until_opened_in_kernel(lab, "n1", "n1-p1", SERVICE[0].parse().unwrap());
}

fn ports(numbers: std::ops::Range<u16>) -> String {
    Vec::from_iter(numbers.map(|port| format!("{{name: p{port}, port: {port}}}"))).join(", ")
}

#[test]
fn a_port_scan_displaces_only_the_verdicts_of_its_target() {
    let mut lab = small_cluster("scan");
    allow_only(&lab, "n1-p1");
    let [bystander, scanned] = [false, true].map(|is_ipv4| server(&lab, "n1-p2", is_ipv4));
    for to in [bystander, scanned] {
        until_opened_in_kernel(&lab, "n1", "n1-p1", to);
    }
    let socket =
        lab.namespace("n1-p1").unwrap().run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    for first in [10_000, 11_000] {
        for port in first..first + ENTRIES_MAX {
            socket.send_to(b"x", (scanned.ip(), port)).unwrap();
        }
        // The daemon answers the kernel's questions in order, so it has caught up after this one.
        serve(&lab, "n1-p2", first);
        until_opened_in_kernel(&lab, "n1", "n1-p1", SocketAddr::new(scanned.ip(), first));
    }
    lab.kill("n1").unwrap();
    connect(&lab, "n1-p1", bystander);
    assert!(is_blocked(&lab, "n1-p1", scanned), "the oldest verdict is still there");
    lab.finish();
}

#[test]
fn services_work_beyond_the_limit_of_endpoints() {
    // Each Maglev table takes 3 entries, so the endpoints exceed the limit first.
    services_work_beyond_the_limit("pools", 8);
}

#[test(costly)]
fn services_work_beyond_the_limit_of_maglev_tables() {
    // Each Maglev table takes 19 entries.
    services_work_beyond_the_limit("maglev", 9);
}

/// Writes two Services whose ports each have their own pool of `endpoints`.
fn services_work_beyond_the_limit(name: &str, endpoints: u8) {
    require_programs(&[IP, NFT]);
    let lab = small_cluster(name);
    let router = lab.namespace(UNDERLAY).unwrap();
    run(&router, "ip route add local 198.18.0.0/24 dev lo");
    let addresses =
        Vec::from_iter((1..=endpoints).map(|n| format!("{{ip: 198.18.0.{n}}}"))).join(", ");
    for (host, numbers) in [(1, 2000..2006), (2, 2006..2012)] {
        let metadata = format!("apiVersion: v1, metadata: {{name: wide{host}}}");
        let ports = ports(numbers.clone());
        let objects = format!(
            "{{kind: Service, {metadata}, spec: {{clusterIP: 10.96.1.{host}, ports: [{ports}]}}}}\n---\n\
             {{kind: Endpoints, {metadata}, subsets: [{{addresses: [{addresses}], ports: [{ports}]}}]}}"
        );
        write(&lab, &format!("wide{host}.yaml"), &objects);
        for port in numbers {
            let _listener = router.run(|| TcpListener::bind(("0.0.0.0", port))).unwrap().unwrap();
            let open = || TcpStream::connect_timeout(&([10, 96, 1, host], port).into(), PATIENCE);
            for client in ["n1-p1", "n2-p1"].map(|pod| lab.namespace(pod).unwrap()) {
                within(PATIENCE, || client.run(open).unwrap());
            }
        }
    }
    until_service_is_in_kernel(&lab);
    for node in ["n1", "n2"] {
        assert!(unexpected_problems(&lab, node).is_empty());
    }
    lab.finish();
}

#[test(costly)]
fn too_many_frontends_are_reported_and_left_to_the_switch() {
    let mut lab = small_cluster("fronts");
    let many = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: many}}, \
         spec: {{ipFamilyPolicy: RequireDualStack, ports: [{}]}}}}",
        ports(1..1 + ENTRIES_MAX / 2)
    );
    for (objects, is_exceeded) in [(&*many, true), ("# None.", false)] {
        write(&lab, "many.yaml", objects);
        within(PATIENCE, || {
            let problems = format!("{:?}", lab.admin("n1")?.status()?.problems);
            let limit = format!("more than {ENTRIES_MAX} frontends");
            anyhow::ensure!(problems.contains(&limit) == is_exceeded, "{problems}");
            Ok(())
        });
        assert_eq!(connect(&lab, "n1-p1", SERVICE[0].parse().unwrap()).first.server, "n2-p1");
    }
    until_service_is_in_kernel(&lab);

    // A daemon with a higher limit must not take over the small tables.
    lab.stop("n1").unwrap();
    write(&lab, "many.yaml", &many);
    let limit = |entries_max: u16| format!("entries_max = {entries_max}\n");
    let raise = |text: String| text.replace(&limit(ENTRIES_MAX), &limit(2 * ENTRIES_MAX));
    let next = daemon::start(&lab, "n1", &[], raise);
    daemon::wait_until_ready(&lab, "n1");
    until_service_is_in_kernel(&lab);
    eventually("there is no problem", || unexpected_problems(&lab, "n1").is_empty());
    daemon::stop(next);
    lab.finish();
}

#[test]
fn source_ranges_apply_beyond_their_limit() {
    let lab = single_node("ranges-max");
    let denied = lab.namespace("n1-p2").unwrap();
    let others = String::from_iter((1..10).map(|n| format!("198.18.{n}.1/32, ")));
    let allowed = server(&lab, "n1-p1", true).ip();
    let ports = ports(1..6).replace('}', &format!(", targetPort: {PORT}}}"));
    // Each of these 10 frontends has 10 ranges.
    let services = String::from_iter((1..=2).map(|n| {
        format!(
            "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{n}, namespace: lab}}, spec: {{\
             type: LoadBalancer, loadBalancerIP: 198.19.0.{n}, allocateLoadBalancerNodePorts: false, \
             loadBalancerSourceRanges: [{others}{allowed}/32], selector: {{lab/pod: n1-p2}}, ports: [{ports}]}}}}\n"
        )
    }));
    write(&lab, "ranges.yaml", &services);
    connect(&lab, "n1-p1", ([198, 19, 0, 2], 5).into());
    until_service_is_in_kernel(&lab);
    for to in (1..=2).flat_map(|n| (1..=5).map(move |port| ([198, 19, 0, n], port).into())) {
        connect(&lab, "n1-p1", to);
        // The kernel would complete the handshake within the system call.
        let open = || TcpStream::connect_timeout(&to, Duration::from_millis(1));
        assert_eq!(denied.run(open).unwrap().unwrap_err().kind(), ErrorKind::TimedOut, "{to}");
    }
    assert!(unexpected_problems(&lab, "n1").is_empty());
    lab.finish();
}

#[test]
fn clients_beyond_the_limit_of_sessions_connect_without_the_daemon() {
    require_programs(&[IP, NFT]);
    let mut lab = single_node("sessions");
    let service = sticky_service(&lab, &["n1-p2"]);
    let node_port = (Plan::node(Family::V4, 1).ip(), 30_081).into();
    connect(&lab, UNDERLAY, node_port);
    let router = lab.namespace(UNDERLAY).unwrap();
    run(&router, "ip route add local 198.18.0.0/16 dev lo");
    // A client of a local endpoint takes two entries.
    let visit = |number: u16| {
        let client =
            Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 1).to_bits() + u32::from(number));
        let socket = UdpSocket::bind((client, 0)).unwrap();
        socket.connect(node_port).unwrap();
        within(PATIENCE, || ask(&socket));
    };
    router.run(|| (0..ENTRIES_MAX).for_each(visit)).unwrap();
    let uptime = || lab.admin("n1").unwrap().status().unwrap().uptime_s;
    let filled = uptime();
    eventually("the daemon has copied the sessions", || uptime() > filled + 2);
    assert!(unexpected_problems(&lab, "n1").is_empty());
    lab.kill("n1").unwrap();
    assert_eq!(connect(&lab, "n1-p1", service).first.server, "n1-p2");
    lab.finish();
}

#[test(costly)]
fn a_closed_connection_keeps_its_slot_for_retransmissions() {
    require_programs(&[NFT]);
    let lab = single_node("tail");
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: tail, namespace: lab}}, \
         spec: {{clusterIP: 10.96.0.82, selector: {{lab/pod: n1-p2}}, ports: [{}]}}}}",
        ports(81..83)
    );
    write(&lab, "tail.yaml", &service);
    let [client, endpoint] = ["n1-p1", "n1-p2"].map(|pod| lab.namespace(pod).unwrap());
    let listener = endpoint.run(|| TcpListener::bind("0.0.0.0:81")).unwrap().unwrap();
    let open = |port| TcpStream::connect_timeout(&([10, 96, 0, 82], port).into(), PATIENCE);
    // Nothing listens on port 82. Each attempt takes the next of the 32,768 slots.
    let advance = |slots| client.run(|| (0..slots).for_each(|_| drop(open(82).unwrap_err())));
    drop((within(PATIENCE, || client.run(|| open(81)).unwrap()), listener.accept().unwrap()));
    until_service_is_in_kernel(&lab);
    let mut request = client.run(|| open(81)).unwrap().unwrap();
    advance(32_000).unwrap();

    // Both FINs pass, but the response between them is lost.
    let chain =
        "chain input { type filter hook input priority 0; meta length > 900 counter drop; }";
    nft(&client, &format!("table ip loss {{ {chain}; }}"));
    request.shutdown(Shutdown::Write).unwrap();
    listener.accept().unwrap().0.write_all(&[0; 1000]).unwrap();
    eventually("the retransmissions back off", || counted(&client, "ip loss input") >= 3);
    // A slot is never taken within 133 ms of its last packet.
    let_pass(Duration::from_millis(200));
    advance(1500).unwrap();
    nft(&client, "delete table ip loss");
    request.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(request.read_to_end(&mut Vec::new()).unwrap(), 1000);
    lab.finish();
}

/// Where the programs find a connection without the daemon.
#[derive(Debug, PartialEq, Eq)]
enum Place {
    Table,
    Overflow,
}

/// Returns a function that looks a client's stream up in the maps of `n1`.
fn stream_lookup(lab: &Lab) -> impl Fn(&TcpStream) -> Option<Place> + use<> {
    // A flow is a tuple and its slot, and a slot's usage has `is_open` in its third word.
    type Tuple = [u8; 40];
    type Flow = [u32; 11];
    let flows: HashMap<_, Tuple, Flow> =
        Map::HashMap(map(lab, "n1", "flows_1")).try_into().unwrap();
    let overflow: LpmTrie<_, Tuple, Flow> =
        Map::LpmTrie(map(lab, "n1", "overflow_1")).try_into().unwrap();
    let usage = array::<[u64; 4]>(lab, "n1", "usage_1");

    move |stream| {
        let ends = [stream.local_addr().unwrap(), stream.peer_addr().unwrap()];
        let addresses = ends.map(|end| match end.ip() {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
            IpAddr::V6(v6) => v6.octets(),
        });
        let ports = ends.map(|end| end.port().to_be_bytes());
        let bytes =
            [addresses.as_flattened(), ports.as_flattened(), &libc::IPPROTO_TCP.to_ne_bytes()];
        let tuple: Tuple = bytes.concat().try_into().unwrap();

        let is_open = |[.., slot]: Flow| usage.get(&slot, 0).unwrap()[2] != 0;
        if flows.get(&tuple, 0).is_ok_and(is_open) {
            return Some(Place::Table);
        }
        overflow.get(&Key::new(320, tuple), 0).is_ok().then_some(Place::Overflow)
    }
}

#[test(costly)]
fn connections_that_do_not_fit_the_table_outlive_the_daemon() {
    const TABLE_LEN: usize = 32_768;
    const PORTS: std::ops::Range<u16> = 81..85;
    const GAP: &str = "a crash would lose a connection that has just made room";

    require_programs(&[NFT]);
    let mut lab = single_node("overflow");
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: idle, namespace: lab}}, \
         spec: {{clusterIP: 10.96.0.82, selector: {{lab/pod: n1-p2}}, ports: [{}]}}}}",
        ports(PORTS)
    );
    write(&lab, "idle.yaml", &service);
    let [client, endpoint] = ["n1-p1", "n1-p2"].map(|pod| lab.namespace(pod).unwrap());
    let listen = |port| endpoint.run(|| TcpListener::bind(("0.0.0.0", port))).unwrap().unwrap();
    let listeners = Vec::from_iter(PORTS.map(listen));
    let open = |number: usize| {
        let listener = &listeners[number % listeners.len()];
        let to = SocketAddr::from(([10, 96, 0, 82], listener.local_addr()?.port()));

        // The kernel would choose the ports of silently closed connections again.
        let port = u16::try_from(2000 + number / listeners.len()).unwrap();
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;
        socket.connect_timeout(&to.into(), PATIENCE)?;
        std::io::Result::Ok([socket.into(), listener.accept()?.0])
    };
    within(PATIENCE, || client.run(|| open(2 * TABLE_LEN)).unwrap());
    until_service_is_in_kernel(&lab);

    // A socket in repair mode closes silently, so the connection keeps its slot without a file descriptor.
    let mut sample = Vec::new();
    let find = stream_lookup(&lab);
    let open_all = || {
        let mut had_oldest = false;
        for number in 0..TABLE_LEN + 3000 {
            let ends = open(number).unwrap();
            if number % 199 == 0 {
                sample.push(ends);
            } else {
                ends.iter().for_each(|end| setsockopt(end, TcpRepair, &1).unwrap());
            }

            let has_oldest = find(&sample[0][0]).is_some();
            assert!(has_oldest || !had_oldest, "{GAP}");
            had_oldest = has_oldest;
        }
    };
    client.run(open_all).unwrap();

    let has_all = || sample.iter().all(|[request, _]| find(request).is_some());
    within(3 * PATIENCE, || {
        let oldest = find(&sample[0][0]).expect(GAP);
        if oldest == Place::Overflow { Ok(()) } else { Err("no connection has made room") }
    });
    eventually("the daemon has copied the connections", has_all);
    lab.kill("n1").unwrap();

    for [request, response] in &sample {
        for (mut from, mut to) in [(request, response), (response, request)] {
            from.write_all(b"x").unwrap();
            to.set_read_timeout(Some(PATIENCE)).unwrap();
            to.read_exact(&mut [0]).unwrap();
        }
    }
    lab.finish();
}
