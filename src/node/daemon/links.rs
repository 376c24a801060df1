//! The tasks that connect a gateway's agent to the control plane, and that store the catalogs.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clusterset::gateway::{Agent, Command, Event};
use clusterset::link::LinkId;
use share::tasks::run_blocking;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::control::{SharedControl, resolve_gateway, save_catalogs};

/// The longest and the shortest interval between two exchanges with the agent.
const EXCHANGE_INTERVAL: Duration = Duration::from_millis(250);
const EXCHANGE_PAUSE: Duration = Duration::from_millis(20);

/// The minimum interval between two writes of the catalogs.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// The interval between lookups of the gateways' names. Those of a link that is up are in every twelfth round.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
const LOOKUP_ROUNDS: u32 = 12;

/// Building and storing a catalog may each take one part in this many of the time.
const DUTY: u32 = 10;

/// Does nothing until the cluster has a link.
pub(super) async fn run(control: SharedControl) -> Result<()> {
    let mut is_used = control.with(|control| control.links().is_used()).await?;
    is_used.wait_for(|is_used| *is_used).await?;
    tokio::try_join!(carry(&control), keep_saving(&control)).map(drop)
}

async fn carry(control: &SharedControl) -> Result<()> {
    let shared = loop {
        if let Some(shared) = control.with(|control| control.links().shared()).await? {
            break shared;
        }
        sleep(EXCHANGE_INTERVAL).await;
    };
    let ((commands, for_agent), (of_agent, events)) = (mpsc::channel(16), mpsc::channel(1));
    tokio::select! {
        () = Agent::new(shared, Instant::now()).run(for_agent, of_agent) => bail!("the gateway's agent exited unexpectedly"),
        result = exchange(control, commands, events) => result,
        result = follow_names(control) => result,
    }
}

async fn follow_names(control: &SharedControl) -> Result<()> {
    for round in (0..LOOKUP_ROUNDS).cycle() {
        sleep(LOOKUP_INTERVAL).await;
        let underlay = control.with(|control| control.links().underlay_address()).await?;
        let Some(underlay) = underlay else { continue };

        for host in
            control.with(move |control| control.links().names_to_resolve(round == 0)).await?
        {
            match resolve_gateway(&host, underlay).await {
                Ok(address) => {
                    control
                        .with(move |control| control.links().set_address_of(host, address))
                        .await?;
                }
                Err(error) if round == 0 => {
                    tracing::warn!(host, %error, "cannot resolve a gateway's name");
                }
                Err(error) => tracing::debug!(host, %error, "cannot resolve a gateway's name"),
            }
        }
    }
    Ok(())
}

async fn exchange(
    control: &SharedControl,
    commands: mpsc::Sender<Command>,
    mut events: mpsc::Receiver<Vec<(LinkId, Event)>>,
) -> Result<()> {
    let (mut batch, mut next_build) = (Vec::new(), Instant::now());
    loop {
        let (began, mut published) = (Instant::now(), None);
        if began >= next_build
            && let Some(build) = control.with(|control| control.links().publication()).await?
        {
            published = Some(run_blocking(build).await.context("building the catalog panicked")?);
            next_build = began + EXCHANGE_INTERVAL.max(DUTY * began.elapsed());
        }
        for command in control.update(|control| control.links().exchange(published, batch)).await? {
            commands.send(command).await?;
        }
        sleep(EXCHANGE_PAUSE).await;
        batch = timeout(EXCHANGE_INTERVAL, events.recv()).await.ok().flatten().unwrap_or_default();
    }
}

async fn keep_saving(control: &SharedControl) -> Result<()> {
    loop {
        let began = Instant::now();
        save(control).await?;
        sleep(SAVE_INTERVAL.max(DUTY * began.elapsed())).await;
    }
}

async fn save(control: &SharedControl) -> Result<()> {
    if let Some(unsaved) = control.with(|control| control.links().unsaved_catalogs()).await? {
        let result = run_blocking(move || save_catalogs(&unsaved))
            .await
            .context("storing the catalogs panicked")?;
        control.with(|control| control.links().catalogs_saved(result)).await?;
    }
    Ok(())
}

/// Saves the catalogs for the next daemon, and gives up after `limit` in case the disk hangs.
pub(super) async fn finish(control: &SharedControl, limit: Duration) {
    if let Err(why) = timeout(limit, save(control)).await.context("timed out").flatten() {
        tracing::warn!("cannot save the linked clusters' catalogs: {why:#}");
    }
}
