//! What Weft cannot repair appears in the status.

use lab::WORLD;

use super::{assert_no_problems, assert_recovers, cluster, http_status, on_node, problems};
use crate::common::service::tcp;
use crate::common::{eventually, wait_for_problem};

#[test(costly)]
fn conflicting_routes_and_rules_are_named() {
    let lab = cluster("overlap", "");
    on_node(&lab, "ip link add storage type bridge; ip link set storage up");
    for (conflict, words, fix, is_ready) in [
        (
            "ip addr add 10.100.5.1/24 dev storage",
            "10.100.5.0/24 on storage",
            "ip addr flush dev storage",
            true,
        ),
        (
            "ip route add default dev storage table 52; ip rule add to 10.0.0.0/8 lookup 52 priority 0",
            "policy routing rule",
            "ip rule del lookup 52",
            true,
        ),
        (
            "ip route add blackhole 10.244.200.0/26",
            "`ip route del 10.244.200.0/26`",
            "ip route del 10.244.200.0/26",
            true,
        ),
        (
            "ip route add 10.8.0.0/24 via 10.244.200.2 dev weft0 onlink",
            "a pod cannot be a next hop",
            "ip route del 10.8.0.0/24 via 10.244.200.2",
            true,
        ),
        (
            "ip route replace 10.244.0.0/16 dev storage",
            "storage",
            "ip route del 10.244.0.0/16",
            false,
        ),
    ] {
        on_node(&lab, conflict);
        eventually(&format!("the status names {words}"), || problems(&lab).contains(words));
        eventually("readiness follows", || (http_status(&lab, "/readyz") == 200) == is_ready);
        on_node(&lab, fix);
        assert_no_problems(&lab);
    }
    assert_recovers(&lab, "the conflicts are gone");
    lab.finish();
}

#[test]
fn clients_of_a_node_port_at_an_address_that_serves_none_are_reported() {
    let lab = cluster("refused", "");
    on_node(&lab, "ip address add 192.168.77.100/32 dev eth0");
    let client = lab.namespace(WORLD).unwrap();
    let connect = |host, port| tcp(&client, ([192, 168, 77, host], port).into());

    for _ in 0..5 {
        connect(1, 30_080).unwrap();
        connect(100, 30_081).unwrap_err();
    }
    assert_no_problems(&lab);

    eventually("the status names the setting", || {
        connect(100, 30_080).unwrap_err();
        problems(&lab).contains("`addresses` under [node_ports]")
    });
    lab.finish();
}

#[test]
fn clients_of_a_host_port_at_such_an_address_are_reported() {
    let mut lab = cluster("refused-host", "");
    on_node(&lab, "ip address add 192.168.77.100/32 dev eth0");
    crate::common::place::add_pod_with_host_port(&mut lab, "n1", "published", (8081, 80));
    let client = lab.namespace(WORLD).unwrap();

    eventually("the status names the setting", || {
        tcp(&client, ([192, 168, 77, 100], 8081).into()).unwrap_err();
        problems(&lab).contains("`addresses` under [node_ports]")
    });
    lab.finish();
}

#[test]
fn mtu_too_small_for_ipv6_is_named_and_fails_readiness() {
    let mut lab = cluster("small-mtu", "");
    lab.set_mtu("n1", 1280).unwrap();
    eventually("the status names the MTU", || problems(&lab).contains("Raise it to at least 1330"));
    eventually("the node is not ready", || http_status(&lab, "/readyz") == 503);
    let error = format!("{:#}", lab.add_pod("n1").unwrap_err());
    assert!(error.contains("IPv6 needs 1280"), "{error}");
    eventually("IPv4 keeps working", || {
        super::broken_paths(&lab).iter().all(|path| path.contains('['))
    });

    lab.set_mtu("n1", 1500).unwrap();
    assert_recovers(&lab, "the MTU is restored");
    assert_no_problems(&lab);
    lab.finish();
}

#[test]
fn an_ipv6_dns_address_hides_no_conflict() {
    let lab = cluster("dns-route", "[dns]\naddresses = ['10.96.0.10', 'fd00:10:96::a']\n");

    on_node(&lab, "ip route add blackhole 10.96.5.0/24");
    wait_for_problem(&lab, "n1", "ip route del 10.96.5.0/24");
    on_node(&lab, "ip route del 10.96.5.0/24");
    assert_no_problems(&lab);
    lab.finish();
}
