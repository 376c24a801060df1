//! Switch ports on veth pairs: a machine with the kernel's stack and all offloads, and pods whose
//! pair the plugin creates.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use crate::common::container::{Container, text};
use crate::common::place::{node, pod};
use crate::common::traffic::{End, both_ways};
use crate::common::{IP, NFT, TestLab, eventually, require_labs, require_programs, run};
use api::PodStatus;
use cni::link::{Netlink, PodInterface, Sysctl, configure_pod, set_sysctl};
use cni::netns::Netns;
use lab::probe::Ping;
use lab::{LabConfig, Namespace};
use serde_json::{Value, json};
use vswitch::mac::Mac;

const NODE: &str = "n1";
/// The node's end.
const DEVICE: &str = "veth-vm";
/// The address of the machine's end.
const MAC: Mac = Mac([0x52, 0x54, 0, 0xab, 0xcd, 0xef]);
/// Bytes of each TCP stream.
const STREAM_LEN: u64 = 20_000_000;

#[test(costly)]
fn machine_on_veth_works_like_a_pod() {
    require_labs();
    let config = LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new("veth") };
    let mut lab = TestLab::up(config);
    let machine = Namespace::create(lab.dir().join("ns").join("machine")).unwrap();
    let of_node = lab.namespace(NODE).unwrap();
    let mut netlink = Netlink::open_in(of_node.path()).unwrap();
    let inside = Netns::open(machine.path()).unwrap();
    netlink.create_veth(DEVICE, "eth0", Some(&inside)).unwrap();
    let index = netlink.link(DEVICE).unwrap().index;
    netlink.set_up(index).unwrap();

    let port = add_port(&lab);
    assert_eq!((port.mac, port.ifname.as_str(), &port.netns), (MAC, DEVICE, &None));
    // Configure the machine manually from the response.
    let interface = PodInterface {
        mac: MAC.0,
        mtu: port.mtu.into(),
        addresses: port.addresses.clone(),
        gateways: port.gateways.clone(),
        ..PodInterface::default()
    };
    configure_pod(machine.path(), "eth0", &interface).unwrap();
    let machine =
        End { name: "the machine".to_owned(), namespace: machine, addresses: port.addresses };
    for other in ["n1-p1", "n2-p1"] {
        both_ways(&machine, &pod(&lab, other), STREAM_LEN);
    }
    for other in [NODE, "n2"] {
        both_ways(&machine, &node(&lab, other), STREAM_LEN / 8);
    }

    lab.kill(NODE).unwrap();
    lab.start(NODE).unwrap();
    let far = pod(&lab, "n2-p1");
    eventually("the port is restored after a restart", || reaches(&machine, &far));
    lab.assert_conserved();

    let removed = weft(&lab, &["port", "remove", DEVICE]);
    assert!(removed.status.success(), "{}", String::from_utf8_lossy(&removed.stderr));
    assert!(!reaches(&machine, &far));
    let ports = lab.admin(NODE).unwrap().pods().unwrap();
    assert!(ports.iter().all(|port| port.ifname != DEVICE), "{ports:?}");
    // Weft does not own the device and leaves it in place.
    assert_eq!(netlink.link(DEVICE).unwrap().index, index);
    lab.finish();
}

/// A virtual machine with a stock image configures itself by DHCP.
#[test]
fn machine_gets_its_address_by_dhcp() {
    let programs = [("busybox", "busybox-static"), ("ip", "iproute2")];
    require_labs();
    require_programs(&programs);
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new("dhcp") });
    let machine = Namespace::create(lab.dir().join("ns").join("machine")).unwrap();
    let mut netlink = Netlink::open_in(lab.namespace(NODE).unwrap().path()).unwrap();
    let inside = Netns::open(machine.path()).unwrap();
    netlink.create_veth(DEVICE, "eth0", Some(&inside)).unwrap();
    let index = netlink.link(DEVICE).unwrap().index;
    netlink.set_up(index).unwrap();
    // Use the kernel defaults, regardless of the host's settings.
    for ifname in ["all", DEVICE] {
        let unfilter = || set_sysctl(Sysctl::Ipv4 { ifname, key: "rp_filter" }, "0");
        lab.namespace(NODE).unwrap().run(unfilter).unwrap().unwrap();
    }
    run(&machine, &format!("ip link set eth0 address {MAC} up"));
    let port = add_port(&lab);

    // The lease, as the DHCP client passes it to its script.
    let script = lab.dir().join("dhcp-script");
    let text = "#!/bin/sh\n\
        [ \"$1\" = bound ] || exit 0\n\
        set -e\n\
        ip link set eth0 mtu \"$mtu\"\n\
        ip address add \"$ip/$mask\" dev eth0\n\
        set -- $staticroutes\n\
        ip route add \"$1\" dev eth0\n\
        ip route add \"$3\" via \"$4\"\n";
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let client = format!("busybox udhcpc -i eth0 -n -q -f -t 10 -T 1 -s {}", script.display());
    run(&machine, &client);
    let v4 = port.addresses.iter().copied().filter(IpAddr::is_ipv4).collect::<Vec<_>>();
    let shown = run(&machine, "ip -4 address show dev eth0");
    assert!(shown.contains(&format!("inet {}/32 ", v4[0])), "{shown}");
    assert!(shown.contains(&format!("mtu {} ", port.mtu)), "{shown}");
    let machine = End { name: "the machine".to_owned(), namespace: machine, addresses: v4 };
    for other in ["n1-p1", "n2-p1"] {
        let mut other = pod(&lab, other);
        other.addresses.retain(IpAddr::is_ipv4);
        assert!(reaches(&machine, &other) && reaches(&other, &machine), "{}", other.name);
    }
    assert_switch_cannot_be_bypassed(&lab, &machine, DEVICE);
    lab.finish();
}

#[test]
fn veth_pod_works_like_other_pods() {
    require_labs();
    require_programs(&[IP, ("tc", "iproute2"), NFT]);
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new("pair") });
    let paired = Container::new(&lab, NODE, "paired");
    paired.require_veth();
    let result = add_with(&paired, "veth").unwrap();
    let end = paired.end(&result);
    for other in [pod(&lab, "n1-p1"), pod(&lab, "n2-p1"), node(&lab, NODE)] {
        both_ways(&end, &other, STREAM_LEN / 8);
    }

    let host_end = result["interfaces"][1]["name"].as_str().unwrap();
    let tap = host_end.replace("weftV", "weftT");
    for (harm, told) in [
        (format!("ip link set {host_end} down"), format!("{host_end}: expected up, found down")),
        (format!("tc qdisc del dev {tap} ingress"), format!("{tap}: expected an ingress filter")),
    ] {
        paired.check(&result).unwrap();
        run(&paired.on, &harm);
        // CHECK fails until the daemon has repaired the pair.
        eventually("the pair is repaired", || {
            let names_it = |error: &Value| assert!(text(error).contains(&told), "{error}");
            paired.check(&result).inspect_err(names_it).is_ok()
        });
        eventually("traffic flows again", || reaches(&end, &pod(&lab, "n2-p1")));
        assert_eq!(add_with(&paired, "veth").unwrap(), result);
    }
    run(&paired.namespace, "ip link del eth0");
    eventually("the pair is recreated", || paired.check(&result).is_ok());
    assert_switch_cannot_be_bypassed(&lab, &end, host_end);
    let rules = run(&paired.on, "nft list chain inet weft untracked_in");
    let rule = rules.lines().find(|rule| rule.contains("weftV")).unwrap();
    assert!(!rule.contains("packets 0 "), "broadcasts end before `rp_filter` is asked: {rule}");
    lab.finish();
}

#[test]
fn veth_pair_is_cleaned_up() {
    require_labs();
    let mut lab = TestLab::up(LabConfig { nodes: 1, pods_per_node: 0, ..LabConfig::new("pairs") });
    let paired = Container::new(&lab, NODE, "paired");
    let before = paired.interfaces_of_node();
    paired.require_veth();
    let error = add_with(&paired, "wire").unwrap_err();
    assert!(text(&error).contains("`device` is \"wire\""), "{error}");

    for (device, on_node) in [("veth", 3), ("tap", 0), ("veth", 3)] {
        paired.check(&add_with(&paired, device).unwrap()).unwrap();
        assert_eq!(paired.interfaces_of_node().len(), before.len() + on_node, "{device}");
    }
    paired.del();
    assert!(!paired.has_interface("eth0"));
    assert_eq!(paired.interfaces_of_node(), before, "after DEL");

    add_with(&paired.clone().with_interface("lo"), "veth").unwrap_err();
    assert_eq!(paired.interfaces_of_node(), before, "after an ADD that failed");

    add_with(&paired, "veth").unwrap();
    lab.kill(NODE).unwrap();
    paired.remove();
    lab.start(NODE).unwrap();
    assert_eq!(paired.interfaces_of_node(), before, "after removal while the daemon was down");
    lab.finish();
}

fn add_with(container: &Container, device: &str) -> Result<Value, Value> {
    let mut config = container.config();
    config["device"] = json!(device);
    container.call("ADD", &config)
}

/// Asserts that spoofed frames sent to the host end or to broadcast do not reach the node.
#[track_caller]
fn assert_switch_cannot_be_bypassed(lab: &TestLab, sender: &End, host_end: &str) {
    const FORGED: &str = "192.168.77.2";
    let on = lab.namespace(NODE).unwrap();
    let listener = on.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))).unwrap().unwrap();
    listener.set_nonblocking(true).unwrap();
    let target = ("192.168.77.1", listener.local_addr().unwrap().port());
    let send = |source: &str, mac: &str| {
        run(&sender.namespace, &format!("ip neighbor replace {} lladdr {mac} dev eth0", target.0));
        let send = || UdpSocket::bind((source, 0))?.send_to(mac.as_bytes(), target);
        sender.namespace.run(send).unwrap().unwrap();
    };
    run(&sender.namespace, &format!("ip address add {FORGED}/24 dev eth0"));
    let own = Netlink::open_in(on.path()).unwrap().link(host_end).unwrap().mac.unwrap();
    send(FORGED, &Mac(own).to_string());
    send(FORGED, "ff:ff:ff:ff:ff:ff");
    // The legitimate datagram takes the longer path, so it arrives first only if the others are
    // dropped.
    send(&sender.addresses[0].to_string(), &Mac::ROUTER.to_string());
    let mut first = [0; 17];
    eventually("a datagram arrives", || listener.recv(&mut first).is_ok());
    assert_eq!(String::from_utf8_lossy(&first), Mac::ROUTER.to_string());
}

fn reaches(from: &End, to: &End) -> bool {
    to.addresses.iter().all(|address| {
        let ping = Ping { count: 1, ..Ping::new(*address) };
        ping.run(&from.namespace).is_ok_and(|report| report.is_ok())
    })
}

fn add_port(lab: &TestLab) -> PodStatus {
    let output = weft(lab, &["port", "add", DEVICE, &MAC.to_string(), "-o", "json"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn weft(lab: &TestLab, arguments: &[&str]) -> Output {
    let socket = lab.admin(NODE).unwrap().socket().to_owned();
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command.args(arguments).arg("--socket").arg(socket).output().unwrap()
}
