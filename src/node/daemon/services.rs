//! The tasks that support Services: the LoadBalancer IP announcers and the health check server.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use announce::{self, Report, health_check};
use anyhow::{Context as _, Result};
use conf::BgpConfig;
use futures_util::FutureExt as _;
use overlay::node_id::NodeId;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::executor::{Executor, endless};
use crate::control::{SharedControl, Subject, follow_handovers};
use crate::route_expiry::Expiry;

const EXPIRY_RETRY: Duration = Duration::from_secs(5);

/// Starts both tasks and forwards their reports to the control plane.
pub(super) async fn start(control: &SharedControl, tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    let (me, (plans, incumbents), checks) = control
        .with(|control| (control.identity().id, control.all_plans(), control.health_checks()))
        .await?;
    let (report, mut reports) = watch::channel(Report::default());
    let replicas = control.with(|control| control.sharing().replica.subscribe()).await?;
    let (handovers, handing_over) = watch::channel(BTreeSet::new());
    // Other nodes take the addresses of an announcer that is late by a second, which resets connections.
    let executor = Executor::urgent("weft-announcer").context("cannot start the announcer")?;
    let announcer = announce::run_all(me, plans, incumbents, handing_over, report);
    tasks.spawn_on(endless("address announcer", announcer).boxed(), executor.handle());
    tasks.spawn(
        async move {
            // The announcer's thread lasts as long as this task.
            let _executor = executor;
            endless("handover monitor", follow_handovers(replicas, handovers)).await
        }
        .boxed(),
    );
    let shared = control.clone();
    tasks.spawn(
        async move {
            while reports.changed().await.is_ok() {
                let report = reports.borrow_and_update().clone();
                shared.with(|control| control.set_announced(report)).await?;
            }
            Ok(())
        }
        .boxed(),
    );
    let (problem, mut problems) = watch::channel(None);
    tasks.spawn(endless("health check server", health_check::run(checks, problem)).boxed());
    let shared = control.clone();
    tasks.spawn(
        async move {
            while problems.changed().await.is_ok() {
                let (topic, problem) =
                    (Subject::HealthChecks, problems.borrow_and_update().clone());
                shared.with(move |control| control.set_problem(topic, problem)).await?;
            }
            Ok(())
        }
        .boxed(),
    );
    Ok(())
}

/// Starts one task per configured BGP router.
pub(super) async fn start_bgp(
    config: &BgpConfig,
    control: &SharedControl,
    tasks: &mut JoinSet<Result<()>>,
) -> Result<()> {
    let (speaker, NodeId([.., a, b, c, d])) =
        control.with(|control| (control.bgp().speaker(), control.identity().id)).await?;
    if config.kernel_table.is_some() {
        tasks.spawn(endless("BGP interface check", speaker.clone().watch_host()).boxed());
    }
    if let Some(expiry) = control.with(|control| control.bgp().expiry()).await? {
        tasks.spawn(supervise_expiry(expiry, control.clone()).boxed());
    }
    for ix in 0..config.routers.len() {
        // Some routers reject an identifier that is not a unicast address.
        let id = Ipv4Addr::new(1 + a % 126, b, c, d);
        tasks.spawn(endless("BGP session", speaker.clone().run(config.clone(), ix, id)).boxed());
    }
    Ok(())
}

/// Keeps the process running that empties `kernel_table` after the daemon's end.
async fn supervise_expiry(expiry: Expiry, control: SharedControl) -> Result<()> {
    let report = |problem| control.with(|control| control.set_problem(Subject::BgpExpiry, problem));

    loop {
        let cause = match expiry.spawn() {
            Ok(mut process) => {
                report(None).await?;
                format!("has ended ({})", process.wait().await?)
            }
            Err(error) => format!("cannot start: {error}"),
        };

        let problem = format!(
            "the routes in table {} would outlast weftd, because the process that removes them {cause}. Retrying",
            expiry.table
        );
        report(Some(problem)).await?;
        sleep(EXPIRY_RETRY).await;
    }
}
