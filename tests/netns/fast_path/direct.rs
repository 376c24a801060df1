//! Direct routing between nodes on one subnet.

use std::net::SocketAddr;

use vswitch::verdict::Reason;
use weft::lab::probe::Ping;
use weft::lab::{Family, Lab, LabConfig, UNDERLAY};

use super::{
    RANGES, REQUIRED, SERVICE, allow_only, cluster, connect, reaches, server, start, status,
};
use crate::common::place::{node, pod};
use crate::common::traffic::both_ways;
use crate::common::{NFT, counted, eventually, nft, require_programs, run};

const DIRECT: &str = "[routing]\ndirect = true\n";

fn wait_for_direct(lab: &Lab) {
    for (node, peer) in [("n1", "n2"), ("n2", "n1")] {
        eventually("the direct path is up", || status(lab, node).direct_nodes == [peer]);
    }
}

/// Adds `rule` to the wire, for the frames that `n1` sends.
fn filter_wire(lab: &Lab, rule: &str) {
    require_programs(&[NFT]);
    let chain = format!("chain in {{ type filter hook ingress device n1 priority 0; {rule}; }}");
    nft(&lab.namespace(UNDERLAY).unwrap(), &format!("table netdev wire {{ {chain}; }}"));
}

#[test]
fn pod_traffic_is_not_encapsulated() {
    for underlay in Family::ALL {
        let extra = format!("{REQUIRED}{RANGES}{DIRECT}");
        let lab = start(LabConfig { nodes: 2, underlay, extra, ..LabConfig::new("direct") });
        wait_for_direct(&lab);
        // Tunnel packets with an inner IPv4 or IPv6 packet. Path probes have another EtherType.
        filter_wire(&lab, "udp dport 4789 @th,224,16 { 0x0800, 0x86dd } counter");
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

#[test]
fn vxlan_is_used_while_the_link_drops_pod_addresses() {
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
