//! The processes of `weft ingress serve`.
//!
//! On Kubernetes there is one. With manifests, a [`supervisor`] owns the listeners and reads the
//! directory, and an unprivileged child serves requests. They talk through a [`feed`].

mod attach;
mod binder;
mod descriptors;
mod feed;
mod listeners;
mod options;
mod server;
mod supervisor;

use anyhow::{Context as _, Result};
use tokio::signal::unix::{SignalKind, signal};

pub use self::options::{RouteArgs, ServeArgs};

/// Runs until the process is asked to stop.
pub fn run(arguments: &ServeArgs) -> Result<()> {
    let config = arguments.node_config()?;
    plumbing::logging::start(&config);
    plumbing::raise_file_limit().context("cannot raise the limit of open files")?;
    if arguments.child {
        server::drop_privileges().context("cannot drop privileges")?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        match (arguments.child, arguments.kubernetes) {
            (true, _) => server::run_child(arguments, &config).await,
            (false, true) => server::run_in_cluster(arguments).await,
            (false, false) => supervisor::run(arguments, &config).await,
        }
    });
    runtime.shutdown_background();
    result
}

/// Returns a future that completes on SIGTERM or SIGINT.
fn termination() -> Result<impl Future<Output = ()>> {
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    Ok(async move {
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
    })
}
