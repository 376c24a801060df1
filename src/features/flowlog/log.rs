//! The flow log of one node.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::HashMap;
use jiff::Timestamp;
use vswitch::flows::{Sample, Tuple};

use crate::file::{self, Snapshot};
use crate::history::{History, Losses};
use crate::idle;
use crate::model::{Connection, Counts, Edge, EdgeTotal, Party};
use crate::names::{Cluster, Names};
use crate::query::{Coverage, NodeLog, Query};
use crate::series::WEEK_S;
use crate::tracker::{Network as _, Tracker};

/// The intervals at which the edges get the new traffic, unused names are freed, and old edges expire.
const INTERVALS_MS: [i64; 3] = [500, 1000, 60_000];

/// The flow log of one node.
#[derive(Debug)]
pub struct Log {
    tracker: Tracker,
    names: Names,
    pub(crate) history: History,
    maintained_ms: i64,
    lost_packets: u64,
}

impl Log {
    /// Creates an empty log. `servers` are those of the TCP connections that are open already.
    pub fn new(now: Timestamp, servers: impl IntoIterator<Item = (IpAddr, u16)>) -> Self {
        let tracker = Tracker::new(servers, now.as_millisecond());
        Self {
            tracker,
            names: Names::default(),
            history: History::new(now),
            maintained_ms: 0,
            lost_packets: 0,
        }
    }

    /// Continues the history in a file from [`Snapshot::encode`].
    ///
    /// # Errors
    /// Fails if the file is damaged. The log keeps what precedes the damage.
    pub fn load(&mut self, file: &[u8], now: Timestamp) -> io::Result<()> {
        let result = file::read(file, &mut self.history, &mut self.names.interner, now);
        self.tracker.resume(&self.history);
        result
    }

    /// Records the meter's samples.
    pub fn add(&mut self, samples: &[Sample], cluster: Cluster<'_>, now: Timestamp) {
        let (mut naming, now_ms) = (self.names.of(cluster), now.as_millisecond());
        samples
            .iter()
            .for_each(|sample| self.tracker.add(sample, &mut naming, &mut self.history, now_ms));
    }

    /// Records the edges of all open TCP connections. `sockets` are the pods' established ones, from client to server.
    pub fn add_open(&mut self, sockets: &[Tuple], cluster: Cluster<'_>, now: Timestamp) {
        let mut naming = self.names.of(cluster);
        let paths = idle::connections(sockets, cluster)
            .into_iter()
            .filter_map(|open| naming.path(open, true));
        for path in paths {
            self.history.part(true).count(&path.edge, Counts::default(), now);
        }
    }

    /// Uses this log as an archive: adds the answered ones among other nodes' `edges`, without their counts.
    pub fn archive(&mut self, edges: Vec<EdgeTotal>, now: Timestamp) {
        for total in edges.into_iter().filter(|total| total.answered) {
            let EdgeTotal { edge, last, .. } = self.names.interner.total(total);
            let part = self.history.part(true);
            if part.edges.get(&edge).is_none_or(|known| known.series.last_s() < last.as_second()) {
                part.count(&edge, Counts::default(), last);
            }
        }
        self.history.tidy(now);
        self.names.interner.tidy();
    }

    /// Records the packets that the meter has `lost`, and runs the timers.
    pub fn maintain(&mut self, lost: u64, cluster: Cluster<'_>, now: Timestamp) {
        let packets = lost + std::mem::take(&mut self.tracker.lost);
        if packets > 0 {
            self.lost_packets += packets;
            self.history.losses.add(Losses { packets, ..Losses::default() }, now.as_second());
        }
        let now_ms = now.as_millisecond();
        let before_ms = std::mem::replace(&mut self.maintained_ms, now_ms);
        let [sweeps, frees, expires] =
            INTERVALS_MS.map(|interval| before_ms / interval != now_ms / interval);
        if sweeps {
            self.tracker.sweep(&mut self.history, now_ms, false);
        }
        if frees {
            self.names.tidy(cluster);
        }
        if expires {
            self.history.tidy(now);
        }
    }

    /// Copies the history. The last copy includes the open connections.
    pub fn snapshot(&mut self, is_last: bool, now: Timestamp) -> Snapshot {
        self.history.open_flows = self.tracker.open_flows();
        self.tracker.sweep(&mut self.history, now.as_millisecond(), is_last);
        Snapshot::of(&self.history, now)
    }

    /// Returns the answered UDP flows that use no Service, as their clients have opened them.
    pub fn direct_udp_flows(&self) -> Vec<Tuple> {
        self.tracker.direct_udp_flows()
    }

    /// The number of edges.
    pub fn edge_count(&self) -> usize {
        self.history.parts.iter().map(|part| part.edges.len()).sum()
    }

    /// The packets that were forwarded without being recorded, since the log was created.
    pub fn lost_packets(&self) -> u64 {
        self.lost_packets
    }

    /// Returns the latest records that match.
    pub fn query(&mut self, query: &Query, now: Timestamp) -> NodeLog {
        self.tracker.sweep(&mut self.history, now.as_millisecond(), false);
        let start_s = now.as_second() - i64::from(query.since_s).min(WEEK_S);
        let Losses { packets, edges, downtime_s } = self.history.losses.since(start_s);
        let start = Timestamp::from_second(start_s).unwrap_or_default();
        let overwritten = self.history.parts.iter().filter(|part| !query.edges && part.is_full());
        let oldest = overwritten.filter_map(|part| Some(part.connections.front()?.last)).max();
        let coverage = Coverage {
            since: start.max(self.history.started),
            connections_since: oldest.filter(|oldest| *oldest > start),
            lost_packets: packets,
            evicted_edges: edges,
            downtime_s,
        };
        let mut log = NodeLog { coverage, ..NodeLog::default() };
        // One more shows that there are more.
        let count = query.limit() + 1;
        if query.edges {
            log.edges = self.edges(query, start_s);
            log.edges.sort_unstable_by_key(|total| Reverse(total.last));
            log.edges.truncate(count);
            if !query.labels {
                remove_labels(&mut log.edges);
            }
        } else {
            log.connections = self.connections(query, start, count);
        }
        log
    }

    fn edges(&self, query: &Query, start_s: i64) -> Vec<EdgeTotal> {
        let mut found = Vec::new();
        for (answered, part) in [false, true].into_iter().zip(&self.history.parts) {
            let edges = part
                .edges
                .iter()
                .filter(|(edge, record)| record.series.last_s() >= start_s && query.has_edge(edge));
            found.extend(edges.map(|(edge, record)| {
                EdgeTotal {
                    edge: Edge::clone(edge),
                    answered,
                    counts: record.series.since(start_s),
                    first: record.first,
                    last: Timestamp::from_second(record.series.last_s())
                        .unwrap_or_default()
                        .max(record.first),
                }
            }));
        }
        found
    }

    fn connections(&self, query: &Query, start: Timestamp, count: usize) -> Vec<Connection> {
        let keep_latest = |found: &mut Vec<Connection>| {
            found.sort_unstable_by_key(|connection| Reverse(connection.last));
            found.truncate(count);
        };
        let ended = self.history.parts.iter().flat_map(|part| &part.connections).cloned();
        let mut found = Vec::new();
        for connection in ended.chain(self.tracker.connections()) {
            if connection.last >= start && query.has_connection(&connection) {
                found.push(connection);
            }
            if found.len() > 2 * count {
                keep_latest(&mut found);
            }
        }
        keep_latest(&mut found);
        found
    }
}

fn remove_labels(edges: &mut [EdgeTotal]) {
    let mut bare = HashMap::default();
    for party in edges.iter_mut().flat_map(|total| [&mut total.edge.client, &mut total.edge.server])
    {
        let without_labels = || Arc::new(Party { labels: BTreeMap::new(), ..Party::clone(party) });
        *party = Arc::clone(bare.entry(Arc::clone(party)).or_insert_with(without_labels));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{ONE, at, edge};

    #[test]
    fn a_query_can_omit_the_labels() {
        let mut log = Log::new(at(0), []);
        log.history.part(true).count(&edge("web", "db", 80), ONE, at(0));
        for labels in [false, true] {
            let found = log.query(&Query { edges: true, labels, ..Query::default() }, at(0));
            let server = &found.edges[0].edge.server;
            assert_eq!((server.name.as_str(), server.labels.contains_key("app")), ("db", labels));
        }
    }
}
