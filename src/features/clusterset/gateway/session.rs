//! One link at one gateway: enrolment, sessions, heartbeats and the path MTU. Performs no I/O.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use overlay::subnet::inner_mtu;
use overlay::wireguard::{Key, Links, OVERHEAD, Rejection, Scratch, Sealed};
use serde::{Deserialize, Serialize};

use super::fetch::{Blobs, Fetcher};
use super::shared::{DropReason, Queued, Route};
use super::wire::{self, Heartbeat, Message, OFFER, Question, REFUSAL, TRANSPORT, Verdict};
use crate::catalog::Published;
use crate::link::{Endpoints, Enrolment, GATEWAYS_MAX, Link, Offer, usable};

const BEAT: Duration = Duration::from_millis(250);
/// A gateway is down after this long without a heartbeat. TCP retransmits after 3 s, and then not before 6 s.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

/// The sizes of the probes, which are those of common access links and tunnels.
const PROBE_SIZES: [u16; 10] =
    [wire::MTU_MAX, 1492, 1480, 1460, 1450, 1420, 1400, 1380, 1340, 1280];
/// The size in use is probed at every fourth beat, and the larger ones at every 48th.
const BEATS_PER_PROBE: u32 = 4;
const BEATS_PER_SEARCH: u32 = 48;
/// The number of beats after which a path without a confirmed probe counts as too narrow.
const FIRST_PROBE_BEATS: u32 = 8;
/// How long a received probe counts. That outlasts three lost ones.
const PROBE_LIFE: Duration = Duration::from_secs(5);

/// Maximum numbers of catalog parts, and of offers and questions, that are handled per beat.
const PARTS_PER_BEAT: usize = 1024;
const REQUESTS_PER_BEAT: usize = 16;

/// What a gateway has to know about one of its links.
#[derive(Debug, Clone)]
pub struct Config {
    /// The link.
    pub link: Link,
    /// This node's place among the link's gateways.
    pub slot: u8,
    /// The endpoints of all those gateways.
    pub endpoints: Endpoints,
    /// The number of nodes that this one reaches, including itself. Zero while it cannot forward.
    pub reach: u16,
    /// Whether those are all nodes.
    pub reaches_all: bool,
    /// This cluster's catalog, while it is complete and current.
    pub published: Option<Arc<Published>>,
    /// The digests of the other cluster's stored shards, if this gateway fetches them.
    pub stored: Option<Vec<u64>>,
}

/// A link, as one gateway sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkState {
    /// The endpoint of the other cluster's gateway in use. `None` while the link is down.
    pub via: Option<SocketAddr>,
    /// The longest packet of a pod that fits, unless no probe has passed.
    pub mtu: Option<u16>,
    /// Why the other cluster has refused this one.
    pub refusal: Option<String>,
}

/// What the control plane has to handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The state has changed. With a link that is up come the other cluster's endpoints.
    State(LinkState, Option<Endpoints>),
    /// A cluster that has the invitation wants to be enrolled.
    Offer(Offer, SocketAddr),
    /// A shard of the other cluster's catalog.
    Shard(u8, String),
    /// The other cluster asks about a connection.
    Question(Question),
    /// It has answered.
    Verdict(Verdict),
}

/// One of the other cluster's gateways.
#[derive(Debug, Default)]
struct Remote {
    /// The source of its last message, which NAT may have changed.
    source: Option<SocketAddr>,
    heard: Option<(Instant, Heartbeat)>,
    /// When a probe of each size has last arrived.
    probed: [Option<Instant>; PROBE_SIZES.len()],
    /// The number of beats for which it has been heard.
    beats: u32,
}

impl Remote {
    fn heartbeat(&self) -> Option<&Heartbeat> {
        self.heard.as_ref().map(|(_, heartbeat)| heartbeat)
    }
}

#[derive(Debug)]
pub(super) struct Session {
    config: Config,
    sessions: Arc<Links>,
    handshakes: mpsc::Receiver<(SocketAddr, Vec<u8>)>,
    remotes: [Remote; GATEWAYS_MAX],
    blobs: Blobs,
    fetcher: Fetcher,
    next_beat: Instant,
    beats: u32,
    parts_left: usize,
    requests_left: usize,
    refusal: Option<String>,
    reported: Option<Event>,
    pub(super) outbox: Vec<(SocketAddr, Vec<u8>)>,
    pub(super) events: Vec<Event>,
}

fn slots() -> impl Iterator<Item = u8> {
    (0..).take(GATEWAYS_MAX)
}

impl Session {
    pub(super) fn new(config: Config, now: Instant) -> Self {
        let sessions = Arc::new(Links::new(config.link.private_key.0, true));
        let (output, handshakes) = mpsc::channel();
        // The receiver is dropped only with this session.
        sessions.set_output(move |to, message| _ = output.send((to, message.to_vec())));
        let mut session = Self {
            config: config.clone(),
            sessions,
            handshakes,
            remotes: Default::default(),
            blobs: Blobs::default(),
            fetcher: Fetcher::default(),
            next_beat: now,
            beats: 0,
            parts_left: 0,
            requests_left: 0,
            refusal: None,
            reported: None,
            outbox: Vec::new(),
            events: Vec::new(),
        };
        session.set_sessions(None, now);
        session.configure(config);
        session
    }

    /// Whether `config` has the same keys and ranges, and gives this node the same place.
    pub(super) fn can_continue_with(&self, config: &Config) -> bool {
        let identity = |Config { link, slot, .. }: &Config| {
            (link.private_key, link.peer.as_ref().map(|peer| peer.public_key), link.ranges(), *slot)
        };
        identity(&self.config) == identity(config)
    }

    pub(super) fn configure(&mut self, config: Config) {
        config.published.iter().for_each(|published| self.blobs.set(published));
        self.config = config;
    }

    /// Keeps a session for every place that the other cluster's gateways can have, except one.
    fn set_sessions(&self, except: Option<u8>, now: Instant) {
        let Some(peer) = &self.config.link.peer else { return };
        let kept = slots().filter(|slot| Some(*slot) != except);
        let peers =
            kept.map(|slot| (SocketAddr::new(wire::slot_address(slot), 0), Some(peer.public_key)));
        self.sessions.set_peers(peers, now);
    }

    /// Returns the other cluster's gateways that can carry the link.
    fn up(&self) -> impl Iterator<Item = (u8, &Remote, &Heartbeat)> {
        let heard = slots()
            .zip(&self.remotes)
            .filter_map(|(slot, remote)| Some((slot, remote, remote.heartbeat()?)));
        heard.filter(|(.., heartbeat)| heartbeat.hears && heartbeat.reach > 0)
    }

    /// Returns the one that reaches most of its cluster. The two clusters' gateways form pairs if they can.
    fn chosen(&self) -> Option<(u8, &Remote, &Heartbeat)> {
        self.up().max_by_key(|(slot, _, heartbeat)| {
            (heartbeat.reach, heartbeat.served, *slot == self.config.slot)
        })
    }

    pub(super) fn route(&self) -> Route {
        Route {
            link: self.config.link.id,
            slot: self.config.slot,
            sessions: Arc::clone(&self.sessions),
            ranges: self.config.link.ranges(),
            next: self.chosen().and_then(|(slot, remote, _)| Some((slot, remote.source?))),
            names: self.chosen().map(|(.., heartbeat)| heartbeat.names.clone()),
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        for slot in slots() {
            let heard = &mut self.remotes[usize::from(slot)].heard;
            if heard.take_if(|(at, _)| *at + SILENCE_MAX <= now).is_some() {
                // It may have restarted, and may not know where this gateway is.
                self.set_sessions(Some(slot), now);
                self.set_sessions(None, now);
            }
        }
        self.sessions.tick(now);
        self.send_handshakes(None);
        if now >= self.next_beat {
            (self.next_beat, self.beats) = (now + BEAT, self.beats.wrapping_add(1));
            (self.parts_left, self.requests_left) = (PARTS_PER_BEAT, REQUESTS_PER_BEAT);
            slots().for_each(|slot| self.beat(slot, now));
        }
        self.fetch(now);
        self.report();
    }

    fn beat(&mut self, slot: u8, now: Instant) {
        if let Enrolment::Accepted { secret } = self.config.link.enrolment
            && self.chosen().is_none()
        {
            let offer =
                wire::seal(OFFER, secret, &self.config.link.offer(self.config.endpoints.clone()));
            self.send_datagram(self.destinations(slot), offer);
        }
        self.send_heartbeat(slot, now);

        let remote = &mut self.remotes[usize::from(slot)];
        remote.beats = if remote.heard.is_some() { remote.beats.saturating_add(1) } else { 0 };
        let Some((heartbeat, to)) = remote.heartbeat().zip(remote.source) else { return };
        let is_due = |size: &u16| match heartbeat.mtu {
            None => true,
            Some(mtu) if *size == mtu => self.beats.is_multiple_of(BEATS_PER_PROBE),
            Some(mtu) => *size > mtu && self.beats.is_multiple_of(BEATS_PER_SEARCH),
        };
        for size in Vec::from_iter(PROBE_SIZES.into_iter().filter(is_due)) {
            let (mut probe, headers) =
                (Message::Probe(size).encode(), if to.is_ipv4() { 28 } else { 48 });
            probe.resize((size - headers - OVERHEAD).into(), 0);
            self.send_payload(slot, &probe);
        }
    }

    fn send_heartbeat(&mut self, slot: u8, now: Instant) {
        let remote = &self.remotes[usize::from(slot)];
        let mut sizes = PROBE_SIZES.into_iter().zip(remote.probed);
        let ready = self.config.published.as_ref().map_or(0, |published| published.ready_endpoints);
        let served = if self.config.reaches_all { usize::MAX } else { ready };
        let heartbeat = Heartbeat {
            hears: remote.heard.is_some(),
            reach: self.config.reach,
            served: served.try_into().unwrap_or(u16::MAX),
            mtu: sizes.find_map(|(size, at)| (now < at? + PROBE_LIFE).then_some(size)),
            root: self.blobs.root().filter(|_| self.config.published.is_some()),
            endpoints: self.config.endpoints.clone(),
            names: self.config.link.announced_names(),
        };
        self.send_payload(slot, &Message::Heartbeat(heartbeat).encode());
    }

    pub(super) fn fetch(&mut self, now: Instant) {
        let offered =
            |(slot, _, heartbeat): (u8, &Remote, &Heartbeat)| Some((slot, heartbeat.root?));
        let source = self.chosen().into_iter().chain(self.up()).find_map(offered);
        if let Some(((slot, root), stored)) = source.zip(self.config.stored.as_ref()) {
            for request in self.fetcher.requests(root, stored, now) {
                self.send_payload(slot, &request.encode());
            }
        }
    }

    fn report(&mut self) {
        let chosen = self.chosen().filter(|_| self.config.reach > 0);
        let via = chosen.and_then(|(_, remote, _)| remote.source);
        let size = chosen
            .and_then(|(.., heartbeat)| heartbeat.mtu.filter(|size| PROBE_SIZES.contains(size)));
        let mtu = size.zip(via).map(|(size, via)| inner_mtu(size - OVERHEAD, via.ip()));

        // A state without an MTU would mean that the path is too narrow.
        let is_new = chosen.is_some_and(|(_, remote, _)| remote.beats < FIRST_PROBE_BEATS);
        if is_new && mtu.is_none() {
            return;
        }

        let state = LinkState { via, mtu, refusal: self.refusal.clone().filter(|_| via.is_none()) };
        let event = Event::State(state, chosen.map(|(.., heartbeat)| usable(&heartbeat.endpoints)));
        if self.reported.as_ref() != Some(&event) {
            self.reported = Some(event.clone());
            self.events.push(event);
        }
    }

    pub(super) fn receive(&mut self, queued: Queued, now: Instant) -> Result<(), DropReason> {
        let Queued { header, from, mut bytes } = queued;
        match (header.kind, self.config.link.enrolment) {
            (TRANSPORT, _) => {
                let message = Message::decode(&bytes).ok_or(DropReason::Malformed)?;
                self.remotes[usize::from(header.slot)].source = Some(from);
                return self.receive_message(header.slot, message, now);
            }
            (OFFER, Enrolment::Invited { secret, .. }) => {
                let offer = wire::open(secret, &mut bytes).ok_or(DropReason::Unauthentic)?;
                self.requests_left = self.requests_left.checked_sub(1).ok_or(DropReason::Full)?;
                self.events.push(Event::Offer(offer, from));
            }
            (REFUSAL, Enrolment::Accepted { secret }) => {
                let (key, why): (Key, String) =
                    wire::open(secret, &mut bytes).ok_or(DropReason::Unauthentic)?;
                if self.sessions.public_key() == key {
                    self.refusal = Some(why.replace(char::is_control, " "));
                }
            }
            (OFFER | REFUSAL, _) => return Err(DropReason::Unauthentic),
            _ => return self.receive_handshake(header.slot, from, &mut bytes),
        }
        Ok(())
    }

    fn receive_handshake(
        &mut self,
        slot: u8,
        from: SocketAddr,
        message: &mut [u8],
    ) -> Result<(), DropReason> {
        let dropped = || Rejection::ALL.map(|reason| self.sessions.dropped(reason));
        let (before, len) = (dropped(), message.len());
        wire::unstamp((len, message));
        // Under load, a cookie proves the sender's endpoint.
        let [a, b, ..] = crate::digest(from.to_string().as_bytes()).to_be_bytes();
        let sender = SocketAddr::new(wire::slot_address(slot), u16::from_be_bytes([a, b]));
        self.sessions.open(sender, (len, message), &mut Scratch::default(), |_| {});
        let is_accepted = dropped() == before;
        self.send_handshakes(Some(from));
        is_accepted.then_some(()).ok_or(DropReason::Unauthentic)
    }

    fn receive_message(
        &mut self,
        slot: u8,
        message: Message,
        now: Instant,
    ) -> Result<(), DropReason> {
        let remote = &mut self.remotes[usize::from(slot)];
        match message {
            Message::Heartbeat(heartbeat) => {
                if remote.heard.replace((now, heartbeat)).is_none() {
                    self.send_heartbeat(slot, now);
                }
            }
            Message::Probe(size) => {
                let ix = PROBE_SIZES
                    .iter()
                    .position(|known| *known == size)
                    .ok_or(DropReason::Malformed)?;
                remote.probed[ix] = Some(now);
            }
            Message::Want { blob, parts } => {
                for part in self.blobs.parts(blob, parts) {
                    self.parts_left = self.parts_left.checked_sub(1).ok_or(DropReason::Full)?;
                    self.send_payload(slot, &Message::Part(part).encode());
                }
            }
            Message::Part(part) => {
                self.events.extend(
                    self.fetcher.receive(part, now).map(|(index, text)| Event::Shard(index, text)),
                );
            }
            Message::Question(question) => {
                self.requests_left = self.requests_left.checked_sub(1).ok_or(DropReason::Full)?;
                self.events.push(Event::Question(question));
            }
            Message::Verdict(verdict) => {
                self.requests_left = self.requests_left.checked_sub(1).ok_or(DropReason::Full)?;
                self.events.push(Event::Verdict(verdict));
            }
        }
        Ok(())
    }

    pub(super) fn refuse(&mut self, offer: &Offer, to: SocketAddr, why: &str) {
        if let Enrolment::Invited { secret, .. } = self.config.link.enrolment {
            let refusal = (offer.public_key, &why[..why.floor_char_boundary(500)]);
            self.send_datagram(vec![to], wire::seal(REFUSAL, secret, &refusal));
        }
    }

    /// Sends a message to the gateway in use. Its sender repeats it or gives up.
    pub(super) fn send(&mut self, message: &Message) {
        if let Some((slot, ..)) = self.chosen() {
            self.send_payload(slot, &message.encode());
        }
    }

    /// Any of the other cluster's gateways may have asked. The rest ignore the verdict.
    pub(super) fn answer(&mut self, verdict: Verdict) {
        let (up, message) =
            (Vec::from_iter(self.up().map(|(slot, ..)| slot)), Message::Verdict(verdict));
        up.into_iter().for_each(|slot| self.send_payload(slot, &message.encode()));
    }

    /// A gateway that is not heard, or does not hear, is tried at its last source, and at the endpoint that its cluster has named.
    fn destinations(&self, slot: u8) -> Vec<SocketAddr> {
        let remote = &self.remotes[usize::from(slot)];
        let named = self
            .config
            .link
            .peer
            .as_ref()
            .and_then(|peer| *peer.endpoints.get(usize::from(slot))?);
        let is_connected = remote.heartbeat().is_some_and(|heartbeat| heartbeat.hears);
        let named = named.filter(|named| !is_connected && remote.source != Some(*named));
        remote.source.into_iter().chain(named).collect()
    }

    fn send_handshakes(&mut self, reply_to: Option<SocketAddr>) {
        while let Ok((to, message)) = self.handshakes.try_recv() {
            let slot =
                slots().find(|slot| wire::slot_address(*slot) == to.ip()).unwrap_or_default();
            self.send_datagram(
                reply_to.map_or_else(|| self.destinations(slot), |to| vec![to]),
                message,
            );
        }
    }

    fn send_payload(&mut self, slot: u8, payload: &[u8]) {
        let (to, mut scratch) = (wire::slot_address(slot), Scratch::default());
        if self.sessions.session_age(to).is_some()
            && let Sealed::Encrypted(sealed) =
                self.sessions.seal(to, (payload.len(), payload), &mut scratch)
        {
            self.send_datagram(self.destinations(slot), sealed.to_vec());
        }
    }

    fn send_datagram(&mut self, destinations: Vec<SocketAddr>, mut datagram: Vec<u8>) {
        wire::stamp(self.config.link.id, self.config.slot, (datagram.len(), &mut datagram));
        self.outbox.extend(destinations.into_iter().map(|to| (to, datagram.clone())));
    }
}
