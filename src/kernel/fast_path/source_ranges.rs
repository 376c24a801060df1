//! The clients that each LoadBalancer frontend with source ranges admits.

use std::collections::HashSet;

use anyhow::Result;
use aya::maps::lpm_trie::Key;
use aya::maps::{LpmTrie, MapData};
use ipnetwork::IpNetwork;

use super::abi::{self, FrontendKey, SourceKey};
use super::capacities::Capacities;

const FRONTEND_BITS: u32 = 160;
const _: () = assert!(size_of::<FrontendKey>() * 8 == FRONTEND_BITS as usize);

#[derive(Debug)]
pub(super) struct SourceRanges {
    map: LpmTrie<MapData, SourceKey, u8>,
    /// The map's keys with their lengths. `None` at first and after an error.
    keys: Option<HashSet<(u32, SourceKey)>>,
    /// The clients in further ranges start their connections in the switch.
    capacity: usize,
}

impl SourceRanges {
    pub(super) fn new(map: LpmTrie<MapData, SourceKey, u8>, capacities: Capacities) -> Self {
        Self { map, keys: None, capacity: capacities.source_ranges as usize }
    }

    /// Replaces all ranges.
    pub(super) fn set(&mut self, ranges: &[(FrontendKey, IpNetwork)]) -> Result<()> {
        let read =
            || self.map.keys().map(|key| key.map(|key| (key.prefix_len(), key.data()))).collect();
        let before = self.keys.take().map_or_else(read, Ok)?;
        let wanted =
            HashSet::from_iter(ranges.iter().take(self.capacity).map(|&(frontend, range)| {
                let client = abi::address(range.network());
                (FRONTEND_BITS + abi::key(range).prefix_len(), SourceKey { frontend, client })
            }));
        for (len, key) in before.difference(&wanted) {
            self.map.remove(&Key::new(*len, *key))?;
        }
        for (len, key) in wanted.difference(&before) {
            self.map.insert(&Key::new(*len, *key), 1, 0)?;
        }
        self.keys = Some(wanted);
        Ok(())
    }
}
