//! Upgrades and rolls back the nodes of a cluster under traffic. `tests/compat/upgrade` runs it.
//!
//! Usage: `upgrade SCENARIO RELEASED_WEFT CURRENT_WEFT`

#![allow(clippy::print_stdout)]

mod outside;
mod proxy_upgrade;
mod scenario;
mod traffic;

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use lab::probe::Ping;
use lab::{Lab, Labs, sandbox};
use rustix::process::{Pid, Signal, kill_process};

use crate::scenario::Scenario;
use crate::traffic::{DEADLINE, NODES, Traffic, eventually};

const FAST_PATH: &str = "--fast-path=auto";

#[derive(Parser)]
struct Arguments {
    scenario: Scenario,
    released: PathBuf,
    current: PathBuf,
}

fn main() -> Result<()> {
    let Arguments { scenario, released, current } = Arguments::parse();
    let (released, current) = (&released.canonicalize()?, &current.canonicalize()?);
    ensure!(fs::read(released)? != fs::read(current)?, "the two programs are identical");
    sandbox::enter_own()?;
    // Not in $TMPDIR, which may be too long for the path of a Unix socket.
    let dir = tempfile::Builder::new().prefix("weft-upgrade-").tempdir_in("/tmp")?;
    let lab = traffic::cluster(&Labs::under(dir.path()), released, scenario)?;
    let traffic = Traffic::start(&lab, scenario)?;
    let mut cluster = Cluster { lab, traffic, scenario, released: released.clone(), steps: 0 };
    let outcome = cluster.run(current);
    if outcome.is_err() {
        for node in cluster.lab.nodes().iter().map(|node| &node.name) {
            eprintln!("--- log of {node}\n{}", fs::read_to_string(cluster.lab.log_path(node))?);
        }
    }
    let removed = cluster.lab.down();
    outcome.and(removed)
}

struct Cluster {
    lab: Lab,
    traffic: Traffic,
    scenario: Scenario,
    released: PathBuf,
    /// The number of completed steps.
    steps: u32,
}

impl Cluster {
    fn run(&mut self, current: &Path) -> Result<()> {
        let released = &self.released.clone();
        self.traffic.verify()?;

        let new = self.step("n1", "upgrade with --take-over", current, |cluster| {
            cluster.take_over(current, &[])
        })?;
        self.step("n1", "roll back by stopping the new daemon", released, |_| {
            end(new, Signal::TERM)
        })?;
        self.step("n2", "upgrade by stop and start", current, |cluster| {
            cluster.restart("n2", current)
        })?;
        if self.scenario.reaches_outside() {
            self.check_between_releases()?;
        }
        let new = self.step("n1", "upgrade with --take-over", current, |cluster| {
            cluster.take_over(current, &[])
        })?;
        self.step("n2", "roll back by stop and start", released, |cluster| {
            cluster.restart("n2", released)
        })?;
        self.step("n1", "roll back by killing the new daemon", released, |_| {
            end(new, Signal::KILL)
        })?;

        match self.scenario {
            Scenario::Defaults | Scenario::Userspace => {
                self.roll_back_from_the_fast_path(current)?;
            }
            Scenario::FastPath | Scenario::Encryption | Scenario::Links | Scenario::Sites => {
                self.roll_back_by_handover(current)?;
            }
            Scenario::Public => self.upgrade_all(current)?,
            Scenario::Applied | Scenario::Gateway => {
                let has_gateway = self.scenario == Scenario::Gateway;
                proxy_upgrade::run(&mut self.lab, released, current, has_gateway)?;
            }
        }
        println!("no other connection was lost: {}", self.traffic.finish()?);
        Ok(())
    }

    /// Runs `weft check` from a node of each version. It calls all nodes.
    fn check_between_releases(&self) -> Result<()> {
        for node in ["n1", "n2"] {
            println!("{node}: check the cluster");
            traffic::weft(&self.lab, node, &self.released, &["check"])?;
        }
        Ok(())
    }

    fn upgrade_all(&mut self, current: &Path) -> Result<()> {
        NODES.into_iter().try_for_each(|node| {
            self.step(node, "upgrade by stop and start", current, |cluster| {
                cluster.restart(node, current)
            })
        })
    }

    fn roll_back_by_handover(&mut self, current: &Path) -> Result<()> {
        let released = &self.released.clone();
        self.step("n1", "upgrade by stop and start", current, |cluster| {
            cluster.restart("n1", current)
        })?;
        // The daemon keeps carrying traffic until the lab is removed.
        self.step("n1", "roll back with --take-over", released, |cluster| {
            cluster.take_over(released, &[])
        })
        .map(drop)
    }

    /// The release must get the tunnel's port and serve the pods that were created for the kernel.
    fn roll_back_from_the_fast_path(&mut self, current: &Path) -> Result<()> {
        let released = &self.released.clone();
        self.step("n1", "upgrade by stop and start", current, |cluster| {
            cluster.restart("n1", current)
        })?;
        let mut new = self.step("n1", "turn the fast path on", current, |cluster| {
            let (new, admin) =
                (cluster.take_over(current, &[FAST_PATH])?, cluster.lab.admin("n1")?);
            eventually(|| {
                // By default, the previous daemon has the fast path too.
                ensure!(cluster.daemon("n1")? == Pid::from_child(&new), "it has not taken over");

                let status = admin.fast_path()?;
                ensure!(status.active, "the fast path is inactive: {:?}", status.reason);
                Ok(())
            })?;
            Ok(new)
        })?;
        let old = self.step("n1", "roll back with --take-over", released, |cluster| {
            cluster.take_over(released, &[])
        })?;
        new.kill()?;
        new.wait()?;
        // The policy does not apply to the pods that the steps have added.
        let target = self.lab.state().node("n2")?.pods.last().context("n2 has no pod")?;
        for pod in &self.lab.state().node("n1")?.pods {
            let report = Ping::new(target.addresses[0]).run(&self.lab.namespace(&pod.name)?)?;
            ensure!(report.is_ok(), "{} is unreachable: {report:?}", pod.name);
        }
        // It keeps carrying traffic until the lab is removed.
        drop(old);
        Ok(())
    }

    /// Runs `change`, after which `program` must serve `node` with all of its state and traffic.
    fn step<T>(
        &mut self,
        node: &str,
        title: &str,
        program: &Path,
        change: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        println!("{node}: {title}");
        let (state, resumed) = (self.state(node)?, self.flow_files_resumed(node)?);

        if self.running_program(node)? != program {
            self.traffic.allow_reset(node);
        }
        let changed = change(self)?;
        eventually(|| {
            let running = self.running_program(node)?;
            ensure!(running == program, "{node} runs {}", running.display());
            Ok(())
        })?;
        self.lab.wait_until_ready(node)?;
        self.lab.wait_for_map(&NODES, DEADLINE)?;
        eventually(|| {
            let now = self.state(node)?;
            ensure!(now == state, "the state of {node} changed from\n{state}\nto\n{now}");
            Ok(())
        })?;
        eventually(|| self.scenario.check(&self.lab))?;
        self.traffic.verify()?;
        // A rejected flow file is only logged. The releases' wording is fixed.
        let is_resumed = self.flow_files_resumed(node)? > resumed;
        ensure!(program != self.released || is_resumed, "the release rejected the flow file");

        // Make this daemon write a live and a released allocation for the next one to read.
        let (kept, deleted) = (self.lab.add_pod(node)?, self.lab.add_pod(node)?);
        self.lab.remove_pod(&deleted)?;
        self.lab.check_pod(&kept)?;
        self.steps += 1;
        if self.scenario.applies_objects() {
            // The same for an object and a deletion, which both versions must replicate.
            let [kept, deleted] = ["kept", "deleted"].map(|name| format!("{name}-{}", self.steps));
            let namespace =
                |name| format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}");
            let manifest = [&kept, &deleted].map(namespace).join("\n---\n");
            traffic::apply(&self.lab, node, program, &manifest)?;
            traffic::weft(&self.lab, node, program, &["delete", "--wait", "namespace", &deleted])?;
        }
        Ok(changed)
    }

    /// What a change of daemon must preserve: identity, subnets, pods, the state of
    /// the scenario and the absence of problems.
    fn state(&self, node: &str) -> Result<String> {
        let admin = self.lab.admin(node)?;
        let status = admin.status()?;
        let problems: Vec<_> = status.problems.iter().map(|problem| &problem.text).collect();
        ensure!(problems.is_empty(), "{node} reports {problems:?}");
        let subnets: Vec<_> = status.addresses.iter().map(|pool| pool.prefix).collect();
        let mut pods: Vec<_> =
            admin.pods()?.into_iter().map(|pod| (pod.container_id, pod.addresses)).collect();
        pods.sort();
        let more = self.scenario.state(&self.lab, node, &self.released)?;
        Ok(format!("{} {subnets:?} {pods:?} {more}", status.node_id))
    }

    fn flow_files_resumed(&self, node: &str) -> Result<usize> {
        Ok(fs::read_to_string(self.lab.log_path(node))?.matches("flows restored").count())
    }

    /// The process that listens on the node's admin socket.
    fn daemon(&self, node: &str) -> Result<Pid> {
        let stream = UnixStream::connect(self.lab.admin(node)?.socket())?;
        Ok(rustix::net::sockopt::socket_peercred(&stream)?.pid)
    }

    fn running_program(&self, node: &str) -> Result<PathBuf> {
        let pid = self.daemon(node)?;
        Ok(fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero()))?)
    }

    /// Starts a second daemon on n1. It ends with this process at the latest.
    fn take_over(&self, program: &Path, flags: &[&str]) -> Result<Child> {
        let log = self.lab.log_path("n1");
        let mut command = Command::new(program);
        command.args(["daemon", "--take-over", "--config"]).arg(log.with_file_name("weft.toml"));
        command.args(flags).stderr(File::options().append(true).open(log)?);
        self.lab.namespace("n1")?.start_inside(&mut command, true)?;
        Ok(command.spawn()?)
    }

    /// Replaces the daemon and the CNI plugin, as a package update does.
    fn restart(&mut self, node: &str, program: &Path) -> Result<()> {
        for name in ["weftd", "weft-cni"] {
            let link = self.lab.dir().join("bin").join(name);
            fs::remove_file(&link)?;
            symlink(program, link)?;
        }
        self.lab.stop(node)?;
        self.lab.start(node)
    }
}

fn end(mut daemon: Child, signal: Signal) -> Result<()> {
    kill_process(Pid::from_child(&daemon), signal).context("cannot signal the new daemon")?;
    let status = daemon.wait()?;
    ensure!(signal == Signal::KILL || status.success(), "the new daemon ended with {status}");
    Ok(())
}
