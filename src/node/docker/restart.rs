//! Starts the containers that Docker could not restart while the node was not ready.
//!
//! Docker tries only once after a boot, and the network or the daemon may come up much later.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::engine::Engine;
use super::relay::Plugin;
use crate::control::SharedControl;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs once, when the node with the admin socket `admin` has become ready.
pub(crate) async fn run(control: SharedControl, admin: PathBuf) -> Result<()> {
    let drivers = drivers_of(&admin);
    if drivers.is_empty() {
        return Ok(());
    }

    while control.with(|control| control.docker().check_ready()).await?.is_err() {
        sleep(RETRY_INTERVAL).await;
    }

    // An Engine that starts later finds the node ready. One that is starting listens, but does not answer.
    while let Ok(engine) = Engine::of(&control).await
        && engine.is_listening().await
    {
        match engine.failed_restarts(&drivers).await {
            Ok(names) => {
                for name in names {
                    start(&engine, &name).await;
                }
                break;
            }
            Err(why) => tracing::debug!("cannot list the stopped Docker containers: {why:#}"),
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

fn drivers_of(admin: &Path) -> BTreeSet<String> {
    let plugins = Plugin::all_of(admin);
    let names = plugins.iter().filter_map(|plugin| plugin.spec.file_stem()?.to_str());
    names.map(str::to_owned).collect()
}

async fn start(engine: &Engine, container: &str) {
    match engine.start(container).await {
        Ok(()) => tracing::info!(container, "started a container that Docker could not restart"),
        Err(why) => tracing::warn!(container, "cannot restart a Docker container: {why:#}"),
    }
}
