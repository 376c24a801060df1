//! The driver of a gateway's sessions. It never waits for the control plane, so heartbeats stay on time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::session::{Config, Event, Session};
use super::shared::{DropReason, Shared};
use super::wire::{Message, Question, Verdict};
use crate::link::{LinkId, Offer};

const TICK: Duration = Duration::from_millis(100);

/// Maximum number of events that wait for the control plane before further ones are dropped.
const BACKLOG_MAX: usize = 256;

/// An instruction of the control plane.
#[derive(Debug)]
pub enum Command {
    /// Carry these links, and no others.
    Configure(Vec<Config>),
    /// Tell the sender of an offer why it is not enrolled.
    Refuse(LinkId, Offer, SocketAddr, String),
    /// Ask the other cluster about a connection.
    Ask(LinkId, Question),
    /// Answer its question.
    Answer(LinkId, Verdict),
}

/// The sessions of all links that this node carries.
#[derive(Debug)]
pub struct Agent {
    pub(super) shared: Arc<Shared>,
    sessions: BTreeMap<LinkId, Session>,
    pub(super) events: Vec<(LinkId, Event)>,
    next_tick: Instant,
}

impl Agent {
    /// Creates an agent without links.
    pub fn new(shared: Arc<Shared>, now: Instant) -> Self {
        Self { shared, sessions: BTreeMap::new(), events: Vec::new(), next_tick: now }
    }

    /// Runs until a channel is closed.
    pub async fn run(
        mut self,
        mut commands: mpsc::Receiver<Command>,
        events: mpsc::Sender<Vec<(LinkId, Event)>>,
    ) {
        loop {
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.apply(command, Instant::now()),
                    None => return,
                },
                permit = events.reserve(), if !self.events.is_empty() => match permit {
                    Ok(permit) => permit.send(std::mem::take(&mut self.events)),
                    Err(_closed) => return,
                },
                () = self.shared.arrived.notified() => {}
                () = tokio::time::sleep_until(self.next_tick.into()), if !self.sessions.is_empty() => {}
            }
            let socket = self.shared.socket.load_full();
            for (to, datagram) in self.advance(Instant::now()) {
                let sent = socket.as_ref().as_ref().and_then(|socket| socket.send(to, &datagram));
                // A probe may exceed the interface's MTU.
                let is_sent = sent.is_some_and(|sent| sent.taken + sent.too_long > 0);
                self.shared.count(DropReason::Unsent, usize::from(!is_sent));
            }
        }
    }

    pub(super) fn apply(&mut self, command: Command, now: Instant) {
        match command {
            Command::Configure(configs) => {
                let mut before = std::mem::take(&mut self.sessions);
                for config in configs {
                    let id = config.link.id;
                    let session = match before
                        .remove(&id)
                        .filter(|session| session.can_continue_with(&config))
                    {
                        Some(mut session) => {
                            session.configure(config);
                            session
                        }
                        None => Session::new(config, now),
                    };
                    self.sessions.insert(id, session);
                }
            }
            Command::Refuse(id, offer, to, why) => {
                self.with(id, |session| session.refuse(&offer, to, &why));
            }
            Command::Ask(id, question) => {
                self.with(id, |session| session.send(&Message::Question(question)));
            }
            Command::Answer(id, verdict) => {
                self.with(id, |session| session.answer(verdict));
            }
        }
    }

    fn with(&mut self, id: LinkId, action: impl FnOnce(&mut Session)) {
        if let Some(session) = self.sessions.get_mut(&id) {
            action(session);
        }
    }

    /// Handles the queued datagrams and the timers, and returns the datagrams to send.
    pub(super) fn advance(&mut self, now: Instant) -> Vec<(SocketAddr, Vec<u8>)> {
        let is_behind = self.events.len() >= BACKLOG_MAX;
        for queue in [&self.shared.messages, &self.shared.handshakes] {
            for queued in (0..queue.len()).map_while(|_| queue.pop()) {
                let session =
                    self.sessions.get_mut(&queued.header.link).ok_or(DropReason::UnknownLink);
                let handled = session.and_then(|session| session.receive(queued, now));
                handled.unwrap_or_else(|reason| self.shared.count(reason, 1));
            }
        }
        let (is_due, mut datagrams) = (now >= self.next_tick, Vec::new());
        if is_due {
            self.next_tick = now + TICK;
        }
        for (id, session) in &mut self.sessions {
            if is_due {
                session.handle_timeout(now);
            } else if !session.events.is_empty() {
                session.fetch(now);
            }
            datagrams.append(&mut session.outbox);
            for event in session.events.drain(..) {
                // The senders repeat everything but a state.
                match !is_behind || matches!(event, Event::State(..)) {
                    true => self.events.push((*id, event)),
                    false => self.shared.count(DropReason::Full, 1),
                }
            }
        }
        let routes = Vec::from_iter(self.sessions.values().map(Session::route));
        if **self.shared.routes.load() != routes {
            self.shared.routes.store(Arc::new(routes));
        }
        datagrams
    }
}
