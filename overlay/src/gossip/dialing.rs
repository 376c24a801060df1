//! The `Hello` messages to seeds and to members that seem dead.

use super::Gossip;
use super::codec::{Message, View};
use super::event::Event;
use super::identity::Identity;
use super::swim::News;
use crate::node_id::NodeId;
use rand::seq::IteratorRandom;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// Interval between dials while dead members keep recovering.
const DIAL_PAUSE_MIN: Duration = Duration::from_millis(100);

impl Gossip {
    pub(super) fn handle_swim_events(&mut self) {
        for news in self.swim.take_news() {
            self.dirty = true;
            let member = match news {
                News::Changed(member) => member,
                News::ReportedDead(member, asked) => {
                    self.hear(member, asked);
                    continue;
                }
                News::Renewed => continue,
            };
            let alive = self.swim.state(member.id, member.address);
            let alive = alive.is_some_and(|(_, state)| state != foca::State::Down);
            let outdated = self.store.get(member.id).is_none_or(|stored| {
                stored.record.left || stored.record.incarnation < member.incarnation
            });
            if alive && outdated && member.id != self.local.id {
                self.send(member.address, Message::Request { ids: vec![member.id] });
            }
        }
    }

    /// Probes a routed member that peers reported dead. `asked` probes have already gone
    /// unanswered.
    pub(super) fn hear(&mut self, member: Identity, asked: u32) {
        let (id, address) = (member.id, member.address);
        let is_routed = self.map.members.get(&id).is_some_and(|known| {
            known.state.is_active() && SocketAddr::new(known.underlay, known.gossip_port) == address
        });
        let time = self.config.timing.appeal;
        if is_routed && self.appeals.open((id, address), time, asked, self.now) {
            let view = self.view_of(id, address);
            let hello = self.hello(Some(view));
            self.send(address, hello);
        }
    }

    pub(super) fn tend_appeals(&mut self) {
        if self.appeals.poll_timeout().is_none_or(|at| at > self.now) {
            return;
        }
        let swim = &self.swim;
        let lives = |(id, address)| {
            swim.state(id, address).is_none_or(|(_, state)| state != foca::State::Down)
        };
        let (due, ended) = self.appeals.tend(self.config.timing.appeal, self.now, lives);
        self.dirty |= ended;
        for (id, address) in due {
            let view = self.view_of(id, address);
            let hello = self.hello(Some(view));
            self.send(address, hello);
        }
    }

    pub(super) fn dial_seeds(&mut self) {
        if self.seeds.poll_timeout().is_none_or(|at| at > self.now) {
            return;
        }
        let members: BTreeSet<_> = self.swim.active().map(|member| member.address).collect();
        let timing = &self.config.timing;
        let alone = members.is_empty();
        let due = self.seeds.due(timing, self.now, alone, |seed| members.contains(&seed));
        for (address, unanswered) in due {
            if unanswered == 2 || (unanswered > 0 && unanswered % 10 == 0) {
                self.event(Event::SeedUnreachable { address, unanswered });
            }
            let hello = self.hello(None);
            self.send(address, hello);
        }
    }

    /// Resets the dial backoff: if one dead member has recovered, others may have too.
    pub(super) fn expect_returns(&mut self) {
        self.dial_pause = DIAL_PAUSE_MIN;
        self.next_dial = self.next_dial.min(self.now + DIAL_PAUSE_MIN);
    }

    /// Dials a random dead member, which may only have been partitioned.
    pub(super) fn dial_dead(&mut self) {
        let own = self.local.id;
        let dead = self.store.iter().filter(|stored| {
            stored.dead_since.is_some() && !stored.record.left && stored.record.id != own
        });
        let dead: Vec<_> = dead.map(|dead| (dead.record.id, dead.record.address())).collect();
        let chosen = dead.into_iter().choose(&mut self.rng);
        if let Some((id, address)) = chosen {
            let view = self.view_of(id, address);
            let hello = self.hello(Some(view));
            self.send(address, hello);
        }
        if let (true, Some(twin)) = (self.suspended, self.twin) {
            let hello = self.hello(None);
            self.send(twin.address, hello);
        }
    }

    /// Returns the local view of node `id` at `address`.
    pub(super) fn view_of(&self, id: NodeId, address: SocketAddr) -> View {
        let state = self.swim.state(id, address);
        let incarnation =
            state.map(|(known, state)| (known.incarnation, state == foca::State::Down));
        let known = self.store.get(id).map(|stored| stored.record.version);
        let version = known.or_else(|| self.store.tombstone(id));
        View { id, incarnation, version, buried: known.is_none() && version.is_some() }
    }

    /// Builds a `Hello` that carries the local view of the receiver.
    pub(super) fn hello(&self, you: Option<View>) -> Message {
        Message::Hello { you, keys: self.envelopes.keys() }
    }
}
