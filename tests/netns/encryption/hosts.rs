//! Required encryption of the hosts' own connections to NodePorts and host ports.

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use lab::{Family, Lab, UNDERLAY};
use serde_json::json;
use vswitch::device::veth::PacketBuffers;
use vswitch::verdict::Reason;

use super::{NODES, PATIENCE, REQUIRE, SECRET, cluster, reports, tap_wire};
use crate::common::container::{Container, addresses};
use crate::common::place::pod;
use crate::common::service::{
    Connection, ask, ask_at_length, expose, serve, serve_in, silent, tcp, udp_socket,
};
use crate::common::{
    IP, NFT, SYSCTL, counted, eventually, nft, require_programs, run, wait_for_problem, within,
};

#[test]
fn a_host_that_has_booted_gets_no_plaintext_connection_unless_it_is_external() {
    require_programs(&[IP, NFT]);
    let settings =
        format!("[fast_path]\nmode = 'auto'\n[services]\nranges = ['10.96.0.0/12']\n{REQUIRE}");
    let mut lab = cluster("host-clients", Family::V4, &settings);
    let [n1, n2] = NODES.map(|node| lab.namespace(node).unwrap());
    run(&n2, "ip address add 192.168.77.102/24 dev eth0");
    ["n2", "n1-p1"].iter().for_each(|server| serve(&lab, server, 80));
    expose(&lab, 30_001, [192, 168, 77, 102].into());
    expose(&lab, 30_002, pod(&lab, "n1-p1").addresses[0]);
    let file = lab.config_file("n1").with_file_name("state/node-addresses");
    eventually("n1 knows the address", || fs::read_to_string(&file).unwrap().contains(".102"));
    within(PATIENCE, || tcp(&n1, ([192, 168, 77, 1], 30_001).into()));

    lab.stop("n2").unwrap();
    lab.wait_for_map(&["n1"], PATIENCE).unwrap();
    nft(&n2, "delete table inet weft");
    let node_port = SocketAddr::from(([192, 168, 77, 1], 30_002));

    // These attempts outlast the time in which the port counts as new.
    for _ in 0..3 {
        let before = lab.dropped("n1", Reason::Awaited);
        silent("a plaintext connection", &tcp(&n2, node_port));
        assert!(lab.dropped("n1", Reason::Awaited) > before);
    }
    wait_for_problem(&lab, "n1", "`external` under [encryption]");

    lab.restart_with("n1", &format!("{settings}external = ['192.168.77.2/32']\n")).unwrap();
    within(PATIENCE, || tcp(&n2, node_port));
    lab.finish();
}

#[test]
fn a_host_gets_no_plaintext_connection_from_an_address_that_it_has_not_announced() {
    require_programs(&[IP, NFT]);
    let settings = format!("[services]\nranges = ['10.96.0.0/12']\n{REQUIRE}");
    let mut lab = cluster("host-renumbered", Family::V4, &settings);
    let [n1, n2, router] = ["n1", "n2", UNDERLAY].map(|place| lab.namespace(place).unwrap());
    eventually("n1 knows the MAC address", || {
        run(&n1, "nft list ruleset").contains("goto to_node")
    });

    // Without its daemon, n2 neither announces its address nor hears of the port.
    lab.kill("n2").unwrap();
    run(&n2, "ip address add 192.168.77.102/24 dev eth0");
    run(&n2, "ip route add 192.168.77.1 dev eth0 src 192.168.77.102");
    serve(&lab, "n1-p1", 80);
    expose(&lab, 30_002, pod(&lab, "n1-p1").addresses[0]);
    let node_port = SocketAddr::from(([192, 168, 77, 1], 30_002));
    within(PATIENCE, || tcp(&router, node_port));

    within(PATIENCE, || {
        silent("a plaintext connection", &tcp(&n2, node_port));
        reports(&lab, "n1", "has the MAC address of a node").then_some(()).ok_or("no report")
    });

    lab.start("n2").unwrap();
    within(PATIENCE, || tcp(&n2, node_port));
    lab.finish();
}

#[test]
fn a_connection_does_not_follow_an_address_out_of_the_cluster() {
    require_programs(&[IP, NFT]);
    let settings = format!("[node_ports]\naddresses = ['192.168.77.0/24']\n{REQUIRE}");
    let lab = cluster("released", Family::V4, &settings);
    let [n1, n2, client, router] =
        ["n1", "n2", "n1-p1", UNDERLAY].map(|place| lab.namespace(place).unwrap());
    run(&n2, "ip address add 192.168.77.102/24 dev eth0");
    serve(&lab, "n2", 81);
    serve(&lab, "n2-p1", 80);
    expose(&lab, 30_001, pod(&lab, "n2-p1").addresses[0]);
    eventually("n1 knows the address", || {
        run(&n1, "nft list set inet weft tunnelled_ip").contains("192.168.77.102")
    });

    let [node_port, to] = [30_001, 81].map(|port| SocketAddr::from(([192, 168, 77, 102], port)));
    let connections = [
        within(PATIENCE, || Connection::open(&n1, node_port)),
        within(PATIENCE, || Connection::open(&client, to)),
    ];

    run(&n2, "ip address del 192.168.77.102/24 dev eth0");
    run(&router, "ip address add 192.168.77.102/24 dev br0");
    serve(&lab, UNDERLAY, 81);
    run(&n1, "ip neighbor flush to 192.168.77.102");
    within(2 * PATIENCE, || match tcp(&client, to) {
        Ok(answer) if answer.server == UNDERLAY => Ok(()),
        other => Err(format!("{other:?}")),
    });

    // The address's new owner would answer with a reset.
    for mut connection in connections {
        silent("an old connection", &connection.again());
    }
    lab.finish();
}

/// Counts what the nodes send without encapsulation from or to the ports 81, 82 and 30001.
pub(super) fn count_bare_ports(lab: &Lab) -> impl Fn() -> u64 + use<> {
    let underlay = lab.namespace(UNDERLAY).unwrap();
    let rules = ["sport", "dport"]
        .map(|end| format!("meta l4proto {{ tcp, udp }} th {end} {{ 81, 82, 30001 }} counter;"))
        .concat();
    let hook = "type filter hook ingress devices = { n1, n2 } priority 0;";
    nft(&underlay, &format!("table netdev bare {{ chain ports {{ {hook} {rules} }}; }}"));
    move || counted(&underlay, "netdev bare ports")
}

#[test(costly)]
fn hosts_reach_the_node_ports_and_host_ports_of_other_nodes_through_the_tunnel() {
    require_programs(&[IP, NFT]);
    let mut lab = cluster(
        "host-detour",
        Family::V4,
        &format!("{REQUIRE}[node_ports]\naddresses = ['fd00:77::/64']\n"),
    );
    let (client, server) = (lab.namespace("n1").unwrap(), Container::new(&lab, "n2", "server"));
    serve_in(&server.namespace, "server", 80);
    let ports = [(81, "tcp"), (82, "tcp"), (81, "udp")].map(
        |(port, protocol)| json!({ "hostPort": port, "containerPort": 80, "protocol": protocol }),
    );
    let mut config = server.config();
    config["runtimeConfig"] = json!({ "portMappings": ports });
    expose(&lab, 30_001, addresses(&server.call("ADD", &config).unwrap())[0]);
    let strict = "table inet strict { chain in { type filter hook prerouting priority 0; ct state invalid drop; }; }";
    NODES.iter().for_each(|node| nft(&lab.namespace(node).unwrap(), strict));
    let bare = count_bare_ports(&lab);
    let targets = ["192.168.77.2:81", "[fd00:77::2]:82", "192.168.77.2:30001"]
        .map(|to| to.parse::<SocketAddr>().unwrap());
    for (to, own) in targets.into_iter().zip(["192.168.77.1", "fd00:77::1", "192.168.77.1"]) {
        eventually(&format!("{to} is encrypted and sees the host's address"), || {
            let before = bare();
            tcp(&client, to).is_ok_and(|answer| answer.seen.to_canonical().to_string() == own)
                && bare() == before
        });
    }

    let before = bare();
    let datagrams = udp_socket(&client, targets[0]).unwrap();
    within(PATIENCE, || ask_at_length(&datagrams, 3000));

    // The replies to closed sockets cause ICMP errors, which quote them.
    let wire = tap_wire(&lab, "n1");
    let drops = || counted(&client, "inet weft host_detour_ip");
    for verdict in ["accept", "reject with icmp type host-prohibited"] {
        let chain = format!("type filter hook input priority 0; udp sport 81 {verdict};");
        nft(&client, &format!("table ip wall {{ chain in {{ {chain} }}; }}"));
        let before = drops();
        eventually("the host drops such an error", || {
            udp_socket(&client, targets[0]).unwrap().send(SECRET).unwrap();
            drops() > before
        });
        nft(&client, "delete table ip wall");
    }
    let mut inspect = |frame: Result<&[u8], _>| {
        let packet = etherparse::SlicedPacket::from_ethernet(frame.unwrap()).unwrap();
        assert!(
            !matches!(packet.transport, Some(etherparse::TransportSlice::Icmpv4(_))),
            "{packet:?}"
        );
    };
    while wire.read_packets(&mut PacketBuffers::default(), &mut inspect).unwrap() {}

    let mut connections = targets.map(|to| Connection::open(&client, to).unwrap());
    for node in NODES {
        lab.stop(node).unwrap();
        assert!(tcp(&client, targets[0]).is_err());
        lab.start(node).unwrap();
        within(PATIENCE, || tcp(&client, targets[0]));
        connections.iter_mut().for_each(|connection| connection.many(5000).unwrap());
    }
    assert_eq!(bare(), before);
    server.del();
    lab.finish();
}

#[test]
fn a_hosts_packets_that_cannot_take_the_tunnel_are_dropped() {
    require_programs(&[IP, NFT]);
    let lab = cluster(
        "host-untracked",
        Family::V4,
        &format!("{REQUIRE}[services]\nload_balancer_pool = ['192.168.77.240/32']"),
    );
    let host = lab.namespace("n1").unwrap();
    serve_in(&lab.namespace("n2-p1").unwrap(), "server", 80);
    let service = "{apiVersion: v1, kind: Service, metadata: {name: a, namespace: lab}, spec: {type: LoadBalancer, \
                   selector: {lab/pod: n2-p1}, ports: [{port: 30001, targetPort: 80, protocol: UDP, nodePort: 30001}]}}";
    fs::write(lab.manifests().join("a.yaml"), service).unwrap();

    let socket_to = |node| udp_socket(&host, ([192, 168, 77, node], 30_001).into()).unwrap();
    for node in [1, 2, 240] {
        within(PATIENCE, || ask(&socket_to(node)));
    }
    let is_dropped = |node| {
        socket_to(node).send(SECRET).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };

    let chain = "type filter hook output priority raw; udp dport 30001 notrack;";
    nft(&host, &format!("table ip tuning {{ chain out {{ {chain} }}; }}"));
    eventually("the status names the rule", || {
        assert!(is_dropped(2));
        reports(&lab, "n1", "NOTRACK")
    });
    nft(&host, "delete table ip tuning");

    run(&host, "ip route add default via 192.168.77.254 table 100");
    run(&host, "ip rule add from 192.168.77.1 to 240.0.0.0/4 lookup 100 priority 0");
    assert!(is_dropped(2));

    run(&host, "ip rule add to 10.244.0.0/16 lookup 100 priority 0");
    assert!(is_dropped(1) && is_dropped(240));
    lab.finish();
}

#[test]
fn a_hosts_connection_stays_in_the_tunnel_without_its_conntrack_entry_or_its_port() {
    require_programs(&[NFT, SYSCTL]);
    let lab = cluster("host-lasting", Family::V4, REQUIRE);
    let [host, server] = ["n1", "n2-p1"].map(|place| lab.namespace(place).unwrap());
    let service = "{apiVersion: v1, kind: Service, metadata: {name: a, namespace: lab}, spec: {type: NodePort, \
                   selector: {lab/pod: n2-p1}, ports: [{port: 80, protocol: UDP, nodePort: 30001}]}}";
    let manifest = lab.manifests().join("a.yaml");
    fs::write(&manifest, service).unwrap();
    run(&host, "sysctl net.netfilter.nf_conntrack_udp_timeout=1");

    let pod = server.run(|| UdpSocket::bind("0.0.0.0:80")).unwrap().unwrap();
    pod.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let client = udp_socket(&host, ([192, 168, 77, 2], 30_001).into()).unwrap();
    let request = || client.send(b"x").and_then(|_| pod.recv_from(&mut [0]));
    let (_, seen) = within(PATIENCE, request);
    let bare = count_bare_ports(&lab);

    // A late reply begins the next entry.
    let entries =
        || host.run(|| fs::read_to_string("/proc/thread-self/net/nf_conntrack")).unwrap().unwrap();
    eventually("the entry expires", || !entries().contains("port=30001"));
    run(&host, "sysctl net.netfilter.nf_conntrack_udp_timeout=100");
    pod.send_to(b"x", seen).unwrap();
    client.recv(&mut [0]).unwrap();
    within(PATIENCE, request);

    let second = udp_socket(&host, ([192, 168, 77, 2], 30_001).into()).unwrap();
    second.send(b"x").unwrap();
    fs::remove_file(manifest).unwrap();
    eventually("the port is gone", || {
        !run(&host, "nft list set inet weft node_ports4").contains("30001")
    });
    second.send(b"x").unwrap();

    assert_eq!(bare(), 0);
    lab.finish();
}
