//! The task that looks up names on behalf of pods with domain rules.

use std::sync::Arc;

use anyhow::Result;
use dns::resolver::Resolver;
use tokio::task::JoinSet;

use crate::control::{OwnLookup, SharedControl};

/// Maximum number of queries in progress.
const QUERIES_MAX: usize = 256;

pub(super) async fn run(control: SharedControl) -> Result<()> {
    let recorder = control.with(|control| control.lookup_recorder()).await?;
    let Some(resolver) = control.with(|control| control.dns().cloned()).await? else {
        return std::future::pending().await;
    };

    let mut queries = JoinSet::new();
    loop {
        for lookup in recorder.next_own_lookups().await {
            if queries.len() >= QUERIES_MAX {
                queries.join_next().await.transpose()?;
            }
            queries.spawn(look_up(Arc::clone(&resolver), lookup));
        }
        while queries.try_join_next().transpose()?.is_some() {}
    }
}

/// A failed query records nothing. The pod's next attempt to connect repeats it.
async fn look_up(resolver: Arc<Resolver>, lookup: OwnLookup) {
    let OwnLookup { pod, name, is_ipv4 } = lookup;
    let request = match dns::question(&name, if is_ipv4 { "A" } else { "AAAA" }) {
        Ok(request) => request,
        Err(error) => return tracing::debug!(%pod, name, "cannot look up a name: {error}"),
    };

    let (answer, part) = resolver.answer(&request, pod).await;
    if !resolver.response(&request, &answer, part).record(pod) {
        tracing::debug!(%pod, name, "a lookup came too late for the next daemon");
    }
}
