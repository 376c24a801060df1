//! After ADD, a pod's interface belongs to the pod.

use cni::link::Netlink;

use super::{assert_no_problems, cluster};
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
    for signal in [weft::lab::Lab::stop, weft::lab::Lab::kill] {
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
