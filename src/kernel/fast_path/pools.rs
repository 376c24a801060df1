//! The endpoint and Maglev maps. A pool is named by its contents, so frontends switch between pools
//! atomically, and Services with the same endpoints share one.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use anyhow::Result;
use aya::maps::{self, MapData};
use vswitch::service::{self, Algorithm, Service};

use super::abi::{self, CHUNK_LEN, Endpoint, HIGH_BYTES, Pool, PoolKey};
use super::capacities::Capacities;

#[derive(Debug)]
pub(super) struct Pools {
    endpoints: maps::HashMap<MapData, PoolKey, Endpoint>,
    maglev: maps::HashMap<MapData, PoolKey, [u8; CHUNK_LEN]>,
    written: HashMap<u64, Pool>,
    endpoint_count: usize,
    chunk_count: usize,
    endpoints_max: usize,
    chunks_max: usize,
}

impl Pool {
    fn endpoint_keys(self) -> impl Iterator<Item = PoolKey> {
        (0..self.members.into()).map(move |index| PoolKey { id: self.id, index })
    }

    fn chunk_keys(self) -> impl Iterator<Item = PoolKey> {
        let count = u64::from(self.places).div_ceil(CHUNK_LEN as u64);
        let high = HIGH_BYTES..HIGH_BYTES + if self.members > 256 { count } else { 0 };
        (0..count).chain(high).map(move |index| PoolKey { id: self.id, index })
    }
}

impl Pools {
    pub(super) fn new(
        endpoints: maps::HashMap<MapData, PoolKey, Endpoint>,
        maglev: maps::HashMap<MapData, PoolKey, [u8; CHUNK_LEN]>,
        capacities: Capacities,
    ) -> Self {
        Self {
            endpoints,
            maglev,
            written: HashMap::new(),
            endpoint_count: 0,
            chunk_count: 0,
            endpoints_max: capacities.endpoints as usize,
            chunks_max: capacities.maglev_chunks as usize,
        }
    }

    /// Takes over the pools that are `in_use`, and removes what an interrupted update has left.
    pub(super) fn recover(&mut self, in_use: HashMap<u64, Pool>) -> Result<()> {
        fn clean<V: aya::Pod>(
            map: &mut maps::HashMap<MapData, PoolKey, V>,
            in_use: &HashMap<u64, Pool>,
        ) -> Result<usize> {
            let keys = map.keys().collect::<Result<Vec<_>, _>>()?;
            let (kept, stray): (Vec<_>, _) =
                keys.into_iter().partition(|key| in_use.contains_key(&key.id));
            stray.iter().try_for_each(|key| map.remove(key))?;
            Ok(kept.len())
        }
        self.endpoint_count = clean(&mut self.endpoints, &in_use)?;
        self.chunk_count = clean(&mut self.maglev, &in_use)?;
        self.written = in_use;
        Ok(())
    }

    /// Writes a pool of `service` unless it exists. Returns `None` if it does not fit.
    pub(super) fn add(
        &mut self,
        service: &Service,
        source: &service::Pool,
    ) -> Result<Option<Pool>> {
        let endpoints = || {
            service.members(source).map(|endpoint| Endpoint {
                address: abi::address(endpoint.address),
                port: endpoint.port.to_be_bytes(),
                pad: [0; 2],
            })
        };
        let mut hasher = DefaultHasher::new();
        (service.spec().algorithm == Algorithm::Maglev).hash(&mut hasher);
        endpoints().for_each(|endpoint| endpoint.hash(&mut hasher));
        let id = hasher.finish();
        if let Some(pool) = self.written.get(&id) {
            return Ok(Some(*pool));
        }
        let places = source.places();
        let pool = Pool { id, members: source.len().try_into()?, places: places.len().try_into()? };
        let counts =
            (self.endpoint_count + source.len(), self.chunk_count + pool.chunk_keys().count());
        if counts.0 > self.endpoints_max || counts.1 > self.chunks_max {
            return Ok(None);
        }
        for (key, endpoint) in pool.endpoint_keys().zip(endpoints()) {
            self.endpoints.insert(key, endpoint, 0)?;
        }
        for (key, members) in pool.chunk_keys().zip(places.chunks(CHUNK_LEN).cycle()) {
            let mut chunk = [0; CHUNK_LEN];
            for (byte, member) in chunk.iter_mut().zip(members) {
                *byte = member.to_le_bytes()[usize::from(key.index >= HIGH_BYTES)];
            }
            self.maglev.insert(key, chunk, 0)?;
        }
        (self.endpoint_count, self.chunk_count) = counts;
        self.written.insert(id, pool);
        Ok(Some(pool))
    }

    /// Removes the pools that are not `in_use`.
    pub(super) fn retain(&mut self, in_use: &HashMap<u64, Pool>) -> Result<()> {
        for (_, pool) in self.written.extract_if(|id, _| !in_use.contains_key(id)) {
            pool.endpoint_keys().try_for_each(|key| self.endpoints.remove(&key))?;
            pool.chunk_keys().try_for_each(|key| self.maglev.remove(&key))?;
            self.endpoint_count -= pool.endpoint_keys().count();
            self.chunk_count -= pool.chunk_keys().count();
        }
        Ok(())
    }
}
