//! The latest packets of all nodes, each with its verdict.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use api::observe::{CaptureLine, CaptureQuery, Hop, SNAP_LEN_MAX};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lab::{Admin, Interrupt, Lab, ProcessId, Wait};
use serde::{Deserialize, Serialize};
use vswitch::wire::{self, ETHERNET_LEN, Network, Transport, udp};

use crate::pcapng;
use crate::trace::steps;

/// Beyond either limit, the oldest packets are dropped.
const PACKETS_MAX: usize = 20_000;
const BYTES_MAX: usize = 40 << 20;

/// The most drops in an answer.
const DROPS_MAX: usize = 20;

/// How long a packet may take to reach the record, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(5);

/// A fault's record follows that of the switch. A node's capture sends what it has every 10 ms.
const FAULT_LAG: Duration = Duration::from_millis(30);

#[derive(Debug, Clone, Default)]
pub(super) struct Recorder {
    packets: Arc<Mutex<Packets>>,
    /// Whether it has only one node of its cluster.
    is_partial: bool,
}

#[derive(Debug, Default)]
struct Packets {
    queue: VecDeque<Packet>,
    /// The sum of their lengths.
    bytes: usize,
}

impl Packets {
    fn push(&mut self, packet: Packet) {
        self.bytes += packet.bytes.len();
        self.queue.push_back(packet);

        while (self.queue.len() > PACKETS_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.queue.pop_front()
        {
            self.bytes -= oldest.bytes.len();
        }
    }
}

#[derive(Debug)]
struct Packet {
    step: Step,
    len: usize,
    bytes: Vec<u8>,
}

/// What one node has done with a packet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Step {
    node: String,
    time_us: u64,
    #[serde(flatten)]
    hop: Hop,
}

impl Recorder {
    /// Returns once all running nodes are recorded. A lab that is not for tests keeps its
    /// fast path, so only its drops are.
    pub(super) fn of_lab(lab: &Lab) -> Result<Self> {
        let recorder = Self::default();
        let only_drops = !lab.testing().is_active();

        let mut starting = Vec::new();
        for node in lab.nodes() {
            let has_started = recorder.add(&node.name, lab.admin(&node.name)?, only_drops)?;
            starting.extend(node.daemon.is_some_and(ProcessId::is_alive).then_some(has_started));
        }

        for has_started in starting {
            has_started.recv()?.context("cannot record the lab's packets")?;
        }
        Ok(recorder)
    }

    /// The same for one node of a cluster.
    pub(super) fn of_node(node: &str, admin: Admin) -> Result<Self> {
        let recorder = Self { is_partial: true, ..Self::default() };
        recorder.add(node, admin, false)?.recv()?.context("cannot record the node's packets")?;
        Ok(recorder)
    }

    /// Returns a channel with the result of the first attempt.
    fn add(
        &self,
        node: &str,
        admin: Admin,
        only_drops: bool,
    ) -> Result<mpsc::Receiver<Result<()>>> {
        let (started, has_started) = mpsc::channel();
        let tap = NodeTap {
            recorder: self.clone(),
            node: node.to_owned(),
            admin,
            query: CaptureQuery { dropped: only_drops, ..CaptureQuery::default() },
            started: Some(started),
        };
        thread::Builder::new().name("recorder".to_owned()).spawn(move || tap.run())?;
        Ok(has_started)
    }

    pub(super) fn clear(&self) {
        *self.lock() = Packets::default();
    }

    /// Returns the latest drops since that time.
    pub(super) fn drops(&self, since_us: u64) -> Vec<Step> {
        let packets = self.lock();
        let steps = packets.queue.iter().rev().map(|packet| &packet.step);
        let drops = steps.filter(|step| step.time_us >= since_us && step.hop.dropped.is_some());

        let mut drops = Vec::from_iter(drops.take(DROPS_MAX).cloned());
        drops.sort_by_key(|step| step.time_us);
        drops
    }

    /// Waits until the first such frame since that time is delivered or dropped, and returns its way.
    /// A partial recorder's way begins with `after`, if another node has sent it, and may end at the tunnel.
    pub(super) fn fate(
        &self,
        frame: &[u8],
        since_us: u64,
        after: Option<&Step>,
    ) -> Result<Vec<Step>> {
        let mut delivered: Option<Instant> = None;
        Interrupt::default().wait_for(PATIENCE, || {
            let way = way_of(&self.lock().queue, frame, since_us, after);
            let Some(last) = way.last() else {
                return Ok(Wait::NotYet("no switch has recorded the packet".to_owned()));
            };
            if let Some(node) = last.hop.to.as_ref().filter(|to| to.starts_with("node ")) {
                let has_left = self.is_partial && way.len() > usize::from(after.is_some());
                let waiting = Wait::NotYet(format!("the packet has not reached {node}"));
                return Ok(if has_left { Wait::Done(way) } else { waiting });
            }

            let is_final = last.hop.dropped.is_some()
                || delivered.get_or_insert_with(Instant::now).elapsed() > FAULT_LAG;
            Ok(if is_final { Wait::Done(way) } else { Wait::NotYet(String::new()) })
        })
    }

    /// Returns the packets as a pcapng file.
    pub(super) fn pcapng(&self) -> Vec<u8> {
        let packets = self.lock();
        let mut sorted = Vec::from_iter(packets.queue.iter());
        sorted.sort_by_key(|packet| packet.step.time_us);

        let mut file = pcapng::headers(SNAP_LEN_MAX);
        for Packet { step, len, bytes } in sorted {
            let comment = format!("{}: {}", step.node, steps(&step.hop).join(", "));
            file.extend(pcapng::packet_block(step.time_us, *len, bytes, &comment));
        }
        file
    }

    fn lock(&self) -> MutexGuard<'_, Packets> {
        self.packets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn way_of(
    packets: &VecDeque<Packet>,
    frame: &[u8],
    since_us: u64,
    after: Option<&Step>,
) -> Vec<Step> {
    let mut recent = Vec::from_iter(packets.iter().filter(|it| it.step.time_us >= since_us));
    recent.sort_by_key(|packet| packet.step.time_us);

    let mut later = recent.into_iter();
    let first = after.or_else(|| Some(&later.find(|packet| packet.bytes == frame)?.step));
    let mut way = Vec::from_iter(first.cloned());
    for packet in later.filter(|packet| unchanging(&packet.bytes) == unchanging(frame)) {
        let Some(Step { node, hop: last, .. }) = way.last() else { break };
        let Step { node: next_node, hop: next, .. } = &packet.step;

        // A repetition of the frame has got as far, so what follows is its fate.
        let is_delivered = last.to.as_ref().is_some_and(|to| !to.starts_with("node "));
        if is_delivered && next_node == node && next.before == last.before && next.dropped.is_none()
        {
            break;
        }

        // After the tunnel comes the other node. After a delivery, only a port or a fault can drop it.
        let is_next = match &last.to {
            Some(to) if to.starts_with("node ") => to.strip_prefix("node ") == Some(next_node),
            Some(_) => next_node == node && next.dropped.is_some(),
            None => false,
        };
        if is_next && next.before == last.after.or(last.before) {
            way.push(packet.step.clone());
        }
    }
    way
}

/// Returns the parts of a frame that NAT and routing leave as they are.
fn unchanging(frame: &[u8]) -> [&[u8]; 2] {
    let Ok(Network::Ip(ip)) = wire::parse(frame).map(|headers| headers.network) else {
        return [&[], frame.get(frame.len().saturating_sub(64)..).unwrap_or_default()];
    };

    let segment = &frame[ip.transport_offset..ETHERNET_LEN + ip.len];
    match ip.transport {
        Transport::Tcp { header_len, .. } => [&segment[4..14], &segment[header_len..]],
        Transport::Udp { .. } | Transport::Sctp { .. } | Transport::Icmp { .. } => {
            [&[], segment.get(udp::HEADER_LEN..).unwrap_or_default()]
        }
        Transport::Other => [&[], segment],
    }
}

struct NodeTap {
    recorder: Recorder,
    node: String,
    admin: Admin,
    query: CaptureQuery,
    /// Gets the result of the first attempt.
    started: Option<mpsc::Sender<Result<()>>>,
}

impl NodeTap {
    /// Runs until the process ends, also through restarts of the daemon.
    fn run(mut self) {
        let _never = Interrupt::default().wait_for(Duration::MAX, || {
            let ended = self.admin.clone().capture(&self.query.clone(), |line| {
                self.report(Ok(()));
                self.record(line);
                ControlFlow::Continue(())
            });
            self.report(ended);
            Ok(Wait::<()>::NotYet(String::new()))
        });
    }

    fn report(&mut self, result: Result<()>) {
        if let Some(started) = self.started.take() {
            // Nobody waits for a node that was down.
            _ = started.send(result);
        }
    }

    fn record(&self, line: CaptureLine) {
        if let CaptureLine::Packet { time_us, len, data, hop } = line
            && let Ok(bytes) = STANDARD.decode(data)
        {
            let step = Step { node: self.node.clone(), time_us, hop: *hop };
            self.recorder.lock().push(Packet { step, len, bytes });
        }
    }
}
