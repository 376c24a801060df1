//! The recovery from a NAT mapping that no longer works.
//!
//! A router may keep translating a flow to its former public address for as long as the flow has traffic, so a
//! node's retries keep it dead. A probe from gossip's socket is another flow. If a relay answers only that one, the
//! node stops sending to it until the router has forgotten the old flow. An ordinary outage causes no such pause.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::Mesh;
use crate::alias::is_alias;
use crate::sites::probe::{Probe, Step};
use crate::sites::routes::Path;

/// How long the usual probes get, both before a test and after its answer.
const PATIENCE: Duration = Duration::from_secs(4);

/// The interval between tests, which lets a router forget the previous one.
const TEST_INTERVAL: Duration = Duration::from_secs(32);

/// The pauses outlast the common timeouts of UDP mappings: 30, 120 and 180 s.
const PAUSES: [Duration; 3] =
    [Duration::from_secs(33), Duration::from_secs(123), Duration::from_secs(183)];

/// The former relays that do not answer, while this node has none.
#[derive(Debug, Default)]
pub(super) struct LostRelays {
    relays: BTreeMap<SocketAddr, LostRelay>,
    tests: BTreeMap<SocketAddr, Vec<u8>>,
}

#[derive(Debug)]
struct LostRelay {
    test_at: Instant,
    /// When the next pause begins, if a test was answered.
    pause_at: Option<Instant>,
    paused_until: Option<Instant>,
    pauses: usize,
}

impl LostRelays {
    pub(super) fn is_paused(&self, endpoint: SocketAddr) -> bool {
        self.relays.get(&endpoint).is_some_and(|relay| relay.paused_until.is_some())
    }

    /// Ends the pause for a relay whose probe has arrived on the tunnel's port.
    pub(super) fn resume(&mut self, endpoint: SocketAddr) {
        self.relays.remove(&endpoint);
    }
}

impl LostRelay {
    fn new(now: Instant) -> Self {
        Self { test_at: now + PATIENCE, pause_at: None, paused_until: None, pauses: 0 }
    }

    /// Begins or ends a pause. Returns whether a test is due, which then counts as made.
    fn advance(&mut self, now: Instant) -> bool {
        self.paused_until.take_if(|until| *until <= now);

        if self.pause_at.take_if(|at| *at <= now).is_some() {
            let until = now + PAUSES[self.pauses.min(PAUSES.len() - 1)];
            self.paused_until = Some(until);
            self.test_at = until + PATIENCE;
            self.pauses += 1;
        }

        let is_due = self.test_at <= now;
        if is_due {
            self.test_at = now + TEST_INTERVAL;
        }
        is_due
    }
}

impl Mesh {
    /// Returns a datagram for gossip's own socket.
    pub(crate) fn poll_test(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.lost.tests.pop_first()
    }

    pub(super) fn test_lost_relays(&mut self, now: Instant) {
        let is_stranded = self.relays.is_empty() && is_alias(self.address());
        let is_connected =
            |endpoint| self.peers.values().any(|peer| peer.endpoint() == Some(endpoint));
        let mut lost = self.memory.relays.clone();
        lost.retain(|endpoint| is_stranded && !is_connected(*endpoint));
        self.lost.relays.retain(|endpoint, _| lost.contains(endpoint));

        for endpoint in lost {
            let relay = self.lost.relays.entry(endpoint).or_insert_with(|| LostRelay::new(now));
            if relay.advance(now) {
                let probe = self.dial_probe(endpoint, now);
                let datagram = self.seal(&probe, None);
                self.lost.tests.insert(endpoint, datagram);
            }
        }
    }

    /// Returns whether a probe on gossip's socket is the answer to a test.
    pub(super) fn receive_test(&mut self, from: SocketAddr, probe: &Probe, now: Instant) -> bool {
        let is_fresh = self.sent_at(probe.echo, probe.from, Path::Direct(from), now).is_some();
        let is_answer = is_fresh && probe.step == Step::Answer;
        let relay = self.lost.relays.get_mut(&from);
        if let Some(relay) = relay.filter(|relay| is_answer && relay.paused_until.is_none()) {
            relay.pause_at.get_or_insert(now + PATIENCE);
        }
        is_answer
    }
}
