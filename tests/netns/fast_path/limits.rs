//! Traffic when the kernel's tables are full.

use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use weft::lab::{LabConfig, UNDERLAY};

use super::{
    PATIENCE, PORT, RANGES, REQUIRED, SERVICE, allow_only, cluster, connect, is_blocked, select,
    server, until_opened_in_kernel, write,
};
use crate::common::service::serve;
use crate::common::{
    IP, NFT, TestLab, require_fast_path, require_programs, run, unexpected_problems, within,
};

/// An unoptimized daemon on a busy machine needs long for this many objects.
const LOADING_MAX: Duration = Duration::from_secs(180);

/// One node without Maglev tables, which keeps the load on other tests low.
fn single_node(name: &str) -> TestLab {
    require_fast_path();
    let extra = format!("{REQUIRED}{RANGES}balancing = \"random\"\n");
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
