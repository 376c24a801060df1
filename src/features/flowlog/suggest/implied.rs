//! The traffic that the same clients will send sooner or later: to the other endpoints of a Service, and DNS over
//! the other protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::directory::ServiceEntry;
use crate::model::{Edge, Kind};

const DNS_PORT: u16 = 53;

pub(super) struct Services<'s>(BTreeMap<&'s str, Vec<&'s ServiceEntry>>);

impl<'s> Services<'s> {
    pub(super) fn new(entries: &'s [ServiceEntry]) -> Self {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        entries.iter().for_each(|entry| all.entry(entry.service.as_str()).or_default().push(entry));
        Self(all)
    }

    /// Returns the edges that `observed` implies, which may include itself.
    pub(super) fn implied_by(&self, observed: &Edge) -> Vec<Edge> {
        let mut all = Vec::new();
        if observed.port == DNS_PORT && observed.server.kind != Kind::Dns {
            all.extend(
                ["TCP", "UDP"]
                    .map(|protocol| Edge { protocol: protocol.into(), ..observed.clone() }),
            );
        }

        for entry in self.ports_of(observed) {
            all.extend(entry.backends.iter().map(|backend| Edge {
                server: Arc::clone(&backend.server),
                protocol: Arc::clone(&entry.protocol),
                port: backend.port,
                own_node: false,
                ..observed.clone()
            }));
        }
        all
    }

    /// Returns the Service port of an edge, and for DNS also that of the other protocol.
    fn ports_of(&self, edge: &Edge) -> Vec<&'s ServiceEntry> {
        let Some((service, port_name)) =
            edge.service.as_deref().and_then(|name| name.split_once(':'))
        else {
            return Vec::new();
        };
        let mut ports = self.0.get(service).cloned().unwrap_or_default();

        let is_used =
            |entry: &ServiceEntry| entry.port_name == port_name && entry.protocol == edge.protocol;
        let is_dns = ports.iter().any(|entry| is_used(entry) && entry.port == DNS_PORT);
        ports.retain(|entry| is_used(entry) || (is_dns && entry.port == DNS_PORT));
        ports
    }
}
