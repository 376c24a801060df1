//! Required encryption of a host's own packets while Weft's main table is missing.

use std::fs;
use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};

use lab::{Family, Lab};
use rustix::process::Signal;

use super::hosts::count_bare_ports;
use super::{PATIENCE, REQUIRE, SECRET, cluster};
use crate::common::service::{ask, serve, tcp, udp_socket};
use crate::common::{IP, NFT, TestLab, eventually, nft, require_programs, run, within};

const NODE_PORT: &str = "192.168.77.2:30001";

/// The Service's NodePort on the other node, its external IP, its LoadBalancer IP and its cluster IP.
const FRONTENDS: [&str; 4] = [NODE_PORT, "192.168.77.230:81", "192.168.77.240:81", "10.96.0.81:81"];

fn cluster_with_service(name: &str) -> TestLab {
    let services =
        "[services]\nranges = ['10.96.0.0/12']\nload_balancer_pool = ['192.168.77.240/32']\n";
    let lab = cluster(name, Family::V4, &format!("{services}{REQUIRE}"));
    let ports = ["TCP", "UDP"].map(|protocol| {
        let name = protocol.to_lowercase();
        format!("{{name: {name}, protocol: {protocol}, port: 81, targetPort: 80, nodePort: 30001}}")
    });
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: a, namespace: lab}}, spec: {{type: LoadBalancer, \
         clusterIP: 10.96.0.81, externalIPs: [192.168.77.230], selector: {{lab/pod: n2-p1}}, ports: [{}]}}}}",
        ports.join(", ")
    );
    fs::write(lab.manifests().join("a.yaml"), service).unwrap();
    serve(&lab, "n2-p1", 80);
    serve(&lab, "n2", 22);

    wait_for_frontends(&lab);
    let saved = lab.config_file("n1").with_file_name("state/host-guard.json");
    eventually("the guard is saved", || {
        fs::read_to_string(&saved).is_ok_and(|text| text.contains(".240"))
    });
    lab
}

fn wait_for_frontends(lab: &Lab) {
    let host = lab.namespace("n1").unwrap();
    for frontend in FRONTENDS {
        within(PATIENCE, || ask(&udp_socket(&host, frontend.parse().unwrap())?));
    }
}

#[track_caller]
fn assert_dropped(lab: &Lab, frontend: &str) {
    let socket = udp_socket(&lab.namespace("n1").unwrap(), frontend.parse().unwrap()).unwrap();
    let sent = socket.send(SECRET).map_err(|error| error.kind());
    assert_eq!(sent, Err(ErrorKind::PermissionDenied), "{frontend}");
}

fn assert_host_is_reachable(lab: &Lab) {
    tcp(&lab.namespace("n1").unwrap(), SocketAddr::from(([192, 168, 77, 2], 22))).unwrap();
}

#[test]
fn a_flush_reveals_nothing_before_the_repair() {
    require_programs(&[NFT]);
    let lab = cluster_with_service("guard-flush");
    let host = lab.namespace("n1").unwrap();
    let mut stream = host.run(|| TcpStream::connect(NODE_PORT)).unwrap().unwrap();
    let bare = count_bare_ports(&lab);

    let daemon = lab.state().node("n1").unwrap().daemon.unwrap();
    daemon.signal(Signal::STOP).unwrap();
    nft(&host, "flush ruleset");
    stream.write_all(SECRET).unwrap();
    FRONTENDS[..2].iter().for_each(|frontend| assert_dropped(&lab, frontend));
    assert_host_is_reachable(&lab);
    daemon.signal(Signal::CONT).unwrap();

    wait_for_frontends(&lab);
    assert_eq!(bare(), 0);
    lab.finish();
}

#[test]
fn a_saved_ruleset_still_loads() {
    require_programs(&[NFT]);
    let lab = cluster_with_service("guard-saved");
    let host = lab.namespace("n1").unwrap();
    let file = lab.dir().join("nftables.conf");

    let ruleset = run(&host, "nft list ruleset");
    assert!(ruleset.contains("table inet weft.guard"), "{ruleset}");

    fs::write(&file, format!("flush ruleset\n{ruleset}")).unwrap();
    run(&host, &format!("nft -f {}", file.display()));
    eventually("the copy is gone", || {
        run(&host, "nft list tables").matches("weft.guard").count() == 1
    });
    wait_for_frontends(&lab);
    lab.finish();
}

#[test]
fn a_boot_reveals_nothing_before_the_daemon_runs() {
    require_programs(&[IP, NFT]);
    let mut lab = cluster_with_service("guard-boot");
    let host = lab.namespace("n1").unwrap();
    let config = lab.config_file("n1");
    let saved = config.with_file_name("state/host-guard.json");
    let weftd = lab.dir().join("bin/weftd");
    let guard = format!("{} --guard --config {}", weftd.display(), config.display());

    lab.stop("n1").unwrap();
    nft(&host, "flush ruleset");
    run(&host, "ip link delete weft0");
    run(&host, &guard);
    FRONTENDS.iter().for_each(|frontend| assert_dropped(&lab, frontend));
    assert_dropped(&lab, "10.244.77.7:81");
    assert_host_is_reachable(&lab);

    lab.start("n1").unwrap();
    wait_for_frontends(&lab);
    eventually("only the daemon's guard is left", || {
        !run(&host, "nft list tables").contains("weft.guard\n")
    });

    lab.restart_with("n1", "").unwrap();
    eventually("a node without encryption has no guard", || !saved.exists());
    run(&host, &guard);
    assert!(!run(&host, "nft list tables").contains("weft.guard"));
    lab.finish();
}
