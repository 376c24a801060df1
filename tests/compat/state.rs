//! State files that the releases wrote from the sample values defined here.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use cni::journal::{Deletion, Journal};
use conf::source::kubernetes::snapshot::Snapshot;
use ipam::{
    Allocation, Attachment, Bandwidth, Extras, HostPort, Ipam, Kept, Mac, Netns, Pod, PortKind,
    Record, Resting, Wish,
};
use lab::{LabFile, Labs};
use node::kubernetes::placement::Placement;
use overlay::gossip::{Memory, RememberedLease};
use overlay::node_id::NodeId;
use overlay::seal::{ClusterKey, KeyFile};
use overlay::underlay::Underlay;
use overlay::underlay_pin::{self, Pin};
use vswitch::flows::{FlowTable, Last, SavedAffinity, SavedFlow, Tuple};
use zerocopy::FromBytes as _;

use crate::frozen;
use crate::support::{self, copy, fixture, text};

const NOW: u64 = 1_800_000_000;

const NODE_ID: NodeId = NodeId(*b"0123456789abcdef");

fn netns() -> Netns {
    Netns { path: "/run/netns/pod".into(), device: 4, inode: 4_026_532_177 }
}

/// A TAP pod with the given host number in both of the node's subnets.
fn allocation(name: &str, host: u8) -> Allocation {
    let pod = Pod { namespace: "shop".into(), name: name.into(), uid: Some(format!("uid-{name}")) };
    Allocation {
        attachment: Attachment { container_id: format!("id-{name}"), ifname: "eth0".into() },
        v4: Some([10, 244, 1, host].into()),
        v6: Some([0xfd00, 0x10, 0x244, 1, 0, 0, 0, host.into()].into()),
        mac: Mac([0x0a, 0x58, 10, 244, 1, host]),
        outside_lease: false,
        record: Record {
            network: "fixture".into(),
            pod: Some(pod),
            labels: [("app".into(), name.into())].into(),
            port: PortKind::Tap { netns: netns() },
            extras: Extras::default(),
            created_unix_s: NOW,
            boot_id: "boot".into(),
        },
    }
}

/// One allocation of each port kind, ordered by container ID. The first is from a former lease.
fn allocations() -> [Allocation; 5] {
    let mut all = [("a-old", 9), ("b-tap", 10), ("c-veth", 11), ("d-vm", 12), ("e-foreign", 13)]
        .map(|(name, host)| allocation(name, host));
    let [old, tap, veth, vm, foreign] = &mut all;
    (old.v4, old.v6, old.outside_lease) = (Some([10, 244, 9, 9].into()), None, true);
    let port = HostPort { protocol: 6, host_port: 8080, container_port: 80, host_ip: None };
    tap.record.extras = Extras {
        bandwidth: Some(Bandwidth {
            ingress_rate_bps: 1_000_000,
            ingress_burst_bits: 200_000,
            egress_rate_bps: 3_000_000,
            egress_burst_bits: 400_000,
        }),
        host_ports: vec![
            port,
            HostPort { protocol: 17, host_ip: Some([192, 0, 2, 1].into()), ..port },
        ],
    };
    veth.record.port = PortKind::Pair { netns: netns(), id: [1, 2, 3, 4, 5] };
    vm.record.port = PortKind::AfPacket { device: "vm0".into(), mac: vm.mac, had_ipv6: true };
    foreign.record.port = PortKind::Foreign { netns: netns() };
    all
}

fn lent() -> BTreeMap<IpAddr, String> {
    [([10, 244, 1, 30].into(), NODE_ID.to_string())].into()
}

#[test]
fn pods_json_loads_completely() {
    let dir = tempfile::tempdir().unwrap();
    let mut ipam = Ipam::open(&copy("pods.json", dir.path())).unwrap();
    assert_eq!(ipam.lease(), ("10.244.1.0/24".parse().ok(), "fd00:10:244:1::/64".parse().ok()));
    assert_eq!(ipam.iter().cloned().collect::<Vec<_>>(), allocations());
    assert_eq!(*ipam.lent(), lent());

    let deleted = allocation("deleted", 20);
    let resting = Resting {
        attachment: deleted.attachment.clone(),
        pod: deleted.record.pod.clone(),
        released_unix_s: NOW,
    };
    let quarantined: Vec<_> = deleted.addresses().map(|address| (address, &resting, 50)).collect();
    assert_eq!(ipam.resting(NOW + 10).collect::<Vec<_>>(), quarantined);
    let sticky = Kept {
        namespace: "shop".into(),
        name: "deleted".into(),
        ifname: "eth0".into(),
        released_unix_s: NOW,
    };
    let sticky: BTreeMap<_, _> =
        deleted.addresses().map(|address| (address, sticky.clone())).collect();
    assert_eq!(*ipam.kept(), sticky);

    // Host number 2 is free, but the stored cursor is past it.
    let next = allocation("next", 3);
    let allocated = ipam.allocate(&next.attachment, next.record.clone(), &Wish::default());
    assert_eq!(allocated.unwrap(), next);
}

fn snapshot() -> Snapshot {
    let parsed = conf::cluster::parse::parse(&text("objects.yaml"));
    assert!(parsed.refused.is_empty(), "{:?}", parsed.refused);
    let objects = parsed.accepted.into_iter().map(|found| found.object).collect();
    Snapshot { network: "fixture".into(), taken_unix_s: NOW, objects }
}

#[test]
fn kubernetes_objects_json_loads_completely() {
    let loaded = node::kubernetes::memory::load(&fixture(""), "fixture", NOW).unwrap().unwrap();
    assert_eq!(loaded, snapshot());

    let objects = |text: &str| -> serde_json::Value {
        let lines = text.lines().skip(1);
        lines.map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()).collect()
    };
    let released = objects(&text("kubernetes-objects.json"));
    let rewritten = objects(&String::from_utf8(loaded.encode().unwrap()).unwrap());
    support::assert_covers_json("", &released, &rewritten);
}

fn placement() -> Placement {
    Placement {
        pod_cidrs: vec!["10.244.1.0/24".parse().unwrap(), "fd00:10:244:1::/64".parse().unwrap()],
        address: Some([192, 0, 2, 1].into()),
        seeds: vec![[192, 0, 2, 2].into(), "2001:db8::3".parse().unwrap()],
    }
}

#[test]
fn kubernetes_json_loads_completely() {
    assert_eq!(Placement::load(&fixture("")).unwrap(), Some(placement()));
}

fn memory() -> Memory {
    let lease = |prefix: &str, epoch| RememberedLease { prefix: prefix.parse().unwrap(), epoch };
    Memory {
        counter: 2002,
        clock: 7,
        leases: vec![lease("10.244.1.0/24", 3), lease("fd00:10:244:1::/64", 4)],
        retained: vec!["10.244.9.0/24".parse().unwrap()],
        peers: vec!["192.0.2.2:7946".parse().unwrap(), "[2001:db8::3]:7946".parse().unwrap()],
        origin: Some(NodeId([2; 16])),
    }
}

#[test]
fn gossip_json_loads_completely_and_is_written_unchanged() {
    let (path, released) = (fixture("gossip.json"), text("gossip.json"));
    let loaded = overlay::memory_file::decode(&path, released.as_bytes()).unwrap();
    assert_eq!(loaded, (NODE_ID, memory()));
    // The release exits on an unknown field, which would prevent a rollback.
    let written = overlay::memory_file::encode(&path, NODE_ID, &memory()).unwrap();
    assert_eq!(String::from_utf8(written).unwrap(), released);
}

#[test]
fn the_node_id_loads() {
    let dir = tempfile::tempdir().unwrap();
    let id = NodeId::load_or_create(&copy("node-id", dir.path())).unwrap();
    assert_eq!(format!("{id}\n"), text("node-id"));
}

#[test]
fn the_key_file_loads_completely() {
    let dir = tempfile::tempdir().unwrap();
    let file = KeyFile::load(&copy("keys", dir.path())).unwrap();
    let keys: Vec<_> = file.keys().map(|it| (it.key.clone(), it.used, &*it.comment)).collect();
    let key = |number| ClusterKey::from_bytes(support::key(number));
    assert_eq!(keys, [(key(1), true, "test key"), (key(2), false, "next test key")]);
}

fn deletion() -> Deletion {
    Deletion { container_id: "c0ffee".into(), ifname: "eth0".into() }
}

#[test]
fn a_deletion_note_loads() {
    let (deletions, faults) = Journal::beside(&fixture("weftd.sock")).read().unwrap();
    assert!(faults.is_empty(), "{faults:?}");
    assert_eq!(deletions, [deletion()]);
}

/// Splits a `flows` file into its header line and a description of each flow.
fn describe_flows(file: &[u8]) -> (&str, BTreeSet<String>) {
    let (header, records) = file.split_at(file.iter().position(|byte| *byte == b'\n').unwrap() + 1);
    let records = records.chunks(size_of::<SavedFlow>());
    let saved: Vec<_> = records.map(|bytes| SavedFlow::read_from_bytes(bytes).unwrap()).collect();
    let now = Instant::now();
    let table = FlowTable::new(4096, 1, now);
    assert_eq!(table.resume(&saved, now), saved.len());
    let flows = table.view(now, usize::MAX, |_| true).into_iter().map(|flow| {
        let (source, destination, protocol) = (flow.client, flow.frontend, flow.protocol);
        let hit = table.find(&Tuple { source, destination, protocol }, table.ticks(now)).unwrap();
        format!(
            "{protocol:?} {source:?} > {destination:?} as {:?} > {:?} service={} {} admitted={}",
            flow.seen_as,
            flow.endpoint,
            flow.service,
            flow.state,
            hit.was_admitted()
        )
    });
    (str::from_utf8(header).unwrap(), flows.collect())
}

#[test]
fn flows_are_resumed_completely() {
    let dir = tempfile::tempdir().unwrap();
    let path = copy("flows", dir.path());
    let released = fs::read(&path).unwrap();
    let (header, _) = describe_flows(&released);
    let control = support::control(dir.path(), header.trim_end().rsplit(' ').next().unwrap());
    control.resume_flows();
    fs::remove_file(&path).unwrap();
    control.saved_flows().finish();

    let expected = text("flows.txt").lines().map(str::to_owned).collect();
    assert_eq!(describe_flows(&fs::read(&path).unwrap()), (header, expected));
}

/// Session affinity entries: the Service's ID, the client and the endpoint.
fn affinities() -> [(u64, IpAddr, (IpAddr, u16)); 2] {
    let address = |text: &str| text.parse().unwrap();
    [
        (0x0102_0304_0506_0708, address("10.244.1.2"), (address("10.244.2.3"), 8080)),
        (9, address("fd00:10:244:1::2"), (address("fd00:10:244:2::3"), 53)),
    ]
}

#[test]
fn affinity_is_resumed_completely() {
    let dir = tempfile::tempdir().unwrap();
    let path = copy("0.1.1/affinity", dir.path());
    let released = fs::read(&path).unwrap();
    let header_len = released.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let control = support::control(dir.path(), "boot");
    control.resume_flows();
    fs::remove_file(&path).unwrap();
    control.saved_flows().finish();

    let written = fs::read(&path).unwrap();
    let records = written.strip_prefix(&released[..header_len]).expect("the header is unchanged");
    let records = records.chunks(size_of::<SavedAffinity>());
    let saved: Vec<_> =
        records.map(|bytes| SavedAffinity::read_from_bytes(bytes).unwrap()).collect();
    let table = FlowTable::new(4096, 1, Instant::now());
    let now = table.ticks(Instant::now());
    let timeout = table.ticks(Instant::now() + Duration::from_secs(3600));
    table.affinity().resume(&saved, Duration::ZERO, now);
    for (service, client, endpoint) in affinities() {
        let found = table.affinity().find(service, client, timeout, now);
        assert_eq!(found, Last::Has(endpoint));
    }
}

fn underlay_pin() -> Pin {
    Pin::new(&Underlay { address: [192, 0, 2, 1].into(), interface: "wg0".into(), mtu: 1420 })
}

#[test]
fn underlay_json_loads_completely_and_is_written_compatibly() {
    let loaded = Pin::load(&fixture("0.1.1").join(underlay_pin::FILE)).unwrap();
    assert_eq!(loaded, Some(underlay_pin()));
    let written = serde_json::from_slice(&underlay_pin().encode()).unwrap();
    support::assert_covers_json("", &support::json("0.1.1/underlay.json"), &written);
}

#[test]
fn lab_json_loads_completely() {
    let loaded = Labs::under(fixture("")).read("0.1.1").unwrap();
    let written = serde_json::to_value(loaded).unwrap();
    support::assert_covers_json("", &support::json("0.1.1/lab.json"), &written);
}

#[test]
fn lab_toml_loads() {
    let config = LabFile::load(&fixture("0.1.1/lab.toml")).unwrap().config("lab");
    assert_eq!((config.nodes, config.underlay_mtu, config.ipv6), (2, 1400, false));
}

#[test]
fn lab_toml_with_programs_sites_and_clusters_loads() {
    let config = LabFile::load(&frozen::path("lab.toml")).unwrap().config("lab");
    assert_eq!(config.nodes, 3);
}
