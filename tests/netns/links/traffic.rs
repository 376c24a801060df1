//! The packets that cross a link, and those that do not.

use std::fs;
use std::time::Duration;

use api::links::LinkPhase;
use lab::probe::{Amount, Ping, Transfer};
use lab::{Cluster, Family, LabConfig, Nat, Plan, UNDERLAY, WORLD};

use super::{PATIENCE, linked, server};
use crate::common::capture::{Capture, require_capture};
use crate::common::links::{
    add_clusters, clusters_lab, link, link_status, reached_at, wait_for_link,
};
use crate::common::manual::shell;
use crate::common::place::{gateways, pod};
use crate::common::service::{Connection, address, ask_at_length, serve, tcp, udp, udp_socket};
use crate::common::traffic::both_ways;
use crate::common::{
    IP, NFT, PING, TestLab, eventually, nft, require_labs, require_programs, run, wait_for_problem,
    wait_until_healthy, within,
};

const BULK: Transfer = Transfer { amount: Amount::Bytes(1 << 20), verify: true };

#[test]
fn pods_with_equal_ranges_reach_each_other_encrypted() {
    require_labs();
    require_programs(&[NFT]);
    require_capture();
    // n3 is no gateway.
    let lab = linked(LabConfig::new("equal"), &["n1", "n2", "n3"], &["n4"]);
    let file = lab.dir().join("link.pcap");
    let capture = Capture::start(&lab.namespace("n4").unwrap(), "eth0", file, 2000);
    let east = [("n1", "east"), ("n3", "east")];
    let pairs = east.into_iter().flat_map(|east| [(east, ("n4", "west")), (("n4", "west"), east)]);
    for ((from, own), (to, cluster)) in pairs {
        let [client, server] = [from, to].map(|node| pod(&lab, &format!("{node}-p1")));
        for (source, target) in client.addresses.iter().zip(&server.addresses) {
            let alias = reached_at(&lab, from, cluster, *target);
            assert_ne!(alias, *target);
            let mut connection =
                within(PATIENCE, || Connection::open(&client.namespace, (alias, 80).into()));
            let answer = connection.again().unwrap();
            assert_eq!(answer.server, server.name);
            assert_eq!(answer.seen, reached_at(&lab, to, own, *source));
            connection.many(50).unwrap();
            // The first fragments trigger path MTU discovery.
            let socket = udp_socket(&client.namespace, (alias, 80).into()).unwrap();
            within(PATIENCE, || ask_at_length(&socket, 1900));
            let ping = Ping { payload_len: 4000, ..Ping::new(alias) };
            eventually("fragments pass", || ping.run(&client.namespace).unwrap().is_ok());
            // The ICMP error quotes a header, which the client must recognize.
            let closed = udp(&client.namespace, (alias, 81).into());
            assert_eq!(closed.unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
        }
    }
    let captured = fs::read(capture.finish()).unwrap();
    assert!(captured.len() > 50_000, "{}", captured.len());
    assert!(!captured.windows(6).any(|bytes| bytes == b"again\n"));

    // A host reaches the other cluster's pods, but accepts no connection from them.
    let of_west = server(&lab, "n3", "west", "n4-p1");
    assert_eq!(tcp(&lab.namespace("n3").unwrap(), of_west).unwrap().server, "n4-p1");
    let client = lab.namespace("n4-p1").unwrap();
    for node in ["n1", "n3"] {
        serve(&lab, node, 80);
        let host = reached_at(&lab, "n4", "east", address(&gateways(&lab, node), true));
        assert!(
            Connection::open_within(&client, (host, 80).into(), Duration::from_secs(1)).is_err()
        );
    }
    serve(&lab, "n3", 51_820);
    let host = reached_at(&lab, "n4", "east", address(&gateways(&lab, "n3"), true));
    assert!(udp(&client, (host, 51_820).into()).is_err());
    assert_eq!(udp(&lab.namespace("n3").unwrap(), of_west).unwrap().server, "n4-p1");
    let dropped = |node| lab.admin(node).unwrap().links().unwrap().dropped["forbidden"];
    assert!(dropped("n1") + dropped("n2") > 0);
    wait_until_healthy(&lab, PATIENCE);
    lab.finish();
}

#[test(costly)]
fn distinct_ranges_can_keep_their_addresses_over_a_narrow_ipv6_path() {
    require_labs();
    require_programs(&[IP, NFT]);
    let lease = Some("ranges = ['10.10.0.0/16', 'fd00:10:10::/56']".to_owned());
    let mut west = Cluster::of(&["n3", "n4"]);
    west.lease = lease;
    let extra = "[encryption]\nmode = 'require'\n".to_owned();
    let config = LabConfig { underlay: Family::V6, extra, ..LabConfig::new("distinct") };
    let lab = clusters_lab(config, &[("east", Cluster::of(&["n1", "n2"])), ("west", west)]);
    // The path drops longer packets without a word.
    nft(
        &lab.namespace(UNDERLAY).unwrap(),
        "table bridge narrow { chain c { type filter hook forward priority 0; \
         udp dport 4787 udp length > 1360 drop; }; }",
    );
    for node in ["n1", "n3"] {
        run(&lab.namespace(node).unwrap(), "ip link set eth0 gso_max_segs 1");
    }
    let east = "--name east --gateway n1 --alias 10.10.0.0/16 --alias fd00:10:10::/56";
    let west = "--name west --gateway n3 --alias 10.244.0.0/16 --alias fd00:10:244::/56";
    link(&lab, ("n1", east), ("n3", west));
    wait_for_link(&lab, &["n1", "n2"], "west");
    wait_for_link(&lab, &["n3", "n4"], "east");
    // IPv6, UDP, WireGuard, VXLAN and Ethernet take 102 of 1400 bytes.
    assert_eq!(link_status(&lab, "n2", "west").unwrap().gateways[0].mtu, Some(1298));
    let [east, west] = ["n2-p1", "n4-p1"].map(|name| pod(&lab, name));
    for (from, to) in [(&east, &west), (&west, &east)] {
        for address in &to.addresses {
            BULK.run(&from.namespace, &to.namespace, *address).unwrap();
            // The first fragments trigger path MTU discovery.
            let ping = Ping { payload_len: 4000, ..Ping::new(*address) };
            eventually("fragments pass", || ping.run(&from.namespace).unwrap().is_ok());
        }
    }
    both_ways(&east, &west, 1 << 20);

    for (len, problem) in
        [(1300, "larger IPv6 transfers stall"), (1200, "drops packets of 1280 bytes")]
    {
        let rule = format!("add rule bridge narrow c udp dport 4787 udp length > {len} drop");
        nft(&lab.namespace(UNDERLAY).unwrap(), &rule);
        wait_for_problem(&lab, "n2", problem);
    }
    lab.finish();
}

#[test(costly)]
fn a_chosen_gateway_behind_nat_need_not_reach_a_cluster_behind_nat() {
    require_labs();
    require_programs(&[IP, NFT]);
    let extra = "[encryption]\nmode = 'require'\n".to_owned();
    let mut lab = TestLab::up(LabConfig { nodes: 0, extra, ..LabConfig::new("two-nats") });
    lab.add_site("home", Nat::Masquerade, &["n2"]).unwrap();
    lab.add_site("office", Nat::Symmetric, &["n3"]).unwrap();
    add_clusters(&mut lab, &[("east", Cluster::of(&["n1", "n2"])), ("west", Cluster::of(&["n3"]))]);
    serve(&lab, "n3-p1", 80);

    link(&lab, ("n1", "--name east"), ("n3", "--name west"));
    for node in ["n1", "n2"] {
        within(PATIENCE, || match link_status(&lab, node, "west") {
            Some(link) if link.state == LinkPhase::Up && link.problem.is_none() => Ok(()),
            other => Err(format!("{node}: {other:?}")),
        });
    }

    let client = lab.namespace("n2-p1").unwrap();
    let server = server(&lab, "n2", "west", "n3-p1");
    within(PATIENCE, || tcp(&client, server));
    lab.finish();
}

#[test(costly)]
fn a_cluster_behind_nat_accepts_and_links_are_not_transitive() {
    require_labs();
    require_programs(&[IP, NFT, PING]);
    let extra = "[encryption]\nmode = 'require'\n".to_owned();
    let mut lab = TestLab::up(LabConfig { nodes: 0, extra, ..LabConfig::new("hub") });
    lab.add_site("router", Nat::Symmetric, &["n3"]).unwrap();
    let clusters = [("hub", "n1"), ("cloud", "n2"), ("home", "n3")];
    add_clusters(&mut lab, &clusters.map(|(name, node)| (name, Cluster::of(&[node]))));
    lab.state().pods().for_each(|(_, pod)| serve(&lab, &pod.name, 80));
    // The path to the cloud is narrow, which must not affect the other link.
    let narrow = "table inet narrow { chain c { type filter hook input priority 0; udp dport 4787 udp length > 1380 drop; }; }";
    nft(&lab.namespace("n2").unwrap(), narrow);
    // Both links use the hub's floating address.
    run(&lab.namespace("n1").unwrap(), "ip address add 192.168.77.100/32 dev eth0");
    link(
        &lab,
        ("n1", "--name hub --gateway n1=192.168.77.100"),
        ("n2", "--name cloud --alias 172.30.0.0/16"),
    );
    // An alias must not hide a network that the host routes to.
    run(&lab.namespace("n1").unwrap(), "ip route add 241.1.0.0/16 via 192.168.77.254");
    link(&lab, ("n1", ""), ("n3", "--name home"));
    for (from, cluster, to) in [("n1", "home", "n3"), ("n3", "hub", "n1"), ("n2", "hub", "n1")] {
        wait_for_link(&lab, &[from], cluster);
        let (client, to) = (lab.namespace(&format!("{from}-p1")).unwrap(), format!("{to}-p1"));
        let server = server(&lab, from, cluster, &to);
        assert_eq!(within(PATIENCE, || tcp(&client, server)).server, to);
    }
    assert!(server(&lab, "n2", "hub", "n1-p1").to_string().starts_with("172.30."));
    let at_home = server(&lab, "n1", "home", "n3-p1");
    assert!(at_home.to_string().starts_with("241.2."), "{at_home}");
    let moved = "if weft link gateways --node n1 home n1=192.168.77.99; then exit 1; fi";
    assert!(shell(&lab, moved).contains("home is behind NAT"));
    let cloud = lab.namespace("n2-p1").unwrap();
    assert!(Connection::open_within(&cloud, at_home, Duration::from_secs(1)).is_err());

    wait_for_link(&lab, &["n1"], "cloud");
    let in_cloud = server(&lab, "n1", "cloud", "n2-p1");
    for (to, fits) in [(at_home, true), (in_cloud, false)] {
        let output = shell(
            &lab,
            &format!("weft lab exec n1-p1 -- ping -c1 -W5 -M do -s 1390 {} || true", to.ip()),
        );
        assert_eq!(output.contains("mtu = 1318"), !fits, "{output}");
    }

    // After a removal, nothing for that cluster leaves as external traffic.
    let at_hub = server(&lab, "n2", "hub", "n1-p1");
    serve(&lab, WORLD, 80);
    run(&lab.namespace(WORLD).unwrap(), &format!("ip address add {}/32 dev lo", at_hub.ip()));
    shell(&lab, "weft link remove --node n2 hub");
    lab.stop("n2").unwrap();
    lab.start("n2").unwrap();
    within(PATIENCE, || tcp(&cloud, (Plan::world(Family::V4).ip(), 80).into()));
    tcp(&cloud, at_hub).unwrap_err();
    lab.finish();
}
