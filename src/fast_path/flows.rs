//! The flow map: connections that the switch has admitted or translated.
//!
//! The programs request a flow after a few misses. [`Checker`] decides whether it is cached, and
//! again after every change of the tables, so unrelated flows stay in the kernel.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use aya::maps::{self, MapData};
use ipnetwork::IpNetwork;
use vswitch::flows::{Direction, FlowTable, Tuple};
use vswitch::pipeline::cache::{CachedFlow, Checker};
use vswitch::tables::{Route, Tables};

use super::abi::{FLOWS_MAX, Flow, FlowKey, Traffic};
use super::mapped::Mapped;
use super::programs::USAGE_WORDS;

/// How long after its last reply a flow counts as answered.
const REPLY_AGE_MAX: Duration = Duration::from_secs(3);
/// In a full map, flows that were idle for this long make room for others.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The state against which flows are checked.
#[derive(Debug)]
pub(super) struct View {
    pub(super) tables: Arc<Tables>,
    /// The local pods that the programs forward for.
    pub(super) pods: HashSet<IpAddr>,
    /// The subnets of nodes that may be forwarding without their daemon.
    pub(super) absent: Vec<IpNetwork>,
    /// The subnets of nodes that have just returned, whose pods may not be known yet.
    pub(super) returned: Vec<IpNetwork>,
}

#[derive(Debug)]
pub(super) struct FlowCache {
    kernel: KernelFlows,
    flows: Arc<FlowTable>,
    /// By the tuple of the client's packets.
    entries: HashMap<Tuple, Entry>,
    /// The directions that a previous daemon cached, until the first check pairs them.
    inherited: HashMap<Tuple, (Tuple, Half)>,
}

#[derive(Debug)]
struct Entry {
    flow: CachedFlow,
    /// The client's direction and that of the replies.
    halves: [Option<Half>; 2],
}

/// One direction of a flow in the kernel.
#[derive(Debug)]
struct Half {
    key: FlowKey,
    slot: u32,
    /// The part of the slot's counters that the switch's flow includes.
    accounted: Traffic,
    last_packet: Instant,
}

#[derive(Debug)]
struct KernelFlows {
    map: maps::HashMap<MapData, FlowKey, Flow>,
    usage: Mapped,
    free: Vec<u32>,
}

/// Returns the packet count, the byte count and the open flag of a slot.
fn usage_of(usage: &Mapped, slot: u32) -> Option<[&AtomicU64; 3]> {
    let [packets, bytes, is_open, _] = usage.as_chunks::<USAGE_WORDS>().0.get(slot as usize)?;
    Some([packets, bytes, is_open])
}

impl KernelFlows {
    /// Writes one direction, in its old slot if it has one. Does nothing if the map is full.
    fn write(
        &mut self,
        half: &mut Option<Half>,
        from: &Tuple,
        to: &Tuple,
        now: Instant,
    ) -> Result<()> {
        let (Some(key), Some(to)) = (FlowKey::of(from), FlowKey::of(to)) else { return Ok(()) };
        if half.is_none() {
            *half = self.free.pop().map(|slot| Half {
                key,
                slot,
                accounted: self.traffic(slot),
                last_packet: now,
            });
        }
        let Some(Half { slot, .. }) = *half else { return Ok(()) };
        self.map.insert(key, Flow { to, slot }, 0)?;
        self.set_open(slot, true);
        Ok(())
    }

    fn set_open(&self, slot: u32, value: bool) {
        if let Some([_, _, is_open]) = usage_of(&self.usage, slot) {
            is_open.store(value.into(), Ordering::SeqCst);
        }
    }

    fn traffic(&self, slot: u32) -> Traffic {
        usage_of(&self.usage, slot).map_or_else(Traffic::default, |[packets, bytes, _]| Traffic {
            packets: packets.load(Ordering::Relaxed),
            bytes: bytes.load(Ordering::Relaxed),
        })
    }

    /// Adds the packets that the kernel has forwarded since the last call to the switch's flow.
    fn account(&self, half: &mut Half, checker: &Checker<'_>) {
        let total = self.traffic(half.slot);
        if total != half.accounted {
            let before = std::mem::replace(&mut half.accounted, total);
            checker.account(
                &half.key.tuple(),
                total.packets - before.packets,
                total.bytes - before.bytes,
            );
            half.last_packet = checker.now;
        }
    }

    /// Removes directions. All of them stop forwarding before the first system call.
    fn remove(&mut self, halves: Vec<Half>) -> Result<()> {
        halves.iter().for_each(|half| self.set_open(half.slot, false));
        let mut result = Ok(());
        for Half { key, slot, .. } in halves {
            // A newer flow may have replaced the entry.
            let is_own = self.map.get(&key, 0).is_ok_and(|flow| flow.slot == slot);
            match if is_own { self.map.remove(&key) } else { Ok(()) } {
                Ok(()) => self.free.push(slot),
                // The slot stays closed and unused.
                Err(error) => result = Err(error.into()),
            }
        }
        result
    }
}

impl FlowCache {
    pub(super) fn new(
        map: maps::HashMap<MapData, FlowKey, Flow>,
        usage: Mapped,
        flows: Arc<FlowTable>,
    ) -> Self {
        let free = (0..FLOWS_MAX).rev().filter_map(|slot| slot.try_into().ok()).collect();
        Self {
            kernel: KernelFlows { map, usage, free },
            flows,
            entries: HashMap::new(),
            inherited: HashMap::new(),
        }
    }

    /// Copies the open flows of a previous daemon.
    pub(super) fn inherit(
        &mut self,
        map: &maps::HashMap<MapData, FlowKey, Flow>,
        usage: &Mapped,
        now: Instant,
    ) -> Result<()> {
        for entry in map.iter() {
            let (key, flow) = entry?;
            if usage_of(usage, flow.slot)
                .is_some_and(|[_, _, is_open]| is_open.load(Ordering::Relaxed) != 0)
            {
                let (from, to, mut half) = (key.tuple(), flow.to.tuple(), None);
                self.kernel.write(&mut half, &from, &to, now)?;
                self.inherited.extend(half.map(|half| (from, (to, half))));
            }
        }
        Ok(())
    }

    /// Number of cached flows.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Caches the flow of a packet that missed, if the switch allows it.
    pub(super) fn request(&mut self, view: &View, tuple: &Tuple, now: Instant) -> Result<()> {
        let checker = Checker { tables: &view.tables, flows: &self.flows, now };
        let admitted = checker.admit(tuple).filter(|(flow, _)| view.carries(flow));
        let Some((flow, has_replies)) = admitted else { return Ok(()) };
        let CachedFlow { original, translated, .. } = flow;
        let mut halves = [None, None];
        match self.entries.remove(&original) {
            Some(old) if old.flow.translated == translated => halves = old.halves,
            Some(old) => self.kernel.remove(old.halves.into_iter().flatten().collect())?,
            None => {}
        }
        let mut written = self.kernel.write(&mut halves[0], &original, &translated, now);
        if has_replies && written.is_ok() {
            written =
                self.kernel.write(&mut halves[1], &translated.inverse(), &original.inverse(), now);
        }
        let mut entry = Entry { flow, halves };
        // A worker may have closed or replaced the flow meanwhile.
        if written.is_ok() && entry.halves[0].is_some() && checker.is_valid(&mut entry.flow) {
            self.entries.insert(original, entry);
            return Ok(());
        }
        self.kernel.remove(entry.halves.into_iter().flatten().collect()).and(written)
    }

    /// Updates the switch's counters and timeouts, and removes the flows that are no longer valid.
    pub(super) fn check(&mut self, view: &View, now: Instant) -> Result<()> {
        let mut removed = self.pair_inherited(now);
        let checker = Checker { tables: &view.tables, flows: &self.flows, now };
        let is_full = self.kernel.free.len() < 2;
        self.entries.retain(|_, Entry { flow, halves }| {
            halves.iter_mut().flatten().for_each(|half| self.kernel.account(half, &checker));
            let was_active = |half: &Option<Half>, age| {
                half.as_ref().is_some_and(|half| now < half.last_packet + age)
            };
            let is_valid = checker.is_valid(flow)
                || (view.has_unknown_end(flow)
                    && checker.survives_absence(flow, was_active(&halves[1], REPLY_AGE_MAX)));
            let stays = is_valid
                && view.carries(flow)
                && (!is_full || halves.iter().any(|half| was_active(half, IDLE_MAX)));
            if !stays {
                removed.extend(halves.iter_mut().filter_map(Option::take));
            }
            stays
        });
        self.kernel.remove(removed)
    }

    /// Turns the inherited directions into entries. Returns those that belong to no known flow.
    fn pair_inherited(&mut self, now: Instant) -> Vec<Half> {
        let mut rest = std::mem::take(&mut self.inherited);
        let is_original = |tuple: &&Tuple| {
            let hit = self.flows.find(tuple, self.flows.ticks(now));
            hit.is_some_and(|hit| hit.direction == Direction::Original)
        };
        for original in Vec::from_iter(rest.keys().filter(is_original).copied()) {
            let Some((translated, half)) = rest.remove(&original) else { continue };
            let reply = rest.remove(&translated.inverse()).map(|(_, half)| half);
            let flow = CachedFlow::inherited(original, translated);
            self.entries.insert(original, Entry { flow, halves: [Some(half), reply] });
        }
        rest.into_values().map(|(_, half)| half).collect()
    }
}

impl View {
    /// Whether the programs forward for the flow's local ends.
    fn carries(&self, flow: &CachedFlow) -> bool {
        let is_carried =
            |end| !matches!(self.tables.route(end), Route::Port(_)) || self.pods.contains(&end);
        flow.ends().into_iter().all(is_carried)
    }

    fn has_unknown_end(&self, flow: &CachedFlow) -> bool {
        let is_absent = |end| {
            let subnets =
                if self.tables.route(end) == Route::Nobody { &self.absent } else { &self.returned };
            subnets.iter().any(|subnet| subnet.contains(end))
        };
        flow.ends().into_iter().any(is_absent)
    }
}
