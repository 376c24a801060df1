//! A lab's daemons: starting them, waiting for them and stopping them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use overlay::path::probe::PathState;
use rustix::process::Signal;

use super::{KILL_LIMIT, Lab, READY_LIMIT, STOP_LIMIT};
use crate::clusters::Clusters;
use crate::daemon;
use crate::process::ProcessId;
use crate::state::NodeState;
use crate::wait::{Interrupted, Wait};

impl Lab {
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
        if let Err(error) = self.update_faults() {
            // A daemon that does not answer has to end all the more.
            eprintln!("the faults on {node} may lose counts: {error:#}");
        }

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
                Ok(status) if status.ready => Wait::Done(status.leases),
                Ok(status) => {
                    let problems: Vec<_> = status.problems.into_iter().map(|p| p.text).collect();
                    let lease = status.lease_state.name();
                    Wait::NotYet(format!("lease {lease}, {}", problems.join(", ")))
                }
                Err(error) => Wait::NotYet(format!("{error:#}")),
            })
        });
        let subnets = ready.map_err(|error| {
            if error.is::<Interrupted>() || self.check_daemon(state).is_err() {
                return error;
            }
            let tail = daemon::log_tail(&self.log_path(node));
            error.context(format!(
                "the daemon of {node} did not become ready; its log ends with\n{tail}"
            ))
        })?;
        self.note_subnets(node, subnets)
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

    /// Waits until the running, connected nodes of each cluster have working paths to each other.
    pub fn wait_for_paths(&self, limit: Duration) -> Result<()> {
        let clusters = Clusters::read(&self.dir)?;
        let is_up = |node: &&NodeState| node.daemon.is_some_and(ProcessId::is_alive) && !node.cut;
        let up = Vec::from_iter(self.state.nodes.iter().filter(is_up).map(|node| &node.name));

        self.interrupt.wait_for(limit, || {
            for node in &up {
                let seen = self.admin(node)?.nodes()?;
                let reaches = |peer: &str| {
                    let mut records = seen.iter().filter(|record| record.name == peer);
                    records.any(|record| {
                        let path = record.path.as_ref().map(|path| path.state);
                        record.state.is_active() && path == Some(PathState::Up)
                    })
                };
                let mut peers =
                    up.iter().filter(|peer| *peer != node && clusters.are_together(peer, node));
                if let Some(peer) = peers.find(|peer| !reaches(peer)) {
                    return Ok(Wait::NotYet(format!("{node} has no path to {peer}")));
                }
            }
            Ok(Wait::Done(()))
        })
    }

    /// Waits until every node knows all pods of its cluster, and every segment all of its nodes.
    pub fn wait_for_pods(&self) -> Result<()> {
        let clusters = Clusters::read(&self.dir)?;
        self.interrupt.wait_for(READY_LIMIT, || {
            let mut segments = Vec::new();
            for node in &self.state.nodes {
                let admin = self.admin(&node.name)?;
                let peers = self
                    .state
                    .nodes
                    .iter()
                    .filter(|other| clusters.are_together(&other.name, &node.name));
                if admin.map_pods()?.len() < peers.map(|peer| peer.pods.len()).sum() {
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
