//! The connections, frontends and verdicts in the kernel, kept in line with the switch's tables.

use std::collections::HashSet;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use aya::maps::{MapData, RingBuf};
use plan::outputs::kernel::View;
use vswitch::flows::FlowTable;
use vswitch::pipeline::cache::Checker;
use zerocopy::FromBytes as _;

use super::abi::{FlowKey, Question};
use super::affinity::Sessions;
use super::flows::FlowCache;
use super::frontends::Frontends;
use super::overflow::Overflow;
use super::shared::{Answers, Shared};
use super::verdicts::Verdicts;

/// Maximum number of requests per batch, so that they do not delay a change of the tables.
const BATCH_MAX: usize = 2048;

/// A view, with the versions of the answers that it yields.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) view: View,
    pub(super) frontends: u64,
    pub(super) verdicts: u64,
}

pub(super) struct Cache {
    pub(super) connections: FlowCache,
    pub(super) overflow: Overflow,
    pub(super) frontends: Frontends,
    pub(super) sessions: Sessions,
    pub(super) verdicts: Verdicts,
    pub(super) shared: Arc<Shared>,
    pub(super) requests: RingBuf<MapData>,
    pub(super) current: Option<Update>,
    /// Whether the frontends and verdicts match `current`.
    pub(super) is_applied: bool,
}

impl Cache {
    /// Replaces the view. [`Cache::check`] applies it.
    pub(super) fn set(&mut self, update: Update, flows: &FlowTable, now: Instant) {
        // New connections count for the policies that allowed them.
        if let Some(Update { view, .. }) = self.current.replace(update) {
            self.connections.check_new(&view, &Checker { tables: &view.tables, flows, now });
        }
        self.is_applied = false;
    }

    /// Checks all connections, and publishes any answers that are outdated.
    pub(super) fn check(&mut self, flows: &FlowTable, now: Instant) -> Result<()> {
        let Some(update @ Update { view, .. }) = &self.current else { return Ok(()) };
        self.shared.beat();
        let checker = Checker { tables: &view.tables, flows, now };
        let was_crowded = self.connections.is_crowded();
        self.connections
            .check_all(view, &checker, !self.is_applied, |flow| self.overflow.has(flow));
        if !self.is_applied {
            self.overflow.check(view, &checker)?;

            let frontends = self.frontends.update(view);
            self.shared
                .set_applied(Answers::Frontends, frontends.is_ok().then_some(update.frontends));
            let verdicts = self.verdicts.update(view, &checker, &self.frontends.exposed);
            self.shared.set_applied(Answers::Verdicts, verdicts.is_ok().then_some(update.verdicts));
            frontends.and(verdicts)?;
            self.is_applied = true;
        }
        self.sessions.update(&checker)?;
        self.connections.cache_idle(view, &checker)?;
        self.overflow.update(view, &checker, was_crowded, self.connections.take_leaving())
    }

    /// Serves a batch of the programs' requests, and returns whether there were any.
    pub(super) fn serve_requests(&mut self, flows: &FlowTable, now: Instant) -> Result<bool> {
        let (mut tuples, mut questions, mut has_new) = (HashSet::new(), HashSet::new(), false);
        for _ in 0..BATCH_MAX {
            let Some(request) = self.requests.next() else { break };
            if let Ok(key) = FlowKey::read_from_bytes(&request) {
                tuples.insert(key);
            } else if let Ok(question) = Question::read_from_bytes(&request) {
                questions.insert(question);
            } else {
                has_new = true;
            }
        }
        let has_requests = has_new || !tuples.is_empty() || !questions.is_empty();
        let Some(Update { view, .. }) = &self.current else { return Ok(has_requests) };
        let checker = Checker { tables: &view.tables, flows, now };
        for question in questions {
            self.verdicts
                .learn(view, &checker, question)
                .inspect_err(|_| self.is_applied = false)?;
        }
        for key in tuples {
            has_new |= self.connections.request(view, &checker, &key.tuple())?;
        }
        if has_new {
            self.connections.check_new(view, &checker);
        }
        Ok(has_requests)
    }

    /// Becomes readable when there is a request.
    pub(super) fn requests(&self) -> BorrowedFd<'_> {
        self.requests.as_fd()
    }
}
