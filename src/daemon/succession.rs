//! How one daemon follows another on its node: for an update, pods are without network for a fraction of a second, and never
//! without a daemon.
//!
//! ```text
//! former daemon                            newcomer, started with --take-over
//! carries the pods' traffic                reads its configuration
//! writes its flows down     ◄─ hand over ─ asks
//! lets go of everything     ─── lock ────► carries the pods' traffic
//! stands by, until it is told to stop
//! carries the pods' traffic ◄── lock ───── ends, for whatever reason
//! ```
//!
//! The lock on the state directory alone says who is the node's daemon. So nothing is lost if the asking fails: a
//! newcomer that is not heard waits for the former daemon's end.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cni::rpc::Client;
use conf::{NodeConfig, Settings};
use ipam::{Ipam, StoreError};
use overlay::state_file;
use tokio::time::{Instant, sleep};

use crate::api::HAND_OVER_PATH;
use crate::reload::Origin;
use crate::uninstall::{ALLOCATIONS, FORMER_CONFIG};

/// How often one who is to take over looks whether it is its turn: pods wait.
const LOOK: Duration = Duration::from_millis(20);

/// The same for one that stands by, which may be for days.
const LOOK_BY: Duration = Duration::from_millis(200);

/// How often a daemon is asked to hand over: one that starts hears nobody before it carries traffic.
const ASK: Duration = Duration::from_secs(1);

/// What a daemon that has handed over leaves to the newcomer before it looks for the first time.
const HEAD_START: Duration = Duration::from_secs(1);

/// What a daemon does where another one runs with the same state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handover {
    /// It does not start.
    Refuse,
    /// It asks the other one to hand over.
    TakeOver,
    /// It waits until the other one has ended.
    StandBy,
}

impl Handover {
    /// Opens the pods' allocations, whose lock makes this the node's daemon.
    ///
    /// # Errors
    /// When they cannot be read, or are another daemon's and that is to stay so.
    pub(super) async fn open(self, config: &NodeConfig) -> Result<Ipam> {
        let path = config.paths.state.join(ALLOCATIONS);
        if self == Self::StandBy {
            tracing::info!("stands by for the daemon that runs here");
            sleep(HEAD_START).await;
        }
        let mut request = Request::default();
        loop {
            match Ipam::open(&path) {
                Err(ipam::Error::Store(StoreError::Locked { .. })) if self != Self::Refuse => {}
                opened => return Ok(opened?),
            }
            if self == Self::TakeOver {
                request.repeat(config).await;
            }
            sleep(if self == Self::TakeOver { LOOK } else { LOOK_BY }).await;
        }
    }
}

/// The question to the daemon that runs whether it hands over. It is repeated for as long as that one runs: what was heard may
/// not have been done.
#[derive(Debug, Default)]
struct Request {
    asked: Option<Instant>,
}

impl Request {
    /// Asks, if it is time.
    async fn repeat(&mut self, config: &NodeConfig) {
        if self.asked.is_some_and(|asked| asked.elapsed() < ASK) {
            return;
        }
        let client = Client::new(config.paths.socket());
        let answer = client.post::<()>(HAND_OVER_PATH, &()).await;
        if self.asked.replace(Instant::now()).is_none() {
            match answer {
                Ok(()) => tracing::info!("takes over from the daemon that runs here"),
                Err(error) => tracing::warn!(
                    "the daemon that runs here is asked to hand over, again and again, until it does or ends: {error}"
                ),
            }
        }
    }
}

/// Makes this process one that stands by, with the same program and configuration. With it ends all that the daemon holds:
/// threads, sockets, pods' interfaces, the lock.
///
/// It goes on with what is in force, `config`: the file of `origin` may be the newcomer's by now, and is read again only when
/// somebody asks for that.
///
/// # Errors
/// When that fails. Otherwise this does not return.
pub(super) fn stand_by(
    config: &Settings,
    origin: &Origin,
    health_file: Option<&Path>,
) -> Result<()> {
    let in_force = config.paths.run.join(FORMER_CONFIG);
    state_file::write_with_mode(&in_force, &serde_json::to_vec(config)?, 0o600)?;
    // Also when an update has replaced the program's file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("weftd").arg("--config").arg(&origin.file);
    command.arg("--stand-by").arg("--in-force").arg(in_force);
    if let Some(name) = &origin.node_name {
        command.arg("--node-name").arg(name.as_str());
    }
    if let Some(file) = health_file {
        command.arg("--health-file").arg(file);
    }
    Err(command.exec().into())
}

/// Reads what was in force when this daemon handed over.
///
/// # Errors
/// When the file is not as [`stand_by`] has written it.
pub(super) fn in_force(file: &Path) -> Result<Settings> {
    let text = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("{} is damaged", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_goes_on_with_the_configuration_that_it_had() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join(FORMER_CONFIG);
        for sample in ["conf/examples/minimal.toml", "conf/examples/full.toml"] {
            let config = conf::load_settings(Path::new(sample)).unwrap();
            fs::write(&file, serde_json::to_vec(&config).unwrap()).unwrap();
            assert_eq!(in_force(&file).unwrap(), config, "{sample}");
        }
    }
}
