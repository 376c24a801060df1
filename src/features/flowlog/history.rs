//! What a node remembers: the edges of a week, and the latest connections.
//!
//! Unanswered traffic has its own limits, so that a port scan displaces nothing that has worked.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::{AddAssign, Range};
use std::sync::Arc;

use foldhash::HashMap;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::model::{Connection, Counts, Edge, Kind, Party, Verdict};
use crate::series::{Series, WEEK_S};

#[derive(Debug, Clone, Copy)]
struct Limits {
    edges: usize,
    edges_per_client: usize,
    connections: usize,
}

const UNANSWERED: Limits = Limits { edges: 2000, edges_per_client: 100, connections: 5000 };
const ANSWERED: Limits = Limits { edges: 10_000, edges_per_client: 1000, connections: 20_000 };

pub(crate) const OPEN_FLOWS_MAX: usize = 20_000;

/// Enough for 64 hops with three probes each.
pub(crate) const TRACEROUTE_PORTS: Range<u16> = 33_434..33_626;

/// At a limit, the edges that have been idle for this long make room.
const IDLE_S: i64 = 86_400;

#[derive(Debug)]
pub(crate) struct History {
    /// When the recording began.
    pub(crate) started: Timestamp,
    pub(crate) losses: Series<Losses>,
    /// The unanswered and the answered traffic.
    pub(crate) parts: [Part; 2],
    /// The clients and servers of the UDP and SCTP flows at the last save. Their packets show no direction.
    pub(crate) open_flows: Vec<(SocketAddr, SocketAddr)>,
}

/// What the log lacks.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Losses {
    pub(crate) packets: u64,
    pub(crate) edges: u64,
    pub(crate) downtime_s: u64,
}

impl AddAssign for Losses {
    fn add_assign(&mut self, more: Self) {
        self.packets = self.packets.saturating_add(more.packets);
        self.edges = self.edges.saturating_add(more.edges);
        self.downtime_s = self.downtime_s.saturating_add(more.downtime_s);
    }
}

#[derive(Debug)]
pub(crate) struct Part {
    limits: Limits,
    /// A snapshot shares the records.
    pub(crate) edges: HashMap<Arc<Edge>, Arc<Record>>,
    per_client: HashMap<Quota, usize>,
    pub(crate) connections: VecDeque<Connection>,
}

/// The edges that share a client's limit.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Quota {
    /// External addresses count as one client, so that they leave room for the pods.
    client: Option<Arc<Party>>,
    /// UDP such as syslog works without an answer, so the client's failures must leave room for it.
    may_be_one_way: bool,
}

impl Quota {
    fn of(edge: &Edge) -> Self {
        let may_be_one_way = &*edge.protocol == "UDP"
            && edge.verdict != Verdict::Denied
            && !TRACEROUTE_PORTS.contains(&edge.port);
        Self {
            client: (edge.client.kind != Kind::Address).then(|| Arc::clone(&edge.client)),
            may_be_one_way,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) first: Timestamp,
    pub(crate) series: Series<Counts>,
}

impl History {
    pub(crate) fn new(now: Timestamp) -> Self {
        let part = |limits| Part {
            limits,
            edges: HashMap::default(),
            per_client: HashMap::default(),
            connections: VecDeque::new(),
        };
        Self {
            started: now,
            losses: Series::default(),
            parts: [UNANSWERED, ANSWERED].map(part),
            open_flows: Vec::new(),
        }
    }

    pub(crate) fn part(&mut self, answered: bool) -> &mut Part {
        &mut self.parts[usize::from(answered)]
    }

    /// Removes what has expired, and makes room for new edges.
    pub(crate) fn tidy(&mut self, now: Timestamp) {
        let edges = self.parts.iter_mut().map(|part| part.tidy(now.as_second())).sum();
        if edges > 0 {
            self.losses.add(Losses { edges, ..Losses::default() }, now.as_second());
        }
    }
}

impl Part {
    pub(crate) fn push(&mut self, connection: Connection) {
        if self.is_full() {
            self.connections.pop_front();
        }
        // A ring touches all of its capacity.
        self.connections.reserve_exact(self.limits.connections - self.connections.len());
        self.connections.push_back(connection);
    }

    /// Whether older connections may have been dropped.
    pub(crate) fn is_full(&self) -> bool {
        self.connections.len() >= self.limits.connections
    }

    pub(crate) fn count(&mut self, edge: &Edge, counts: Counts, now: Timestamp) {
        let record = match self.edges.get_mut(edge) {
            Some(record) => record,
            None => self.record(self.within_limits(edge), now),
        };
        Arc::make_mut(record).series.add(counts, now.as_second());
    }

    /// Adds a saved edge.
    pub(crate) fn restore(&mut self, edge: Edge, record: Record) {
        if self.edges.len() < 2 * self.limits.edges {
            let first = record.first;
            *self.record(edge, first) = Arc::new(record);
        }
    }

    fn record(&mut self, edge: Edge, first: Timestamp) -> &mut Arc<Record> {
        self.edges.entry(Arc::new(edge)).or_insert_with_key(|edge| {
            *self.per_client.entry(Quota::of(edge)).or_default() += 1;
            Arc::new(Record { first, series: Series::default() })
        })
    }

    /// Returns a new edge, or the one that sums up what does not fit.
    fn within_limits(&self, edge: &Edge) -> Edge {
        let other = || Arc::new(Party::new(Kind::Other, "(other)"));
        let client = if self.edges.len() >= self.limits.edges {
            other()
        } else if self.per_client.get(&Quota::of(edge)) >= Some(&self.limits.edges_per_client) {
            if edge.client.kind == Kind::Address {
                return self.within_limits(&Edge { client: other(), ..edge.clone() });
            }
            Arc::clone(&edge.client)
        } else {
            return edge.clone();
        };
        Edge {
            client,
            server: other(),
            verdict: edge.verdict,
            at_server: edge.at_server,
            ..Edge::default()
        }
    }

    /// Returns the number of edges that were removed before their time.
    fn tidy(&mut self, now_s: i64) -> u64 {
        while self
            .connections
            .pop_front_if(|oldest| oldest.last.as_second() < now_s - WEEK_S)
            .is_some()
        {}
        let idle = self.edges.iter().map(|(edge, record)| (record.series.last_s(), edge));
        let mut idle = Vec::from_iter(
            idle.filter(|(last_s, _)| *last_s < now_s - IDLE_S)
                .map(|(last_s, edge)| (last_s, Arc::clone(edge))),
        );
        idle.sort_unstable();
        let mut evicted = 0;
        for (last_s, edge) in idle {
            let of_client = self.per_client.entry(Quota::of(&edge)).or_insert(1);
            let is_crowded = self.edges.len() > self.limits.edges / 10 * 9
                || *of_client > self.limits.edges_per_client / 10 * 9;
            let is_expired = last_s < now_s - WEEK_S;
            if is_expired || is_crowded {
                self.edges.remove(&edge);
                *of_client -= 1;
                evicted += u64::from(!is_expired);
            }
        }
        self.per_client.retain(|_, count| *count > 0);
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{ONE, at, edge};

    #[test]
    fn a_scan_is_summed_up_and_displaces_nothing() {
        let mut history = History::new(at(0));
        (1..=5000)
            .for_each(|port| history.part(false).count(&edge("scanner", "db", port), ONE, at(0)));
        for (answered, edge) in [(true, edge("scanner", "db", 80)), (false, edge("web", "db", 80))]
        {
            history.part(answered).count(&edge, ONE, at(0));
            assert!(history.part(answered).edges.contains_key(&edge));
        }
        let edges = &history.part(false).edges;
        assert_eq!(edges.len(), 102);
        let (_, rest) = edges.iter().find(|(edge, _)| edge.server.kind == Kind::Other).unwrap();
        assert_eq!(rest.series.since(0).connections, 4900);
    }

    #[test]
    fn a_full_table_gives_up_its_oldest_edges_after_a_day_and_all_after_a_week() {
        let mut history = History::new(at(0));
        for second in 0..11_000 {
            history.part(true).count(&edge(&format!("c{second}"), "db", 80), ONE, at(second));
        }
        for (now_s, left, lost) in
            [(IDLE_S, 10_001, 0), (2 * IDLE_S, 9000, 1001), (8 * IDLE_S, 0, 1001)]
        {
            history.tidy(at(now_s));
            assert_eq!(
                (history.part(true).edges.len(), history.losses.since(0).edges),
                (left, lost)
            );
            assert_eq!(history.part(true).edges.contains_key(&edge("c1001", "db", 80)), left > 0);
        }
    }

    #[test]
    fn traceroute_and_refusals_leave_room_for_one_way_udp() {
        let udp = |port| Edge { protocol: "UDP".into(), ..edge("web", "db", port) };
        let mut history = History::new(at(0));
        let failures = TRACEROUTE_PORTS.flat_map(|port| [udp(port), edge("web", "db", port)]);
        for edge in failures.chain([udp(8125)]) {
            history.part(false).count(&edge, ONE, at(0));
        }
        assert!(history.part(false).edges.contains_key(&udp(8125)));
    }

    #[test]
    fn external_clients_share_one_limit_and_their_sum_names_the_server() {
        let from = |kind, name: String| Edge {
            client: Party::new(kind, name).into(),
            ..edge("", "web", 80)
        };
        let mut history = History::new(at(0));
        for number in 0..1500 {
            history.part(true).count(&from(Kind::Address, number.to_string()), ONE, at(0));
        }
        let edges = &history.part(true).edges;
        let rest = edges[&from(Kind::Other, "(other)".into())].series.since(0);
        assert_eq!((edges.len(), rest.connections), (1001, 500));
    }
}
