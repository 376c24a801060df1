//! The lifecycle of the DNS server.
//!
//! It listens before the first pod has a port and until the last one has none: a stub resolver
//! retries after a timeout, but gives up at once on ICMP port unreachable.
//!
//! It has its own threads, because pods decide how much work it gets. On the daemon's runtime, that
//! work would hold up gossip and the admin API.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use api::ProblemTopic;
use conf::DnsConfig;
use dns::{Dns, ReservedSockets};
use plan::outputs::ruleset::local_sockets::DNS_PORT;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::executor::Executor;
use crate::control::{SharedControl, Subject};

/// Number of threads for TCP and for the queries that need an upstream.
const THREADS: usize = 2;

/// Interval between attempts to bind a port that is in use.
const RETRY: Duration = Duration::from_secs(2);

/// How long a stopping daemon waits for the queries in its socket, and at most for upstreams.
const DRAIN_STEP: Duration = Duration::from_millis(100);
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// Takes over the queries of a daemon that has agreed to hand over.
pub(super) async fn reserve(control: &SharedControl) -> Result<ReservedSockets> {
    let addresses = control.with(|control| control.dns_addresses().borrow().clone()).await?;
    Ok(ReservedSockets::bind(&addresses, DNS_PORT).unwrap_or_else(|error| {
        tracing::info!("the running daemon does not share its DNS port: {error}");
        ReservedSockets::default()
    }))
}

/// With the fast path, leaves new queries to other nodes or a successor, and finishes those that have arrived.
pub(super) async fn drain(control: &SharedControl) -> Result<()> {
    let (resolver, has_fast_path) =
        control.with(|control| (control.dns().cloned(), control.data_path().wind_down())).await?;
    let (Some(resolver), true) = (resolver, has_fast_path) else { return Ok(()) };
    let end = Instant::now() + DRAIN_MAX;
    loop {
        tokio::time::sleep(DRAIN_STEP).await;
        if !resolver.is_waiting() || Instant::now() >= end {
            return Ok(());
        }
    }
}

/// A DNS server that follows the addresses that the control plane assigns to it.
pub(super) struct DnsServer {
    stop: watch::Sender<bool>,
    task: JoinHandle<Result<Dns>>,
    executor: Executor,
}

/// A server that no longer uses the control plane, and keeps answering.
pub(super) struct DetachedServer {
    dns: Dns,
    _executor: Executor,
}

impl DnsServer {
    /// Starts the server, unless cluster DNS is disabled. A port in use is reported and retried.
    pub(super) async fn start(
        config: &DnsConfig,
        control: &SharedControl,
        sockets: ReservedSockets,
    ) -> Result<Option<Self>> {
        let (resolver, mut addresses, mut on_53) = control
            .with(|control| {
                (control.dns().cloned(), control.dns_addresses(), control.dns_on_port_53())
            })
            .await?;
        let Some(resolver) = resolver else { return Ok(None) };
        let executor =
            Executor::new("weft-dns", THREADS).context("cannot start the DNS threads")?;
        let runtime = executor.handle().clone();
        let (stop, mut stopped) = watch::channel(false);
        let mut dns = {
            let _within = runtime.enter();
            Dns::start(config, &resolver, DNS_PORT, &stopped)
        };
        dns.adopt(sockets);
        let mut is_listening =
            listen(&mut dns, &runtime, &mut addresses, &mut on_53, control).await?;
        let control = control.clone();
        let task = tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = stopped.wait_for(|stop| *stop) => return Ok(dns),
                    changed = addresses.changed() => changed?,
                    changed = on_53.changed() => changed?,
                    () = tokio::time::sleep(RETRY), if !is_listening => {}
                }
                is_listening =
                    listen(&mut dns, &runtime, &mut addresses, &mut on_53, &control).await?;
            }
        });
        Ok(Some(Self { stop, task, executor }))
    }

    /// Releases the control plane.
    pub(super) async fn detach(self) -> Result<DetachedServer> {
        self.stop.send_replace(true);
        let dns = self.task.await.context("the DNS listener task panicked")??;
        Ok(DetachedServer { dns, _executor: self.executor })
    }
}

impl DetachedServer {
    /// Stops the server and waits until its sockets are closed.
    pub(super) async fn stopped(self) {
        self.dns.stopped().await;
    }
}

/// Binds the current addresses and reports a failure as a problem. Returns whether all are bound.
async fn listen(
    dns: &mut Dns,
    runtime: &Handle,
    addresses: &mut watch::Receiver<Vec<IpAddr>>,
    on_53: &mut watch::Receiver<bool>,
    control: &SharedControl,
) -> Result<bool> {
    let addresses = addresses.borrow_and_update().clone();
    let second_port = on_53.borrow_and_update().then_some(dns::PORT);
    let listened = {
        let _within = runtime.enter();
        dns.listen_also(&addresses, second_port)
    };
    let problem = listened.err().map(|error| {
        format!(
            "cluster DNS is unavailable: {error}. Stop the program that uses the port (`ss -lpn`), or set \
             `enabled = false` under [dns]. Sharing port 53 with a DNS server on the host requires nftables"
        )
    });
    let is_listening = problem.is_none();
    control
        .with(move |control| control.set_problem(Subject::Node(ProblemTopic::Dns), problem))
        .await?;
    Ok(is_listening)
}
