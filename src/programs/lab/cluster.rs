//! The creation and inspection of a lab.

mod daemons;
mod pods;
mod routers;
mod teardown;
mod topology;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use admin_client::Admin;
use anyhow::{Context, Result, bail, ensure};

use super::config::{Family, LabConfig, NODES_MAX};
use super::names::{UNDERLAY, WORLD};
use super::namespace::Namespace;
use super::netlink::{self};
use super::process::ProcessId;
use super::sites::Sites;
use super::state::{self, LabState, Labs, NodeState};
use super::wait::Interrupt;
use super::{daemon, faults, hosts};

pub(crate) use pods::NewPod;

/// The bridge in the underlay.
pub(super) const BRIDGE: &str = "br0";

/// Name of the underlay interface inside a node.
pub(super) const NODE_LINK: &str = "eth0";

/// Maximum length of a Unix socket path (`sun_path`, unix(7)), without the trailing NUL.
const SOCKET_PATH_LEN_MAX: usize = 107;

/// Timeout for a daemon to become ready for pods.
const READY_LIMIT: Duration = Duration::from_secs(60);

/// How long a daemon may take to stop before it is killed, as in its systemd unit and its DaemonSet.
const STOP_LIMIT: Duration = Duration::from_secs(15);

/// Timeout for a killed process to exit.
const KILL_LIMIT: Duration = Duration::from_secs(5);

/// A running lab.
///
/// Unless the lab is kept, dropping this value removes it. Prefer [`Lab::down`], which returns
/// errors. The daemons of such a lab are also killed when the thread that started them exits, so
/// start them from a thread that outlives the lab.
#[derive(Debug)]
pub struct Lab {
    state: LabState,
    dir: PathBuf,
    pub(super) interrupt: Interrupt,
    /// Daemons and programs started by this process, which must be reaped.
    pub(super) children: BTreeMap<String, Child>,
    remove_on_drop: bool,
    /// Held for its lock.
    _lock: File,
}

/// Creation and lookup.
impl Lab {
    /// Creates a complete lab: the underlay, the nodes with their daemons, and the pods.
    ///
    /// # Errors
    /// Fails if any step fails, after removing the partial lab.
    pub fn up(labs: &Labs, config: LabConfig) -> Result<Self> {
        let (nodes, pods_per_node) = (config.nodes, config.pods_per_node);
        let mut lab = Self::create(labs, config, Interrupt::default(), None)?;
        lab.add_nodes(nodes)?;
        let nodes: Vec<String> = lab.state.nodes.iter().map(|node| node.name.clone()).collect();
        for node in nodes {
            for _ in 0..pods_per_node {
                lab.add_pod(&node)?;
            }
        }
        lab.finish_up()?;
        Ok(lab)
    }

    /// Creates a lab with an underlay but no nodes. `holder` is the process that keeps the caller's
    /// namespaces alive, unless they are the host's. Setting `interrupt` aborts all waits.
    ///
    /// Until [`Lab::finish_up`] is called, dropping the value removes the lab, even a kept one.
    ///
    /// # Errors
    /// Fails if the lab already exists or the underlay cannot be created.
    pub fn create(
        labs: &Labs,
        config: LabConfig,
        interrupt: Interrupt,
        holder: Option<ProcessId>,
    ) -> Result<Self> {
        config.check()?;
        if labs.read(&config.name).is_ok_and(|state| state.is_abandoned()) {
            Self::remove(labs, &config.name)?;
        }
        let longest = daemon::socket(&labs.dir(&config.name), &format!("n{NODES_MAX}"));
        ensure!(
            longest.as_os_str().len() <= SOCKET_PATH_LEN_MAX,
            "socket path {} is too long: use a shorter lab name, or set WEFT_LAB_DIR to a shorter \
             directory",
            longest.display()
        );
        let owner = if config.keep { None } else { Some(ProcessId::own()?) };
        let dir = labs.create(&config.name)?;
        let lock = state::lock(&dir)?;
        let lab = Self {
            state: LabState { config, owner, holder, next_number: 1, nodes: Vec::new() },
            dir,
            interrupt,
            children: BTreeMap::new(),
            remove_on_drop: true,
            _lock: lock,
        };
        fs::create_dir(lab.manifests())
            .with_context(|| format!("cannot create {}", lab.manifests().display()))?;
        lab.save()?;
        if lab.testing().faults {
            faults::enable(&lab.dir)?;
        }
        lab.lay_out()?;
        Ok(lab)
    }

    /// Opens a lab created by another process. Dropping the value does not remove the lab.
    ///
    /// # Errors
    /// Fails if the lab does not exist.
    pub fn open(labs: &Labs, name: &str) -> Result<Self> {
        labs.read(name)?;
        let dir = labs.dir(name);
        let lock = state::lock(&dir)?;
        Ok(Self {
            // Re-read under the lock, because another command may have changed the state.
            state: labs.read(name)?,
            dir,
            interrupt: Interrupt::default(),
            children: BTreeMap::new(),
            remove_on_drop: false,
            _lock: lock,
        })
    }

    /// Removes the lab `name`, even if its state is unreadable.
    ///
    /// # Errors
    /// Fails if the lab does not exist or a part cannot be removed. Other parts are still removed.
    pub fn remove(labs: &Labs, name: &str) -> Result<()> {
        let dir = labs.dir(name);
        if labs.read(name).is_ok() || !dir.is_dir() {
            return Self::open(labs, name)?.down();
        }
        let lab = Self {
            state: LabState {
                config: LabConfig::new(name),
                owner: None,
                holder: None,
                next_number: 1,
                nodes: Vec::new(),
            },
            _lock: state::lock(&dir)?,
            dir,
            interrupt: Interrupt::default(),
            children: BTreeMap::new(),
            remove_on_drop: false,
        };
        lab.down()
    }

    /// Completes setup. From now on, a kept lab survives dropping this value.
    ///
    /// # Errors
    /// When the state cannot be written.
    pub fn finish_up(&mut self) -> Result<()> {
        self.save()?;
        if self.state.config.keep {
            self.remove_on_drop = false;
        }
        Ok(())
    }

    fn make_namespace(&self, name: &str) -> Result<Namespace> {
        let path = self.dir.join("ns").join(name);
        // Docker has already created that of a pod with one of its images.
        let namespace =
            if path.exists() { Ok(Namespace::at(path)) } else { Namespace::create(path) };
        let namespace = namespace.with_context(|| format!("creating namespace {name}"))?;
        netlink::prepare(&namespace)?;
        Ok(namespace)
    }

    /// Returns the IP families that the kernel supports.
    fn families() -> Result<impl Iterator<Item = Family>> {
        let has_v6 = fs::exists("/proc/sys/net/ipv6")?;
        Ok(Family::ALL.into_iter().filter(move |family| *family == Family::V4 || has_v6))
    }

    fn save(&self) -> Result<()> {
        self.state.write(&self.dir)?;
        hosts::write(&self.dir, &self.state).context("writing the lab's hosts file")
    }
}

/// Inspection.
impl Lab {
    /// Returns the lab's current state.
    pub fn state(&self) -> &LabState {
        &self.state
    }

    /// Returns the nodes' settings for tests. The daemons report invalid settings.
    pub fn testing(&self) -> conf::TestingConfig {
        daemon::check_extra(&self.state.config).map(|all| all.testing).unwrap_or_default()
    }

    /// Returns the lab's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The directory of manifests that all nodes watch.
    pub fn manifests(&self) -> PathBuf {
        self.dir.join(daemon::MANIFESTS)
    }

    /// The nodes, in the order of their numbers.
    pub fn nodes(&self) -> &[NodeState] {
        &self.state.nodes
    }

    /// The namespace of a node, a pod or a site's router, [`UNDERLAY`] or [`WORLD`].
    ///
    /// # Errors
    /// Fails if there is no such namespace.
    pub fn namespace(&self, name: &str) -> Result<Namespace> {
        namespace_in(&self.dir, &self.state, name)
    }

    /// The admin socket of a node's daemon.
    ///
    /// # Errors
    /// When there is no such node.
    pub fn admin(&self, node: &str) -> Result<Admin> {
        self.state.node(node)?;
        Ok(Admin::new(daemon::socket(&self.dir, node)))
    }

    /// Builds a command that runs in the namespace `name`. In a pod, it gets the `resolv.conf` that
    /// a kubelet would provide.
    ///
    /// # Errors
    /// When there is no such namespace.
    pub fn command(&self, name: &str, program: &str) -> Result<Command> {
        let mut command = Command::new(program);
        self.namespace(name)?.start_inside(&mut command, false)?;
        if let Ok((_, pod)) = self.state.pod(name) {
            Namespace::show_resolv_conf(
                &mut command,
                &hosts::resolv_conf_of(&self.dir, &pod.namespace),
            )?;
        }
        Ok(command)
    }

    /// Returns the path of a node's key file. On the node's first start, it is copied from `keys`
    /// in the lab directory.
    pub fn key_file(&self, node: &str) -> PathBuf {
        daemon::key_file(&self.dir, node)
    }

    /// Returns the path of a node's configuration file.
    pub fn config_file(&self, node: &str) -> PathBuf {
        daemon::config_file(&self.dir, node)
    }

    /// Returns the path of a daemon's log, which is appended to across restarts.
    pub fn log_path(&self, node: &str) -> PathBuf {
        daemon::dir(&self.dir, node).join("weftd.log")
    }
}

/// The namespace called `name` in the lab with `state` in `dir`.
///
/// # Errors
/// Fails if there is no such namespace.
pub fn namespace_in(dir: &Path, state: &LabState, name: &str) -> Result<Namespace> {
    let routers = Vec::from_iter(Sites::read(dir)?.routers());
    let mut names: Vec<&str> = vec![UNDERLAY, WORLD];
    names.extend(routers.iter().map(String::as_str));
    names.extend(state.nodes.iter().map(|node| node.name.as_str()));
    names.extend(state.pods().map(|(_, pod)| pod.name.as_str()));
    if !names.contains(&name) {
        bail!("lab `{}` has no `{name}`; available: {}", state.config.name, names.join(", "));
    }
    Ok(Namespace::at(dir.join("ns").join(name)))
}

/// Returns the first of `addresses` in `family`.
pub fn address_of(addresses: &[IpAddr], family: Family) -> Option<IpAddr> {
    addresses.iter().copied().find(|address| address.is_ipv4() == (family == Family::V4))
}
