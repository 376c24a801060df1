//! Two nodes with the fast path, as in release 0.1.2: their probes, and the pods of a stopped daemon.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use etherparse::{NetSlice, SlicedPacket, TransportSlice};
use lab::{Lab, LabConfig, UNDERLAY};
use socket2::{Domain, Protocol, Socket, Type};

use crate::bytes::hex;
use crate::common::service::udp_socket;
use crate::common::{TestLab, require_fast_path, within};
use crate::support::{DEADLINE, assert_covers_fields};
use crate::{frozen, member};

/// Two probes in VXLAN and three without it, each with its reply.
const FORMS: usize = 10;

/// From `linux/if_ether.h`.
const ETH_P_ALL: u16 = 3;

const VXLAN_PORT: u16 = 4789;
const VXLAN_HEADER_LEN: usize = 8;

#[test]
fn probes_and_departed_pods_have_the_forms_of_the_release() {
    require_fast_path();
    let extra = "[fast_path]\nmode = 'required'\n[routing]\ndirect = true\n".to_owned();
    let config = LabConfig::new("probes");
    let mut lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, ipv6: false, extra, ..config });
    compare_probes(&lab);
    compare_departed_pods(&mut lab);
}

fn compare_departed_pods(lab: &mut Lab) {
    const NAME: &str = "run/departed-pods.json";
    let id = member::id_of(lab, "n2").to_string();
    lab.stop("n2").unwrap();
    let written = within(DEADLINE, || {
        let text = fs::read_to_string(lab.dir().join("nodes/n1").join(NAME))?;
        anyhow::ensure!(text.contains("n2-p1"), "the pod is not saved: {text}");
        Ok(text.replace(&id, &member::ID.to_string()))
    });
    frozen::sample(NAME, || &written);
    assert_covers_fields(NAME, &frozen::json(NAME), &serde_json::from_str(&written).unwrap());
}

fn compare_probes(lab: &Lab) {
    let subnet_of = |node| lab.admin(node).unwrap().status().unwrap().addresses[0].prefix;
    let nodes = ["n1", "n2"].map(|node| subnet_of(node).network());

    let every_protocol = Protocol::from(i32::from(ETH_P_ALL.to_be()));
    let open = || Socket::new(Domain::PACKET, Type::RAW, Some(every_protocol));
    let capture = lab.namespace(UNDERLAY).unwrap().run(open).unwrap().unwrap();
    capture.set_read_timeout(Some(DEADLINE)).unwrap();

    // The tunnel is probed only while it has traffic.
    let server = (lab.state().pod("n2-p1").unwrap().1.addresses[0], 5000).into();
    let client = lab.namespace("n1-p1").unwrap();
    let mut next_datagram = Instant::now();

    let deadline = Instant::now() + DEADLINE;
    let mut forms = BTreeSet::new();
    let mut frame = vec![0; 1 << 16];
    while forms.len() < FORMS {
        assert!(Instant::now() < deadline, "some forms are missing: {forms:#?}");
        if Instant::now() >= next_datagram {
            next_datagram = Instant::now() + Duration::from_millis(200);
            udp_socket(&client, server).unwrap().send(b"traffic").unwrap();
        }
        let len = (&capture).read(&mut frame).unwrap();
        forms.extend(describe(&frame[..len], &nodes));
    }
    frozen::assert_lines("kernel-probes.txt", &forms);
}

/// Describes a packet between the first addresses of two subnets. Its checksum is left out.
fn describe(frame: &[u8], nodes: &[IpAddr]) -> Option<String> {
    let frame = SlicedPacket::from_ethernet(frame).ok()?;
    let Some(NetSlice::Ipv4(packet)) = &frame.net else { return None };
    let mut segment = packet.payload().payload.to_vec();
    match &frame.transport {
        Some(TransportSlice::Udp(outer)) if outer.destination_port() == VXLAN_PORT => {
            let inner = describe(outer.payload().get(VXLAN_HEADER_LEN..)?, nodes)?;
            return Some(format!("VXLAN {inner}"));
        }
        Some(TransportSlice::Udp(_)) => segment[6..8].fill(0),
        Some(TransportSlice::Tcp(_)) => segment[16..18].fill(0),
        _ => return None,
    }
    let ends = [packet.header().source_addr(), packet.header().destination_addr()];
    let is_probe = ends.iter().all(|end| nodes.contains(&IpAddr::V4(*end)));
    is_probe.then(|| format!("protocol {} {}", packet.header().protocol().0, hex(&segment)))
}
