//! The task that runs the readiness probes of local pods.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use conf::cluster::parse::probe::Probe;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::control::{SharedControl, Target, now_unix_s};

/// Maximum interval between probes of a pod that has not passed yet.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

const REDIRECTS_MAX: usize = 10;

pub(super) async fn run(control: SharedControl) -> Result<()> {
    let mut targets = control.with(|control| control.probes().targets()).await?;
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<Target, AbortHandle>::new());
    loop {
        let wanted = targets.borrow_and_update().clone();
        running
            .extract_if(.., |target, _| !wanted.contains(target))
            .for_each(|(_, task)| task.abort());
        for target in wanted {
            running
                .entry(target.clone())
                .or_insert_with(|| tasks.spawn(watch(control.clone(), target)));
        }
        tokio::select! {
            changed = targets.changed() => changed?,
            Some(ended) = tasks.join_next() => if !ended.as_ref().is_err_and(|error| error.is_cancelled()) {
                ended??;
            },
        }
    }
}

/// Probes one pod and reports each change. The first result counts without a threshold.
async fn watch(control: SharedControl, target: Target) -> Result<()> {
    let probe = &target.probe;
    let age = Duration::from_secs(now_unix_s().saturating_sub(target.created_unix_s));
    sleep(probe.initial_delay.saturating_sub(age)).await;
    let (mut is_ready, mut has_passed, mut streak) = (None, false, 0);
    loop {
        let result = timeout(probe.timeout, check(&target))
            .await
            .unwrap_or_else(|_| Err(anyhow!("timed out")));
        streak = if is_ready == Some(result.is_ok()) { 0 } else { streak + 1 };
        has_passed |= result.is_ok();
        if is_ready.is_none()
            || streak >= if result.is_ok() { probe.successes } else { probe.failures }
        {
            (is_ready, streak) = (Some(result.is_ok()), 0);
            let failure =
                result.err().map(|why| format!("port {}: {:.80}", probe.port, why.to_string()));
            let target = target.clone();
            control.update(move |control| control.probes().set_result(target, failure)).await?;
        }
        sleep(if has_passed { probe.period } else { FIRST_INTERVAL }).await;
    }
}

async fn check(Target { address, probe, .. }: &Target) -> Result<()> {
    let address = SocketAddr::new(*address, probe.port);
    let Some(mut path) = probe.path.clone() else {
        return Ok(TcpStream::connect(address).await.map(drop)?);
    };
    for _ in 0..=REDIRECTS_MAX {
        let response = get(address, &path, probe).await?;
        let status = response.status();
        ensure!(status.is_success() || status.is_redirection(), "HTTP status {}", status.as_u16());
        let location =
            response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        let location =
            location.map(|url| url.strip_prefix(&format!("http://{address}")).unwrap_or(url));
        // As in Kubernetes, a redirect to another host counts as a success.
        match location.filter(|path| {
            status.is_redirection() && path.starts_with('/') && !path.starts_with("//")
        }) {
            Some(next) => next.clone_into(&mut path),
            None => return Ok(()),
        }
    }
    bail!("too many redirects")
}

async fn get(address: SocketAddr, path: &str, probe: &Probe) -> Result<Response<Incoming>> {
    let stream = TcpStream::connect(address).await?;
    let request = probe
        .headers
        .iter()
        .fold(Request::get(path), |request, (name, value)| request.header(name, value));
    let mut request = request.header(header::CONNECTION, "close").body(String::new())?;
    request.headers_mut().entry(header::HOST).or_insert(address.to_string().try_into()?);
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // Errors of the connection also fail the request.
    let driver = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        response = sender.send_request(request) => Ok(response?),
        never = driver => never,
    }
}
