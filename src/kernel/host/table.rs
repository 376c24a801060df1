//! Upkeep of Weft's nftables table.
//!
//! The rules are never read back. Instead, any transaction of another program that touches the table
//! marks it stale, and all contents of a stale table are replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use plan::outputs::host::Table;
use plan::outputs::host_guard::HostGuard;
use plan::outputs::neighbor_guard::NeighborGuard;
use plan::outputs::ruleset::frontends::Frontends;
use plan::outputs::ruleset::neighbor_guard::COUNTER;
use plan::outputs::ruleset::{Contents, Edit, Ruleset, Support, egress};
use plan::paths::egress::EgressRules;

use api::check::NO_REWRITES;

use super::host_guard::OwnedTable;
use super::inventory::Inventory;
use super::neighbor_guard::{self, Drops};
use super::netlink::{Family, NftChanges, NftMonitor};
use super::rewrites::refuses_rewrites;
use super::{nft, support};

/// The table as it is in the kernel.
#[derive(Debug)]
pub(super) struct TableState {
    name: String,
    /// `None` if the kernel has no nftables.
    monitor: Option<NftMonitor>,
    /// What the kernel has, or `None` if that is unknown.
    applied: Option<Table>,
    /// The names of its sets. It has only those that its rules use.
    sets: BTreeSet<String>,
    /// What the kernel has in the `netdev` table. It also has a value after a failed attempt.
    guard: Option<NeighborGuard>,
    guard_drops: Drops,
    /// Why that attempt has failed.
    guard_error: Option<String>,
    host_guard: Option<OwnedTable>,
    /// Whether the table has existed, in this run or at its start.
    existed: bool,
    /// Changes by other programs that [`TableState::poll`] has not returned yet.
    pending: NftChanges,
    /// Whether the last attempt to load the table left the host without source validation.
    lacks_source_validation: bool,
    /// What the kernel and `nft` accept. It is tested when they refuse a table.
    support: Support,
    /// Whether it has the endpoints of the previous run, which stay until this one knows them all.
    inherits_endpoints: bool,
    /// Whether this run has had frontends.
    has_frontends: bool,
    /// The version of an old `nft` that has refused the table.
    old_nft: Option<String>,
}

impl TableState {
    pub(super) fn new(name: String) -> Self {
        let mut state = Self {
            name,
            monitor: None,
            applied: None,
            sets: BTreeSet::new(),
            guard: None,
            guard_drops: Drops::default(),
            guard_error: None,
            host_guard: None,
            existed: false,
            pending: NftChanges::default(),
            lacks_source_validation: false,
            support: Support::ALL,
            inherits_endpoints: false,
            has_frontends: false,
            old_nft: None,
        };
        state.open_monitor();
        state
    }

    fn open_monitor(&mut self) {
        let opened = NftMonitor::open().and_then(|mut monitor| {
            self.existed |= monitor.has_table(Family::Inet, &self.name)?;
            self.inherits_endpoints =
                !self.has_frontends && Inventory::read(&mut monitor, &self.name)?.has_endpoints();
            Ok(monitor)
        });
        self.monitor =
            opened.inspect_err(|error| tracing::debug!("cannot monitor nftables: {error}")).ok();
    }

    /// Returns the changes by other programs since the last call.
    pub(super) fn poll(&mut self) -> NftChanges {
        self.collect();
        std::mem::take(&mut self.pending)
    }

    fn collect(&mut self) {
        let Some(monitor) = &mut self.monitor else { return };
        let changes = monitor.poll(&self.name).unwrap_or_else(|error| {
            tracing::warn!("cannot read nftables notifications: {error}");
            NftChanges { overflow: true, ..NftChanges::default() }
        });
        let deleted =
            changes.overflow && matches!(monitor.has_table(Family::Inet, &self.name), Ok(false));
        self.pending.own |= self.applied.is_some() && (changes.own || deleted);
        self.pending.foreign |= changes.foreign || changes.overflow;
        if changes.own || changes.overflow {
            self.inherits_endpoints = false;
            self.applied = None;
            self.guard = None;
        }
    }

    /// Replaces the table. Its `guard` comes first, because the table lets the pods' packets out.
    pub(super) fn replace(
        &mut self,
        table: &Table,
        guard: Option<&NeighborGuard>,
        contents: Contents<'_>,
    ) -> Result<(), nft::Error> {
        if self.monitor.is_none() {
            self.open_monitor();
        }

        self.collect();
        if let Some(guard) = guard {
            self.replace_guard(guard);
        }

        self.applied = None;
        self.lacks_source_validation = true;

        // Required encryption depends on the rewrites, so its table has to fail without them.
        let encrypts = table.host.as_ref().is_some_and(|host| host.encrypted_beyond.is_some());
        self.support.rewrites |= encrypts;

        let ruleset = |support| Ruleset::new(table, contents, support);
        let mut result = self.load(&ruleset(self.support));

        // An old kernel or `nft` must not cost masquerading and NodePorts.
        if let Err(error @ nft::Error::Refused { .. }) = &result {
            self.old_nft = nft::outdated_version()?;
            if let Some(support) = support::probe(encrypts || !refuses_rewrites(), ruleset)? {
                tracing::warn!(
                    ?support,
                    "loading the parts of the nftables table that are accepted: {error}"
                );
                self.support = support;
                result = self.load(&ruleset(support));
            }
        }
        self.old_nft.take_if(|_| result.is_ok() && self.support == Support::ALL);

        self.applied = result?.then(|| table.clone());
        // Another program may have changed both tables meanwhile.
        self.guard.take_if(|_| self.applied.is_none());
        self.existed = true;
        self.lacks_source_validation = !self.support.source_validation;
        Ok(())
    }

    /// Replaces the contents with `ruleset`, in place if possible. Returns like [`Self::commit`].
    fn load(&mut self, ruleset: &Ruleset) -> Result<bool, nft::Error> {
        let script = &nft::declaration("inet", &self.name, ruleset);
        self.sets = ruleset.sets.iter().map(|set| set.name.clone()).collect();

        let before = self.generation()?;
        if let Some(monitor) = &mut self.monitor {
            let inventory =
                Inventory::read(monitor, &self.name).map_err(|cause| nft::Error::Run { cause })?;
            let clearing = inventory.clearing(&self.name, ruleset);

            // An existing chain cannot change its hook, nor a set its type.
            match self.commit(before, &(clearing + script)) {
                Err(error @ nft::Error::Refused { .. }) => {
                    tracing::debug!("recreating the table: {error}");
                }
                result => return result,
            }
        }
        self.commit(before, &(nft::removal(&self.name) + script))
    }

    /// Loads the guard if it has changed and the table is current.
    pub(super) fn set_guard(&mut self, guard: &NeighborGuard) {
        if self.applied.is_some() {
            self.replace_guard(guard);
        }
    }

    fn replace_guard(&mut self, guard: &NeighborGuard) {
        if self.guard.as_ref() == Some(guard) {
            return;
        }

        let result = self.load_guard(guard);
        if matches!(result, Err(nft::Error::Missing)) {
            // That is the main table's problem.
            return;
        }

        let before = self.guard.replace(guard.clone());
        let has_lost_address = before.is_some_and(|before| !before.known.is_subset(&guard.known));
        self.guard_drops.reset(has_lost_address, Instant::now());

        if matches!(result, Ok(false)) {
            self.applied = None;
            self.guard = None;
        }

        self.guard_error = result.err().map(|error| error.to_string());
    }

    /// Returns like [`Self::commit`].
    fn load_guard(&mut self, guard: &NeighborGuard) -> Result<bool, nft::Error> {
        let exists =
            self.monitor.as_mut().map(|monitor| monitor.has_table(Family::Netdev, &self.name));
        let exists = exists.transpose().map_err(|cause| nft::Error::Run { cause })?;
        let Some(script) = neighbor_guard::script(guard, exists == Some(true)) else {
            return Ok(true);
        };

        let before = self.generation()?;
        self.commit(before, &script)
    }

    /// Makes the table that outlasts a flush equal to `guard`.
    pub(super) fn set_host_guard(&mut self, guard: &HostGuard) -> anyhow::Result<()> {
        let owned = self.host_guard.take();
        if guard.is_empty() {
            return Ok(());
        }

        let mut owned = owned.map_or_else(OwnedTable::open, Ok)?;
        for transaction in owned.update(guard) {
            let before = self.generation()?;
            if !self.transact(before, || anyhow::Ok(owned.commit(&transaction)?))? {
                self.applied = None;
                self.guard = None;
            }
        }

        self.host_guard = Some(owned);
        Ok(())
    }

    /// Describes why the guard is missing, or its lasting drops.
    pub(super) fn guard_problem(&mut self, now: Instant) -> io::Result<Option<String>> {
        if let Some(error) = &self.guard_error {
            return Ok(Some(format!(
                "the new address of a node counts as external until gossip has announced it, because the \
                 guard needs Linux 5.16 and nft 1.0.1: {error}"
            )));
        }

        let is_active = self.guard.as_ref().is_some_and(|guard| !guard.links.is_empty());
        let Some(monitor) = self.monitor.as_mut().filter(|_| is_active) else { return Ok(None) };

        let mut drops = 0;
        for family in [Family::Netdev, Family::Inet] {
            let counters = monitor.counters(family, &self.name)?;
            drops += counters.get(COUNTER).unwrap_or(&0);
        }
        Ok(self.guard_drops.update(drops, now))
    }

    /// Describes what a reduced table lacks.
    pub(super) fn support_problem(&self) -> Option<String> {
        if let Some(version) = &self.old_nft {
            return Some(format!(
                "nft {version} is too old for some of Weft's rules, so connections between pods, nodes \
                 and Services may fail. Install nft {} or later, and restart weftd",
                nft::VERSION_MIN
            ));
        }

        self.lacks_rewrites().then(|| {
            format!(
                "{NO_REWRITES}, so node ports and host ports are not served at loopback addresses. \
                 Run weftd, or the lab, as root"
            )
        })
    }

    pub(super) fn inherits_endpoints(&self) -> bool {
        self.inherits_endpoints
    }

    pub(super) fn lacks_rewrites(&self) -> bool {
        !self.support.rewrites
    }

    pub(super) fn lacks_source_validation(&self) -> bool {
        self.lacks_source_validation
    }

    /// Returns the commands for those of the `edits` that concern what the table has.
    pub(super) fn script(&self, edits: &[Edit]) -> String {
        let applies = |edit: &&Edit| edit.set().is_none_or(|set| self.sets.contains(set));
        edits.iter().filter(applies).map(|edit| edit.commands(&self.name)).collect()
    }

    /// Applies `edits` in one transaction. If it cannot, the table becomes stale.
    pub(super) fn update(&mut self, edits: &[Edit]) {
        let script = &self.script(edits);
        if self.applied.is_none() || script.is_empty() {
            return;
        }
        let committed = self
            .generation()
            .and_then(|before| self.commit(before, script))
            .inspect_err(|error| tracing::warn!("{error}; replacing the table"));
        if !matches!(committed, Ok(true)) {
            self.applied = None;
            self.guard = None;
        }
    }

    /// Applies a change of the frontends. If it cannot, the table becomes stale.
    pub(super) fn update_frontends(
        &mut self,
        table: Option<&Table>,
        before: &Frontends,
        after: &Frontends,
    ) {
        let is_first = !std::mem::replace(&mut self.has_frontends, true);
        let edits = if self.inherits_endpoints {
            // A new pod must not wait for its ports.
            self.inherits_endpoints =
                after.is_incomplete && (is_first || !after.changes_host_ports(before));
            self.inherits_endpoints.then(Vec::new)
        } else {
            // A new endpoint may need the new table's rules from its first packet.
            let current = table.filter(|table| self.matches(table));
            current.and_then(|table| after.update(before, table, self.support))
        };

        match edits {
            Some(edits) => self.update(&edits),
            None => self.applied = None,
        }
    }

    /// Applies a change of the egress rules. If it cannot, the table becomes stale.
    pub(super) fn update_egress(&mut self, before: &EgressRules, after: &EgressRules) {
        match egress::update(after, before) {
            Some(edits) => self.update(&edits),
            None => self.applied = None,
        }
    }

    fn generation(&mut self) -> Result<Option<u32>, nft::Error> {
        let generation = self.monitor.as_mut().map(NftMonitor::generation);
        generation.transpose().map_err(|cause| nft::Error::Run { cause })
    }

    /// Runs one transaction and discards its notifications. Returns `false` if another program may
    /// have committed one since the generation `before`, whose notifications were discarded too.
    fn commit(&mut self, before: Option<u32>, script: &str) -> Result<bool, nft::Error> {
        let name = self.name.clone();
        self.transact(before, || nft::run(&name, script))
    }

    /// Like [`Self::commit`], for the transaction that `run` makes.
    fn transact<E: From<nft::Error>>(
        &mut self,
        before: Option<u32>,
        run: impl FnOnce() -> Result<(), E>,
    ) -> Result<bool, E> {
        let failed = |cause| nft::Error::Run { cause };
        self.collect();
        run()?;
        let (Some(monitor), Some(before)) = (&mut self.monitor, before) else { return Ok(true) };
        monitor.poll(&self.name).map_err(failed)?;
        let alone = monitor.generation().map_err(failed)? == before.wrapping_add(1);
        self.pending.foreign |= !alone;
        Ok(alone)
    }

    pub(super) fn monitor(&mut self) -> Option<&mut NftMonitor> {
        self.monitor.as_mut()
    }

    /// Returns the named counters, or `None` if the table is stale.
    pub(super) fn counters(&mut self) -> Option<io::Result<BTreeMap<String, u64>>> {
        Some(
            self.monitor
                .as_mut()
                .filter(|_| self.applied.is_some())?
                .counters(Family::Inet, &self.name),
        )
    }

    pub(super) fn matches(&self, table: &Table) -> bool {
        self.applied.as_ref() == Some(table)
    }

    pub(super) fn existed(&self) -> bool {
        self.existed
    }
}
