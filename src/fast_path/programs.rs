//! Loading of the eBPF object, and access to the maps of a previous daemon.

use std::collections::BTreeMap;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::{fmt, io};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use aya::maps::{Array, HashMap, LpmTrie, Map, MapData, MapInfo, PerCpuArray, RingBuf};
use aya::programs::{SchedClassifier, loaded_programs};
use aya::util::KernelVersion;
use aya::{Ebpf, EbpfLoader, VerifierLogLevel};

use super::abi::{
    Address, Config, FLOWS_MAX, Flow, FlowKey, Limits, Notice, PEERS_MAX, PortTraffic, Route,
    Traffic,
};
use super::mapped::Mapped;
use super::marks::Marks;

/// Words per element of the usage array.
pub(super) const USAGE_WORDS: usize = 4;

/// A program of `bpf/programs.c`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hook {
    Pod,
    Deliver,
    Vxlan,
    Underlay,
    Send,
}

impl Hook {
    const ALL: [Self; 5] = [Self::Pod, Self::Deliver, Self::Vxlan, Self::Underlay, Self::Send];

    pub(super) fn name(self) -> &'static str {
        ["weft_pod", "weft_deliver", "weft_vxlan", "weft_underlay", "weft_send"][self as usize]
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
    pub(super) partners: HashMap<MapData, u32, u32>,
    pub(super) activity: Mapped,
    pub(super) ports: PerCpuArray<MapData, PortTraffic>,
    pub(super) statistics: PerCpuArray<MapData, Traffic>,
    pub(super) rejected: HashMap<MapData, Notice, u8>,
    pub(super) answered: HashMap<MapData, Notice, u8>,
}

impl fmt::Debug for Maps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Maps").finish_non_exhaustive()
    }
}

/// The maps whose contents a daemon copies from its predecessor.
#[derive(Debug)]
pub(super) struct State {
    pub(super) routes: LpmTrie<MapData, Address, Route>,
    pub(super) flows: HashMap<MapData, FlowKey, Flow>,
    pub(super) usage: Mapped,
    pub(super) marks: Arc<Marks>,
}

/// Programs and empty maps that are not attached to anything yet.
pub(crate) struct Loaded {
    pub(super) programs: Programs,
    pub(super) maps: Maps,
    pub(super) state: State,
    pub(super) requests: RingBuf<MapData>,
}

impl Loaded {
    /// Creates the maps and passes the programs through the kernel's verifier.
    pub(crate) fn new(ports_max: u16) -> Result<Self> {
        ensure!(cfg!(target_endian = "little"), "the eBPF programs need a little-endian CPU");
        // Older kernels do not report the outer destination address of a tunnel packet.
        let version = KernelVersion::current().map_err(|error| anyhow!("{error}"))?;
        ensure!(version >= KernelVersion::new(5, 19, 0), "the kernel is older than Linux 5.19");
        Self::load(ports_max.into()).map_err(|error| {
            let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
            match causes.any(|cause| cause.raw_os_error() == Some(libc::EPERM)) {
                true => anyhow!("loading eBPF programs is not permitted: it needs CAP_SYS_ADMIN outside user namespaces, and the bpf system call"),
                false => error.context("cannot load the eBPF programs"),
            }
        })
    }

    fn load(ports_max: u32) -> Result<Self> {
        let mut object = EbpfLoader::new()
            .btf(None)
            .verifier_log_level(VerifierLogLevel::DEBUG)
            .map_max_entries("ports_1", ports_max)
            .map_max_entries("partners_1", 2 * ports_max)
            .load(aya::include_bytes_aligned!("bpf/programs.o"))?;
        let mut ids = Vec::new();
        for name in Hook::ALL.map(Hook::name) {
            let program: &mut SchedClassifier =
                object.program_mut(name).context(name)?.try_into()?;
            program.load().context(name)?;
            ids.push(program.info()?.id());
        }
        let mut take = |name: &'static str| object.take_map(name).context(name);
        let maps = Maps {
            config: take("config_1")?.try_into()?,
            limits: take("limits_1")?.try_into()?,
            partners: take("partners_1")?.try_into()?,
            activity: Mapped::new(&array(take("activity_1")?)?, PEERS_MAX)?,
            ports: take("ports_1")?.try_into()?,
            statistics: take("statistics_1")?.try_into()?,
            rejected: take("rejected_1")?.try_into()?,
            answered: take("answered_1")?.try_into()?,
        };
        let requests = take("requests_1")?.try_into()?;
        let state = State::new(take)?;
        Ok(Self { programs: Programs { object, ids }, maps, state, requests })
    }
}

impl State {
    fn new(mut take: impl FnMut(&'static str) -> Result<Map>) -> Result<Self> {
        Ok(Self {
            routes: take("routes_1")?.try_into()?,
            flows: take("flows_1")?.try_into()?,
            usage: Mapped::new(&array(take("usage_1")?)?, USAGE_WORDS * FLOWS_MAX)?,
            marks: Arc::new(Marks::new(&array(take("marks_1")?)?)?),
        })
    }

    /// Opens the maps of the attached program `id`. Fails if they have another layout version.
    pub(super) fn of_program(id: u32) -> Result<Self> {
        // Programs of other processes may disappear during the scan.
        let program = loaded_programs().flatten().find(|program| program.id() == id);
        let mut ids = BTreeMap::new();
        for id in program.context("the program is gone")?.map_ids()?.unwrap_or_default() {
            ids.insert(MapInfo::from_id(id)?.name().to_vec(), id);
        }
        Self::new(|name| {
            let id = ids.get(name.as_bytes()).with_context(|| format!("there is no map {name}"))?;
            Ok(Map::from_map_data(MapData::from_id(*id)?)?)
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
