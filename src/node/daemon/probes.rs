//! The task that runs the readiness probes of local pods.

mod actions;
mod tls;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::control::{SharedControl, Target, now_unix_s};

/// Maximum interval between probes of a pod that has not passed yet.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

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
    let Some(probe) = &target.probe else {
        let failure = Some("Weft cannot run it; see `weft objects`".to_owned());
        control.update(move |control| control.probes().set_result(target, failure)).await?;
        return Ok(());
    };

    let address = SocketAddr::new(target.address, probe.port);
    let age = Duration::from_secs(now_unix_s().saturating_sub(target.created_unix_s));
    sleep(probe.initial_delay.saturating_sub(age)).await;
    let (mut is_ready, mut has_passed, mut streak) = (None, false, 0);
    loop {
        let result = timeout(probe.timeout, actions::run(address, &probe.action))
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
