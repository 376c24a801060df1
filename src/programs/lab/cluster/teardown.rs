//! The removal of a lab's processes, namespaces and files.

use std::fs::{self};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use super::{KILL_LIMIT, Lab, READY_LIMIT, STOP_LIMIT};
use crate::namespace::{self, Namespace};
use crate::process::{self};
use crate::program_files;
use crate::state::{self};
use crate::wait::{Interrupt, Wait};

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

    pub(super) fn tear_down_namespace(&self, name: &str) -> Result<()> {
        let namespace = self.namespace(name)?;
        let mut errors = Errors::default();
        errors.note(kill_all_in(std::slice::from_ref(&namespace)));
        let context = || format!("removing namespace {name}");
        errors.note(namespace.remove().with_context(context));
        errors.into_result()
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

/// Collects errors from steps that continue after a failure.
#[derive(Debug, Default)]
pub(super) struct Errors(Vec<anyhow::Error>);

impl Errors {
    pub(super) fn note(&mut self, result: Result<()>) {
        self.0.extend(result.err());
    }

    pub(super) fn into_result(mut self) -> Result<()> {
        if self.0.len() > 1 {
            let texts: Vec<String> = self.0.iter().map(|error| format!("{error:#}")).collect();
            bail!(texts.join("; "));
        }
        self.0.pop().map_or(Ok(()), Err)
    }
}
