//! Sending frames, and expecting them.

use std::io::{ErrorKind, Read as _};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use socket2::Socket;

use crate::connection::{items, now_us};
use crate::{Error, Lab, Packet, Pattern, Result};

const TIMEOUT: Duration = Duration::from_secs(10);
const FRAME_LEN_MAX: usize = 1 << 17;
const NEAREST_SHOWN: usize = 3;

/// How long the frames that are waiting are still read after a deadline.
const OVERTIME: Duration = Duration::from_secs(1);

/// The frames of an interface, in both directions. Each satisfies only one expectation.
#[derive(Debug)]
pub struct Tap<'a> {
    lab: &'a Lab,
    place: String,
    socket: Socket,
    since_us: u64,
    /// The destination and the source of a frame for the gateway.
    macs: Vec<u8>,
    unclaimed: Vec<Packet>,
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
    pub(crate) fn open(lab: &'a Lab, place: &str, interface: &str) -> Result<Self> {
        let since_us = now_us();
        let request = json!({ "op": "tap", "place": place, "interface": interface });
        let mut response = lab.connection.request(&request)?;

        let texts =
            ["gateway_mac", "mac"].map(|key| response.value[key].as_str().unwrap_or_default());
        let bytes = texts.iter().flat_map(|text| text.split(':'));
        let macs = bytes.filter_map(|byte| u8::from_str_radix(byte, 16).ok()).collect();

        let socket = response.take_socket()?;
        Ok(Self { lab, place: place.to_owned(), socket, since_us, macs, unclaimed: Vec::new() })
    }

    /// Injects an IPv4 or IPv6 packet for the gateway. This tap does not see it.
    pub fn send_ip(&self, packet: &[u8]) -> Result<Sent<'a>> {
        let is_ipv6 = packet.first().is_some_and(|byte| byte >> 4 == 6);
        let kind: u16 = if is_ipv6 { 0x86dd } else { 0x0800 };
        self.send(&[&self.macs[..], &kind.to_be_bytes(), packet].concat())
    }

    /// The same for a whole frame.
    pub fn send(&self, frame: &[u8]) -> Result<Sent<'a>> {
        let digits = frame.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        let hex = String::from_iter(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
        let request = json!({ "op": "fate", "frame": hex, "since_us": now_us() });

        self.socket.send(frame)?;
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
            None => Ok(()),
        }
    }

    fn claim(&mut self, pattern: &Pattern, timeout: Duration) -> Result<Option<Packet>> {
        if let Some(at) = self.unclaimed.iter().position(|packet| pattern.matches(packet)) {
            return Ok(Some(self.unclaimed.remove(at)));
        }

        let deadline = Instant::now() + timeout;
        let mut buffer = vec![0; FRAME_LEN_MAX];
        while Instant::now() < deadline + OVERTIME {
            let left = deadline.saturating_duration_since(Instant::now());
            self.socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
            let len = match self.socket.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                len => len?,
            };

            let packet = Packet::new(buffer[..len].to_vec());
            if pattern.matches(&packet) {
                return Ok(Some(packet));
            }
            self.unclaimed.push(packet);
        }
        Ok(None)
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
