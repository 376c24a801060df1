//! The addresses and ports that Services have been given without an API server.
//!
//! One node records them among the applied objects. A Service then keeps them, whatever other
//! Services ask for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::address_pools::Pools;
use super::object::{IpFamily, ObjectName};
use super::service_map::ServiceView;

/// What one Service has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holding {
    /// When the Service was first recorded. Of two records with the same value, the older one counts.
    pub since: Arc<str>,
    /// When its ServiceExport was first recorded, if that has no `creationTimestamp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exported: Option<Arc<str>>,
    cluster_ips: Vec<IpAddr>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    node_ports: Vec<NodePort>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) load_balancer_ips: Vec<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct NodePort {
    /// The Service's port, or 0 for its health check.
    port: u16,
    number: u16,
}

/// Something that a Service can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    Address(IpAddr),
    NodePort(u16),
}

/// A record to write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit {
    /// The Service.
    pub id: ObjectName,
    /// `None` deletes the record.
    pub holding: Option<Holding>,
}

impl Holding {
    /// The kind of a record, which begins its key.
    pub const KIND: &str = "Allocation";

    /// Returns an empty record.
    pub(super) fn new(since: &str) -> Self {
        Self { since: since.into(), ..Self::default() }
    }

    /// Returns the Service of a key among the applied objects, if that is a record's.
    pub fn service_of(key: &str) -> Option<ObjectName> {
        let (namespace, name) = key.strip_prefix(Self::KIND)?.strip_prefix('/')?.split_once('/')?;
        Some(ObjectName::new(namespace, name))
    }

    /// Parses a record.
    ///
    /// # Errors
    /// Fails if the text is not one.
    pub fn parse(text: &str) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Record {
            spec: Holding,
        }

        serde_json::from_str(text).map(|Record { spec }| spec)
    }

    /// Returns the record of the Service `id`.
    pub fn text(&self, id: &ObjectName) -> String {
        json!({"apiVersion": "internal.weft.io/v1", "kind": Self::KIND, "metadata": id, "spec": self}).to_string()
    }

    /// Returns what a Service has now, with the times of this record.
    pub(super) fn updated(&self, view: &ServiceView, pools: &Pools) -> Self {
        let ports =
            view.service.ports.iter().map(|port| port.port).zip(view.node_ports.iter().copied());
        let ports = ports.chain([(0, view.health_check_node_port)]);
        let of_pools = view.load_balancer_ips.iter().copied().filter(|ip| pools.of(*ip).is_some());

        Self {
            since: Arc::clone(&self.since),
            exported: self.exported.clone(),
            cluster_ips: view.cluster_ips.to_vec(),
            node_ports: ports
                .filter_map(|(port, number)| Some(NodePort { port, number: number? }))
                .collect(),
            load_balancer_ips: of_pools.collect(),
        }
    }

    fn values(&self) -> impl Iterator<Item = Value> {
        let addresses = self.cluster_ips.iter().chain(&self.load_balancer_ips).copied();
        let ports = self.node_ports.iter().map(|port| Value::NodePort(port.number));
        addresses.map(Value::Address).chain(ports)
    }
}

/// A record's place among those with the same value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Seniority {
    since: Arc<str>,
    id: ObjectName,
}

/// All records.
#[derive(Debug, Clone, Default)]
pub(super) struct Holdings {
    pub(super) by_service: BTreeMap<ObjectName, Holding>,
    by_value: BTreeMap<Value, BTreeSet<Seniority>>,
}

impl Holdings {
    /// Replaces a record. Returns the Services that may now hold something else.
    pub(super) fn set(&mut self, Edit { id, holding }: Edit) -> BTreeSet<ObjectName> {
        let seniority =
            |holding: &Holding| Seniority { since: Arc::clone(&holding.since), id: id.clone() };
        let mut affected = BTreeSet::from([id.clone()]);

        if let Some(old) = self.by_service.remove(&id) {
            for value in old.values() {
                let rivals = self.by_value.entry(value).or_default();
                rivals.remove(&seniority(&old));
                affected.extend(rivals.first().map(|rival| rival.id.clone()));
                if rivals.is_empty() {
                    self.by_value.remove(&value);
                }
            }
        }

        if let Some(new) = holding {
            for value in new.values() {
                let rivals = self.by_value.entry(value).or_default();
                affected.extend(rivals.first().map(|rival| rival.id.clone()));
                rivals.insert(seniority(&new));
            }
            self.by_service.insert(id, new);
        }
        affected
    }

    /// Returns the Service whose record of `value` is the oldest.
    fn holder(&self, value: Value) -> Option<&ObjectName> {
        Some(&self.by_value.get(&value)?.first()?.id)
    }

    pub(super) fn holds(&self, id: &ObjectName, value: Value) -> bool {
        self.holder(value) == Some(id)
    }

    pub(super) fn cluster_ip(&self, id: &ObjectName, family: IpFamily) -> Option<IpAddr> {
        let mut own = self.by_service.get(id)?.cluster_ips.iter().copied();
        own.find(|ip| IpFamily::of(*ip) == family && self.holds(id, Value::Address(*ip)))
    }

    pub(super) fn node_port(&self, id: &ObjectName, port: u16) -> Option<u16> {
        let own = self.by_service.get(id)?.node_ports.iter().find(|own| own.port == port)?;
        self.holds(id, Value::NodePort(own.number)).then_some(own.number)
    }

    /// Describes what an edit gives up because an older record has it too.
    pub(super) fn yielded(&self, Edit { id, holding }: &Edit) -> Option<String> {
        let kept = BTreeSet::from_iter(holding.as_ref()?.values());
        let mut lost = self.by_service.get(id)?.values().filter(|value| !kept.contains(value));

        lost.find_map(|value| {
            let older = self.holder(value).filter(|holder| *holder != id)?;
            let what = match value {
                Value::Address(address) => address.to_string(),
                Value::NodePort(number) => format!("the NodePort {number}"),
            };
            Some(format!("Service {id} leaves {what} to the older Service {older}"))
        })
    }
}

#[cfg(test)]
mod tests;
