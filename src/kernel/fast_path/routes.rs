//! The route map, which holds what the [`RouteTable`] decides.

use std::time::Instant;

use anyhow::{Context as _, Result};
use aya::maps::{LpmTrie, MapData};
use plan::outputs::kernel::{KernelRoutes, PacketForms, RouteTable};
use vswitch::tables::Tables;
use zerocopy::transmute;

use super::abi::{self, Address, RouteBytes};

pub(super) type RouteMap = LpmTrie<MapData, Address, RouteBytes>;

/// The route map and a copy of its contents.
#[derive(Debug)]
pub(super) struct Routes {
    map: RouteMap,
    pub(super) table: RouteTable,
}

impl Routes {
    pub(super) fn new(map: RouteMap) -> Self {
        Self { map, table: RouteTable::default() }
    }

    /// Takes over the routes of a previous daemon, from its own map if it had one.
    pub(super) fn inherit(&mut self, previous: Option<&RouteMap>, now: Instant) -> Result<()> {
        for entry in Vec::from_iter(previous.unwrap_or(&self.map).iter()) {
            let (key, route) = entry?;
            let prefix = abi::prefix(&key).context("a route has an invalid prefix")?;
            if previous.is_some() {
                self.map.insert(&key, route, 0)?;
            }
            self.table.inherit(prefix, transmute!(route), now);
        }
        Ok(())
    }

    /// Makes the map match `tables`. Continues after an error, and the next call retries.
    pub(super) fn update(
        &mut self,
        tables: &Tables,
        links: &KernelRoutes,
        forms: &PacketForms,
        now: Instant,
    ) -> Result<()> {
        let wanted = self.table.next(tables, links, forms, now);
        let entries = &mut self.table.entries;

        let mut result = Ok(());
        let mut stale: Vec<_> =
            entries.keys().filter(|prefix| !wanted.contains_key(prefix)).copied().collect();
        // A default route must not come before its exceptions.
        let (defaults, others): (Vec<_>, _) =
            wanted.into_iter().partition(|(prefix, _)| prefix.prefix() == 0);
        for (prefix, route) in others.into_iter().chain(defaults) {
            if entries.get(&prefix) == Some(&route) {
                continue;
            }

            let bytes: RouteBytes = transmute!(route);
            match self.map.insert(&abi::key(prefix), bytes, 0) {
                Ok(()) => drop(entries.insert(prefix, route)),
                Err(error) => {
                    // The old entry may allow more than the new one.
                    stale.extend(entries.contains_key(&prefix).then_some(prefix));
                    result =
                        Err(error).with_context(|| format!("cannot add the route to {prefix}"));
                }
            }
        }
        for prefix in stale {
            match self.map.remove(&abi::key(prefix)) {
                Ok(()) => drop(entries.remove(&prefix)),
                Err(error) => {
                    result =
                        Err(error).with_context(|| format!("cannot remove the route to {prefix}"));
                }
            }
        }
        result
    }
}
