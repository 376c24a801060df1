//! The [records](crate::cluster::holding) in the state of a cluster.

use std::collections::BTreeSet;

use super::{ClusterState, Delta};
use crate::cluster::holding::{Edit, Holding};
use crate::cluster::object::ObjectName;

impl ClusterState {
    /// Replaces records, and returns the Services whose addresses or ports change.
    pub fn edit_holdings(&mut self, edits: impl IntoIterator<Item = Edit>) -> Delta {
        let affected = edits.into_iter().flat_map(|edit| self.allocations.edit_holding(edit));
        let affected = BTreeSet::from_iter(affected);

        let mut changed = BTreeSet::new();
        for view in affected.iter().filter_map(|id| self.services.find(id)) {
            changed.extend(self.allocations.update(&view.service.id, Some(&view.service)));
        }
        changed.extend(self.allocations.assign_load_balancers());

        let mut delta = Delta::default();
        changed.iter().for_each(|id| self.refresh_service(id, &mut delta));
        delta
    }

    /// Looks up a record.
    pub fn holding(&self, id: &ObjectName) -> Option<&Holding> {
        self.allocations.holdings.by_service.get(id)
    }

    /// Returns a number that changes with every Service and record.
    pub fn allocation_version(&self) -> u64 {
        self.allocations.version
    }

    /// Returns the records that differ from the Services. `now` is a time in a form that sorts, and
    /// `exports` are the ServiceExports that have no time of their own.
    pub fn holding_edits(&self, now: &str, exports: &BTreeSet<ObjectName>) -> Vec<Edit> {
        let fresh = Holding::new(now);
        let changed = self.services().filter(|view| view.refused.is_none()).filter_map(|view| {
            let id = &view.service.id;
            let old = self.holding(id);

            let mut new = old.unwrap_or(&fresh).updated(view, self.pools());
            new.exported =
                exports.contains(id).then(|| new.exported.take().unwrap_or_else(|| now.into()));
            (old != Some(&new)).then(|| Edit { id: id.clone(), holding: Some(new) })
        });

        let recorded = self.allocations.holdings.by_service.keys();
        let gone = recorded.filter(|id| self.services.find(id).is_none());
        changed.chain(gone.map(|id| Edit { id: id.clone(), holding: None })).collect()
    }

    /// Describes what an edit leaves to an older Service. Both have got it during a partition.
    pub fn yielded(&self, edit: &Edit) -> Option<String> {
        self.allocations.holdings.yielded(edit)
    }

    /// Whether any Service would have another address or port without the records.
    #[cfg(test)]
    pub(crate) fn depends_on_holdings(&self) -> bool {
        let recorded = self.allocations.holdings.by_service.keys();
        let deletions = Vec::from_iter(recorded.map(|id| Edit { id: id.clone(), holding: None }));
        !deletions.is_empty() && !self.clone().edit_holdings(deletions).is_empty()
    }
}
