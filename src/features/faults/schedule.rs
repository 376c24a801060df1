//! The faults of a node, and when each affected packet is due. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::faults::{Counters, ENDS_MAX, FAULTS_MAX, Fault, FaultStatus, FaultsRequest};

use crate::link::{Decision, Link};
use crate::packet::{Packet, Party};

/// The most packets that are delayed or held, and their total length.
const WAITING_MAX: usize = 100_000;
const WAITING_LEN_MAX: usize = 64 << 20;

/// `O` says where a packet goes.
#[derive(Debug)]
pub(crate) struct Schedule<O> {
    faults: Vec<Running>,
    queue: BTreeMap<Turn, Parcel<O>>,
    /// In the order of their arrival.
    held: Vec<Parcel<O>>,
    waiting_len: usize,
    turns: u64,
}

#[derive(Debug)]
struct Running {
    fault: Fault,
    counters: Counters,
    /// By the names of the sender and the receiver.
    links: BTreeMap<[String; 2], Link>,
}

/// Packets that are due at the same time keep their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    due: Instant,
    number: u64,
}

#[derive(Debug)]
struct Parcel<O> {
    outlet: O,
    frame: Vec<u8>,
    delay: Duration,
    /// The faults that hold it.
    holders: Vec<u64>,
    /// The fault that counts it if it is lost.
    fault: u64,
}

/// What the faults have done with a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Unaffected,
    Taken,
    Lost,
}

impl<O> Default for Schedule<O> {
    fn default() -> Self {
        Self {
            faults: Vec::new(),
            queue: BTreeMap::new(),
            held: Vec::new(),
            waiting_len: 0,
            turns: 0,
        }
    }
}

impl<O: Clone> Schedule<O> {
    /// Returns the faults that have ended.
    pub(crate) fn set(
        &mut self,
        request: &FaultsRequest,
        now: Instant,
    ) -> Result<Vec<FaultStatus>, String> {
        check(&request.faults)?;

        let mut former = std::mem::take(&mut self.faults);
        for fault in request.faults.iter().cloned() {
            let same = former.extract_if(.., |running| running.fault.id == fault.id).next();
            self.faults.push(match same {
                Some(running) => Running { fault, ..running },
                None => Running { fault, counters: Counters::default(), links: BTreeMap::new() },
            });
        }

        if request.discard {
            self.queue.clear();
            self.held.clear();
            self.waiting_len = 0;
        }
        for mut parcel in std::mem::take(&mut self.held) {
            parcel.holders.retain(|id| request.faults.iter().any(|fault| fault.id == *id));
            self.park(parcel, now);
        }
        Ok(former.iter().map(Running::status).collect())
    }

    pub(crate) fn status(&self) -> Vec<FaultStatus> {
        self.faults.iter().map(Running::status).collect()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.faults.is_empty()
    }

    pub(crate) fn next_at(&self) -> Option<Instant> {
        self.queue.first_key_value().map(|(turn, _)| turn.due)
    }

    pub(crate) fn pass(&mut self, packet: &Packet<'_>, outlet: &O, now: Instant) -> Fate {
        if packet.is_exempt() {
            return Fate::Unaffected;
        }

        let is_full = self.queue.len() + self.held.len() >= WAITING_MAX
            || self.waiting_len >= WAITING_LEN_MAX;
        let mut parcel: Option<Parcel<O>> = None;
        let mut reset = None;
        let mut is_duplicated = false;

        for running in &mut self.faults {
            let change = match running.decide(packet, now) {
                Decision::Spare => continue,
                Decision::Change(change)
                    if !is_full || (change.delay.is_zero() && !running.fault.effect.hold) =>
                {
                    change
                }
                Decision::Change(_) | Decision::Lose => {
                    running.counters.dropped += 1;
                    return Fate::Lost;
                }
            };

            let Running { fault, counters, .. } = running;
            let parcel = parcel.get_or_insert_with(|| Parcel::new(outlet, packet.frame, fault.id));
            parcel.delay += change.delay;
            counters.delayed += u64::from(!change.delay.is_zero());
            is_duplicated |= change.is_duplicated;
            counters.duplicated += u64::from(change.is_duplicated);

            if let Some(random) = change.damage {
                packet.corrupt(&mut parcel.frame, random);
                counters.corrupted += 1;
            }
            if fault.effect.hold {
                parcel.holders.push(fault.id);
                counters.held += 1;
            }
            if fault.effect.reset {
                reset = packet.reset();
                counters.reset += u64::from(reset.is_some());
            }
        }

        let Some(parcel) = parcel else { return Fate::Unaffected };
        let duplicate = is_duplicated.then(|| parcel.frame.clone());
        for frame in reset.into_iter().chain(duplicate) {
            let holders = parcel.holders.clone();
            self.admit(Parcel { outlet: outlet.clone(), frame, holders, ..parcel }, now);
        }
        self.admit(parcel, now);
        Fate::Taken
    }

    /// Passes each packet that is due to `write`, which returns whether it was accepted.
    pub(crate) fn deliver(&mut self, now: Instant, mut write: impl FnMut(&O, &[u8]) -> bool) {
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().due <= now) {
            let parcel = entry.remove();
            self.waiting_len -= parcel.frame.len();

            if !write(&parcel.outlet, &parcel.frame)
                && let Some(running) =
                    self.faults.iter_mut().find(|running| running.fault.id == parcel.fault)
            {
                running.counters.dropped += 1;
            }
        }
    }

    fn admit(&mut self, parcel: Parcel<O>, now: Instant) {
        self.waiting_len += parcel.frame.len();
        self.park(parcel, now);
    }

    fn park(&mut self, parcel: Parcel<O>, now: Instant) {
        if parcel.holders.is_empty() {
            self.turns += 1;
            self.queue.insert(Turn { due: now + parcel.delay, number: self.turns }, parcel);
        } else {
            self.held.push(parcel);
        }
    }
}

impl<O: Clone> Parcel<O> {
    fn new(outlet: &O, frame: &[u8], fault: u64) -> Self {
        Self {
            outlet: outlet.clone(),
            frame: frame.to_vec(),
            delay: Duration::ZERO,
            holders: Vec::new(),
            fault,
        }
    }
}

/// An end, and the number of its group.
struct Place<'a> {
    group: usize,
    name: &'a str,
}

impl Running {
    fn status(&self) -> FaultStatus {
        FaultStatus { id: self.fault.id, title: self.fault.title.clone(), counters: self.counters }
    }

    fn decide(&mut self, packet: &Packet<'_>, now: Instant) -> Decision {
        let Self { fault, counters, links } = self;
        if !packet.matches(&fault.filter) {
            return Decision::Spare;
        }

        let sender = place_of(fault, packet.sender);
        let receiver = place_of(fault, packet.receiver);
        let Some((sender, receiver)) = sender.zip(receiver) else { return Decision::Spare };
        if sender.group == receiver.group || (fault.one_way && sender.group != 0) {
            return Decision::Spare;
        }

        counters.matched += 1;
        let link = links
            .entry([sender.name, receiver.name].map(str::to_owned))
            .or_insert_with(|| Link::new(sender.name, receiver.name));
        link.decide(&fault.effect, packet.protocol(), packet.frame.len(), now)
    }
}

/// Of the ends that describe `party` equally well, returns the first.
fn place_of<'a>(fault: &'a Fault, party: Party<'_>) -> Option<Place<'a>> {
    let mut best = None;
    let mut closest = None;
    for (group, ends) in fault.groups.iter().enumerate() {
        for end in ends {
            let closeness = party.closeness(end);
            if closeness > closest {
                closest = closeness;
                best = Some(Place { group, name: &end.name });
            }
        }
    }
    best
}

fn check(faults: &[Fault]) -> Result<(), String> {
    if faults.len() > FAULTS_MAX {
        return Err(format!("a node has at most {FAULTS_MAX} faults"));
    }

    let mut ids = BTreeSet::new();
    for Fault { id, groups, effect, .. } in faults {
        if !ids.insert(id) {
            return Err(format!("two faults have the ID {id}"));
        }
        if groups.iter().flatten().count() > ENDS_MAX {
            return Err(format!("a fault has at most {ENDS_MAX} ends"));
        }
        effect.problem().map_or(Ok(()), Err)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
