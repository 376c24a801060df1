//! The withdrawal of a stopped daemon's routes, which routers would keep for the restart time.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use conf::{BgpConfig, BgpRouter};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{Local, Session, addresses, socket};

/// Time limit of the session from one source address.
const ATTEMPT_MAX: Duration = Duration::from_secs(2);

/// Maximum number of source addresses tried per router.
const SOURCES_MAX: usize = 3;

/// The BGP identifier of a session from an IPv6 address. Any unicast address serves for a moment.
const ANY_ID: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// Has each router drop this node's routes. Returns a description of each failure.
pub async fn withdraw_all(config: &BgpConfig, node: Option<&str>) -> Vec<String> {
    let mut config = config.clone();
    if std::mem::take(&mut config.restart_time_s) == 0 {
        return Vec::new();
    }
    // Where the node's name or labels are unknown, any router may have its routes.
    config
        .routers
        .retain(|router| router.node_name().zip(node).is_none_or(|(name, own)| name == own));
    let attempts = config.routers.iter().map(async |router| {
        let error = withdraw(&config, router).await.err()?;
        Some(format!("cannot withdraw the routes from {}: {error:#}", router.address))
    });
    futures_util::future::join_all(attempts).await.into_iter().flatten().collect()
}

async fn withdraw(config: &BgpConfig, router: &BgpRouter) -> Result<()> {
    let own = overlay::interfaces::interfaces()?;
    if router
        .nodes
        .is_some_and(|nodes| !own.iter().any(|interface| nodes.contains(interface.address)))
    {
        return Ok(());
    }
    let mut result = Ok(());
    for source in addresses::sources(router, |_| true)?.into_iter().take(SOURCES_MAX) {
        let attempt = timeout(ATTEMPT_MAX, open_and_close(config, router, source)).await;
        result = attempt.context("no response").flatten();
        if result.is_ok() {
            break;
        }
    }
    result
}

/// A router drops its stale routes when a session returns without graceful restart (RFC 4724 §4.2).
async fn open_and_close(config: &BgpConfig, router: &BgpRouter, source: IpAddr) -> Result<()> {
    let mut stream = socket::connect(config, router, source).await?;
    let local = Local {
        config: config.clone(),
        id: if let IpAddr::V4(v4) = source { v4 } else { ANY_ID },
        next_hops: addresses::next_hops(stream.local_addr()?, &[])?,
        has_restarted: false,
    };
    let (mut session, mut buffer) = (Session::new(local, router.asn, Instant::now())?, [0; 4096]);
    while session.progress().is_none() {
        stream.write_all(&session.take_output()).await?;
        let len = stream.read(&mut buffer).await?;
        ensure!(len > 0, "the router closed the connection");
        session.receive(&buffer[..len], Instant::now())?;
        session.poll(&BTreeSet::new(), Instant::now())?;
    }
    session.cease()?;
    stream.write_all(&session.take_output()).await?;
    // Closing with unread input would reset the connection, and might discard the output.
    while stream.read(&mut buffer).await.is_ok_and(|len| len > 0) {}
    Ok(())
}
