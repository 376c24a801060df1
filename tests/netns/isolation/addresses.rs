//! An address belongs to its owner.

use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use hickory_proto::op::ResponseCode;
use lab::{Namespace, UNDERLAY};
use socket2::{Domain, Socket, Type};
use vswitch::verdict::Reason;

use super::{PORT, QUIET, SERVER, WEB, at, cluster, lookup, start_upstream};
use crate::common::place::{leases, pod};
use crate::common::service::{address, serve, tcp};
use crate::common::{IP, NFT, TestLab, daemon, eventually, require_programs, run};

#[test]
fn load_balancer_status_takes_only_the_ports_of_the_service() {
    require_programs(&[NFT]);
    let lab = cluster("lb-status", "");
    let (node, quiet) = (lab.namespace("n1").unwrap(), lab.namespace(QUIET).unwrap());
    for (owner, ip) in [("n2", "192.168.77.2"), (UNDERLAY, "192.168.77.254")] {
        serve(&lab, owner, PORT);
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: lb, namespace: lab}}, spec: {{type: LoadBalancer, \
             selector: {{app: web}}, ports: [{{name: a, port: 443, targetPort: 8080}}, {{name: b, port: 4789, protocol: UDP}}]}}, \
             status: {{loadBalancer: {{ingress: [{{ip: {ip}}}]}}}}}}"
        );
        fs::write(lab.manifests().join("lb.yaml"), service).unwrap();
        let server = |from, port| {
            tcp(from, SocketAddr::new(ip.parse().unwrap(), port)).map(|reply| reply.server)
        };
        for from in [&node, &quiet] {
            eventually("the Service is served", || server(from, 443).is_ok_and(|it| it == SERVER));
            assert_eq!(server(from, PORT).unwrap(), owner);
        }
        tcp(&quiet, at(&lab, SERVER)).unwrap();
        let objects = serde_json::to_string(&lab.admin("n1").unwrap().objects().unwrap()).unwrap();
        assert!(objects.contains("reserved for Weft's tunnel"), "{objects}");
    }
    lab.finish();
}

/// The node's IPv6 address is neither its underlay address nor in a Node object.
#[test]
fn node_reaches_a_local_policy_service_from_any_of_its_addresses() {
    require_programs(&[NFT]);
    let lab =
        cluster("lb-local", "[services]\nranges = [\"10.96.0.0/12\", \"fd00:10:96::/112\"]\n");
    let service = "{apiVersion: v1, kind: Service, metadata: {name: lb, namespace: lab}, spec: {type: LoadBalancer, \
                   ipFamilies: [IPv6], externalTrafficPolicy: Local, selector: {app: web}, ports: [{port: 8080}]}, \
                   status: {loadBalancer: {ingress: [{ip: 'fd00:99::1'}]}}}";
    fs::write(lab.manifests().join("lb.yaml"), service).unwrap();
    let node = lab.namespace("n1").unwrap();
    eventually("the node is served", || tcp(&node, "[fd00:99::1]:8080".parse().unwrap()).is_ok());
    lab.finish();
}

fn send_from(namespace: &Namespace, source: IpAddr, to: SocketAddr) {
    let open = || Socket::new(Domain::for_address(to), Type::DGRAM, None);
    let socket = namespace.run(open).unwrap().unwrap();
    match source {
        IpAddr::V4(_) => socket.set_ip_transparent_v4(true).unwrap(),
        IpAddr::V6(_) => socket.set_freebind_v6(true).unwrap(),
    }
    socket.bind(&SocketAddr::new(source, 0).into()).unwrap();
    socket.send_to(b"x", &to.into()).unwrap();
}

/// Sends to `QUIET` from the LAN with each spoofed source, and then with the host's own address.
fn assert_spoofing_fails(lab: &TestLab, node_addresses: bool) {
    let (lan, node) = (lab.namespace(UNDERLAY).unwrap(), lab.namespace("n1").unwrap());
    for setting in ["all/rp_filter=0", "eth0/rp_filter=0", "all/accept_local=1"] {
        let (name, value) = setting.split_once('=').unwrap();
        node.run(|| fs::write(format!("/proc/sys/net/ipv4/conf/{name}"), value)).unwrap().unwrap();
    }
    let receiver =
        lab.namespace(QUIET).unwrap().run(|| UdpSocket::bind("[::]:9000")).unwrap().unwrap();
    receiver.set_nonblocking(true).unwrap();
    for (via, own) in [("192.168.77.1", "192.168.77.254"), ("fd00:77::1", "fd00:77::fe")] {
        let (via, own): (IpAddr, IpAddr) = (via.parse().unwrap(), own.parse().unwrap());
        let of = |name| address(&pod(lab, name).addresses, via.is_ipv4());
        let snat: Vec<IpAddr> = leases(lab, "n2").iter().map(|lease| lease.network()).collect();
        let mut spoofed = vec![of(SERVER), of(super::BUSY), address(&snat, via.is_ipv4())];
        spoofed.extend(node_addresses.then_some(via));
        run(&lan, &format!("ip route add {} via {via}", of(QUIET)));
        eventually("the LAN host's own address passes", || {
            for source in spoofed.iter().chain([&own]) {
                send_from(&lan, *source, SocketAddr::new(of(QUIET), 9000));
            }
            let Ok((_, from)) = receiver.recv_from(&mut [0]) else { return false };
            assert!(!spoofed.contains(&from.ip().to_canonical()), "{from} was accepted");
            from.ip().to_canonical() == own
        });
    }
}

#[test]
fn lan_host_cannot_use_cluster_source_addresses() {
    require_programs(&[NFT, IP]);
    let lab = cluster("lan-source", "");
    assert_spoofing_fails(&lab, true);
    assert_eq!(lab.dropped("n1", Reason::Spoofed), 0, "the host drops them");
    lab.finish();
}

#[test]
fn switch_rejects_pod_sources_from_a_host_without_nftables() {
    require_programs(&[NFT, IP]);
    let mut lab = cluster("lan-no-nft", "");
    lab.stop("n1").unwrap();
    run(&lab.namespace("n1").unwrap(), "nft delete table inet weft");
    let program = lab.dir().join("bin/weftd");
    let mut command = lab.command("n1", &program.to_string_lossy()).unwrap();
    command.env("PATH", "/nonexistent").arg("--config").arg(lab.dir().join("nodes/n1/weft.toml"));
    let weftd = command.spawn().unwrap();
    let quiet = lab.namespace(QUIET).unwrap();
    // The fast path forwards without a daemon, so traffic alone does not show that it has started.
    eventually("the daemon is back", || lab.admin("n1").unwrap().status().is_ok());
    eventually("the node is back", || tcp(&quiet, at(&lab, SERVER)).is_ok());
    assert_spoofing_fails(&lab, false);
    assert!(lab.dropped("n1", Reason::Spoofed) >= 6);
    daemon::stop(weftd);
    lab.finish();
}

#[test]
fn only_pods_nodes_and_listed_clients_get_recursion() {
    require_programs(&[NFT, IP]);
    for (extra, expected) in [
        ("", ResponseCode::Refused),
        ("[dns_recursion]\nclients = [\"192.168.77.254/32\"]\n", ResponseCode::NoError),
    ] {
        let lab = cluster("recursion", extra);
        start_upstream(&lab);
        let lan = lab.namespace(UNDERLAY).unwrap();
        run(&lan, "ip route add 10.96.0.10 via 192.168.77.1");
        for client in [QUIET, "n1"] {
            assert_eq!(
                lookup(&lab.namespace(client).unwrap(), "a.example."),
                Some(ResponseCode::NoError)
            );
        }
        for name in ["a.example.", "uncached.example."] {
            assert_eq!(lookup(&lan, name), Some(expected), "{name}");
        }
        assert_eq!(lookup(&lan, WEB), Some(ResponseCode::NoError));
        lab.finish();
    }
}
