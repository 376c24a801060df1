//! The addresses of backends that have a host name.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dns::lookup::Resolver;
use http::StatusCode;
use objects::cluster::names::reachable_address;

use crate::routing::backend::Endpoint;
use crate::routing::reply::Reply;

/// How long addresses are used before the name is resolved again.
const REFRESH: Duration = Duration::from_secs(10);

/// How long they are used while that fails.
const STALE_MAX: Duration = Duration::from_secs(300);

pub(super) type Endpoints = Rc<[Arc<Endpoint>]>;

#[derive(Debug)]
struct Entry {
    endpoints: Endpoints,
    resolved_at: Instant,
    tried_at: Instant,
}

/// A cache. Only names from Ingresses and Services enter it.
#[derive(Debug, Default)]
pub(super) struct Names(RefCell<HashMap<(Arc<str>, u16), Entry>>);

impl Names {
    /// Resolves a name through `resolver`, or through the system's if that has no servers.
    pub(super) async fn resolve(
        &self,
        host: &Arc<str>,
        port: u16,
        resolver: &Resolver,
    ) -> Result<Endpoints, Reply> {
        let (key, now) = ((Arc::clone(host), port), Instant::now());
        let mut known = None;
        if let Some(entry) =
            self.0.borrow_mut().get_mut(&key).filter(|entry| now < entry.resolved_at + STALE_MAX)
        {
            if now < entry.tried_at + REFRESH {
                return Ok(Rc::clone(&entry.endpoints));
            }
            entry.tried_at = now;
            known = Some(Rc::clone(&entry.endpoints));
        }
        let addresses = match addresses(host, resolver).await {
            Ok(addresses) => addresses,
            Err(why) => {
                return known.ok_or_else(|| {
                    Reply::new(StatusCode::BAD_GATEWAY, format!("cannot resolve {host}: {why}"))
                });
            }
        };
        let endpoint = |ip| {
            let same = known
                .iter()
                .flat_map(|all| all.iter())
                .find(|endpoint| endpoint.address.ip() == ip);
            same.cloned()
                .unwrap_or_else(|| Arc::new(Endpoint::new(host, SocketAddr::new(ip, port))))
        };
        let endpoints: Endpoints = addresses.into_iter().map(endpoint).collect();
        let mut entries = self.0.borrow_mut();
        entries.retain(|_, entry| now < entry.resolved_at + STALE_MAX);
        entries.insert(
            key,
            Entry { endpoints: Rc::clone(&endpoints), resolved_at: now, tried_at: now },
        );
        Ok(endpoints)
    }
}

/// Returns the usable addresses of one family, IPv4 if there are any.
async fn addresses(host: &str, resolver: &Resolver) -> Result<Vec<IpAddr>, String> {
    let found = match host.parse() {
        Ok(address) => vec![address],
        Err(_) if resolver.name_servers.is_empty() => tokio::net::lookup_host((host, 0))
            .await
            .map_err(|error| error.to_string())?
            .map(|address| address.ip())
            .collect(),
        Err(_) => resolver.addresses(host).await,
    };
    // The proxy's own ports and cloud metadata services must stay out of reach.
    let usable = found
        .iter()
        .map(IpAddr::to_canonical)
        .filter(|ip| reachable_address(&ip.to_string()).is_ok());
    match usable.partition::<Vec<_>, _>(IpAddr::is_ipv4) {
        (ipv4, _) if !ipv4.is_empty() => Ok(ipv4),
        (_, ipv6) if !ipv6.is_empty() => Ok(ipv6),
        _ if found.is_empty() => Err("no address".into()),
        _ => Err("loopback and link-local addresses are not allowed".into()),
    }
}
