//! A process that replaces the lab's bridge and applies [`Impairments`]. It needs no netem.
//!
//! The first fault starts it. It reads its settings from a file and acknowledges each version.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use cni::link::Netlink;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::setpriority_process;
use serde::{Deserialize, Serialize};
use vswitch::device::veth::{PacketBuffers, Veth};
use vswitch::mac::Mac;
use vswitch::runtime::slice::URGENT_NICE;

use super::cluster::{BRIDGE, Lab, NODE_LINK};
use super::daemon;
use super::impairments::{Impairments, Links};
use super::names::UNDERLAY;
use super::netlink::{self, End};
use super::process::ProcessId;
use super::traffic::{Ports, Traffic};
use super::wait::{Interrupt, Wait};

const SETTINGS: &str = "emulator.json";
const ACKNOWLEDGED: &str = "emulator.version";
const LOG: &str = "emulator.log";
/// The ends of the veth pair between the emulator and the router's bridge.
const ROUTER_PORT: &str = "emulator0";
const BRIDGE_PORT: &str = "emulator1";
/// The port number of the router. Nodes start at 1.
const ROUTER: u8 = 0;
const RELOAD_INTERVAL: Duration = Duration::from_millis(20);
const START_TIMEOUT: Duration = Duration::from_secs(10);
const BATCH_MAX: usize = 64;
const PODS_MAX: usize = 250;
const MACS_MAX: usize = 4096;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Settings {
    version: u64,
    process: Option<ProcessId>,
    nodes: BTreeMap<u8, String>,
    impairments: Impairments,
    /// The pods that faults have named. Their position is their number.
    #[serde(default)]
    pods: Vec<Pod>,
    #[serde(default)]
    ports: Ports,
}

#[derive(Debug, Serialize, Deserialize)]
struct Pod {
    name: String,
    node: u8,
    addresses: Vec<IpAddr>,
}

impl Settings {
    fn read(dir: &Path) -> Result<Self> {
        match fs::read(dir.join(SETTINGS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }
}

/// Returns the faults of the lab in `dir`.
///
/// # Errors
/// Fails if they cannot be read.
pub fn impairments(dir: &Path) -> Result<Impairments> {
    Ok(Settings::read(dir)?.impairments)
}

impl Lab {
    /// Changes the faults between nodes or pods, and waits until they apply.
    ///
    /// # Errors
    /// Fails if a fault names an unknown node or pod, or the emulator does not start.
    pub fn impair(&mut self, change: impl FnOnce(&mut Impairments)) -> Result<()> {
        let mut settings = Settings::read(self.dir())?;
        let config = || daemon::check_extra(&self.state().config).map_err(anyhow::Error::msg);
        let ports = self.underlay_ports()?;
        change(&mut settings.impairments);
        let Impairments { rules, groups } = &settings.impairments;
        let named = rules
            .iter()
            .flat_map(|rule| [&rule.from, &rule.to])
            .flatten()
            .chain(groups.iter().flatten());
        for name in named.filter(|name| !settings.nodes.values().any(|known| known == *name)) {
            if settings.pods.iter().any(|known| known.name == *name) {
                continue;
            }
            let Ok((node, pod)) = self.state().pod(name) else {
                if !ports.iter().any(|(_, port)| port == name) {
                    self.state().node(name)?;
                    bail!("{name} is behind a router: name its site instead");
                }
                continue;
            };
            ensure!(
                !config()?.encryption.mode.ignores_addresses(),
                "encryption hides the pods' addresses: impair the link between their nodes"
            );
            ensure!(settings.pods.len() < PODS_MAX, "faults can name at most {PODS_MAX} pods");
            settings.pods.push(Pod {
                name: name.clone(),
                node: node.number,
                addresses: pod.addresses.clone(),
            });
        }
        if settings.process.is_none() && settings.impairments == Impairments::default() {
            return Ok(());
        }
        let overlay = config()?.overlay;
        settings.ports = Ports { vxlan: overlay.vxlan_port, gossip: overlay.gossip_port };
        let underlay = self.namespace(UNDERLAY)?;
        let mut links = Netlink::open_in(underlay.path())?;
        if links.find_link(ROUTER_PORT)?.is_none() {
            let [near, far] =
                [ROUTER_PORT, BRIDGE_PORT].map(|name| End { namespace: &underlay, name });
            netlink::add_veth(&near, &far, self.state().config.underlay_mtu)?;
            // The router would otherwise get a new MAC address when its ports change.
            let bridge = links.link(BRIDGE)?;
            links.set_mac(bridge.index, bridge.mac.context("the bridge has no MAC address")?)?;
        }
        for (number, name) in &ports {
            // A packet socket cannot describe the GSO frames of a kernel tunnel.
            let mut inside = Netlink::open_in(self.namespace(name)?.path())?;
            let index = inside.link(NODE_LINK)?.index;
            inside.set_gso_max(index, 65_536, 1)?;
            settings.nodes.insert(*number, name.clone());
        }
        if !settings.process.is_some_and(ProcessId::is_alive) {
            settings.process = Some(self.start_emulator()?);
        }
        self.apply_settings(settings)?;
        netlink::join_bridge(&underlay, BRIDGE_PORT, BRIDGE)?;
        for (_, name) in &ports {
            let index = links.link(name)?.index;
            links.set_master(index, None)?;
        }
        Ok(())
    }

    /// Removes the faults that name a pod, so that they do not affect a later one with its address.
    pub(super) fn clear_faults_of(&self, pod: &str) -> Result<()> {
        let mut settings = Settings::read(self.dir())?;
        let Some(known) = settings.pods.iter_mut().find(|known| known.name == pod) else {
            return Ok(());
        };
        // Frames in flight refer to the entry by its position.
        *known = Pod { name: String::new(), node: known.node, addresses: Vec::new() };
        let rules = &mut settings.impairments.rules;
        rules.retain(|rule| ![rule.from.as_deref(), rule.to.as_deref()].contains(&Some(pod)));
        self.apply_settings(settings)
    }

    fn start_emulator(&mut self) -> Result<ProcessId> {
        let mut command = Command::new(self.dir().join("bin/weft"));
        command.args(["lab", "emulate"]).arg(self.dir()).process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(self.dir().join(LOG))?);
        self.namespace(UNDERLAY)?.start_inside(&mut command, !self.state().config.keep)?;
        let child = command.spawn().context("cannot start the link emulator")?;
        let process = ProcessId::of(child.id())?;
        self.children.insert(UNDERLAY.to_owned(), child);
        Ok(process)
    }

    fn apply_settings(&self, mut settings: Settings) -> Result<()> {
        settings.version += 1;
        overlay::state_file::write_volatile(
            &self.dir().join(SETTINGS),
            &serde_json::to_vec(&settings)?,
        )?;
        Interrupt::default().wait_for(START_TIMEOUT, || {
            if !settings.process.is_some_and(ProcessId::is_alive) {
                bail!("the link emulator has exited:\n{}", daemon::log_tail(&self.dir().join(LOG)));
            }
            let acknowledged = fs::read_to_string(self.dir().join(ACKNOWLEDGED));
            Ok(match acknowledged.is_ok_and(|text| text == settings.version.to_string()) {
                true => Wait::Done(()),
                false => Wait::NotYet("the link emulator has not applied its settings".to_owned()),
            })
        })
    }

    /// Fails if the emulator has replaced the bridge.
    pub(super) fn require_bridge(&self) -> Result<()> {
        ensure!(
            Settings::read(self.dir())?.process.is_none(),
            "the lab is impaired: use `Lab::impair` to partition it"
        );
        Ok(())
    }
}

/// Runs the emulator of the lab in `dir` until it is killed. Call this in the underlay's namespace.
pub fn emulate(dir: &Path) -> Result<()> {
    // The daemons' workers have this priority. A wire that waits for the CPU delays frames by seconds.
    if let Err(error) = setpriority_process(None, URGENT_NICE) {
        eprintln!("the emulator keeps its normal priority: {error}");
    }

    let mut ports = BTreeMap::from([(ROUTER, Veth::open(ROUTER_PORT)?)]);
    let (mut links, mut macs, mut buffers) =
        (Links::default(), HashMap::new(), PacketBuffers::default());
    let (mut pod_links, mut pod_at) = (Links::default(), HashMap::new());
    let (mut settings, mut reload_at) = (Settings::default(), Instant::now());
    loop {
        if Instant::now() >= reload_at {
            if std::mem::replace(&mut settings, Settings::read(dir)?).version != settings.version {
                for (number, name) in &settings.nodes {
                    if !ports.contains_key(number) && Netlink::open()?.find_link(name)?.is_some() {
                        ports.insert(*number, Veth::open(name)?);
                    }
                }
                links.configure(&settings.impairments, &settings.nodes);
                let pods = || (0..).zip(&settings.pods);
                let names = pods().map(|(number, pod)| (number, pod.name.clone())).collect();
                pod_links.configure(&settings.impairments.of_pairs(), &names);
                pod_at = pods()
                    .flat_map(|(number, pod)| {
                        pod.addresses.iter().map(move |address| (*address, number))
                    })
                    .collect();
                fs::write(dir.join(ACKNOWLEDGED), settings.version.to_string())?;
            }
            reload_at = Instant::now() + RELOAD_INTERVAL;
        }
        // As on a wire, a link that is down or has a smaller MTU loses the frame.
        let send = |to: u8, frame: &[u8]| drop(ports.get(&to).map(|port| port.write(frame)));
        // The faults between two pods come on top of those between their nodes.
        let of_pods = pod_links.release(Instant::now(), |(from, to), frame| {
            let [from, to] = [from, to].map(|pod| settings.pods[usize::from(pod)].node);
            if !links.hold((from, to), frame, Traffic::Other, Instant::now()) {
                send(to, frame);
            }
        });
        let of_nodes = links.release(Instant::now(), |(_, to), frame| send(to, frame));
        let wake = of_pods.into_iter().chain(of_nodes).fold(reload_at, Instant::min);
        let mut fds = Vec::from_iter(ports.values().map(|port| PollFd::new(port, PollFlags::IN)));
        match poll(
            &mut fds,
            Some(&Timespec::try_from(wake.saturating_duration_since(Instant::now()))?),
        ) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for ((from, port), _) in ports.iter().zip(&fds).filter(|(_, fd)| !fd.revents().is_empty()) {
            let mut forward = |frame: Result<&[u8], _>| {
                let Ok(frame) = frame else { return };
                if macs.len() < MACS_MAX {
                    macs.extend(Mac::from_slice(&frame[6..]).map(|source| (source, *from)));
                }
                let traffic = settings.ports.classify(frame);
                if let Traffic::Packet(source, destination) = traffic
                    && let (Some(from), Some(to)) = (pod_at.get(&source), pod_at.get(&destination))
                    && pod_links.hold((*from, *to), frame, traffic, Instant::now())
                {
                    return;
                }
                let known = Mac::from_slice(frame).and_then(|mac| macs.get(&mac));
                for to in
                    ports.keys().filter(|to| *to != from && known.is_none_or(|known| known == *to))
                {
                    if !links.hold((*from, *to), frame, traffic, Instant::now()) {
                        send(*to, frame);
                    }
                }
            };
            // The port of a removed node stays silent.
            _ = (0..BATCH_MAX)
                .all(|_| port.read_packets(&mut buffers, &mut forward).unwrap_or(false));
        }
    }
}
