//! Handover between two daemons on one node. An update interrupts pod traffic for a fraction of a
//! second, and the node always has a daemon.
//!
//! ```text
//! old daemon                               new daemon, started with --take-over
//! carries pod traffic                      loads and compiles the objects
//! saves its flows           ◄─ hand over ─ sends the request
//! releases all resources    ─── lock ────► carries pod traffic
//! stands by until it is stopped
//! carries pod traffic       ◄── lock ───── exits for any reason
//! ```
//!
//! The lock on the state directory alone determines the active daemon. A failed request is
//! therefore harmless: the new daemon waits for the old one to exit.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use api::HAND_OVER_PATH;
use cni::rpc::Client;
use conf::NodeConfig;
use ipam::Ipam;
use kernel::fast_path;
use overlay::state_file;
use tokio::time::{Instant, sleep};

use super::objects::Loaded;
use super::recovery;
use super::source::Source;
use crate::renaming;
use crate::uninstall::FORMER_CONFIG;

/// Interval for polling the lock during a takeover. Pod traffic is interrupted meanwhile.
const TAKEOVER_POLL: Duration = Duration::from_millis(5);

/// Interval for polling the lock on standby, which may last for days.
const STANDBY_POLL: Duration = Duration::from_millis(200);

/// Interval between handover requests. A starting daemon does not answer until it carries traffic.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before a standby daemon first polls the lock, so that the new daemon gets it.
const HEAD_START: Duration = Duration::from_secs(1);

/// The behavior when another daemon is running with the same state directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handover {
    /// Fail to start.
    Refuse,
    /// Request a handover.
    TakeOver,
    /// Wait for the other daemon to exit.
    StandBy,
}

impl Handover {
    /// Makes this the active daemon.
    ///
    /// # Errors
    /// Fails if the state is unreadable, or if it is locked and `self` is [`Handover::Refuse`].
    pub(super) async fn acquire(self, settings: &NodeConfig) -> Result<Acquired> {
        let mut loaded = None;
        if self == Self::TakeOver && recovery::open_allocations(settings)?.is_err() {
            let early = Loaded::beside_running(settings).await.inspect_err(|error| {
                tracing::warn!(
                    "cannot load objects before the handover, so it takes longer: {error:#}"
                );
            });
            loaded = early.ok();
        }
        let ipam = self.lock(settings, loaded.as_mut()).await?;
        recovery::repair(settings)?;
        renaming::follow(settings, &ipam)?;
        Ok(Acquired { ipam, loaded })
    }

    /// Opens the IPAM store, whose lock makes this the active daemon.
    async fn lock(self, config: &NodeConfig, mut early: Option<&mut Loaded>) -> Result<Ipam> {
        if self == Self::StandBy {
            tracing::info!("standing by for the running daemon");
            sleep(HEAD_START).await;
        }
        let mut request = Request::default();
        loop {
            match recovery::open_allocations(config)? {
                Err(_locked) if self != Self::Refuse => {}
                opened => return Ok(opened?),
            }
            if self == Self::TakeOver
                && request.repeat(config).await
                && let Some(loaded) = early.take()
            {
                loaded.dns_sockets = super::names::reserve(&loaded.control).await?;
            }
            sleep(if self == Self::TakeOver { TAKEOVER_POLL } else { STANDBY_POLL }).await;
        }
    }
}

/// The lock on the state, with the objects if they were loaded before the handover.
pub(super) struct Acquired {
    ipam: Ipam,
    loaded: Option<Loaded>,
}

impl Acquired {
    /// Returns the control plane, with its objects loaded and in charge of the node.
    pub(super) async fn activate(
        self,
        settings: &NodeConfig,
        programs: Option<Result<fast_path::Loaded>>,
    ) -> Result<Loaded> {
        let (loaded, locked) = match self.loaded {
            Some(loaded) => (loaded, Some(self.ipam)),
            None => (Loaded::from_disk(settings, self.ipam).await?, None),
        };
        loaded.control.with(move |control| control.activate(locked, programs)).await??;
        Ok(loaded)
    }
}

/// The handover request. It is repeated while the other daemon runs, because an accepted request
/// may not have been completed.
#[derive(Debug, Default)]
struct Request {
    asked: Option<Instant>,
}

impl Request {
    /// Sends the request if it is due, and returns whether it was accepted.
    async fn repeat(&mut self, config: &NodeConfig) -> bool {
        if self.asked.is_some_and(|asked| asked.elapsed() < REQUEST_INTERVAL) {
            return false;
        }
        let client = Client::new(config.paths.socket());
        // This daemon adopts or removes the eBPF programs itself.
        // Without the parameter, release 0.1.3 would remove the fast path.
        let path = format!("{HAND_OVER_PATH}?keep_fast_path=true");
        let answer = client.post::<()>(&path, &()).await;
        if self.asked.replace(Instant::now()).is_none() {
            match &answer {
                Ok(()) => tracing::info!("taking over from the running daemon"),
                Err(error) => tracing::warn!(
                    "handover request failed; retrying until the running daemon hands over or \
                     exits: {error}"
                ),
            }
        }
        answer.is_ok()
    }
}

/// Re-executes this program in standby mode, which releases the daemon's threads, sockets, pod
/// devices and lock.
///
/// The standby process keeps the active `config`. The file of `source` may already be the new
/// daemon's, so it is read only on an explicit reload.
///
/// # Errors
/// Returns only if saving the configuration or the exec fails.
pub(super) fn stand_by(
    config: &NodeConfig,
    source: &Source,
    health_file: Option<&Path>,
) -> Result<()> {
    let in_force = config.paths.run.join(FORMER_CONFIG);
    state_file::write_with_mode(&in_force, &serde_json::to_vec(config)?, 0o600)?;
    // This works even if an update has replaced the executable.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("weftd").args(source.flags());
    command.arg("--stand-by").arg("--in-force").arg(in_force);
    if let Some(file) = health_file {
        command.arg("--health-file").arg(file);
    }
    Err(command.exec().into())
}

/// Reads the configuration that was active at the handover.
///
/// # Errors
/// Fails if the file is unreadable or was not written by [`stand_by`].
pub(super) fn in_force(file: &Path) -> Result<NodeConfig> {
    let text = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("{} is damaged", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_configuration_round_trips() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join(FORMER_CONFIG);
        for sample in ["../../conf/examples/minimal.toml", "../../conf/examples/full.toml"] {
            let config = conf::load(Path::new(sample)).unwrap();
            fs::write(&file, serde_json::to_vec(&config).unwrap()).unwrap();
            assert_eq!(in_force(&file).unwrap(), config, "{sample}");
        }
    }
}
