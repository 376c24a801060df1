//! The nodes whose daemon is being replaced.
//!
//! The announcer must learn of them before it has missed four probes. The control plane can be busy
//! for longer, so this reads gossip's table without it.

use std::collections::BTreeSet;

use announce::replace;
use overlay::entries::{Entries, Key, Replica};
use overlay::node_id::NodeId;
use plan::inputs::attributes::Attributes;
use tokio::sync::watch;

/// Keeps `handovers` current until the `replicas` channel closes.
pub(crate) async fn follow_handovers(
    mut replicas: watch::Receiver<Replica>,
    handovers: watch::Sender<BTreeSet<NodeId>>,
) {
    let mut seen = Entries::default();
    let mut nodes = BTreeSet::new();
    replicas.mark_changed();
    while replicas.changed().await.is_ok() {
        let entries = replicas.borrow_and_update().entries.clone();
        nodes.retain(|id| entries.get(&Key::Node(*id)).is_some());
        for entry in entries.differing(&seen) {
            let Key::Node(id) = entry.key() else { continue };
            if entry.value().is_some_and(is_handing_over) {
                nodes.insert(*id);
            } else {
                nodes.remove(id);
            }
        }

        seen = entries;
        handovers.send_if_modified(|old| replace(old, nodes.clone()));
    }
}

/// The control plane reports attributes that cannot be parsed.
fn is_handing_over(attributes: &str) -> bool {
    serde_json::from_str::<Attributes>(attributes).is_ok_and(|node| node.is_handing_over)
}
