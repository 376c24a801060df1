//! Loom tests of two-worker interleavings, each limited to two preemptions and 30 s. See
//! [`crate::sync`] for how to run them.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ::loom::sync::Arc;
use ::loom::thread;

use super::cell::Cell;
use super::*;
use crate::frame::Ingress;
use crate::ix::PortIx;
use crate::tables::Stamp;
use crate::verdict::Egress;

/// Two preemptions find the same bugs as three, in a thousandth of the time.
fn check(test: impl Fn() + Send + Sync + 'static) {
    let mut model = ::loom::model::Builder::new();
    model.preemption_bound = Some(2);
    // Bound the run time of models that are too large to explore fully.
    model.max_duration = Some(Duration::from_secs(30));
    model.max_branches = 100_000;
    model.check(test);
}

#[test]
fn reads_are_never_torn() {
    check(|| {
        let cell = Arc::new(Cell::<2>::new());
        let writer = Arc::clone(&cell);
        let thread = thread::spawn(move || {
            writer.write(&[1, 1]);
            writer.write(&[2, 2]);
        });
        if let Some((epoch, [a, b])) = cell.read() {
            assert_eq!(a, b);
            assert_eq!(u64::from(epoch), a);
        }
        thread.join().unwrap();
    });
}

fn flow(client: u8, endpoint: u8, masquerade: bool) -> NewFlow {
    let address = |n| IpAddr::from([10, 0, 0, n]);
    NewFlow {
        original: Tuple {
            source: (address(client), 40_000),
            destination: (address(96), 80),
            protocol: FlowProtocol::Tcp,
        },
        endpoint: (address(endpoint), 8080),
        masquerade: masquerade.then(|| address(50)),
        service: 1,
        opens: false,
        generation: 1,
        admitted: None,
    }
}

#[test]
fn concurrent_inserts_return_same_flow() {
    let now = Instant::now();
    check(move || {
        let table = Arc::new(FlowTable::new(2, 1, now));
        let other = Arc::clone(&table);
        let thread = thread::spawn(move || other.insert(&flow(1, 8, false), Ticks(0)).unwrap());
        let mine = table.insert(&flow(1, 9, false), Ticks(0)).unwrap();
        let theirs = thread.join().unwrap();
        assert_eq!(mine.to(), theirs.to());
        assert_eq!(table.len(), 1);
    });
}

#[test]
fn concurrent_snat_ports_are_unique() {
    let now = Instant::now();
    check(move || {
        let table = Arc::new(FlowTable::new(2, 1, now));
        let other = Arc::clone(&table);
        let thread = thread::spawn(move || other.insert(&flow(1, 9, true), Ticks(0)).unwrap());
        let mine = table.insert(&flow(2, 9, true), Ticks(0)).unwrap();
        let theirs = thread.join().unwrap();
        assert_ne!(mine.to().source, theirs.to().source);
        assert_eq!(table.len(), 2);
    });
}

#[test]
fn stale_hit_does_not_affect_reused_slot() {
    let now = Instant::now();
    check(move || {
        let table = Arc::new(FlowTable::new(1, 1, now));
        let old = table.insert(&flow(1, 8, false), Ticks(0)).unwrap();
        let other = Arc::clone(&table);
        let thread = thread::spawn(move || {
            other.remove(&old);
            other.insert(&flow(2, 9, false), Ticks(0)).unwrap()
        });
        if let Some(found) = table.find(&flow(1, 8, false).original, Ticks(0)) {
            assert_eq!(found.to(), old.to());
            table.note(&found, Ticks(0), 1, 60, tcp::flag::RST);
            table.remove(&found);
        }
        let new = thread.join().unwrap();
        let found = table.find(&flow(2, 9, false).original, Ticks(0));
        assert_eq!(
            found.map(|hit| hit.to()),
            Some(new.to()),
            "a late packet of the old flow must not affect the new one"
        );
        assert_eq!(table.len(), 1);
        // A table of one flow has one count for all endpoints.
        assert_eq!(table.connections((IpAddr::from([10, 0, 0, 9]), 8080)), 1);
    });
}

#[test]
fn admission_does_not_leak_to_reused_slot() {
    let now = Instant::now();
    check(move || {
        let table = Arc::new(FlowTable::new(1, 1, now));
        let first = table.insert(&flow(1, 9, false), Ticks(0)).unwrap();
        let other = Arc::clone(&table);
        let thread = thread::spawn(move || other.set_admitted(&first, 5));
        table.remove(&first);
        // The slot may not be free yet.
        if let Ok(second) = table.insert(&flow(2, 9, false), Ticks(0)) {
            assert!(!second.was_admitted());
            let again = table.find(&flow(2, 9, false).original, Ticks(0));
            assert!(again.is_none_or(|hit| !hit.was_admitted()));
        }
        thread.join().unwrap();
    });
}

#[test]
fn cached_egress_does_not_leak_to_reused_slot() {
    let now = Instant::now();
    let entrance = Entrance::new(Stamp::new(), Ingress::Port(PortIx(1))).unwrap();
    let to = |endpoint| Egress::Port(PortIx(endpoint));
    check(move || {
        let table = Arc::new(FlowTable::new(1, 1, now));
        let first = table.insert(&flow(1, 8, false), Ticks(0)).unwrap();
        table.note(&first, Ticks(0), 2, 60, 0);
        let other = Arc::clone(&table);
        let thread = thread::spawn(move || {
            other.set_shortcut(&first, entrance, to(8));
            look(&other, 1, entrance)
        });
        table.remove(&first);
        // The slot may not be free yet.
        if let Ok(second) = table.insert(&flow(2, 9, false), Ticks(0)) {
            table.note(&second, Ticks(0), 2, 60, 0);
            assert_eq!(look(&table, 2, entrance), None);
            table.set_shortcut(&second, entrance, to(9));
            assert!(look(&table, 2, entrance).is_none_or(|egress| egress == to(9)));
        }
        let seen = thread.join().unwrap();
        assert!(seen.is_none_or(|egress| egress == to(8)));
    });
}

/// Returns the cached egress of the flow of `client`.
fn look(table: &FlowTable, client: u8, entrance: Entrance) -> Option<Egress> {
    table.find(&flow(client, 0, false).original, Ticks(0))?.egress(entrance)
}
