//! After ADD, a pod's interface belongs to the pod.

use cni::link::Netlink;

use super::{assert_no_problems, assert_recovers, cluster, problems, resolves};
use crate::common::place::pod;
use crate::common::service::{address, tcp};
use crate::common::{TestLab, eventually, run};

fn in_pod(lab: &TestLab, name: &str, commands: &str) -> String {
    commands.split("; ").map(|command| run(&lab.namespace(name).unwrap(), command)).collect()
}

#[test]
fn restart_keeps_what_a_pod_changed() {
    let mut lab = cluster("pod-owned", "");
    let (renamed, stripped, legacy) =
        ("n1-p1", lab.add_pod("n1").unwrap(), lab.add_pod("n1").unwrap());
    let gateway = address(&crate::common::place::gateways(&lab, "n1"), true);
    // KubeVirt renames the interface, gVisor removes its addresses, and release 0.1.0 set no alias.
    in_pod(&lab, renamed, "ip link set eth0 down; ip link set eth0 name eth0-nic mtu 1300 up");
    in_pod(&lab, renamed, &format!("ip route add default via {gateway} dev eth0-nic onlink"));
    in_pod(&lab, &stripped, "ip addr flush dev eth0; ip link set eth0 address 02:00:00:00:00:42");
    in_pod(&lab, &legacy, "ip link set eth0 mtu 1400 alias x; ip route del default");
    let state = |lab: &TestLab| {
        [renamed, &stripped, &legacy].map(|name| {
            let mut netlink = Netlink::open_in(lab.namespace(name).unwrap().path()).unwrap();
            (netlink.links().unwrap(), netlink.addresses(None).unwrap(), netlink.routes().unwrap())
        })
    };
    let before = state(&lab);
    let target = (address(&pod(&lab, renamed).addresses, true), super::PORT).into();
    for signal in [lab::Lab::stop, lab::Lab::kill] {
        signal(&mut lab, "n1").unwrap();
        lab.start("n1").unwrap();
        let client = lab.namespace("n2-p1").unwrap();
        eventually("the renamed interface carries traffic", || tcp(&client, target).is_ok());
        assert_no_problems(&lab);
        eventually("the interfaces are as the pods left them", || state(&lab) == before);
    }

    // An MTU change while the daemon is down reaches only the pods that kept the assigned MTU.
    lab.stop("n1").unwrap();
    lab.set_mtu("n1", 1440).unwrap();
    lab.start("n1").unwrap();
    eventually("the assigned MTU follows", || {
        in_pod(&lab, &stripped, "ip link").contains("mtu 1390")
    });
    assert!(in_pod(&lab, renamed, "ip link").contains("mtu 1300"));
    lab.finish();
}

#[test]
fn an_interface_that_was_down_gets_its_addresses_and_routes_back() {
    let lab = cluster("pod-down", "");
    let state = || in_pod(&lab, "n1-p1", "ip route show default; ip -6 route show default");
    let before = state();

    in_pod(&lab, "n1-p1", "ip link set eth0 down");
    eventually("the pod is named", || problems(&lab).contains("pod lab/n1-p1 is down"));
    in_pod(&lab, "n1-p1", "ip link set eth0 up");
    eventually("the routes are back", || state() == before);
    assert_recovers(&lab, "a long interruption");
    assert_no_problems(&lab);

    in_pod(&lab, "n1-p1", "ip link set eth0 down; ip link set eth0 mtu 1400 up");
    eventually("the routes are back again", || state() == before);
    assert!(in_pod(&lab, "n1-p1", "ip link show eth0").contains("mtu 1400"));
    lab.finish();
}

#[test]
fn a_pod_that_deletes_its_routes_does_not_get_them_back() {
    let mut lab = cluster("pod-unrouted", "");
    in_pod(&lab, "n1-p1", "ip route flush dev eth0; ip -6 route flush dev eth0");

    // A new daemon looks at every interface before it is ready.
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    assert_eq!(in_pod(&lab, "n1-p1", "ip route show default; ip -6 route show default"), "");
    lab.finish();
}

#[test]
fn the_cluster_stays_reachable_when_the_default_route_moves() {
    let lab = cluster("default-moved", "");
    let second = "ip link add net1 up type veth peer name net2; ip link set net2 up; \
                  ip address add 192.0.2.2/24 dev net1; ip route replace default via 192.0.2.1; \
                  ip -6 route replace default dev net1";
    in_pod(&lab, "n1-p1", second);
    let client = lab.namespace("n1-p1").unwrap();
    let pods = pod(&lab, "n2-p1").addresses.into_iter().map(|ip| (ip, super::PORT).into());
    for to in pods.chain(["10.96.0.80:80", "[fd00:10:96::80]:80"].map(|to| to.parse().unwrap())) {
        assert_eq!(tcp(&client, to).unwrap().server, "n2-p1");
    }
    eventually("DNS answers", || resolves(&client));
    lab.check_pod("n1-p1").unwrap();
    lab.finish();
}

#[test]
fn the_switch_follows_a_changed_mac_address() {
    let mut lab = cluster("mac-changed", "");
    let client = lab.namespace("n1-p1").unwrap();
    let works = || tcp(&client, "10.96.0.80:80".parse().unwrap()).is_ok();
    in_pod(&lab, "n1-p1", "ip link set eth0 address c2:00:00:00:00:77");
    eventually("the pod has a network", works);
    assert_eq!(lab.admin("n1").unwrap().pods().unwrap()[0].mac.to_string(), "c2:00:00:00:00:77");
    lab.check_pod("n1-p1").unwrap();
    lab.kill("n1").unwrap();
    lab.start("n1").unwrap();
    eventually("the pod has a network after a restart", works);
    lab.finish();
}

/// The pod is set up as by KubeVirt's bridge binding, and a veth device plays the guest.
#[test]
fn a_bridged_guest_may_have_its_own_mac_address() {
    let lab = cluster("mac-guest", "");
    let own = address(&pod(&lab, "n1-p1").addresses, true);
    let gateway = address(&crate::common::place::gateways(&lab, "n1"), true);
    let guest = format!(
        "ip address flush dev eth0; ip link add k6t up type bridge; ip link set eth0 master k6t; \
         ip link set k6t address 02:aa:00:00:00:01 arp off; ip link set eth0 address 02:aa:00:00:00:02; \
         ip link add tap0 mtu 1450 master k6t up type veth peer name guest mtu 1450 address 02:bb:00:00:00:01; \
         ip link set guest up; ip address add {own}/32 dev guest; \
         ip route replace default via {gateway} dev guest onlink"
    );
    in_pod(&lab, "n1-p1", &guest);

    let client = lab.namespace("n1-p1").unwrap();
    eventually("the guest has a network", || tcp(&client, ([10, 96, 0, 80], 80).into()).is_ok());
    let remote = lab.namespace("n2-p1").unwrap();
    assert_eq!(tcp(&remote, (own, super::PORT).into()).unwrap().server, "n1-p1");
    lab.finish();
}
