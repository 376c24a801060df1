use std::net::Ipv4Addr;

use super::*;
use crate::flows::{FlowProtocol, NewFlow, Tuple};

const NOW: Ticks = Ticks(10);
const LATER: Ticks = Ticks(610);

fn pod(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(0x0af4_0000 + number).into()
}

fn host(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(0xc612_0000 + number).into()
}

/// Rules mention the names that end in `.org`.
fn look_up(table: &Lookups, pod: IpAddr, name: &str, hosts: impl IntoIterator<Item = u32>) {
    let lookup = Lookup { name, is_local: false, is_mentioned: name.ends_with(".org") };
    table.record(pod, lookup, hosts.into_iter().map(|number| (host(number), LATER)), NOW);
}

fn names(table: &Lookups, pod: IpAddr, number: u32) -> Vec<(String, Ticks)> {
    table.read(pod, host(number), |names| {
        names.iter().map(|entry| (entry.name.to_string(), entry.expires())).collect()
    })
}

fn has(table: &Lookups, pod: IpAddr, number: u32) -> bool {
    !names(table, pod, number).is_empty()
}

#[test]
fn each_address_of_a_name_expires_separately_and_only_for_its_pod() {
    let table = Lookups::default();
    look_up(&table, pod(1), "a.org", [1, 2]);
    let lookup = Lookup { name: "a.org", is_local: false, is_mentioned: true };
    table.record(pod(1), lookup, [(host(2), Ticks(900)), (host(1), Ticks(20))].into_iter(), NOW);
    assert_eq!(names(&table, pod(1), 1), [("a.org".to_owned(), LATER)]);
    assert_eq!(names(&table, pod(1), 2), [("a.org".to_owned(), Ticks(900))]);
    assert!(!has(&table, pod(2), 1));
    table.retain_pods(|address| address != pod(1));
    assert!(!has(&table, pod(1), 1));
}

#[test]
fn a_flood_of_other_names_evicts_nothing_that_allows_traffic() {
    let table = Lookups::default();
    look_up(&table, pod(1), "a.org", 0..100);
    for number in 0..10_000 {
        look_up(&table, pod(1), &format!("{number}.net"), [0, 100 + number]);
    }
    assert!(
        (0..100)
            .all(|number| names(&table, pod(1), number).iter().any(|(name, _)| name == "a.org"))
    );
    assert!(table.len() <= POD_ENTRIES_MAX && names(&table, pod(1), 0).len() <= NAMES_MAX);
    assert_eq!(table.evicted(), 0);
}

#[test]
fn a_flood_of_allowed_names_spares_connections_new_lookups_and_other_pods() {
    let table = Lookups::default();
    look_up(&table, pod(2), "a.org", [0]);
    look_up(&table, pod(1), "a.org", [0, 1]);
    table.read(pod(1), host(0), |names| names[0].note_use());
    for number in 2..10_000 {
        look_up(&table, pod(1), &format!("{number}.org"), [number]);
        assert!(has(&table, pod(1), number));
    }
    assert!(has(&table, pod(1), 0) && has(&table, pod(2), 0) && !has(&table, pod(1), 1));
    assert!(table.len() <= POD_ENTRIES_MAX + 1);
    assert_eq!(table.evicted() + table.len() as u64, 10_001);
}

#[test]
fn pods_share_the_table_equally() {
    let start = Instant::now();
    let flows = FlowTable::new(16, 0, start);
    let table = flows.lookups();
    look_up(table, pod(0), "a.org", 0..3000);
    (1..1024).for_each(|number| look_up(table, pod(number), "a.org", [0]));
    look_up(table, pod(1), "b.org", 1000..1100);
    flows.tidy_lookups(Some, start);
    assert!((1000..1100).all(|number| has(table, pod(1), number)));
    assert!((0..3000).filter(|number| has(table, pod(0), *number)).count() <= 128);
}

#[test]
fn an_expired_entry_stays_only_for_its_connections() {
    let start = Instant::now();
    let flows = FlowTable::new(16, 0, start);
    look_up(flows.lookups(), pod(1), "a.org", [1, 2]);
    flows.tidy_lookups(Some, start + Duration::from_secs(300));
    assert_eq!(flows.lookups().len(), 2, "a denial can still show the name");
    let late = start + Duration::from_secs(400);
    let tuple =
        Tuple { source: (pod(1), 4000), destination: (host(1), 443), protocol: FlowProtocol::Tcp };
    flows.insert(&NewFlow::plain(tuple, 1, 1), flows.ticks(late)).unwrap();
    flows.tidy_lookups(Some, late);
    assert!(has(flows.lookups(), pod(1), 1) && !has(flows.lookups(), pod(1), 2));
    assert_eq!(flows.lookups().len(), 1);
}

#[test]
fn a_restart_does_not_extend_a_lifetime() {
    let (old, new) = (Lookups::default(), Lookups::default());
    let longest = format!("{}.org", "a".repeat(NAME_LEN_MAX - 4));
    look_up(&old, pod(1), &longest, [1]);
    new.resume(&old.save(NOW), Duration::from_secs(20), Ticks(5));
    assert_eq!(names(&new, pod(1), 1), [(longest, Ticks(405))]);
}

#[test]
fn a_pod_without_rules_keeps_its_latest_lookups_however_old() {
    let start = Instant::now();
    let flows = FlowTable::new(16, 0, start);
    let table = flows.lookups();
    look_up(table, pod(2), "a.org", [0]);
    (0..1000).for_each(|number| look_up(table, pod(1), "a.net", [number]));
    flows.tidy_lookups(Some, start + Duration::from_secs(86_400));
    assert!((800..1000).all(|number| has(table, pod(1), number)));
    assert!(table.len() <= UNRULED_ENTRIES_MAX);
    assert_eq!(table.evicted(), 0);
}

#[test]
fn an_idle_connection_that_predates_the_rules_keeps_its_name() {
    let start = Instant::now();
    let flows = FlowTable::new(16, 0, start);
    look_up(flows.lookups(), pod(1), "a.net", [1, 2]);
    let late = start + Duration::from_secs(86_400);
    let tuple =
        Tuple { source: (pod(1), 4000), destination: (host(1), 443), protocol: FlowProtocol::Tcp };
    flows.adopt(&tuple, late);
    look_up(flows.lookups(), pod(1), "b.org", [3]);
    flows.tidy_lookups(Some, late);
    assert!(has(flows.lookups(), pod(1), 1) && !has(flows.lookups(), pod(1), 2));
}

#[test]
fn only_an_entry_in_demand_is_due_for_renewal_and_only_once() {
    let table = Lookups::default();
    look_up(&table, pod(1), "a.org", [1, 2]);
    look_up(&table, pod(1), "unmentioned.net", [1]);
    table.read(pod(1), host(1), |names| names.iter().for_each(|entry| entry.note_demand()));

    assert_eq!(table.take_expiring(pod(1), NOW), []);
    let due = Expiring { name: "a.org".to_owned(), address: host(1) };
    assert_eq!(table.take_expiring(pod(1), Ticks(700)), [due]);
    assert_eq!(table.take_expiring(pod(1), Ticks(700)), []);
}
