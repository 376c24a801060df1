//! Services on three nodes, with pods, nodes and external hosts as clients.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use crate::common::service::{
    Connection, PATIENCE, address, ask, ask_at_length, refused_at_once, serve, silent, slice, tcp,
    udp, udp_socket,
};
use crate::common::{
    IP, NFT, TestLab, eventually, require_labs, require_programs, require_sctp, run,
};
use crate::control_plane::{Source, SourcedLab};
use lab::probe::{Reach, ReachServer, reach};
use lab::{Family, LabConfig, Plan, UNDERLAY, WORLD};
use vswitch::service::Protocol;
use vswitch::verdict::Reason;

const CONFIG: &str = "
[services]
ranges = [\"10.96.0.0/16\", \"fd00:10:96::/112\"]
load_balancer_pool = [\"192.168.77.240/29\", \"fd00:77::f0/125\"]
";

const SERVICES: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  clusterIP: 10.96.0.80
  clusterIPs: [10.96.0.80, \"fd00:10:96::80\"]
  loadBalancerIP: 192.168.77.240
  externalIPs: [198.51.100.5]
  ports:
  - {name: http, port: 80, nodePort: 30080}
  - {name: dns, port: 53, protocol: UDP, nodePort: 30053}
---
apiVersion: v1
kind: Service
metadata: {name: near}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  healthCheckNodePort: 32000
  loadBalancerIP: 192.168.77.241
  allocateLoadBalancerNodePorts: true
  ports: [{name: http, port: 80, nodePort: 30081}]
---
apiVersion: v1
kind: Service
metadata: {name: guarded}
spec:
  type: LoadBalancer
  allocateLoadBalancerNodePorts: false
  loadBalancerIP: 192.168.77.242
  loadBalancerSourceRanges: [203.0.113.0/24]
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec:
  type: LoadBalancer
  clusterIP: 10.96.0.83
  loadBalancerIP: 192.168.77.243
  ports:
  - {name: http, port: 80, nodePort: 30083}
  - {name: dns, port: 53, protocol: UDP, nodePort: 30063}
---
apiVersion: v1
kind: Service
metadata: {name: sticky}
spec:
  type: NodePort
  clusterIP: 10.96.0.84
  sessionAffinity: ClientIP
  ports: [{name: http, port: 80, nodePort: 30084}]
---
apiVersion: v1
kind: Service
metadata: {name: mirror}
spec:
  clusterIP: 10.96.0.85
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: names}
spec:
  clusterIP: None
  ports: [{name: http, port: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: elsewhere}
spec: {type: ExternalName, externalName: names.default.svc.cluster.local}
---
apiVersion: v1
kind: Service
metadata: {name: node}
spec:
  clusterIP: 10.96.0.86
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: protocols}
spec:
  clusterIP: 10.96.0.87
  ports:
  - {name: http, port: 80}
  - {name: dns, port: 80, protocol: UDP}
  - {name: sctp, port: 80, protocol: SCTP}
---
";

/// A Service whose endpoints come from its selector.
const SELECTING: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web, namespace: lab}
spec:
  selector: {app: web}
  ipFamilyPolicy: RequireDualStack
  clusterIP: 10.96.0.80
  clusterIPs: [10.96.0.80, \"fd00:10:96::80\"]
  ports: [{name: http, port: 80, targetPort: 8080}]
";

/// Where all servers listen.
const PORT: u16 = 8080;

struct Place {
    lab: SourcedLab,
}

#[test]
fn services_work_for_all_clients() {
    every_service(Source::Manifests);
}

#[test(costly)]
fn api_server_services_work_for_all_clients() {
    every_service(Source::Kubernetes);
}

fn every_service(source: Source) {
    require_labs();
    require_programs(&[NFT, IP]);
    let config = LabConfig { extra: CONFIG.to_owned(), ..LabConfig::new("services") };
    let place = Place { lab: SourcedLab::up(source, config) };
    place.declare();
    for (ix, step) in Place::STEPS.iter().enumerate() {
        eprintln!("step {ix}");
        step(&place);
    }
    let Place { lab } = place;
    lab.finish();
}

#[test]
fn service_supports_sctp() {
    serves_sctp(Source::Manifests);
}

#[test]
fn api_server_service_supports_sctp() {
    serves_sctp(Source::Kubernetes);
}

fn serves_sctp(source: Source) {
    require_labs();
    require_sctp();
    require_programs(&[NFT, IP]);
    let config = LabConfig { extra: CONFIG.to_owned(), ..LabConfig::new("sctp") };
    let place = Place { lab: SourcedLab::up(source, config) };
    place.declare();
    place.protocols_are_served(&[Protocol::Sctp]);
    place.lab.finish();
}

#[test]
fn endpoints_track_selected_pods() {
    require_labs();
    let mut config = LabConfig::new("selector");
    (config.nodes, config.pods_per_node) = (2, 1);
    config.extra = CONFIG.to_owned();
    let mut lab = TestLab::up(config);
    // This pod runs a server but is not selected.
    serve(&lab, "n2-p1", PORT);
    fs::write(lab.manifests().join("web.yaml"), SELECTING).unwrap();
    let client = lab.namespace("n1-p1").unwrap();
    let services = ["10.96.0.80", "fd00:10:96::80"].map(|address| to(address, 80));
    let nobody_serves = || {
        for service in services {
            eventually(&format!("{service} has no endpoints"), || {
                let answer = tcp(&client, service);
                answer.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
            });
            refused_at_once(&service.to_string(), || tcp(&client, service));
        }
    };
    let serves_alone = |pod: &str| {
        for service in services {
            eventually(&format!("{pod} alone serves {service}"), || {
                // Use enough requests that two endpoints would both be chosen.
                let mut answers = (0..20).map(|_| tcp(&client, service));
                answers.all(|answer| answer.is_ok_and(|answer| answer.server == pod))
            });
        }
    };
    let add = |lab: &mut TestLab, node: &str| {
        let labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
        let pod = lab.add_pod_as(node, "lab", labels).unwrap();
        serve(lab, &pod, PORT);
        pod
    };

    nobody_serves();
    let far = add(&mut lab, "n2");
    serves_alone(&far);
    let near = add(&mut lab, "n1");
    let both = BTreeSet::from([far.clone(), near.clone()]);
    let mut servers = BTreeSet::new();
    eventually("both endpoints receive requests", || {
        servers.insert(tcp(&client, services[0]).unwrap().server);
        servers == both
    });
    lab.remove_pod(&far).unwrap();
    serves_alone(&near);
    lab.remove_pod(&near).unwrap();
    nobody_serves();
    lab.finish();
}

impl Place {
    const STEPS: [fn(&Self); 14] = [
        Self::all_clients_reach_all_addresses,
        Self::datagrams_of_every_length_arrive,
        Self::source_address_is_preserved_where_possible,
        Self::a_pod_reaches_itself,
        Self::source_port_is_shared_by_service_and_endpoint,
        Self::service_without_endpoints_rejects_immediately,
        Self::local_policy_drops_external_traffic,
        Self::health_check_matches_kube_proxy,
        Self::source_ranges_and_affinity,
        Self::names_resolve_to_pods,
        Self::tcp_and_udp_are_served,
        Self::host_endpoints_and_localhost_node_ports_work,
        Self::host_without_daemon_reaches_pods_via_any_node,
        Self::large_response_crosses_a_smaller_link,
    ];

    fn declare(&self) {
        let lab = &self.lab;
        for pod in ["n1-p1", "n1-p2", "n2-p1", "n3-p1"] {
            serve(lab, pod, PORT);
        }
        serve(lab, "n2", PORT + 1);
        let mut text = SERVICES.to_owned();
        let all = [("n1-p1", ""), ("n2-p1", "")];
        for kind in ["IPv4", "IPv6"] {
            text += &slice(lab, ("web", kind), PORT, &all);
        }
        text += &slice(lab, ("near", "IPv4"), PORT, &[("n1-p1", "")]);
        for name in ["guarded", "sticky", "names"] {
            text += &slice(lab, (name, "IPv4"), PORT, &all);
        }
        text += &slice(lab, ("mirror", "IPv4"), PORT, &[("n1-p1", "")]);
        text += &slice(lab, ("protocols", "IPv4"), PORT + 2, &[("n2-p1", "")]);
        text += "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\n\
                 metadata: {name: node-1, labels: {kubernetes.io/service-name: node}}\naddressType: IPv4\n\
                 ports: [{name: http, port: 8081}]\n\
                 endpoints: [{addresses: [192.168.77.2], nodeName: n2}]\n---\n";
        for number in 1..=3 {
            text += &format!(
                "apiVersion: v1\nkind: Node\nmetadata: {{name: n{number}}}\nstatus: {{addresses: [{{type: \
                 InternalIP, address: 192.168.77.{number}}}, {{type: InternalIP, address: \"fd00:77::{number}\"}}]}}\n---\n"
            );
        }
        fs::write(lab.manifests().join("all.yaml"), text).unwrap();
        // The external router sends external IPs to an arbitrary node.
        let underlay = lab.namespace(UNDERLAY).unwrap();
        run(&underlay, "ip route add 198.51.100.5 via 192.168.77.1");
        run(&lab.namespace(WORLD).unwrap(), "ip route add 198.51.100.5 via 203.0.113.1");
        for node in ["n1", "n2", "n3"] {
            eventually(&format!("{node} has all objects"), || {
                let listing = lab.admin(node).unwrap().objects().unwrap();
                assert_eq!(listing.refused.len(), 0, "{}", listing.refused[0]);
                listing.accepted.len() >= 22
            });
        }
        eventually("the LoadBalancer IPs are announced", || {
            tcp(&lab.namespace(WORLD).unwrap(), to("192.168.77.240", 80)).is_ok()
                && self.balancer6().is_some_and(|address| {
                    tcp(&lab.namespace(WORLD).unwrap(), to(&address, 80)).is_ok()
                })
        });
    }

    /// The IPv6 LoadBalancer IP allocated to `web`.
    fn balancer6(&self) -> Option<String> {
        let notes = self.notes("n1", "web");
        let announced = notes.iter().filter_map(|note| note.split_once(" is announced by "));
        announced.map(|(address, _)| address.to_owned()).find(|address| address.contains(':'))
    }

    fn tcp(&self, from: &str, to: SocketAddr) -> std::io::Result<crate::common::service::Answer> {
        tcp(&self.lab.namespace(from).unwrap(), to)
    }

    /// The source addresses that client `name` may use.
    fn own_addresses(&self, name: &str) -> BTreeSet<IpAddr> {
        let state = self.lab.state();
        if name == WORLD {
            return [Family::V4, Family::V6].map(|family| Plan::world(family).ip()).into();
        }
        if let Ok((_, pod)) = state.pod(name) {
            return pod.addresses.iter().copied().collect();
        }
        let node = state.node(name).unwrap();
        let number = name.trim_start_matches('n');
        let underlay = [format!("192.168.77.{number}"), format!("fd00:77::{number}")];
        let underlay = underlay.map(|text| text.parse().unwrap());
        self.lease(&node.name, 1).into_iter().chain(underlay).collect()
    }

    /// The address `offset` behind the network address of each of a node's subnets.
    fn lease(&self, node: &str, offset: u8) -> Vec<IpAddr> {
        let status = self.lab.admin(node).unwrap().status().unwrap();
        let networks = status.leases.iter().map(|prefix| prefix.network());
        let behind = networks.map(|network| match network {
            IpAddr::V4(v4) => IpAddr::from((v4.to_bits() + u32::from(offset)).to_be_bytes()),
            IpAddr::V6(v6) => IpAddr::from((v6.to_bits() + u128::from(offset)).to_be_bytes()),
        });
        behind.collect()
    }

    fn all_clients_reach_all_addresses(&self) {
        let inside = ["10.96.0.80", "fd00:10:96::80"];
        let balancer6 = self.balancer6().unwrap();
        let outside = ["198.51.100.5", "192.168.77.240", &balancer6];
        let nodes = ["192.168.77.1", "192.168.77.3", "fd00:77::1", "fd00:77::3"];
        for client in ["n1-p2", "n3-p1", "n1", "n3", WORLD] {
            let namespace = self.lab.namespace(client).unwrap();
            let inside = inside.iter().filter(|_| client != WORLD);
            let clusterwide = inside.chain(&outside).map(|address| (*address, 80, 53));
            let ports = nodes.iter().map(|address| (*address, 30080, 30053));
            for (target, http, dns) in clusterwide.chain(ports) {
                // The external host has a single route for external IPs.
                let answer = tcp(&namespace, to(target, http));
                let answer = answer.unwrap_or_else(|e| panic!("TCP {client} to {target}: {e}"));
                assert!(["n1-p1", "n2-p1"].contains(&answer.server.as_str()), "{answer:?}");
                let answer = udp(&namespace, to(target, dns));
                answer.unwrap_or_else(|error| panic!("UDP {client} to {target}: {error}"));
            }
        }
    }

    /// Sends datagrams above the pod and underlay MTUs. The sender gets an ICMP error from the
    /// target address and fragments the next one.
    fn datagrams_of_every_length_arrive(&self) {
        let targets = [
            ("10.96.0.80", 53),
            ("fd00:10:96::80", 53),
            ("198.51.100.5", 53),
            ("192.168.77.1", 30053),
            ("192.168.77.3", 30053),
            ("fd00:77::1", 30053),
        ];
        for client in ["n1-p2", "n1", "n3", WORLD] {
            let namespace = self.lab.namespace(client).unwrap();
            for (target, port) in targets {
                let is_inside = port == 53 && target != "198.51.100.5";
                // Local traffic uses the loopback MTU, and the kernel ignores ICMP errors for it.
                let is_own = self.own_addresses(client).contains(&target.parse().unwrap());
                if (client == WORLD && is_inside) || is_own {
                    continue;
                }
                let socket = udp_socket(&namespace, to(target, port)).unwrap();
                socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
                for len in [1400, 1430, 1472, 4000] {
                    eventually(&format!("{client} gets {len} bytes to {target}"), || {
                        ask_at_length(&socket, len).is_ok()
                    });
                }
            }
        }
    }

    fn source_address_is_preserved_where_possible(&self) {
        let switches: BTreeSet<IpAddr> =
            ["n1", "n2", "n3"].iter().flat_map(|node| self.lease(node, 0)).collect();
        for client in ["n1-p2", "n3-p1", "n1", "n3", WORLD] {
            let own = self.own_addresses(client);
            for (target, port, node) in [
                ("10.96.0.80", 80, None),
                ("192.168.77.1", 30080, Some("n1")),
                ("192.168.77.2", 30080, Some("n2")),
                ("192.168.77.3", 30080, Some("n3")),
                ("fd00:77::2", 30080, Some("n2")),
            ] {
                // Switches know one underlay address per node. Other addresses are treated as
                // external.
                let is_worlds = node.is_some() && target.contains(':');
                if (client == WORLD && node.is_none()) || (client != WORLD && is_worlds) {
                    continue;
                }
                let mut servers = BTreeSet::new();
                // Use enough requests that both endpoints are chosen.
                for _ in 0..20 {
                    let answer = self.tcp(client, to(target, port)).unwrap();
                    let is_inside = client.contains('-') || node.is_none() || node == Some(client);
                    let is_here = node.is_some_and(|node| answer.server.starts_with(node));
                    if is_inside || is_here {
                        assert!(own.contains(&answer.seen), "{client} to {target}: {answer:?}");
                    } else {
                        assert!(
                            switches.contains(&answer.seen),
                            "{client} to {target}: {answer:?}"
                        );
                    }
                    servers.insert(answer.server);
                }
                assert_eq!(servers.len(), 2, "{client} to {target}: both endpoints are used");
            }
        }
    }

    fn a_pod_reaches_itself(&self) {
        let answer = self.tcp("n1-p1", to("10.96.0.85", 80)).unwrap();
        assert_eq!(answer.server, "n1-p1");
        assert!(self.lease("n1", 0).contains(&answer.seen), "{answer:?}");
    }

    /// The client's kernel sees two destinations, but the endpoint sees the same source for both.
    fn source_port_is_shared_by_service_and_endpoint(&self) {
        let client = self.lab.namespace("n2-p1").unwrap();
        let (_, pod) = self.lab.state().pod("n1-p1").unwrap();
        let endpoint = SocketAddr::new(address(&pod.addresses, true), PORT);
        let service = to("10.96.0.85", 80);
        for (port, order) in [(40_001, [endpoint, service]), (40_002, [service, endpoint])] {
            let mut both = order.map(|to| Connection::open_from(&client, port, to).unwrap());
            for connection in &mut both {
                assert_eq!(connection.again().unwrap().server, "n1-p1", "{order:?}");
            }
        }
    }

    fn service_without_endpoints_rejects_immediately(&self) {
        let world = self.lab.namespace(WORLD).unwrap();
        eventually("the address is announced", || {
            let answer = tcp(&world, to("192.168.77.243", 80));
            answer.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        });
        for client in ["n1-p1", "n2", WORLD] {
            let namespace = self.lab.namespace(client).unwrap();
            let targets = [
                ("10.96.0.83", 80, 53),
                ("192.168.77.243", 80, 53),
                ("192.168.77.1", 30083, 30063),
            ];
            for (target, http, dns) in targets {
                if client == WORLD && target == "10.96.0.83" {
                    continue;
                }
                let what = format!("{client} to {target}");
                refused_at_once(&format!("TCP {what}"), || tcp(&namespace, to(target, http)));

                // The host's own datagram is refused before it is sent, as under kube-proxy.
                if client == "n2" && target != "10.96.0.83" && target != "192.168.77.1" {
                    let error = udp(&namespace, to(target, dns)).unwrap_err();
                    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{what}");
                    continue;
                }
                refused_at_once(&format!("UDP {what}"), || udp(&namespace, to(target, dns)));
            }
            let what = format!("{client} to another port");
            refused_at_once(&what, || tcp(&namespace, to("192.168.77.240", 81)));
        }
    }

    fn local_policy_drops_external_traffic(&self) {
        let answer = self.tcp(WORLD, to("192.168.77.1", 30081)).unwrap();
        assert!(self.own_addresses(WORLD).contains(&answer.seen), "{answer:?}");
        let before = self.lab.dropped("n2", Reason::NoLocalEndpoint);
        silent("world to n2", &self.tcp(WORLD, to("192.168.77.2", 30081)));
        eventually("it is counted", || self.lab.dropped("n2", Reason::NoLocalEndpoint) > before);
        // In-cluster traffic is short-circuited.
        for client in ["n2-p1", "n2"] {
            assert_eq!(self.tcp(client, to("192.168.77.2", 30081)).unwrap().server, "n1-p1");
        }
        // Another node treats pods as external clients.
        let answer = self.tcp("n2-p1", to("192.168.77.1", 30081)).unwrap();
        assert_eq!(answer.server, "n1-p1");
        assert!(self.own_addresses("n2-p1").contains(&answer.seen), "{answer:?}");
        let before = self.lab.dropped("n2", Reason::NoLocalEndpoint);
        silent("a pod of n1 to n2", &self.tcp("n1-p2", to("192.168.77.2", 30081)));
        assert!(self.lab.dropped("n2", Reason::NoLocalEndpoint) > before);
        // Only the endpoint's node announces the address, which preserves the client IP.
        eventually("n1 announces", || {
            let notes = self.notes("n3", "near");
            notes.iter().any(|note| note == "192.168.77.241 is announced by n1")
        });
        eventually("the external client reaches the address", || {
            let answer = self.tcp(WORLD, to("192.168.77.241", 80));
            answer.is_ok_and(|answer| self.own_addresses(WORLD).contains(&answer.seen))
        });
    }

    fn notes(&self, node: &str, service: &str) -> Vec<String> {
        let listing = self.lab.admin(node).unwrap().objects().unwrap();
        let found = listing
            .accepted
            .into_iter()
            .find(|object| object.kind == "Service" && object.name == service);
        found.unwrap().notes
    }

    fn health_check_matches_kube_proxy(&self) {
        let ask = |target: &str| {
            let world = self.lab.namespace(WORLD).unwrap();
            let connect = || TcpStream::connect_timeout(&to(target, 32000), PATIENCE).unwrap();
            let mut stream = world.run(connect).unwrap();
            stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).unwrap();
            text
        };
        for (target, status, count) in
            [("192.168.77.1", "200 OK", 1), ("192.168.77.2", "503 Service", 0)]
        {
            let text = ask(target);
            assert!(text.starts_with(&format!("HTTP/1.0 {status}")), "{text}");
            let lower = text.to_lowercase();
            assert!(
                lower.contains(&format!("x-load-balancing-endpoint-weight: {count}\r\n")),
                "{text}"
            );
            let body: serde_json::Value =
                serde_json::from_str(text.split_once("\r\n\r\n").unwrap().1).unwrap();
            assert_eq!(
                body,
                serde_json::json!({
                    "service": {"namespace": "default", "name": "near"},
                    "localEndpoints": count,
                    "serviceProxyHealthy": true
                })
            );
        }
    }

    fn source_ranges_and_affinity(&self) {
        eventually("the external client is allowed", || {
            self.tcp(WORLD, to("192.168.77.242", 80)).is_ok()
        });
        silent("a node is denied", &self.tcp("n1", to("192.168.77.242", 80)));
        for (client, target, port) in [("n3-p1", "10.96.0.84", 80), (WORLD, "192.168.77.3", 30084)]
        {
            let servers: BTreeSet<_> =
                (0..10).map(|_| self.tcp(client, to(target, port)).unwrap().server).collect();
            assert_eq!(servers.len(), 1, "{client}: {servers:?}");
        }
    }

    fn names_resolve_to_pods(&self) {
        let admin = self.lab.admin("n1").unwrap();
        let look_up = |name: &str| {
            let answer = admin.dns_query(&format!("{name}.default.svc.cluster.local"), "A", None);
            serde_json::to_string(&answer.unwrap()).unwrap()
        };
        let text = look_up("names");
        for pod in ["n1-p1", "n2-p1"] {
            let address = address(&self.lab.state().pod(pod).unwrap().1.addresses, true);
            assert!(text.contains(&address.to_string()), "{text}");
            assert_eq!(self.tcp("n3-p1", SocketAddr::new(address, PORT)).unwrap().server, pod);
        }
        assert!(look_up("elsewhere").contains("names.default.svc.cluster.local"));
    }

    fn tcp_and_udp_are_served(&self) {
        self.protocols_are_served(&[Protocol::Tcp, Protocol::Udp]);
    }

    fn protocols_are_served(&self, protocols: &[Protocol]) {
        let server = self.lab.namespace("n2-p1").unwrap();
        let at = address(&self.lab.state().pod("n2-p1").unwrap().1.addresses, true);
        let _server = ReachServer::start(&server, &[at], &[PORT + 2], protocols).unwrap();
        for client in ["n1-p1", "n2-p2"] {
            let from = &self.lab.namespace(client).unwrap();
            let service = to("10.96.0.87", 80);
            let questions = protocols.iter().map(|by| Reach { from, to: service, protocol: *by });
            let answered = reach(&questions.collect::<Vec<_>>(), PATIENCE).unwrap();
            assert!(!answered.contains(&false), "{client}: {answered:?} of {protocols:?}");
        }
    }

    fn host_endpoints_and_localhost_node_ports_work(&self) {
        for client in ["n1-p1", "n1", "n2"] {
            let answer = self.tcp(client, to("10.96.0.86", 80));
            let answer = answer.unwrap_or_else(|error| panic!("{client}: {error}"));
            assert_eq!(answer.server, "n2");
        }
        for (loopback, node) in [("127.0.0.1", "n1"), ("::1", "n1"), ("127.0.0.1", "n3")] {
            // Endpoints on this node and on another one.
            let mut servers = BTreeSet::new();
            for _ in 0..20 {
                let answer = self.tcp(node, to(loopback, 30080)).unwrap();
                assert!(self.lease(node, 1).contains(&answer.seen), "{node}: {answer:?}");
                servers.insert(answer.server);
            }
            assert_eq!(servers.len(), 2, "{node} to {loopback}");
            udp(&self.lab.namespace(node).unwrap(), to(loopback, 30053)).unwrap();
        }
        refused_at_once("no endpoint", || self.tcp("n1", to("127.0.0.1", 30083)));
        // A connected UDP socket gets replies from the address that it sent to.
        let open = || {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.connect("192.168.77.3:30053").unwrap();
            socket
        };
        let socket = self.lab.namespace("n3").unwrap().run(open).unwrap();
        for _ in 0..3 {
            ask(&socket).unwrap();
        }
        // Later packets of a connection go to the same endpoint as the first.
        let mut connection =
            Connection::open(&self.lab.namespace(WORLD).unwrap(), to("192.168.77.3", 30080))
                .unwrap();
        assert_eq!(connection.again().unwrap(), connection.first);
    }

    /// For example, a control plane host that calls pods and Services.
    fn host_without_daemon_reaches_pods_via_any_node(&self) {
        let (world, underlay) =
            (self.lab.namespace(WORLD).unwrap(), self.lab.namespace(UNDERLAY).unwrap());
        for (family, range, node) in [
            (Family::V4, "10.244.0.0/16", "192.168.77.1"),
            (Family::V6, "fd00:10:244::/56", "fd00:77::1"),
            (Family::V4, "10.96.0.0/16", "192.168.77.1"),
        ] {
            run(&underlay, &format!("ip route add {range} via {node}"));
            let router = Plan::world_router(family).ip();
            run(&world, &format!("ip route add {range} via {router}"));
        }
        let (own, switch) = (self.own_addresses(WORLD), self.lease("n1", 0));
        for pod in ["n1-p1", "n2-p1"] {
            for pod_address in &self.lab.state().pod(pod).unwrap().1.addresses {
                let target = SocketAddr::new(*pod_address, PORT);
                for answer in [tcp(&world, target), udp(&world, target)] {
                    let answer = answer.unwrap_or_else(|error| panic!("{target}: {error}"));
                    assert_eq!(answer.server, pod);
                    let is_seen = if pod == "n1-p1" {
                        own.contains(&answer.seen)
                    } else {
                        switch.contains(&answer.seen)
                    };
                    assert!(is_seen, "{answer:?}");
                }
            }
        }
        tcp(&world, to("10.96.0.80", 80)).unwrap();
    }

    /// Neither end knows the link's MTU. The router's ICMP error must reach an endpoint on a node
    /// other than the one that the client contacted.
    fn large_response_crosses_a_smaller_link(&self) {
        let (world, underlay) =
            (self.lab.namespace(WORLD).unwrap(), self.lab.namespace(UNDERLAY).unwrap());
        for family in [Family::V4, Family::V6] {
            let client = Plan::world(family).ip();
            run(&underlay, &format!("ip route add {client} dev {WORLD} mtu 1300"));
        }
        let pod = self.lab.state().pod("n2-p1").unwrap().1.addresses.clone();
        // Through n3's NodePorts, and routed through n1 like a host without a daemon.
        let ports = ["192.168.77.3", "fd00:77::3"].map(|address| to(address, 30080));
        for target in pod.into_iter().map(|pod| SocketAddr::new(pod, PORT)).chain(ports) {
            let mut connection = Connection::open(&world, target).unwrap();
            let got = connection.many(10_000);
            got.unwrap_or_else(|error| panic!("from {target}: {error}"));
        }
        for switch in self.lease("n1", 0) {
            let route =
                run(&self.lab.namespace("n2-p1").unwrap(), &format!("ip route get {switch}"));
            assert!(route.contains("mtu 1300"), "{route}");
        }
    }
}

fn to(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), port)
}
