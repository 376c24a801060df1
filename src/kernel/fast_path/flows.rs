//! Which connections the kernel keeps.
//!
//! The programs open most connections themselves, and request the others after a few misses. [`Checker`]
//! decides on each again after every change of the tables, so unrelated ones stay in the kernel.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions};
use plan::outputs::kernel::View;
use vswitch::flows::{Connection, FlowProtocol, FlowView, Tuple};
use vswitch::pipeline::cache::{CachedFlow, Checker};
use vswitch::tables::EgressPath;
use vswitch::wire::ETHERNET_LEN;
use zerocopy::IntoBytes as _;

use super::abi::{self, CONNECTIONS_MAX, FlowKey, state};
use super::connections::Entry;
use super::observer::Observer;

/// How long after its last reply a flow counts as answered.
const REPLY_AGE_MAX: Duration = Duration::from_secs(3);
/// In a crowded table, flows that were idle for this long make room for others.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// Time for a connection to complete its handshake. Short ones are over by then.
const DEFERRAL: Duration = Duration::from_millis(500);
/// The number of open connections from which the programs often find no slot.
const CROWDED: usize = CONNECTIONS_MAX / 4 * 3;

#[derive(Debug)]
pub(super) struct FlowCache {
    observer: Arc<Observer>,
    installer: SchedClassifier,
    /// The number of open connections by owner, as of their last check.
    open: HashMap<u32, usize>,
    /// How many of them are TCP.
    open_streams: usize,
    /// The idle streams that have to make room, and stay until they have a copy that outlives the daemon.
    leaving: Vec<CachedFlow>,
    /// The requests to consider again, and when.
    deferred: VecDeque<(Instant, Tuple)>,
}

/// Returns the state flags that describe the path of a flow.
pub(super) fn path_of(checker: &Checker<'_>, flow: &CachedFlow) -> u64 {
    egress_flag(checker, flow)
        | if checker.is_beside_tunnel(flow) { state::BESIDE_TUNNEL } else { 0 }
}

/// Returns the state flags with which a flow of the switch enters the connection table.
fn flags_of(checker: &Checker<'_>, flow: &CachedFlow) -> u64 {
    let retired = if checker.is_retired(flow) { state::RETIRED } else { 0 };
    path_of(checker, flow) | retired
}

fn egress_flag(checker: &Checker<'_>, flow: &CachedFlow) -> u64 {
    match checker.egress_path(flow) {
        Some(EgressPath::Host) => state::ON_HOLDER,
        Some(_) => state::VIA_HOLDER,
        None => 0,
    }
}

pub(super) fn is_carried(view: &View, checker: &Checker<'_>, flow: &CachedFlow) -> bool {
    view.carries(flow, egress_flag(checker, flow) == state::VIA_HOLDER)
}

/// Whether the flow may go on. See [`Checker::survives_absence`] for `keeps_endpoint`.
pub(super) fn is_valid(
    view: &View,
    checker: &Checker<'_>,
    flow: &mut CachedFlow,
    keeps_endpoint: bool,
) -> bool {
    checker.holds(flow)
        || (flow.ends().into_iter().any(|end| view.is_unknown(end))
            && checker.survives_absence(flow, keeps_endpoint))
}

/// Puts a flow of the switch into the kernel with these state `flags`, unless it is there or the
/// table is full.
pub(super) fn install(
    installer: &SchedClassifier,
    connection: &Connection,
    flags: u64,
) -> Result<()> {
    let (Some(original), Some(translated)) =
        (FlowKey::of(&connection.original), FlowKey::of(&connection.translated))
    else {
        return Ok(());
    };
    let new = abi::Connection {
        state: connection.progress.bits() | flags,
        original,
        translated,
        service: connection.service,
        last_packet: 0,
        owner: 0,
    };
    let frame = [&[0; ETHERNET_LEN], new.as_bytes()].concat();
    installer.test_run(TestRunOptions { data_in: Some(&frame), ..TestRunOptions::new() })?;
    Ok(())
}

/// Puts all of the switch's valid flows into the kernel, as far as they fit.
pub(super) fn install_all(installer: &SchedClassifier, checker: &Checker<'_>) -> Result<()> {
    for FlowView { protocol, client, frontend, .. } in
        checker.flows.view(checker.now, 2 * CONNECTIONS_MAX, |_| true)
    {
        let tuple = Tuple { protocol, source: client, destination: frontend };
        if let Some((flow, _)) = checker.admit_idle(&tuple)
            && let Some(connection) = checker.flows.connection(&tuple, checker.now)
        {
            install(installer, &connection, flags_of(checker, &flow))?;
        }
    }
    Ok(())
}

impl FlowCache {
    pub(super) fn new(observer: Arc<Observer>, installer: SchedClassifier) -> Self {
        Self {
            observer,
            installer,
            open: HashMap::new(),
            open_streams: 0,
            leaving: Vec::new(),
            deferred: VecDeque::new(),
        }
    }

    /// Number of open connections.
    pub(super) fn len(&self) -> usize {
        self.open.values().sum()
    }

    /// Whether connections may be missing for lack of room.
    pub(super) fn is_crowded(&self) -> bool {
        self.len() >= CROWDED
    }

    /// Returns the streams that wait for their copy.
    pub(super) fn take_leaving(&mut self) -> Vec<CachedFlow> {
        std::mem::take(&mut self.leaving)
    }

    /// Caches the flow of a packet that missed, if the switch allows it. Returns whether it does.
    pub(super) fn request(
        &mut self,
        view: &View,
        checker: &Checker<'_>,
        tuple: &Tuple,
    ) -> Result<bool> {
        if let Some((flow, _)) = checker.admit_any(tuple) {
            return self.cache(view, checker, &flow);
        }
        if tuple.protocol == FlowProtocol::Tcp && self.deferred.len() < CONNECTIONS_MAX {
            self.deferred.push_back((checker.now + DEFERRAL, *tuple));
        }
        Ok(false)
    }

    /// Caches the requested connections that had too few packets and are still open, so that they
    /// outlive the daemon.
    pub(super) fn cache_idle(&mut self, view: &View, checker: &Checker<'_>) -> Result<()> {
        while let Some((_, tuple)) = self.deferred.pop_front_if(|(due, _)| *due <= checker.now) {
            if let Some((flow, _)) = checker.admit_idle(&tuple) {
                self.cache(view, checker, &flow)?;
            }
        }
        Ok(())
    }

    fn cache(&self, view: &View, checker: &Checker<'_>, flow: &CachedFlow) -> Result<bool> {
        if !is_carried(view, checker, flow) {
            return Ok(false);
        }
        let Some(connection) = checker.flows.connection(&flow.original, checker.now) else {
            return Ok(false);
        };
        install(&self.installer, &connection, flags_of(checker, flow)).map(|()| true)
    }

    /// Checks the connections that are new. That also counts them for their policies.
    pub(super) fn check_new(&mut self, view: &View, checker: &Checker<'_>) {
        self.check(view, checker, |entry| !entry.is_checked, false, |_| false, |_| false);
    }

    /// Updates the switch's counters and timeouts, and removes the connections that are no longer valid.
    pub(super) fn check_all(
        &mut self,
        view: &View,
        checker: &Checker<'_>,
        is_view_new: bool,
        has_copy: impl Fn(&CachedFlow) -> bool,
    ) {
        self.leaving.clear();
        self.observer.clear_removal();
        let (total, mut heavy) = (self.len(), std::mem::take(&mut self.open));
        let owners = heavy.len();
        heavy.retain(|_, count| total >= CROWDED && *count >= total / owners);
        // A UDP flow can be opened again without the daemon, so those go first.
        let evicts_streams = std::mem::take(&mut self.open_streams) >= CROWDED;
        let may_evict = |entry: &Entry| {
            heavy.contains_key(&entry.owner)
                && (evicts_streams || entry.flow.original.protocol != FlowProtocol::Tcp)
        };
        self.check(view, checker, |_| true, is_view_new, may_evict, has_copy);
    }

    /// The idle connections that it `may_evict` return to the switch, a stream only once it `has_copy`.
    fn check(
        &mut self,
        view: &View,
        checker: &Checker<'_>,
        is_due: fn(&Entry) -> bool,
        is_view_new: bool,
        may_evict: impl Fn(&Entry) -> bool,
        has_copy: impl Fn(&CachedFlow) -> bool,
    ) {
        let now = checker.now;
        self.observer.connections.retain(checker.flows, now, is_due, |entry| {
            // On a busy node, most entries are closed and only wait for their slot to be reused.
            if entry.is_checked && entry.is_over() && !is_view_new {
                return true;
            }
            if is_view_new || !entry.is_checked {
                entry.is_retired = checker.is_retired(&entry.flow);
            }

            let (may_evict, egress) = (may_evict(entry), entry.egress_flag());
            let needs_copy = entry.is_established_stream();
            let is_recent = |last: Option<Instant>, age| last.is_some_and(|last| now < last + age);
            let (is_open, Entry { flow, last_packets, owner, is_checked, .. }) =
                (!entry.is_over(), entry);
            // A daemon that does not know its peers yet cannot tell whether a UDP flow should move, and
            // removing the flow would lose a reply that is on its way.
            let keeps_endpoint =
                is_recent(last_packets[1], REPLY_AGE_MAX) || checker.tables.is_incomplete();
            let is_valid = is_valid(view, checker, flow, keeps_endpoint);
            let makes_room =
                is_open && may_evict && !last_packets.iter().any(|last| is_recent(*last, IDLE_MAX));
            let awaits_copy = makes_room && needs_copy && !has_copy(flow);
            let stays = is_valid
                && egress == egress_flag(checker, flow)
                && view.carries(flow, egress == state::VIA_HOLDER)
                && (!makes_room || awaits_copy);
            if stays && awaits_copy {
                self.leaving.push(flow.clone());
            }
            if stays && is_open {
                *self.open.entry(*owner).or_default() += 1;
                self.open_streams += usize::from(flow.original.protocol == FlowProtocol::Tcp);
            }
            *is_checked = true;
            stays
        });
    }
}
