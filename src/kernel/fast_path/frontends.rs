//! The frontend map: what the switch does with a new connection to each Service address and port.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Result, ensure};
use aya::maps::{self, MapData};
use plan::outputs::kernel::View;
use vswitch::pipeline::cache::frontends::{self, Answer, Answers, NodePorts, Place};
use vswitch::service::{Algorithm, Family, Protocol, Service, TrafficPolicy};
use vswitch::wire::udp::TFTP_PORT;

use super::abi::{self, Frontend, FrontendKey, Pool, answer, selection};
use super::capacities::Capacities;
use super::pools::Pools;
use super::source_ranges::SourceRanges;

#[derive(Debug)]
pub(super) struct Frontends {
    map: maps::HashMap<MapData, FrontendKey, Frontend>,
    pools: Pools,
    ranges: SourceRanges,
    entries: HashMap<FrontendKey, Frontend>,
    capacity: usize,
    /// What the maps were built from. `None` at first and after an error: they must be read then.
    inputs: Option<Inputs>,
    /// The endpoints on other nodes that external clients can reach through this one.
    pub(super) exposed: HashSet<IpAddr>,
}

#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    generation: u64,
    node_ports: Vec<(NodePorts, IpAddr)>,
    is_incomplete: bool,
}

impl Frontends {
    pub(super) fn new(
        map: maps::HashMap<MapData, FrontendKey, Frontend>,
        pools: Pools,
        ranges: SourceRanges,
        capacities: Capacities,
    ) -> Self {
        Self {
            map,
            pools,
            ranges,
            entries: HashMap::new(),
            capacity: capacities.frontends as usize,
            inputs: None,
            exposed: HashSet::new(),
        }
    }

    /// Makes the maps match the Services of `view`.
    pub(super) fn update(&mut self, view: &View) -> Result<()> {
        let is_incomplete = view.tables.is_incomplete();
        let inputs = Inputs {
            generation: view.tables.services().generation(),
            node_ports: view.node_ports.clone(),
            is_incomplete,
        };
        if self.inputs.as_ref() == Some(&inputs) {
            return Ok(());
        }
        if self.inputs.take().is_none() {
            self.entries = self.map.iter().collect::<Result<_, _>>()?;
            self.pools.recover(self.pools_in_use())?;
        }
        let wanted = self.compile(view)?;
        ensure!(
            wanted.len() <= self.capacity,
            "there are more than {} frontends, so the switch handles all Services",
            self.capacity
        );
        // After a restart, a frontend may be missing only because other nodes are not known yet.
        if !is_incomplete {
            for (key, _) in self.entries.extract_if(|key, _| !wanted.contains_key(key)) {
                self.map.remove(&key)?;
            }
        }
        for (key, frontend) in wanted {
            if self.entries.insert(key, frontend) != Some(frontend) {
                self.map.insert(key, frontend, 0)?;
            }
        }
        self.pools.retain(&self.pools_in_use())?;
        self.inputs = Some(inputs);
        Ok(())
    }

    fn pools_in_use(&self) -> HashMap<u64, Pool> {
        let pools = self.entries.values().flat_map(|frontend| frontend.pools);
        pools.map(|pool| (pool.id, pool)).collect()
    }

    /// Returns the entries for `view`, and writes their pools and source ranges.
    fn compile(&mut self, view: &View) -> Result<HashMap<FrontendKey, Frontend>> {
        let mut wanted = HashMap::with_capacity(self.entries.len());
        let mut ranges = Vec::new();
        self.exposed.clear();
        for service in view
            .tables
            .services()
            .services()
            .filter(|service| service.spec().protocol != Protocol::Sctp)
        {
            let spec = service.spec();
            let may_lack_endpoints = view.tables.is_incomplete() && spec.endpoints.is_empty();
            for answers in frontends::of(&view.tables, service, &view.node_ports) {
                let key = key(service, &answers);
                let of_family = answers
                    .source_ranges
                    .iter()
                    .filter(|range| Family::of(range.ip()) == spec.family);
                ranges.extend(of_family.map(|range| (key, *range)));
                let has_ranges = (!answers.source_ranges.is_empty()).into();
                let inherited = self
                    .entries
                    .get(&key)
                    .filter(|old| may_lack_endpoints && old.service == service.id())
                    .copied();
                let frontend = inherited.map_or_else(|| self.frontend(service, &answers), Ok)?;
                wanted.insert(key, Frontend { has_ranges, ..frontend });
            }
            if service.is_exposed() {
                let remote =
                    service.members(service.cluster()).filter(|endpoint| !endpoint.is_local);
                self.exposed.extend(remote.map(|endpoint| endpoint.address));
            }
        }
        self.ranges.set(&ranges)?;
        Ok(wanted)
    }

    fn frontend(&mut self, service: &Service, answers: &Answers<'_>) -> Result<Frontend> {
        let mut pool_for = |policy, pool| {
            let is_used = answers.by_client.contains(&Answer::Pool(policy));
            if is_used { self.pools.add(service, pool) } else { Ok(None) }
        };
        let cluster = pool_for(TrafficPolicy::Cluster, service.cluster())?;
        let local = pool_for(TrafficPolicy::Local, service.local())?;
        let answers = answers.by_client.map(|answer| match answer {
            Answer::Pool(TrafficPolicy::Cluster) if cluster.is_some() => answer::CLUSTER_POOL,
            Answer::Pool(TrafficPolicy::Local) if local.is_some() => answer::LOCAL_POOL,
            Answer::NoService => answer::NO_SERVICE,
            Answer::Pool(_) | Answer::AskSwitch => answer::ASK_SWITCH,
        });
        let spec = service.spec();
        // Only the switch gives TFTP the SNAT that it needs.
        let has_tftp = spec.protocol == Protocol::Udp
            && spec.endpoints.iter().any(|endpoint| endpoint.port == TFTP_PORT);
        let selection = if spec.affinity.is_some() {
            selection::BY_CLIENT
        } else if has_tftp {
            selection::APPROXIMATE
        } else if spec.algorithm == Algorithm::Maglev || spec.endpoints.len() == 1 {
            selection::BY_CONNECTION
        } else {
            selection::APPROXIMATE
        };
        let pools = [cluster, local].map(Option::unwrap_or_default);
        Ok(Frontend { service: service.id(), pools, answers, selection, has_ranges: 0 })
    }
}

fn key(service: &Service, answers: &Answers<'_>) -> FrontendKey {
    let (address, node_ports) = match (answers.place, service.spec().family) {
        (Place::Address(address), _) => (address, 0),
        (Place::NodePorts(group), Family::V4) => {
            (Ipv4Addr::UNSPECIFIED.into(), abi::node_ports(group))
        }
        (Place::NodePorts(group), Family::V6) => {
            (Ipv6Addr::UNSPECIFIED.into(), abi::node_ports(group))
        }
    };
    let (port, protocol) = (answers.port.to_be_bytes(), service.spec().protocol.number());
    FrontendKey { address: abi::address(address), port, protocol, node_ports }
}
