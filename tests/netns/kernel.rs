//! Reporting of kernel capabilities and kernel drops.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::common::place::{pod, same_family};
use crate::common::traffic::End;
use crate::common::{NFT, TestLab, eventually, require_labs, require_programs};
use api::capability::{Capability, CapabilityName, CapabilityScope};
use api::{CountersReport, KernelDropped, Status};
use cni::link::Netlink;
use cni::netns::Netns;
use kernel::host::big_tcp::{self, NotTaken, Probed};
use lab::LabConfig;
use lab::probe::Ping;
use rustix::process::Signal;
use rustix::thread::{CapabilitySet, CapabilitySets};
use vswitch::offload::LongFrames;

#[test]
fn disabled_capabilities_report_a_reason() {
    require_labs();
    let lab = TestLab::up(LabConfig { nodes: 1, ..LabConfig::new("capable") });
    let found = status(&lab, "n1").capabilities;
    let names = |at, port: Option<&str>| -> Vec<CapabilityName> {
        let of = found.iter().filter(|found| found.at == at && found.port.as_deref() == port);
        of.map(|found| found.name).collect()
    };
    use CapabilityName as Name;
    let tunnel =
        [Name::UdpGro, Name::UdpGso, Name::UdpGso128, Name::ReceiveBuffer, Name::SendBuffer];
    let tap = [Name::TapChecksum, Name::TapTso, Name::TapUso, Name::GsoWrite];
    assert_eq!(names(CapabilityScope::Tunnel, None), tunnel);
    assert_eq!(names(CapabilityScope::Host, None), tap);
    let pods = lab.admin("n1").unwrap().pods().unwrap();
    assert_eq!(pods.len(), 2);
    let port = [&tap[..], &[Name::BigTcpV4, Name::BigTcpV6]].concat();
    for pod in pods {
        assert_eq!(names(CapabilityScope::Port, Some(&pod.title())), port);
    }
    for Capability { name, on, reason, remedy, next_try_s, .. } in &found {
        assert_eq!((reason.is_none(), remedy.is_none()), (*on, *on), "{name}");
        assert!(!on || next_try_s.is_none(), "{name}");
        let is_memory = matches!(name, Name::ReceiveBuffer | Name::SendBuffer);
        assert!(*on || !is_memory || next_try_s.is_some_and(|s| s <= 60), "{name}: {next_try_s:?}");
    }
    lab.finish();
}

/// Linux 6.6 and later accept BIG TCP over IPv4. The IPv6 result varies but must be conclusive.
#[test]
fn big_tcp_probe_is_fast_and_cleans_up() {
    require_labs();
    let here = Netns::current().unwrap().identity().unwrap();
    let mut fastest = Duration::MAX;
    for _ in 0..3 {
        let began = Instant::now();
        let Probed { tcp4, tcp6 } = big_tcp::probe();
        fastest = fastest.min(began.elapsed());
        if kernel() >= (6, 6) {
            assert_eq!(tcp4, Ok(()));
        }
        let untried = |tried: &_| matches!(tried, Err(NotTaken::Untried { .. }));
        assert!(!untried(&tcp4) && !untried(&tcp6), "{tcp4:?}, {tcp6:?}");
        println!("IPv4: {tcp4:?}, IPv6: {tcp6:?}");
    }
    println!("probed in {fastest:?}");
    assert!(fastest < Duration::from_secs(1), "{fastest:?}");
    assert_eq!(Netns::current().unwrap().identity().unwrap(), here);
    assert_eq!(Netlink::open().unwrap().find_link("probe").unwrap(), None);
}

/// A firewall rule simulates an older kernel that drops large packets.
#[test]
fn big_tcp_failure_is_reported_per_family() {
    require_labs();
    require_programs(&[NFT]);
    let refusing = |rule: &str| {
        let netns = Netns::create().unwrap();
        let rules =
            format!("table inet t {{ chain c {{ type filter hook input priority 0; {rule}; }}; }}");
        let done = netns.run(|| Command::new("nft").arg(rules).status().unwrap()).unwrap();
        assert!(done.success(), "{rule}");
        big_tcp::probe_in(netns)
    };
    let text = |tried: Result<(), NotTaken>| tried.unwrap_err().to_string();

    let Probed { tcp4, tcp6 } = refusing("meta length > 65535 drop");
    let told = "dropped a TCP packet of 260 kB over";
    assert!(text(tcp4.clone()).contains(&format!("{told} IPv4; Linux 6.3 ")), "{tcp4:?}");
    assert!(text(tcp6.clone()).contains(&format!("{told} IPv6; Linux 5.19 ")), "{tcp6:?}");

    let Probed { tcp4, tcp6 } = refusing("meta nfproto ipv4 meta length < 65536 drop");
    assert_eq!(
        tcp6.is_ok(),
        big_tcp::probe().tcp6.is_ok(),
        "the families are probed independently"
    );
    assert!(text(tcp4).contains("BIG TCP over IPv4: the kernel did not answer"));

    let without = Netns::create().unwrap();
    let off = || fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
    without.run(off).unwrap().unwrap();
    let Probed { tcp4, tcp6 } = big_tcp::probe_in(without);
    assert_eq!(tcp4.is_ok(), kernel() >= (6, 6), "{tcp4:?}");
    let told = text(tcp6);
    assert!(told.contains("BIG TCP over IPv6: cannot add address"), "{told}");
}

/// BIG TCP is disabled for both families, and other capabilities are unaffected.
#[test]
fn big_tcp_is_off_without_namespace_privilege() {
    require_labs();
    let unprivileged = || {
        let held = CapabilitySets {
            effective: CapabilitySet::empty(),
            permitted: CapabilitySet::empty(),
            inheritable: CapabilitySet::empty(),
        };
        rustix::thread::set_capabilities(None, held).unwrap();
        big_tcp::probe()
    };
    let probed = thread::spawn(unprivileged).join().unwrap();
    assert_eq!(probed.allowed(), LongFrames::NONE);
    for tried in [probed.tcp4, probed.tcp6] {
        let told = tried.unwrap_err().to_string();
        assert!(told.contains("not permitted to create the network namespace"), "{told}");
    }
}

/// Pauses the daemon to force kernel drops, which must be reported by location.
#[test]
fn kernel_drops_are_counted_separately() {
    require_labs();
    let lab = TestLab::up(LabConfig { nodes: 2, ..LabConfig::new("kdrops") });
    let (here, there) = (pod(&lab, "n1-p1"), pod(&lab, "n2-p1"));
    assert_eq!(counters(&lab, "n1").kernel_dropped, KernelDropped::default());

    // A paused daemon does not answer ARP.
    let target = same_family(&there.addresses, here.addresses[0]);
    assert!(Ping::new(target).run(&here.namespace).unwrap().is_ok());
    still(&lab, "n1", || flood(&here, &there, 5_000));
    eventually("port drops are counted", || counters(&lab, "n1").kernel_dropped.ports > 0);
    let pods = lab.admin("n1").unwrap().pods().unwrap();
    let of = |name: &str| {
        let addresses = &lab.state().pod(name).unwrap().1.addresses;
        pods.iter().find(|pod| pod.addresses == *addresses).unwrap().kernel_dropped
    };
    assert_eq!((of("n1-p1"), of("n1-p2")), (counters(&lab, "n1").kernel_dropped.ports, 0));

    // Overflow the largest buffer. Repeat, because a loaded machine loses many packets earlier.
    eventually("tunnel drops are counted", || {
        still(&lab, "n2", || flood(&here, &there, 60_000));
        counters(&lab, "n2").kernel_dropped.tunnel > 0
    });
    assert_eq!(counters(&lab, "n2").kernel_dropped.ports, 0);
    let pod = lab.state().pod("n1-p1").unwrap().1.name.clone();
    let before = counters(&lab, "n1").kernel_dropped.ports;
    let mut lab = lab;
    lab.remove_pod(&pod).unwrap();
    assert!(counters(&lab, "n1").kernel_dropped.ports >= before, "the drop count persists");
    lab.finish();
}

/// The running kernel's version.
fn kernel() -> (u32, u32) {
    let uname = rustix::system::uname();
    let mut numbers = uname.release().to_str().unwrap().split(['.', '-']);
    let mut next = || numbers.next().unwrap().parse().unwrap();
    (next(), next())
}

fn status(lab: &TestLab, node: &str) -> Status {
    lab.admin(node).unwrap().status().unwrap()
}

fn counters(lab: &TestLab, node: &str) -> CountersReport {
    lab.admin(node).unwrap().counters().unwrap()
}

/// Pauses the daemon of `node` during `work`, which must finish before peers detect a failure.
fn still(lab: &TestLab, node: &str, work: impl FnOnce()) {
    let daemon = lab.state().node(node).unwrap().daemon.unwrap();
    daemon.signal(Signal::STOP).unwrap();
    work();
    daemon.signal(Signal::CONT).unwrap();
}

/// Sends datagrams without blocking.
fn flood(from: &End, to: &End, datagrams: usize) {
    let target = same_family(&to.addresses, from.addresses[0]);
    let socket = from.namespace.run(|| UdpSocket::bind((from.addresses[0], 0))).unwrap().unwrap();
    for _ in 0..datagrams {
        // A full interface queue counts as a drop.
        let _sent_or_not = socket.send_to(&[7; 1400], (target, 9));
    }
}
