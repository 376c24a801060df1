//! Address lookups for programs that cannot use the system's resolver.

use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::{Name, RecordType};

use super::cache::Key;
use super::failover;

/// Returns the IPv4 addresses of a fully qualified name, or else its IPv6 addresses.
pub(crate) async fn addresses(host: &str, servers: &[SocketAddr]) -> Vec<IpAddr> {
    let Ok(name) = Name::from_ascii(format!("{host}.")) else { return Vec::new() };
    for kind in [RecordType::A, RecordType::AAAA] {
        let question = Key { name: name.clone(), kind, dnssec: (false, false) };
        let Some((_, reply)) = failover::ask(servers.to_vec(), &question, |_, _| {}).await else {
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
