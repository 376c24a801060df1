//! Weft beside the routes and routing tables of other programs.

use lab::UNDERLAY;

use super::{assert_no_problems, assert_recovers, cluster, on_node};
use crate::common::service::udp_socket;
use crate::common::{SYSCTL, eventually, nft, require_programs, run, wait_for_problem};

#[test]
fn the_table_of_a_vpn_takes_no_part_of_the_ranges() {
    let lab = cluster("vpn-table", "");
    let rules = || on_node(&lab, "ip rule; ip -6 rule");
    let before = rules();

    on_node(&lab, "ip link add vpn type bridge; ip link set vpn up");
    for taken in ["10.0.0.0/8", "10.96.0.64/26", "240.0.0.0/4", "fd00:10::/32"] {
        on_node(&lab, &format!("ip route add {taken} dev vpn table 52"));
    }
    on_node(&lab, "ip rule add priority 5270 lookup 52; ip -6 rule add priority 5270 lookup 52");
    eventually("Weft has its rules in both families", || {
        ["to 10.244.0.0/16", "to fd00:10:244::/56"].iter().all(|range| rules().contains(range))
    });
    assert_recovers(&lab, "the VPN has started");
    assert_no_problems(&lab);
    assert!(on_node(&lab, "ip route get 10.1.2.3").contains("dev vpn"), "the VPN keeps the rest");

    on_node(&lab, "ip rule del priority 5270; ip -6 rule del priority 5270");
    eventually("Weft removes its rules", || rules() == before);
    lab.finish();
}

#[test]
fn a_conflict_is_found_among_more_changes_than_the_kernel_reports() {
    let lab = cluster("many-routes", "");
    let route = |number: u32| {
        format!("route add 20.{}.{}.0/24 via 192.168.77.254\n", number / 256, number % 256)
    };
    let batch = String::from_iter((0..10_000).map(route)) + "route add blackhole 10.96.5.0/24\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, batch).unwrap();

    on_node(&lab, &format!("ip -batch {}", file.path().display()));
    wait_for_problem(&lab, "n1", "ip route del 10.96.5.0/24");

    on_node(&lab, "ip route del 10.96.5.0/24");
    assert_no_problems(&lab);
    lab.finish();
}

#[test]
fn a_router_does_not_get_an_unused_address_of_a_pool_back() {
    require_programs(&[SYSCTL]);
    let lab = cluster("pool-loop", "[pools.routed]\naddresses = ['198.51.100.0/29']\n");
    let [node, router] = ["n1", UNDERLAY].map(|place| lab.namespace(place).unwrap());
    run(&router, "ip route add 198.51.100.0/28 via 192.168.77.1");
    on_node(&lab, "sysctl -w net.ipv4.ip_forward=1");

    let chain =
        "type filter hook postrouting priority 0; ip daddr 198.51.100.0/28 add @sent { ip daddr };";
    let set = "set sent { type ipv4_addr; flags dynamic; }";
    nft(&node, &format!("table ip watch {{ {set}; chain out {{ {chain} }}; }}"));

    let send = |host: u8| {
        let socket = udp_socket(&router, ([198, 51, 100, host], 9).into()).unwrap();
        socket.send(b"scan").unwrap();
    };
    let returned = || on_node(&lab, "nft list set ip watch sent");
    eventually("the host returns an address beside the pool", || {
        send(5);
        send(9);
        returned().contains("198.51.100.9")
    });
    assert!(!returned().contains("198.51.100.5"));
    lab.finish();
}
