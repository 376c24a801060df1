//! A query to a list of upstreams, with overlapping attempts.
//!
//! Upstreams need not be equivalent: a company's resolver is often followed by a public one, which knows
//! no internal name. The first records to arrive are the answer, but a negative answer has to wait for
//! the servers that are configured before its own.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::answer::Reply;
use super::cache::{Key, is_negative};
use super::exchange;
use super::sockets::Sockets;
use super::upstream::{Candidate, Candidates, Fault};

/// Deadline for all attempts together. Clients give up after five seconds.
const QUERY_MAX: Duration = Duration::from_secs(4);

/// How long a server may be silent before the next is queried too. It allows for one
/// retransmission, so a single lost packet does not change which server answers.
const NEXT_SERVER_AFTER: Duration = Duration::from_millis(800);

/// Maximum number of servers, and therefore sockets, that one query waits for at a time.
const ATTEMPTS_MAX: usize = 3;

/// Queries `servers` in order and returns the answer with its source. Calls `failed` for each
/// server that fails or is overtaken by a later one.
pub(crate) async fn ask(
    sockets: &Sockets,
    servers: Candidates,
    question: &Key,
    mut failed: impl FnMut(SocketAddr, Fault),
) -> Option<(SocketAddr, Reply)> {
    let deadline = Instant::now() + QUERY_MAX;
    let mut progress = Progress::new(servers);
    let mut attempts = JoinSet::new();
    while !progress.is_decided() {
        if attempts.len() < ATTEMPTS_MAX
            && Instant::now() < deadline
            && let Some(server) = progress.start_next()
        {
            let question = question.clone();
            let sockets = sockets.clone();
            attempts.spawn(async move {
                (server, exchange::ask(&sockets, server.address, &question, deadline).await)
            });
        }
        let ended = tokio::select! {
            ended = attempts.join_next() => ended,
            () = sleep(NEXT_SERVER_AFTER) => continue,
        };
        match ended {
            Some(Ok((server, Ok(reply)))) => {
                let is_negative = is_negative(&reply.answer, question.kind);
                progress.note_answer(Answered { server, reply, is_negative });
            }
            Some(Ok((server, Err(fault)))) => {
                progress.note_fault(server, fault);
                failed(server.address, fault);
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "DNS upstream query ended without a result");
            }
            None => break,
        }
    }

    for server in progress.overtaken() {
        failed(server.address, Fault::Overtaken);
    }
    progress.into_answer()
}

/// What the servers have said to one query so far.
struct Progress {
    unasked: VecDeque<Candidate>,
    /// The servers that were asked, in that order, with whether they still may answer.
    asked: Vec<(Candidate, Attempt)>,
    best: Option<Answered>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Pending,
    TimedOut,
    Ended,
}

struct Answered {
    server: Candidate,
    reply: Reply,
    is_negative: bool,
}

impl Answered {
    /// Whether `other` has to be heard before this answer counts.
    fn awaits(&self, other: &Candidate) -> bool {
        self.is_negative && other.is_responsive && other.rank < self.server.rank
    }
}

impl Progress {
    fn new(Candidates(servers): Candidates) -> Self {
        Self { unasked: servers.into(), asked: Vec::new(), best: None }
    }

    /// Returns the next server whose answer may matter.
    fn start_next(&mut self) -> Option<Candidate> {
        if let Some(best) = &self.best {
            self.unasked.retain(|server| best.awaits(server));
        }
        let server = self.unasked.pop_front()?;
        self.asked.push((server, Attempt::Pending));
        Some(server)
    }

    fn note_answer(&mut self, new: Answered) {
        self.end(new.server, Attempt::Ended);
        let is_better = |best: &Answered| !new.is_negative || new.server.rank < best.server.rank;
        if self.best.as_ref().is_none_or(is_better) {
            self.best = Some(new);
        }
    }

    fn note_fault(&mut self, server: Candidate, fault: Fault) {
        self.end(server, if fault == Fault::Timeout { Attempt::TimedOut } else { Attempt::Ended });
    }

    fn end(&mut self, server: Candidate, outcome: Attempt) {
        if let Some((_, attempt)) = self.asked.iter_mut().find(|(other, _)| *other == server) {
            *attempt = outcome;
        }
    }

    fn is_decided(&self) -> bool {
        let mut open = self.with(Attempt::Pending).chain(&self.unasked);
        self.best.as_ref().is_some_and(|best| !open.any(|server| best.awaits(server)))
    }

    fn with(&self, wanted: Attempt) -> impl Iterator<Item = &Candidate> {
        self.asked.iter().filter(move |(_, attempt)| *attempt == wanted).map(|(server, _)| server)
    }

    /// Returns the silent servers that were asked before the one that has answered.
    fn overtaken(&self) -> impl Iterator<Item = &Candidate> {
        let winner = self.best.as_ref().map(|best| best.server);
        let earlier = self.asked.iter().take_while(move |(server, _)| Some(*server) != winner);
        earlier.filter(|(_, attempt)| *attempt == Attempt::Pending).map(|(server, _)| server)
    }

    /// A negative answer that has waited in vain gets a TTL of zero, so that the next query asks again.
    fn into_answer(mut self) -> Option<(SocketAddr, Reply)> {
        let mut best = self.best.take()?;
        if self.with(Attempt::TimedOut).chain(&self.unasked).any(|server| best.awaits(server)) {
            let answer = &mut best.reply.answer;
            for record in answer.answers.iter_mut().chain(&mut answer.authorities) {
                record.ttl = 0;
            }
        }
        Some((best.server.address, best.reply))
    }
}
