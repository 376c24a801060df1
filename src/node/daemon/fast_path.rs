//! The decision whether this daemon uses the kernel fast path.

use anyhow::{Context as _, Result, anyhow, ensure};
use api::fast_path::{FastPathStatus, PATH};
use cni::rpc::{Client, ClientError};
use conf::{FastPathMode, Settings};
use kernel::fast_path::Loaded;
use share::tasks::run_blocking;

/// Loads the programs without attaching them, or returns `None` if the fast path is off.
///
/// # Errors
/// Fails if the fast path is required and unavailable, so that a running daemon is left alone.
pub(super) async fn prepare(settings: &Settings) -> Result<Option<Result<Loaded>>> {
    match settings.fast_path.mode {
        FastPathMode::Off => Ok(None),
        FastPathMode::Required => {
            let loaded =
                load(settings).await.context("the fast path is required but unavailable")?;
            Ok(Some(Ok(loaded)))
        }
        // The programs would forward only while the daemon is down, and then without the faults.
        FastPathMode::Auto if settings.testing.is_active() => {
            Ok(Some(Err(anyhow!("the settings under [testing] need every packet in the switch"))))
        }
        FastPathMode::Auto => Ok(Some(load(settings).await)),
    }
}

async fn load(settings: &Settings) -> Result<Loaded> {
    let running = Client::new(settings.paths.socket()).get::<FastPathStatus>(PATH).await;
    ensure!(
        !matches!(running, Err(ClientError::Refused { status: 404, .. })),
        "the previous daemon is of release 0.1.0, which could not resume after this one if the \
         kernel held the tunnel's port. Restart weftd once that daemon is gone"
    );

    super::startup::step("loading the eBPF programs");
    let settings = settings.clone();
    run_blocking(move || kernel::fast_path::load(&settings)).await?
}
