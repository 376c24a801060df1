//! Upgrades and rolls back the nodes of a cluster under traffic. `tests/compat/upgrade` runs it.
//!
//! Usage: `upgrade RELEASED_WEFT CURRENT_WEFT`

#![allow(clippy::print_stdout)]

mod traffic;

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use weft::lab::probe::Ping;
use weft::lab::{Lab, Labs, sandbox};

use crate::traffic::{DEADLINE, NODES, Traffic, eventually};

fn main() -> Result<()> {
    let programs: Vec<_> =
        std::env::args_os().skip(1).map(fs::canonicalize).collect::<Result<_, _>>()?;
    let [released, current] = &programs[..] else {
        bail!("usage: upgrade RELEASED_WEFT CURRENT_WEFT");
    };
    ensure!(fs::read(released)? != fs::read(current)?, "the two programs are identical");
    sandbox::enter_own()?;
    // Not in $TMPDIR, which may be too long for the path of a Unix socket.
    let dir = tempfile::Builder::new().prefix("weft-upgrade-").tempdir_in("/tmp")?;
    let lab = traffic::cluster(&Labs::under(dir.path()), released)?;
    let traffic = Traffic::start(&lab)?;
    let mut cluster = Cluster { lab, traffic, released: released.clone() };
    let outcome = cluster.run(current);
    if outcome.is_err() {
        for node in NODES {
            eprintln!("--- log of {node}\n{}", fs::read_to_string(cluster.lab.log_path(node))?);
        }
    }
    let removed = cluster.lab.down();
    outcome.and(removed)
}

struct Cluster {
    lab: Lab,
    traffic: Traffic,
    released: PathBuf,
}

impl Cluster {
    fn run(&mut self, current: &Path) -> Result<()> {
        let released = &self.released.clone();
        self.traffic.verify()?;

        let new =
            self.step("n1", "upgrade with --take-over", current, |it| it.take_over(current))?;
        self.step("n1", "roll back by stopping the new daemon", released, |_| {
            end(new, Signal::TERM)
        })?;
        self.step("n2", "upgrade by stop and start", current, |it| it.restart("n2", current))?;
        let new =
            self.step("n1", "upgrade with --take-over", current, |it| it.take_over(current))?;
        self.step("n2", "roll back by stop and start", released, |it| it.restart("n2", released))?;
        self.step("n1", "roll back by killing the new daemon", released, |_| {
            end(new, Signal::KILL)
        })?;

        self.roll_back_from_the_fast_path(current)?;
        println!("no connection was lost: {}", self.traffic.finish()?);
        Ok(())
    }

    /// The release must get the tunnel's port and serve the pods that were created for the kernel.
    fn roll_back_from_the_fast_path(&mut self, current: &Path) -> Result<()> {
        let released = &self.released.clone();
        self.step("n1", "upgrade by stop and start", current, |it| it.restart("n1", current))?;
        let mut new = self.step("n1", "turn the fast path on", current, |it| {
            let (new, admin) = (it.take_over(current)?, it.lab.admin("n1")?);
            eventually(|| {
                let status = admin.fast_path()?;
                ensure!(status.active, "the fast path is inactive: {:?}", status.reason);
                Ok(())
            })?;
            Ok(new)
        })?;
        let old =
            self.step("n1", "roll back with --take-over", released, |it| it.take_over(released))?;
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
        self.traffic.is_rollback.store(program == self.released, Ordering::Relaxed);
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
        self.traffic.verify()?;
        // A rejected flow file is only logged. The release's wording is fixed.
        let is_resumed = self.flow_files_resumed(node)? > resumed;
        ensure!(program != self.released || is_resumed, "the release rejected the flow file");

        // Make this daemon write a live and a released allocation for the next one to read.
        let (kept, deleted) = (self.lab.add_pod(node)?, self.lab.add_pod(node)?);
        self.lab.remove_pod(&deleted)?;
        self.lab.check_pod(&kept)?;
        Ok(changed)
    }

    /// What a change of daemon must preserve: identity, subnets, pods and the absence of problems.
    fn state(&self, node: &str) -> Result<String> {
        let admin = self.lab.admin(node)?;
        let status = admin.status()?;
        let problems: Vec<_> = status.problems.iter().map(|problem| &problem.text).collect();
        ensure!(problems.is_empty(), "{node} reports {problems:?}");
        let subnets: Vec<_> = status.addresses.iter().map(|pool| pool.prefix).collect();
        let mut pods: Vec<_> =
            admin.pods()?.into_iter().map(|pod| (pod.container_id, pod.addresses)).collect();
        pods.sort();
        Ok(format!("{} {subnets:?} {pods:?}", status.node_id))
    }

    fn flow_files_resumed(&self, node: &str) -> Result<usize> {
        Ok(fs::read_to_string(self.lab.log_path(node))?.matches("flows go on").count())
    }

    /// The executable of the process that listens on the node's admin socket.
    fn running_program(&self, node: &str) -> Result<PathBuf> {
        let stream = UnixStream::connect(self.lab.admin(node)?.socket())?;
        let pid = rustix::net::sockopt::socket_peercred(&stream)?.pid;
        Ok(fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero()))?)
    }

    /// Starts a second daemon on n1. It ends with this process at the latest.
    fn take_over(&self, program: &Path) -> Result<Child> {
        let log = self.lab.log_path("n1");
        let mut command = Command::new(program);
        command.args(["daemon", "--take-over", "--config"]).arg(log.with_file_name("weft.toml"));
        // As in the shipped DaemonSet.
        command.args((program != self.released).then_some("--fast-path=auto"));
        command.stderr(File::options().append(true).open(log)?);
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
