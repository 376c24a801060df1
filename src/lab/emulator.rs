//! A process that replaces the lab's bridge and applies [`Impairments`]. It needs no netem.
//!
//! The first fault starts it. It reads its settings from a file and acknowledges each version.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use cni::link::Netlink;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use vswitch::device::veth::{PacketBuffers, Veth};
use vswitch::mac::Mac;

use super::cluster::{BRIDGE, Lab, NODE_LINK, UNDERLAY};
use super::daemon;
use super::impairments::{Impairments, Links};
use super::netlink::{self, End};
use super::process::ProcessId;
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
const MACS_MAX: usize = 4096;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Settings {
    version: u64,
    process: Option<ProcessId>,
    nodes: BTreeMap<u8, String>,
    impairments: Impairments,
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
    /// Changes the faults between the nodes, and waits until they apply.
    ///
    /// # Errors
    /// Fails if a fault names an unknown node, or the emulator does not start.
    pub fn impair(&mut self, change: impl FnOnce(&mut Impairments)) -> Result<()> {
        let mut settings = Settings::read(self.dir())?;
        change(&mut settings.impairments);
        let Impairments { rules, groups } = &settings.impairments;
        let named = rules
            .iter()
            .flat_map(|rule| [&rule.from, &rule.to])
            .flatten()
            .chain(groups.iter().flatten());
        for name in named.filter(|name| !settings.nodes.values().any(|known| known == *name)) {
            self.state().node(name)?;
        }
        if settings.process.is_none() && settings.impairments == Impairments::default() {
            return Ok(());
        }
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
        for node in self.nodes() {
            // A packet socket cannot describe the GSO frames of a kernel tunnel.
            let mut inside = Netlink::open_in(self.namespace(&node.name)?.path())?;
            let index = inside.link(NODE_LINK)?.index;
            inside.set_gso_max(index, 65_536, 1)?;
            settings.nodes.insert(node.number, node.name.clone());
        }
        if !settings.process.is_some_and(ProcessId::is_alive) {
            settings.process = Some(self.start_emulator()?);
        }
        self.apply_settings(settings)?;
        netlink::join_bridge(&underlay, BRIDGE_PORT, BRIDGE)?;
        for node in self.nodes() {
            let index = links.link(&node.name)?.index;
            links.set_master(index, None)?;
        }
        Ok(())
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
        let (path, new) = (self.dir().join(SETTINGS), self.dir().join("emulator.new"));
        fs::write(&new, serde_json::to_vec(&settings)?).and_then(|()| fs::rename(new, path))?;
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
pub(crate) fn emulate(dir: &Path) -> Result<()> {
    let mut ports = BTreeMap::from([(ROUTER, Veth::open(ROUTER_PORT)?)]);
    let (mut links, mut macs, mut buffers) =
        (Links::default(), HashMap::new(), PacketBuffers::default());
    let (mut version, mut reload_at) = (0, Instant::now());
    loop {
        if Instant::now() >= reload_at {
            let settings = Settings::read(dir)?;
            if std::mem::replace(&mut version, settings.version) != version {
                for (number, name) in &settings.nodes {
                    if !ports.contains_key(number) && Netlink::open()?.find_link(name)?.is_some() {
                        ports.insert(*number, Veth::open(name)?);
                    }
                }
                links.configure(&settings.impairments, &settings.nodes);
                fs::write(dir.join(ACKNOWLEDGED), version.to_string())?;
            }
            reload_at = Instant::now() + RELOAD_INTERVAL;
        }
        // As on a wire, a link that is down or has a smaller MTU loses the frame.
        let send = |to: u8, frame: &[u8]| drop(ports.get(&to).map(|port| port.write(frame)));
        let wake = links.release(Instant::now(), send).map_or(reload_at, |due| due.min(reload_at));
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
                let known = Mac::from_slice(frame).and_then(|mac| macs.get(&mac));
                for to in
                    ports.keys().filter(|to| *to != from && known.is_none_or(|known| known == *to))
                {
                    if !links.hold((*from, *to), frame, Instant::now()) {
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
