//! An underlay inside a VPN, selected by `address = "auto"`.

use std::net::UdpSocket;
use std::process::Child;

use api::ProblemTopic;
use lab::{Lab, LabConfig, UNDERLAY};
use overlay::path::probe::PathState;
use rustix::process::{Pid, Signal, kill_process};
use vswitch::verdict::Reason;

use super::{config, on, pings, reports, state_dir, wait_for_traffic};
use crate::common::{
    IP, NFT, SOCAT, TestLab, daemon, eventually, find, require_fast_path, require_labs,
    require_programs, run,
};

/// One end of a VPN between n1 and n2. Dropping it removes the device `vpn0`.
struct Vpn(Child);

impl Vpn {
    fn start(lab: &Lab, number: u8) -> Self {
        let node = format!("n{number}");
        let mut socat = lab.command(&node, &find("socat").unwrap().to_string_lossy()).unwrap();
        socat.arg(format!("UDP-DATAGRAM:192.168.77.{}:5555,bind=:5555", 3 - number));
        let vpn = Self(socat.arg("TUN,tun-name=vpn0,iff-no-pi").spawn().unwrap());
        let namespace = lab.namespace(&node).unwrap();
        eventually("vpn0 exists", || run(&namespace, "ip link").contains("vpn0"));
        let address = format!("ip address add 100.64.0.{number}/24 dev vpn0");
        on(lab, &node, &["ip link set vpn0 mtu 1400 up", &address]);
        vpn
    }
}

impl Drop for Vpn {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Starts a daemon whose seed is n1's VPN address.
fn start(lab: &Lab, node: &str, selector: &str) -> Child {
    daemon::start(lab, node, &[], |text| {
        let line = |line: &str| match line.split_once(" = ") {
            Some(("seeds", _)) => "seeds = [\"100.64.0.1\"]\n".to_owned(),
            Some(("address", _)) => format!("address = \"{selector}\"\n"),
            _ => format!("{line}\n"),
        };
        text.lines().map(line).collect()
    })
}

/// Moves a lab into a VPN, and counts the VXLAN and pod packets that leave outside of it.
fn cluster(name: &str) -> (TestLab, [Vpn; 2], [Child; 2]) {
    cluster_with(name, "")
}

fn cluster_with(name: &str, extra: &str) -> (TestLab, [Vpn; 2], [Child; 2]) {
    require_labs();
    require_programs(&[IP, NFT, SOCAT]);
    let mut lab = TestLab::up(LabConfig { extra: extra.to_owned(), ..config(name, 2) });
    let vpns = [1, 2].map(|number| Vpn::start(&lab, number));
    // A stopped node's kernel answers probes over the old underlay until its peer has stopped too.
    for node in ["n1", "n2"] {
        lab.stop(node).unwrap();
    }
    for node in ["n1", "n2"] {
        std::fs::remove_file(state_dir(&lab, node).join("underlay.json")).unwrap();
        let rules = [
            "nft add table ip watch",
            "nft add counter ip watch bare",
            "nft add chain ip watch out { type filter hook postrouting priority 0 ; }",
            "nft add rule ip watch out oifname eth0 udp dport 4789 counter name bare",
            "nft add rule ip watch out oifname eth0 udp dport 9 counter name bare",
            "nft add rule ip watch out oifname eth0 ip daddr 10.244.0.0/16 counter name bare",
        ];
        on(&lab, node, &rules);
    }
    let daemons = ["n1", "n2"].map(|node| start(&lab, node, "auto"));
    // The fast path's old routes may carry traffic before the nodes have met.
    for node in ["n1", "n2"] {
        eventually("the path through the VPN is up", || {
            let members = lab.admin(node).unwrap().nodes().unwrap_or_default();
            members.iter().any(|it| it.path.as_ref().is_some_and(|it| it.state == PathState::Up))
        });
    }
    wait_for_traffic(&lab);
    (lab, vpns, daemons)
}

#[track_caller]
fn assert_no_leak(lab: &Lab) {
    for node in ["n1", "n2"] {
        let counter = run(&lab.namespace(node).unwrap(), "nft list counter ip watch bare");
        assert!(counter.contains("packets 0 "), "{node}: {counter}");
    }
}

/// Sends pod traffic in both directions until n1 has declared n2 dead.
#[track_caller]
fn send_into_outage(lab: &Lab) {
    eventually("n1 notices the outage", || {
        assert!(!pings(lab, "n1-p1", "n2-p1") && !pings(lab, "n2-p1", "n1-p1"));
        lab.admin("n1").unwrap().status().unwrap().nodes_alive == 1
    });
}

#[test(costly)]
fn a_node_waits_for_its_vpn_also_across_a_restart() {
    let (lab, [_first, second], [n1, n2]) = cluster("vpn");
    drop(second);
    send_into_outage(&lab);
    eventually("n2 names vpn0", || reports(&lab, "n2", ProblemTopic::Underlay, "vpn0"));
    let second = Vpn::start(&lab, 2);
    wait_for_traffic(&lab);

    daemon::stop(n2);
    drop(second);
    let n2 = start(&lab, "n2", "auto");
    eventually("n2 names vpn0", || reports(&lab, "n2", ProblemTopic::Underlay, "vpn0"));
    let status = lab.admin("n2").unwrap().status().unwrap();
    assert_eq!((status.underlay, status.ready), (None, false));
    let _second = Vpn::start(&lab, 2);
    wait_for_traffic(&lab);
    assert_no_leak(&lab);
    [n1, n2].into_iter().for_each(daemon::stop);
}

#[test]
fn packets_do_not_follow_the_default_route_when_vpn_routes_vanish() {
    let (lab, vpns, daemons) = cluster("vpn-route");
    // socat exits if it writes to a device that is down.
    let socat = Pid::from_child(&vpns[1].0);
    kill_process(socat, Signal::STOP).unwrap();
    on(&lab, "n1", &["ip route del 100.64.0.0/24"]);
    on(&lab, "n2", &["ip link set vpn0 down"]);
    send_into_outage(&lab);

    // Without a tunnel, the switch leaves the packets for n2 itself to the host.
    let pod = lab.namespace("n1-p1").unwrap();
    let socket = pod.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    eventually("the host drops them", || {
        socket.send_to(b"a", "100.64.0.2:9").unwrap();
        let chain = run(&lab.namespace("n1").unwrap(), "nft list chain inet weft tunnel_forward");
        chain.lines().any(|rule| rule.contains("100.64.0.2") && !rule.contains("packets 0 "))
    });

    on(&lab, "n1", &["ip route add 100.64.0.0/24 dev vpn0"]);
    on(&lab, "n2", &["ip link set vpn0 up"]);
    kill_process(socat, Signal::CONT).unwrap();
    wait_for_traffic(&lab);
    assert_no_leak(&lab);
    daemons.into_iter().for_each(daemon::stop);
}

#[test(costly)]
fn a_node_follows_renumbering_and_moves_only_on_request() {
    let (lab, _vpns, [n1, n2]) = cluster("vpn-move");
    let underlay = || lab.admin("n2").unwrap().status().ok().and_then(|status| status.underlay);
    let table = || run(&lab.namespace("n2").unwrap(), "nft list table inet weft");
    eventually("the guard is loaded", || table().contains("tunnel_forward"));
    // Without the address, n2 is a router for the packets that n1 still sends to it.
    on(&lab, "n2", &["ip address flush dev vpn0"]);
    assert!(!pings(&lab, "n1-p1", "n2-p1"));
    on(&lab, "n2", &["ip address add 100.64.0.9/24 dev vpn0"]);
    eventually("n2 uses the new address", || underlay() == Some([100, 64, 0, 9].into()));
    wait_for_traffic(&lab);
    assert_no_leak(&lab);

    daemon::stop(n2);
    let n2 = start(&lab, "n2", "eth0");
    eventually("n2 uses eth0", || underlay() == Some([192, 168, 77, 2].into()));
    [n1, n2].into_iter().for_each(daemon::stop);
}

/// Asserts that n2 takes a tunnel packet from n1's address only through the VPN.
#[track_caller]
fn assert_bare_packets_are_ignored(lab: &TestLab) {
    // n2 counts each packet that it takes, because the VNI is wrong.
    let send = |from: &str| {
        let socket = lab.namespace(from).unwrap().run(|| UdpSocket::bind("100.64.0.1:0")).unwrap();
        let frame = [&[2; 12][..], &[8, 0], &[0; 46]].concat();
        let packet = [&[8, 0, 0, 0, 0, 0, 99, 0][..], &frame].concat();
        socket.unwrap().send_to(&packet, "100.64.0.2:4789").unwrap();
    };
    on(lab, "n2", &["sysctl -qw net.ipv4.conf.all.rp_filter=2"]);
    on(
        lab,
        UNDERLAY,
        &["ip address add 100.64.0.1/32 dev lo", "ip route add 100.64.0.2 via 192.168.77.2"],
    );
    (0..10).for_each(|_| send(UNDERLAY));
    send("n1");
    eventually("n2 gets the VPN's packet", || lab.dropped("n2", Reason::VxlanVni) > 0);
    assert_eq!(lab.dropped("n2", Reason::VxlanVni), 1);
}

#[test]
fn tunnel_packets_from_outside_the_vpn_are_ignored() {
    require_programs(&[("sysctl", "procps")]);
    let (lab, _vpns, daemons) = cluster("vpn-bare");
    assert_bare_packets_are_ignored(&lab);
    daemons.into_iter().for_each(daemon::stop);
}

#[test]
fn the_fast_path_stays_inside_the_vpn_also_without_its_daemon() {
    require_fast_path();
    require_programs(&[("sysctl", "procps")]);
    let (lab, _vpns, [mut n1, n2]) = cluster_with("vpn-fast", "[fast_path]\nmode = \"required\"\n");
    eventually("the guard is loaded", || {
        run(&lab.namespace("n2").unwrap(), "nft list table inet weft").contains("tunnel_input")
    });
    assert_bare_packets_are_ignored(&lab);
    n1.kill().and_then(|()| n1.wait()).unwrap();
    wait_for_traffic(&lab);
    on(&lab, "n1", &["ip route del 100.64.0.0/24"]);
    assert!(!pings(&lab, "n1-p1", "n2-p1"));
    assert_no_leak(&lab);
    daemon::stop(n2);
}
