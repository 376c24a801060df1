//! The lifecycle of the admin socket and metrics servers.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use conf::{MetricsListen, NodeConfig};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::STOP_TIMEOUT;
use crate::admin;
use crate::control::SharedControl;
use crate::networks::Footprint;

/// The running servers.
pub(super) struct Servers {
    socket: PathBuf,
    stop: watch::Sender<bool>,
    /// Notified when another daemon requests a handover.
    hand_over: Arc<Notify>,
    running: Vec<JoinHandle<std::io::Result<()>>>,
}

impl Servers {
    pub(super) async fn start(config: &NodeConfig, control: &SharedControl) -> Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let socket = config.paths.socket();
        let listener = admin::bind(&socket)
            .with_context(|| format!("cannot open the admin socket {}", socket.display()))?;
        let footprint = Footprint::of(config)?;
        let hand_over = Arc::new(Notify::new());
        let asked = Arc::clone(&hand_over);
        let admin = admin::serve(listener, control.clone(), footprint, asked, stopped.clone());
        let mut running = vec![tokio::spawn(admin)];
        if let MetricsListen::At(address) = config.metrics.listen {
            let listener = admin::bind_metrics(address).await.with_context(|| {
                format!(
                    "cannot serve metrics on {address}: set listen under [metrics] to a free address, or to \"off\""
                )
            })?;
            let metrics = admin::serve_metrics(listener, control.clone(), stopped);
            running.push(tokio::spawn(metrics));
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
