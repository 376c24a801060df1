//! Probe scheduling for all nodes. Nodes with traffic are probed twice a second. Idle nodes share a
//! fixed probe budget, so their cost does not grow with the cluster.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use vswitch::mac::Mac;
use vswitch::port::NodeIx;
use vswitch::wire::ETHERNET_LEN;

use super::message::{Kind, Message, PROBE_LEN_MAX, REPLY_LEN};
use super::probe::{BEAT, PathEvent, PathProbe, PathReport};
use super::responder::Reply;
use crate::node_id::NodeId;
use crate::subnet::inner_mtu;

/// Probe interval for an idle node in a small cluster, short enough to detect a path change within
/// three seconds.
pub const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// Probe budget per second for active nodes, excluding MTU searches. Beyond 250 active nodes the
/// interval grows. The idle budget applies instead if it is larger.
pub const ACTIVE_PER_S: u32 = 500;

/// How long a node stays active after traffic to it.
const ACTIVE_FOR: Duration = Duration::from_secs(3);

/// Polling interval for the traffic flags.
const SWEEP: Duration = Duration::from_millis(500);

/// Delay before the first probe of a new node, which rejects probes until it knows this node.
pub const FIRST: Duration = Duration::from_secs(3);

/// Pause between the first probes of nodes that became known at once.
const STAGGER: Duration = Duration::from_millis(5);

/// Capacity of the event queue. The reports still reflect dropped events.
const FINDINGS_MAX: usize = 1024;

/// A node to probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathTarget {
    /// The node's id.
    pub id: NodeId,
    /// Where it receives VXLAN.
    pub to: SocketAddr,
    /// The address of its tunnel endpoint.
    pub vtep_mac: Mac,
    /// The lesser MTU of both ends' interfaces.
    pub max: u16,
    /// Whether the node runs a Weft daemon, which answers probes.
    pub answers: bool,
}

/// The result of sending a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The probe was sent, or was dropped for a reason other than a full buffer.
    Sent,
    /// The send buffer was full.
    NoRoom,
}

/// Probe totals since the daemon started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProbeCounters {
    /// Probes that were sent.
    pub sent: u64,
    /// Replies to them.
    pub replies: u64,
    /// Unsolicited or late replies.
    pub unasked: u64,
}

/// The probe state of all paths.
#[derive(Debug)]
pub struct Paths {
    idle_per_s: u32,
    rng: StdRng,
    /// Node ids, indexed as in the switch's tables.
    order: Vec<NodeId>,
    paths: BTreeMap<NodeId, Path>,
    by_address: BTreeMap<IpAddr, NodeId>,
    next_sweep: Instant,
    findings: VecDeque<(NodeId, PathEvent)>,
    counters: ProbeCounters,
}

#[derive(Debug)]
struct Path {
    target: PathTarget,
    probe: PathProbe,
    active_until: Option<Instant>,
}

impl Paths {
    /// Creates an empty set. `idle_per_s` (at least 1) limits probes per second to idle nodes, so
    /// the interval grows with their number. `seed` determines all nonces.
    pub fn new(idle_per_s: u32, seed: u64, now: Instant) -> Self {
        Self {
            idle_per_s: idle_per_s.max(1),
            rng: StdRng::seed_from_u64(seed),
            order: Vec::new(),
            paths: BTreeMap::new(),
            by_address: BTreeMap::new(),
            next_sweep: now,
            findings: VecDeque::new(),
            counters: ProbeCounters::default(),
        }
    }

    /// Sets the nodes to probe, in the order of the switch's tables. Existing paths keep their
    /// state.
    pub fn set_targets(&mut self, targets: Vec<PathTarget>, now: Instant) {
        let nodes = u32::try_from(targets.len()).unwrap_or(u32::MAX);
        let idle = IDLE_PAUSE.max(Duration::from_secs(1) * nodes / self.idle_per_s);
        let mut former = std::mem::take(&mut self.paths);
        self.order.clear();
        self.by_address.clear();
        let mut first = now + FIRST;
        for target in targets {
            self.order.push(target.id);
            self.by_address.insert(target.to.ip(), target.id);
            let same = former.remove(&target.id).filter(|former| {
                former.target.to == target.to && former.target.answers == target.answers
            });
            let path = match same {
                Some(mut path) => {
                    path.probe.set_max(target.max, now);
                    path.probe.set_idle_pause(idle);
                    path.target = target;
                    path
                }
                None => {
                    first += STAGGER;
                    let small = outer_len(REPLY_LEN, target.to.ip());
                    let start = target.answers.then_some(first);
                    let probe = PathProbe::new(small, target.max, idle, now, start);
                    Path { target, probe, active_until: None }
                }
            };
            self.paths.insert(path.target.id, path);
        }
    }

    /// Runs due work: polls `is_active` once per node and passes each due probe, with its frame
    /// length, to `send`.
    pub fn turn(
        &mut self,
        now: Instant,
        is_active: impl Fn(NodeIx) -> bool,
        mut send: impl FnMut(&PathTarget, &Message) -> Outcome,
    ) {
        if self.next_sweep <= now {
            self.next_sweep = now + SWEEP;
            self.sweep(now, is_active);
        }
        let Self { rng, paths, findings, counters, .. } = self;
        for (id, Path { target, probe, .. }) in paths {
            if probe.poll_timeout().is_some_and(|at| at <= now) {
                probe.handle_timeout(now);
            }
            let mut nonce = 0;
            while let Some(size) = probe.poll_transmit(
                || {
                    nonce = rng.random();
                    nonce
                },
                now,
            ) {
                let mtu = inner_mtu(probe.mtu(), target.to.ip());
                let len = frame_len(size, target.to.ip());
                match send(target, &Message { kind: Kind::Probe, nonce, mtu, len }) {
                    Outcome::Sent => counters.sent += 1,
                    Outcome::NoRoom => probe.handle_unsent(nonce, now),
                }
            }
            while let Some(finding) = probe.poll_finding() {
                if findings.len() < FINDINGS_MAX {
                    findings.push_back((*id, finding));
                }
            }
        }
    }

    /// Returns the deadline for the next [`Paths::turn`]; `None` if there is no node to probe.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let next = self.paths.values().filter_map(|path| path.probe.poll_timeout()).min()?;
        Some(next.min(self.next_sweep))
    }

    /// Handles a probe reply.
    pub fn handle_reply(&mut self, reply: &Reply) {
        let path = self.by_address.get(&reply.from).and_then(|id| self.paths.get_mut(id));
        let asked =
            path.is_some_and(|path| path.probe.handle_reply(reply.nonce, reply.mtu, reply.at));
        if asked {
            self.counters.replies += 1;
        } else {
            self.counters.unasked += 1;
        }
    }

    /// Applies the kernel's path MTU for an address.
    pub fn handle_kernel(&mut self, to: IpAddr, mtu: u16, now: Instant) {
        if let Some(path) = self.by_address.get(&to).and_then(|id| self.paths.get_mut(id)) {
            path.probe.handle_kernel(mtu, now);
        }
    }

    /// Returns the paths whose MTU the kernel has reduced. They need polling, because the kernel's
    /// entries expire silently.
    pub fn narrow_by_kernel(&self) -> impl Iterator<Item = SocketAddr> {
        let narrow = self.paths.values().filter(|path| path.probe.is_narrow_by_kernel());
        narrow.map(|path| path.target.to)
    }

    /// Returns the destinations that do not answer probes.
    pub(super) fn unprobed(&self) -> impl Iterator<Item = SocketAddr> {
        self.paths.values().filter(|path| !path.target.answers).map(|path| path.target.to)
    }

    /// Returns the oldest pending event.
    pub fn poll_finding(&mut self) -> Option<(NodeId, PathEvent)> {
        self.findings.pop_front()
    }

    /// Returns the outer path MTU to a node; `None` if the node is not a target.
    pub fn mtu(&self, id: NodeId) -> Option<u16> {
        self.paths.get(&id).map(|path| path.probe.mtu())
    }

    /// Returns the path status of each node.
    pub fn reports(&self) -> BTreeMap<NodeId, PathReport> {
        self.paths.iter().map(|(id, path)| (*id, path.probe.report())).collect()
    }

    /// Returns the probe counters.
    pub fn counters(&self) -> ProbeCounters {
        self.counters
    }

    fn sweep(&mut self, now: Instant, is_active: impl Fn(NodeIx) -> bool) {
        let mut active = 0;
        for (ix, id) in (0..=u16::MAX).zip(&self.order) {
            let Some(path) = self.paths.get_mut(id) else { continue };
            if is_active(NodeIx(ix)) {
                path.active_until = Some(now + ACTIVE_FOR);
            }
            let is_active = path.active_until.is_some_and(|until| until > now);
            active += u32::from(is_active);
            path.probe.set_active(is_active, now);
        }
        let pause = BEAT.max(Duration::from_secs(1) * active / ACTIVE_PER_S.max(self.idle_per_s));
        for path in self.paths.values_mut() {
            path.probe.set_active_pause(pause);
        }
    }
}

/// The length of the frame inside an outer packet of this length.
fn frame_len(size: u16, underlay: IpAddr) -> u16 {
    let most = u16::try_from(PROBE_LEN_MAX).unwrap_or(u16::MAX);
    let ethernet = u16::try_from(ETHERNET_LEN).unwrap_or(u16::MAX);
    inner_mtu(size, underlay).saturating_add(ethernet).min(most)
}

/// The length of the outer packet around a frame of this length.
fn outer_len(frame: usize, underlay: IpAddr) -> u16 {
    let overhead = u16::MAX - inner_mtu(u16::MAX, underlay);
    u16::try_from(frame - ETHERNET_LEN).unwrap_or(u16::MAX).saturating_add(overhead)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::path::probe::PathState;

    const IDLE_PER_S: u32 = 25;

    fn target(number: u16) -> PathTarget {
        let [high, low] = number.to_be_bytes();
        let mut id = [0; 16];
        id[..2].copy_from_slice(&[high, low]);
        PathTarget {
            id: NodeId(id),
            to: ([10, 0, high, low], 4789).into(),
            vtep_mac: Mac([2, 0, 0, 0, high, low]),
            max: 1500,
            answers: true,
        }
    }

    /// Simulates `time` with traffic to `active` nodes and no loss. Returns probes and bytes sent.
    fn run(paths: &mut Paths, now: &mut Instant, time: Duration, active: u16) -> (u64, u64) {
        run_narrow(paths, now, time, active, |_| 1500)
    }

    /// Like `run`, but drops probes larger than the path MTU given by `carries`.
    fn run_narrow(
        paths: &mut Paths,
        now: &mut Instant,
        time: Duration,
        active: u16,
        carries: impl Fn(NodeId) -> u16,
    ) -> (u64, u64) {
        let end = *now + time;
        let (mut sent, mut bytes) = (0, 0);
        while *now < end {
            let mut replies = Vec::new();
            paths.turn(
                *now,
                |node| node.0 < active,
                |target, message| {
                    sent += 1;
                    bytes += u64::from(message.len);
                    let from = target.to.ip();
                    if outer_len(message.len.into(), from) <= carries(target.id) {
                        replies.push(Reply { from, nonce: message.nonce, mtu: 1450, at: *now });
                    }
                    Outcome::Sent
                },
            );
            for reply in replies {
                paths.handle_reply(&reply);
            }
            *now = paths.poll_timeout().unwrap().max(*now + Duration::from_millis(20)).min(end);
        }
        (sent, bytes)
    }

    #[test]
    fn idle_probe_rate_is_bounded() {
        for (nodes, pause_s) in [(2, 1), (25, 1), (100, 4), (500, 20)] {
            let mut now = Instant::now();
            let mut paths = Paths::new(IDLE_PER_S, 1, now);
            paths.set_targets((0..nodes).map(target).collect(), now);
            run(&mut paths, &mut now, Duration::from_secs(60), 0);
            let time = Duration::from_secs(6 * pause_s);
            let (sent, bytes) = run(&mut paths, &mut now, time, 0);
            let per_node = sent / u64::from(nodes);
            assert!((5..=6).contains(&per_node), "{nodes} nodes: {per_node} each");
            let bytes_s = bytes / time.as_secs();
            assert!(bytes_s < 40_000, "{nodes} nodes: {bytes_s} bytes each second");
            assert_eq!(paths.counters().replies, paths.counters().sent);
        }
    }

    /// If a firewall or failed switch blocks all paths, the next probe to any node detects it.
    #[test]
    fn isolation_is_detected_within_three_seconds() {
        for nodes in [2, 25, 100, 1000, 5000] {
            let mut now = Instant::now();
            let mut paths = Paths::new(IDLE_PER_S, 1, now);
            paths.set_targets((0..nodes).map(target).collect(), now);
            run(&mut paths, &mut now, Duration::from_secs(300), 0);
            while paths.poll_finding().is_some() {}
            let cut = now;
            let found = loop {
                paths.turn(now, |_| false, |_, _| Outcome::Sent);
                match paths.poll_finding() {
                    Some((_, finding)) => break finding,
                    None => now += Duration::from_millis(20),
                }
            };
            assert_eq!(found, PathEvent::Down);
            assert!(now - cut <= Duration::from_secs(3), "{nodes} nodes: {:?}", now - cut);
        }
    }

    #[test]
    fn large_budget_detects_any_path_change_within_three_seconds() {
        for active in [0, 1000] {
            let mut now = Instant::now();
            let mut paths = Paths::new(1000, 1, now);
            paths.set_targets((0..1000).map(target).collect(), now);
            run(&mut paths, &mut now, Duration::from_secs(15), active);
            // One path in ten now fails, and another gets a lower MTU.
            let carries =
                |id: NodeId| [0, 1400].get(usize::from(id.0[1] % 10)).map_or(1500, |mtu| *mtu);
            run_narrow(&mut paths, &mut now, Duration::from_secs(3), active, carries);
            for (id, report) in paths.reports() {
                let known = if report.state == PathState::Down { 0 } else { report.mtu };
                assert_eq!(known, carries(id), "{id}, {active} in use");
            }
        }
    }

    #[test]
    fn active_nodes_are_probed_twice_a_second_within_budget() {
        for (active, per_s) in [(1, 2), (100, 200), (250, 500), (1000, 500)] {
            let mut now = Instant::now();
            let mut paths = Paths::new(IDLE_PER_S, 1, now);
            paths.set_targets((0..1000).map(target).collect(), now);
            run(&mut paths, &mut now, Duration::from_secs(30), active);
            let (sent, _) = run(&mut paths, &mut now, Duration::from_secs(20), active);
            let found = sent / 20;
            let idle = if active == 1000 { 0 } else { u64::from(IDLE_PER_S) };
            assert!(
                (per_s * 9 / 10..=per_s * 11 / 10 + idle + 1).contains(&found),
                "{active}: {found}"
            );
        }
    }

    #[test]
    fn retained_targets_keep_their_state() {
        let mut now = Instant::now();
        let mut paths = Paths::new(IDLE_PER_S, 1, now);
        paths.set_targets((0..3).map(target).collect(), now);
        run(&mut paths, &mut now, Duration::from_secs(10), 0);
        paths.handle_kernel(target(1).to.ip(), 1400, now);
        let moved = PathTarget { to: ([10, 9, 9, 9], 4789).into(), ..target(2) };
        paths.set_targets(vec![target(1), moved, target(7)], now);
        let reports = paths.reports();
        let known: BTreeSet<_> = reports.keys().copied().collect();
        assert_eq!(known, [1, 2, 7].map(|number| target(number).id).into());
        assert_eq!((reports[&target(1).id].mtu, paths.mtu(target(0).id)), (1400, None));
        assert!(reports[&target(1).id].rtt.is_some());
        assert!(reports[&target(2).id].rtt.is_none(), "another address is another path");
        assert_eq!(paths.narrow_by_kernel().collect::<Vec<_>>(), [target(1).to]);
    }

    #[test]
    fn non_weft_peer_uses_kernel_mtu_without_probes() {
        let mut now = Instant::now();
        let mut paths = Paths::new(IDLE_PER_S, 1, now);
        paths.set_targets(vec![PathTarget { answers: false, ..target(1) }], now);
        assert_eq!(paths.poll_timeout(), None);
        for _ in 0..100 {
            now += Duration::from_millis(500);
            paths.turn(now, |_| true, |_, _| panic!("unexpected probe"));
        }
        let id = target(1).id;
        paths.handle_kernel(target(1).to.ip(), 1400, now);
        assert_eq!(paths.mtu(id), Some(1400));
        paths.handle_kernel(target(1).to.ip(), 1500, now);
        assert_eq!(paths.mtu(id), Some(1500));
    }

    #[test]
    fn outer_and_frame_lengths_convert() {
        let (v4, v6) = (IpAddr::from([192, 0, 2, 1]), "fd00::1".parse().unwrap());
        assert_eq!((frame_len(1500, v4), frame_len(1500, v6)), (1464, 1444));
        assert_eq!((outer_len(REPLY_LEN, v4), outer_len(REPLY_LEN, v6)), (96, 116));
        assert_eq!(usize::from(frame_len(96, v4)), REPLY_LEN);
        assert_eq!(usize::from(frame_len(116, v6)), REPLY_LEN);
        assert_eq!(usize::from(frame_len(u16::MAX, v4)), PROBE_LEN_MAX);
    }
}
