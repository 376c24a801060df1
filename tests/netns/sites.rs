//! Nodes behind the kernel's NAT.
//!
//! # Limits
//!
//! - A relay's MTU limits its path.
//! - Two Linux routers on one LAN keep their nodes relayed if neither has a firewall on its public side, because
//!   each tracks the other's first probe.
//! - Two sites may use one private address, and nothing shows which machine a pod means. A NodePort's client at
//!   another site does not match an `ipBlock` for a subnet that both sites use.
//! - A DMZ host counts as behind 1:1 NAT. The only node behind a router counts the same if that router ignores both
//!   its datagrams and its IPv4 pings.
//! - If a router forwards a port elsewhere that pods use, or a TCP port that they publish, `weft status` advises
//!   listing its address in `external`.
//! - A node that has joined at its seed's private address learns a public address of its own only through the
//!   gateway's NAT loopback, or on a direct path to another site. No node can see the address otherwise, so it is
//!   external until then, unless you set it as `address` under `[advertise]`.
//! - All nodes with a public address count as one site. If a node of the same site has the address of a local
//!   machine, pods reach neither until that address is listed in `external`. A machine beyond a router is noticed
//!   only if it answers pings, and after about 10 s.
//! - A second network counts only between two nodes with an alias. It needs private addresses, at least the
//!   underlay's MTU, and UDP port 4789. A node uses at most four. `weft status` does not report the outage of a
//!   network that no path uses.
//! - A node can be joined only through its underlay's interface, which keeps its ports closed to other networks. A
//!   private client must use its underlay address, because neighbors would mistake another for a public one.
//! - If a node's default route is a VPN that ends in a Weft container, that container must run on one of its seeds,
//!   because pods cannot reach other nodes' tunnel ports.
//! - Two nodes without an alias must reach each other directly.
//! - A node whose router is a server of the cluster takes its alias only after several failed probes. For those
//!   seconds, pods at other sites reach it at its private address.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use api::sites::SitePath;
use lab::probe::Ping;
use lab::{Family, Lab, LabConfig, Nat, UNDERLAY};
use serde_json::json;

use crate::common::capture::{Capture, require_capture};
use crate::common::container::Container;
use crate::common::manual::{follow, script, shell};
use crate::common::place::pod;
use crate::common::service::{Connection, address, serve, serve_in, tcp, udp, udp_socket};
use crate::common::sites::{path, renumber, sites_lab, wait_for_path};
use crate::common::traffic::both_ways;
use crate::common::{
    IP, NFT, PING, TestLab, counted, daemon, eventually, nft, require_labs, require_programs, run,
    unexpected_problems, wait_for_problem, wait_until_healthy, within,
};

use crate::control_plane::SourcedLab;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

const DENY_NODES: &str = "
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: no-nodes}
spec:
  tier: Admin
  priority: 1
  subject: {namespaces: {}}
  egress: [{action: Deny, to: [{nodes: {}}]}]
";

fn server(lab: &Lab, node: &str) -> SocketAddr {
    (address(&pod(lab, &format!("{node}-p1")).addresses, true), 80).into()
}

pub(crate) fn connect(lab: &Lab, from: &str, to: &str) -> Connection {
    Connection::open_within(
        &lab.namespace(&format!("{from}-p1")).unwrap(),
        server(lab, to),
        PATIENCE,
    )
    .unwrap()
}

/// Creates the lab, with a server in each pod.
#[track_caller]
pub(crate) fn cluster(config: LabConfig, sites: &[(&str, Nat, &[&str])]) -> TestLab {
    let lab = sites_lab(config, sites);
    lab.state().pods().for_each(|(_, pod)| serve(&lab, &pod.name, 80));
    lab
}

fn alias(lab: &Lab, node: &str) -> IpAddr {
    lab.admin(node).unwrap().sites().unwrap().alias.unwrap()
}

/// Returns the first address of the node's IPv4 subnet.
fn gateway(lab: &Lab, node: &str) -> IpAddr {
    let IpAddr::V4(pod) = server(lab, node).ip() else { unreachable!("the server is IPv4") };
    let [a, b, c, _] = pod.octets();
    [a, b, c, 1].into()
}

#[test]
fn the_manual_works() {
    require_labs();
    require_programs(&[NFT, PING]);
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let script = format!("trap 'weft lab down --all' ERR\n{}", script("sites.md"));
    let output = follow(&script, dir.path(), &dir.path().join("labs"));
    assert!(
        output.contains("relayed by n1") && output.contains("behind NAT at 192.168.77.201"),
        "{output}"
    );
}

#[test(costly)]
fn each_pair_takes_the_best_path_that_its_routers_allow() {
    require_labs();
    require_programs(&[IP, NFT]);
    require_capture();
    let sites: [(_, _, &[_]); 3] = [
        ("home", Nat::Masquerade, &["n2", "n3"]),
        ("office", Nat::Double, &["n4"]),
        ("mobile", Nat::Symmetric, &["n5"]),
    ];
    let lab = cluster(LabConfig { nodes: 5, ..LabConfig::new("nat") }, &sites);
    let file = lab.dir().join("relay.pcap");
    let capture = Capture::start(&lab.namespace("n1").unwrap(), "eth0", file, 2000);
    for (one, other, kind) in [
        ("n1", "n5", "direct"),
        ("n2", "n3", "local"),
        ("n2", "n4", "direct"),
        ("n3", "n4", "direct"),
        ("n3", "n5", "relayed"),
    ] {
        wait_for_path(&lab, one, other, kind);
        wait_for_path(&lab, other, one, kind);
        connect(&lab, one, other).many(100).unwrap();
        both_ways(&pod(&lab, &format!("{one}-p1")), &pod(&lab, &format!("{other}-p1")), 1 << 20);
    }
    let captured = fs::read(capture.finish()).unwrap();
    assert!(captured.len() > 100_000, "{}", captured.len());
    assert!(!captured.windows(12).any(|bytes| bytes == b"again\nagain\n"));
    assert!(lab.admin("n1").unwrap().sites().unwrap().relayed_bytes > 4 << 20);

    // Neighbors use the relay while their network separates them, and then return.
    let (n2, mut connection) = (lab.namespace("n2").unwrap(), connect(&lab, "n2", "n3"));
    nft(
        &n2,
        "table inet cut { chain c { type filter hook input priority 0; iifname eth0 ip saddr 192.168.1.11 drop; }; }",
    );
    connection.many(100).unwrap();
    wait_for_path(&lab, "n2", "n3", "relayed");
    nft(&n2, "delete table inet cut");
    wait_for_path(&lab, "n2", "n3", "local");
    wait_for_path(&lab, "n3", "n2", "local");
    connection.many(100).unwrap();

    // Pods and hosts reach a host at its gateway address, and not at its alias.
    serve(&lab, "n5", 80);
    for from in ["n2-p1", "n2", "n1"] {
        let to = (gateway(&lab, "n5"), 80).into();
        assert_eq!(within(PATIENCE, || tcp(&lab.namespace(from).unwrap(), to)).server, "n5");
    }
    for from in ["n2-p1", "n5-p1"] {
        tcp(&lab.namespace(from).unwrap(), (alias(&lab, "n5"), 80).into()).unwrap_err();
    }
    // n3 has 192.168.1.11 at home. At the office, that is another machine.
    let (office, shared) = (lab.namespace("office").unwrap(), "192.168.1.11:80".parse().unwrap());
    run(&office, "ip address add 192.168.1.11/24 dev br0");
    serve_in(&office, "printer", 80);
    serve(&lab, "n3", 80);
    let [at_office, at_home] =
        ["n4-p1", "n2-p1"].map(|from| tcp(&lab.namespace(from).unwrap(), shared).unwrap());
    assert_eq!((at_office.server, at_home.server), ("printer".into(), "n3".into()));
    assert_eq!(at_home.seen, server(&lab, "n2").ip(), "it has passed through the tunnel");
    // So is n4's address on a subnet that the home router routes to.
    let (home, of_n4) = (lab.namespace("home").unwrap(), "192.168.20.5:80".parse().unwrap());
    run(&home, "ip address add 192.168.20.5/32 dev lo");
    run(&lab.namespace("n4").unwrap(), "ip address add 192.168.20.5/24 dev eth0");
    serve_in(&home, "nas", 80);
    wait_until_healthy(&lab, PATIENCE);
    assert_eq!(tcp(&lab.namespace("n2-p1").unwrap(), of_n4).unwrap().server, "nas");

    // A `nodes` peer covers the private addresses of the nodes at this site.
    fs::write(lab.manifests().join("policy.yaml"), DENY_NODES).unwrap();
    eventually("n3 is denied", || tcp(&lab.namespace("n2-p1").unwrap(), shared).is_err());
    assert_eq!(tcp(&lab.namespace("n4-p1").unwrap(), shared).unwrap().server, "printer");
    tcp(&lab.namespace("n2-p1").unwrap(), (gateway(&lab, "n5"), 80).into()).unwrap_err();
    lab.finish();
}

#[test(costly)]
fn connections_survive_new_addresses_lost_mappings_restarts_and_a_dead_relay() {
    require_labs();
    require_programs(&[IP, NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("home", Nat::Masquerade, &["n3"]), ("mobile", Nat::Symmetric, &["n4"])];
    let mut lab = cluster(LabConfig { nodes: 4, ..LabConfig::new("roaming") }, &sites);
    for seed in ["n1", "n2"] {
        let log = fs::read_to_string(lab.log_path(seed)).unwrap();
        assert!(!log.contains("translated"), "an ordinary join is no error: {log}");
    }
    let mut connections = [("n3", "n4"), ("n4", "n3")].map(|(from, to)| connect(&lab, from, to));
    let mut check = || connections.iter_mut().for_each(|connection| connection.many(100).unwrap());
    for (site, old, new) in [("home", 201, 211), ("mobile", 202, 202), ("mobile", 202, 212)] {
        renumber(&lab, site, old, new);
        check();
    }
    eventually("n3 knows its new address", || {
        lab.admin("n3").unwrap().sites().unwrap().public == Some([192, 168, 77, 211].into())
    });
    let relay = within(PATIENCE, || match path(&lab, "n3", "n4") {
        Some(SitePath::Relayed { relay }) => Ok(relay),
        other => Err(format!("{other:?}")),
    });
    lab.cut(&relay).unwrap();
    check();
    let before = alias(&lab, "n3");
    lab.kill("n3").unwrap();
    lab.start("n3").unwrap();
    check();
    assert_eq!(alias(&lab, "n3"), before);
    let log = fs::read_to_string(lab.log_path("n3")).unwrap();
    assert_eq!(log.matches("rejoins under an alias").count(), 1, "{log}");
    assert!(!log.lines().any(|line| line.contains("member-down") && line.contains("n4")), "{log}");
    lab.finish();
}

#[test(costly)]
fn a_cloud_server_is_enough_as_the_reachable_node_over_ipv6() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 4] = [
        ("cloud", Nat::Static, &["n1"]),
        ("cloud2", Nat::Static, &["n4"]),
        ("home", Nat::Masquerade, &["n2"]),
        ("mobile", Nat::Symmetric, &["n3"]),
    ];
    let mut lab =
        cluster(LabConfig { nodes: 4, underlay: Family::V6, ..LabConfig::new("cloud") }, &sites);
    wait_for_path(&lab, "n2", "n3", "relayed");
    let mut connection = connect(&lab, "n2", "n3");
    assert!(lab.admin("n1").unwrap().sites().unwrap().is_relay);

    // Beside the tunnel, a server would see the address of n2's router. Only n1 is a seed.
    let client = pod(&lab, "n2-p1");
    for server in ["n1", "n4"] {
        serve(&lab, server, 80);
        let public = lab.admin(server).unwrap().sites().unwrap().public.unwrap();
        eventually("a pod reaches the public address through the tunnel", || {
            tcp(&client.namespace, (public, 80).into())
                .is_ok_and(|reply| reply.server == server && client.addresses.contains(&reply.seen))
        });
    }

    // Each server takes over from the other, also after a restart.
    for (server, other) in [("n1", "n4"), ("n4", "n1")] {
        for node in ["n2", "n3"] {
            wait_for_path(&lab, node, other, "direct");
        }
        lab.stop(server).unwrap();
        connection.many(100).unwrap();
        lab.start(server).unwrap();
    }
    let ping = Ping::new(gateway(&lab, "n3"));
    eventually("a host reaches another", || {
        ping.run(&lab.namespace("n2").unwrap()).unwrap().is_ok()
    });

    lab.stop("n3").unwrap();
    wait_for_problem(&lab, "n1", "the node n3");
    assert!(
        daemon::start(&lab, "n3", &["--uninstall", "--files"], |text| text)
            .wait()
            .unwrap()
            .success()
    );
    eventually("n1 forgets the removed node", || unexpected_problems(&lab, "n1").is_empty());
    lab.finish();
}

#[test(costly)]
fn the_neighbors_of_a_seed_with_a_forwarded_port_share_its_site() {
    require_labs();
    require_programs(&[IP, NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("office", Nat::Static, &["n1", "n3"]), ("home", Nat::Masquerade, &["n2"])];
    let mut lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("office") }, &sites);
    let public = lab.admin("n1").unwrap().sites().unwrap().public.unwrap();
    let wait_until_local = |lab: &Lab| {
        wait_for_path(lab, "n3", "n1", "local");
        eventually("n3 knows its site", || {
            let sites = lab.admin("n3").unwrap().sites().unwrap();
            sites.alias.is_some() && sites.public == Some(public)
        });
    };
    // It joins by the public address, through the router's NAT loopback.
    nft(
        &lab.namespace("office").unwrap(),
        &format!(
            "table ip loopback {{
                chain in {{ type nat hook prerouting priority -110; ip daddr {public} iifname br0 dnat to 192.168.1.10; }}
                chain out {{ type nat hook postrouting priority 90; ip saddr 192.168.1.0/24 ct status dnat masquerade; }}
            }}"
        ),
    );
    lab.add_node().unwrap();
    wait_until_local(&lab);

    // It joins by the private address, so no node sees its address translated.
    lab.stop("n3").unwrap();
    fs::remove_file(lab.config_file("n3").with_file_name("state").join("sites.json")).unwrap();
    nft(&lab.namespace("office").unwrap(), "delete table ip loopback");
    let neighbor =
        daemon::start(&lab, "n3", &[], |text| text.replace(&public.to_string(), "192.168.1.10"));
    daemon::wait_until_ready(&lab, "n3");
    wait_until_local(&lab);
    daemon::stop(neighbor);
    lab.finish();
}

#[test]
fn private_addresses_of_one_site_mean_nothing_at_another() {
    require_labs();
    require_programs(&[IP, NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("home", Nat::Masquerade, &["n2"]), ("office", Nat::Masquerade, &["n3"])];
    let lab = cluster(LabConfig { nodes: 3, ..LabConfig::new("private") }, &sites);
    let [home, office] = ["home", "office"].map(|site| lab.namespace(site).unwrap());
    // The reachable node has an address of its provider's private network.
    run(&lab.namespace("n1").unwrap(), "ip address add 10.0.0.2/24 dev eth0");
    run(&home, "ip address add 10.0.0.2/32 dev lo");
    serve_in(&home, "database", 80);

    let service = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: lab}, spec: \
                   {type: NodePort, selector: {lab/pod: n3-p1}, ports: [{port: 80, nodePort: 30080}]}}";
    let admit = |cidr: &str| {
        let policy = format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p, namespace: lab}}, \
             spec: {{podSelector: {{}}, ingress: [{{from: [{{ipBlock: {{cidr: {cidr}}}}}]}}]}}}}"
        );
        fs::write(lab.manifests().join("web.yaml"), format!("{service}\n---\n{policy}")).unwrap();
    };
    let node_port = "192.168.1.10:30080".parse().unwrap();
    admit("0.0.0.0/0");
    within(PATIENCE, || tcp(&home, node_port));
    // The host sends from an address that the endpoint's node has too.
    assert_eq!(within(PATIENCE, || tcp(&lab.namespace("n2").unwrap(), node_port)).server, "n3-p1");
    admit("192.168.1.0/24");
    eventually("the other site is denied", || tcp(&home, node_port).is_err());
    assert_eq!(within(PATIENCE, || tcp(&office, node_port)).server, "n3-p1");

    let database = tcp(&lab.namespace("n2-p1").unwrap(), "10.0.0.2:80".parse().unwrap());
    assert_eq!(database.unwrap().server, "database");
    lab.finish();
}

#[test(costly)]
fn linux_routers_without_a_firewall_and_hosts_that_admit_only_replies_get_a_direct_path() {
    require_labs();
    require_programs(&[IP, NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("one", Nat::Masquerade, &["n2"]), ("two", Nat::Masquerade, &["n3"])];
    let mut lab = cluster(LabConfig { nodes: 1, ..LabConfig::new("careless") }, &sites);
    for (site, other) in [("one", 202), ("two", 201)] {
        let router = lab.namespace(site).unwrap();
        nft(&router, "flush chain inet router input");
        // Like on the internet, there is a router between the two.
        nft(&router, "add rule inet router input icmp type redirect drop");
        run(&router, &format!("ip route add 192.168.77.{other} via 192.168.77.254"));
    }
    for _ in sites {
        let node = lab.add_idle_node().unwrap();
        let rules = "table inet host { chain c { type filter hook input priority 0; iifname eth0 ct state != established drop; }; }";
        nft(&lab.namespace(&node).unwrap(), rules);
        lab.start(&node).unwrap();
        let pod = lab.add_pod(&node).unwrap();
        serve(&lab, &pod, 80);
    }
    wait_for_path(&lab, "n2", "n3", "direct");
    connect(&lab, "n2", "n3").many(100).unwrap();
    connect(&lab, "n1", "n3").many(100).unwrap();
    wait_until_healthy(&lab, PATIENCE);
    lab.finish();
}

#[test(costly)]
fn two_nodes_behind_nat_meet_on_a_second_network() {
    require_labs();
    require_programs(&[IP, NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("one", Nat::Symmetric, &["n2"]), ("two", Nat::Symmetric, &["n3"])];
    let mut lab = cluster(LabConfig { nodes: 3, ..LabConfig::new("host-only") }, &sites);
    wait_for_path(&lab, "n2", "n3", "relayed");
    let mut connection = connect(&lab, "n2", "n3");
    let [n2, n3] = ["n2", "n3"].map(|node| lab.namespace(node).unwrap());
    // The first network is not connected, and the second is too narrow.
    for (link, mtu) in [("eth1", 1500), ("eth2", 1280), ("eth3", 1500)] {
        let peer = n3.path().display();
        run(
            &n2,
            &format!(
                "ip link add {link} up mtu {mtu} type veth peer name {link} mtu {mtu} netns {peer}"
            ),
        );
        run(&n3, &format!("ip link set {link} up"));
    }
    nft(
        &n2,
        "table inet cut { chain c { type filter hook input priority 0; iifname eth1 drop; }; }",
    );
    for (host, own, other) in [(&n2, 2, 3), (&n3, 3, 2)] {
        run(host, &format!("ip address add 172.16.1.{own}/24 dev eth1"));
        run(host, &format!("ip address add 172.16.2.{own}/24 dev eth2"));
        // As in some clouds, the address has no subnet.
        run(host, &format!("ip address add 192.168.56.{own}/32 dev eth3"));
        run(host, &format!("ip route add 192.168.56.0/24 via 192.168.56.{other} dev eth3 onlink"));
    }
    let wait_until_near = |lab: &Lab| {
        for (from, to, address) in
            [("n2", "n3", [192, 168, 56, 3]), ("n3", "n2", [192, 168, 56, 2])]
        {
            let expected = Some(SitePath::Direct { endpoint: (address, 4789).into() });
            within(PATIENCE, || {
                let path = path(lab, from, to);
                (path == expected).then_some(()).ok_or_else(|| format!("{path:?}"))
            });
        }
    };
    wait_until_near(&lab);
    let relayed = || lab.admin("n1").unwrap().sites().unwrap().relayed_bytes;
    let before = relayed();
    both_ways(&pod(&lab, "n2-p1"), &pod(&lab, "n3-p1"), 1 << 20);
    assert!(relayed() - before < 100_000);
    assert_eq!(lab.admin("n2").unwrap().sites().unwrap().public, Some([192, 168, 77, 201].into()));

    // The address now counts as the node's, also during an outage. The tunnel keeps the pod's address.
    serve(&lab, "n3", 80);
    let (client, host) = (lab.namespace("n2-p1").unwrap(), "192.168.56.3:80".parse().unwrap());
    let own = server(&lab, "n2").ip();
    let is_tunnelled = || tcp(&client, host).is_ok_and(|answer| answer.seen == own);
    eventually("pods reach it through the tunnel", is_tunnelled);
    nft(&n2, "add rule inet cut c iifname eth3 drop");
    wait_for_path(&lab, "n2", "n3", "relayed");
    connection.many(100).unwrap();
    eventually("they still do", is_tunnelled);
    nft(&n2, "delete table inet cut");
    run(&n2, "ip link delete eth1");
    wait_until_near(&lab);

    // A restart needs no relay.
    lab.stop("n1").unwrap();
    lab.kill("n3").unwrap();
    lab.start("n3").unwrap();
    wait_until_near(&lab);
    connection.many(100).unwrap();
    lab.finish();
}

/// Returns the node that announces the only LoadBalancer IP, as `node` sees it.
fn announcer(lab: &Lab, node: &str) -> Option<String> {
    let objects = lab.admin(node).unwrap().objects().ok()?;
    let mut notes = objects.accepted.iter().flat_map(|object| &object.notes);
    notes.find_map(|note| Some(note.split_once(" is announced by ")?.1.to_owned()))
}

#[test(costly)]
fn nodes_behind_one_router_agree_on_an_announcer_after_restarts() {
    require_labs();
    require_programs(&[NFT]);
    let extra = "[services]\nload_balancer_pool = ['198.51.100.240/32']\n".to_owned();
    let config = LabConfig { nodes: 3, pods_per_node: 1, extra, ..LabConfig::new("site-pool") };
    let mut lab = cluster(config, &[("home", Nat::Masquerade, &["n2", "n3"])]);

    let endpoints = ["n2", "n3"]
        .map(|node| format!("{{ip: {}, nodeName: {node}}}", server(&lab, node).ip()))
        .join(", ");
    let manifest = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: a}}, \
         spec: {{type: LoadBalancer, externalTrafficPolicy: Local, ports: [{{port: 80}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: a}}, \
         subsets: [{{addresses: [{endpoints}], ports: [{{port: 80}}]}}]}}"
    );
    fs::write(lab.manifests().join("a.yaml"), manifest).unwrap();

    for [restarted, other] in [["n2", "n3"], ["n3", "n2"]] {
        lab.stop(restarted).unwrap();
        eventually("the other node takes over", || {
            announcer(&lab, other).as_deref() == Some(other)
        });

        lab.start(restarted).unwrap();
        eventually("all nodes see that it keeps the address", || {
            ["n1", "n2", "n3"].iter().all(|node| announcer(&lab, node).as_deref() == Some(other))
        });
    }
    lab.finish();
}

#[test(costly)]
fn pods_reach_the_ports_that_the_router_of_a_lone_node_forwards() {
    require_labs();
    require_programs(&[NFT]);
    // The router of the seed forwards only the ports of the tunnel and of gossip.
    let sites: [(_, _, &[_]); 2] =
        [("office", Nat::Static, &["n1"]), ("home", Nat::Masquerade, &["n2"])];
    let mut lab = cluster(LabConfig { nodes: 3, ..LabConfig::new("forwards") }, &sites);
    let office = lab.namespace("office").unwrap();
    nft(&office, "insert rule inet router inbound th dport != { 4789, 7946 } return");
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();

    let client = pod(&lab, "n3-p1");
    for (site, node) in [("office", "n1"), ("home", "n2")] {
        serve(&lab, node, 8443);
        nft(
            &lab.namespace(site).unwrap(),
            "insert rule inet router inbound tcp dport 443 dnat ip to 192.168.1.10:8443",
        );
        let public = lab.admin(node).unwrap().sites().unwrap().public.unwrap();

        let reply = within(PATIENCE, || tcp(&client.namespace, (public, 443).into()));
        assert_eq!(reply.server, node);
        tcp(&client.namespace, (public, 8443).into()).unwrap_err();
    }
    lab.finish();
}

#[test]
fn a_port_that_a_router_forwards_past_its_dmz_host_is_reported() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 1] = [("home", Nat::Static, &["n1"])];
    let lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("dmz") }, &sites);
    let public =
        within(PATIENCE, || lab.admin("n1").unwrap().sites().unwrap().public.ok_or("unknown"));
    let client = pod(&lab, "n2-p1");

    // The router itself serves the second port.
    let router = lab.namespace("home").unwrap();
    nft(&router, "insert rule inet router inbound tcp dport 8443 return");
    nft(&router, "insert rule inet router input tcp dport 8443 accept");
    serve(&lab, "home", 8443);
    for port in [443, 8443] {
        serve(&lab, "n1", port);
        eventually("the pod reaches the node through the tunnel", || {
            let reply = tcp(&client.namespace, (public, port).into());
            reply.is_ok_and(|reply| client.addresses.contains(&reply.seen))
        });
    }

    // The status names the lowest port that another machine answers.
    eventually("n2 names the port", || {
        let problems = lab.admin("n2").unwrap().status().unwrap().problems;
        problems
            .iter()
            .any(|problem| problem.text.contains(&format!("{public}:8443 reach the node")))
    });
    lab.finish();
}

/// Publishes port 80 of a new container on `node`.
fn publish(lab: &Lab, node: &str, ports: &[u16], protocol: &str) -> Container {
    let server = Container::new(lab, node, "published");
    serve_in(&server.namespace, "published", 80);

    let mapping = |port| json!({ "hostPort": port, "containerPort": 80, "protocol": protocol });
    let mut config = server.config();
    config["runtimeConfig"] = json!({ "portMappings": Vec::from_iter(ports.iter().map(mapping)) });
    server.call("ADD", &config).unwrap();
    server
}

#[test]
fn a_published_port_that_the_router_forwards_elsewhere_is_reported() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 1] = [("home", Nat::Static, &["n1"])];
    let lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("dmz-published") }, &sites);

    // The router itself serves the higher port.
    let router = lab.namespace("home").unwrap();
    nft(&router, "insert rule inet router inbound tcp dport 8444 return");
    nft(&router, "insert rule inet router input tcp dport 8444 accept");
    serve(&lab, "home", 8444);
    let _server = publish(&lab, "n1", &[443, 8444], "tcp");

    // The status names the lowest port that another machine answers.
    wait_for_problem(&lab, "n2", ":8444 reach the node");
    lab.finish();
}

#[test]
fn only_marked_wireguard_packets_go_directly_to_a_published_port() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 1] = [("home", Nat::Masquerade, &["n2"])];
    let lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("wg-port") }, &sites);
    let _server = publish(&lab, "n1", &[51_820], "udp");

    let laptop = lab.namespace("n2").unwrap();
    let counting = "table ip seen { chain out { type filter hook postrouting priority 500; \
                    oifname eth0 udp dport 51820 counter; }; }";
    nft(&laptop, counting);
    let leaves_bare = |message: &[u8]| {
        let before = counted(&laptop, "ip seen out");
        let socket = udp_socket(&laptop, "192.168.77.1:51820".parse().unwrap()).unwrap();
        socket.send(message).is_ok() && counted(&laptop, "ip seen out") > before
    };
    let handshake = [1, 0, 0, 0, 9, 9, 9, 9];
    eventually("the port is tunnelled", || {
        let reply = udp(&laptop, "192.168.77.1:51820".parse().unwrap());
        reply.is_ok() && !leaves_bare(&handshake)
    });

    let marking = "table ip vpn { chain out { type route hook output priority mangle; \
                   udp dport 51820 meta mark set 51820; }; }";
    nft(&laptop, marking);
    assert!(leaves_bare(&handshake));
    assert!(!leaves_bare(b"a secret"));

    // The reply stays outside the tunnel too, or the VPN's next packet would enter it.
    let socket = udp_socket(&laptop, "192.168.77.1:51820".parse().unwrap()).unwrap();
    let before = counted(&laptop, "ip seen out");
    for _ in 0..2 {
        socket.send(&handshake).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.recv(&mut [0; 99]).unwrap();
    }
    assert_eq!(counted(&laptop, "ip seen out"), before + 2);
    lab.finish();
}

#[test]
fn a_node_whose_firewall_stops_the_test_takes_its_public_address() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 1] = [("cloud", Nat::Masquerade, &["n2"])];
    let mut lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("strict") }, &sites);
    let public = lab.admin("n2").unwrap().sites().unwrap().public.unwrap();
    let strict = format!(
        "table ip strict {{ chain out {{ type filter hook output priority 0; ip daddr {public} drop; }}; }}"
    );
    nft(&lab.namespace("n2").unwrap(), &strict);
    lab.stop("n2").unwrap();
    lab.start("n2").unwrap();

    // The router forwards no port, so only the tunnel leads to this one.
    serve(&lab, "n2", 8443);
    let client = pod(&lab, "n1-p1");
    let reply = within(PATIENCE, || tcp(&client.namespace, (public, 8443).into()));
    assert!(client.addresses.contains(&reply.seen));
    lab.finish();
}

#[test(costly)]
fn a_router_that_answers_only_pings_keeps_its_address() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 1] = [("office", Nat::Masquerade, &["n2"])];
    let mut lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("blackhole") }, &sites);
    let router = lab.namespace("office").unwrap();
    let silent = "table ip silent { chain in { type filter hook input priority 0; meta l4proto udp drop; }; }";
    nft(&router, silent);
    lab.stop("n2").unwrap();
    lab.start("n2").unwrap();

    // The router forwards a port to the node's host, but not the one with the same number.
    let forwarding = "table ip forwarding { chain in { type nat hook prerouting priority -110; \
                      tcp dport 443 dnat to 192.168.1.10:8443; }; }";
    nft(&router, forwarding);
    serve(&lab, "n2", 8443);
    let public = lab.admin("n2").unwrap().sites().unwrap().public.unwrap();
    let client = pod(&lab, "n1-p1");
    wait_for_path(&lab, "n1", "n2", "direct");

    // The test of the address takes up to 13 s.
    let since = Instant::now();
    eventually("the port stays forwarded", || {
        tcp(&client.namespace, (public, 443).into()).is_ok() && since.elapsed().as_secs() > 15
    });
    lab.finish();
}

#[test(costly)]
fn a_node_reports_pods_that_may_mean_another_machine_behind_a_silent_router() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 1] = [("office", Nat::Masquerade, &["n2"])];
    let mut lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("office") }, &sites);
    let silent = "table ip silent { chain in { type filter hook input priority 0; drop; }; }";
    nft(&lab.namespace("office").unwrap(), silent);
    lab.stop("n2").unwrap();
    lab.start("n2").unwrap();
    let client = pod(&lab, "n1-p1");
    let router = SocketAddr::from(([192, 168, 77, 201], 443));
    let names_setting = |node: &str| {
        let problems = lab.admin(node).unwrap().status().unwrap().problems;
        problems.iter().any(|problem| problem.text.contains("list the address in `external`"))
    };
    let nodes = ["n1", "n2"];

    eventually("both nodes report datagrams", || {
        udp(&client.namespace, router).unwrap_err();
        nodes.into_iter().all(names_setting)
    });
    for node in nodes {
        within(PATIENCE, || if names_setting(node) { Err("the report stays") } else { Ok(()) });
    }

    eventually("both nodes report connections", || {
        tcp(&client.namespace, router).unwrap_err();
        nodes.into_iter().all(names_setting)
    });
    lab.finish();
}

#[test(costly)]
fn the_status_explains_a_pair_without_a_path() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("home", Nat::Masquerade, &["n2"]), ("mobile", Nat::Symmetric, &["n3"])];
    let mut lab = cluster(LabConfig { nodes: 3, ..LabConfig::new("no-path") }, &sites);
    let mut connection = connect(&lab, "n2", "n3");
    lab.restart_with("n1", "[sites]\nrelay_mbit_max = 0\n").unwrap();
    wait_for_problem(
        &lab,
        "n2",
        "there is no direct path to n3 (no answer from 192.168.1.10:4789, 192.168.77.202:",
    );
    let nodes = shell(&lab, "weft nodes --node n2");
    assert!(nodes.lines().any(|line| line.starts_with("n3") && line.ends_with("none")), "{nodes}");

    lab.restart_with("n1", "[sites]\nrelay_mbit_max = 1\n").unwrap();
    connection.many(30_000).unwrap();
    assert!(lab.admin("n1").unwrap().sites().unwrap().dropped["relay_limit"] > 0);
    lab.finish();
}

#[test]
fn a_node_behind_a_stateful_firewall_opens_its_paths_from_the_inside() {
    require_labs();
    require_programs(&[NFT]);
    let mut lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("firewall") }, &[]);
    assert_eq!(lab.admin("n1").unwrap().sites().unwrap().paths.len(), 0);
    // Only what answers the tunnel's listening port gets in.
    let rules = "table bridge t { chain c { type filter hook forward priority 0; oifname n2 udp sport != 4789 drop; }; }";
    nft(&lab.namespace(UNDERLAY).unwrap(), rules);
    lab.restart_with("n2", "[sites]\nnat = 'always'\n").unwrap();
    connect(&lab, "n1", "n2").many(100).unwrap();
    wait_until_healthy(&lab, PATIENCE);
    lab.finish();
}

#[test(costly)]
fn a_node_that_may_not_take_an_alias_says_why_it_is_alone() {
    require_labs();
    require_programs(&[NFT]);
    let extra_of_node = [("n2".to_owned(), "[sites]\nnat = 'never'\n".to_owned())].into();
    let mut lab = cluster(
        LabConfig { nodes: 1, extra_of_node, ..LabConfig::new("never") },
        &[("home", Nat::Masquerade, &["n2"])],
    );
    let node = lab.add_idle_node().unwrap();
    lab.launch(&node).unwrap();
    eventually("the daemon serves", || lab.admin(&node).unwrap().status().is_ok());
    wait_for_problem(&lab, "n2", "no seed answers");
    wait_for_problem(&lab, "n2", "same IP family and `vxlan_port`");
    wait_for_problem(&lab, "n1", "translated by NAT: let its packets reach the tunnel's UDP port");
    lab.finish();
}

#[test(costly)]
fn a_kubernetes_host_reaches_the_kubelets_whose_addresses_are_unique() {
    require_labs();
    require_programs(&[NFT]);
    let extra = "[encryption]\nmode = 'require'\n".to_owned();
    let config = LabConfig { nodes: 4, pods_per_node: 0, extra, ..LabConfig::new("kubelets") };
    let lab = SourcedLab::on_kubernetes(config, |lab| {
        lab.add_site("home", Nat::Masquerade, &["n2", "n3"]).unwrap();
        lab.add_site("office", Nat::Masquerade, &["n4"]).unwrap();
    });
    serve(&lab, "n3", 10_250);
    let answer = within(PATIENCE, || {
        tcp(&lab.namespace("n1").unwrap(), "192.168.1.11:10250".parse().unwrap())
    });
    assert_eq!(answer.server, "n3");
    wait_for_problem(&lab, "n1", "the private address 192.168.1.10 of");
    lab.finish();
}
