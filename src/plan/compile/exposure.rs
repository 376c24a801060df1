//! The Service frontends that the host serves. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vswitch::service::{Family, Frontend, Protocol, ServicePort};

/// A frontend that the host serves. Cluster IPs are routed to the switch instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exposed {
    /// A port on every local address that serves node ports.
    NodePort(Family, Protocol, u16),
    /// A single port on a shared address: an external IP, a host port, or a LoadBalancer IP that is
    /// not from Weft's pool.
    Port(IpAddr, Protocol, u16),
    /// All ports of a LoadBalancer IP from Weft's pool.
    Address(IpAddr),
}

/// The set of exposed frontends, with change tracking.
#[derive(Debug, Default)]
pub struct Exposure {
    /// Number of Service ports that expose each frontend.
    counts: BTreeMap<Exposed, usize>,
    /// The frontends of each table entry that has any, by name and family.
    entries: BTreeMap<(String, Family), Vec<Exposed>>,
    /// Frontends that may have changed since the last [`Exposure::take_changed`].
    changed: BTreeSet<Exposed>,
}

impl Exposure {
    /// Records that a Service port was added to the table. `is_dedicated` is whether a LoadBalancer
    /// IP has no other use.
    pub(super) fn add(&mut self, port: &ServicePort, is_dedicated: impl Fn(IpAddr) -> bool) {
        let items: Vec<Exposed> = exposed_by(port, is_dedicated).collect();
        for item in &items {
            *self.counts.entry(*item).or_default() += 1;
            self.changed.insert(*item);
        }
        if !items.is_empty() {
            self.entries.insert((port.name.clone(), port.family), items);
        }
    }

    /// Returns the frontends of a table entry.
    pub(super) fn of(&self, entry: &(String, Family)) -> &[Exposed] {
        self.entries.get(entry).map_or(&[], Vec::as_slice)
    }

    /// Records that an entry was removed from the table.
    pub(super) fn remove(&mut self, entry: &(String, Family)) {
        for item in self.entries.remove(entry).unwrap_or_default() {
            self.changed.insert(item);
            if let Some(count) = self.counts.get_mut(&item) {
                *count -= 1;
                if *count == 0 {
                    self.counts.remove(&item);
                }
            }
        }
    }

    /// Iterates over the exposed frontends.
    pub fn iter(&self) -> impl Iterator<Item = Exposed> {
        self.counts.keys().copied()
    }

    /// Whether `item` is exposed.
    pub fn holds(&self, item: Exposed) -> bool {
        self.counts.contains_key(&item)
    }

    /// Returns the frontends that may have been added or removed since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<Exposed> {
        std::mem::take(&mut self.changed)
    }
}

/// Returns the frontends that a Service port exposes.
fn exposed_by(
    port: &ServicePort,
    is_dedicated: impl Fn(IpAddr) -> bool,
) -> impl Iterator<Item = Exposed> {
    let (family, protocol) = (port.family, port.protocol);
    port.frontends.iter().filter_map(move |frontend| match *frontend {
        Frontend::ClusterIp { .. } => None,
        Frontend::NodePort { port } => Some(Exposed::NodePort(family, protocol, port)),
        Frontend::LoadBalancer { address, .. } if is_dedicated(address) => {
            Some(Exposed::Address(address))
        }
        Frontend::ExternalIp { address, port }
        | Frontend::HostPort { address, port }
        | Frontend::LoadBalancer { address, port, .. } => {
            Some(Exposed::Port(address, protocol, port))
        }
    })
}

#[cfg(test)]
mod tests {
    use vswitch::service::{Algorithm, TrafficPolicy};

    use super::*;

    fn port(number: u16) -> ServicePort {
        let balancer: IpAddr = [192, 0, 2, 9].into();
        ServicePort {
            name: number.to_string(),
            family: Family::V4,
            protocol: Protocol::Tcp,
            frontends: vec![
                Frontend::ClusterIp { address: [10, 96, 0, 7].into(), port: number },
                Frontend::LoadBalancer { address: balancer, port: number, source_ranges: vec![] },
                Frontend::NodePort { port: 30_000 + number },
            ],
            endpoints: Vec::new(),
            internal_policy: TrafficPolicy::Cluster,
            external_policy: TrafficPolicy::Cluster,
            algorithm: Algorithm::Random,
            affinity: None,
        }
    }

    #[test]
    fn address_stays_exposed_until_last_port_is_removed() {
        let mut exposure = Exposure::default();
        let balancer = Exposed::Address([192, 0, 2, 9].into());
        let node_port = |number| Exposed::NodePort(Family::V4, Protocol::Tcp, number);
        exposure.add(&port(80), |_| true);
        exposure.add(&port(443), |_| true);
        assert_eq!(exposure.take_changed().len(), 3, "cluster IPs are not exposed");
        exposure.remove(&("80".to_owned(), Family::V4));
        assert!(exposure.holds(balancer) && !exposure.holds(node_port(30_080)));
        assert_eq!(exposure.take_changed(), [node_port(30_080), balancer].into());
        exposure.remove(&("443".to_owned(), Family::V4));
        assert_eq!(exposure.iter().count(), 0);
    }
}
