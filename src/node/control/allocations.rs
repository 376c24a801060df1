//! The recording of the addresses and ports that Services have been given, without Kubernetes.
//!
//! The live node with the lowest ID writes the [records](conf::cluster::holding), and so does one that
//! has just applied objects.

use std::collections::BTreeSet;

use anyhow::Result;
use api::LeasePhase;
use api::applied::ObjectId;
use api::events::Code;
use conf::cluster::ObjectName;
use conf::cluster::holding::{Edit, Holding};
use overlay::entries::{Entry, Key};
use overlay::subnet::{Member, MemberState};
use plan::inputs::attributes::Attributes;

use super::applied::AppliedObjects;
use super::diagnostics::Subject;

/// The inputs for which the records are current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Recorded {
    version: u64,
    manifests: u64,
    objects: u64,
    may_delete: bool,
}

/// Whether an entry of the replicated table is a record.
pub(super) fn is_record(entry: &Entry) -> bool {
    matches!(entry.key(), Key::Object(key) if Holding::service_of(key).is_some())
}

/// Returns the record `old` again, if `new` has replaced it although its writer has come later and has
/// not seen it. The first assignment is the one that clients know.
pub(super) fn reasserted(old: &Entry, new: &Entry) -> Option<Entry> {
    let since = |entry: &Entry| Some(Holding::parse(entry.value()?).ok()?.since);
    let is_usurped = !new.follows(old) && since(old)? < since(new)?;

    let value = old.value().map(str::to_owned);
    is_usurped.then(|| Entry::after(Some(new), old.key().clone(), value, old.writer()))
}

impl AppliedObjects<'_> {
    /// Records the allocations if it is this node's turn.
    pub(super) fn record_allocations(&mut self) {
        let own = self.cx.identity.id;
        let is_first = self.peers().next().is_none_or(|first| own < first.id);

        // A peer with other objects may have a record that this node lacks.
        if is_first && self.peers_agree(|theirs, own| theirs.objects == own.objects) {
            self.record_own_allocations();
        }
    }

    /// Records them whichever node's turn it is.
    pub(super) fn record_own_allocations(&mut self) {
        let may_record = self.applies_objects()
            && self.cluster.is_synced()
            && self.node.phase() == LeasePhase::Held
            && self.peers_agree(|theirs, own| {
                theirs.pools == own.pools && theirs.service_ranges == own.service_ranges
            });
        if !may_record || self.applied.recorded == Some(self.inputs()) {
            return;
        }

        let error = self.write_records().err();
        self.applied.recorded = Some(self.inputs());
        self.applied.is_record_failing = error.is_some();

        let problem = error.map(|error| {
            format!("cannot record the addresses of new Services, so they may change: {error:#}. Retrying")
        });
        self.cx.diagnostics.set_problem(Subject::AllocationRecords, problem);
    }

    fn inputs(&self) -> Recorded {
        // A Service is deleted only if the other nodes lack it too.
        let members =
            self.gossip.members.values().filter(|member| member.state != MemberState::Left);
        let is_majority = 2 * (self.peers().count() + 1) >= members.count();

        Recorded {
            version: self.cluster.shared().read().allocation_version(),
            manifests: self.cx.attributes.own.manifests,
            objects: self.cx.attributes.own.objects,
            may_delete: is_majority
                && self.peers_agree(|theirs, own| theirs.manifests == own.manifests),
        }
    }

    fn write_records(&mut self) -> Result<()> {
        let may_delete = self.inputs().may_delete;
        let exports = self.cluster.directory().map(|directory| directory.lock().service_exports());
        let ageless = exports.into_iter().flatten().filter(|(_, export)| export.created.is_none());
        let ageless = BTreeSet::from_iter(ageless.map(|(id, _)| id));

        let state = self.cluster.shared().read();
        let now = format!("{:.3}", jiff::Timestamp::now());
        let mut edits = state.holding_edits(&now, &ageless);
        edits.retain(|edit| (may_delete || edit.holding.is_some()) && !is_of_test(&edit.id));
        let losses = Vec::from_iter(
            edits.iter().filter_map(|edit| Some((key_of(&edit.id), state.yielded(edit)?))),
        );
        drop(state);

        let write_of =
            |Edit { id, holding }: &Edit| (key_of(id), holding.as_ref().map(|it| it.text(id)));
        self.write_objects(edits.iter().map(write_of).collect(), false)?;

        for (key, text) in losses {
            self.cx.diagnostics.events.emit(Code::ObjectConflict, text, &[("object", &key)]);
        }
        Ok(())
    }

    /// Retries a failed write, and reports a node that gives Services other addresses.
    pub(super) fn maintain_allocations(&mut self) {
        self.applied.recorded.take_if(|_| self.applied.is_record_failing);

        let problem = self.other_ranges();
        self.cx.diagnostics.set_problem(Subject::Allocations, problem);
    }

    fn other_ranges(&self) -> Option<String> {
        let own = &self.cx.attributes.own.service_ranges;
        self.peers().find_map(|peer| {
            let theirs = &self.cx.attributes.others.get(&peer.id)?.service_ranges;
            (!theirs.is_empty() && theirs != own).then(|| {
                format!(
                    "{} has the Service ranges {theirs:.200}, and this node {own}, so their Services may have \
                     other addresses. Give all nodes the same [services]",
                    peer.name
                )
            })
        })
    }

    /// Iterates over the other live nodes, by ID.
    fn peers(&self) -> impl Iterator<Item = &Member> {
        self.gossip.reachable(self.cx.identity.id)
    }

    fn peers_agree(&self, agrees: fn(&Attributes, &Attributes) -> bool) -> bool {
        let attributes = &self.cx.attributes;
        self.peers().all(|peer| {
            attributes.others.get(&peer.id).is_some_and(|theirs| agrees(theirs, &attributes.own))
        })
    }
}

fn key_of(ObjectName { namespace, name }: &ObjectName) -> String {
    let kind = Holding::KIND.to_owned();
    ObjectId { kind, namespace: namespace.to_string(), name: name.to_string() }.key()
}

/// Whether a Service belongs to `weft check`. Each node has its own.
fn is_of_test(id: &ObjectName) -> bool {
    *id.namespace == *crate::check::NAMESPACE
}

#[cfg(test)]
mod tests {
    use overlay::node_id::NodeId;

    use super::*;

    #[test]
    fn the_first_of_two_concurrent_records_stays() {
        let record = |before: Option<&Entry>, since: &str, writer: u8| {
            let text = format!(r#"{{"spec": {{"since": "{since}"}}}}"#);
            let key = Key::Object(key_of(&ObjectName::new("a", "a")));
            Entry::after(before, key, Some(text), NodeId([writer; 16]))
        };
        let first = record(None, "1", 1);
        let concurrent = record(None, "2", 2);

        let again = reasserted(&first, &concurrent).unwrap();
        assert!(again.follows(&concurrent) && again.value() == first.value());
        assert_eq!(reasserted(&concurrent, &first), None);
        assert_eq!(reasserted(&first, &record(Some(&first), "2", 2)), None);
    }
}
