//! Where each exposed frontend leads, as far as that is known before a packet has an endpoint. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;

use vswitch::service::{EndpointState, Family, Frontend, Protocol, ServicePort};

/// A frontend other than a cluster IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entrance {
    /// `None` for a NodePort.
    pub address: Option<IpAddr>,
    /// The IP family.
    pub family: Family,
    /// The protocol.
    pub protocol: Protocol,
    /// The port that clients use.
    pub port: u16,
}

/// What the usable endpoints of an [`Entrance`] have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Destination {
    /// Their address, if there is only one.
    pub address: Option<IpAddr>,
    /// Their port if there is only one, and otherwise that of the entrance.
    pub port: u16,
}

/// The destinations of all entrances, with change tracking.
#[derive(Debug, Default)]
pub struct Destinations {
    current: BTreeMap<Entrance, Destination>,
    /// The entrances of each table entry that has any, by name and family.
    entries: BTreeMap<(String, Family), Vec<Entrance>>,
    changed: BTreeSet<Entrance>,
}

impl Destinations {
    pub(super) fn add(&mut self, service: &ServicePort) {
        let usable =
            || service.endpoints.iter().filter(|it| it.state != EndpointState::Unavailable);

        let mut entrances = Vec::new();
        for frontend in &service.frontends {
            if matches!(frontend, Frontend::ClusterIp { .. }) {
                continue;
            }

            let (address, port) = frontend.place();
            let entrance =
                Entrance { address, family: service.family, protocol: service.protocol, port };
            let destination = Destination {
                address: common(usable().map(|endpoint| endpoint.address)),
                port: common(usable().map(|endpoint| endpoint.port)).unwrap_or(port),
            };
            self.current.insert(entrance, destination);
            entrances.push(entrance);
        }

        if !entrances.is_empty() {
            self.changed.extend(&entrances);
            self.entries.insert((service.name.clone(), service.family), entrances);
        }
    }

    pub(super) fn remove(&mut self, entry: &(String, Family)) {
        for entrance in self.entries.remove(entry).unwrap_or_default() {
            self.current.remove(&entrance);
            self.changed.insert(entrance);
        }
    }

    /// Returns the entrances that may have changed since the last call. A removed one has no destination.
    pub fn take_changes(&mut self) -> BTreeMap<Entrance, Option<Destination>> {
        let changed = mem::take(&mut self.changed).into_iter();
        changed.map(|entrance| (entrance, self.current.get(&entrance).copied())).collect()
    }
}

/// Returns the value that all `values` have.
fn common<T: PartialEq>(mut values: impl Iterator<Item = T>) -> Option<T> {
    let first = values.next()?;
    values.all(|value| value == first).then_some(first)
}

#[cfg(test)]
mod tests {
    use vswitch::service::{Algorithm, Endpoint, TrafficPolicy};

    use super::*;

    fn endpoint(host: u8, port: u16, state: EndpointState) -> Endpoint {
        Endpoint { address: [10, 244, 1, host].into(), port, is_local: true, is_near: true, state }
    }

    fn service(endpoints: Vec<Endpoint>) -> ServicePort {
        ServicePort {
            name: "web".to_owned(),
            family: Family::V4,
            protocol: Protocol::Tcp,
            frontends: vec![
                Frontend::ClusterIp { address: [10, 96, 0, 7].into(), port: 80 },
                Frontend::NodePort { port: 30_080 },
            ],
            endpoints,
            internal_policy: TrafficPolicy::Cluster,
            external_policy: TrafficPolicy::Cluster,
            algorithm: Algorithm::Random,
            affinity: None,
        }
    }

    #[test]
    fn a_destination_has_only_what_all_usable_endpoints_share() {
        let ready = endpoint(2, 8080, EndpointState::Ready);
        let exact = Destination { address: Some(ready.address), port: 8080 };
        let unknown = Destination { address: None, port: 30_080 };

        for (endpoints, expected) in [
            (vec![], unknown),
            (vec![ready], exact),
            (vec![ready, endpoint(3, 9090, EndpointState::Unavailable)], exact),
            (
                vec![ready, endpoint(3, 8080, EndpointState::Draining)],
                Destination { port: 8080, ..unknown },
            ),
            (vec![ready, endpoint(3, 9090, EndpointState::Ready)], unknown),
        ] {
            let mut destinations = Destinations::default();
            destinations.add(&service(endpoints));
            assert_eq!(Vec::from_iter(destinations.take_changes().into_values()), [Some(expected)]);

            destinations.remove(&("web".to_owned(), Family::V4));
            assert_eq!(Vec::from_iter(destinations.take_changes().into_values()), [None]);
        }
    }
}
