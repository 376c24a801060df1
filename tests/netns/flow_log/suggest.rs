//! `weft policy suggest`.

use std::fs;
use std::net::{SocketAddr, UdpSocket};

use lab::WORLD;

use super::{
    DB, JOB, PATIENCE, PORTS, SERVICE, WEB, at, connect, is_denied, node_port, set_policies, shop,
    wait_for_edges,
};
use crate::common::manual::shell;
use crate::common::{DNSMASQ, NFT, eventually, find, require_programs, within};
use crate::group::Group;

/// Its endpoint also has a domain name, which its clients do not use.
const EXTERNAL_SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: legacy, namespace: shop}
spec: {clusterIP: 10.96.0.81, ports: [{port: 80}]}
---
apiVersion: v1
kind: Endpoints
metadata: {name: legacy, namespace: shop}
subsets: [{addresses: [{ip: 203.0.113.10}], ports: [{port: 9090}]}]
";

#[test(costly)]
fn the_suggestions_allow_the_recorded_traffic_and_deny_all_other_pairs() {
    require_programs(&[NFT, DNSMASQ, ("dig", "bind9-dnsutils")]);
    let mut lab =
        shop("suggest", "[dns]\nupstreams = ['203.0.113.10:5353']\nresolv_conf = '/dev/null'\n");
    let mut dnsmasq = lab.command(WORLD, find("dnsmasq").unwrap().to_str().unwrap()).unwrap();
    let dnsmasq = Group::start(dnsmasq.args("--no-daemon --conf-file=/dev/null --no-resolv --port=5353 --host-record=pay.example.test,203.0.113.10,600".split(' ')));
    for name in [WEB, JOB] {
        let lookup = format!("weft lab exec {name} -- dig +short pay.example.test. || true");
        eventually("the name resolves", || shell(&lab, &lookup).contains("203.0.113.10"));
    }
    assert!(
        shell(&lab, "if weft policy suggest --node n1; then exit 1; fi")
            .contains("no traffic to allow")
    );
    fs::write(lab.manifests().join("legacy.yaml"), EXTERNAL_SERVICE).unwrap();
    eventually("it applies", || shell(&lab, "weft services --node n1").contains("10.96.0.81"));
    let external = |port| SocketAddr::from(([203, 0, 113, 10], port));
    let recorded = [
        (WEB, SERVICE.parse().unwrap()),
        (WEB, external(8080)),
        (JOB, at(&lab, WEB, 9090)),
        (JOB, "10.96.0.81:80".parse().unwrap()),
        (DB, external(9090)),
        (WORLD, node_port(&lab)),
    ];
    let mut open = recorded.map(|(from, to)| connect(&lab, from, to));
    // After one request, only the server sends.
    let [listener, radio] = [WEB, DB].map(|name| {
        let address = at(&lab, name, 5004);
        let socket =
            lab.namespace(name).unwrap().run(|| UdpSocket::bind(address)).unwrap().unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket
    });
    let send = |from: &UdpSocket, to: &UdpSocket| {
        from.send_to(b"x", to.local_addr().unwrap()).unwrap();
        to.recv(&mut [0]).unwrap();
    };
    send(&listener, &radio);
    send(&radio, &listener);
    wait_for_edges(
        &lab,
        &[
            "1 shop/db > 203.0.113.10 TCP 9090 allowed",
            "1 shop/job > shop/web TCP 9090 allowed",
            "1 shop/job > 203.0.113.10 via shop/legacy:80 TCP 9090 allowed",
            "1 shop/web > shop/db UDP 5004 allowed",
            "1 shop/web > shop/db via shop/db:sql TCP 8080 allowed",
            "1 shop/web > pay.example.test TCP 8080 allowed",
            "1 internet > shop/db via shop/db:sql TCP 8080 allowed",
        ],
    );
    let file = lab.dir().join("suggested.yaml");
    shell(&lab, &format!("weft policy suggest --node n2 -n shop > {}", file.display()));
    assert_eq!(lab.admin("n2").unwrap().policy_list().unwrap(), []);
    set_policies(&lab, &fs::read_to_string(file).unwrap());

    send(&radio, &listener);
    for ((from, to), connection) in recorded.into_iter().zip(&mut open) {
        connect(&lab, from, to);
        connection.again().unwrap();
    }
    let behind_services = [(WEB, at(&lab, DB, 8080)), (JOB, external(9090))];
    for from in [WEB, JOB, DB] {
        let others = [WEB, JOB, DB].into_iter().filter(|to| *to != from);
        for to in
            others.flat_map(|to| PORTS.map(|port| at(&lab, to, port))).chain(PORTS.map(external))
        {
            let is_recorded =
                recorded.contains(&(from, to)) || behind_services.contains(&(from, to));
            assert!(is_recorded || is_denied(&lab, from, to), "{from} reaches {to}");
        }
    }
    lab.stop("n1").unwrap();
    let refusal = shell(&lab, "if weft policy suggest --node n2; then exit 1; fi");
    assert!(refusal.contains("would cut off") && !refusal.contains("kind:"), "{refusal}");
    assert!(shell(&lab, "weft policy suggest --node n2 --partial").contains("observed-db"));
    drop(dnsmasq);
    lab.finish();
}

#[test(costly)]
fn connections_that_were_idle_since_before_the_log_have_edges() {
    let mut lab = shop("idle", "");
    let _open = [(WEB, SERVICE.parse().unwrap()), (JOB, at(&lab, DB, 9090))]
        .map(|(from, to)| connect(&lab, from, to));
    wait_for_edges(
        &lab,
        &[
            "1 shop/job > shop/db TCP 9090 allowed",
            "1 shop/web > shop/db via shop/db:sql TCP 8080 allowed",
        ],
    );

    lab.stop("n1").unwrap();
    fs::remove_file(lab.config_file("n1").with_file_name("state").join("flow-log.gz")).unwrap();
    lab.start("n1").unwrap();
    wait_for_edges(
        &lab,
        &[
            "0 shop/job > shop/db TCP 9090 allowed",
            "0 shop/web > shop/db via shop/db:sql TCP 8080 allowed",
        ],
    );
    lab.finish();
}

#[test]
fn a_headless_service_stands_for_its_endpoints() {
    let lab = shop("headless", "");
    let service = "{apiVersion: v1, kind: Service, metadata: {name: members, namespace: shop}, \
                   spec: {clusterIP: None, selector: {app: db}, ports: [{port: 9090}]}}";
    fs::write(lab.manifests().join("members.yaml"), service).unwrap();
    connect(&lab, JOB, at(&lab, DB, 9090));
    connect(&lab, WEB, at(&lab, DB, 8080));

    let list = || shell(&lab, "weft flows --node n2 --cluster --edges --service shop/members");
    eventually("the connection is listed", || list().contains("shop/job"));
    assert!(!list().contains("shop/web"));
    lab.finish();
}

#[test(costly)]
fn the_suggestions_include_the_traffic_of_a_removed_node() {
    let mut lab = shop("archive", "");
    connect(&lab, JOB, at(&lab, DB, 9090));
    let archive = lab.config_file("n2").with_file_name("state").join("flow-archive.gz");
    within(5 * PATIENCE, || archive.exists().then_some(()).ok_or("there is no archive"));

    for node in ["n1", "n2"] {
        lab.stop(node).unwrap();
    }
    lab.start("n2").unwrap();
    eventually("the job is allowed", || {
        shell(&lab, "weft policy suggest --node n2 --partial || true").contains("app: job")
    });
    lab.finish();
}
