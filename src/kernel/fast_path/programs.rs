//! Loading of the eBPF object.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::{fmt, io};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use aya::maps::{Array, HashMap, Map, MapData, PerCpuArray};
use aya::programs::SchedClassifier;
use aya::{Ebpf, EbpfLoader, VerifierLogLevel};
use vswitch::flows::{Meter, Openers};

use super::abi::{
    CLOSED_WORDS, CONNECTIONS_MAX, Config, FLOWS_MAX, Host, Limits, Notice, PEERS_MAX, PortTraffic,
    Traffic,
};
use super::affinity::Sessions;
use super::cache::Cache;
use super::capacities::Capacities;
use super::connections::{CONNECTION_WORDS, Connections, USAGE_WORDS};
use super::features::has_local_tunnel_address;
use super::flows::FlowCache;
use super::frontends::Frontends;
use super::mapped::Mapped;
use super::marks::Marks;
use super::observer::Observer;
use super::overflow::Overflow;
use super::pools::Pools;
use super::predecessor::{METER, OPENERS, Predecessor};
use super::routes::Routes;
use super::shared::Shared;
use super::source_ranges::SourceRanges;
use super::steering::Steering;
use super::verdicts::Verdicts;

/// A program of `bpf/programs.c`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hook {
    Pod,
    Deliver,
    Vxlan,
    Underlay,
    Send,
    Host,
    Install,
}

impl Hook {
    const ALL: [Self; 7] = [
        Self::Pod,
        Self::Deliver,
        Self::Vxlan,
        Self::Underlay,
        Self::Send,
        Self::Host,
        Self::Install,
    ];

    pub(super) fn name(self) -> &'static str {
        [
            "weft_pod",
            "weft_deliver",
            "weft_vxlan",
            "weft_underlay",
            "weft_send",
            "weft_host",
            "weft_install",
        ][self as usize]
    }
}

/// The verified programs. Dropping them does not detach them.
#[derive(Debug)]
pub(super) struct Programs {
    object: Ebpf,
    /// The kernel's IDs, by [`Hook`].
    ids: Vec<u32>,
}

/// The maps that the control plane uses.
pub(super) struct Maps {
    pub(super) config: Array<MapData, Config>,
    pub(super) limits: Array<MapData, Limits>,
    pub(super) host: Array<MapData, Host>,
    pub(super) partners: HashMap<MapData, u32, u32>,
    pub(super) activity: Mapped,
    pub(super) ports: PerCpuArray<MapData, PortTraffic>,
    pub(super) statistics: PerCpuArray<MapData, Traffic>,
    pub(super) rejected: HashMap<MapData, Notice, u8>,
    pub(super) answered: HashMap<MapData, Notice, u8>,
}

impl Maps {
    /// Describes the host, and makes the programs discard their copies of routes. Call this after each
    /// update of the route map.
    pub(super) fn set_host(&mut self, host: Host) -> Result<()> {
        let routes_version = self.host.get(&0, 0)?.routes_version.wrapping_add(1);
        Ok(self.host.set(0, Host { routes_version, ..host }, 0)?)
    }
}

impl fmt::Debug for Maps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Maps").finish_non_exhaustive()
    }
}

/// Programs that are not attached to anything yet.
pub struct Loaded {
    pub(super) programs: Programs,
    pub(super) maps: Maps,
    pub(super) routes: Routes,
    pub(super) cache: Cache,
    pub(super) observer: Arc<Observer>,
    pub(super) meter: Option<Meter>,
    pub(super) openers: Mapped,
    pub(super) steering: Steering,
    /// Whether the maps are those of the programs that are attached.
    pub(super) shares_maps: bool,
}

impl fmt::Debug for Loaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Loaded").finish_non_exhaustive()
    }
}

impl Loaded {
    /// Creates the maps and passes the programs through the kernel's verifier. They share what they
    /// can with the attached program `predecessor`, without changing it.
    pub(super) fn new(
        ports_max: u16,
        has_meter: bool,
        capacities: Capacities,
        predecessor: Option<u32>,
    ) -> Result<Self> {
        ensure!(cfg!(target_endian = "little"), "the eBPF programs need a little-endian CPU");
        Self::load(ports_max.into(), has_meter, capacities, predecessor).map_err(|error| {
            let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
            match causes.any(|cause| cause.raw_os_error() == Some(libc::EPERM)) {
                true => anyhow!("loading eBPF programs is not permitted: it needs CAP_SYS_ADMIN outside user namespaces, and the bpf system call"),
                false => error.context("cannot load the eBPF programs"),
            }
        })
    }

    fn load(
        ports_max: u32,
        has_meter: bool,
        capacities: Capacities,
        predecessor: Option<u32>,
    ) -> Result<Self> {
        ensure!(
            has_local_tunnel_address()?,
            "the kernel does not report the local address of a tunnel packet, as Linux does from 5.19"
        );

        let mut object = EbpfLoader::new()
            .btf(None)
            .verifier_log_level(VerifierLogLevel::DEBUG)
            .map_max_entries("ports_1", ports_max)
            .map_max_entries("partners_1", 2 * ports_max)
            .map_max_entries(METER, if has_meter { Meter::ROWS } else { 1 })
            .map_max_entries("frontends_1", capacities.frontends)
            .map_max_entries("endpoints_1", capacities.endpoints)
            .map_max_entries("maglev_1", capacities.maglev_chunks)
            .map_max_entries("sources_1", capacities.source_ranges)
            .map_max_entries("sessions_1", capacities.sessions)
            .load(aya::include_bytes_aligned!("bpf/programs.o"))?;
        let shares_maps =
            predecessor.map_or(Ok(false), |id| Predecessor::open(id)?.share_with(&object))?;
        let mut ids = Vec::new();
        for name in Hook::ALL.map(Hook::name) {
            let program: &mut SchedClassifier =
                object.program_mut(name).context(name)?.try_into()?;
            program.load().context(name)?;
            ids.push(program.info()?.id());
        }
        let installer = object.program(Hook::Install.name()).context("no installer")?.info()?;
        let installer = SchedClassifier::from_program_info(installer, Hook::Install.name().into())?;
        let mut take = |name: &'static str| object.take_map(name).context(name);
        let maps = Maps {
            config: take("config_1")?.try_into()?,
            limits: take("limits_1")?.try_into()?,
            host: take("host_1")?.try_into()?,
            partners: take("partners_1")?.try_into()?,
            activity: Mapped::new(&array(take("activity_1")?)?, PEERS_MAX)?,
            ports: take("ports_1")?.try_into()?,
            statistics: take("statistics_1")?.try_into()?,
            rejected: take("rejected_1")?.try_into()?,
            answered: take("answered_1")?.try_into()?,
        };
        let shared = Arc::new(Shared::new(&array(take("shared_1")?)?)?);
        let marks = Marks::new(&array(take("marks_2")?)?)?;
        let mut map = |name, len| Mapped::new(&array(take(name)?)?, len);
        let meter = has_meter.then(|| map(METER, Meter::WORDS)).transpose()?.map(Meter::over);
        let openers = map(OPENERS, Openers::WORDS)?;
        let connections = Connections::new(
            map("connections_1", CONNECTION_WORDS * CONNECTIONS_MAX)?,
            map("usage_1", USAGE_WORDS * FLOWS_MAX)?,
            Arc::clone(&shared),
        );
        let observer = Arc::new(Observer::new(marks, connections, map("closed_1", CLOSED_WORDS)?)?);
        let pools =
            Pools::new(take("endpoints_1")?.try_into()?, take("maglev_1")?.try_into()?, capacities);
        let ranges = SourceRanges::new(take("sources_1")?.try_into()?, capacities);
        let cache = Cache {
            connections: FlowCache::new(Arc::clone(&observer), installer),
            overflow: Overflow::new(take("overflow_1")?.try_into()?),
            frontends: Frontends::new(take("frontends_1")?.try_into()?, pools, ranges, capacities),
            sessions: Sessions::new(take("sessions_1")?.try_into()?, capacities),
            verdicts: Verdicts::new(take("verdicts_1")?.try_into()?, capacities),
            requests: take("requests_1")?.try_into()?,
            shared,
            current: None,
            is_applied: false,
        };
        let routes = Routes::new(take("routes_1")?.try_into()?);
        Ok(Self {
            programs: Programs { object, ids },
            maps,
            routes,
            cache,
            observer,
            meter,
            openers,
            steering: Steering::load()?,
            shares_maps,
        })
    }
}

impl Programs {
    pub(super) fn get(&self, hook: Hook) -> Result<&SchedClassifier> {
        Ok(self.object.program(hook.name()).context(hook.name())?.try_into()?)
    }

    pub(super) fn get_mut(&mut self, hook: Hook) -> Result<&mut SchedClassifier> {
        Ok(self.object.program_mut(hook.name()).context(hook.name())?.try_into()?)
    }

    pub(super) fn fd(&self, hook: Hook) -> Result<BorrowedFd<'_>> {
        Ok(self.get(hook)?.fd()?.as_fd())
    }

    pub(super) fn id(&self, hook: Hook) -> u32 {
        self.ids[hook as usize]
    }
}

fn array(map: Map) -> Result<MapData> {
    let Map::Array(data) = map else { bail!("an eBPF map is not an array") };
    Ok(data)
}

/// Removes and returns the elements of a set that the programs fill.
pub(super) fn drain(set: &mut HashMap<MapData, Notice, u8>) -> Result<Vec<Notice>> {
    let notices = set.keys().collect::<Result<Vec<_>, _>>()?;
    notices.iter().try_for_each(|notice| set.remove(notice))?;
    Ok(notices)
}
