//! Tunnel between Weft and a kernel `vxlan` device configured like flannel's: VNI 1, no learning,
//! and an FDB entry, a neighbor entry and an `onlink` route per peer.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;

use crate::common::capture::Part;
use crate::common::foreign::{Foreign, address};
use crate::common::traffic::{End, both_ways};
use crate::common::{IP, capture, require_labs, require_programs};
use crate::common::{TestLab, eventually, run};
use api::ProblemTopic;
use ipnetwork::IpNetwork;
use lab::probe::Ping;
use lab::{Family, LabConfig, Namespace};
use overlay::path::probe::PathState;

/// Bytes of each TCP stream.
const BULK_LEN: u64 = 24_000_000;

/// The device's name, as flannel calls it.
const DEVICE: &str = "flannel.1";

#[test(costly)]
fn kernel_vxlan_over_ipv4_with_offloads() {
    kernel_endpoint(Family::V4, true, Part::Traffic);
}

#[test(costly)]
fn kernel_vxlan_over_ipv4_without_offloads() {
    kernel_endpoint(Family::V4, false, Part::Traffic);
}

#[test(costly)]
fn kernel_vxlan_over_ipv6_with_offloads() {
    kernel_endpoint(Family::V6, true, Part::Traffic);
}

#[test(costly)]
fn kernel_vxlan_over_ipv6_without_offloads() {
    kernel_endpoint(Family::V6, false, Part::Traffic);
}

/// The peer looks like an unresponsive Weft node, so it receives liveness and MTU probes throughout
/// the test. They must not affect it or its pods.
#[test]
fn kernel_vxlan_ignores_probes() {
    require_labs();
    require_programs(&[IP, ("bridge", "iproute2")]);
    let config = LabConfig { nodes: 1, pods_per_node: 1, ..LabConfig::new("probed") };
    let mut lab = TestLab::up(config);
    let machine = lab.add_idle_node().unwrap();
    let foreign = Foreign::join_as(&lab, &machine, "weft/0.0.0");
    set_up_device(&lab, &foreign);
    let kernel_pod = End {
        name: "the kernel's pod".to_owned(),
        namespace: set_up_pod(&lab, &foreign),
        addresses: [true, false].map(|is_v4| address(&foreign.leases, is_v4, 2)).to_vec(),
    };
    let weft_pod = crate::common::place::pod(&lab, "n1-p1");
    let admin = lab.admin("n1").unwrap();
    eventually("probes to the peer go unanswered", || {
        both_ways(&weft_pod, &kernel_pod, BULK_LEN / 32);
        let nodes = admin.nodes().unwrap();
        let found = nodes.iter().find(|node| node.name == machine).unwrap();
        found.path.as_ref().is_some_and(|path| path.state == PathState::Down)
    });
    let counters = admin.counters().unwrap();
    assert!(counters.probes.sent > 20 && counters.probes.replies == 0, "{counters:?}");
    assert!(counters.offenders.is_empty(), "nothing came back: {counters:?}");
    let text = run(&foreign.namespace, &format!("bridge fdb show dev {DEVICE}"));
    assert!(text.lines().all(|line| line.contains("permanent")), "nothing was learnt: {text}");
    both_ways(&weft_pod, &kernel_pod, BULK_LEN / 8);
    foreign.leave();
    lab.assert_conserved();
}

/// A route with a smaller MTU has the same effect as an ICMP "fragmentation needed".
#[test]
fn path_to_a_peer_without_probes_follows_the_kernels_mtu() {
    require_labs();
    require_programs(&[IP, ("bridge", "iproute2")]);
    let mut lab = TestLab::up(LabConfig { nodes: 1, ..LabConfig::new("narrow") });
    let machine = lab.add_idle_node().unwrap();
    let foreign = Foreign::join(&lab, &machine);
    set_up_device(&lab, &foreign);
    let _pod = set_up_pod(&lab, &foreign);
    let ping = |from: &str, len: usize| {
        let small = Ping { count: 1, ..Ping::new(address(&foreign.leases, true, 2)) };
        let full = Ping { payload_len: len - 28, dont_fragment: true, ..small };
        full.run(&lab.namespace(from).unwrap()).unwrap()
    };
    let problem = || {
        let mut problems = lab.admin("n1").unwrap().status().unwrap().problems.into_iter();
        problems.find(|problem| problem.topic == ProblemTopic::Path).map(|problem| problem.text)
    };
    eventually("a full-size packet passes", || ping("n1-p1", 1450).is_ok());

    let node = lab.namespace("n1").unwrap();
    let far = lab.state().node(&machine).unwrap().underlay;
    run(&node, &format!("ip route add {far} dev eth0 mtu 1400"));
    let expected = format!("to node {machine} ({far}) is 1400 bytes");
    eventually(&expected, || problem().is_some_and(|text| text.contains(&expected)));
    eventually("pods receive the reduced MTU", || {
        ping("n1-p1", 1450).error.is_some_and(|error| error.starts_with("too big: mtu 1350"))
    });
    assert!(ping("n1-p1", 1350).is_ok());

    run(&node, &format!("ip route del {far} dev eth0"));
    eventually("the path MTU recovers", || problem().is_none());
    // This pod has no cached path MTU.
    assert!(ping("n1-p2", 1450).is_ok());
    foreign.leave();
    lab.assert_conserved();
}

#[test(costly)]
fn kernel_vxlan_leaves_checksums_and_segmentation_to_weft() {
    capture::require_capture();
    for underlay in Family::ALL {
        for offloads in [true, false] {
            kernel_endpoint(underlay, offloads, Part::Offloads);
        }
    }
}

fn kernel_endpoint(underlay: Family, offloads: bool, part: Part) {
    let programs = [("ip", "iproute2"), ("bridge", "iproute2"), ("ethtool", "ethtool")];
    require_labs();
    require_programs(&programs);
    let config = LabConfig { nodes: 2, pods_per_node: 1, underlay, ..LabConfig::new("vxlan") };
    let mut lab = TestLab::up(config);
    let machine = lab.add_idle_node().unwrap();
    let foreign = Foreign::join(&lab, &machine);
    set_up_device(&lab, &foreign);
    let pod = set_up_pod(&lab, &foreign);
    if !offloads {
        // This also affects the dependent segmentation and scatter-gather offloads.
        run(&foreign.namespace, &format!("ethtool -K {DEVICE} tx off"));
        for (namespace, device) in
            [(&foreign.namespace, "eth0"), (&foreign.namespace, "pod"), (&pod, "eth0")]
        {
            run(namespace, &format!("ethtool -K {device} tx off gro off"));
        }
    }

    let own = |number: u8| [true, false].map(|is_v4| address(&foreign.leases, is_v4, number));
    let kernel_pod =
        End { name: "the kernel's pod".to_owned(), namespace: pod, addresses: own(2).to_vec() };
    let kernel_node = End {
        name: "the kernel's node".to_owned(),
        namespace: foreign.namespace.clone(),
        addresses: own(0).to_vec(),
    };
    for node in ["n1", "n2"] {
        let pod = lab.state().pod(&format!("{node}-p1")).unwrap().1;
        let weft_pod = End {
            name: format!("Weft's pod {}", pod.name),
            namespace: lab.namespace(&pod.name).unwrap(),
            addresses: pod.addresses.clone(),
        };
        match part {
            Part::Traffic => {
                both_ways(&weft_pod, &kernel_pod, BULK_LEN);
                both_ways(&weft_pod, &kernel_node, BULK_LEN / 8);
            }
            Part::Offloads => {
                let undone = capture::left_undone(&lab, node, || {
                    both_ways(&weft_pod, &kernel_pod, BULK_LEN / 32);
                });
                assert_eq!(
                    undone,
                    (offloads, offloads),
                    "checksums and segmentation are left to Weft"
                );
            }
        }
    }
    nodes_reach_each_other(&lab, &foreign, &kernel_pod);

    let admin = lab.admin("n1").unwrap();
    let counters = admin.counters().unwrap();
    assert!(counters.offenders.is_empty(), "no packet was rejected: {counters:?}");
    assert!(!counters.dropped.contains_key("bad_checksum"), "{counters:?}");

    let source = foreign.namespace.clone();
    foreign.leave();
    let weft_pod = lab.state().pod("n1-p1").unwrap().1.addresses[0];
    eventually("a non-member sender is rejected and reported", || {
        let answered = Ping { count: 1, ..Ping::new(weft_pod) }.run(&source).unwrap().received;
        let counters = admin.counters().unwrap();
        let offender = lab.state().node(&machine).unwrap().underlay;
        answered == 0
            && counters.dropped.contains_key("vxlan_not_member")
            && counters.offenders.iter().any(|seen| seen.address == offender)
    });
    lab.assert_conserved();
}

/// Checks node connectivity on the first lease address and the underlay address.
fn nodes_reach_each_other(lab: &TestLab, foreign: &Foreign, kernel_pod: &End) {
    let weft_node = lab.namespace("n1").unwrap();
    for address in &kernel_pod.addresses {
        let report = Ping::new(*address).run(&weft_node).unwrap();
        assert!(report.is_ok(), "Weft's node to {address}: {report:?}");
    }
    let weft_pod = lab.namespace("n1-p1").unwrap();
    let underlay = lab.state().node(&foreign.name).unwrap().underlay;
    let report = Ping::new(underlay).run(&weft_pod).unwrap();
    assert!(report.is_ok(), "Weft's pod to the kernel's node at {underlay}: {report:?}");
    for peer in foreign.peers(lab) {
        for lease in &peer.leases {
            let first = address(&[*lease], lease.is_ipv4(), 1);
            let report = Ping::new(first).run(&kernel_pod.namespace).unwrap();
            assert!(report.is_ok(), "the kernel's pod to {} at {first}: {report:?}", peer.name);
        }
    }
}

/// Creates the device and its per-peer entries.
fn set_up_device(lab: &TestLab, foreign: &Foreign) {
    let Foreign { namespace, vtep_mac, inner_mtu, leases, .. } = foreign;
    let local = lab.state().node(&foreign.name).unwrap().underlay;
    run(
        namespace,
        &format!(
            "ip link add {DEVICE} address {vtep_mac} mtu {inner_mtu} type vxlan id 1 local {local} \
             dev eth0 dstport 4789 nolearning"
        ),
    );
    run(namespace, &format!("ip link set {DEVICE} up"));
    for is_v4 in [true, false] {
        let own = IpNetwork::from(address(leases, is_v4, 0));
        let family = if is_v4 { "" } else { "nodad" };
        run(namespace, &format!("ip address add {own} dev {DEVICE} {family}"));
    }
    for peer in foreign.peers(lab) {
        let (mac, underlay) = (peer.vtep_mac, peer.underlay);
        run(namespace, &format!("bridge fdb append {mac} dev {DEVICE} dst {underlay}"));
        for lease in &peer.leases {
            let far = lease.network();
            run(
                namespace,
                &format!("ip neighbor replace {far} lladdr {mac} dev {DEVICE} nud permanent"),
            );
            run(namespace, &format!("ip route replace {lease} via {far} dev {DEVICE} onlink"));
        }
    }
}

/// Creates a pod on a bridge that has the lease's first address, like the `bridge` CNI plugin.
fn set_up_pod(lab: &TestLab, foreign: &Foreign) -> Namespace {
    let Foreign { namespace, inner_mtu, leases, .. } = foreign;
    for path in ["/proc/sys/net/ipv4/ip_forward", "/proc/sys/net/ipv6/conf/all/forwarding"] {
        namespace.run(|| fs::write(path, "1")).unwrap().unwrap();
    }
    run(namespace, &format!("ip link add cni0 mtu {inner_mtu} type bridge"));
    run(namespace, "ip link set cni0 up");
    let pod = foreign.add_pod(lab, "pod");
    run(namespace, "ip link set pod master cni0");
    for lease in leases {
        let len = lease.prefix();
        let [gateway, own] = [1, 2].map(|number| address(leases, lease.is_ipv4(), number));
        let nodad = if lease.is_ipv4() { "" } else { "nodad" };
        run(namespace, &format!("ip address add {gateway}/{len} dev cni0 {nodad}"));
        run(&pod, &format!("ip address add {own}/{len} dev eth0 {nodad}"));
        run(&pod, &format!("ip route add default via {gateway}"));
    }
    pod
}
