//! Faults and their handles.

use std::time::Duration;

use serde_json::{Value, json};

use crate::connection::items;
use crate::{Error, Lab, Result};

/// A fault that is being described. Probabilities are from 0 to 1.
#[derive(Debug)]
#[must_use = "call `apply` or `hold`"]
pub struct Link<'a> {
    lab: &'a Lab,
    fault: Value,
}

impl<'a> Link<'a> {
    pub(crate) fn new(lab: &'a Lab, lists: &[&str]) -> Self {
        let groups = Vec::from_iter(lists.iter().map(|list| Vec::from_iter(list.split(','))));
        Self { lab, fault: json!({ "groups": groups, "one_way": true, "effect": {} }) }
    }

    /// Also affects the opposite direction.
    pub fn both_ways(mut self) -> Self {
        self.fault["one_way"] = false.into();
        self
    }

    /// Affects only the packets that match, such as `udp` or `tcp dst port 80`.
    pub fn only(mut self, filter: &str) -> Self {
        self.fault["only"] = filter.into();
        self
    }

    /// Affects only this many packets from each sender to each receiver.
    pub fn first(self, packets: u64) -> Self {
        self.with("first", packets)
    }

    /// Sets the seed of the random choices.
    pub fn seed(self, seed: u64) -> Self {
        self.with("seed", seed)
    }

    /// Loses packets.
    pub fn loss(self, probability: f64) -> Self {
        self.with("loss", probability)
    }

    /// Delivers packets twice.
    pub fn duplicate(self, probability: f64) -> Self {
        self.with("duplicate", probability)
    }

    /// Delays some packets by 10 ms.
    pub fn reorder(self, probability: f64) -> Self {
        self.with("reorder", probability)
    }

    /// Flips a bit of the payload, which makes the checksum wrong.
    pub fn corrupt(self, probability: f64) -> Self {
        self.with("corrupt", probability)
    }

    /// Delays all packets.
    pub fn delay(self, delay: Duration) -> Self {
        self.with("delay_us", microseconds(delay))
    }

    /// Adds a uniformly distributed delay of up to this.
    pub fn jitter(self, jitter: Duration) -> Self {
        self.with("jitter_us", microseconds(jitter))
    }

    /// Limits the rate.
    pub fn rate(self, bits_per_second: u64) -> Self {
        self.with("rate_bps", bits_per_second)
    }

    /// Resets TCP connections at their next segment.
    pub fn reset(self) -> Self {
        self.with("reset", true)
    }

    /// Refuses new TCP connections. The fault must affect the direction from the server to the client.
    pub fn refuse(self) -> Self {
        self.with("refuse", true)
    }

    /// Keeps the packets until [`Fault::release`].
    pub fn hold(self) -> Result<Fault<'a>> {
        self.with("hold", true).apply()
    }

    /// Begins the fault.
    pub fn apply(self) -> Result<Fault<'a>> {
        let id = self.lab.connection.call(&json!({ "op": "add_fault", "fault": self.fault }))?;
        Ok(Fault { lab: self.lab, id: Some(id) })
    }

    fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.fault["effect"][key] = value.into();
        self
    }
}

fn microseconds(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

/// A fault that lasts until this is dropped.
#[derive(Debug)]
#[must_use = "the fault ends when this is dropped"]
pub struct Fault<'a> {
    lab: &'a Lab,
    /// `None` once it has been released.
    id: Option<Value>,
}

/// The packets that a fault has affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// All that it selects.
    pub matched: u64,
    /// Lost.
    pub dropped: u64,
    /// Delayed, reordered or queued.
    pub delayed: u64,
    /// Held.
    pub held: u64,
    /// Duplicated.
    pub duplicated: u64,
    /// Corrupted.
    pub corrupted: u64,
    /// Preceded by a TCP reset.
    pub reset: u64,
}

impl Fault<'_> {
    /// Returns its counters so far.
    pub fn counters(&self) -> Result<Counters> {
        let all = self.lab.connection.call(&json!({ "op": "faults" }))?;
        let own = items(&all).find(|status| Some(&status["id"]) == self.id.as_ref());
        let own = own.ok_or_else(|| Error::Lab("the fault has ended".to_owned()))?;

        let count = |name: &str| own["counters"][name].as_u64().unwrap_or_default();
        Ok(Counters {
            matched: count("matched"),
            dropped: count("dropped"),
            delayed: count("delayed"),
            held: count("held"),
            duplicated: count("duplicated"),
            corrupted: count("corrupted"),
            reset: count("reset"),
        })
    }

    /// Ends it. The packets that it has delayed or held still arrive.
    pub fn release(mut self) -> Result<()> {
        self.end()
    }

    fn end(&mut self) -> Result<()> {
        let Some(id) = self.id.take() else { return Ok(()) };
        self.lab.connection.call(&json!({ "op": "end_fault", "id": id })).map(drop)
    }
}

impl Drop for Fault<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("cannot end a fault: {error}");
        }
    }
}
