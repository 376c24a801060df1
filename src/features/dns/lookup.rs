//! Address lookups for programs that cannot use the system's resolver.

use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::{Name, RecordType};
use serde::{Deserialize, Serialize};

use super::cache::Key;
use super::failover;
use super::sockets::Sockets;

/// The cluster's DNS.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Resolver {
    /// The servers to ask.
    pub name_servers: Vec<SocketAddr>,
    /// The cluster's domain.
    pub domain: Option<String>,
}

impl Resolver {
    /// Returns the addresses of a name, which may be `SERVICE.NAMESPACE` or end with `.svc`.
    pub async fn addresses(&self, host: &str) -> Vec<IpAddr> {
        for name in self.full_names(host) {
            let found = addresses(&name, &self.name_servers).await;
            if !found.is_empty() {
                return found;
            }
        }
        Vec::new()
    }

    /// The name itself comes first, so that a namespace called `com` cannot capture `example.com`.
    fn full_names(&self, host: &str) -> Vec<String> {
        match (&self.domain, host.rsplit_once('.')) {
            (Some(domain), Some((_, "svc"))) => vec![format!("{host}.{domain}")],
            (Some(domain), Some(_)) => vec![host.to_owned(), format!("{host}.svc.{domain}")],
            (None, _) | (_, None) => vec![host.to_owned()],
        }
    }
}

/// Returns the IPv4 addresses of a fully qualified name, or else its IPv6 addresses.
async fn addresses(host: &str, servers: &[SocketAddr]) -> Vec<IpAddr> {
    let Ok(name) = Name::from_ascii(format!("{host}.")) else { return Vec::new() };
    for kind in [RecordType::A, RecordType::AAAA] {
        let question = Key { name: name.clone(), kind, dnssec: (false, false) };
        let servers = servers.iter().copied().collect();
        let Some((_, reply)) = failover::ask(&Sockets::Host, servers, &question, |_, _| {}).await
        else {
            break;
        };
        let found: Vec<IpAddr> =
            reply.answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect();
        if !found.is_empty() {
            return found;
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_get_the_cluster_domain() {
        let resolver = Resolver { domain: Some("cluster.local".into()), ..Resolver::default() };
        assert_eq!(resolver.full_names("app.shop.svc"), ["app.shop.svc.cluster.local"]);
        assert_eq!(resolver.full_names("app.shop"), ["app.shop", "app.shop.svc.cluster.local"]);
        let old: Resolver = serde_json::from_str(r#"{"name_servers": ["10.96.0.10:53"]}"#).unwrap();
        assert_eq!(old.full_names("app.shop.svc"), ["app.shop.svc"]);
    }
}
