//! Sending frames, and expecting them.

use std::collections::VecDeque;
use std::time::{Duration, Instant, UNIX_EPOCH};

use data_encoding::HEXLOWER;
use serde_json::{Value, json};

use crate::connection::{items, now_us};
use crate::{Error, Lab, Packet, Pattern, Result};

const TIMEOUT: Duration = Duration::from_secs(10);
const NEAREST_SHOWN: usize = 3;

/// The frames of an interface, in both directions. Each satisfies only one expectation.
#[derive(Debug)]
pub struct Tap<'a> {
    lab: &'a Lab,
    place: String,
    id: Value,
    since_us: u64,
    /// The destination and the source of a frame for the gateway.
    macs: Vec<u8>,
    unclaimed: VecDeque<Packet>,
    /// The frames that were not read in time.
    lost: u64,
}

/// An injected frame.
#[derive(Debug)]
pub struct Sent<'a> {
    lab: &'a Lab,
    request: Value,
}

impl Sent<'_> {
    /// Waits until it is delivered or dropped, and says why it was dropped.
    pub fn drop_reason(&self) -> Result<Option<String>> {
        let way = self.lab.connection.call(&self.request)?;
        Ok(items(&way).last().and_then(|step| step["dropped"].as_str()).map(str::to_owned))
    }
}

impl<'a> Tap<'a> {
    pub(crate) fn open(
        lab: &'a Lab,
        place: &str,
        interface: &str,
        exclusive: bool,
    ) -> Result<Self> {
        let since_us = now_us();
        let request = json!({ "op": "open_tap", "place": place, "interface": interface, "exclusive": exclusive });
        let opened = lab.connection.call(&request)?;

        let texts = ["gateway_mac", "mac"].map(|key| opened[key].as_str().unwrap_or_default());
        let macs = from_hex(&texts.concat().replace(':', ""))?;

        let id = opened["tap"].clone();
        let place = place.to_owned();
        Ok(Self { lab, place, id, since_us, macs, unclaimed: VecDeque::new(), lost: 0 })
    }

    /// Injects an IPv4 or IPv6 packet for the gateway. This tap does not see it.
    pub fn send_ip(&self, packet: &[u8]) -> Result<Sent<'a>> {
        let is_ipv6 = packet.first().is_some_and(|byte| byte >> 4 == 6);
        let kind: u16 = if is_ipv6 { 0x86dd } else { 0x0800 };
        self.send(&[&self.macs[..], &kind.to_be_bytes(), packet].concat())
    }

    /// The same for a whole frame.
    pub fn send(&self, frame: &[u8]) -> Result<Sent<'a>> {
        let hex = HEXLOWER.encode(frame);
        let request = json!({ "op": "fate", "frame": hex, "since_us": now_us() });

        self.lab.connection.call(&json!({ "op": "write_tap", "tap": self.id, "frame": hex }))?;
        Ok(Sent { lab: self.lab, request })
    }

    /// Waits up to 10 s for a matching packet.
    pub fn expect(&mut self, pattern: &Pattern) -> Result<Packet> {
        self.expect_within(pattern, TIMEOUT)
    }

    /// The same with another limit.
    pub fn expect_within(&mut self, pattern: &Pattern, timeout: Duration) -> Result<Packet> {
        match self.claim(pattern, timeout)? {
            Some(packet) => Ok(packet),
            None => Err(Error::Expectation(self.explain(pattern, timeout)?)),
        }
    }

    /// Fails if a packet has matched, or does within the time.
    pub fn expect_nothing(&mut self, pattern: &Pattern, timeout: Duration) -> Result<()> {
        match self.claim(pattern, timeout)? {
            Some(packet) => Err(Error::Expectation(format!("{} has seen {packet}", self.place))),
            None if self.lost > 0 => Err(Error::Lab(format!(
                "the tap on {} has lost {} frames, because they were not read in time",
                self.place, self.lost
            ))),
            None => Ok(()),
        }
    }

    fn claim(&mut self, pattern: &Pattern, timeout: Duration) -> Result<Option<Packet>> {
        let deadline = Instant::now() + timeout;
        let mut examined = 0;
        let mut is_late = false;
        loop {
            let mut new = self.unclaimed.range(examined..);
            if let Some(at) = new.position(|packet| pattern.matches(packet)) {
                return Ok(self.unclaimed.remove(examined + at));
            }
            if is_late {
                return Ok(None);
            }

            examined = self.unclaimed.len();
            let left = deadline.saturating_duration_since(Instant::now());
            is_late = left.is_zero();
            self.read(left)?;
        }
    }

    /// Fetches all frames so far, or waits a little for one.
    fn read(&mut self, timeout: Duration) -> Result<()> {
        let timeout_us = u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
        let request = json!({ "op": "read_tap", "tap": self.id, "timeout_us": timeout_us });
        let read = self.lab.connection.call(&request)?;

        self.lost += read["lost"].as_u64().unwrap_or_default();
        for frame in items(&read["frames"]) {
            let bytes = from_hex(frame["frame"].as_str().unwrap_or_default())?;
            let time = Duration::from_micros(frame["time_us"].as_u64().unwrap_or_default());
            self.unclaimed.push_back(Packet::new(bytes).seen_at(UNIX_EPOCH + time));
        }
        Ok(())
    }

    fn explain(&self, pattern: &Pattern, timeout: Duration) -> Result<String> {
        let mut lines = vec![format!("within {timeout:?}, {} has not seen {pattern}", self.place)];

        let mut nearest = Vec::from_iter(self.unclaimed.iter().rev().filter(|it| !it.is_chatter()));
        nearest.sort_by_cached_key(|packet| pattern.differences(packet).len());
        for packet in nearest.into_iter().take(NEAREST_SHOWN) {
            lines.push(format!("  nearest: {packet}"));
            lines.extend(pattern.differences(packet).iter().map(|line| format!("    {line}")));
        }

        let drops =
            self.lab.connection.call(&json!({ "op": "drops", "since_us": self.since_us }))?;
        for drop in items(&drops) {
            let text = |value: &Value| value.as_str().unwrap_or("?").to_owned();
            let [from, to] = [0, 1].map(|end| text(&drop["before"][end]));
            let [node, reason] = ["node", "dropped"].map(|key| text(&drop[key]));
            lines.push(format!("  dropped on {node}: {from} > {to}: {reason}"));
        }
        Ok(lines.join("\n"))
    }
}

impl Drop for Tap<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.lab.connection.call(&json!({ "op": "close_tap", "tap": self.id }))
        {
            eprintln!("cannot close a tap: {error}");
        }
    }
}

fn from_hex(text: &str) -> Result<Vec<u8>> {
    let bytes = HEXLOWER.decode(text.as_bytes());
    bytes.map_err(|error| Error::Lab(format!("the lab's answer is not hexadecimal: {error}")))
}
