//! Egress addresses, as the external host sees them.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use lab::probe::{Amount, Ping, Transfer};
use lab::{LabConfig, Namespace, UNDERLAY, WORLD};
use plan::explain::{Explained, Query, Verdict};
use socket2::{Domain, Socket, Type};
use vswitch::verdict::Reason;

use crate::common::container::{Container, call};
use crate::common::place::{leases, pod, set_mtu};
use crate::common::service::{
    self, Connection, address, ask, ask_at_length, serve, tcp, udp, udp_socket, udp_socket_from,
};
use crate::common::{
    IP, NFT, StopOnDrop, counted, daemon, eventually, manual, nft, require_labs, require_programs,
    run, within,
};
use crate::control_plane::{Source, SourcedLab};

const ADDRESSES: [&str; 2] = ["192.168.77.250", "fd00:77::250"];
const SERVERS: [&str; 2] = ["203.0.113.10:80", "[2001:db8:113::a]:80"];
/// The external host drops packets to this port once it has counted them, which spares the replies.
const DISCARD_PORT: u16 = 9;
const PATIENCE: Duration = Duration::from_secs(20);

/// As for any daemon of a lab. The kernel's verifier competes with the noise for CPU time.
const STARTUP_MAX: Duration = Duration::from_secs(60);

/// The limit for one handshake. It leaves no time to repeat a lost SYN.
const HANDSHAKE_MAX: Duration = Duration::from_millis(300);

/// The pause between bursts of noise. A shorter leak can go unnoticed.
const NOISE_INTERVAL: Duration = Duration::from_millis(20);

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn server(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

/// An object for the pods of the namespace `billing`, which one of `nodes` holds.
fn object(name: &str, addresses: &[&str], nodes: &str, more: &str) -> String {
    format!(
        "{{apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {{name: {name}}}, spec: {{addresses: {addresses:?}, {more}\
         namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: billing}}}}, \
         nodeSelector: {{matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{nodes}]}}]}}}}}}\n---\n"
    )
}

struct Site(SourcedLab);

impl Site {
    fn up(source: Source, name: &str, nodes: u8, extra: &str) -> Self {
        require_labs();
        require_programs(&[IP, NFT]);
        let config =
            LabConfig { nodes, pods_per_node: 0, extra: extra.into(), ..LabConfig::new(name) };
        let site = Self(SourcedLab::up(source, config));
        serve(&site.0, WORLD, 80);
        let filter = |place: &str, mode| {
            let set = || fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", mode);
            site.at(place).run(set).unwrap().unwrap();
        };
        filter(UNDERLAY, "0");
        site.0.nodes().iter().for_each(|node| filter(&node.name, "1"));
        site
    }

    fn at(&self, place: &str) -> Namespace {
        self.0.namespace(place).unwrap()
    }

    fn add_selected(&mut self, node: &str) -> String {
        self.0.add_pod_as(node, "billing", [].into()).unwrap()
    }

    fn apply(&self, text: &str) {
        let new = self.0.dir().join("new.yaml");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.0.manifests().join("egress.yaml")).unwrap();
    }

    /// The holders of all addresses according to `node`.
    fn holders(&self, node: &str) -> Vec<Option<String>> {
        let objects = self.0.admin(node).unwrap().egress_addresses().unwrap_or_default();
        objects.into_iter().flat_map(|object| object.addresses).map(|held| held.holder).collect()
    }

    /// Waits until the pod's new connections to `to` have the source `expected`.
    #[track_caller]
    fn wait_for_source(&self, pod: &str, to: &str, expected: &str) {
        within(PATIENCE, || {
            let connect = || TcpStream::connect_timeout(&server(to), HANDSHAKE_MAX);
            let opened = self.at(pod).run(connect).unwrap().and_then(|stream| {
                // The greeting also waits for a thread of this test.
                stream.set_read_timeout(Some(service::PATIENCE))?;
                Connection::of(stream)
            });
            match opened.map(|connection| connection.first.seen) {
                Ok(seen) if seen == ip(expected) => Ok(()),
                other => Err(format!("{pod} to {to}: {other:?}")),
            }
        });
    }

    #[track_caller]
    fn wait_for_addresses(&self, pods: &[&str]) {
        for pod in pods {
            for (server, address) in SERVERS.into_iter().zip(ADDRESSES) {
                self.wait_for_source(pod, server, address);
            }
        }
    }

    fn explain(&self, pod: &str, to: &str) -> Explained {
        let (from, to) = (format!("billing/{pod}"), to.to_owned());
        let query = Query { from, to, port: "80".into(), protocol: None, node: None };
        self.0.admin("n1").unwrap().explain(&query).unwrap()
    }

    #[track_caller]
    fn wait_for_problem(&self, part: &str) {
        eventually(part, || {
            self.0
                .admin("n1")
                .unwrap()
                .status()
                .unwrap()
                .problems
                .iter()
                .any(|problem| problem.text.contains(part))
        });
    }
}

/// Sends datagrams on old and new flows, and connection requests, until `stop` is set.
fn send_noise(namespace: &Namespace, stop: &Arc<AtomicBool>) {
    let (namespace, stop) = (namespace.clone(), Arc::clone(stop));
    let send = move || {
        let open = || UdpSocket::bind("[::]:0").unwrap();
        let old = open();
        for burst in (0_u32..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            for to in SERVERS.map(server) {
                let discard = SocketAddr::new(to.ip(), DISCARD_PORT);
                let stream = Socket::new(Domain::for_address(to), Type::STREAM, None).unwrap();
                stream.set_nonblocking(true).unwrap();
                // The packets are meant to fail at times. Only their source addresses matter.
                let _ = old.send_to(b"?", to);
                // A reply finds its socket closed, so the pod sends an ICMP error too.
                let _ = open().send_to(b"?", if burst.is_multiple_of(5) { to } else { discard });
                let _ = stream.connect(&discard.into());
            }
            thread::park_timeout(NOISE_INTERVAL);
        }
    };
    thread::spawn(move || namespace.run(send).unwrap());
}

/// Makes the external host count the packets from the egress addresses, and record all others that
/// are not its router's.
fn watch_sources(world: &Namespace) {
    let [v4, v6] = ADDRESSES;
    let rules = format!(
        "table inet sources {{
            set v4 {{ type ipv4_addr . inet_proto; flags dynamic; counter; }}
            set v6 {{ type ipv6_addr . inet_proto; flags dynamic; counter; }}
            chain leaked {{
                counter
                add @v4 {{ ip saddr . meta l4proto }}
                add @v6 {{ ip6 saddr . meta l4proto }}
            }}
            chain expected {{
                counter
                th dport {DISCARD_PORT} drop
            }}
            chain arriving {{
                type filter hook prerouting priority -500
                ip saddr {v4} goto expected
                ip6 saddr {v6} goto expected
                ip saddr 203.0.113.1 accept
                ip6 saddr {{ 2001:db8:113::1, fe80::/10 }} accept
                goto leaked
            }}
        }}"
    );
    nft(world, &rules);
}

#[test]
fn no_packet_leaves_with_another_address() {
    outages_leak_nothing(Source::Manifests, "");
}

#[test]
fn no_packet_leaves_with_another_address_on_kubernetes_with_encryption() {
    outages_leak_nothing(Source::Kubernetes, "[encryption]\nmode = 'require'\n");
}

fn outages_leak_nothing(source: Source, extra: &str) {
    let mut site = Site::up(source, "leaks", 3, extra);
    site.apply(&object("billing", &ADDRESSES, "n2", ""));
    let held_by = |site: &Site, node: &str, holder: &str| {
        site.holders(node) == vec![Some(holder.to_owned()); 2]
    };
    eventually("n2 holds the addresses", || {
        ["n1", "n2", "n3"].iter().all(|node| held_by(&site, node, "n2"))
    });
    site.apply(&object("billing", &ADDRESSES, "n2, n3", ""));
    watch_sources(&site.at(WORLD));
    let stop = Arc::new(AtomicBool::new(false));
    let noise = StopOnDrop(&stop);
    let pods = ["n1", "n2", "n3"].map(|node| {
        let pod = site.add_selected(node);
        send_noise(&site.at(&pod), &stop);
        pod
    });
    let pods = pods.each_ref().map(String::as_str);
    site.wait_for_addresses(&pods);
    let mut open =
        SERVERS.map(|to| Connection::open_within(&site.at(pods[0]), server(to), PATIENCE).unwrap());
    let mut continues = |stage: &str| {
        for connection in &mut open {
            connection.many(50).unwrap_or_else(|error| panic!("{stage}: {error}"));
        }
    };
    continues("start");

    // A firewall reload on the holder replaces Weft's table with the site's own masquerading.
    let reload = "flush ruleset; table inet site { chain nat { type nat hook postrouting priority -100; oifname eth0 masquerade; }; }";
    nft(&site.at("n2"), reload);
    eventually("the table is back", || {
        run(&site.at("n2"), "nft list tables").contains("inet weft")
    });
    site.wait_for_addresses(&pods);
    continues("reload");

    // The pod's node restarts. On Kubernetes, it then has only its saved objects.
    site.0.store().iter().for_each(|store| store.hold(&["egressaddresses"]));
    let listener = site.at(WORLD).run(|| TcpListener::bind("203.0.113.10:81")).unwrap().unwrap();
    let mut waiting =
        site.at(pods[0]).run(|| TcpStream::connect("203.0.113.10:81")).unwrap().unwrap();
    let (mut pushing, _) = listener.accept().unwrap();
    site.0.stop("n1").unwrap();
    site.0.start("n1").unwrap();
    site.wait_for_addresses(&pods[..1]);
    // The holder has kept the connection, so the server may send first.
    pushing.write_all(b"!").unwrap();
    waiting.set_read_timeout(Some(PATIENCE)).unwrap();
    waiting.read_exact(&mut [0]).unwrap();
    continues("restart");
    site.0.store().iter().for_each(|store| store.hold(&[]));

    let upgraded = daemon::start(&site.0, "n2", &["--take-over"], |text| text);
    within(STARTUP_MAX, || {
        let log = fs::read_to_string(daemon::log(&site.0, "n2")).unwrap();
        log.contains("daemon-started").then_some(()).ok_or(log)
    });
    site.wait_for_addresses(&pods);
    continues("upgrade");
    assert!(held_by(&site, "n1", "n2"));
    daemon::stop(upgraded);
    site.wait_for_addresses(&pods);

    let flow = udp_socket(&site.at(pods[0]), server(SERVERS[0])).unwrap();
    ask(&flow).unwrap();
    site.0.kill("n2").unwrap();
    site.wait_for_addresses(&[pods[0], pods[2]]);
    assert_eq!(ask(&flow).unwrap().seen, ip(ADDRESSES[0]));
    site.0.start("n2").unwrap();
    site.wait_for_addresses(&pods);
    assert!(held_by(&site, "n2", "n3"), "a returning node takes nothing back");

    ["n2", "n3"].iter().for_each(|node| site.0.kill(node).unwrap());
    site.wait_for_problem("no node holds 192.168.77.250");
    assert!(site.0.dropped("n1", Reason::NatPorts) > 0);
    site.0.kill("n1").unwrap();
    ["n1", "n2", "n3"].iter().for_each(|node| site.0.start(node).unwrap());
    site.wait_for_addresses(&pods);

    drop(noise);
    let world = site.at(WORLD);
    let sources = run(&world, "nft list table inet sources");
    assert_eq!(counted(&world, "inet sources leaked"), 0, "{sources}");
    assert!(counted(&world, "inet sources expected") > 1000, "{sources}");
    site.0.finish();
}

#[test]
fn an_object_changes_only_the_external_connections_of_its_pods() {
    let mut site = Site::up(Source::Manifests, "egress", 2, "");
    let (client, other) = (site.add_selected("n1"), site.0.add_pod("n1").unwrap());
    let (inside, world) = (site.at(&client), site.at(WORLD));
    run(&world, "ip route add local 198.51.100.0/24 dev lo");
    run(&site.at(UNDERLAY), "ip route add 198.51.100.0/24 via 203.0.113.10");
    let flow = udp_socket(&inside, server(SERVERS[0])).unwrap();
    let wait_for_flow = |source| {
        eventually(source, || {
            ask_at_length(&flow, 3).is_ok_and(|answer| answer.seen == ip(source))
        });
    };
    ask(&flow).unwrap();

    let database = "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: 10.96.0.80, ports: [{port: 80}]}}\n---\n\
        {apiVersion: v1, kind: Endpoints, metadata: {name: db}, subsets: [{addresses: [{ip: 198.51.100.7}], ports: [{port: 80}]}]}";
    let narrow = object(
        "archive",
        &["192.168.77.251"],
        "n1",
        "destinations: [198.51.100.0/25, 198.51.100.0/26], ",
    );
    site.apply(&format!("{narrow}{}{database}", object("billing", &ADDRESSES, "n2", "")));
    site.wait_for_addresses(&[&client]);
    wait_for_flow(ADDRESSES[0]);
    let from_tunnel_port = udp_socket_from(&inside, 4789, server(SERVERS[0]));
    assert_eq!(within(PATIENCE, || ask(&from_tunnel_port)).seen, ip(ADDRESSES[0]));
    site.wait_for_source(&client, "198.51.100.7:80", "192.168.77.251");
    site.wait_for_source(&client, "10.96.0.80:80", "192.168.77.251");
    site.wait_for_source(&client, "198.51.100.200:80", ADDRESSES[0]);
    site.wait_for_source(&other, SERVERS[0], "192.168.77.1");
    let status = manual::shell(&site.0, "weft status --node n1");
    assert!(
        status.contains("billing: 192.168.77.250 on n2, fd00:77::250 on n2; 1 pods"),
        "{status}"
    );
    assert!(status.contains("EgressAddress archive also selects pod billing/"), "{status}");
    let source = site.explain(&client, "203.0.113.10").details.source;
    assert_eq!(source.unwrap(), "SNAT to 192.168.77.250 (EgressAddress billing) on n2");

    // Nodes and external clients see the pod's own address.
    let own = address(&pod(&site.0, &client).addresses, true);
    serve(&site.0, "n2", 80);
    serve(&site.0, &client, 80);
    assert_eq!(tcp(&inside, server("192.168.77.2:80")).unwrap().seen, own);
    let subnet = leases(&site.0, "n1")[0];
    run(&site.at(UNDERLAY), &format!("ip route add {subnet} via 192.168.77.1"));
    run(&world, &format!("ip route add {subnet} via 203.0.113.1"));
    Connection::open(&world, (own, 80).into()).unwrap().many(50).unwrap();
    assert_eq!(udp(&world, (own, 80).into()).unwrap().server, client);

    // Fragments pass in both directions, and so do the errors of path MTU discovery.
    // The holder has to segment what it gets from the tunnel.
    run(&site.at("n2"), "ip link set eth0 gso_max_segs 1");
    set_mtu(&site.at(UNDERLAY), WORLD, 1300);
    for to in SERVERS.map(|to| server(to).ip()) {
        Transfer { amount: Amount::Bytes(1 << 20), verify: true }.run(&inside, &world, to).unwrap();
        assert!(run(&inside, &format!("ip route get {to}")).contains("mtu 1300"));
    }
    set_mtu(&site.at(UNDERLAY), WORLD, 1500);
    for to in SERVERS.map(|to| server(to).ip()) {
        let ping = Ping { count: 1, payload_len: 4000, dont_fragment: false, ..Ping::new(to) };
        eventually("a long ping returns", || ping.run(&inside).unwrap().is_ok());
    }
    assert!(run(&world, "ip route get fd00:77::250").contains("mtu 1450"));

    site.apply(&format!("{}{database}", object("billing", &ADDRESSES[..1], "n2", "")));
    site.wait_for_source(&client, "10.96.0.80:80", ADDRESSES[0]);
    Connection::open(&inside, server("10.96.0.80:80")).unwrap().many(50).unwrap();
    let refusal = tcp(&inside, server(SERVERS[1])).unwrap_err();
    assert_eq!(refusal.kind(), std::io::ErrorKind::NetworkUnreachable);
    assert_eq!(site.explain(&client, "2001:db8:113::a").answer.verdict, Verdict::Reject);
    for (address, conflict) in [
        ("192.168.77.2", "is assigned to a node"),
        ("10.96.0.9", "or Service range"),
        ("192.168.77.255", "broadcast address"),
    ] {
        site.apply(&object("billing", &[address], "n2", ""));
        site.wait_for_problem(conflict);
        assert_eq!(site.explain(&client, "203.0.113.10").answer.verdict, Verdict::Drop);
    }
    site.apply(&object("billing", &ADDRESSES, "n1", ""));
    wait_for_flow(ADDRESSES[0]);
    site.apply("# No objects.");
    wait_for_flow("192.168.77.1");
    assert!(!run(&site.at("n1"), "nft list table inet weft").contains("chain egress"));
    site.0.finish();
}

#[test]
fn a_holder_without_a_route_passes_the_address_on() {
    let mut site = Site::up(Source::Manifests, "route", 2, "");
    let client = site.add_selected("n1");
    let nearby = "192.168.77.96/30, 192.168.77.104/30, 192.168.77.112/30, 192.168.77.120/30";
    let destinations = format!("destinations: [{nearby}, 203.0.113.0/24], ");
    site.apply(&object("billing", &ADDRESSES[..1], "n1, n2", &destinations));
    site.wait_for_source(&client, SERVERS[0], ADDRESSES[0]);
    let first = site.holders("n1").remove(0).unwrap();
    run(&site.at(&first), "ip route del default");
    eventually("the address moves", || {
        site.holders("n1")[0].as_ref().is_some_and(|now| *now != first)
    });
    site.wait_for_source(&client, SERVERS[0], ADDRESSES[0]);
    run(&site.at(&site.holders("n1").remove(0).unwrap()), "ip route del default");
    site.wait_for_problem("has no route to 203.0.113.0/24, and no other node can take over");

    // A pod's own route can lead past the switch.
    site.apply(&object("billing", &ADDRESSES[..1], "n1, n2", "destinations: [203.0.113.0/24], "));
    for node in ["n1", "n2"] {
        run(&site.at(node), "ip route add default via 192.168.77.254");
    }
    run(&site.at(&client), "ip link add other up type veth peer name peer");
    run(&site.at(&client), "ip address add 203.0.113.77/24 dev other");
    site.wait_for_problem("through its other interface with 203.0.113.77");
    site.0.finish();
}

#[test]
fn a_restart_of_the_holder_moves_no_address_and_a_stop_does() {
    let mut site = Site::up(Source::Manifests, "eg-restart", 2, "");
    let pods = ["n1", "n2"].map(|node| site.add_selected(node));
    site.apply(&object("billing", &ADDRESSES[..1], "n1, n2", ""));
    pods.iter().for_each(|pod| site.wait_for_source(pod, SERVERS[0], ADDRESSES[0]));

    let before = site.holders("n1");
    let holder = before[0].clone().unwrap();
    let other = if holder == "n1" { "n2" } else { "n1" };
    let open = |pod: &String| Connection::open(&site.at(pod), server(SERVERS[0])).unwrap();
    let mut connections = pods.each_ref().map(open);

    site.0.stop(&holder).unwrap();
    site.0.start(&holder).unwrap();
    let log = fs::read_to_string(site.0.log_path(other)).unwrap();
    assert!(!log.contains("node-left"), "{log}");

    // On a busy machine, the start can take longer than gossip waits, and a failover is then right.
    let is_intact = connections.iter_mut().all(|connection| connection.again().is_ok());
    let has_stayed = is_intact && site.holders(other) == before;
    let log = fs::read_to_string(site.0.log_path(other)).unwrap();
    assert!(has_stayed || log.contains("node-unreachable"), "{log}");

    site.0.stop(&holder).unwrap();
    eventually("the other node takes over", || site.holders(other) == [Some(other.to_owned())]);
}

#[test]
fn addresses_beyond_the_limit_are_reported_and_carry_nothing() {
    let mut site = Site::up(Source::Manifests, "limit", 1, "");
    let client = site.add_selected("n1");
    let unused = (0..255).map(|number| {
        let more = "podSelector: {matchLabels: {app: none}}, ";
        object(&format!("b{number}"), &[&format!("198.18.0.{number}")], "n1", more)
    });
    let [first, last] = [("a", 0), ("c", 1)].map(|(name, family)| {
        let more = format!("destinations: ['{}'], ", ["0.0.0.0/0", "::/0"][family]);
        object(name, &ADDRESSES[family..=family], "n1", &more)
    });
    site.apply(&format!("{first}{}{last}", String::from_iter(unused)));
    site.wait_for_problem("EgressAddress c: fd00:77::250 exceeds the limit of 256");
    site.wait_for_source(&client, SERVERS[0], ADDRESSES[0]);
    let opened =
        Connection::open_within(&site.at(&client), server(SERVERS[1]), Duration::from_millis(300));
    assert!(opened.is_err());
    site.0.finish();
}

#[test]
fn a_recreated_pod_waits_for_its_own_labels() {
    let site = Site::up(Source::Kubernetes, "recreated", 1, "");
    let predecessor = "{apiVersion: v1, kind: Pod, metadata: {name: db-0, namespace: billing, labels: {app: old}}, \
        spec: {containers: [{name: c, image: c}]}}";
    let namespace = "{apiVersion: v1, kind: Namespace, metadata: {name: billing}}";
    let object = object("billing", &ADDRESSES, "n1", "podSelector: {matchLabels: {app: new}}, ");
    site.apply(&format!("{object}{namespace}\n---\n{predecessor}"));
    eventually("the predecessor is known", || {
        let listing = site.0.admin("n1").unwrap().objects().unwrap();
        ["db-0", "billing"]
            .iter()
            .all(|name| listing.accepted.iter().any(|object| object.name == *name))
    });
    let container = Container::new(&site.0, "n1", "successor");
    let attach = |uid: &str| {
        let mut add = container.command("ADD");
        add.env(
            "CNI_ARGS",
            format!("K8S_POD_NAMESPACE=billing;K8S_POD_NAME=db-0;K8S_POD_UID={uid}"),
        );
        call(add, &container.config()).unwrap();
    };
    attach("0d1f5a2c-0000-4000-8000-00000000a001");
    eventually("its packets wait", || {
        assert!(
            Connection::open_within(
                &container.namespace,
                server(SERVERS[0]),
                Duration::from_millis(300)
            )
            .is_err()
        );
        site.0.dropped("n1", Reason::PolicyPending) > 0
    });
    let from = site.0.admin("n1").unwrap().pods().unwrap()[0].addresses[0].to_string();
    let query =
        Query { from, to: "203.0.113.10".into(), port: "80".into(), protocol: None, node: None };
    assert_eq!(site.0.admin("n1").unwrap().explain(&query).unwrap().answer.verdict, Verdict::Drop);
    container.del();

    // With the object's own UID, the pod is known at once.
    let object = site.0.store().unwrap().get("pods", "billing", "db-0").unwrap();
    attach(object["metadata"]["uid"].as_str().unwrap());
    eventually("the pod is not selected", || {
        tcp(&container.namespace, server(SERVERS[0]))
            .is_ok_and(|answer| answer.seen == ip("192.168.77.1"))
    });
    site.0.finish();
}
