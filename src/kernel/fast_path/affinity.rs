//! A copy of the switch's session affinity, which the programs use while the switch is away.

use std::collections::HashMap;

use anyhow::Result;
use aya::maps::{self, MapData};
use vswitch::pipeline::cache::Checker;

use super::abi::{self, Endpoint, SessionKey, answer};
use super::capacities::Capacities;

#[derive(Debug)]
pub(super) struct Sessions {
    map: maps::HashMap<MapData, SessionKey, Endpoint>,
    /// The map's contents. `None` at first and after an error.
    entries: Option<HashMap<SessionKey, Endpoint>>,
    /// Further clients are balanced by a hash of their address.
    capacity: usize,
}

impl Sessions {
    pub(super) fn new(
        map: maps::HashMap<MapData, SessionKey, Endpoint>,
        capacities: Capacities,
    ) -> Self {
        Self { map, entries: None, capacity: capacities.sessions as usize }
    }

    /// Makes the map match the switch, unless that has yet to learn the endpoints of other nodes.
    pub(super) fn update(&mut self, checker: &Checker<'_>) -> Result<()> {
        if checker.tables.is_incomplete() {
            return Ok(());
        }
        let before = self.entries.take().map_or_else(|| self.map.iter().collect(), Ok)?;
        let wanted = compile(checker, self.capacity);
        for key in before.keys().filter(|key| !wanted.contains_key(key)) {
            self.map.remove(key)?;
        }
        for (key, endpoint) in &wanted {
            if before.get(key) != Some(endpoint) {
                self.map.insert(key, endpoint, 0)?;
            }
        }
        self.entries = Some(wanted);
        Ok(())
    }
}

/// Returns an entry for each client and for each pool that still has its endpoint.
fn compile(checker: &Checker<'_>, capacity: usize) -> HashMap<SessionKey, Endpoint> {
    let services = checker.tables.services().services();
    let sticky: HashMap<_, _> = services
        .filter_map(|service| Some((service.id(), (service, service.spec().affinity?))))
        .collect();
    if sticky.is_empty() {
        return HashMap::new();
    }
    let timeout = |id| sticky.get(&id).map(|(_, timeout)| *timeout);
    let sessions = checker.flows.affinity().sessions(timeout, checker.flows.ticks(checker.now));
    let entries = sessions.flat_map(|(id, client, (address, port))| {
        let (service, _) = sticky[&id];
        let endpoint =
            Endpoint { address: abi::address(address), port: port.to_be_bytes(), pad: [0; 2] };
        [(answer::CLUSTER_POOL, service.cluster()), (answer::LOCAL_POOL, service.local())]
            .into_iter()
            .filter(move |(_, pool)| service.is_member(pool, address, port))
            .map(move |(answer, _)| {
                (
                    SessionKey { service: id, answer: answer.into(), client: abi::address(client) },
                    endpoint,
                )
            })
    });
    entries.take(capacity).collect()
}
