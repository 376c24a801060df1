//! Direct routing between nodes on one subnet.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use lab::probe::Ping;
use lab::{Family, Lab, LabConfig, UNDERLAY};
use vswitch::verdict::Reason;

use super::{
    RANGES, REQUIRED, SERVICE, TC, allow_only, cluster, connect, filter_wire, reaches, server,
    start, status,
};
use crate::common::place::{node, pod};
use crate::common::service::{Connection, tcp, udp_socket};
use crate::common::traffic::{ENCAPSULATED, both_ways};
use crate::common::{
    NFT, TestLab, counted, eventually, nft, require_fast_path, require_programs, run,
    unexpected_problems,
};

const DIRECT: &str = "[routing]\ndirect = true\n";

fn wait_for_direct(lab: &Lab) {
    for (node, peer) in [("n1", "n2"), ("n2", "n1")] {
        eventually("the direct path is up", || status(lab, node).direct_nodes == [peer]);
        assert!(status(lab, node).has_underlay_filter);
    }
}

#[test(costly)]
fn pod_traffic_is_not_encapsulated() {
    require_programs(&[NFT]);
    for underlay in Family::ALL {
        let extra = format!("{REQUIRED}{RANGES}{DIRECT}");
        let lab = start(LabConfig { nodes: 2, underlay, extra, ..LabConfig::new("direct") });
        wait_for_direct(&lab);
        filter_wire(&lab, &format!("{} counter", ENCAPSULATED.join(" counter; ")));
        both_ways(&pod(&lab, "n1-p1"), &pod(&lab, "n2-p1"), 8 << 20);
        for service in SERVICE {
            connect(&lab, "n1-p1", service.parse::<SocketAddr>().unwrap()).many(1000).unwrap();
        }
        assert_eq!(counted(&lab.namespace(UNDERLAY).unwrap(), "netdev wire in"), 0);
        assert!(status(&lab, "n1").direct_packets > 1000);
        both_ways(&node(&lab, "n1"), &pod(&lab, "n2-p1"), 1 << 20);

        allow_only(&lab, "n1-p1");
        assert!(reaches(&lab, "n1-p1", "n2-p1") && !reaches(&lab, "n1-p2", "n2-p1"));
        lab.finish();
    }
}

#[test(costly)]
fn the_deleted_filter_of_the_underlay_is_restored() {
    require_programs(&[TC]);
    let lab = cluster("refilter", DIRECT);
    let node = lab.namespace("n1").unwrap();
    run(&node, "tc qdisc del dev eth0 clsact");
    eventually("the filter is back", || {
        run(&node, "tc filter show dev eth0 ingress").contains("weft_underlay")
    });
    wait_for_direct(&lab);
    lab.finish();
}

#[test(costly)]
fn vxlan_is_used_while_the_link_drops_pod_addresses() {
    require_programs(&[NFT]);
    let lab = cluster("filtered", DIRECT);
    wait_for_direct(&lab);
    filter_wire(&lab, "ip saddr 10.244.0.0/16 drop; ip6 saddr fd00:10:244::/56 drop");
    for node in ["n1", "n2"] {
        eventually("the direct path is down", || status(&lab, node).direct_nodes.is_empty());
    }
    assert!(reaches(&lab, "n1-p1", "n2-p1"));
    nft(&lab.namespace(UNDERLAY).unwrap(), "delete table netdev wire");
    wait_for_direct(&lab);
    lab.finish();
}

#[test]
fn other_hosts_on_the_link_cannot_use_pod_addresses() {
    require_programs(&[NFT]);
    let lab = cluster("imposter", DIRECT);
    wait_for_direct(&lab);
    let (stolen, target) = (server(&lab, "n2-p2", true).ip(), server(&lab, "n1-p1", true).ip());
    let router = lab.namespace(UNDERLAY).unwrap();
    run(&router, &format!("ip address add {stolen}/32 dev lo"));
    run(&router, &format!("ip route add {target} via 192.168.77.1"));
    let delivered = || lab.admin("n1").unwrap().pods().unwrap()[0].traffic.delivered;
    let before = (delivered(), lab.dropped("n1", Reason::VxlanNotMember));
    Ping { source: Some(stolen), count: 20, ..Ping::new(target) }.run(&router).unwrap();
    assert_eq!(lab.dropped("n1", Reason::VxlanNotMember), before.1 + 20);
    assert!(delivered() < before.0 + 20);
    lab.finish();
}

fn reports(lab: &Lab, node: &str, text: &str) -> bool {
    unexpected_problems(lab, node).iter().any(|problem| problem.text.contains(text))
}

#[test(costly)]
fn vxlan_is_used_and_reported_on_a_link_that_passes_only_udp() {
    require_programs(&[NFT]);
    let lab = cluster("udp-only", DIRECT);
    wait_for_direct(&lab);
    filter_wire(&lab, "meta l4proto != udp ip saddr 10.244.0.0/16 drop");
    assert!(reaches(&lab, "n1-p1", "n2-p1"), "ICMP is always encapsulated");
    connect(&lab, "n1-p1", server(&lab, "n2-p1", true));
    eventually("n1 reports it", || reports(&lab, "n1", "direct routing to n2"));
    lab.finish();
}

/// A bond in the mode `balance-alb` sends from the address of each of its links.
#[test(costly)]
fn a_path_that_fails_for_real_packets_returns_to_vxlan() {
    require_programs(&[NFT]);
    let lab = cluster("bond", DIRECT);
    wait_for_direct(&lab);
    let to = server(&lab, "n2-p1", true);
    filter_wire(&lab, &format!("ip daddr {} ether saddr set 02:00:00:00:01:02", to.ip()));
    connect(&lab, "n1-p1", to);
    assert!(reports(&lab, "n2", "another MAC address"));
    lab.finish();
}

#[test]
fn a_rule_for_the_other_family_ends_direct_routing() {
    require_programs(&[NFT]);
    let lab = cluster("ruled6", DIRECT);
    wait_for_direct(&lab);
    let rules = "table ip6 own { chain c { type filter hook input priority 0; counter; }; }";
    nft(&lab.namespace("n2").unwrap(), rules);
    eventually("n2 reports it", || reports(&lab, "n2", "table own"));
    lab.finish();
}

#[test]
fn a_firewall_applies_to_a_direct_node_without_its_daemon() {
    require_programs(&[NFT]);
    let mut lab = cluster("unattended", DIRECT);
    wait_for_direct(&lab);
    let (to, from) = (server(&lab, "n2-p1", true), lab.namespace("n1-p1").unwrap());
    let connects = || Connection::open_within(&from, to, Duration::from_secs(1)).is_ok();
    lab.kill("n2").unwrap();
    let node = lab.namespace("n2").unwrap();
    nft(&node, "table ip own { chain c { type filter hook input priority 0; policy drop; }; }");
    eventually("the firewall holds", || !connects());
    nft(&node, "delete table ip own");
    eventually("VXLAN carries the traffic", connects);
    lab.finish();
}

#[test(costly)]
fn turning_the_fast_path_off_works_despite_filters_on_its_devices() {
    require_programs(&[TC]);
    let extra_of_node = ["n1", "n2"].map(|node| (node.to_owned(), REQUIRED.to_owned())).into();
    let mut lab = start(LabConfig {
        nodes: 2,
        extra: RANGES.to_owned(),
        extra_of_node,
        ..LabConfig::new("filtered-off")
    });
    let node = lab.namespace("n1").unwrap();
    for tap in run(&node, "ip -br link").split_whitespace().filter(|it| it.starts_with("weftT")) {
        run(&node, &format!("tc filter add dev {tap} ingress prio 7 u32 match u32 0 0 flowid :1"));
    }
    lab.restart_with("n1", "[fast_path]\nmode = \"off\"\n").unwrap();
    eventually("the pod is connected again", || reaches(&lab, "n1-p1", "n2-p1"));
    lab.finish();
}

#[test]
fn a_forced_bypass_runs_before_the_filters_of_the_underlay() {
    require_programs(&[TC]);
    let extra = format!("{REQUIRED}bypass = \"always\"\n{RANGES}{DIRECT}");
    let lab = start(LabConfig { nodes: 2, extra, ..LabConfig::new("forced-first") });
    wait_for_direct(&lab);
    let to = server(&lab, "n2-p1", true);
    let filter = format!("prio 1 protocol ip u32 match ip dst {} flowid :1", to.ip());
    run(&lab.namespace("n2").unwrap(), &format!("tc filter add dev eth0 ingress {filter}"));
    connect(&lab, "n1-p1", to);
    wait_for_direct(&lab);
    lab.finish();
}

#[test(costly)]
fn a_neighbor_on_another_interface_is_reported() {
    let lab = cluster("two-links", DIRECT);
    wait_for_direct(&lab);
    let (node, peer) = (lab.namespace("n1").unwrap(), "192.168.77.2");
    run(&node, "ip link add eth1 link eth0 up type macvlan");
    run(&node, &format!("ip route add {peer} dev eth1"));
    eventually("n1 reports it", || reports(&lab, "n1", "another interface"));
    lab.finish();
}

#[test(costly)]
fn a_routing_rule_ends_direct_routing_without_an_outage() {
    require_programs(&[NFT]);
    let lab = cluster("ruled", DIRECT);
    wait_for_direct(&lab);
    let mut connection = connect(&lab, "n1-p1", server(&lab, "n2-p1", true));
    run(&lab.namespace("n2").unwrap(), "ip rule add iif lo lookup 100");
    eventually("n1 returns to VXLAN", || {
        connection.again().unwrap();
        status(&lab, "n1").direct_nodes.is_empty()
    });
    assert!(reports(&lab, "n2", "routing rule"));
    lab.finish();
}

#[test]
fn a_connection_to_a_deleted_pod_fails_at_once() {
    let mut lab = cluster("deleted", DIRECT);
    wait_for_direct(&lab);
    let (client, gone) = (lab.namespace("n1-p1").unwrap(), server(&lab, "n2-p2", true));
    lab.remove_pod("n2-p2").unwrap();
    eventually("there is no route to the pod", || {
        tcp(&client, gone).is_err_and(|error| error.kind() == ErrorKind::HostUnreachable)
    });
    lab.finish();
}

#[test(costly)]
fn vxlan_is_used_on_a_network_that_tracks_connections() {
    require_programs(&[NFT]);
    let lab = cluster("stateful", DIRECT);
    wait_for_direct(&lab);
    // This is the part of a tracker that the probes meet. A bridge may have no conntrack.
    filter_wire(&lab, "tcp flags & syn == 0 drop");
    eventually("n1 reports it", || reports(&lab, "n1", "track connections"));
    connect(&lab, "n1-p1", server(&lab, "n2-p1", true));
    lab.finish();
}

#[test(costly)]
fn a_flushed_neighbor_cache_does_not_suspend_direct_routing() {
    let lab = cluster("flushed", DIRECT);
    wait_for_direct(&lab);
    let socket = udp_socket(&lab.namespace("n1-p1").unwrap(), server(&lab, "n2-p1", true)).unwrap();
    let before = lab.dropped("n2", Reason::VxlanNotMember);
    eventually("a packet meets the empty cache", || {
        run(&lab.namespace("n2").unwrap(), "ip neighbor flush dev eth0");
        socket.send(b"x").unwrap();
        lab.dropped("n2", Reason::VxlanNotMember) > before
    });
    let uptime = || lab.admin("n2").unwrap().status().unwrap().uptime_s;
    let flushed_at = uptime();
    eventually("a round of probes has passed", || uptime() > flushed_at + 2);
    wait_for_direct(&lab);
    lab.finish();
}

#[test]
fn ipv4_pods_are_routed_directly_on_an_ipv6_underlay() {
    require_fast_path();
    let (extra, underlay) = (format!("{REQUIRED}{DIRECT}"), Family::V6);
    let lab = TestLab::up(LabConfig {
        nodes: 2,
        ipv6: false,
        underlay,
        extra,
        ..LabConfig::new("mixed")
    });
    wait_for_direct(&lab);
    lab.finish();
}
