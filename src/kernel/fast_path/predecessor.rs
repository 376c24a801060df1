//! The maps of the programs that a previous daemon has left attached.

// aya cannot give a program an existing map without a BPF file system.
#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, bail};
use aya::Ebpf;
use aya::maps::{HashMap, Map, MapData, MapInfo};
use aya::programs::loaded_programs;
use vswitch::flows::Tuple;

use super::abi::{FLOWS_MAX, Flow, FlowKey};
use super::connections::USAGE_WORDS;
use super::mapped::Mapped;
use super::routes::RouteMap;

/// The programs are replaced one device at a time, and both versions open connections meanwhile. They
/// therefore use the same maps for them.
const SHARED: [&str; 14] = [
    "routes_1",
    "flows_1",
    "usage_1",
    "marks_2",
    "host_1",
    "shared_1",
    "connections_1",
    "closed_1",
    "frontends_1",
    "endpoints_1",
    "maglev_1",
    "sessions_1",
    "sources_1",
    "verdicts_1",
];

/// This one has the traffic since the previous daemon stopped. Its size depends on the settings.
pub(super) const METER: &str = "meter_1";

pub(super) const OPENERS: &str = "openers_1";

/// The programs share the others without these.
const OPTIONAL: [&str; 2] = [METER, OPENERS];

/// The IDs of a program's maps by name.
pub(super) struct Predecessor(BTreeMap<Vec<u8>, u32>);

impl Predecessor {
    /// Lists the maps of the program `id`. There are none if it is gone.
    pub(super) fn open(id: u32) -> Result<Self> {
        let mut ids = BTreeMap::new();
        // Programs of other processes may disappear during the scan.
        if let Some(program) = loaded_programs().flatten().find(|program| program.id() == id) {
            for id in program.map_ids()?.unwrap_or_default() {
                ids.insert(MapInfo::from_id(id)?.name().to_vec(), id);
            }
        }
        Ok(Self(ids))
    }

    /// Makes the programs of `object` use these maps once they are loaded. Returns `false`, and does
    /// nothing, if the maps have another layout version or size.
    pub(super) fn share_with(&self, object: &Ebpf) -> Result<bool> {
        if !SHARED.iter().all(|name| self.0.contains_key(name.as_bytes())) {
            return Ok(false);
        }
        let mut pairs = Vec::new();
        let optional = OPTIONAL.into_iter().filter(|name| self.0.contains_key(name.as_bytes()));
        for name in SHARED.into_iter().chain(optional) {
            let Some(Map::Array(own) | Map::HashMap(own) | Map::LpmTrie(own)) = object.map(name)
            else {
                bail!("the programs have no map {name}")
            };
            let existing = self.map(name)?;
            if existing.info()?.max_entries() == own.info()?.max_entries() {
                pairs.push((name, existing, own));
            } else if !OPTIONAL.contains(&name) {
                return Ok(false);
            }
        }

        for (name, existing, own) in pairs {
            let [from, to] = [&existing, own].map(|map| map.fd().as_fd().as_raw_fd());
            // The instructions name a map by its file descriptor, so this replaces it in them too.
            // SAFETY: both descriptors are open, and `to` keeps its owner and a map of the same layout.
            if unsafe { libc::dup3(from, to, libc::O_CLOEXEC) } < 0 {
                return Err(io::Error::last_os_error()).context(name);
            }
        }
        Ok(true)
    }

    pub(super) fn routes(&self) -> Result<RouteMap> {
        Ok(Map::from_map_data(self.map("routes_1")?)?.try_into()?)
    }

    /// Returns the tuples of both directions of the open flows.
    pub(super) fn flows(&self) -> Result<Vec<Tuple>> {
        let map: HashMap<_, FlowKey, Flow> =
            Map::from_map_data(self.map("flows_1")?)?.try_into()?;
        let usage = Mapped::new(&self.map("usage_1")?, USAGE_WORDS * FLOWS_MAX)?;
        let mut open = Vec::new();
        for entry in map.iter() {
            let (key, flow) = entry?;
            let usage = usage.as_chunks::<USAGE_WORDS>().0.get(flow.slot as usize);
            if usage.is_some_and(|[_, _, is_open, _]| is_open.load(Ordering::Relaxed) != 0) {
                open.push(key.tuple());
            }
        }
        Ok(open)
    }

    fn map(&self, name: &str) -> Result<MapData> {
        let id = self.0.get(name.as_bytes()).with_context(|| format!("there is no map {name}"))?;
        Ok(MapData::from_id(*id)?)
    }
}
