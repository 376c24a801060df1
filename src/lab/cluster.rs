//! Lab lifecycle and operations on its nodes, pods and links.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use overlay::seal::{ClusterKey, KeyFile};
use rustix::process::Signal;

use super::config::{Family, LabConfig, NODES_MAX, Plan};
use super::namespace::{self, Namespace};
use super::netlink::{self, End};
use super::process::{self, ProcessId};
use super::state::{self, LabState, Labs, NodeState, PodState};
use super::wait::{Interrupt, Interrupted, Wait};
use super::{daemon, hosts, plugin, program_files};
use crate::admin::client::Admin;

/// Name of the namespace with the bridge between the nodes.
pub const UNDERLAY: &str = "underlay";

/// Name of the namespace that represents the external network.
pub const WORLD: &str = "world";

/// The bridge for partitioned nodes.
const SECOND_BRIDGE: &str = "divided";

/// The bridge in the underlay.
pub(super) const BRIDGE: &str = "br0";

/// Name of the underlay interface inside a node.
pub(super) const NODE_LINK: &str = "eth0";

/// Maximum length of a Unix socket path (`sun_path`, unix(7)), without the trailing NUL.
const SOCKET_PATH_LEN_MAX: usize = 107;

/// Timeout for a daemon to become ready for pods.
const READY_LIMIT: Duration = Duration::from_secs(60);

/// How long a daemon may take to stop before it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(5);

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

    /// Creates the lab's files, the underlay bridge and router, and the external network.
    fn lay_out(&self) -> Result<()> {
        for name in ["ns", "bin", "nodes"] {
            fs::create_dir(self.dir.join(name))?;
        }
        let key = ClusterKey::generate()?;
        KeyFile::new(key, "made for this lab").save(&self.dir.join(daemon::KEYS))?;
        let program = match &self.state.config.program {
            Some(program) => program.clone(),
            None => std::env::current_exe().context("locating the current executable")?,
        };
        for name in ["weft", "weftd", "weft-cni"] {
            symlink(&program, self.dir.join("bin").join(name))?;
        }
        hosts::write_resolv_conf(&self.dir, &self.state.config, plugin::NAMESPACE)
            .context("writing pods' resolv.conf")?;
        namespace::make_private(&self.dir.join("ns"))
            .context("mounting the namespace directory")?;
        let mtu = self.state.config.underlay_mtu;
        let underlay = self.make_namespace(UNDERLAY)?;
        netlink::enable_forwarding(&underlay)?;
        netlink::add_bridge(&underlay, BRIDGE, mtu)?;
        let world = self.make_namespace(WORLD)?;
        let near = End { namespace: &underlay, name: WORLD };
        netlink::add_veth(&near, &End { namespace: &world, name: NODE_LINK }, mtu)?;
        for family in Self::families()? {
            netlink::add_address(&underlay, BRIDGE, Plan::router(family))?;
            netlink::add_address(&underlay, WORLD, Plan::world_router(family))?;
            netlink::add_address(&world, NODE_LINK, Plan::world(family))?;
            let gateway = Plan::world_router(family).ip();
            netlink::add_route(&world, NODE_LINK, Plan::router(family), gateway)?;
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
}

/// Inspection.
impl Lab {
    /// Returns the lab's current state.
    pub fn state(&self) -> &LabState {
        &self.state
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

    /// The namespace of a node or a pod, [`UNDERLAY`] or [`WORLD`].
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
        daemon::dir(&self.dir, node).join("weft.toml")
    }

    /// Returns the path of a daemon's log, which is appended to across restarts.
    pub fn log_path(&self, node: &str) -> PathBuf {
        daemon::dir(&self.dir, node).join("weftd.log")
    }

    /// Waits until every running daemon sees exactly the nodes `alive` alive.
    ///
    /// # Errors
    /// Fails if the nodes do not converge within `limit`.
    pub fn wait_for_map(&self, alive: &[&str], limit: Duration) -> Result<Duration> {
        let start = Instant::now();
        let running = self.state.nodes.iter().filter(|node| node.daemon.is_some() && !node.cut);
        let running: Vec<_> = running.filter(|node| alive.contains(&node.name.as_str())).collect();
        self.interrupt.wait_for(limit, || {
            for node in &running {
                self.check_daemon(node)?;
                let seen = match self.admin(&node.name)?.nodes() {
                    Ok(seen) => seen,
                    Err(error) => return Ok(Wait::NotYet(format!("{}: {error:#}", node.name))),
                };
                let mut names: Vec<_> = seen
                    .iter()
                    .filter(|seen| seen.state.is_active() && !seen.leases.is_empty())
                    .map(|seen| seen.name.as_str())
                    .collect();
                names.sort_unstable();
                let mut wanted = alive.to_vec();
                wanted.sort_unstable();
                if names != wanted {
                    let text = format!("{} sees {} alive", node.name, names.join(", "));
                    return Ok(Wait::NotYet(text));
                }
            }
            Ok(Wait::Done(()))
        })?;
        Ok(start.elapsed())
    }

    /// Waits until every node knows all pods, and every segment all of its nodes.
    pub(crate) fn wait_for_pods(&self) -> Result<()> {
        self.interrupt.wait_for(READY_LIMIT, || {
            let mut segments = Vec::new();
            for node in &self.state.nodes {
                let admin = self.admin(&node.name)?;
                if admin.map_pods()?.len() < self.state.pods().count() {
                    return Ok(Wait::NotYet(format!("{} does not know all pods", node.name)));
                }
                segments.extend(admin.segments()?);
            }
            let nodes_of =
                |name: &str| segments.iter().filter(|segment| segment.name == name).count();
            Ok(
                match segments
                    .iter()
                    .find(|segment| segment.nodes.len() + 1 < nodes_of(&segment.name))
                {
                    Some(segment) => {
                        Wait::NotYet(format!("the segment {} lacks nodes", segment.name))
                    }
                    None => Wait::Done(()),
                },
            )
        })
    }

    /// Fails with the log tail if the node's daemon is not running.
    fn check_daemon(&self, node: &NodeState) -> Result<()> {
        if node.daemon.is_some_and(ProcessId::is_alive) {
            return Ok(());
        }
        bail!(
            "the daemon of {} is not running; its log ends with\n{}",
            node.name,
            daemon::log_tail(&self.log_path(&node.name))
        )
    }
}

/// The namespace called `name` in the lab with `state` in `dir`.
///
/// # Errors
/// Fails if there is no such namespace.
pub fn namespace_in(dir: &Path, state: &LabState, name: &str) -> Result<Namespace> {
    let mut names: Vec<&str> = vec![UNDERLAY, WORLD];
    names.extend(state.nodes.iter().map(|node| node.name.as_str()));
    names.extend(state.pods().map(|(_, pod)| pod.name.as_str()));
    if !names.contains(&name) {
        bail!("lab `{}` has no `{name}`; available: {}", state.config.name, names.join(", "));
    }
    Ok(Namespace::at(dir.join("ns").join(name)))
}

/// Modification.
impl Lab {
    /// Adds `count` nodes and waits until their daemons are ready for pods.
    ///
    /// # Errors
    /// Fails if a node cannot be created or its daemon does not become ready.
    pub fn add_nodes(&mut self, count: u8) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for _ in 0..count {
            names.push(self.add_node_link()?);
        }
        for name in &names {
            self.launch(name)?;
        }
        for name in &names {
            self.wait_until_ready(name)?;
        }
        Ok(names)
    }

    /// Adds one node; see [`Lab::add_nodes`].
    ///
    /// # Errors
    /// See [`Lab::add_nodes`].
    pub fn add_node(&mut self) -> Result<String> {
        let names = self.add_nodes(1)?;
        names.into_iter().next().context("no node was added")
    }

    /// Adds an underlay host without a daemon, for running other software. [`Lab::start`] turns it
    /// into a regular node.
    ///
    /// # Errors
    /// Fails if the node cannot be created.
    pub fn add_idle_node(&mut self) -> Result<String> {
        self.add_node_link()
    }

    /// Creates a node without starting its daemon.
    fn add_node_link(&mut self) -> Result<String> {
        let number = self.state.next_number;
        if number > NODES_MAX {
            bail!("cannot add a node: this lab has used all {NODES_MAX} node numbers");
        }
        self.interrupt.check()?;
        let name = format!("n{number}");
        let config = &self.state.config;
        let mtu = config.underlay_mtu;
        self.state.next_number += 1;
        self.state.nodes.push(NodeState {
            name: name.clone(),
            number,
            underlay: Plan::node(config.underlay, number).ip(),
            mtu,
            cut: false,
            daemon: None,
            next_pod: 1,
            pods: Vec::new(),
        });
        self.save()?;

        let underlay = self.namespace(UNDERLAY)?;
        let node = self.make_namespace(&name)?;
        let near = End { namespace: &underlay, name: &name };
        netlink::add_veth(&near, &End { namespace: &node, name: NODE_LINK }, mtu)?;
        netlink::join_bridge(&underlay, &name, BRIDGE)?;
        for family in Self::families()? {
            netlink::add_address(&node, NODE_LINK, Plan::node(family, number))?;
            let gateway = Plan::router(family).ip();
            netlink::add_route(&node, NODE_LINK, Plan::anywhere(family), gateway)?;
        }
        self.impair(|_| ())?;
        Ok(name)
    }

    /// Removes a node and its pods abruptly, as in a power failure.
    ///
    /// # Errors
    /// Fails if there is no such node or a part cannot be removed. Other parts are still removed.
    pub fn remove_node(&mut self, name: &str) -> Result<()> {
        let node = self.state.node(name)?.clone();
        let mut errors = Errors::default();
        errors.note(self.kill(name));
        for pod in &node.pods {
            errors.note(self.tear_down_namespace(&pod.name));
        }
        errors.note(self.tear_down_namespace(name));
        errors.note(netlink::remove_link(&self.namespace(UNDERLAY)?, name));
        errors.note(fs::remove_dir_all(daemon::dir(&self.dir, name)).map_err(Into::into));
        self.state.nodes.retain(|node| node.name != name);
        errors.note(self.save());
        errors.into_result()
    }

    /// Adds a pod on `node` through the CNI plugin.
    ///
    /// # Errors
    /// Fails if there is no such node or the plugin fails. The pod is cleaned up.
    pub fn add_pod(&mut self, node: &str) -> Result<String> {
        self.add_pod_as(node, plugin::NAMESPACE, BTreeMap::new())
    }

    /// Adds a pod in the Kubernetes `namespace`, with `labels` in addition to the default ones.
    ///
    /// # Errors
    /// As [`Lab::add_pod`].
    pub fn add_pod_as(
        &mut self,
        node: &str,
        namespace: &str,
        labels: BTreeMap<String, String>,
    ) -> Result<String> {
        let state = self.state.node_mut(node)?;
        let name = format!("{node}-p{}", state.next_pod);
        state.next_pod += 1;
        self.add_named_pod(node, &name, namespace, labels).map(|()| name)
    }

    /// Gives a pod another interface, named `segment`, in that L2 segment.
    ///
    /// # Errors
    /// Fails if there is no such pod or the plugin fails.
    pub fn join_segment(
        &self,
        pod: &str,
        segment: &str,
        addresses: &[ipnetwork::IpNetwork],
    ) -> Result<()> {
        let (node, state) = self.state.pod(pod)?;
        let namespace = self.namespace(pod)?;
        let call = plugin::Call::new(
            &self.dir,
            self.namespace(&node.name)?,
            &node.name,
            state,
            &namespace,
        );
        call.join(segment, addresses)
            .with_context(|| format!("adding pod {pod} to the segment {segment}"))
    }

    pub(super) fn add_named_pod(
        &mut self,
        node: &str,
        name: &str,
        namespace: &str,
        labels: BTreeMap<String, String>,
    ) -> Result<()> {
        self.interrupt.check()?;
        if !hosts::resolv_conf_of(&self.dir, namespace).exists() {
            hosts::write_resolv_conf(&self.dir, &self.state.config, namespace)
                .context("writing the pod's resolv.conf")?;
        }
        let container_id = format!("{}-{name}", self.state.config.name);
        let pod = PodState {
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            labels,
            container_id,
            addresses: Vec::new(),
            mac: None,
        };
        self.state.node_mut(node)?.pods.push(pod.clone());
        self.save()?;

        let attachment = match self.attach(node, &pod) {
            Ok(attachment) => attachment,
            Err(error) => return Err(self.undo_pod(node, &pod, error)),
        };
        let pods = &mut self.state.node_mut(node)?.pods;
        if let Some(pod) = pods.iter_mut().find(|pod| pod.name == name) {
            (pod.addresses, pod.mac) = (attachment.addresses, attachment.mac);
        }
        self.save()
    }

    /// Cleans up after a failed ADD, as a runtime does. Returns `error` with any cleanup errors
    /// appended.
    fn undo_pod(&mut self, node: &str, pod: &PodState, error: anyhow::Error) -> anyhow::Error {
        // DEL usually fails for the same reason as ADD, so its error is not repeated.
        let detached =
            self.detach(node, pod).map_err(|_| "DEL after that failed as well".to_owned());
        let dropped = self.drop_pod(node, &pod.name).map_err(|error| format!("{error:#}"));
        let failed: Vec<String> = [detached, dropped].into_iter().filter_map(Result::err).collect();
        if failed.is_empty() { error } else { anyhow!("{error:#}; {}", failed.join("; ")) }
    }

    fn attach(&self, node: &str, pod: &PodState) -> Result<plugin::Attachment> {
        let namespace = self.make_namespace(&pod.name)?;
        let call = plugin::Call::new(&self.dir, self.namespace(node)?, node, pod, &namespace);
        call.add().with_context(|| format!("attaching pod {}", pod.name))
    }

    /// Removes a pod through the CNI plugin.
    ///
    /// # Errors
    /// Fails if there is no such pod or a part cannot be removed. Other parts are still removed.
    pub fn remove_pod(&mut self, name: &str) -> Result<()> {
        let (node, pod) = self.state.pod(name)?;
        let (node, pod) = (node.name.clone(), pod.clone());
        let mut errors = Errors::default();
        errors.note(self.detach(&node, &pod));
        errors.note(self.drop_pod(&node, name));
        errors.note(self.clear_faults_of(name));
        errors.into_result()
    }

    fn detach(&self, node: &str, pod: &PodState) -> Result<()> {
        let namespace = self.namespace(&pod.name)?;
        let call = plugin::Call::new(&self.dir, self.namespace(node)?, node, pod, &namespace);
        call.del().with_context(|| format!("detaching pod {}", pod.name))
    }

    /// Removes a pod's namespace and its entry in the state.
    fn drop_pod(&mut self, node: &str, name: &str) -> Result<()> {
        let mut errors = Errors::default();
        errors.note(self.tear_down_namespace(name));
        self.state.node_mut(node)?.pods.retain(|pod| pod.name != name);
        errors.note(self.save());
        errors.into_result()
    }

    /// Calls the plugin's CHECK for a pod.
    ///
    /// # Errors
    /// Fails if there is no such pod or the check fails.
    pub fn check_pod(&self, name: &str) -> Result<()> {
        let (node, pod) = self.state.pod(name)?;
        let namespace = self.namespace(name)?;
        let of_node = self.namespace(&node.name)?;
        plugin::Call::new(&self.dir, of_node, &node.name, pod, &namespace).check()
    }

    /// Disconnects a node from the underlay. Both ends of the link lose carrier.
    ///
    /// # Errors
    /// When there is no such node.
    pub fn cut(&mut self, node: &str) -> Result<()> {
        self.set_cut(node, true)
    }

    /// Restores a link after [`Lab::cut`].
    ///
    /// # Errors
    /// When there is no such node.
    pub fn heal(&mut self, node: &str) -> Result<()> {
        self.set_cut(node, false)
    }

    fn set_cut(&mut self, node: &str, cut: bool) -> Result<()> {
        self.state.node_mut(node)?.cut = cut;
        netlink::set_up(&self.namespace(UNDERLAY)?, node, !cut)?;
        self.save()
    }

    /// Partitions the underlay: `nodes` reach each other, but not the other nodes or the router.
    /// Their links stay up.
    ///
    /// # Errors
    /// Fails if there is no such node or the underlay is already partitioned.
    pub fn divide(&self, nodes: &[&str]) -> Result<()> {
        self.require_bridge()?;
        let underlay = self.namespace(UNDERLAY)?;
        netlink::add_bridge(&underlay, SECOND_BRIDGE, self.state.config.underlay_mtu)?;
        self.move_to(&underlay, nodes, SECOND_BRIDGE)
    }

    /// Ends a partition created by [`Lab::divide`].
    ///
    /// # Errors
    /// When a link cannot be moved.
    pub fn unite(&self) -> Result<()> {
        let underlay = self.namespace(UNDERLAY)?;
        let nodes: Vec<_> = self.state.nodes.iter().map(|node| node.name.as_str()).collect();
        self.move_to(&underlay, &nodes, BRIDGE)?;
        netlink::remove_link(&underlay, SECOND_BRIDGE)
    }

    fn move_to(&self, underlay: &Namespace, nodes: &[&str], bridge: &str) -> Result<()> {
        for node in nodes {
            self.state.node(node)?;
            netlink::join_bridge(underlay, node, bridge)
                .with_context(|| format!("moving {node} to {bridge}"))?;
        }
        Ok(())
    }

    /// Sets the MTU on both ends of a node's link. The router and other nodes are unaffected.
    ///
    /// # Errors
    /// When there is no such node, or the kernel refuses the MTU.
    pub fn set_mtu(&mut self, node: &str, mtu: u16) -> Result<()> {
        self.state.node_mut(node)?.mtu = mtu;
        netlink::set_mtu(&self.namespace(node)?, NODE_LINK, mtu)?;
        let underlay = self.namespace(UNDERLAY)?;
        netlink::set_mtu(&underlay, node, mtu)?;
        // Unless set explicitly, a bridge's MTU follows the smallest port MTU.
        netlink::set_mtu(&underlay, BRIDGE, self.state.config.underlay_mtu)?;
        self.save()
    }

    /// Kills a node's daemon with SIGKILL, so it sends no leave message.
    ///
    /// # Errors
    /// When there is no such node.
    pub fn kill(&mut self, node: &str) -> Result<()> {
        self.end_daemon(node, Signal::KILL, KILL_LIMIT)
    }

    /// Stops a node's daemon gracefully.
    ///
    /// # Errors
    /// When there is no such node, or the daemon does not stop and has to be killed.
    pub fn stop(&mut self, node: &str) -> Result<()> {
        let stopped = self.end_daemon(node, Signal::TERM, STOP_LIMIT);
        if stopped.is_err() {
            self.kill(node)?;
        }
        stopped.with_context(|| format!("the daemon of {node} had to be killed"))
    }

    fn end_daemon(&mut self, node: &str, signal: Signal, limit: Duration) -> Result<()> {
        let Some(daemon) = self.state.node(node)?.daemon else { return Ok(()) };
        daemon.signal(signal).with_context(|| format!("signalling the daemon of {node}"))?;
        daemon.wait_for_end(limit)?;
        if let Some(mut child) = self.children.remove(node) {
            child.wait()?;
        }
        self.state.node_mut(node)?.daemon = None;
        self.save()
    }

    /// Starts a node's daemon, unless it is running, and waits until it is ready for pods.
    ///
    /// # Errors
    /// Fails if there is no such node or the daemon does not become ready.
    pub fn start(&mut self, node: &str) -> Result<()> {
        if self.state.node(node)?.daemon.is_none_or(|daemon| !daemon.is_alive()) {
            self.launch(node)?;
        }
        self.wait_until_ready(node)
    }

    /// Starts a node's daemon without waiting for readiness.
    ///
    /// # Errors
    /// When there is no such node, or the program cannot be started.
    pub fn launch(&mut self, node: &str) -> Result<()> {
        let namespace = self.namespace(node)?;
        let child = daemon::launch(&self.dir, &self.state, self.state.node(node)?, &namespace)
            .with_context(|| format!("starting the daemon of {node}"))?;
        self.state.node_mut(node)?.daemon = Some(ProcessId::of(child.id())?);
        self.children.insert(node.to_owned(), child);
        self.save()
    }

    /// Replaces a node's own configuration sections, and restarts its daemon.
    ///
    /// # Errors
    /// Fails if the daemon does not stop or become ready.
    pub fn restart_with(&mut self, node: &str, extra: &str) -> Result<()> {
        self.stop(node)?;
        self.state.config.extra_of_node.insert(node.to_owned(), extra.to_owned());
        self.start(node)
    }

    /// Waits until a node's daemon is ready for pods.
    ///
    /// # Errors
    /// Fails with the log tail if the daemon exits or times out.
    pub fn wait_until_ready(&self, node: &str) -> Result<()> {
        let state = self.state.node(node)?;
        let admin = self.admin(node)?;
        let ready = self.interrupt.wait_for(READY_LIMIT, || {
            self.check_daemon(state)?;
            Ok(match admin.status() {
                Ok(status) if status.ready => Wait::Done(()),
                Ok(status) => {
                    let problems: Vec<_> = status.problems.into_iter().map(|p| p.text).collect();
                    let lease = status.lease_state.name();
                    Wait::NotYet(format!("lease {lease}, {}", problems.join(", ")))
                }
                Err(error) => Wait::NotYet(format!("{error:#}")),
            })
        });
        ready.map_err(|error| {
            if error.is::<Interrupted>() || self.check_daemon(state).is_err() {
                return error;
            }
            let tail = daemon::log_tail(&self.log_path(node));
            error.context(format!(
                "the daemon of {node} did not become ready; its log ends with\n{tail}"
            ))
        })
    }

    fn save(&self) -> Result<()> {
        self.state.write(&self.dir)?;
        hosts::write(&self.dir, &self.state).context("writing the lab's hosts file")
    }
}

/// Teardown.
impl Lab {
    /// Removes everything: processes, namespaces, mounts, files.
    ///
    /// # Errors
    /// Continues past failures and returns all of them.
    pub fn down(mut self) -> Result<()> {
        self.remove_on_drop = false;
        self.tear_down()
    }

    fn tear_down(&mut self) -> Result<()> {
        let mut errors = Errors::default();
        let daemons: Vec<_> = self.state.nodes.iter().filter_map(|node| node.daemon).collect();
        for daemon in &daemons {
            errors.note(daemon.signal(Signal::TERM).context("stopping a daemon"));
        }
        let deadline = Instant::now() + STOP_LIMIT;
        for daemon in &daemons {
            // A daemon that does not stop is killed below with all other processes.
            let _ = daemon.wait_for_end(deadline.saturating_duration_since(Instant::now()));
        }
        let names = fs::read_dir(self.dir.join("ns")).into_iter().flatten().flatten();
        let paths: Vec<_> = names.map(|entry| entry.path()).collect();
        let namespaces: Vec<_> = paths.into_iter().map(Namespace::at).collect();
        // A runtime may still be starting a container, or removing it.
        errors.note(Interrupt::default().wait_for(READY_LIMIT, || {
            kill_all_in(&namespaces)?;
            for (_, pod) in self.state.pods() {
                if program_files::is_running(&self.dir, &pod.name)? == Some(true) {
                    return Ok(Wait::NotYet(format!(
                        "the program of pod {} is still running",
                        pod.name
                    )));
                }
            }
            Ok(Wait::Done(()))
        }));
        for child in self.children.values_mut() {
            errors.note(
                child.kill().and_then(|()| child.wait()).map(drop).context("reaping a daemon"),
            );
        }
        for namespace in &namespaces {
            let context = || format!("removing namespace {}", namespace.path().display());
            errors.note(namespace.remove().with_context(context));
        }
        let unmounted = namespace::unmake_private(&self.dir.join("ns"));
        errors.note(unmounted.context("unmounting the namespaces' directory"));
        let context = || format!("removing {}", self.dir.display());
        errors.note(fs::remove_dir_all(&self.dir).with_context(context));
        errors.note(state::remove_base_if_empty(&self.dir));
        if let Some(holder) = self.state.holder {
            errors.note(holder.signal(Signal::KILL).context("killing the namespace holder"));
        }
        errors.into_result()
    }

    fn tear_down_namespace(&self, name: &str) -> Result<()> {
        let namespace = self.namespace(name)?;
        let mut errors = Errors::default();
        errors.note(kill_all_in(std::slice::from_ref(&namespace)));
        let context = || format!("removing namespace {name}");
        errors.note(namespace.remove().with_context(context));
        errors.into_result()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if !self.remove_on_drop {
            return;
        }
        if let Err(error) = self.tear_down() {
            eprintln!("removing lab {}: {error:#}", self.state.config.name);
        }
    }
}

/// Kills every process in these namespaces and waits for them to exit.
fn kill_all_in(namespaces: &[Namespace]) -> Result<()> {
    let inodes: Vec<u64> = namespaces.iter().filter_map(|ns| ns.inode().ok()).collect();
    let mut errors = Errors::default();
    let processes = process::inside(&inodes);
    for process in &processes {
        let context = || format!("killing process {}", process.pid);
        errors.note(process.signal(Signal::KILL).with_context(context));
    }
    for process in &processes {
        errors.note(process.wait_for_end(KILL_LIMIT));
    }
    errors.into_result()
}

/// Collects errors from steps that continue after a failure.
#[derive(Debug, Default)]
struct Errors(Vec<anyhow::Error>);

impl Errors {
    fn note(&mut self, result: Result<()>) {
        self.0.extend(result.err());
    }

    fn into_result(mut self) -> Result<()> {
        if self.0.len() > 1 {
            let texts: Vec<String> = self.0.iter().map(|error| format!("{error:#}")).collect();
            bail!(texts.join("; "));
        }
        self.0.pop().map_or(Ok(()), Err)
    }
}

/// Returns the first of `addresses` in `family`.
pub fn address_of(addresses: &[IpAddr], family: Family) -> Option<IpAddr> {
    addresses.iter().copied().find(|address| address.is_ipv4() == (family == Family::V4))
}
