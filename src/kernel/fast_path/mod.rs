//! The kernel fast path: tc eBPF programs that forward what the switch has decided.
//!
//! ```text
//!  pod ═ veth ─► weft_pod ──── hit ────► another pod, or the underlay
//!                   │ miss                    ▲ hit
//!                   ▼                         │
//!                  TAP ◄──► switch ◄── TAP ◄─ weft_vxlan ◄─ vxlan device ◄─ weft_underlay
//! ```
//!
//! `weft_host` does for the host's interface what `weft_pod` does for a pod.
//!
//! The programs evaluate no policy and no Service. They read the switch's [`routes`], [`frontends`] and
//! [`verdicts`], and open [`connections`] from them, which the switch then adopts. Programs, maps and
//! devices outlive the daemon, whose successor takes over the maps and replaces the programs.

mod abi;
mod affinity;
mod bypass;
mod cache;
mod cache_thread;
mod capacities;
mod connections;
mod counters;
mod devices;
mod direct;
mod dry_run;
mod features;
mod flows;
mod frontends;
mod host_settings;
mod mapped;
mod marks;
mod observer;
mod overflow;
mod path_monitor;
mod pools;
mod predecessor;
mod probes;
mod programs;
mod route_mtus;
mod routes;
mod shared;
mod source_ranges;
mod steering;
mod tcx;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::fast_path::FastPathStatus;
use cni::link::{Difference, LinkError, Pair};
use conf::{Bypass, EncryptionMode, NodeConfig};
use overlay::decap::RejectedDatagram;
use overlay::path::activity::Activity;
use overlay::underlay::Underlay;
use plan::outputs::kernel::{KernelRoutes, PacketForms, observation};
use vswitch::counters::{PortTotals, Totals};
use vswitch::device::tap::Tap;
use vswitch::flows::{FlowTable, Tuple};
use vswitch::mac::Mac;
use vswitch::offload::LongFrames;
use vswitch::pipeline::cache::{Checker, zones};
use vswitch::port::{NodeIx, PortIx, Source, Uplink};
use vswitch::tables::{Peer, Tables};

use self::abi::{Config, Finding, Limits, Statistic};
use self::bypass::{BypassCheck, UnderlayDevice};
use self::cache::Update;
use self::cache_thread::CacheThread;
use self::capacities::Capacities;
use self::devices::{Attachment, Devices};
pub use self::devices::{Wiring, remove};
use self::direct::{DirectNodes, DirectUplink};
pub use self::dry_run::DryRun;
use self::path_monitor::{PathMonitor, Round};
use self::predecessor::Predecessor;
use self::probes::Findings;
pub use self::programs::Loaded;
use self::programs::{Hook, Maps, Programs, drain};
use self::routes::Routes;
use self::shared::{Answers, Shared};
use self::steering::Steering;

/// The port index of the tunnel's TAP. It is above any real port's, so it has no counters.
const NO_PORT: PortIx = PortIx(u16::MAX);

/// Interval between searches for tcx programs on Weft's devices.
const TCX_INTERVAL: Duration = Duration::from_secs(3);

/// How long the programs and other nodes stand in for a daemon that has its pods back, if no other node
/// is awaited.
const WARM_UP: Duration = Duration::from_secs(2);

/// The running fast path of a network.
#[derive(Debug)]
pub struct FastPath {
    programs: Programs,
    maps: Maps,
    devices: Devices,
    routes: Routes,
    steering: Steering,
    cache: CacheThread,
    shared: Arc<Shared>,
    /// The generation of the Services that were last published.
    services: u64,
    /// The host's interface, once it has the program.
    host_index: Option<u32>,
    requires_encryption: bool,
    /// Whether the maps are those of a previous daemon.
    has_predecessor: bool,
    /// Whether startup is complete, and the programs still stand in for the daemon.
    is_warming_up: bool,
    is_stopping: bool,
    inherited_flows: Vec<Tuple>,
    config: Config,
    limits: Limits,
    /// The tunnel's TAP and the underlay interface, once the tunnel is open.
    tunnel: Option<(Tap, UnderlayDevice)>,
    bypass: BypassCheck,
    /// Why packets between nodes take the host's IP stack.
    obstacle: Option<String>,
    next_tcx_search: Instant,
    links: KernelRoutes,
    monitor: PathMonitor,
    /// What the route map was last built from.
    forms: PacketForms,
    checksum_names: Vec<String>,
    userspace_names: Vec<String>,
    direct_nodes: DirectNodes,
    direct_names: Vec<String>,
    /// Whether the last update of the route map failed, or its view is outdated.
    is_stale: bool,
    /// The sum of the devices' and programs' send failures at the last call.
    lost: u64,
}

/// Loads the programs for a network without attaching them.
pub fn load(settings: &NodeConfig) -> Result<Loaded> {
    Loaded::new(
        settings.switch.ports_max,
        settings.flow_log.enabled,
        Capacities::new(settings.fast_path.entries_max),
        Devices::new(settings)?.predecessor()?,
    )
}

impl FastPath {
    /// Takes over the state of the programs that are attached, if any. They keep running until the
    /// tunnel and the pods are opened.
    pub fn start(
        loaded: Loaded,
        settings: &NodeConfig,
        vtep: Mac,
        flows: &Arc<FlowTable>,
    ) -> Result<Self> {
        let Loaded {
            programs,
            mut maps,
            mut routes,
            cache,
            observer,
            meter,
            openers,
            steering,
            shares_maps,
        } = loaded;
        flows.start_openers(
            openers,
            Duration::from_nanos(abi::clock_after(Duration::ZERO)),
            Instant::now(),
        );
        if let Some(meter) = meter {
            flows.start_meter(|| meter);
        }
        let (mut devices, mut inherited_flows) = (Devices::new(settings)?, Vec::new());
        let is_encrypted = settings.encryption.mode.ignores_addresses();
        let requires_encryption = settings.encryption.mode == EncryptionMode::Require;
        let previous = maps.host.get(&0, 0)?;
        let is_stricter = (is_encrypted && previous.is_encrypted == 0)
            || (requires_encryption && previous.requires_encryption == 0);
        if is_stricter {
            // The previous daemon's routes may lack the addresses that must now be encrypted.
            maps.set_host(abi::Host::default())?;
        }
        let predecessor = devices.create()?;
        if shares_maps {
            cache.shared.begin_handover();
            routes.inherit(None, Instant::now())?;
            // After a longer absence, an external address may have become a node's.
            if is_encrypted && !is_stricter && (!requires_encryption || cache.shared.is_alive()) {
                routes.table.keep_reserved();
            }
            observer.connections.inherit(flows, Instant::now());
        } else if let Some(id) = predecessor {
            let inherited = Predecessor::open(id).and_then(|previous| {
                // Routes without marks would forward the replies of Services without NAT. The previous
                // marks do not suffice, because the connections in the kernel have none.
                observer.marks.set_all();
                routes.inherit(Some(&previous.routes()?), Instant::now())?;
                inherited_flows = previous.flows()?;
                Ok(())
            });
            if let Err(error) = inherited {
                tracing::warn!(
                    "cannot copy the previous daemon's eBPF maps, so traffic pauses briefly: {error:#}"
                );
            }
        } else {
            devices.try_out(&programs)?;
        }
        if is_encrypted {
            devices.close_tunnel(&programs)?;
        }
        let bypass = BypassCheck::new(settings.fast_path.bypass)?;
        ensure!(flows.set_observer(Arc::clone(&observer) as _), "the fast path is already running");
        let config = Config {
            vni: settings.overlay.vni,
            vtep: vtep.0,
            port: settings.overlay.vxlan_port.to_be_bytes(),
            is_direct: settings.routing.direct.into(),
            is_routed: (settings.bgp.is_enabled() && settings.bgp.announce_pods).into(),
            ..Config::default()
        };
        Ok(Self {
            shared: Arc::clone(&cache.shared),
            services: 0,
            host_index: None,
            requires_encryption,
            has_predecessor: shares_maps,
            is_warming_up: false,
            is_stopping: false,
            inherited_flows,
            cache: CacheThread::start(cache, observer, Arc::clone(flows))?,
            lost: devices.lost_packets()?,
            bypass,
            programs,
            maps,
            devices,
            routes,
            steering,
            config,
            tunnel: None,
            links: KernelRoutes::default(),
            limits: Limits::default(),
            obstacle: None,
            next_tcx_search: Instant::now(),
            monitor: PathMonitor::new(settings.routing.direct),
            forms: PacketForms { is_encrypted, ..PacketForms::default() },
            checksum_names: Vec::new(),
            userspace_names: Vec::new(),
            direct_nodes: DirectNodes::new(),
            direct_names: Vec::new(),
            is_stale: false,
        })
    }

    /// Binds the tunnel's port in the kernel. Returns the source of the frames that the programs
    /// leave to the switch. The previous source must have been closed. If the tunnel `is_bound`, its
    /// packets leave only through the underlay interface.
    pub fn open_tunnel(&mut self, underlay: &Underlay, is_bound: bool) -> Result<Box<dyn Source>> {
        self.tunnel = None;
        let tap = Tap::open(&self.devices.tap)?;
        self.config.underlay = abi::address(underlay.address);
        self.config.is_ipv6 = underlay.address.is_ipv6().into();
        // An IPv4 address can have a label, as in `eth0:1`.
        let name = underlay.interface.split(':').next().unwrap_or_default().to_owned();
        let device =
            UnderlayDevice { name, is_ipv4: underlay.address.is_ipv4(), is_bound, fault: None };
        let device = self.configure_tunnel(device)?;
        let source = Box::new(tap.source(NO_PORT));
        self.tunnel = Some((tap, device));
        Ok(source)
    }

    /// Sets the sockets that receive the datagrams of encrypted tunnels.
    pub fn set_tunnel_sockets(&mut self, sockets: &[BorrowedFd<'_>]) -> Result<()> {
        self.steering.set_sockets(sockets)
    }

    /// Passes what `peers` send to the tunnel's port at `underlay` to those sockets, instead of the vxlan device.
    pub fn steer(&mut self, underlay: IpAddr, peers: impl Iterator<Item = IpAddr>) -> Result<()> {
        let local = SocketAddr::new(underlay, u16::from_be_bytes(self.config.port));
        self.steering.set_peers(local, peers)
    }

    fn configure_tunnel(&mut self, mut device: UnderlayDevice) -> Result<UnderlayDevice> {
        let (vxlan, tap, link) = self.devices.find(&device.name)?;
        let is_ethernet = link.mac.is_some_and(|mac| Mac(mac).is_unicast());
        self.config.vxlan_index = vxlan;
        self.config.tap_index = tap;
        self.config.underlay_index = link.index;
        self.limits.bound_index = if device.is_bound { link.index } else { 0 };
        device.fault = (!is_ethernet).then(|| format!("{} is not an Ethernet device", link.name));
        self.decide_bypass(&device)?;
        self.devices.open_tunnel(&self.programs, vxlan, tap)?;
        let is_used = is_ethernet && !device.is_bound && self.bypass.setting != Bypass::Never;
        // Without the program, the host drops direct packets, and its firewall sees the others.
        let attachment = match (self.bypass.setting, self.config.is_direct) {
            (Bypass::Always, _) => Attachment::First,
            (_, 0) => Attachment::WhileRunning,
            (_, _) => Attachment::Lasting,
        };
        let opened =
            self.devices.open_underlay(&mut self.programs, is_used.then_some(&link), attachment);
        if let Err(error) = opened {
            device.fault = Some(format!("{error:#}"));
            self.decide_bypass(&device)?;
        }
        Ok(device)
    }

    /// Checks the host's configuration, and writes the programs' settings.
    fn decide_bypass(&mut self, device: &UnderlayDevice) -> Result<()> {
        let now = Instant::now();
        let obstacle = self.bypass.obstacle(device, &mut self.devices, now);
        match (&obstacle, &self.obstacle) {
            (Some(why), None) => tracing::info!("tunnel packets take the host's stack: {why}"),
            (None, Some(_)) => tracing::info!("tunnel packets bypass the host's stack"),
            (Some(_), Some(_)) | (None, None) => {}
        }
        self.obstacle = obstacle;
        self.config.may_bypass = self.obstacle.is_none().into();
        self.bypass.set_deadlines(&mut self.limits, self.obstacle.is_none());
        self.maps.limits.set(0, self.limits, 0)?;
        Ok(self.maps.config.set(0, self.config, 0)?)
    }

    /// Adds direct routing to an uplink, if it is enabled.
    pub fn uplink(&self, tunnel: Box<dyn Uplink>) -> Box<dyn Uplink> {
        let Some((tap, _)) = self.tunnel.as_ref().filter(|_| self.config.is_direct != 0) else {
            return tunnel;
        };
        let tap = Box::new(tap.sink(NO_PORT, LongFrames::NONE));
        Box::new(DirectUplink { tunnel, tap, nodes: self.direct_nodes.clone() })
    }

    /// Restores the tunnel's devices and filters. Returns what had been changed, if anything.
    pub fn repair_tunnel(&mut self) -> Result<Option<String>> {
        let Some(device) = self.tunnel.as_ref().map(|(_, device)| device.clone()) else {
            return Ok(None);
        };
        let has_program =
            device.fault.is_none() && !device.is_bound && self.bypass.setting != Bypass::Never;
        let drift =
            self.devices.tunnel_drift(&self.programs, has_program.then_some(&device.name))?;
        // The worker that reads a deleted TAP reports it, and the tunnel is then reopened.
        if drift.is_some() && self.devices.has_link(&self.devices.tap.clone())? {
            let device = self.configure_tunnel(device)?;
            self.tunnel = self.tunnel.take().map(|(tap, _)| (tap, device));
        }
        Ok(drift)
    }

    /// Keeps the programs in front of those of other software on Weft's devices.
    pub fn stay_first(&mut self, have_filters_changed: bool) -> Result<()> {
        let now = Instant::now();
        if !have_filters_changed && now < self.next_tcx_search {
            return Ok(());
        }
        self.next_tcx_search = now + TCX_INTERVAL;
        self.devices.stay_first(&mut self.programs, have_filters_changed)
    }

    /// Connects a pod's existing TAP to its interface, which is created if it is missing.
    pub fn connect(&mut self, pair: &Pair, netns: &Path, ifname: &str) -> Result<Wiring> {
        let wiring = self.devices.prepare_pod(pair, netns, ifname)?;
        self.maps.partners.insert(wiring.veth, wiring.tap, 0)?;
        self.maps.partners.insert(wiring.tap, wiring.veth, 0)?;
        self.devices.open_pod(&self.programs, pair, wiring)?;
        Ok(wiring)
    }

    /// Releases the map entries of a pod whose port is closed.
    pub fn disconnect(&mut self, wiring: Wiring) -> Result<()> {
        self.devices.close_pod(wiring);
        Ok([wiring.veth, wiring.tap]
            .iter()
            .try_for_each(|index| self.maps.partners.remove(index))?)
    }

    /// Returns the differences from the state that [`FastPath::connect`] sets up.
    pub fn check_pod(&mut self, pair: &Pair) -> Result<Vec<Difference>, LinkError> {
        self.devices.check_pod(&self.programs, pair)
    }

    /// Whether either end of a pod's veth pair was deleted.
    pub fn is_gone(&mut self, pair: &Pair) -> Result<bool, LinkError> {
        Ok(!self.devices.has_link(&pair.veth)?)
    }

    /// Applies new tables. They hold for new connections on return, and for others within milliseconds.
    pub fn publish(&mut self, tables: Arc<Tables>, links: KernelRoutes) -> Result<()> {
        let services = tables.services().generation();
        let has_changed = std::mem::replace(&mut self.services, services) != services;
        // Just after a restart, the kernel knows more endpoints and clients than the switch.
        let frontends =
            self.shared.wanted(Answers::Frontends, has_changed && !tables.is_incomplete());
        let is_behind = self.is_behind(&tables);
        // If the daemon exited before it had confirmed them, no verdict would hold until its heartbeat expires.
        let verdicts = self.shared.wanted(Answers::Verdicts, !is_behind && !self.is_stopping);
        self.links = links;
        self.forms = self.current_forms(&tables);
        let updated = self.routes.update(&tables, &self.links, &self.forms, Instant::now());
        self.is_stale = updated.is_err();
        self.direct_names = self.direct_nodes.set(&tables, &self.forms.direct);
        let names = |of: &BTreeSet<Mac>| {
            let peers = tables.peers().iter().filter(|peer| of.contains(&peer.vtep_mac));
            peers.map(|peer| peer.name.clone()).collect()
        };
        self.checksum_names = names(&(&self.forms.need_checksum - &self.forms.need_socket));
        self.userspace_names = names(&(&self.forms.need_socket - &self.forms.encrypted));
        if self.config.is_direct != 0 {
            self.bypass.set_direct_subnets(&self.links.subnets);
        }
        let opened =
            if self.host_index.is_none() { self.open_host(&tables).map(drop) } else { Ok(()) };
        // A missing route would leave its addresses to the default route.
        let is_usable = updated.is_ok() && zones::trusts_host(&tables);
        let interface = self.host_index.filter(|_| is_usable);
        let described = self.describe_host(&tables, interface);
        self.is_stale |= opened.is_err() || described.is_err();
        let view = self.routes.table.view(tables, interface.is_some(), &self.forms);
        self.cache.publish(Update { view, frontends, verdicts })?;
        updated.and(opened).and(described)
    }

    fn describe_host(&mut self, tables: &Tables, interface: Option<u32>) -> Result<()> {
        let KernelRoutes { fast_peers, blocked_peers, .. } = &self.links;
        let answers = |peer: &&Peer| {
            fast_peers.contains(&peer.vtep_mac) && !blocked_peers.contains(&peer.vtep_mac)
        };
        let dns_peers =
            tables.peers().iter().filter(answers).map(|peer| peer.underlay.ip()).collect();
        let mut host = host_settings::of(tables, interface, dns_peers);
        host.route.port = observation(&self.links, PortIx::HOST);
        host.is_encrypted = self.forms.is_encrypted.into();
        host.requires_encryption = self.requires_encryption.into();
        if tables.is_incomplete() && fast_peers.is_empty() {
            host.dns_peers = self.maps.host.get(&0, 0)?.dns_peers;
        }
        self.maps.set_host(host)
    }

    /// Lets the programs select all endpoints, and send the pods' DNS queries over UDP to other nodes.
    /// They also get the flows that only the switch has.
    pub fn wind_down(&mut self, tables: &Tables, flows: &FlowTable) -> Result<()> {
        self.is_stopping = true;
        self.shared.begin_handover();
        // Until the last verdicts are applied, the programs leave new connections to the switch.
        let flushed = self.cache.flush();
        flows::install_all(
            self.programs.get(Hook::Install)?,
            &Checker { tables, flows, now: Instant::now() },
        )?;
        // A new connection that collides with a mark goes to the switch, which will be away.
        self.cache.remove_stale_marks(flows);
        flushed
    }

    /// Returns that work to the daemon once it has had time to learn its peers.
    pub fn finish_startup(&mut self, tables: &Tables) {
        self.is_warming_up = self.has_predecessor;
        self.end_warm_up(tables, WARM_UP);
    }

    fn end_warm_up(&mut self, tables: &Tables, delay: Duration) {
        if self.is_warming_up && !self.is_stopping && !self.is_behind(tables) {
            self.is_warming_up = false;
            self.shared.end_handover(delay);
        }
    }

    /// Whether the programs know nodes whose pods the switch may lack.
    fn is_behind(&self, tables: &Tables) -> bool {
        tables.is_incomplete() && self.routes.table.awaits_nodes()
    }

    /// Sets up or repairs the host's interface. Returns whether the tables have to be published again.
    pub fn open_host(&mut self, tables: &Tables) -> Result<bool> {
        // Without the port, an interface of that name may be another program's.
        let index = match tables.port(PortIx::HOST) {
            Some(_) => self.devices.open_host(&self.programs)?,
            None => None,
        };
        Ok(std::mem::replace(&mut self.host_index, index) != index)
    }

    /// Caches the flows that a daemon with other maps had cached. Call this once the switch has them.
    pub fn resume_flows(&self, flows: &FlowTable) -> Result<()> {
        let (installer, now) = (self.programs.get(Hook::Install)?, Instant::now());
        let mut connections =
            self.inherited_flows.iter().filter_map(|tuple| flows.connection(tuple, now));
        connections.try_for_each(|connection| flows::install(installer, &connection, 0))
    }

    /// Checks the host, probes the paths and passes on which peers are in use. Returns whether the
    /// tables have to be published again. Call this once a second.
    pub fn tick(&mut self, tables: &Tables, activity: Option<&Activity>) -> Result<bool> {
        self.end_warm_up(tables, Duration::ZERO);
        self.is_stale |= self.routes.table.settle(Instant::now());
        let mut active = BTreeSet::new();
        for ((ix, is_active), peer) in
            (0..=u16::MAX).zip(self.maps.activity.iter()).zip(tables.peers())
        {
            if is_active.swap(0, Ordering::Relaxed) != 0 {
                activity.inspect(|activity| activity.mark(NodeIx(ix)));
                active.insert(peer.vtep_mac);
            }
        }
        if let Some(device) = self.tunnel.as_ref().map(|(_, device)| device.clone()) {
            self.decide_bypass(&device)?;
            self.probe(tables, &active)?;
        }
        Ok(self.is_stale
            || self.routes.table.is_due(Instant::now())
            || self.current_forms(tables) != self.forms)
    }

    fn probe(&mut self, tables: &Tables, active: &BTreeSet<Mac>) -> Result<()> {
        let findings: Findings =
            drain(&mut self.maps.answered)?.iter().filter_map(Finding::of).collect();
        let Some((tap, _)) = &self.tunnel else { return Ok(()) };
        let watched = self.routes.table.probe_targets(&self.links);
        let round = Round {
            tables,
            links: &self.links,
            findings: &findings,
            active,
            watched: &watched,
            may_bypass: self.obstacle.is_none(),
        };
        for probe in self.monitor.round(round, Instant::now()) {
            if let Err(error) = tap.write(&probe) {
                // It counts as unanswered, and the TAP is repaired separately.
                tracing::debug!("cannot send a probe: {error}");
            }
        }
        Ok(())
    }

    /// Returns those of [`KernelRoutes::watched_nodes`] whose programs answer, with their path MTUs.
    pub fn answering_nodes(&self) -> BTreeMap<Mac, u16> {
        self.monitor.answering_nodes()
    }

    fn current_forms(&self, tables: &Tables) -> PacketForms {
        PacketForms {
            is_encrypted: self.forms.is_encrypted,
            encrypted: self.links.encrypted_peers.clone(),
            is_bound: self.limits.bound_index != 0,
            ..self.monitor.forms(tables, self.bypass.needs_socket, Instant::now())
        }
    }

    /// Describes why direct routing is enabled and not in use.
    pub fn direct_problem(&self, tables: &Tables) -> Option<String> {
        self.monitor.direct_problem(tables, &self.forms, self.obstacle.as_deref())
    }

    /// Fails if the flow map could not be updated since the last call.
    pub fn take_cache_error(&self) -> Result<()> {
        self.cache.take_error()
    }

    /// Whether cached flows are still being checked.
    pub fn is_healthy(&self) -> bool {
        self.cache.is_running()
    }

    /// Takes the senders of rejected tunnel packets. Their ports are not recorded.
    pub fn take_rejected(&mut self) -> Result<Vec<RejectedDatagram>> {
        let rejected = drain(&mut self.maps.rejected)?.into_iter().filter_map(|notice| {
            let (_, reason) = counters::DROPS
                .iter()
                .find(|(statistic, _)| *statistic as u32 == notice.statistic)?;
            Some(RejectedDatagram {
                from: SocketAddr::new(abi::ip(notice.address), 0),
                reason: *reason,
            })
        });
        Ok(rejected.collect())
    }

    /// Returns the tunnel packets that the kernel has dropped outside the switch since the last call.
    pub fn take_kernel_drops(&mut self) -> Result<u64> {
        let lost = self.devices.lost_packets()? + self.maps.statistic(Statistic::Unsent)?.packets;
        // A recreated device starts from zero.
        Ok(lost.saturating_sub(std::mem::replace(&mut self.lost, lost)))
    }

    /// Adds the kernel's counters to those of the switch.
    pub fn add_totals(&self, totals: &mut Totals) -> Result<()> {
        self.maps.add_totals(totals)
    }

    /// Adds the kernel's counters of one port to those of the switch.
    pub fn add_port_totals(&self, port: PortIx, totals: &mut PortTotals) -> Result<()> {
        self.maps.add_port_totals(port, totals)
    }

    /// Fills in the parts of `status` that only an active fast path has.
    pub fn describe(&self, status: &mut FastPathStatus) -> Result<()> {
        status.active = true;
        status.pods =
            self.links.veths.keys().filter(|port| !self.links.observed.contains(port)).count();
        status.flows = self.cache.flows();
        status.has_underlay_filter = self.devices.has_underlay_filter;
        status.bypass = self.config.may_bypass != 0;
        status.bypass_obstacle.clone_from(&self.obstacle);
        status.checksum_nodes.clone_from(&self.checksum_names);
        status.userspace_nodes.clone_from(&self.userspace_names);
        status.direct_nodes.clone_from(&self.direct_names);
        status.packets = self.maps.statistic(Statistic::Forwarded)?.packets;
        status.direct_packets = self.maps.statistic(Statistic::SentDirect)?.packets;
        Ok(())
    }
}
