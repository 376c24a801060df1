//! The meter: a ring in which the data path counts packets by tuple, for the flow log.
//!
//! ```text
//!         tail            floor            head
//!  ─ free ─┼─ read once ───┼──── open ──────┼─ free ─
//!                                 ▲
//!            hash of the tuple ─► index ─► chain of open records
//! ```
//!
//! A packet adds to the open record of its tuple, or appends one. The reader closes the open records and
//! takes their counts. It takes them again in its next round, for writers that had found a record just
//! before, and then frees them. Nothing waits, and no forwarding decision depends on the meter: in a full
//! ring, a packet is only counted as lost.
//!
//! The eBPF programs write to the same memory, with the layout in `meter.h`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Deref;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::{FlowProtocol, Tuple};
use crate::policy::Direction;
use crate::wire::tcp;

const RECORDS: u64 = 1 << 15;
const ROW_LEN: usize = 16;
const INDEX_BITS: u32 = 15;
const INDEX_ROWS: u64 = (1 << INDEX_BITS) / ROW_LEN as u64;
/// Records that stay free, because concurrent writers all see the same room.
const SLACK: u64 = 1024;
const CHAIN_MAX: usize = 4;

/// The words of a record. A link is a record's number plus one, so that zero means none.
const OWN_LINK: usize = 0;
const NEXT_LINK: usize = 1;
const BEFORE: usize = 2;
const ROUTE: usize = 7;
const AFTER: usize = 8;
const PACKETS: usize = 13;
const BYTES: usize = 14;
const TCP_FLAGS: usize = 15;

/// The words of the last row.
const FLOOR: usize = 0;
const TAIL: usize = 1;
const HEAD: usize = 8;
const LOST: usize = 9;

/// The bits of a record's `ROUTE`.
const FROM_TUNNEL: u64 = 1;
const TO_TUNNEL: u64 = 2;
const DENIED_EGRESS: u64 = 4;
const DENIED_INGRESS: u64 = 8;
const OPENS: u64 = 16;
const LACKS_ENDPOINT: u64 = 32;

/// Packets of one direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Their tuple before NAT.
    pub before: Tuple,
    /// The same after NAT.
    pub after: Tuple,
    /// Whether they came from another node.
    pub is_from_tunnel: bool,
    /// Whether they went to another node.
    pub is_to_tunnel: bool,
    /// The policies that dropped them, if any.
    pub denied: Option<Direction>,
    /// Whether they were dropped because their Service has no endpoint.
    pub lacks_endpoint: bool,
    /// Whether the first of them requests a TCP connection.
    pub opens: bool,
    /// Which of the TCP flags SYN, FIN and RST they had. The other bits mean nothing.
    pub tcp_flags: u8,
    /// Their number on the wire.
    pub packets: u64,
    /// Their bytes after the transport header, which segmentation does not change.
    pub bytes: u64,
}

/// See the module documentation.
pub struct Meter(Box<dyn Deref<Target = [AtomicU64]> + Send + Sync>);

impl Meter {
    /// The records, the index and the positions.
    #[allow(clippy::cast_possible_truncation, reason = "a small constant")]
    pub const ROWS: u32 = (RECORDS + INDEX_ROWS + 1) as u32;
    /// The length of its memory.
    pub const WORDS: usize = Self::ROWS as usize * ROW_LEN;

    /// Uses memory that is zeroed, or that an earlier meter has left.
    ///
    /// # Panics
    /// Unless it has [`Meter::WORDS`] words.
    pub fn over(memory: impl Deref<Target = [AtomicU64]> + Send + Sync + 'static) -> Self {
        assert_eq!(memory.len(), Self::WORDS);
        Self(Box::new(memory))
    }

    pub(crate) fn count(&self, sample: &Sample) {
        let rows = Rows(self.0.as_chunks().0);
        let Some(record) = rows.open_record(sample) else {
            rows.positions()[LOST].fetch_add(sample.packets, Relaxed);
            return;
        };
        if sample.tcp_flags & (tcp::flag::FIN | tcp::flag::SYN | tcp::flag::RST) != 0 {
            record[TCP_FLAGS].fetch_or(sample.tcp_flags.into(), Relaxed);
        }
        record[BYTES].fetch_add(sample.bytes, Relaxed);
        // The reader ignores a record without packets, so these come last.
        record[PACKETS].fetch_add(sample.packets, Release);
    }

    /// Passes on what was counted since the last call, in the order of each tuple's first packet. Returns
    /// the number of packets that found no room. Only one thread may call this.
    pub fn drain(&self, mut each: impl FnMut(Sample)) -> u64 {
        let rows = Rows(self.0.as_chunks().0);
        let positions = rows.positions();
        let head = positions[HEAD].load(Acquire);
        let floor = positions[FLOOR].swap(head, Release);
        (positions[TAIL].load(Relaxed)..floor)
            .filter_map(|number| rows.take(number))
            .for_each(&mut each);
        positions[TAIL].store(floor, Release);
        (floor..head).filter_map(|number| rows.take(number)).for_each(each);
        positions[LOST].swap(0, Relaxed)
    }
}

impl Default for Meter {
    fn default() -> Self {
        Self::over(Vec::from_iter((0..Self::WORDS).map(|_| AtomicU64::new(0))))
    }
}

impl fmt::Debug for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Meter").finish_non_exhaustive()
    }
}

type Row = [AtomicU64; ROW_LEN];

struct Rows<'m>(&'m [Row]);

impl Rows<'_> {
    fn open_record(&self, sample: &Sample) -> Option<&Row> {
        let (positions, before, route) =
            (self.positions(), encode(&sample.before), route_of(sample));
        let hash = before.iter().fold(0, |hash: u64, word| {
            (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        });
        let place = hash >> (64 - INDEX_BITS);
        let chain = &self.row(RECORDS + place / ROW_LEN as u64)
            [usize::from(place.to_le_bytes()[0]) % ROW_LEN];
        let (first, floor) = (chain.load(Acquire), positions[FLOOR].load(Relaxed));
        let mut link = first;
        for _ in 0..CHAIN_MAX {
            if link <= floor {
                break;
            }
            let record = self.row((link - 1) % RECORDS);
            if read(record, BEFORE) == before && (record[ROUTE].load(Relaxed) ^ route) & !OPENS == 0
            {
                // A new connection on the same ports gets its own records.
                if sample.tcp_flags & tcp::flag::SYN != 0 {
                    break;
                }
                return Some(record);
            }
            link = record[NEXT_LINK].load(Relaxed);
        }
        let tail = positions[TAIL].load(Acquire);
        if positions[HEAD].load(Relaxed) - tail >= RECORDS - SLACK {
            return None;
        }
        let number = positions[HEAD].fetch_add(1, Relaxed);
        let record = self.row(number % RECORDS);
        let words = [first]
            .into_iter()
            .chain(before)
            .chain([route])
            .chain(encode(&sample.after))
            .chain([0; 3]);
        record[NEXT_LINK..].iter().zip(words).for_each(|(place, word)| place.store(word, Relaxed));
        record[OWN_LINK].store(number + 1, Release);
        chain.store(number + 1, Release);
        Some(record)
    }

    fn take(&self, number: u64) -> Option<Sample> {
        let record = self.row(number % RECORDS);
        if record[PACKETS].load(Relaxed) == 0 || record[OWN_LINK].load(Acquire) != number + 1 {
            return None;
        }
        let route = record[ROUTE].load(Relaxed);
        // Only the first sample of a record opens its connection.
        record[ROUTE].store(route & !OPENS, Relaxed);
        Some(Sample {
            packets: record[PACKETS].swap(0, Acquire),
            bytes: record[BYTES].swap(0, Relaxed),
            tcp_flags: record[TCP_FLAGS].load(Relaxed).to_le_bytes()[0],
            before: decode(read(record, BEFORE)),
            after: decode(read(record, AFTER)),
            is_from_tunnel: route & FROM_TUNNEL != 0,
            is_to_tunnel: route & TO_TUNNEL != 0,
            opens: route & OPENS != 0,
            lacks_endpoint: route & LACKS_ENDPOINT != 0,
            denied: match route & (DENIED_EGRESS | DENIED_INGRESS) {
                0 => None,
                DENIED_EGRESS => Some(Direction::Egress),
                _ => Some(Direction::Ingress),
            },
        })
    }

    fn positions(&self) -> &Row {
        self.row(RECORDS + INDEX_ROWS)
    }

    fn row(&self, ix: u64) -> &Row {
        &self.0[usize::try_from(ix).expect("there are few rows")]
    }
}

fn route_of(sample: &Sample) -> u64 {
    let bits = [
        (sample.is_from_tunnel, FROM_TUNNEL),
        (sample.is_to_tunnel, TO_TUNNEL),
        (sample.denied == Some(Direction::Egress), DENIED_EGRESS),
        (sample.denied == Some(Direction::Ingress), DENIED_INGRESS),
        (sample.opens, OPENS),
        (sample.lacks_endpoint, LACKS_ENDPOINT),
    ];
    bits.into_iter().map(|(is_set, bit)| u64::from(is_set) * bit).sum()
}

fn read(record: &Row, at: usize) -> [u64; 5] {
    std::array::from_fn(|ix| record[at + ix].load(Relaxed))
}

/// The programs' `struct tuple`.
#[derive(zerocopy::FromBytes, zerocopy::IntoBytes)]
#[repr(C)]
struct Encoded {
    addresses: [[u8; 16]; 2],
    ports: [[u8; 2]; 2],
    protocol: [u8; 4],
}

fn encode(tuple: &Tuple) -> [u64; 5] {
    let ends = [tuple.source, tuple.destination];
    zerocopy::transmute!(Encoded {
        addresses: ends.map(|(address, _)| match address {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
            IpAddr::V6(v6) => v6.octets(),
        }),
        ports: ends.map(|(_, port)| port.to_be_bytes()),
        protocol: [tuple.protocol.number(), 0, 0, 0],
    })
}

fn decode(words: [u64; 5]) -> Tuple {
    let Encoded { addresses, ports, protocol } = zerocopy::transmute!(words);
    let [source, destination] = [0, 1]
        .map(|end| (Ipv6Addr::from(addresses[end]).to_canonical(), u16::from_be_bytes(ports[end])));
    Tuple { source, destination, protocol: FlowProtocol::from_number(protocol[0]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(port: u16) -> Sample {
        let tuple = |address: &str| {
            let address = address.parse().unwrap();
            Tuple {
                source: (address, port),
                destination: (address, 80),
                protocol: FlowProtocol::Tcp,
            }
        };
        Sample {
            before: tuple("10.0.0.1"),
            after: tuple("fd00::1"),
            is_from_tunnel: true,
            is_to_tunnel: false,
            denied: None,
            lacks_endpoint: false,
            opens: false,
            tcp_flags: 0,
            packets: 1,
            bytes: 10,
        }
    }

    fn drain(meter: &Meter) -> (Vec<Sample>, u64) {
        let mut samples = Vec::new();
        let lost = meter.drain(|sample| samples.push(sample));
        (samples, lost)
    }

    #[test]
    fn packets_are_summed_by_tuple_and_verdict_until_the_next_request() {
        let (meter, request) =
            (Meter::default(), Sample { opens: true, tcp_flags: tcp::flag::SYN, ..sample(1) });
        let denied = Sample { denied: Some(Direction::Ingress), ..sample(1) };
        [request, sample(2), denied, sample(1), request]
            .iter()
            .for_each(|sample| meter.count(sample));
        let sum = Sample { packets: 2, bytes: 20, ..request };
        assert_eq!(drain(&meter), (vec![sum, sample(2), denied, request], 0));
        meter.count(&sample(1));
        assert_eq!(drain(&meter), (vec![sample(1)], 0));
    }

    #[test]
    fn a_full_ring_counts_its_losses_and_recovers() {
        let meter = Meter::default();
        for _ in 0..3 {
            std::thread::scope(|scope| {
                for ports in [0..20_000, 20_000..40_000] {
                    scope.spawn(|| ports.for_each(|port| meter.count(&sample(port))));
                }
            });
            let (samples, lost) = drain(&meter);
            assert!(samples.len() > 30_000 && lost > 0);
            assert_eq!(samples.len() as u64 + lost, 40_000);
            assert_eq!(drain(&meter), (Vec::new(), 0));
        }
    }
}
