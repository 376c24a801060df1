use std::net::IpAddr;

use api::faults::{Effect, End, Filter, Protocol};
use etherparse::{PacketBuilder, SlicedPacket, TransportSlice};
use vswitch::wire::checksum;

use super::*;

const A: [u8; 4] = [10, 0, 1, 2];
const B: [u8; 4] = [10, 0, 2, 2];
/// Another pod of the node of `A`.
const C: [u8; 4] = [10, 0, 1, 3];

fn end(name: &str, range: &str) -> Vec<End> {
    vec![End { name: name.to_owned(), ranges: vec![range.parse().unwrap()], ..End::default() }]
}

fn from_a_to_b(effect: Effect) -> Fault {
    Fault {
        id: 1,
        title: String::new(),
        groups: vec![end("a", "10.0.1.2/32"), end("b", "10.0.2.2/32")],
        one_way: true,
        filter: Filter::default(),
        effect,
        rule: None,
    }
}

/// A frame of 1000 bytes for port 9000, which ends with `number`.
fn datagram(from: [u8; 4], to: [u8; 4], number: u16) -> Vec<u8> {
    let mut frame = Vec::new();
    let builder = PacketBuilder::ethernet2([2; 6], [4; 6]).ipv4(from, to, 64).udp(5000, 9000);
    builder.write(&mut frame, &number.to_be_bytes().repeat(479)).unwrap();
    frame
}

#[derive(Debug, PartialEq, Eq)]
struct Arrival {
    frame: Vec<u8>,
    ms: u64,
}

impl Arrival {
    fn number(&self) -> u16 {
        u16::from_be_bytes(*self.frame.last_chunk().unwrap())
    }
}

struct Bench {
    schedule: Schedule<()>,
    start: Instant,
    ms: u64,
    arrivals: Vec<Arrival>,
}

impl Bench {
    fn new(faults: &[Fault]) -> Self {
        let mut bench = Self {
            schedule: Schedule::default(),
            start: Instant::now(),
            ms: 0,
            arrivals: Vec::new(),
        };
        bench.set(faults);
        bench
    }

    fn now(&self) -> Instant {
        self.start + Duration::from_millis(self.ms)
    }

    fn set(&mut self, faults: &[Fault]) -> Vec<FaultStatus> {
        let request = FaultsRequest { faults: faults.to_vec(), discard: false };
        self.schedule.set(&request, self.now()).unwrap()
    }

    fn send(&mut self, frame: &[u8]) -> Fate {
        let address =
            |at: usize| Party::Address(IpAddr::from(*frame[at..].first_chunk::<4>().unwrap()));
        let route = Route { sender: address(26), source_port: None, receiver: address(30) };
        self.schedule.pass(&Packet::new(frame, &route), &(), self.now())
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms {
            self.schedule.deliver(self.now(), |(), frame| {
                self.arrivals.push(Arrival { frame: frame.to_vec(), ms: self.ms });
                true
            });
            self.ms += 1;
        }
    }

    fn numbers(&self) -> Vec<u16> {
        self.arrivals.iter().map(Arrival::number).collect()
    }

    fn counters(&self) -> Counters {
        self.schedule.status()[0].counters
    }
}

/// Sends 1000 numbered datagrams, one per millisecond.
fn run(effect: Effect) -> Bench {
    let mut bench = Bench::new(&[from_a_to_b(effect)]);
    for number in 0..1000 {
        bench.send(&datagram(A, B, number));
        bench.wait(1);
    }
    bench.wait(500);
    bench
}

#[test]
fn losses_follow_the_seed_whatever_else_is_set() {
    let lossy = Effect { loss: 0.2, seed: 1, ..Effect::default() };
    let bench = run(lossy);
    assert!((760..840).contains(&bench.arrivals.len()));
    assert_eq!(bench.counters().dropped + bench.arrivals.len() as u64, 1000);

    assert_eq!(bench.numbers(), run(Effect { delay_us: 5000, ..lossy }).numbers());
    assert_ne!(bench.numbers(), run(Effect { seed: 2, ..lossy }).numbers());
}

#[test]
fn other_links_do_not_shift_the_losses() {
    let lossy = Effect { loss: 0.2, ..Effect::default() };
    let mut bench = Bench::new(&[Fault { one_way: false, ..from_a_to_b(lossy) }]);
    for number in 0..1000 {
        bench.send(&datagram(B, A, u16::MAX));
        bench.send(&datagram(A, B, number));
        bench.wait(1);
    }

    bench.arrivals.retain(|arrival| arrival.number() != u16::MAX);
    assert_eq!(bench.numbers(), run(lossy).numbers());
}

#[test]
fn delays_duplicates_and_rates_match_their_settings() {
    let none = Effect::default();
    let delay_of = |arrival: &Arrival| arrival.ms - u64::from(arrival.number());

    let delayed = run(Effect { delay_us: 20_000, jitter_us: 5000, ..none }).arrivals;
    assert_eq!(delayed.len(), 1000);
    assert!(delayed.iter().all(|arrival| (20..=25).contains(&delay_of(arrival))));

    let reordered = run(Effect { reorder: 0.1, ..none }).arrivals;
    assert!((70..130).contains(&reordered.iter().filter(|one| delay_of(one) == 10).count()));

    assert!((1070..1130).contains(&run(Effect { duplicate: 0.1, ..none }).arrivals.len()));

    // 4 Mbit/s are 500 frames per second, and the queue holds 50 more.
    let limited = run(Effect { rate_bps: Some(4_000_000), ..none });
    assert!((545..=555).contains(&limited.arrivals.len()));
}

#[test]
fn only_the_first_packets_are_affected() {
    let mut bench =
        Bench::new(&[from_a_to_b(Effect { loss: 1.0, first: Some(2), ..Effect::default() })]);
    let fates = [0, 1, 2].map(|number| bench.send(&datagram(A, B, number)));
    assert_eq!(fates, [Fate::Lost, Fate::Lost, Fate::Unaffected]);
    assert_eq!(bench.counters(), Counters { matched: 3, dropped: 2, ..Counters::default() });
}

#[test]
fn held_packets_arrive_in_order_when_the_last_holder_ends() {
    let hold = from_a_to_b(Effect { hold: true, ..Effect::default() });
    let second = [Fault { id: 2, ..hold.clone() }];
    let mut bench = Bench::new(&[hold, second[0].clone()]);
    for number in 0..3 {
        bench.send(&datagram(A, B, number));
    }

    assert_eq!(bench.set(&second)[0].counters.held, 3);
    bench.wait(1000);
    assert_eq!(bench.arrivals, []);

    bench.set(&[]);
    bench.wait(1);
    assert_eq!(bench.numbers(), [0, 1, 2]);
}

#[test]
fn a_released_packet_meets_each_other_fault_once() {
    let delay = from_a_to_b(Effect { delay_us: 5000, ..Effect::default() });
    let hold = Fault { id: 2, ..from_a_to_b(Effect { hold: true, ..Effect::default() }) };
    let first = Effect { loss: 1.0, first: Some(1), ..Effect::default() };
    let later = Fault { id: 3, ..from_a_to_b(first) };

    let mut bench = Bench::new(&[delay.clone(), hold.clone()]);
    bench.send(&datagram(A, B, 0));
    bench.send(&datagram(A, B, 1));
    bench.set(&[delay.clone(), hold, later.clone()]);
    bench.set(&[delay, later]);
    bench.wait(100);

    assert_eq!(bench.arrivals, [Arrival { frame: datagram(A, B, 1), ms: 5 }]);
    assert_eq!(bench.counters().matched, 2);
}

#[test]
fn a_resumed_fault_continues_its_sequence() {
    let lossy = Effect { loss: 0.2, first: Some(700), ..Effect::default() };
    let mut bench = Bench::new(&[from_a_to_b(lossy)]);
    for number in 0..1000 {
        if number == 500 {
            let saved = serde_json::to_string(bench.schedule.faults()).unwrap();
            bench.schedule = Schedule::default();
            bench.schedule.resume(serde_json::from_str(&saved).unwrap()).unwrap();
        }
        bench.send(&datagram(A, B, number));
        bench.wait(1);
    }

    let undisturbed = run(lossy);
    assert_eq!(bench.numbers(), undisturbed.numbers());
    assert_eq!(bench.counters(), undisturbed.counters());
}

#[test]
fn a_delayed_packet_outlives_its_fault_unless_it_is_discarded() {
    for (discard, expected) in [(false, 1), (true, 0)] {
        let mut bench =
            Bench::new(&[from_a_to_b(Effect { delay_us: 50_000, ..Effect::default() })]);
        bench.send(&datagram(A, B, 0));
        bench.schedule.set(&FaultsRequest { faults: Vec::new(), discard }, bench.now()).unwrap();
        bench.wait(100);
        assert_eq!(bench.arrivals.len(), expected);
    }
}

#[test]
fn a_full_queue_counts_its_losses() {
    let mut bench = Bench::new(&[from_a_to_b(Effect { hold: true, ..Effect::default() })]);
    let frame = datagram(A, B, 0);
    let room = WAITING_LEN_MAX.div_ceil(frame.len());
    for _ in 0..=room {
        bench.send(&frame);
    }
    assert_eq!([bench.counters().held, bench.counters().dropped], [room as u64, 1]);
}

#[test]
fn the_longest_range_and_the_filter_select() {
    let cut = Fault {
        groups: vec![end("a", "10.0.1.2/32"), end("n1", "10.0.1.0/24")],
        ..from_a_to_b(Effect { loss: 1.0, ..Effect::default() })
    };
    let fate = |filter, from, to| {
        Bench::new(&[Fault { filter, ..cut.clone() }]).send(&datagram(from, to, 0))
    };

    let any = Filter::default();
    assert_eq!(fate(any, A, C), Fate::Lost);
    assert_eq!(fate(any, C, A), Fate::Unaffected);
    assert_eq!(fate(any, A, B), Fate::Unaffected);

    for (filter, expected) in [
        (Filter { protocol: Some(Protocol::Udp), port: Some(5000), ..any }, Fate::Lost),
        (Filter { destination_port: Some(9000), ..any }, Fate::Lost),
        (Filter { source_port: Some(9000), ..any }, Fate::Unaffected),
        (Filter { protocol: Some(Protocol::Tcp), ..any }, Fate::Unaffected),
    ] {
        assert_eq!(fate(filter, A, C), expected, "{filter:?}");
    }
}

#[test]
fn corruption_flips_one_bit_of_the_payload() {
    let bench = run(Effect { corrupt: 1.0, ..Effect::default() });
    for (number, Arrival { frame, .. }) in (0..).zip(&bench.arrivals) {
        let sent = datagram(A, B, number);
        let flipped = sent.iter().zip(frame).map(|(one, other)| (one ^ other).count_ones());
        assert_eq!(flipped.sum::<u32>(), 1);
        assert_eq!(frame[..42], sent[..42]);
    }
}

#[test]
fn a_reset_precedes_a_segment_but_not_a_request() {
    let mut bench = Bench::new(&[from_a_to_b(Effect { reset: true, ..Effect::default() })]);
    let builder = || PacketBuilder::ethernet2([2; 6], [4; 6]).ipv4(A, B, 64).tcp(5000, 80, 7, 512);
    let mut request = Vec::new();
    builder().syn().write(&mut request, &[]).unwrap();
    let mut segment = Vec::new();
    builder().ack(9).write(&mut segment, b"data").unwrap();
    bench.send(&request);
    bench.send(&segment);
    bench.wait(1);

    let [first, reset, last] = &bench.arrivals[..] else { panic!("{:?}", bench.arrivals) };
    assert_eq!([&first.frame, &last.frame], [&request, &segment]);
    let parsed = SlicedPacket::from_ethernet(&reset.frame).unwrap();
    let Some(TransportSlice::Tcp(tcp)) = parsed.transport else { panic!("not TCP") };
    assert!(tcp.rst() && tcp.payload().is_empty());
    assert_eq!(tcp.sequence_number(), 7);
    assert!(checksum::is_right(A.into(), B.into(), 6, tcp.slice()));
}

#[test]
fn an_invalid_request_changes_nothing() {
    let valid = from_a_to_b(Effect::default());
    let mut bench = Bench::new(std::slice::from_ref(&valid));
    let invalid = from_a_to_b(Effect { loss: 5.0, ..Effect::default() });
    for faults in [vec![invalid], vec![valid.clone(), valid]] {
        let request = FaultsRequest { faults, discard: false };
        assert!(bench.schedule.set(&request, bench.now()).is_err());
    }
    assert_eq!(bench.schedule.status().len(), 1);
}
