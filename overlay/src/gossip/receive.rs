//! Sender validation and dispatch of incoming messages.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::codec::{self, Datagram, Envelope, Field, Message, SwimCodec, View};
use super::counters::Refused;
use super::event::Event;
use super::identity::Identity;
use super::sync::Part;
use super::{Gossip, publish};
use crate::seal::{KEYS_MAX, KeyId};

/// Minimum interval between reports of the same translated address.
const TRANSLATED_PAUSE: Duration = Duration::from_secs(60);

/// Maximum number of translated addresses tracked.
const TRANSLATED_MAX: usize = 64;

/// How long a translated sender counts as present: longer than its maximum pause between dials.
const TRANSLATED_PRESENT: Duration = Duration::from_secs(35);

/// How long a node behind NAT may need to notice that, and to rejoin under an alias.
const ALIAS_WAIT: Duration = Duration::from_secs(5);

/// A sender whose source address differs from the address that it advertises.
#[derive(Debug, Clone, Copy)]
pub(super) struct Translation {
    advertised: SocketAddr,
    /// When it may be reported next.
    due: Instant,
    is_reported: bool,
    heard: Instant,
}

impl Gossip {
    /// Reports a translated sender only if it does not take an alias.
    pub(crate) fn expect_aliases(&mut self) {
        self.translation_grace = ALIAS_WAIT;
    }

    /// The senders currently rejected for address translation, as (advertised, source) addresses.
    pub(crate) fn translated(&self) -> impl Iterator<Item = (SocketAddr, SocketAddr)> {
        let present = self.translated.iter().filter(|(_, translation)| {
            translation.is_reported && self.now < translation.heard + TRANSLATED_PRESENT
        });
        present.map(|(seen, translation)| (translation.advertised, *seen))
    }

    /// Decodes and handles a message received from `from`.
    pub(super) fn receive(&mut self, from: SocketAddr, message: &[u8]) -> Result<(), Refused> {
        match codec::decode(message)? {
            Datagram::Swim(body) => self.receive_swim(from, body),
            Datagram::Message(envelope) => {
                self.admit(from, envelope.from)?;
                self.claims.witness(envelope.clock);
                self.receive_message(*envelope)
            }
        }
    }

    /// Validates the sender's advertised identity against its source address.
    fn admit(&mut self, from: SocketAddr, sender: Identity) -> Result<(), Refused> {
        if from != sender.address {
            self.report_translation(sender.address, from);
            return Err(Refused::SourceMismatch);
        }
        self.translated.remove(&from);
        if sender.address == self.swim.identity().address {
            return Err(Refused::OwnAddress);
        }
        if sender.id == self.local.id {
            self.meet_twin(sender.address);
        }
        Ok(())
    }

    fn report_translation(&mut self, claimed: SocketAddr, seen: SocketAddr) {
        let now = self.now;
        self.translated.retain(|_, translation| now < translation.heard + TRANSLATED_PAUSE);
        if self.translated.len() >= TRANSLATED_MAX && !self.translated.contains_key(&seen) {
            return;
        }
        let new = Translation {
            advertised: claimed,
            due: now + self.translation_grace,
            is_reported: false,
            heard: now,
        };
        let known = self.translated.entry(seen).or_insert(new);
        (known.advertised, known.heard) = (claimed, now);
        if now >= known.due {
            (known.due, known.is_reported) = (now + TRANSLATED_PAUSE, true);
            self.event(Event::AddressTranslated { claimed, seen });
        }
    }

    fn receive_swim(&mut self, from: SocketAddr, body: &[u8]) -> Result<(), Refused> {
        let (header, header_len) = SwimCodec::peek(body)?;
        self.admit(from, header.src)?;
        let own = self.swim.identity();
        if (header.dst.id, header.dst.address) != (own.id, own.address) {
            return Err(Refused::NotForUs);
        }
        if header.dst != own && header.message != foca::Message::Announce {
            // Addressed to another incarnation of this node. If it is an earlier one, the sender is
            // out of date. If it is a later one, the local disk was rolled back.
            self.swim.overtake(header.dst.incarnation, self.now);
            self.swim.announce(header.src, self.now);
            return Ok(());
        }
        if !self.swim.has_room() && self.swim.state(header.src.id, header.src.address).is_none() {
            return Err(Refused::TooManyNodes);
        }
        self.swim.handle(body, &header, header_len, self.now)
    }

    fn receive_message(&mut self, envelope: Envelope) -> Result<(), Refused> {
        let Envelope { from: sender, message, .. } = envelope;
        match message {
            Message::Hello { you, keys } => {
                self.learn_keys(sender.address, &keys)?;
                self.learn_own_past(sender.address, you);
                let you = Some(self.view_of(sender.id, sender.address));
                self.swim.introduce(sender, self.now);
                let keys = self.envelopes.keys();
                self.send(sender.address, Message::Welcome { you, keys });
                Ok(())
            }
            Message::Welcome { you, keys } => {
                self.learn_keys(sender.address, &keys)?;
                self.learn_own_past(sender.address, you);
                self.welcome(sender);
                Ok(())
            }
            Message::Digest { session, buckets, pods } => {
                self.answer_digest(sender.address, session, (&buckets, &pods))
            }
            Message::InSync { session, informed } => {
                self.finish_pull(sender.address, session, informed)
            }
            Message::Versions {
                session,
                part,
                parts,
                complete,
                informed,
                mask,
                low,
                high,
                items,
            } => {
                let range = super::sync::Listed { mask, low, high, items };
                let about = Part { part, parts, complete, informed };
                self.compare_versions(sender.address, session, about, range)
            }
            Message::Request { ids } => self.answer_request(sender.address, &ids),
            Message::Records { items } => self.take_records(sender.address, items),
            Message::Clocks { session, mask, low, high, items } => {
                self.compare_clocks(sender.address, session, (mask, low, high), &items)
            }
            Message::PodRequest { wants } => self.answer_pod_request(sender.address, wants),
            Message::Pods { items, answers } => self.take_pods(sender.address, items, answers),
            Message::Extended { fields } => {
                let seniority = fields.iter().find_map(Field::as_seniority);
                if let Some(theirs) = seniority.filter(|_| sender.id == self.local.id) {
                    self.compare_seniority(sender.address, theirs);
                }
                let notes = fields.iter().filter_map(Field::as_note);
                notes.map(|note| self.receive_note(sender, note)).fold(Ok(()), Result::and)
            }
        }
    }

    /// Handles a `Welcome`: announces this node and starts the initial sync.
    fn welcome(&mut self, sender: Identity) {
        self.seeds.note_answer(sender.address, &self.config.timing, self.now);
        let known = self.swim.state(sender.id, sender.address);
        let alive = known.is_some_and(|(_, state)| state != foca::State::Down);
        if !alive {
            self.swim.announce(sender, self.now);
            self.expect_returns();
        }
        // Do not replace a pending sync, which may be the one that succeeds.
        if !self.synced && self.pull.is_none() && !self.newcomers.contains(&sender.address) {
            self.start_sync(Some(sender.address));
        }
    }

    /// Records the keys that a peer says it accepts. Its record may be stale or unavailable.
    fn learn_keys(&mut self, from: SocketAddr, keys: &[KeyId]) -> Result<(), Refused> {
        if keys.len() > KEYS_MAX {
            return Err(Refused::BadKeys);
        }
        self.envelopes.note_keys(from, keys, self.now);
        Ok(())
    }

    /// Advances past any incarnation or record version that the cluster has seen for this node.
    fn learn_own_past(&mut self, from: SocketAddr, view: Option<View>) {
        let Some(view) = view.filter(|view| view.id == self.local.id) else { return };
        let own = self.swim.identity().incarnation;
        if let Some((incarnation, down)) = view.incarnation
            && incarnation < publish::COUNTER_SANE
            && (incarnation > own || (incarnation == own && down))
        {
            self.swim.overtake(incarnation, self.now);
        }
        // An expired record cannot be fetched; only its version is known.
        if view.buried
            && let Some(version) = view.version.filter(|version| *version < publish::COUNTER_SANE)
        {
            self.go_above(version);
            // Peers also reject the expired version itself.
            self.version = self.version.max(version + 1);
        }
        // Fetch the record, which may list leases that this node has lost track of. After a loss of
        // state, the local version may already have caught up with it.
        let is_news = |version| version > self.version || (self.has_forgotten() && !self.has_held);
        if view.version.is_some_and(is_news) {
            self.send(from, Message::Request { ids: vec![self.local.id] });
        }
    }
}
