//! The lifecycle of the admin socket and metrics servers.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, Result};
use conf::{MetricsListen, NodeConfig};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::STOP_TIMEOUT;
use crate::admin;
use crate::control::{SharedControl, Subject};
use crate::networks::Footprint;

/// Interval between attempts to bind the metrics port.
const RETRY: Duration = Duration::from_secs(2);

/// The running servers.
pub(super) struct Servers {
    socket: PathBuf,
    stop: watch::Sender<bool>,
    /// Notified when another daemon requests a handover.
    hand_over: Arc<Notify>,
    running: Vec<JoinHandle<io::Result<()>>>,
}

impl Servers {
    pub(super) async fn start(config: &NodeConfig, control: &SharedControl) -> Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let socket = config.paths.socket();
        let listener = plumbing::socket::bind(&socket)
            .with_context(|| format!("cannot open the admin socket {}", socket.display()))?;
        let footprint = Footprint::of(config)?;
        let hand_over = Arc::new(Notify::new());
        let asked = Arc::clone(&hand_over);
        let admin = admin::serve(listener, control.clone(), footprint, asked, stopped.clone());
        let mut running = vec![tokio::spawn(admin)];
        if let MetricsListen::At(address) = config.metrics.listen {
            let bound = admin::bind_metrics(address).await;
            running.push(tokio::spawn(serve_metrics(address, bound, control.clone(), stopped)));
        }
        Ok(Self { socket, stop, hand_over, running })
    }

    /// Waits until another daemon requests a handover.
    pub(super) async fn hand_over(&self) {
        self.hand_over.notified().await;
    }

    /// Stops the servers, waiting a limited time for requests in progress.
    pub(super) async fn stop(mut self) {
        // Sending fails if all servers have already exited.
        let _ = self.stop.send(true);
        let deadline = Instant::now() + STOP_TIMEOUT;
        for server in &mut self.running {
            if timeout_at(deadline, server).await.is_err() {
                tracing::warn!(
                    "a client of the admin socket or metrics port keeps its connection open"
                );
            }
        }
        for server in self.running {
            server.abort();
        }
        // The next start replaces a leftover socket.
        let _ = fs::remove_file(self.socket);
    }
}

/// Serves metrics until `stop` is set. Any user can hold the port, so a failure to bind it is
/// reported and retried. `bound` is the result of the first attempt.
async fn serve_metrics(
    address: SocketAddr,
    mut bound: io::Result<TcpListener>,
    control: SharedControl,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()> {
    loop {
        let problem = bound.as_ref().err().map(|error| {
            format!(
                "cannot serve metrics and health checks on {address}: {error}. Retrying; stop the \
                 program that uses the port (`ss -lpn`), or change listen under [metrics]"
            )
        });
        let report =
            control.with(move |control| control.report_problem(Subject::MetricsPort, problem));
        report.await.map_err(io::Error::other)?;
        if let Ok(listener) = bound {
            return admin::serve_metrics(listener, control, stop).await;
        }
        if timeout_at(Instant::now() + RETRY, stop.wait_for(|stop| *stop)).await.is_ok() {
            return Ok(());
        }
        bound = admin::bind_metrics(address).await;
    }
}
