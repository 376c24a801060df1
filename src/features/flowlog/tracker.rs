//! The connections in progress, assembled from the meter's samples of both directions.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use jiff::Timestamp;
use vswitch::flows::{FlowProtocol, Sample, Tuple};
use vswitch::pipeline::metered::Metered;
use vswitch::policy::Direction;
use vswitch::wire::tcp::flag::{FIN, RST, SYN};

use crate::history::{History, OPEN_FLOWS_MAX};
use crate::model::{Connection, Counts, Kind, Path, Verdict};

const OPEN_MAX: usize = 50_000;
const UNANSWERED_MAX: usize = 10_000;
const SERVERS_MAX: usize = 10_000;

/// How long a connection waits for its first reply before it counts as unanswered.
const ANSWER_MS: i64 = 2000;
/// How long a closed connection waits for its last packets.
const CLOSED_MS: i64 = 300;
/// Longer than the pauses between a client's SYNs, and between the keepalives of UDP protocols.
const IDLE_MS: i64 = 70_000;
const ESTABLISHED_MS: i64 = 3_600_000;

/// The lowest port from which Linux sends by default.
pub(crate) const EPHEMERAL_MIN: u16 = 32_768;
const DNS_PORT: u16 = 53;

/// What the tracker needs to know about the cluster.
pub(crate) trait Network {
    /// Returns `None` for a connection that another node records.
    fn path(&mut self, connection: Metered, answered: bool) -> Option<Arc<Path>>;
    /// Returns the direction of a packet, if the switch tracks its connection.
    fn is_reply(&self, tuple: &Tuple) -> Option<bool>;
    fn policy_generation(&self) -> u64;
}

#[derive(Debug)]
pub(crate) struct Tracker {
    /// By the tuple of the client's packets before NAT.
    open: HashMap<Tuple, Box<Open>>,
    /// How many of them have no answer.
    unanswered: usize,
    /// The servers of established TCP connections that are not followed.
    servers: HashSet<(IpAddr, u16)>,
    /// The clients and servers of the previous daemon's last UDP and SCTP flows.
    earlier: HashSet<(SocketAddr, SocketAddr)>,
    started_ms: i64,
    totals: Totals,
    /// The packets of connections for which there was no room.
    pub(crate) lost: u64,
}

#[derive(Debug)]
struct Open {
    path: Option<Arc<Path>>,
    endpoint: (IpAddr, u16),
    is_from_tunnel: bool,
    denied: Option<Direction>,
    lacks_endpoint: bool,
    policy_generation: u64,
    first_ms: i64,
    last_ms: i64,
    /// Of the client and of the server.
    packets: [u64; 2],
    bytes: [u64; 2],
    tcp_flags: [u8; 2],
    /// The bytes that its edge has, once that includes the connection.
    counted: Option<[u64; 2]>,
    has_news: bool,
    answered: bool,
    resumed: bool,
    /// Whether its first packet was taken for a reply only because of its ports.
    is_guessed: bool,
}

/// The counts for the edges since the last sweep, by the address of their path, which is quick to compare.
type Totals = HashMap<(usize, bool), (Arc<Path>, Counts)>;

impl Tracker {
    pub(crate) fn new(servers: impl IntoIterator<Item = (IpAddr, u16)>, now_ms: i64) -> Self {
        let servers = servers.into_iter().take(SERVERS_MAX).collect();
        Self {
            open: HashMap::default(),
            unanswered: 0,
            servers,
            earlier: HashSet::default(),
            started_ms: now_ms,
            totals: Totals::default(),
            lost: 0,
        }
    }

    /// Lets the previous daemon's flows keep their direction.
    pub(crate) fn resume(&mut self, history: &History) {
        self.earlier = history.open_flows.iter().copied().collect();
    }

    /// Returns what [`Tracker::resume`] needs, also of the flows that another node records.
    pub(crate) fn open_flows(&self) -> Vec<(SocketAddr, SocketAddr)> {
        let known = self.open.iter().filter(|(key, open)| {
            matches!(key.protocol, FlowProtocol::Udp | FlowProtocol::Sctp) && !open.is_guessed
        });
        let ends = known.map(|(key, open)| (key.source.into(), open.endpoint.into()));
        ends.chain(self.earlier.iter().copied()).take(OPEN_FLOWS_MAX).collect()
    }

    pub(crate) fn add(
        &mut self,
        sample: &Sample,
        network: &mut impl Network,
        history: &mut History,
        now_ms: i64,
    ) {
        let keys = [sample.before, sample.after.inverse()];
        for (is_reply, key) in
            [false, true].into_iter().zip(&keys).take(if sample.opens { 1 } else { 2 })
        {
            let Some(open) = self.open.get_mut(key) else { continue };
            self.unanswered -= usize::from(!open.answered);
            if let Some(next) = open.successor(key, sample, is_reply, network, now_ms) {
                std::mem::replace(&mut **open, next).finish(key, &mut self.totals, history);
            }
            open.add(sample, is_reply, now_ms);
            self.unanswered += usize::from(!open.answered);
            return;
        }
        let is_tcp = sample.before.protocol == FlowProtocol::Tcp;
        // A late acknowledgment or reset is not a connection.
        if is_tcp && !sample.opens && sample.bytes == 0 {
            return;
        }
        if self.unanswered >= UNANSWERED_MAX {
            self.end_unanswered(history, now_ms);
        }
        if self.open.len() >= OPEN_MAX {
            self.lost += sample.packets;
            return;
        }
        let earlier = if is_tcp { None } else { self.is_earlier_reply(sample) };
        let is_reply =
            earlier.unwrap_or_else(|| !sample.opens && self.is_reply(sample, network, now_ms));
        let key = keys[usize::from(is_reply)];
        let mut open = Open::new(sample, is_reply, now_ms);
        open.is_guessed = is_reply && earlier.is_none();
        open.resumed = is_reply || earlier.is_some() || (is_tcp && !sample.opens);
        open.add(sample, is_reply, now_ms);
        open.describe(&key, network);
        self.unanswered += usize::from(!open.answered);
        self.open.insert(key, Box::new(open));
    }

    /// Makes room during a scan, so that it neither fills the table nor keeps a path for each port.
    fn end_unanswered(&mut self, history: &mut History, now_ms: i64) {
        for (key, mut open) in self.open.extract_if(|_, open| !open.answered) {
            open.finish(&key, &mut self.totals, history);
        }
        self.unanswered = 0;
        self.add_totals(history, now_ms);
    }

    /// Returns the direction of a packet, if the previous daemon has recorded its flow.
    fn is_earlier_reply(&self, sample: &Sample) -> Option<bool> {
        let (from, to) = (sample.before.source.into(), sample.after.destination.into());
        let directions = [((from, to), false), ((to, from), true)];
        directions
            .into_iter()
            .find_map(|(ends, is_reply)| self.earlier.contains(&ends).then_some(is_reply))
    }

    /// Finds the direction of the first packets of a connection that may have begun earlier.
    fn is_reply(&self, sample: &Sample, network: &impl Network, now_ms: i64) -> bool {
        let Tuple { source, destination, protocol } = sample.before;
        let to_ephemeral = destination.1 >= EPHEMERAL_MIN;
        match protocol {
            FlowProtocol::Echo => destination.1 != 0,
            FlowProtocol::Tcp if self.servers.contains(&destination) => false,
            FlowProtocol::Tcp if self.servers.contains(&sample.after.source) => true,
            _ if let Some(is_reply) = network.is_reply(&sample.before) => is_reply,
            FlowProtocol::Tcp => source.1 < destination.1,
            _ if now_ms < self.started_ms + IDLE_MS => to_ephemeral && source.1 < EPHEMERAL_MIN,
            FlowProtocol::Udp | FlowProtocol::Sctp | FlowProtocol::Other(_) => {
                to_ephemeral && source.1 < 1024
            }
        }
    }

    /// Adds the new traffic to the edges, and moves the connections that have ended to the history.
    /// In the last sweep, that is all of them.
    pub(crate) fn sweep(&mut self, history: &mut History, now_ms: i64, is_last: bool) {
        if now_ms >= self.started_ms + IDLE_MS {
            self.earlier = HashSet::default();
        }
        let is_crowded = self.open.len() > OPEN_MAX / 4 * 3;
        self.open.retain(|key, open| {
            if !is_last && (now_ms - open.last_ms).abs() < open.timeout_ms(key, is_crowded) {
                if open.answered || open.denied.is_some() || now_ms - open.first_ms >= ANSWER_MS {
                    open.count(&mut self.totals);
                }
                return true;
            }
            if open.is_established(key) && self.servers.len() < SERVERS_MAX {
                self.servers.insert(key.destination);
            }
            open.finish(key, &mut self.totals, history);
            self.unanswered -= usize::from(!open.answered);
            false
        });
        self.add_totals(history, now_ms);
    }

    fn add_totals(&mut self, history: &mut History, now_ms: i64) {
        for ((_, answered), (path, counts)) in self.totals.drain() {
            history.part(answered).count(&path.edge, counts, time(now_ms));
        }
    }

    pub(crate) fn direct_udp_flows(&self) -> Vec<Tuple> {
        let flows = self.open.iter().filter(|(key, open)| {
            let is_direct = key.protocol == FlowProtocol::Udp && key.destination == open.endpoint;
            is_direct && open.answered && !open.is_guessed
        });
        flows.map(|(key, _)| *key).collect()
    }

    pub(crate) fn connections(&self) -> impl Iterator<Item = Connection> {
        self.open.iter().filter_map(|(key, open)| open.record(key, !open.is_closed()))
    }
}

impl Open {
    fn new(sample: &Sample, is_reply: bool, now_ms: i64) -> Self {
        Self {
            path: None,
            endpoint: if is_reply { sample.before.source } else { sample.after.destination },
            is_from_tunnel: if is_reply { sample.is_to_tunnel } else { sample.is_from_tunnel },
            denied: sample.denied,
            lacks_endpoint: sample.lacks_endpoint,
            policy_generation: 0,
            first_ms: now_ms,
            last_ms: now_ms,
            packets: [0; 2],
            bytes: [0; 2],
            tcp_flags: [0; 2],
            counted: None,
            has_news: false,
            answered: false,
            resumed: false,
            is_guessed: false,
        }
    }

    fn describe(&mut self, key: &Tuple, network: &mut impl Network) {
        let Self { endpoint, is_from_tunnel, denied, lacks_endpoint, .. } = *self;
        let (client, frontend, protocol) = (key.source.0, key.destination, key.protocol);
        self.path = network.path(
            Metered {
                client,
                frontend,
                endpoint,
                protocol,
                is_from_tunnel,
                denied,
                lacks_endpoint,
            },
            self.answered,
        );
        self.policy_generation = network.policy_generation();
    }

    /// Returns the record that replaces this one, if `sample` opens another connection or has another verdict.
    fn successor(
        &mut self,
        key: &Tuple,
        sample: &Sample,
        is_reply: bool,
        network: &mut impl Network,
        now_ms: i64,
    ) -> Option<Self> {
        let is_denied = self.path.as_ref().is_some_and(|path| path.edge.verdict == Verdict::Denied);
        let is_closing = (self.tcp_flags[0] | self.tcp_flags[1]) & (FIN | RST) != 0;
        let has_moved = !is_reply && !is_denied && sample.after.destination != self.endpoint;
        let is_new = has_moved || (sample.opens && (is_closing || self.bytes[1] > 0));
        let has_passed = is_reply && sample.denied.is_none();
        let is_last = sample.bytes == 0 && (is_closing || sample.tcp_flags & (FIN | RST) != 0);
        let may_differ = sample.denied != self.denied
            || (is_denied && has_passed)
            || self.path.as_deref().is_some_and(lacks_name)
            || (!is_last && self.policy_generation != network.policy_generation());
        if !is_new && !may_differ {
            return None;
        }
        let mut next = Self::new(sample, is_reply, now_ms);
        (next.is_from_tunnel, next.is_guessed) = (self.is_from_tunnel, self.is_guessed);
        next.answered = !is_new && sample.denied.is_none() && (self.answered || has_passed);
        next.describe(key, network);
        if is_new {
            return Some(next);
        }
        (self.policy_generation, self.denied) = (next.policy_generation, next.denied);
        let (Some(old), Some(new)) = (&self.path, &next.path) else {
            return (self.path != next.path).then_some(next);
        };
        let [before, after] =
            [old, new].map(|path| (path.edge.verdict, &path.edge.egress, &path.edge.ingress));
        let is_named = lacks_name(old) && !lacks_name(new);
        if before == after && !is_named {
            return None;
        }
        // A new pod has become known, or a reply has disproved the expected denial at the server's node.
        if (is_named || (is_denied && has_passed)) && self.counted.is_none() {
            self.path = next.path;
            return None;
        }
        next.resumed = before.0 == after.0;
        Some(next)
    }

    fn add(&mut self, sample: &Sample, is_reply: bool, now_ms: i64) {
        let side = usize::from(is_reply);
        self.packets[side] += sample.packets;
        self.bytes[side] += sample.bytes;
        self.tcp_flags[side] |= sample.tcp_flags;
        let is_refusal = sample.tcp_flags & (SYN | RST) == RST && sample.bytes == 0;
        self.answered |= is_reply && sample.denied.is_none() && !is_refusal;
        (self.last_ms, self.has_news) = (now_ms, true);
    }

    fn is_closed(&self) -> bool {
        let [client, server] = self.tcp_flags;
        (client | server) & RST != 0 || client & server & FIN != 0
    }

    fn is_established(&self, key: &Tuple) -> bool {
        key.protocol == FlowProtocol::Tcp && self.answered && !self.is_closed()
    }

    fn timeout_ms(&self, key: &Tuple, is_crowded: bool) -> i64 {
        let is_resolved = key.destination.1 == DNS_PORT && self.packets[1] >= self.packets[0];
        match (self.is_established(key), is_crowded) {
            (true, false) => ESTABLISHED_MS,
            (true, true) => ANSWER_MS,
            (false, _) if is_crowded || is_resolved || self.is_closed() => CLOSED_MS,
            (false, _) => IDLE_MS,
        }
    }

    fn count(&mut self, totals: &mut Totals) {
        let Some(path) = self.path.as_ref().filter(|_| std::mem::take(&mut self.has_news)) else {
            return;
        };
        let counted = self.counted.replace(self.bytes);
        let [bytes_sent, bytes_received] =
            [0, 1].map(|side| self.bytes[side] - counted.unwrap_or_default()[side]);
        let total = totals
            .entry((Arc::as_ptr(path).addr(), self.answered))
            .or_insert_with(|| (Arc::clone(path), Counts::default()));
        total.1 += Counts {
            connections: (counted.is_none() && !self.resumed).into(),
            bytes_sent,
            bytes_received,
        };
    }

    fn finish(&mut self, key: &Tuple, totals: &mut Totals, history: &mut History) {
        self.count(totals);
        if let Some(record) = self.record(key, false) {
            history.part(self.answered).push(record);
        }
    }

    fn record(&self, key: &Tuple, open: bool) -> Option<Connection> {
        Some(Connection {
            path: self.path.clone()?,
            first: time(self.first_ms),
            last: time(self.last_ms),
            node: Arc::default(),
            source: key.source.into(),
            destination: self.endpoint.into(),
            answered: self.answered,
            open,
            resumed: self.resumed,
            packets_sent: self.packets[0],
            packets_received: self.packets[1],
            bytes_sent: self.bytes[0],
            bytes_received: self.bytes[1],
        })
    }
}

fn lacks_name(path: &Path) -> bool {
    [path.edge.client.kind, path.edge.server.kind].contains(&Kind::Unknown)
}

fn time(unix_ms: i64) -> Timestamp {
    Timestamp::from_millisecond(unix_ms).expect("it comes from a timestamp")
}

#[cfg(test)]
mod tests;
