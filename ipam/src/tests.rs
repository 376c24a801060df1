use std::fs;

use super::*;
use crate::document::FORMAT;
use crate::state::Cursor;

const NOW: u64 = 1_800_000_000;

fn attachment(id: u32) -> Attachment {
    Attachment { container_id: format!("c{id}"), ifname: "eth0".into() }
}

fn netns(inode: u64) -> Netns {
    Netns { path: "/run/netns/a".into(), device: 4, inode }
}

fn record(boot_id: &str) -> Record {
    Record {
        network: "weft".into(),
        pod: Some(Pod { namespace: "default".into(), name: "web-0".into(), uid: None }),
        labels: BTreeMap::new(),
        port: PortKind::Tap { netns: netns(40) },
        extras: Extras::default(),
        created_unix_s: NOW,
        boot_id: boot_id.into(),
    }
}

fn dual_stack(directory: &tempfile::TempDir) -> Ipam {
    let mut ipam = Ipam::open(&directory.path().join("allocations.json")).unwrap();
    ipam.set_lease(
        Some("10.244.1.0/29".parse().unwrap()),
        Some("fd00:10:244:1::/64".parse().unwrap()),
    )
    .unwrap();
    ipam
}

#[test]
fn cursor_survives_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    for id in 0..3 {
        ipam.allocate(&attachment(id), record("b"), &AddressRequest::default()).unwrap();
    }
    let held = ipam.release(&attachment(2), NOW).unwrap().unwrap();
    assert_eq!(held.v4, Some("10.244.1.4".parse().unwrap()));
    drop(ipam);
    let mut ipam = Ipam::open(&directory.path().join("allocations.json")).unwrap();
    let next = ipam.allocate(&attachment(3), record("b"), &AddressRequest::default()).unwrap();
    assert_eq!(next.v4, Some("10.244.1.5".parse().unwrap()), "not the one just released");
    assert_eq!(next.v6, Some("fd00:10:244:1::5".parse().unwrap()));
    assert_eq!(next.mac.to_string(), "0a:58:0a:f4:01:05");
}

#[test]
fn repeated_add_keeps_addresses_and_updates_netns() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    let first = ipam.allocate(&attachment(1), record("b"), &AddressRequest::default()).unwrap();
    let mut again = record("b");
    again.port = PortKind::Tap { netns: netns(41) };
    again.created_unix_s += 9;
    let second = ipam.allocate(&attachment(1), again, &AddressRequest::default()).unwrap();
    assert_eq!((first.v4, first.v6, first.mac), (second.v4, second.v6, second.mac));
    assert_eq!(second.record.port.netns(), Some(&netns(41)));
    assert_eq!(second.record.created_unix_s, first.record.created_unix_s);
    assert_eq!(ipam.get(&attachment(1)), Some(&second));
}

#[test]
fn exhaustion_names_prefix_and_allocates_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    for id in 0..5 {
        ipam.allocate(&attachment(id), record("b"), &AddressRequest::default()).unwrap();
    }
    let error = ipam.allocate(&attachment(9), record("b"), &AddressRequest::default()).unwrap_err();
    assert_eq!(error.to_string(), "no free address in 10.244.1.0/29: 5 in use");
    assert_eq!(ipam.get(&attachment(9)), None);
    assert_eq!(ipam.usage(NOW)[1].used, 5, "no IPv6 address was taken either");
    ipam.release(&attachment(3), NOW).unwrap();
    let last = ipam.allocate(&attachment(9), record("b"), &AddressRequest::default()).unwrap();
    assert_eq!(last.v4, Some("10.244.1.5".parse().unwrap()));
}

#[test]
fn allocation_requires_lease() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = Ipam::open(&directory.path().join("allocations.json")).unwrap();
    assert!(matches!(
        ipam.allocate(&attachment(1), record("b"), &AddressRequest::default()),
        Err(Error::NoLease)
    ));
    assert!(matches!(
        ipam.set_lease(Some("10.0.0.0/31".parse().unwrap()), None),
        Err(Error::Lease(_))
    ));
    assert_eq!(ipam.lease(), (None, None));
}

#[test]
fn lease_change_marks_outside_allocations() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    let old = ipam.allocate(&attachment(1), record("b"), &AddressRequest::default()).unwrap();
    let (v4, v6) = ipam.lease();
    ipam.set_lease(Some("10.244.7.0/24".parse().unwrap()), v6).unwrap();
    let kept = ipam.get(&attachment(1)).unwrap();
    assert!(kept.outside_lease);
    assert_eq!(kept.v4, old.v4);
    let new = ipam.allocate(&attachment(2), record("b"), &AddressRequest::default()).unwrap();
    assert_eq!(new.v4, Some("10.244.7.2".parse().unwrap()));
    assert!(!new.outside_lease);
    ipam.set_lease(v4, v6).unwrap();
    assert!(!ipam.get(&attachment(1)).unwrap().outside_lease);
    assert!(ipam.get(&attachment(2)).unwrap().outside_lease);
}

#[test]
fn lent_addresses_stay_reserved_across_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    let held = ipam.allocate(&attachment(1), record("b"), &AddressRequest::default()).unwrap();
    let address = |text: &str| -> IpAddr { text.parse().unwrap() };
    let wanted: BTreeMap<_, _> =
        ["10.244.1.2", "10.244.1.3", "10.244.1.4", "10.244.9.2", "fd00:10:244:1::3"]
            .map(|text| (address(text), "n2".to_owned()))
            .into();
    let lent: Vec<_> = ipam.lend(&wanted).unwrap().keys().copied().collect();
    assert_eq!(held.v4.map(IpAddr::from), Some(address("10.244.1.2")), "used here");
    assert_eq!(lent, ["10.244.1.3", "10.244.1.4", "fd00:10:244:1::3"].map(address));
    assert_eq!(ipam.usage(NOW)[0].used, 3);
    drop(ipam);
    let mut ipam = Ipam::open(&directory.path().join("allocations.json")).unwrap();
    let next = ipam.allocate(&attachment(2), record("b"), &AddressRequest::default()).unwrap();
    assert_eq!(next.v4, Some("10.244.1.5".parse().unwrap()));
    assert_eq!(next.v6, Some("fd00:10:244:1::4".parse().unwrap()));
    ipam.lend(&BTreeMap::new()).unwrap();
    for id in 3..6 {
        ipam.allocate(&attachment(id), record("b"), &AddressRequest::default()).unwrap();
    }
    assert!(ipam.holder(address("10.244.1.3")).is_some(), "free again");
    ipam.lend(&wanted).unwrap();
    ipam.set_lease(Some("10.244.7.0/24".parse().unwrap()), None).unwrap();
    assert!(ipam.lent().is_empty());
}

#[test]
fn reconcile_releases_dead_and_previous_boot_pods() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    for (id, boot) in [(1, "old"), (2, "new"), (3, "new"), (4, "old")] {
        ipam.allocate(&attachment(id), record(boot), &AddressRequest::default()).unwrap();
    }
    let released =
        ipam.reconcile("new", NOW, |allocation| allocation.attachment != attachment(3)).unwrap();
    let released: Vec<_> = released.into_iter().map(|gone| gone.attachment).collect();
    assert_eq!(released, [attachment(1), attachment(3), attachment(4)]);
    drop(ipam);
    let ipam = Ipam::open(&directory.path().join("allocations.json")).unwrap();
    let left: Vec<_> = ipam.iter().map(|allocation| allocation.attachment.clone()).collect();
    assert_eq!(left, [attachment(2)]);
}

#[test]
fn holder_is_found_by_address() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    let held = ipam.allocate(&attachment(1), record("b"), &AddressRequest::default()).unwrap();
    for address in held.addresses() {
        assert_eq!(ipam.holder(address).unwrap().attachment, attachment(1));
    }
    assert_eq!(ipam.holder("10.244.1.6".parse().unwrap()), None);
}

#[test]
fn truncated_file_is_rejected_and_preserved() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("allocations.json");
    let mut ipam = dual_stack(&directory);
    ipam.allocate(&attachment(1), record("b"), &AddressRequest::default()).unwrap();
    drop(ipam);
    let whole = fs::read(&path).unwrap();
    let half = &whole[..whole.len() / 2];
    fs::write(&path, half).unwrap();
    let error = Ipam::open(&path).unwrap_err().to_string();
    assert!(error.contains("allocations.json is damaged (expected checksum line "), "{error}");
    assert!(error.contains("Restore it from a backup"), "{error}");
    assert_eq!(fs::read(&path).unwrap(), half, "evidence is not touched");
}

#[test]
fn inconsistent_or_unknown_format_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("allocations.json");
    let held = dual_stack(&directory)
        .allocate(&attachment(1), record("b"), &AddressRequest::default())
        .unwrap();
    let mut twin = held.clone();
    twin.attachment = attachment(2);
    let document = |format, allocations| Document {
        format,
        lease: Lease::default(),
        cursor: Cursor::default(),
        allocations,
        lent: BTreeMap::new(),
        resting: BTreeMap::new(),
        kept: BTreeMap::new(),
    };
    let both = [held, twin].map(Arc::new).to_vec();
    Store::open(&path).unwrap().write(&document(FORMAT, both)).unwrap();
    let error = Ipam::open(&path).unwrap_err().to_string();
    assert!(error.contains("10.244.1.2 is allocated twice"), "{error}");
    Store::open(&path).unwrap().write(&document(2, vec![])).unwrap();
    assert!(matches!(Ipam::open(&path), Err(Error::Format { found: 2, .. })));
}

#[test]
fn reuse_delay_survives_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    for id in 0..5 {
        ipam.allocate(&attachment(id), record("b"), &AddressRequest::default()).unwrap();
    }
    ipam.release(&attachment(4), NOW + 1).unwrap();
    ipam.release(&attachment(1), NOW + 2).unwrap();
    drop(ipam);
    let mut ipam = Ipam::open(&directory.path().join("allocations.json")).unwrap();
    let resting: Vec<_> = ipam
        .resting(NOW + 3)
        .map(|(ip, who, left)| (ip.to_string(), who.attachment.clone(), left))
        .collect();
    assert_eq!(resting[0], ("10.244.1.3".to_owned(), attachment(1), 59));
    assert_eq!(resting[1], ("10.244.1.6".to_owned(), attachment(4), 58));
    assert_eq!((ipam.usage(NOW + 3)[0].used, ipam.usage(NOW + 3)[0].resting), (3, 2));
    // With no other address free, the one quarantined longest is reused and counted.
    let at = |s| Record { created_unix_s: NOW + s, ..record("b") };
    let early = ipam.allocate(&attachment(7), at(10), &AddressRequest::default()).unwrap();
    assert_eq!(early.v4, Some("10.244.1.6".parse().unwrap()));
    assert_eq!(ipam.shortened(), 1);
    let late = ipam.allocate(&attachment(8), at(62), &AddressRequest::default()).unwrap();
    assert_eq!(late.v4, Some("10.244.1.3".parse().unwrap()));
    assert_eq!((ipam.shortened(), ipam.resting(NOW + 62).count()), (1, 0));
}

#[test]
fn backward_clock_step_does_not_extend_reuse_delay() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    ipam.allocate(&attachment(1), record("b"), &AddressRequest::default()).unwrap();
    ipam.release(&attachment(1), NOW + 86_400).unwrap();
    assert_eq!(ipam.resting(NOW).next().unwrap().2, 60);
    // The next change persists the corrected release time.
    ipam.allocate(&attachment(2), record("b"), &AddressRequest::default()).unwrap();
    assert_eq!(ipam.resting(NOW + 59).next().unwrap().2, 1);
    assert_eq!(ipam.resting(NOW + 60).count(), 0);
}

#[test]
fn static_requests_succeed_or_explain_failure() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    let excluded = vec!["10.244.1.5/32".parse().unwrap()];
    ipam.set_policy(Policy { excluded, ..Policy::default() }).unwrap();
    let ask = |text: &str| AddressRequest {
        addresses: vec![text.parse().unwrap()],
        ..AddressRequest::default()
    };
    let mac = Some(Mac([2, 0, 0, 0, 0, 7]));
    let request = AddressRequest { mac, ..ask("10.244.1.4") };
    let held = ipam.allocate(&attachment(1), record("b"), &request).unwrap();
    assert_eq!((held.v4, Some(held.mac)), (Some("10.244.1.4".parse().unwrap()), mac));
    assert_eq!(held.v6, Some("fd00:10:244:1::2".parse().unwrap()), "no IPv6 request");
    assert_eq!(ipam.allocate(&attachment(1), record("b"), &request).unwrap(), held);
    let mut why = |request: &AddressRequest| {
        let error = ipam.allocate(&attachment(2), record("b"), request).unwrap_err();
        assert_eq!(ipam.get(&attachment(2)), None);
        error.to_string()
    };
    assert!(why(&ask("10.244.1.4")).contains("held by c1/eth0"));
    assert!(why(&ask("10.244.1.5")).contains("10.244.1.5/32, which is excluded"));
    for outside in ["10.244.1.1", "10.244.2.4", "fd01::1"] {
        assert!(why(&ask(outside)).contains("10.244.1.0/29"), "{outside}");
    }
    assert!(
        why(&AddressRequest { mac, ..AddressRequest::default() })
            .contains("requested MAC address 02:00:00:00:00:07")
    );
    let two = ["10.244.1.2", "10.244.1.3"].map(|text| text.parse().unwrap()).to_vec();
    assert!(
        why(&AddressRequest { addresses: two, ..AddressRequest::default() })
            .contains("each family")
    );
    let error = ipam.allocate(&attachment(1), record("b"), &ask("10.244.1.6")).unwrap_err();
    assert!(error.to_string().contains("now requests 10.244.1.6"), "{error}");

    ipam.release(&attachment(1), NOW).unwrap();
    let stranger = Record { pod: None, ..record("b") };
    let error = ipam.allocate(&attachment(2), stranger.clone(), &ask("10.244.1.4"));
    assert!(error.unwrap_err().to_string().contains("released by c1/eth0"));
    let delegated = AddressRequest { is_delegated: true, ..ask("10.244.1.4") };
    ipam.allocate(&attachment(2), stranger, &delegated).unwrap();
    ipam.release(&attachment(2), NOW).unwrap();
    assert!(ipam.wake("10.244.1.4".parse().unwrap()).unwrap());
    assert!(!ipam.wake("10.244.1.4".parse().unwrap()).unwrap());
    ipam.allocate(&attachment(3), record("b"), &ask("10.244.1.4")).unwrap();
}

#[test]
fn mac_addresses_are_unique() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    // The MAC address that the next allocation would derive.
    let mac = Some(Mac([0x0a, 0x58, 10, 244, 1, 3]));
    let request = AddressRequest { mac, ..AddressRequest::default() };
    ipam.allocate(&attachment(1), record("b"), &request).unwrap();
    let next = ipam.allocate(&attachment(2), record("b"), &AddressRequest::default()).unwrap();
    assert_eq!(next.v4, Some("10.244.1.3".parse().unwrap()));
    assert_eq!(next.mac.to_string(), "0a:59:0a:f4:01:04");
    let again = ipam.allocate(&attachment(2), record("b"), &AddressRequest::default()).unwrap();
    assert_eq!(again, next);
    let request = AddressRequest { mac: Some(next.mac), ..AddressRequest::default() };
    ipam.allocate(&attachment(3), record("b"), &request).unwrap_err();
    // A host device has a fixed MAC address.
    let port = PortKind::AfPacket { device: "vnet3".into(), mac: next.mac, had_ipv6: true };
    let device = Record { port, ..record("b") };
    let error = ipam.allocate(&attachment(3), device, &AddressRequest::default()).unwrap_err();
    assert!(error.to_string().contains("held by c2/eth0"), "{error}");
}

#[test]
fn sticky_pod_gets_previous_addresses() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    ipam.set_policy(Policy { sticky: true, ..Policy::default() }).unwrap();
    let named = |name: &str, at| {
        let pod = Some(Pod { namespace: "db".into(), name: name.into(), uid: None });
        Record { pod, created_unix_s: at, ..record("b") }
    };
    let first =
        ipam.allocate(&attachment(1), named("pg-0", NOW), &AddressRequest::default()).unwrap();
    ipam.release(&attachment(1), NOW).unwrap();
    // Other pods skip the address even after its reuse delay.
    let others: Vec<_> = (2..6)
        .map(|id| {
            ipam.allocate(
                &attachment(id),
                named(&format!("x{id}"), NOW + 500),
                &AddressRequest::default(),
            )
        })
        .collect::<Result<_, _>>()
        .unwrap();
    assert!(others.iter().all(|other| other.v4 != first.v4));
    ipam.release(&attachment(2), NOW + 500).unwrap();
    let again = ipam
        .allocate(&attachment(9), named("pg-0", NOW + 501), &AddressRequest::default())
        .unwrap();
    assert_eq!((again.v4, again.v6, again.mac), (first.v4, first.v6, first.mac));
    ipam.release(&attachment(9), NOW + 502).unwrap();
    // Once no unreserved address is left, another pod gets it.
    let next =
        ipam.allocate(&attachment(10), named("y", NOW + 600), &AddressRequest::default()).unwrap();
    assert_eq!(next.v4, Some("10.244.1.3".parse().unwrap()), "kept for x2, the longest unused");
    let last =
        ipam.allocate(&attachment(11), named("z", NOW + 600), &AddressRequest::default()).unwrap();
    assert_eq!((last.v4, ipam.shortened()), (first.v4, 0));
    ipam.set_policy(Policy::default()).unwrap();
    assert!(ipam.kept().is_empty());
}

#[test]
fn low_usage_thresholds() {
    let usage = |capacity, used| Usage {
        prefix: "10.244.1.0/24".parse().unwrap(),
        capacity,
        used,
        resting: 0,
    };
    assert!(!usage(253, 228).is_low() && usage(253, 229).is_low());
    assert!(!usage(13, 9).is_low() && usage(13, 10).is_low());
    assert!(!usage(5, 2).is_low() && usage(5, 3).is_low());
    assert!(!usage(1, 0).is_low() && usage(1, 1).is_low());
}

#[test]
fn failed_write_leaves_state_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let mut ipam = dual_stack(&directory);
    ipam.allocate(&attachment(1), record("b"), &AddressRequest::default()).unwrap();
    let before = ipam.state.clone();
    ipam.store.crash = Some(store::Crash { after: store::Step::Write, kept_percent: 50 });
    assert!(ipam.allocate(&attachment(2), record("b"), &AddressRequest::default()).is_err());
    assert_eq!(ipam.state, before);
    ipam.allocate(&attachment(2), record("b"), &AddressRequest::default()).unwrap();
}
