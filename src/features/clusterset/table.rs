//! The links and the linked clusters' catalogs, as entries of gossip's replicated table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay::entries::{self, Entries, Entry, Merge};
use overlay::node_id::NodeId;

use crate::catalog::{Catalog, Key, SHARDS};
use crate::link::{LINKS_MAX, Link, LinkId, Removed};

/// No applied object has a key that begins with this.
const PREFIX: &str = "weft.io/link/";

/// Maximum size of all catalogs, which leaves room for the applied objects.
pub const BYTES_MAX: usize = 24 << 20;

/// Whether an entry belongs to a link.
pub fn is_of_link(key: &entries::Key) -> bool {
    matches!(key, entries::Key::Object(key) if key.starts_with(PREFIX))
}

fn key(id: LinkId, shard: Option<u8>) -> entries::Key {
    let shard = shard.map(|index| format!("/{index}")).unwrap_or_default();
    entries::Key::Object(format!("{PREFIX}{}{shard}", id.0))
}

fn parse(key: &entries::Key) -> Option<(LinkId, Option<u8>)> {
    let entries::Key::Object(key) = key else { return None };
    let mut parts = key.strip_prefix(PREFIX)?.split('/');
    let id = LinkId(parts.next()?.parse().ok()?);
    Some((id, parts.next().map(str::parse).transpose().ok()?))
}

/// A node that writes, and the time.
#[derive(Debug, Clone, Copy)]
pub struct Writer {
    /// The node.
    pub node: NodeId,
    /// Unix time in milliseconds.
    pub now_ms: u64,
}

/// What has changed since [`Table::take_changes`].
#[derive(Debug, Default)]
pub struct Changes {
    /// Whether the record of any link has.
    pub links: bool,
    /// The items, each with the name of its cluster.
    pub items: BTreeSet<(Arc<str>, Key)>,
}

/// One node's copy.
#[derive(Debug, Default)]
pub struct Table {
    entries: Entries,
    links: BTreeMap<LinkId, Link>,
    removed: BTreeMap<LinkId, Removed>,
    catalogs: BTreeMap<LinkId, Catalog>,
    changes: Changes,
}

impl Table {
    /// All entries, including deletions.
    pub fn entries(&self) -> &Entries {
        &self.entries
    }

    /// The entries without the catalogs.
    pub fn records(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.iter().filter(|entry| matches!(parse(entry.key()), Some((_, None))))
    }

    /// The links and open invitations.
    pub fn links(&self) -> &BTreeMap<LinkId, Link> {
        &self.links
    }

    /// The links that were removed, the latest first.
    pub fn removed(&self) -> Vec<(LinkId, &Removed)> {
        let mut all = Vec::from_iter(self.removed.iter().map(|(id, removed)| (*id, removed)));
        all.sort_by_key(|(_, removed)| std::cmp::Reverse(removed.removed_unix_s));
        all
    }

    /// The catalog of a linked cluster.
    pub fn catalog(&self, id: LinkId) -> Option<&Catalog> {
        self.catalogs.get(&id)
    }

    /// Returns and resets the changes.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// Marks all items of a link as changed.
    pub fn touch(&mut self, id: LinkId) {
        let keys = self.catalogs.get(&id).into_iter().flat_map(Catalog::keys).cloned().collect();
        self.note(id, keys);
    }

    /// Adopts the entries that are newer than this copy's. Those of other features are ignored.
    pub fn merge<'a>(&mut self, entries: impl Iterator<Item = &'a Arc<Entry>>) {
        for entry in entries {
            if let Some((id, shard)) = parse(entry.key())
                && matches!(self.entries.merge(Arc::clone(entry)), Merge::Stored(_))
            {
                match shard {
                    Some(index) => self.read_shard(id, index),
                    None => self.read_link(id),
                }
            }
        }
    }

    /// Returns the entry that creates, changes or deletes a link, to be stored and then merged.
    pub fn link_entry(&self, id: LinkId, link: Option<&Link>, writer: Writer) -> Arc<Entry> {
        let json = link.map(|link| serde_json::to_string(link).expect("a link has no maps"));
        self.next_entry(key(id, None), json, writer)
    }

    /// The same for the entry that replaces a link with what remains of it.
    pub fn removal_entry(&self, id: LinkId, removed: &Removed, writer: Writer) -> Arc<Entry> {
        let json = serde_json::to_string(removed).expect("a removal has no maps");
        self.next_entry(key(id, None), Some(json), writer)
    }

    /// Stores a shard that a gateway has fetched. Returns `false` if there is no room for it.
    pub fn set_shard(&mut self, id: LinkId, index: u8, text: String, writer: Writer) -> bool {
        let key = key(id, Some(index));
        let before = self.value(&key).unwrap_or_default();
        let has_room = self.entries.bytes() + text.len() <= BYTES_MAX + before.len();
        if has_room && before != text && self.catalogs.contains_key(&id) {
            self.merge([&self.next_entry(key, Some(text), writer)].into_iter());
        }
        has_room
    }

    /// Deletes the shards of removed links, and all but the latest [`LINKS_MAX`] removals.
    pub fn collect_garbage(&mut self, writer: Writer) {
        let is_orphan = |entry: &&Arc<Entry>| {
            let Some((id, Some(_shard))) = parse(entry.key()) else { return false };
            let is_deleted =
                self.entries.get(&key(id, None)).is_some_and(|record| record.value().is_none());
            entry.value().is_some() && (is_deleted || self.removed.contains_key(&id))
        };
        let orphans = self.entries.iter().filter(is_orphan).map(|entry| entry.key().clone());
        let oldest = self.removed().into_iter().skip(LINKS_MAX).map(|(id, _)| key(id, None));
        let deletions =
            Vec::from_iter(orphans.chain(oldest).map(|key| self.next_entry(key, None, writer)));
        self.merge(deletions.iter());
    }

    fn value(&self, key: &entries::Key) -> Option<&str> {
        self.entries.get(key)?.value()
    }

    fn next_entry(&self, key: entries::Key, value: Option<String>, writer: Writer) -> Arc<Entry> {
        let before = self.entries.get(&key).map(|entry| &**entry);
        Arc::new(Entry::after(before, key, value, writer.node).at(writer.now_ms))
    }

    fn read_link(&mut self, id: LinkId) {
        self.changes.links = true;
        let link =
            self.value(&key(id, None)).and_then(|json| serde_json::from_str::<Link>(json).ok());
        let removed = self.value(&key(id, None)).and_then(|json| serde_json::from_str(json).ok());
        self.removed.remove(&id);
        self.removed.extend(removed.map(|removed| (id, removed)));
        let agreement =
            |link: &Link| link.peer.as_ref().map(|peer| (peer.name.clone(), peer.ranges.clone()));
        let is_same = self.links.get(&id).and_then(agreement) == link.as_ref().and_then(agreement);
        if !is_same {
            self.touch(id);
            self.catalogs.remove(&id);
        }
        let is_linked = link.as_ref().is_some_and(|link| link.peer.is_some());
        self.links.remove(&id);
        self.links.extend(link.map(|link| (id, link)));
        if !is_same && is_linked {
            self.catalogs.insert(id, Catalog::default());
            (0..SHARDS).for_each(|index| self.read_shard(id, index));
        }
    }

    fn read_shard(&mut self, id: LinkId, index: u8) {
        let text = self.entries.get(&key(id, Some(index))).and_then(|entry| entry.value());
        if let Some((link, catalog)) = self.links.get(&id).zip(self.catalogs.get_mut(&id)) {
            let changed = catalog.set_shard(index, text.unwrap_or_default(), &link.ranges());
            self.note(id, changed);
        }
    }

    fn note(&mut self, id: LinkId, keys: Vec<Key>) {
        if let Some(link) = self.links.get(&id) {
            let cluster = Arc::<str>::from(link.title());
            self.changes.items.extend(keys.into_iter().map(|key| (Arc::clone(&cluster), key)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{WRITER, exported, linked, publish};

    #[test]
    fn the_ranges_of_the_last_sixteen_removed_links_stay_for_a_day() {
        let ([link, _], mut table) = (linked(), Table::default());
        for number in 0..20 {
            let removed = Removed::of(&link, number.into());
            table.merge([&table.removal_entry(LinkId(number), &removed, WRITER)].into_iter());
        }
        table.collect_garbage(WRITER);
        let (all, ranges) = (table.removed(), Vec::from_iter(link.local_ranges()));
        assert_eq!((all.len(), all[0].0, table.links().len()), (16, LinkId(19), 0));
        assert_eq!([86_418, 86_419].map(|now| all[0].1.ranges(now)), [&ranges[..], &[]]);
    }

    #[test]
    fn copies_agree_in_any_order_and_a_removal_frees_the_catalog() {
        let ([link, _], mut gateway) = (linked(), Table::default());
        gateway.merge([&gateway.link_entry(link.id, Some(&link), WRITER)].into_iter());
        let published = publish(&exported("web", "{ports: [{port: 80}]}", &["10.244.1.5"]));
        for (index, shard) in (0..).zip(&published.shards) {
            assert!(gateway.set_shard(link.id, index, shard.to_string(), WRITER));
        }
        let items = gateway.take_changes().items;
        assert_eq!(items.len(), 2);

        let mut node = Table::default();
        node.merge(
            gateway.entries().iter().filter(|entry| parse(entry.key()).unwrap().1.is_some()),
        );
        assert!(node.take_changes().items.is_empty());
        node.merge(gateway.records());
        assert_eq!(node.take_changes().items, items);

        node.merge([&node.link_entry(link.id, None, WRITER)].into_iter());
        node.merge(gateway.entries().iter());
        node.collect_garbage(WRITER);
        assert_eq!(
            (node.take_changes().items, node.links().len(), node.entries().bytes()),
            (items, 0, 0)
        );
    }
}
