//! The established TCP connections that do not fit the kernel's connection table.
//!
//! The switch forwards them, and the programs use this map only while no daemon runs. It is a trie, because
//! a hash map would allocate its buckets on an idle node too.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use aya::maps::lpm_trie::Key;
use aya::maps::{LpmTrie, MapData, MapError};
use plan::outputs::kernel::View;
use vswitch::flows::Tuple;
use vswitch::pipeline::cache::{CachedFlow, Checker};

use super::abi::{FLOWS_MAX, Flow, FlowKey};
use super::flows::{is_carried, is_valid, path_of};

const KEY_BITS: u32 = 320;
const _: () = assert!(size_of::<FlowKey>() * 8 == KEY_BITS as usize);

/// How often the switch's flows are searched while nothing suggests that there are such connections.
const IDLE_INTERVAL: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(super) struct Overflow {
    map: LpmTrie<MapData, FlowKey, Flow>,
    /// By the client's tuple.
    entries: HashMap<Tuple, Entry>,
    next_search: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    flow: CachedFlow,
    /// The state flags of its path.
    path: u64,
    is_open: bool,
}

impl Entry {
    /// Returns the map's elements for both directions. The slot lies beyond those with counters.
    fn elements(&self) -> impl Iterator<Item = (Key<FlowKey>, Flow)> {
        let CachedFlow { original, translated, .. } = self.flow;
        let slot = u32::try_from(FLOWS_MAX as u64 | self.path).expect("the flags have 13 bits");

        let halves =
            [(original, translated, slot), (translated.inverse(), original.inverse(), slot + 1)];
        halves.into_iter().filter_map(|(from, to, slot)| {
            Some((Key::new(KEY_BITS, FlowKey::of(&from)?), Flow { to: FlowKey::of(&to)?, slot }))
        })
    }
}

impl Overflow {
    pub(super) fn new(map: LpmTrie<MapData, FlowKey, Flow>) -> Self {
        Self { map, entries: HashMap::new(), next_search: None }
    }

    /// Removes the connections that the new view does not allow, or that take another path.
    pub(super) fn check(&mut self, view: &View, checker: &Checker<'_>) -> Result<()> {
        for entry in self.entries.values_mut() {
            entry.is_open = is_valid(view, checker, &mut entry.flow, true)
                && is_carried(view, checker, &entry.flow)
                && entry.path == path_of(checker, &entry.flow);
        }
        self.remove_ended()
    }

    /// Whether the map has this connection.
    pub(super) fn has(&self, flow: &CachedFlow) -> bool {
        self.entries
            .get(&flow.original)
            .is_some_and(|entry| entry.flow.translated == flow.translated)
    }

    /// Follows the switch's flows, and those that are `leaving` the connection table.
    pub(super) fn update(
        &mut self,
        view: &View,
        checker: &Checker<'_>,
        is_crowded: bool,
        leaving: Vec<CachedFlow>,
    ) -> Result<()> {
        let is_due = self.next_search.is_none_or(|at| at <= checker.now);
        if !is_crowded && !is_due && self.entries.is_empty() {
            return Ok(());
        }
        self.next_search = Some(checker.now + IDLE_INTERVAL);

        self.entries.values_mut().for_each(|entry| entry.is_open = false);
        let mut new = Vec::new();
        let uncached = checker.flows.uncached_streams(checker.now).into_iter();
        let uncached = uncached.map(|it| CachedFlow::inherited(it.original, it.translated));
        for flow in uncached.chain(leaving) {
            match self.entries.get_mut(&flow.original) {
                Some(entry) if entry.flow.translated == flow.translated => entry.is_open = true,
                Some(_) | None => new.push(flow.original),
            }
        }

        // A new connection may have the tuple of an ended one.
        self.remove_ended()?;
        new.iter().try_for_each(|original| self.add(view, checker, original))
    }

    fn add(&mut self, view: &View, checker: &Checker<'_>, original: &Tuple) -> Result<()> {
        let admitted = checker.admit_idle(original).map(|(flow, _)| flow);
        let Some(flow) = admitted.filter(|flow| is_carried(view, checker, flow)) else {
            return Ok(());
        };

        let entry = Entry { path: path_of(checker, &flow), flow, is_open: true };
        let entry = self.entries.entry(*original).insert_entry(entry).into_mut();
        for (key, value) in entry.elements() {
            self.map.insert(&key, value, 0)?;
        }
        Ok(())
    }

    fn remove_ended(&mut self) -> Result<()> {
        for (_, entry) in self.entries.extract_if(|_, entry| !entry.is_open) {
            for (key, _) in entry.elements() {
                match self.map.remove(&key) {
                    // Its insertion has failed.
                    Err(MapError::SyscallError(error))
                        if error.io_error.raw_os_error() == Some(libc::ENOENT) => {}
                    removed => removed?,
                }
            }
        }
        Ok(())
    }
}
