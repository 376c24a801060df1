//! The nodes' configuration and processes.

use std::env;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use model::cluster::{Feature, Node};
use model::operation::{DaemonEvent, StateFile};
use rustix::process::{Pid, Signal, kill_process};

use crate::addresses::{POD_RANGES, SERVICE_RANGES, on_underlay};
use crate::network::{all_nodes, linked_node};
use crate::testbed::{Daemon, Testbed, pause, retry, shell};
use model_drivers::settings;

const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(5);

const FAST_PATH_ON: &str = "[fast_path]\nmode = 'required'";
const FAST_PATH_OFF: &str = "[fast_path]\nmode = 'off'";

/// Runs its arguments with the boot ID in the file `$0`.
const WITH_BOOT_ID: &str = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;

/// Removes what a reboot removes from a host whose network is configured at boot. The guard stays, because
/// a real host has no network until it is loaded.
const FORGET_KERNEL_STATE: &str = "
    sysctl -w net.ipv4.ip_forward=0
    ss --kill --tcp
    nft list tables | grep -v weft.guard | sed 's/^/delete /' | nft -f -
    for link in $(ip -brief link | grep -o '^weft[^ @]*'); do ! ip link show $link || ip link delete $link; done
    ! tc qdisc show dev eth0 | grep -q clsact || tc qdisc del dev eth0 clsact";

impl Testbed {
    pub(crate) fn start_daemons(&mut self) -> Result<()> {
        self.publish_to_api_server();

        for node in all_nodes(&self.cluster) {
            fs::create_dir_all(self.node_dir(node).join("state"))?;
            fs::write(self.config_file(node), self.config(node)?)?;
            let daemon = self.spawn(node, &[])?;
            self.daemons.insert(node, daemon);
        }
        all_nodes(&self.cluster).try_for_each(|node| self.wait_until_ready(node))?;

        for node in self.cluster.nodes() {
            let status = retry(|| {
                let status = self.admin(node).status()?;
                ensure!(
                    status.ready && status.nodes_alive == usize::from(self.cluster.nodes),
                    "{node} has not joined: {status:?}"
                );
                Ok(status)
            })?;
            self.edit_addresses(|addresses| {
                addresses.nodes.get_mut(&node).unwrap().subnets = status.leases;
            });
        }
        Ok(())
    }

    pub(crate) fn disturb_daemon(&mut self, node: Node, event: DaemonEvent) -> Result<()> {
        match event {
            DaemonEvent::Stop => return self.stop(node),
            DaemonEvent::Kill => return self.kill(node),
            DaemonEvent::HandOver => return self.hand_over(node),
            DaemonEvent::Upgrade => return self.upgrade(node),
            DaemonEvent::Restart => self.stop(node)?,
            DaemonEvent::Crash => self.kill(node)?,
            DaemonEvent::SwitchDataPath => {
                self.stop(node)?;
                self.switch_data_path(node)?;
            }
            DaemonEvent::LoseFile(file) => {
                self.stop(node)?;
                fs::write(self.node_dir(node).join("state").join(file_name(file)), "")?;
            }
        }
        self.launch(node)
    }

    pub(crate) fn reboot(&mut self, node: Node) -> Result<()> {
        let [program, config] = [self.program(node)?, self.config_file(node)];
        let guard = format!("{} --guard --config {}", program.display(), config.display());
        shell(&self.namespace(node), &guard)?;

        self.daemons.remove(&node);
        let lost = self.remove_sandboxes_on(node)?;

        let dir = self.node_dir(node);
        shell(&self.namespace(node), FORGET_KERNEL_STATE)?;
        self.load_firewall(node)?;
        fs::remove_dir_all(dir.join("run"))?;
        fs::write(dir.join("boot-id"), fs::read("/proc/sys/kernel/random/uuid")?)?;

        // The network is up before the daemon starts.
        pause(self.traffic.sweep_time());
        self.launch(node)?;
        lost.into_iter().try_for_each(|pod| self.detach(pod))
    }

    /// Starts a daemon, and waits until it answers. In an outage, it may not become ready.
    pub(crate) fn launch(&mut self, node: Node) -> Result<()> {
        let daemon = self.spawn(node, &[])?;
        self.daemons.insert(node, daemon);
        retry(|| self.admin(node).status()).map(drop)
    }

    pub(crate) fn wait_until_ready(&self, node: Node) -> Result<()> {
        retry(|| {
            let status = self.admin(node).status()?;
            ensure!(status.ready, "{node} is not ready: {:?}", status.problems);
            Ok(())
        })
    }

    pub(crate) fn node_dir(&self, node: Node) -> PathBuf {
        self.lab.dir().join("nodes").join(node.to_string())
    }

    fn config_file(&self, node: Node) -> PathBuf {
        self.lab.config_file(&node.to_string())
    }

    fn program(&self, node: Node) -> Result<PathBuf> {
        if !self.released.contains(&node) {
            return Ok(self.lab.dir().join("bin/weftd"));
        }

        // The binary takes its role from its name.
        let link = self.node_dir(node).join("weftd");
        if !link.exists() {
            let released = env::var_os("WEFT_RELEASED").context("WEFT_RELEASED is not set")?;
            symlink(fs::canonicalize(released)?, &link)?;
        }
        Ok(link)
    }

    fn spawn(&self, node: Node, arguments: &[&str]) -> Result<Daemon> {
        let program = self.program(node)?;
        let boot_id = self.node_dir(node).join("boot-id");

        let mut command = Command::new(&program);
        if boot_id.exists() {
            command = Command::new("unshare");
            command
                .args(["--mount", "--propagation=slave", "sh", "-c", WITH_BOOT_ID])
                .args([boot_id, program]);
        }

        let log =
            File::options().create(true).append(true).open(self.lab.log_path(&node.to_string()))?;
        command.args(arguments).arg("--config").arg(self.config_file(node));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.namespace(node).start_inside(&mut command, true)?;
        Ok(Daemon(command.spawn()?))
    }

    fn stop(&mut self, node: Node) -> Result<()> {
        let mut daemon = self.daemons.remove(&node).unwrap();
        kill_process(Pid::from_child(&daemon.0), Signal::TERM)?;

        let status =
            retry(|| daemon.0.try_wait()?.with_context(|| format!("{node} does not stop")))?;
        ensure!(status.success(), "the daemon of {node} has ended with {status}");
        Ok(())
    }

    /// `docs/limits.md`: "A crash loses the switch's flows and lookups of the last few
    /// seconds." So this waits for a snapshot. A node without flows writes none.
    fn kill(&mut self, node: Node) -> Result<()> {
        let file = self.node_dir(node).join("run/flows");
        let settled = self.settled_at;
        retry(|| {
            let is_saved =
                fs::metadata(&file).and_then(|it| it.modified()).is_ok_and(|saved| saved > settled);
            ensure!(
                is_saved || settled.elapsed()? > SNAPSHOT_AGE_MAX,
                "{node} has not saved its flows"
            );
            Ok(())
        })?;

        self.daemons.remove(&node);
        Ok(())
    }

    fn hand_over(&mut self, node: Node) -> Result<()> {
        self.wait_until_ready(node)?;
        let successor = self.spawn(node, &["--take-over"])?;
        let former = self.daemons.insert(node, successor).unwrap();

        retry(|| {
            let arguments = fs::read_to_string(format!("/proc/{}/cmdline", former.0.id()))?;
            ensure!(arguments.contains("--stand-by"), "the daemon of {node} does not hand over");
            Ok(())
        })?;
        self.wait_until_ready(node)
    }

    fn upgrade(&mut self, node: Node) -> Result<()> {
        let before = self.admin(node).status()?.version;
        self.released.remove(&node);
        self.hand_over(node)?;

        let after = self.admin(node).status()?.version;
        ensure!(before != after, "{node} has run {after} all along");
        Ok(())
    }

    fn switch_data_path(&self, node: Node) -> Result<()> {
        let old = fs::read_to_string(self.config_file(node))?;
        let new = match old.contains(FAST_PATH_ON) {
            true => old.replace(FAST_PATH_ON, FAST_PATH_OFF),
            false => old.replace(FAST_PATH_OFF, FAST_PATH_ON),
        };
        Ok(fs::write(self.config_file(node), new)?)
    }

    fn config(&self, node: Node) -> Result<String> {
        let has = |feature| self.cluster.has(feature);
        let is_linked = linked_node(&self.cluster) == Some(node);
        let dir = self.node_dir(node);

        // The first node has the second as its seed, so that it can rejoin.
        let seed = if node == Node::FIRST { Node(2) } else { Node::FIRST };
        let has_seed = !is_linked && self.cluster.is_public(seed);
        let seeds = Vec::from_iter(has_seed.then(|| on_underlay(seed.0).to_string()));

        let families = if has(Feature::DualStack) && !is_linked { 2 } else { 1 };
        let keys = self.lab.dir().join(if is_linked { "keys-west" } else { "keys" });
        let fast_path = if has(Feature::FastPath) { FAST_PATH_ON } else { FAST_PATH_OFF };

        let mut text = format!(
            "network = 'model'
name = '{node}'
seeds = {seeds:?}
underlay.address = 'eth0'
overlay.key_file = {keys:?}
lease.ranges = {pod_ranges:?}
ipam.sticky = {is_sticky}
services.ranges = {service_ranges:?}
dns.resolv_conf = '/dev/null'
domain_policy.lifetime_min_s = 3600
flow_log.enabled = {has_flow_log}
paths.state = {state:?}
paths.run = {run:?}
{fast_path}
",
            pod_ranges = &POD_RANGES[..families],
            is_sticky = has(Feature::StickyAddresses),
            service_ranges = &SERVICE_RANGES[..families],
            has_flow_log = has(Feature::FlowLog),
            state = dir.join("state"),
            run = dir.join("run"),
        );

        if is_linked {
            fs::create_dir_all(dir.join("manifests"))?;
            writeln!(text, "[objects]\ndir = {:?}", dir.join("manifests"))?;
            return Ok(text);
        }

        writeln!(text, "[objects]\n{}", self.objects.settings())?;
        Ok(text + &settings::sections(&self.cluster))
    }
}

fn file_name(file: StateFile) -> &'static str {
    match file {
        StateFile::NodeId => "node-id",
        StateFile::Gossip => "gossip.json",
        StateFile::Sites => "sites.json",
        StateFile::Egress => "egress.json",
    }
}
