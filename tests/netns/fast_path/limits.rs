//! Traffic when the kernel's tables are full.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use weft::lab::{Family, LabConfig, Plan, UNDERLAY};

use super::{
    PATIENCE, PORT, RANGES, REQUIRED, SERVICE, allow_only, cluster, connect, is_blocked, select,
    server, sticky_service, until_opened_in_kernel, write,
};
use crate::common::service::{ask, serve};
use crate::common::{
    IP, NFT, TestLab, counted, eventually, nft, require_fast_path, require_programs, run,
    unexpected_problems, within,
};

/// An unoptimized daemon on a busy machine needs long for this many objects.
const LOADING_MAX: Duration = Duration::from_secs(180);

const POOL: &str = "load_balancer_pool = [\"198.19.0.0/28\"]\n";

/// One node without Maglev tables, which keeps the load on other tests low.
fn single_node(name: &str) -> TestLab {
    require_fast_path();
    let extra = format!("{REQUIRED}{RANGES}balancing = \"random\"\n{POOL}");
    let lab = TestLab::up(LabConfig { nodes: 1, extra, ..LabConfig::new(name) });
    serve(&lab, "n1-p2", PORT);
    select(&lab, "n1-p2");
    until_service_is_in_kernel(&lab);
    lab
}

/// Like [`until_opened_in_kernel`], for a daemon that may still be loading.
fn until_service_is_in_kernel(lab: &TestLab) {
    within(LOADING_MAX, || {
        let before = lab.admin("n1")?.fast_path()?.packets;
        let _open = connect(lab, "n1-p1", SERVICE[0].parse()?);
        let packets = lab.admin("n1")?.fast_path()?.packets - before;
        anyhow::ensure!(packets >= 5, "the kernel has forwarded {packets} packets");
        Ok(())
    });
}

fn ports(numbers: std::ops::Range<u16>) -> String {
    Vec::from_iter(numbers.map(|port| format!("{{name: p{port}, port: {port}}}"))).join(", ")
}

#[test]
fn a_port_scan_displaces_only_the_verdicts_of_its_target() {
    let mut lab = cluster("scan", "");
    allow_only(&lab, "n1-p1");
    let [bystander, scanned] = [false, true].map(|is_ipv4| server(&lab, "n1-p2", is_ipv4));
    for to in [bystander, scanned] {
        until_opened_in_kernel(&lab, "n1", "n1-p1", to);
    }
    let socket =
        lab.namespace("n1-p1").unwrap().run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    for first in (10_000..44_000).step_by(1000) {
        for port in first..first + 1000 {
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
    require_programs(&[IP, NFT]);
    let lab = single_node("pools");
    let (router, client) = (lab.namespace(UNDERLAY).unwrap(), lab.namespace("n1-p1").unwrap());
    run(&router, "ip route add local 198.18.0.0/22 dev lo");
    let addresses =
        Vec::from_iter((0..1000).map(|n| format!("{{ip: 198.18.{}.{}}}", n / 250, n % 250 + 1)))
            .join(", ");
    // Each port has its own 1000 endpoints.
    for (host, numbers) in [(1, 2000..2066), (2, 2066..2132)] {
        let (metadata, ports) =
            (format!("apiVersion: v1, metadata: {{name: wide{host}}}"), ports(numbers.clone()));
        let objects = format!(
            "{{kind: Service, {metadata}, spec: {{clusterIP: 10.96.1.{host}, ports: [{ports}]}}}}\n---\n\
             {{kind: Endpoints, {metadata}, subsets: [{{addresses: [{addresses}], ports: [{ports}]}}]}}"
        );
        write(&lab, &format!("wide{host}.yaml"), &objects);
        for port in numbers {
            let _listener = router.run(|| TcpListener::bind(("0.0.0.0", port))).unwrap().unwrap();
            let open = || TcpStream::connect_timeout(&([10, 96, 1, host], port).into(), PATIENCE);
            within(LOADING_MAX, || client.run(open).unwrap());
        }
    }
    until_service_is_in_kernel(&lab);
    assert!(unexpected_problems(&lab, "n1").is_empty());
    lab.finish();
}

#[test]
fn too_many_frontends_are_reported_and_left_to_the_switch() {
    let lab = single_node("fronts");
    let ports = ports(1..101);
    let services = String::from_iter((0..328).map(|n| {
        format!(
            "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{n}}}, \
             spec: {{ipFamilyPolicy: RequireDualStack, ports: [{ports}]}}}}\n"
        )
    }));
    for (objects, is_exceeded) in [(&*services, true), ("", false)] {
        write(&lab, "many.yaml", objects);
        within(LOADING_MAX, || {
            let problems = format!("{:?}", lab.admin("n1")?.status()?.problems);
            anyhow::ensure!(
                problems.contains("more than 65536 frontends") == is_exceeded,
                "{problems}"
            );
            Ok(())
        });
        assert_eq!(connect(&lab, "n1-p1", SERVICE[0].parse().unwrap()).first.server, "n1-p2");
    }
    until_service_is_in_kernel(&lab);
    lab.finish();
}

#[test]
fn source_ranges_apply_beyond_their_limit() {
    let lab = single_node("ranges-max");
    let denied = lab.namespace("n1-p2").unwrap();
    let others = String::from_iter((1..100).map(|n| format!("198.18.{n}.1/32, ")));
    let allowed = server(&lab, "n1-p1", true).ip();
    let ports = ports(1..101).replace('}', &format!(", targetPort: {PORT}}}"));
    // Each of these 700 frontends has 100 ranges.
    let services = String::from_iter((1..=7).map(|n| {
        format!(
            "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{n}, namespace: lab}}, spec: {{\
             type: LoadBalancer, loadBalancerIP: 198.19.0.{n}, allocateLoadBalancerNodePorts: false, \
             loadBalancerSourceRanges: [{others}{allowed}/32], selector: {{lab/pod: n1-p2}}, ports: [{ports}]}}}}\n"
        )
    }));
    write(&lab, "ranges.yaml", &services);
    connect(&lab, "n1-p1", ([198, 19, 0, 7], 100).into());
    until_service_is_in_kernel(&lab);
    for to in (1..=7).flat_map(|n| (1..=100).map(move |port| ([198, 19, 0, n], port).into())) {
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
    let visit = |number: u32| {
        let client = Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 1).to_bits() + number);
        let socket = UdpSocket::bind((client, 0)).unwrap();
        socket.connect(node_port).unwrap();
        within(PATIENCE, || ask(&socket));
    };
    router.run(|| (0..20_000).for_each(visit)).unwrap();
    let uptime = || lab.admin("n1").unwrap().status().unwrap().uptime_s;
    let filled = uptime();
    eventually("the daemon has copied the sessions", || uptime() > filled + 2);
    assert!(unexpected_problems(&lab, "n1").is_empty());
    lab.kill("n1").unwrap();
    assert_eq!(connect(&lab, "n1-p1", service).first.server, "n1-p2");
    lab.finish();
}

#[test]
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
    std::thread::park_timeout(Duration::from_millis(200));
    advance(1500).unwrap();
    nft(&client, "delete table ip loss");
    request.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(request.read_to_end(&mut Vec::new()).unwrap(), 1000);
    lab.finish();
}
