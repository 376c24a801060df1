//! The tasks that fill and store the flow log.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use flowlog::Query;
use share::tasks::run_blocking;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::control::{FlowLog, SharedControl, Subject};

const COLLECT_INTERVAL: Duration = Duration::from_millis(100);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between the records of the connections that are open but may be idle.
const OPEN_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval between additions to the archive. Each takes the edges of three intervals, and every 60th takes all.
const ARCHIVE_INTERVAL_S: u32 = 60;
const ARCHIVE_ROUNDS: u32 = 60;
/// How long the first packets wait in the meter for the names of other nodes' pods.
const NAMES_WAIT: Duration = Duration::from_secs(5);

/// Returns at once if the log is off.
pub(super) async fn run(control: SharedControl) -> Result<()> {
    let Some(log) = control.with(|control| control.flow_log()).await? else { return Ok(()) };
    let started = Instant::now();
    with(&log, FlowLog::load).await?;
    while !log.has_names() && started.elapsed() < NAMES_WAIT {
        sleep(COLLECT_INTERVAL).await;
    }
    tokio::try_join!(
        keep_collecting(&log),
        keep_saving(&log, &control),
        keep_adding_open(&log, &control),
        keep_archiving(&log, &control)
    )
    .map(drop)
}

/// Uses one thread, because the allocator would keep the tables' peak size for each thread of a pool.
#[expect(clippy::disallowed_methods, reason = "the meter has no event to wait for")]
async fn keep_collecting(log: &Arc<FlowLog>) -> Result<()> {
    let (log, (running, ended)) = (Arc::clone(log), oneshot::channel());
    let collect = move || {
        while !running.is_closed() {
            log.collect_unless_finished();
            thread::sleep(COLLECT_INTERVAL);
        }
    };
    thread::Builder::new()
        .name("flow-log".into())
        .spawn(collect)
        .context("cannot start the flow log")?;
    ended.await.context("the flow log panicked")
}

async fn keep_adding_open(log: &Arc<FlowLog>, control: &SharedControl) -> Result<()> {
    loop {
        let sockets = control.with(|control| control.established_connections()).await?;
        let log = Arc::clone(log);
        run_blocking(move || log.add_open(&sockets)).await.context("the flow log panicked")?;
        sleep(OPEN_INTERVAL).await;
    }
}

/// Keeps the edges of the nodes that may be removed.
async fn keep_archiving(log: &Arc<FlowLog>, control: &SharedControl) -> Result<()> {
    let mut round = 0;
    loop {
        sleep(Duration::from_secs(ARCHIVE_INTERVAL_S.into())).await;
        let query = Query {
            edges: true,
            archived: true,
            since_s: if round == 0 { u32::MAX } else { 3 * ARCHIVE_INTERVAL_S },
            ..Query::default()
        };

        let Some(report) = crate::admin::records_to_archive(control.clone(), query).await? else {
            round = 0;
            continue;
        };
        round = (round + 1) % ARCHIVE_ROUNDS;

        let log = Arc::clone(log);
        let saved = run_blocking(move || log.archive(report.edges)).await;
        if let Err(error) = saved.context("the flow log panicked")? {
            tracing::warn!("cannot save the archive of the flow log: {error:#}");
        }
    }
}

async fn keep_saving(log: &Arc<FlowLog>, control: &SharedControl) -> Result<()> {
    loop {
        let problem = with(log, |log| log.save(false)).await?.err().map(|error| {
            format!("cannot save the flow log, so a restart would lose its latest records: {error}")
        });
        control.with(|control| control.report_problem(Subject::FlowLogFile, problem)).await?;
        sleep(SAVE_INTERVAL).await;
    }
}

/// Saves the log for the next daemon, and gives up after `limit` in case the disk hangs.
pub(super) async fn finish(control: &SharedControl, limit: Duration) {
    let save = async {
        let Some(log) = control.with(|control| control.flow_log()).await? else { return Ok(()) };
        with(&log, |log| log.save(true)).await?
    };
    if let Err(why) = timeout(limit, save).await.context("timed out").flatten() {
        tracing::warn!("cannot save the flow log: {why:#}");
    }
}

async fn with<T: Send + 'static>(log: &Arc<FlowLog>, work: fn(&FlowLog) -> T) -> Result<T> {
    let log = Arc::clone(log);
    run_blocking(move || work(&log)).await.context("the flow log panicked")
}
