//! The attributes that nodes share through the replicated table.

use std::ops::Deref;

use overlay::agent::Sharing;
use overlay::entries::{Entries, Key};
use plan::inputs::attributes::{Advertised, Attributes};

/// This node's attributes and those of the others, with the channels to gossip.
#[derive(Debug, Default)]
pub(super) struct NodeAttributes {
    pub(super) channels: Sharing,
    all: Advertised,
    seen: Entries,
}

impl Deref for NodeAttributes {
    type Target = Advertised;

    fn deref(&self) -> &Advertised {
        &self.all
    }
}

impl NodeAttributes {
    /// Changes this node's attributes, and advertises them if they differ.
    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Attributes)) {
        let mut own = self.all.own.clone();
        change(&mut own);
        self.set(&own);
    }

    /// Like [`NodeAttributes::edit`], for all of them.
    pub(super) fn set(&mut self, attributes: &Attributes) {
        if self.all.own != *attributes {
            self.all.own = attributes.clone();
            let text = serde_json::to_string(attributes).expect("attributes have only string keys");
            self.channels.own.send_modify(|own| own.attributes = text);
        }
    }

    /// Reads the attributes of the other nodes.
    pub(super) fn update(&mut self, entries: &Entries) {
        self.all.others.retain(|id, _| entries.get(&Key::Node(*id)).is_some());
        for entry in entries.differing(&self.seen) {
            let Key::Node(id) = entry.key() else { continue };
            let text = entry.value().filter(|text| !text.is_empty()).unwrap_or("{}");
            let mut attributes: Attributes = serde_json::from_str(text).unwrap_or_else(|error| {
                tracing::warn!(node = %id, "ignoring a node's attributes: {error}");
                Attributes::default()
            });
            // A successor advertises before it has looked at its links.
            if attributes.is_handing_over
                && attributes.pool_subnets.is_empty()
                && attributes.missing_interfaces.is_empty()
                && let Some(old) = self.others.get(id)
            {
                attributes.pool_subnets.clone_from(&old.pool_subnets);
                attributes.missing_interfaces.clone_from(&old.missing_interfaces);
            }
            self.all.others.insert(*id, attributes);
        }
        self.seen = entries.clone();
    }
}
