//! Encrypted tunnels, observed on the underlay.

mod edges;
mod host_guard;
mod hosts;
mod public;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, thread};

use api::encryption::LinkState;
use lab::probe::Ping;
use lab::{Family, Lab, LabConfig, UNDERLAY};
use serde_json::json;
use vswitch::device::veth::{PacketBuffers, Veth};
use vswitch::verdict::Reason;

use crate::common::place::{node, pod};
use crate::common::service::{Connection, expose, serve, tcp, udp_socket};
use crate::common::traffic::both_ways;
use crate::common::{
    IP, NFT, StopOnDrop, TestLab, counted, daemon, eventually, fast_path_obstacle, nft,
    require_labs, require_programs, run, unexpected_problems, within,
};
use crate::control_plane::{Source, SourcedLab};

const NODES: [&str; 2] = ["n1", "n2"];
const REQUIRE: &str = "[encryption]\nmode = \"require\"\n";
const SECRET: &[u8] = b"attack at dawn";
const PATIENCE: Duration = Duration::from_secs(30);

fn cluster(name: &str, underlay: Family, extra: &str) -> TestLab {
    require_labs();
    let extra_of_node = NODES.map(|node| (node.to_owned(), extra.to_owned())).into();
    TestLab::up(LabConfig {
        nodes: 2,
        pods_per_node: 1,
        underlay,
        extra_of_node,
        ..LabConfig::new(name)
    })
}

fn states(lab: &Lab, node: &str) -> Vec<LinkState> {
    let links =
        lab.admin(node).unwrap().encryption().map(|status| status.links).unwrap_or_default();
    links.values().map(|link| link.state).collect()
}

#[track_caller]
fn wait_for(lab: &Lab, state: LinkState) {
    eventually("the link has its state", || NODES.iter().all(|node| states(lab, node) == [state]));
}

/// Opens a packet socket that receives what `node` sends.
fn tap_wire(lab: &Lab, node: &str) -> Veth {
    lab.namespace(UNDERLAY).unwrap().run(|| Veth::open(node).unwrap()).unwrap()
}

/// Runs `during` while the pods send [`SECRET`] to each other, to the other node and to their
/// segment. Its argument is the number of frames on the underlay that contain the secret.
fn with_secrets(lab: &mut Lab, during: impl FnOnce(&mut Lab, &AtomicUsize)) {
    let mut senders = Vec::new();
    for (from, to, member) in [("n1-p1", "n2", 2), ("n2-p1", "n1", 1)] {
        let others = [lab.state().node(to).unwrap().underlay, [192, 168, 50, member].into()];
        for address in pod(lab, &format!("{to}-p1")).addresses.into_iter().chain(others) {
            let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
            let socket =
                lab.namespace(from).unwrap().run(|| UdpSocket::bind(any)).unwrap().unwrap();
            socket.set_nonblocking(true).unwrap();
            senders.push((socket, SocketAddr::new(address, 9)));
        }
    }
    let wires = NODES.map(|node| tap_wire(lab, node));
    let (is_over, leaks) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut buffers = PacketBuffers::default();
            let mut inspect = |frame: Result<&[u8], _>| {
                let is_leak = frame.is_ok_and(|it| it.windows(SECRET.len()).any(|it| it == SECRET));
                leaks.fetch_add(is_leak.into(), Ordering::Relaxed);
            };
            while !is_over.load(Ordering::Relaxed) {
                for (socket, to) in &senders {
                    // Sends may fail while a daemon is down.
                    _ = socket.send_to(SECRET, to);
                }
                for wire in &wires {
                    while wire.read_packets(&mut buffers, &mut inspect).unwrap() {}
                }
                // Sets the packet rate.
                thread::park_timeout(Duration::from_millis(2));
            }
        });
        let _stop = StopOnDrop(&is_over);
        during(lab, &leaks);
    });
}

fn segment_works(lab: &Lab) -> bool {
    Ping::new([192, 168, 50, 2].into()).run(&lab.namespace("n1-p1").unwrap()).unwrap().is_ok()
}

#[test]
fn a_running_cluster_goes_from_off_to_require_and_then_leaks_nothing() {
    require_programs(&[NFT]);
    let direct = if fast_path_obstacle().is_none() { "[routing]\ndirect = true\n" } else { "" };
    let auto = "[fast_path]\nmode = \"auto\"\n";
    let mut lab = cluster("rollout", Family::V4, &format!("{auto}{direct}"));
    for (number, pod) in [(1, "n1-p1"), (2, "n2-p1")] {
        lab.join_segment(pod, "lan", &[format!("192.168.50.{number}/24").parse().unwrap()])
            .unwrap();
    }
    serve(&lab, "n2-p1", 80);
    let client = lab.namespace("n1-p1").unwrap();
    let open =
        |address| within(PATIENCE, || Connection::open(&client, SocketAddr::new(address, 80)));
    let mut connections = Vec::from_iter(pod(&lab, "n2-p1").addresses.into_iter().map(open));
    with_secrets(&mut lab, |_, leaks| {
        eventually("the observer sees plaintext", || leaks.load(Ordering::Relaxed) > 0);
    });

    for mode in ["prefer", "require"] {
        for node in NODES {
            lab.restart_with(node, &format!("{auto}[encryption]\nmode = \"{mode}\"\n")).unwrap();
            eventually("the segment works", || segment_works(&lab));
            // These connections negotiated their segment size before the MTU shrank.
            connections.iter_mut().for_each(|connection| connection.many(5000).unwrap());
        }
        wait_for(&lab, LinkState::Encrypted);
    }
    assert_eq!(lab.admin("n1").unwrap().pods().unwrap()[0].mtu, 1418);

    with_secrets(&mut lab, |lab, leaks| {
        let mut check = |lab: &Lab, stage: &str| {
            wait_for(lab, LinkState::Encrypted);
            eventually("the segment works", || segment_works(lab));
            connections.iter_mut().for_each(|connection| connection.many(10).unwrap());
            assert_eq!(leaks.load(Ordering::Relaxed), 0, "{stage}");
        };
        check(lab, "running");
        let new = daemon::start(lab, "n1", &["--take-over"], |text| text);
        eventually("the new daemon runs", || {
            fs::read_to_string(daemon::log(lab, "n1")).unwrap().contains("daemon-started")
        });
        check(lab, "handover");
        daemon::stop(new);
        check(lab, "rollback");
        lab.kill("n2").unwrap();
        lab.wait_for_map(&["n1"], PATIENCE).unwrap();
        lab.stop("n1").unwrap();
        NODES.iter().for_each(|node| lab.start(node).unwrap());
        check(lab, "outage");
    });
    lab.finish();
}

#[test(costly)]
fn full_size_packets_and_streams_pass_on_both_underlays() {
    require_programs(&[NFT]);
    for underlay in Family::ALL {
        let lab = cluster("bulk", underlay, REQUIRE);
        wait_for(&lab, LinkState::Encrypted);
        both_ways(&pod(&lab, "n1-p1"), &pod(&lab, "n2-p1"), 8 << 20);
        both_ways(&node(&lab, "n1"), &pod(&lab, "n2-p1"), 1 << 20);
        eventually("there is no problem", || unexpected_problems(&lab, "n1").is_empty());
        lab.finish();
    }
}

#[test]
fn replayed_modified_and_plaintext_datagrams_are_dropped() {
    let lab = cluster("replay", Family::V4, REQUIRE);
    wait_for(&lab, LinkState::Encrypted);
    let (wire, mut buffers, mut message) =
        (tap_wire(&lab, "n1"), PacketBuffers::default(), Vec::new());
    eventually("n1 sends a transport message", || {
        let mut keep = |frame: Result<&[u8], _>| match frame {
            Ok(frame) if frame.len() > 80 && frame[36..38] == [0x12, 0xb5] && frame[42] == 4 => {
                message = frame[42..].to_vec();
            }
            _ => {}
        };
        while wire.read_packets(&mut buffers, &mut keep).unwrap() {}
        !message.is_empty()
    });
    // Another counter passes the replay check, but not authentication.
    let mut modified = message.clone();
    modified[12] ^= 1;
    let plain = [&[8, 0, 0, 0, 0, 0, 1, 0][..], &[0; 60]].concat();
    let socket =
        lab.namespace("n1").unwrap().run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    for (datagram, reason) in
        [(message, "replayed"), (modified, "unauthentic"), (plain, "plaintext")]
    {
        let dropped = || lab.admin("n2").unwrap().encryption().unwrap().dropped[reason];
        let before = dropped();
        socket.send_to(&datagram, "192.168.77.2:4789").unwrap();
        eventually(reason, || dropped() > before);
    }
    lab.finish();
}

#[test]
fn a_node_without_encryption_or_without_the_gossip_key_is_cut_off() {
    let mut lab = cluster("excluded", Family::V4, REQUIRE);
    let target = pod(&lab, "n2-p1").addresses[0];
    let reaches =
        |lab: &Lab| Ping::new(target).run(&lab.namespace("n1-p1").unwrap()).unwrap().received > 0;
    // Without the segment, `with_secrets` would send to external hosts.
    for (number, pod) in [(1, "n1-p1"), (2, "n2-p1")] {
        lab.join_segment(pod, "lan", &[format!("192.168.50.{number}/24").parse().unwrap()])
            .unwrap();
    }
    eventually("the segment works", || segment_works(&lab));
    lab.restart_with("n2", "").unwrap();
    wait_for(&lab, LinkState::Blocked);
    for node in NODES {
        let problems = || lab.admin(node).unwrap().status().unwrap().problems;
        eventually("it is reported", || {
            problems().iter().any(|problem| problem.text.contains("requires encryption"))
        });
    }
    assert!(!reaches(&lab));
    with_secrets(&mut lab, |lab, leaks| {
        let dropped = || lab.admin("n2").unwrap().counters().unwrap().dropped.values().sum::<u64>();
        let before = dropped();
        eventually("n2 drops its pod's packets", || dropped() > before + 100);
        assert_eq!(leaks.load(Ordering::Relaxed), 0);
    });

    lab.restart_with("n2", REQUIRE).unwrap();
    eventually("the pods connect", || reaches(&lab));
    fs::remove_file(lab.key_file("n1")).unwrap();
    let mut generate = lab.command("n1", env!("CARGO_BIN_EXE_weft")).unwrap();
    generate.args(["key", "generate", "--file"]).arg(lab.key_file("n1"));
    assert!(generate.output().unwrap().status.success());
    eventually("the session ends", || states(&lab, "n1").is_empty());
    assert!(!reaches(&lab));
    lab.finish();
}

#[test]
fn every_address_of_a_node_is_reached_through_the_tunnel() {
    require_programs(&[IP, NFT]);
    let mut lab = cluster("aliases", Family::V4, REQUIRE);
    run(&lab.namespace("n2").unwrap(), "ip address add 192.168.77.102/24 dev eth0");
    serve(&lab, "n2", 80);
    let client = pod(&lab, "n1-p1");
    let [v4, v6] = [client.addresses[0], client.addresses[1]];
    let targets = [("192.168.77.102:80", v4), ("[fd00:77::2]:80", v6)];
    for (target, own) in targets {
        // Beside the tunnel, the node would see n1's address.
        eventually("the node sees the pod's address", || {
            tcp(&client.namespace, target.parse().unwrap())
                .is_ok_and(|reply| reply.seen.to_canonical() == own)
        });
    }
    lab.stop("n2").unwrap();
    lab.wait_for_map(&["n1"], PATIENCE).unwrap();
    eventually("the address is named", || reports(&lab, "n1", "cannot reach 192.168.77.102"));
    assert!(targets.iter().all(|(to, _)| tcp(&client.namespace, to.parse().unwrap()).is_err()));
    lab.finish();
}

#[test]
fn the_external_ip_of_a_node_is_reached_through_the_tunnel() {
    const PUBLIC: [u8; 4] = [198, 51, 100, 2];
    require_labs();
    require_programs(&[NFT]);
    let extra = REQUIRE.to_owned();
    let config = LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new("public") };
    let lab = SourcedLab::up(Source::Kubernetes, config);

    let store = lab.store().unwrap();
    let mut object = store.get("nodes", "", "n2").unwrap();
    let declared = object["status"]["addresses"].as_array_mut().unwrap();
    declared.push(json!({"type": "ExternalIP", "address": IpAddr::from(PUBLIC)}));
    store.set("nodes", &object);

    serve(&lab, "n2", 80);
    serve(&lab, "n2-p1", 80);
    let endpoint = pod(&lab, "n2-p1").addresses[0];
    let manifest = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web}}, \
         spec: {{type: NodePort, ports: [{{port: 80, nodePort: 30001}}]}}}}\n---\n\
         {{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, \
         metadata: {{name: web, labels: {{kubernetes.io/service-name: web}}}}, \
         ports: [{{port: 80}}], endpoints: [{{addresses: [{endpoint}], nodeName: n2}}]}}"
    );
    fs::write(lab.manifests().join("web.yaml"), manifest).unwrap();

    let reaches = |from: &str, port: u16, server: &str| {
        tcp(&lab.namespace(from).unwrap(), (PUBLIC, port).into())
            .is_ok_and(|reply| reply.server == server)
    };
    let cases = [
        ("n1-p1", 80, "n2"),
        ("n2-p1", 80, "n2"),
        ("n1-p1", 30_001, "n2-p1"),
        ("n1", 30_001, "n2-p1"),
    ];

    // The lab has no NAT gateway, so only the tunnel leads there.
    for (from, port, server) in cases {
        eventually(&format!("{from} reaches port {port}"), || reaches(from, port, server));
    }
    eventually("n1 has no problem", || unexpected_problems(&lab, "n1").is_empty());
    lab.finish();
}

/// Counts the packets from or to `address` that `node` sends without encapsulation.
fn count_bare(lab: &Lab, node: &str, address: IpAddr) -> impl Fn() -> u64 + use<> {
    let underlay = lab.namespace(UNDERLAY).unwrap();
    let chain = format!(
        "chain {node} {{ type filter hook ingress device {node} priority 0; \
         ip saddr {address} counter; ip daddr {address} counter; }}"
    );
    nft(&underlay, &format!("table netdev bare {{ {chain}; }}"));
    let chain = format!("netdev bare {node}");
    move || counted(&underlay, &chain)
}

fn reports(lab: &Lab, node: &str, text: &str) -> bool {
    unexpected_problems(lab, node).iter().any(|problem| problem.text.contains(text))
}

#[test]
fn the_host_routes_no_pod_traffic_beside_the_tunnel() {
    require_programs(&[IP, NFT]);
    let lab = cluster("diverted", Family::V4, REQUIRE);
    let (client, n2) = (pod(&lab, "n1-p1"), lab.namespace("n2").unwrap());
    let alias = SocketAddr::from(([192, 168, 77, 102], 80));
    serve(&lab, "n2", 80);
    run(&n2, "ip address add 192.168.77.102/32 dev eth0");
    let is_tunnelled = || {
        tcp(&client.namespace, alias)
            .is_ok_and(|reply| reply.seen.to_canonical() == client.addresses[0])
    };
    eventually("the address is advertised", is_tunnelled);
    let leaks = count_bare(&lab, "n2", client.addresses[0]);

    run(&n2, "ip route add default via 192.168.77.254 table 100");
    run(&n2, "ip rule add from 192.168.77.102 lookup 100 priority 0");
    assert!(!is_tunnelled());
    eventually("the rule is reported", || reports(&lab, "n2", "priority is above 0"));
    run(&n2, "ip rule add from 192.168.77.102 lookup 100 priority 100");
    run(&n2, "ip rule del from 192.168.77.102 lookup 100 priority 0");
    eventually("the remedy works", is_tunnelled);

    // The address moves to the router. For a moment n2 would forward, and then n1 would masquerade.
    let masqueraded = count_bare(&lab, "n1", alias.ip());
    run(&lab.namespace(UNDERLAY).unwrap(), "ip address add 192.168.77.102/32 dev lo");
    run(&n2, "ip address del 192.168.77.102/32 dev eth0");
    let socket = udp_socket(&client.namespace, alias).unwrap();
    eventually("n1 rejects the address", || {
        socket.send(SECRET).is_err() || lab.dropped("n1", Reason::NoSuchAddress) > 0
    });
    assert_eq!((leaks(), masqueraded()), (0, 0));
    lab.finish();
}

#[test]
fn an_address_that_its_node_has_not_announced_is_dropped_and_reported() {
    require_programs(&[IP, NFT]);
    let mut lab = cluster("unannounced", Family::V4, REQUIRE);
    let client = lab.namespace("n1-p1").unwrap();
    let [n1, n2] = NODES.map(|node| lab.namespace(node).unwrap());
    let addresses = ["192.168.77.102/24", "fd00:77::102/64"];
    eventually("n1 knows the MAC address", || {
        run(&n1, "nft list ruleset").contains("goto to_node")
    });

    // keepalived prepares such an interface for `use_vmac`.
    run(&n2, "ip link add vrrp.9 link eth0 address 00:00:5e:00:01:09 up type macvlan mode private");
    eventually("n1 knows its MAC address", || {
        run(&n1, "nft list table netdev weft").contains("5e000109")
    });

    // Without its daemon, n2 announces nothing.
    lab.kill("n2").unwrap();
    let sockets = addresses.map(|address| {
        run(&n2, &format!("ip address add {address} dev eth0 nodad"));
        let address = address.parse::<ipnetwork::IpNetwork>().unwrap().ip();
        udp_socket(&client, (address, 9).into()).unwrap()
    });
    let wire = tap_wire(&lab, "n1");

    let mut buffers = PacketBuffers::default();
    let mut inspect = |frame: Result<&[u8], _>| {
        assert!(
            !frame.is_ok_and(|it| it.windows(SECRET.len()).any(|it| it == SECRET)),
            "it has leaked"
        );
    };
    within(PATIENCE, || {
        for socket in &sockets {
            socket.send(SECRET).unwrap();
        }
        while wire.read_packets(&mut buffers, &mut inspect).unwrap() {}
        reports(&lab, "n1", "has the MAC address of a node").then_some(()).ok_or("no report")
    });

    // The guard leaves the host's own packets and other neighbors alone.
    assert!(Ping::new([192, 168, 77, 102].into()).run(&n1).unwrap().is_ok());
    assert!(Ping::new([192, 168, 77, 254].into()).run(&client).unwrap().is_ok());

    lab.start("n2").unwrap();
    eventually("the announcement ends the report", || !reports(&lab, "n1", "MAC address"));
    lab.finish();
}

#[test]
fn packets_for_the_hosts_own_pods_do_not_follow_the_default_route() {
    require_programs(&[IP, NFT]);
    let mut lab = cluster("own-pods", Family::V4, REQUIRE);
    let (n1, own) = (lab.namespace("n1").unwrap(), pod(&lab, "n1-p1").addresses);
    eventually("the guard is loaded", || run(&n1, "nft list ruleset").contains("plaintext_out"));
    lab.kill("n1").unwrap();
    run(&n1, "ip link set weft0 down");
    // Another CNI plugin routes its pods to a bridge like this one.
    run(&n1, "ip link add cni0 up type bridge");
    run(&n1, "ip tuntap add ppp mode tun");
    run(&n1, "ip link set ppp up");
    for address in own {
        let send = || udp_socket(&n1, (address, 9).into()).unwrap().send(SECRET);
        assert_eq!(send().unwrap_err().kind(), ErrorKind::PermissionDenied, "{address}");

        // A point-to-point link needs no gateway.
        run(&n1, &format!("ip route add {address} dev ppp"));
        assert_eq!(send().unwrap_err().kind(), ErrorKind::PermissionDenied, "{address}");
        run(&n1, &format!("ip route del {address} dev ppp"));

        run(&n1, &format!("ip route add {address} dev cni0"));
        send().unwrap();
    }
    lab.finish();
}

#[test]
fn private_and_external_addresses_are_left_to_the_network() {
    require_programs(&[NFT, IP]);
    let lab = cluster("bridges", Family::V4, &format!("{REQUIRE}external = ['172.17.2.0/24']\n"));
    let n2 = lab.namespace("n2").unwrap();
    n2.run(|| fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1")).unwrap().unwrap();
    run(&n2, "ip address add 192.168.77.100/32 dev lo");
    run(&n2, "ip link add spare type veth peer name other");
    run(&n2, "ip address add 172.17.1.1/24 dev spare");
    run(&n2, "ip link set other up");
    run(&n2, "ip address add 172.17.3.1/24 dev other");
    run(&n2, "ip address add fd00:77::100/128 dev lo");
    run(&n2, "ip address add 172.17.2.1/24 dev eth0");
    run(&n2, "ip link add docker0 up type bridge");
    run(&n2, "ip address add 172.17.0.1/16 dev docker0");
    run(&n2, "ip address add 192.168.77.102/24 dev eth0");
    let file = lab.config_file("n1").with_file_name("state/node-addresses");
    let known = || fs::read_to_string(&file).unwrap();
    eventually("n1 knows the other address", || known().contains("192.168.77.102"));
    assert!(!known().contains("172.17.") && !known().contains("100\n"), "{}", known());
    lab.finish();
}

#[test]
fn a_node_that_was_once_reinstalled_is_released_when_it_is_uninstalled() {
    require_programs(&[NFT]);
    let mut lab = cluster("released", Family::V4, REQUIRE);
    lab.stop("n2").unwrap();
    fs::remove_dir_all(lab.config_file("n2").with_file_name("state")).unwrap();
    lab.start("n2").unwrap();
    wait_for(&lab, LinkState::Encrypted);
    let file = lab.config_file("n1").with_file_name("state/node-addresses");
    let is_withheld =
        || fs::read_to_string(&file).unwrap().lines().any(|address| address == "192.168.77.2");
    lab.stop("n2").unwrap();
    lab.wait_for_map(&["n1"], PATIENCE).unwrap();
    assert!(is_withheld());
    let uninstall = daemon::start(&lab, "n2", &["--uninstall", "--files"], |text| text).wait();
    assert!(uninstall.unwrap().success());
    eventually("n1 releases the address", || !is_withheld());
    lab.finish();
}

#[test]
fn a_link_that_is_blocked_one_way_is_not_shown_as_encrypted() {
    require_programs(&[NFT]);
    let lab = cluster("one-way", Family::V4, REQUIRE);
    wait_for(&lab, LinkState::Encrypted);
    let block =
        "table ip block { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }";
    nft(&lab.namespace("n2").unwrap(), block);
    wait_for(&lab, LinkState::Blocked);
    lab.finish();
}

#[test]
fn an_address_that_moves_to_a_node_without_its_daemon_stays_withheld() {
    require_labs();
    require_programs(&[IP, NFT]);
    let extra = REQUIRE.to_owned();
    let mut lab =
        TestLab::up(LabConfig { nodes: 3, pods_per_node: 1, extra, ..LabConfig::new("moved") });
    let [client, n2, n3] = ["n1-p1", "n2", "n3"].map(|name| lab.namespace(name).unwrap());
    let floating = SocketAddr::from(([192, 168, 77, 100], 80));
    serve(&lab, "n3", 80);
    run(&n2, "ip address add 192.168.77.100/32 dev eth0");
    let file = lab.config_file("n1").with_file_name("state/node-addresses");
    eventually("n1 knows the address", || fs::read_to_string(&file).unwrap().contains(".100"));
    lab.stop("n3").unwrap();
    run(&n2, "ip address del 192.168.77.100/32 dev eth0");
    run(&n3, "ip address add 192.168.77.100/32 dev eth0");
    eventually("the address is named", || reports(&lab, "n1", "cannot reach 192.168.77.100"));
    // Gossip then knows nothing of n3.
    NODES.iter().for_each(|node| lab.stop(node).unwrap());
    NODES.iter().for_each(|node| lab.start(node).unwrap());
    let uptime = || lab.admin("n1").unwrap().status().unwrap().uptime_s;
    let end = uptime() + 17;
    within(PATIENCE, || (uptime() > end).then_some(()).ok_or("the usual 15 s have not passed"));
    assert!(tcp(&client, floating).is_err());
    assert!(tcp(&client, ([192, 168, 77, 3], 80).into()).is_err());
    lab.start("n3").unwrap();
    within(PATIENCE, || tcp(&client, floating));
    lab.finish();
}

#[test]
fn hosts_keep_a_network_that_lies_in_the_service_range() {
    require_programs(&[IP, NFT]);
    let lab = cluster("overlap", Family::V4, REQUIRE);
    for (node, number) in NODES.into_iter().zip(1..) {
        run(
            &lab.namespace(node).unwrap(),
            &format!("ip address add 10.100.0.{number}/24 dev eth0"),
        );
    }
    serve(&lab, "n2", 80);
    within(PATIENCE, || tcp(&lab.namespace("n1").unwrap(), ([10, 100, 0, 2], 80).into()));
    lab.finish();
}

#[test]
fn connections_to_a_further_address_wait_for_its_daemon() {
    require_programs(&[IP, NFT]);
    let mut lab = cluster("waiting", Family::V4, "[encryption]\nmode = \"prefer\"\n");
    run(&lab.namespace("n2").unwrap(), "ip address add 192.168.77.102/24 dev eth0");
    serve(&lab, "n2", 80);
    let (client, to) = (pod(&lab, "n1-p1"), ([192, 168, 77, 102], 80).into());
    eventually("the address is advertised", || {
        tcp(&client.namespace, to)
            .is_ok_and(|reply| reply.seen.to_canonical() == client.addresses[0])
    });
    let mut connection = Connection::open(&client.namespace, to).unwrap();
    lab.stop("n2").unwrap();
    lab.wait_for_map(&["n1"], PATIENCE).unwrap();
    let kind = connection.again().unwrap_err().kind();
    assert!(matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut), "{kind}");
    lab.finish();
}

#[test]
fn a_connection_that_the_host_redirects_to_a_node_takes_the_tunnel() {
    require_programs(&[IP, NFT]);
    let lab = cluster("redirected", Family::V4, REQUIRE);
    serve(&lab, "n2", 80);
    nft(
        &lab.namespace("n1").unwrap(),
        "table inet proxy { chain in { type nat hook prerouting priority dstnat; \
         tcp dport 6443 dnat ip to 192.168.77.2:80; tcp dport 6443 dnat ip6 to [fd00:77::2]:80; }; }",
    );
    let client = pod(&lab, "n1-p1");
    for (to, own) in ["192.168.77.1:6443", "[fd00:77::1]:6443"].iter().zip(&client.addresses) {
        // Beside the tunnel, the server would see n1's address.
        eventually("n2 sees the pod's address", || {
            tcp(&client.namespace, to.parse().unwrap())
                .is_ok_and(|reply| reply.seen.to_canonical() == *own)
        });
    }
    lab.finish();
}

#[test]
fn pods_and_hosts_find_node_ports_at_the_same_further_addresses() {
    require_programs(&[IP, NFT]);
    let lab = cluster(
        "further",
        Family::V4,
        &format!("{REQUIRE}[node_ports]\naddresses = ['192.168.77.102/32']\n"),
    );
    let (client, n2) = (pod(&lab, "n1-p1"), lab.namespace("n2").unwrap());
    serve(&lab, "n2", 30_001);
    serve(&lab, "n2-p1", 80);
    expose(&lab, 30_001, pod(&lab, "n2-p1").addresses[0]);
    for (last, server) in [(102, "n2-p1"), (103, "n2")] {
        run(&n2, &format!("ip address add 192.168.77.{last}/24 dev eth0"));
        let to = ([192, 168, 77, last], 30_001).into();
        eventually("the pod gets there through the tunnel", || {
            tcp(&client.namespace, to).is_ok_and(|it| {
                it.server == server && it.seen.to_canonical() == client.addresses[0]
            })
        });

        // The host serves a new address only after the switch has it.
        eventually("an external client gets there too", || {
            tcp(&lab.namespace(UNDERLAY).unwrap(), to).is_ok_and(|it| it.server == server)
        });
    }

    nft(
        &n2,
        "table ip wall { chain in { type filter hook input priority 0; tcp dport 30001 ip saddr != 192.168.77.0/24 reject; }; }",
    );
    eventually("an allowlist without the pod range is reported", || {
        assert!(tcp(&client.namespace, ([192, 168, 77, 103], 30_001).into()).is_err());
        reports(&lab, "n2", "from pod addresses to this host")
    });
    lab.finish();
}
