//! The faults of a node, and when each affected packet is due. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::faults::{Counters, ENDS_MAX, FAULTS_MAX, Fault, FaultStatus, FaultsRequest};
use serde::{Deserialize, Serialize};

use crate::link::{Decision, Link};
use crate::packet::{Packet, Party, Route};

/// The most packets that are delayed or held, and their total length.
const WAITING_MAX: usize = 100_000;
const WAITING_LEN_MAX: usize = 64 << 20;

/// `O` says where a packet goes.
#[derive(Debug)]
pub(crate) struct Schedule<O> {
    faults: Vec<Running>,
    /// The highest ID before the last change.
    former_id: u64,
    queue: BTreeMap<Turn, Parcel<O>>,
    /// In the order of their arrival.
    held: Vec<Held<O>>,
    /// Those that a fault has dropped after their release.
    lost: Vec<Parcel<O>>,
    waiting_len: usize,
    turns: u64,
}

/// A fault and its progress.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) fault: Fault,
    counters: Counters,
    /// By the names of the sender and the receiver.
    links: BTreeMap<String, Link>,
}

/// Packets that are due at the same time keep their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    due: Instant,
    number: u64,
}

#[derive(Debug, Clone)]
struct Parcel<O> {
    outlet: O,
    frame: Vec<u8>,
    delay: Duration,
    /// The faults that it has passed. The last one counts it if it is lost.
    met: Vec<u64>,
}

/// It goes on to the other faults when the last one that it has met ends.
#[derive(Debug)]
struct Held<O> {
    parcel: Parcel<O>,
    route: Route,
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
            former_id: 0,
            queue: BTreeMap::new(),
            held: Vec::new(),
            lost: Vec::new(),
            waiting_len: 0,
            turns: 0,
        }
    }
}

impl<O: Clone> Schedule<O> {
    /// Continues the faults of a previous daemon.
    pub(crate) fn resume(&mut self, faults: Vec<Running>) -> Result<(), String> {
        check(&Vec::from_iter(faults.iter().map(|running| running.fault.clone())))?;
        self.faults = faults;
        Ok(())
    }

    pub(crate) fn faults(&self) -> &[Running] {
        &self.faults
    }

    pub(crate) fn last_id(&self) -> u64 {
        self.faults.iter().map(|running| running.fault.id).fold(self.former_id, u64::max)
    }

    /// Returns the faults that have ended.
    pub(crate) fn set(
        &mut self,
        request: &FaultsRequest,
        now: Instant,
    ) -> Result<Vec<FaultStatus>, String> {
        check(&request.faults)?;

        self.former_id = self.last_id();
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

        let holds = |held: &Held<O>| {
            request.faults.iter().any(|fault| held.parcel.met.last() == Some(&fault.id))
        };
        let released = Vec::from_iter(self.held.extract_if(.., |held| !holds(held)));
        for held in released {
            self.release(held, now);
        }
        Ok(former.iter().map(Running::status).collect())
    }

    fn release(&mut self, Held { parcel, route }: Held<O>, now: Instant) {
        self.waiting_len -= parcel.frame.len();

        let packet = Packet::new(&parcel.frame, &route);
        match self.apply(&packet, &parcel.outlet, Some(parcel.clone()), now) {
            Fate::Lost => self.lost.push(parcel),
            Fate::Taken | Fate::Unaffected => {}
        }
    }

    /// Passes each packet that was dropped after its release to `report`.
    pub(crate) fn report_losses(&mut self, report: impl Fn(&O, &[u8])) {
        for parcel in self.lost.drain(..) {
            report(&parcel.outlet, &parcel.frame);
        }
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
        self.apply(packet, outlet, None, now)
    }

    /// Takes a packet through the faults that its `parcel` has not met, as far as one that holds it.
    fn apply(
        &mut self,
        packet: &Packet<'_>,
        outlet: &O,
        mut parcel: Option<Parcel<O>>,
        now: Instant,
    ) -> Fate {
        let is_full = self.queue.len() + self.held.len() >= WAITING_MAX
            || self.waiting_len >= WAITING_LEN_MAX;
        let mut met = parcel.as_ref().map(|parcel| parcel.met.clone()).unwrap_or_default();
        let mut reset = None;
        let mut is_duplicated = false;
        let mut is_held = false;

        for running in &mut self.faults {
            if met.contains(&running.fault.id) {
                continue;
            }
            met.push(running.fault.id);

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
            let parcel = parcel.get_or_insert_with(|| Parcel::new(outlet, packet.frame));
            parcel.met.clone_from(&met);
            parcel.delay += change.delay;
            counters.delayed += u64::from(!change.delay.is_zero());
            is_duplicated |= change.is_duplicated;
            counters.duplicated += u64::from(change.is_duplicated);

            if let Some(random) = change.damage {
                packet.corrupt(&mut parcel.frame, random);
                counters.corrupted += 1;
            }
            if let Some(frame) = packet.reset(&fault.effect) {
                reset = Some(frame);
                counters.reset += 1;
            }
            if fault.effect.hold {
                counters.held += 1;
                is_held = true;
                break;
            }
        }

        let Some(parcel) = parcel else { return Fate::Unaffected };
        let duplicate = is_duplicated.then(|| parcel.frame.clone());
        let extra = reset.into_iter().chain(duplicate);
        let extra = Vec::from_iter(extra.map(|frame| Parcel { frame, ..parcel.clone() }));

        for parcel in extra.into_iter().chain([parcel]) {
            self.waiting_len += parcel.frame.len();
            if is_held {
                self.held.push(Held { parcel, route: packet.route.clone() });
            } else {
                self.turns += 1;
                self.queue.insert(Turn { due: now + parcel.delay, number: self.turns }, parcel);
            }
        }
        Fate::Taken
    }

    /// Passes each packet that is due to `write`, which returns whether it was accepted.
    pub(crate) fn deliver(&mut self, now: Instant, mut write: impl FnMut(&O, &[u8]) -> bool) {
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().due <= now) {
            let parcel = entry.remove();
            self.waiting_len -= parcel.frame.len();

            if !write(&parcel.outlet, &parcel.frame)
                && let Some(running) = self
                    .faults
                    .iter_mut()
                    .find(|running| parcel.met.last() == Some(&running.fault.id))
            {
                running.counters.dropped += 1;
            }
        }
    }
}

impl<O: Clone> Parcel<O> {
    fn new(outlet: &O, frame: &[u8]) -> Self {
        Self {
            outlet: outlet.clone(),
            frame: frame.to_vec(),
            delay: Duration::ZERO,
            met: Vec::new(),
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

        let sender = place_of(fault, &packet.route.sender);
        let receiver = place_of(fault, &packet.route.receiver);
        let Some((sender, receiver)) = sender.zip(receiver) else { return Decision::Spare };
        if sender.group == receiver.group || (fault.one_way && sender.group != 0) {
            return Decision::Spare;
        }

        counters.matched += 1;
        let title = format!("{} {}", sender.name, receiver.name);
        let link = links.entry(title).or_insert_with_key(|title| Link::new(title.clone()));
        link.decide(&fault.effect, packet.protocol(), packet.frame.len(), now)
    }
}

/// Of the ends that describe `party` equally well, returns the first.
fn place_of<'a>(fault: &'a Fault, party: &Party) -> Option<Place<'a>> {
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
