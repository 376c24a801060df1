//! Seed name resolution.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};

/// Resolution intervals: while some name is unresolved or some seed is silent, and otherwise.
const RESOLVE_RETRY: Duration = Duration::from_secs(2);
const RESOLVE_PAUSE: Duration = Duration::from_secs(30);

/// The resolved seed addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Resolved {
    pub(super) addresses: BTreeSet<SocketAddr>,
    /// Whether every name has been resolved at least once.
    pub(super) complete: bool,
    /// Whether any stands for this node.
    pub(super) has_own: bool,
}

/// Resolves seed names periodically in a separate task, so that slow DNS does not block gossip.
/// Omits this node's advertised address `own` and its socket's address `bound`. A notification of `silence`
/// brings the next lookup forward.
pub(super) fn spawn_resolver(
    seeds: Vec<String>,
    own: SocketAddr,
    bound: SocketAddr,
    silence: Arc<Notify>,
) -> watch::Receiver<Resolved> {
    let (publish, resolved) = watch::channel(Resolved::default());
    if !seeds.is_empty() {
        tokio::spawn(async move {
            let mut known = BTreeMap::new();
            while !publish.is_closed() {
                for seed in &seeds {
                    match resolve(seed, own.port()).await {
                        Ok(addresses) => {
                            known.insert(seed.clone(), addresses);
                        }
                        Err(error) => tracing::warn!(%seed, %error, "cannot resolve a seed"),
                    }
                }
                // Many hosts resolve their own name to a loopback address.
                let is_own = |seed: &SocketAddr| {
                    [own, bound].contains(seed)
                        || (seed.ip().is_loopback() && !own.ip().is_loopback())
                };
                let has_own = known.values().flatten().any(is_own);

                let addresses = known.values().flatten().copied();
                let addresses = addresses
                    .filter(|seed| !is_own(seed) && seed.is_ipv6() == own.is_ipv6())
                    .collect();
                let complete = known.len() == seeds.len();
                publish.send_if_modified(|published| {
                    let news = Resolved { addresses, complete, has_own };
                    let changed = *published != news;
                    *published = news;
                    changed
                });
                pause(complete, &silence).await;
            }
        });
    }
    resolved
}

/// Waits until the next lookup is due.
async fn pause(is_complete: bool, silence: &Notify) {
    tokio::time::sleep(RESOLVE_RETRY).await;
    if is_complete {
        tokio::select! {
            () = tokio::time::sleep(RESOLVE_PAUSE - RESOLVE_RETRY) => {}
            () = silence.notified() => {}
        }
    }
}

/// Finds the addresses of `host`, `host:port`, `address` or `[address]:port`.
///
/// # Errors
///
/// Fails if the name cannot be resolved or the port is invalid.
pub async fn resolve(seed: &str, default_port: u16) -> io::Result<Vec<SocketAddr>> {
    let bare = seed.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(seed);
    if let Ok(address) = bare.parse() {
        return Ok(vec![SocketAddr::new(address, default_port)]);
    }
    if let Ok(address) = seed.parse() {
        return Ok(vec![address]);
    }
    let (host, port) = match seed.rsplit_once(':') {
        Some((host, port)) => {
            let port = port.parse().map_err(|_| {
                io::Error::new(io::ErrorKind::InvalidInput, format!("`{port}` is not a port"))
            })?;
            (host, port)
        }
        None => (seed, default_port),
    };
    Ok(tokio::net::lookup_host((host, port)).await?.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_seed_formats_resolve() {
        let resolved = async |seed| resolve(seed, 7946).await.unwrap()[0].to_string();
        assert_eq!(resolved("192.0.2.1").await, "192.0.2.1:7946");
        assert_eq!(resolved("192.0.2.1:7").await, "192.0.2.1:7");
        assert_eq!(resolved("2001:db8::1").await, "[2001:db8::1]:7946");
        assert_eq!(resolved("[2001:db8::1]").await, "[2001:db8::1]:7946");
        assert_eq!(resolved("[2001:db8::1]:7").await, "[2001:db8::1]:7");
        assert!(resolve("host:port", 7946).await.is_err());
    }
}
