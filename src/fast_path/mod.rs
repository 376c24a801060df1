//! The kernel fast path: tc eBPF programs that forward what the switch has decided.
//!
//! ```text
//!  pod ═ veth ─► weft_pod ──── hit ────► another pod, or the underlay
//!                   │ miss                    ▲ hit
//!                   ▼                         │
//!                  TAP ◄──► switch ◄── TAP ◄─ weft_vxlan ◄─ vxlan device ◄─ weft_underlay
//! ```
//!
//! The programs contain no policy or Service logic. They read a route map that mirrors the switch's
//! tables ([`routes`]) and a map of flows that the switch has admitted ([`flows`]). Programs, maps
//! and devices outlive the daemon, whose successor copies the maps and replaces the programs.

mod abi;
mod cache_thread;
mod counters;
mod devices;
mod direct;
mod dry_run;
mod flows;
mod mapped;
mod marks;
mod programs;
mod routes;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::{Result, ensure};
use cni::link::{Difference, LinkError, Pair};
use conf::Settings;
use overlay::decap::RejectedDatagram;
use overlay::path::activity::Activity;
use overlay::underlay::Underlay;
use vswitch::counters::{PortTotals, Totals};
use vswitch::device::tap::Tap;
use vswitch::flows::FlowTable;
use vswitch::mac::Mac;
use vswitch::offload::LongFrames;
use vswitch::port::{NodeIx, PortIx, Source, Uplink};
use vswitch::tables::Tables;

use self::abi::{Config, Statistic};
use self::cache_thread::CacheThread;
use self::devices::Devices;
pub(crate) use self::devices::{Wiring, remove};
use self::direct::{DirectNodes, DirectUplink, Prober};
pub use self::dry_run::DryRun;
use self::flows::{FlowCache, View};
pub(crate) use self::programs::Loaded;
use self::programs::{Maps, Programs, State, drain};
pub(crate) use self::routes::Links;
use self::routes::Routes;
use crate::api::fast_path::FastPathStatus;
use crate::host::ipsec::IpsecPolicies;

/// The port index of the tunnel's TAP. It is above any real port's, so it has no counters.
const NO_PORT: PortIx = PortIx(u16::MAX);

/// The running fast path of a network.
#[derive(Debug)]
pub(crate) struct FastPath {
    programs: Programs,
    maps: Maps,
    devices: Devices,
    routes: Routes,
    cache: CacheThread,
    config: Config,
    /// The tunnel's TAP and the name of the underlay interface, once the tunnel is open.
    tunnel: Option<(Tap, String)>,
    ipsec: IpsecPolicies,
    links: Links,
    prober: Prober,
    direct_nodes: DirectNodes,
    direct_names: Vec<String>,
    /// Whether the last update of the route map failed.
    is_stale: bool,
    /// The sum of the devices' and programs' send failures at the last call.
    lost: u64,
}

impl FastPath {
    /// Copies the state of the programs that are attached, if any. They keep running until the
    /// tunnel and the pods are opened.
    pub(crate) fn start(
        loaded: Loaded,
        settings: &Settings,
        vtep: Mac,
        flows: &Arc<FlowTable>,
    ) -> Result<Self> {
        let Loaded { programs, maps, state, requests } = loaded;
        let mut devices = Devices::new(settings)?;
        let mut routes = Routes::new(state.routes);
        let mut cache = FlowCache::new(state.flows, state.usage, Arc::clone(flows));
        if let Some(id) = devices.create()? {
            let inherited = State::of_program(id).and_then(|previous| {
                // Routes without marks would forward the replies of Services without NAT.
                state.marks.inherit(&previous.marks);
                routes.inherit(&previous.routes, Instant::now())?;
                cache.inherit(&previous.flows, &previous.usage, Instant::now())
            });
            if let Err(error) = inherited {
                tracing::warn!(
                    "cannot copy the previous daemon's eBPF maps, so traffic pauses briefly: {error:#}"
                );
            }
        }
        ensure!(
            flows.set_observer(Arc::clone(&state.marks) as _),
            "the fast path is already running"
        );
        let config = Config {
            vni: settings.overlay.vni,
            vtep: vtep.0,
            port: settings.overlay.vxlan_port.to_be_bytes(),
            is_direct: settings.routing.direct.into(),
            is_routed: (settings.bgp.is_enabled() && settings.bgp.announce_pods).into(),
            ..Config::default()
        };
        Ok(Self {
            cache: CacheThread::start(cache, requests, state.marks, Arc::clone(flows))?,
            lost: devices.lost_packets()?,
            ipsec: IpsecPolicies::open()?,
            programs,
            maps,
            devices,
            routes,
            config,
            tunnel: None,
            links: Links::default(),
            prober: Prober::default(),
            direct_nodes: DirectNodes::new(),
            direct_names: Vec::new(),
            is_stale: false,
        })
    }

    /// Binds the tunnel's port in the kernel. Returns the source of the frames that the programs
    /// leave to the switch. The previous source must have been closed.
    pub(crate) fn open_tunnel(&mut self, underlay: &Underlay) -> Result<Box<dyn Source>> {
        self.tunnel = None;
        let tap = Tap::open(&self.devices.tap)?;
        self.config.underlay = abi::address(underlay.address);
        self.config.is_ipv6 = underlay.address.is_ipv6().into();
        // An IPv4 address can have a label, as in `eth0:1`.
        let interface = underlay.interface.split(':').next().unwrap_or_default().to_owned();
        self.configure_tunnel(&interface)?;
        let source = Box::new(tap.source(NO_PORT));
        self.tunnel = Some((tap, interface));
        Ok(source)
    }

    fn configure_tunnel(&mut self, interface: &str) -> Result<()> {
        let (vxlan, tap, underlay) = self.devices.find(interface)?;
        let is_ethernet = underlay.mac.is_some_and(|mac| Mac(mac).is_unicast());
        let underlay = is_ethernet.then_some(underlay.index);
        self.config.vxlan_index = vxlan;
        self.config.tap_index = tap;
        self.config.underlay_index = underlay.unwrap_or(0);
        self.write_config()?;
        self.devices.open_tunnel(&self.programs, vxlan, tap, underlay)
    }

    fn write_config(&mut self) -> Result<()> {
        // Packets that skip the host's IP stack would also skip its IPsec policies.
        let has_ipsec = self.ipsec.exist();
        self.config.may_bypass =
            (self.config.underlay_index != 0 && matches!(has_ipsec, Ok(false))).into();
        self.maps.config.set(0, self.config, 0)?;
        Ok(has_ipsec.map(drop)?)
    }

    /// Adds direct routing to an uplink, if it is enabled.
    pub(crate) fn uplink(&self, tunnel: Box<dyn Uplink>) -> Box<dyn Uplink> {
        let Some((tap, _)) = self.tunnel.as_ref().filter(|_| self.config.is_direct != 0) else {
            return tunnel;
        };
        let tap = Box::new(tap.sink(NO_PORT, LongFrames::NONE));
        Box::new(DirectUplink { tunnel, tap, nodes: self.direct_nodes.clone() })
    }

    /// Restores the tunnel's devices and filters. Returns what had been changed, if anything.
    pub(crate) fn repair_tunnel(&mut self) -> Result<Option<String>> {
        let Some((_, interface)) = &self.tunnel else { return Ok(None) };
        let interface = interface.clone();
        let filtered = (self.config.underlay_index != 0).then_some(interface.as_str());
        let drift = self.devices.tunnel_drift(&self.programs, filtered)?;
        // The worker that reads a deleted TAP reports it, and the tunnel is then reopened.
        if drift.is_some() && self.devices.has_link(&self.devices.tap.clone())? {
            self.configure_tunnel(&interface)?;
        }
        Ok(drift)
    }

    /// Connects a pod's existing TAP to its interface, which is created if it is missing.
    pub(crate) fn connect(&mut self, pair: &Pair, netns: &Path, ifname: &str) -> Result<Wiring> {
        let wiring = self.devices.prepare_pod(pair, netns, ifname)?;
        self.maps.partners.insert(wiring.veth, wiring.tap, 0)?;
        self.maps.partners.insert(wiring.tap, wiring.veth, 0)?;
        self.devices.open_pod(&self.programs, wiring)?;
        Ok(wiring)
    }

    /// Releases the map entries of a pod whose port is closed.
    pub(crate) fn disconnect(&mut self, wiring: Wiring) -> Result<()> {
        Ok([wiring.veth, wiring.tap]
            .iter()
            .try_for_each(|index| self.maps.partners.remove(index))?)
    }

    /// Returns the differences from the state that [`FastPath::connect`] sets up.
    pub(crate) fn check_pod(&mut self, pair: &Pair) -> Result<Vec<Difference>, LinkError> {
        self.devices.check_pod(&self.programs, pair)
    }

    /// Whether either end of a pod's veth pair was deleted.
    pub(crate) fn is_gone(&mut self, pair: &Pair) -> Result<bool, LinkError> {
        Ok(!self.devices.has_link(&pair.veth)?)
    }

    /// Applies new tables. Routes are updated on return, and flows within milliseconds.
    pub(crate) fn publish(&mut self, tables: Arc<Tables>, links: Links) -> Result<()> {
        let direct = self.prober.up();
        let updated = self.routes.update(&tables, &links, &direct, Instant::now());
        self.is_stale = updated.is_err();
        self.direct_names = self.direct_nodes.set(&tables, &direct);
        self.links = links;
        self.cache.publish(View {
            tables,
            pods: self.routes.pods(),
            absent: self.routes.absent(),
            returned: self.routes.returned(),
        })?;
        updated
    }

    /// Probes the direct paths and passes on which peers are in use. Returns whether the tables have
    /// to be published again. Call this once a second.
    pub(crate) fn tick(&mut self, tables: &Tables, activity: Option<&Activity>) -> Result<bool> {
        let peers = (0..=u16::MAX).zip(self.maps.activity.iter()).take(tables.peers().len());
        for (ix, _) in peers.filter(|(_, is_active)| is_active.swap(0, Ordering::Relaxed) != 0) {
            activity.inspect(|activity| activity.mark(NodeIx(ix)));
        }
        let before = self.prober.up();
        if let Some((tap, _)) = self.tunnel.as_ref().filter(|_| self.config.is_direct != 0) {
            let replies =
                drain(&mut self.maps.answered)?.iter().map(|it| abi::ip(it.address)).collect();
            for probe in self.prober.round(tables, &self.links.direct_peers, &replies) {
                if let Err(error) = tap.write(&probe) {
                    // It counts as unanswered, and the TAP is repaired separately.
                    tracing::debug!("cannot send a probe of the direct path: {error}");
                }
            }
        }
        if self.tunnel.is_some() {
            self.write_config()?;
        }
        Ok(self.is_stale || self.routes.is_due(Instant::now()) || self.prober.up() != before)
    }

    /// Fails if the flow map could not be updated since the last call.
    pub(crate) fn take_cache_error(&self) -> Result<()> {
        self.cache.take_error()
    }

    /// Whether cached flows are still being checked.
    pub(crate) fn is_healthy(&self) -> bool {
        self.cache.is_running()
    }

    /// Takes the senders of rejected tunnel packets. Their ports are not recorded.
    pub(crate) fn take_rejected(&mut self) -> Result<Vec<RejectedDatagram>> {
        let rejected = drain(&mut self.maps.rejected)?.into_iter().filter_map(|notice| {
            let (_, reason) =
                counters::DROPS.iter().find(|(it, _)| *it as u32 == notice.statistic)?;
            Some(RejectedDatagram {
                from: SocketAddr::new(abi::ip(notice.address), 0),
                reason: *reason,
            })
        });
        Ok(rejected.collect())
    }

    /// Returns the tunnel packets that the kernel has dropped outside the switch since the last call.
    pub(crate) fn take_kernel_drops(&mut self) -> Result<u64> {
        let lost = self.devices.lost_packets()? + self.maps.statistic(Statistic::Unsent)?.packets;
        // A recreated device starts from zero.
        Ok(lost.saturating_sub(std::mem::replace(&mut self.lost, lost)))
    }

    pub(crate) fn add_totals(&self, totals: &mut Totals) -> Result<()> {
        self.maps.add_totals(totals)
    }

    pub(crate) fn add_port_totals(&self, port: PortIx, totals: &mut PortTotals) -> Result<()> {
        self.maps.add_port_totals(port, totals)
    }

    pub(crate) fn describe(&self, status: &mut FastPathStatus) -> Result<()> {
        status.active = true;
        status.pods = self.links.veths.len();
        status.flows = self.cache.flows();
        status.direct_nodes.clone_from(&self.direct_names);
        status.packets = self.maps.statistic(Statistic::Forwarded)?.packets;
        status.direct_packets = self.maps.statistic(Statistic::SentDirect)?.packets;
        Ok(())
    }
}
