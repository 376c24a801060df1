//! What a cluster sends to its linked clusters: exported Services, their endpoints, and the labels of pods.
//!
//! The items are spread over a fixed number of shards, each a JSON array, so a change affects only a small part.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use objects::cluster::{
    Authority, ClusterState, ContainerPort, IpFamily, Labels, ObjectName, Protocol, ServiceExport,
    ServiceType, ServiceView, TrafficDistribution, TrafficPolicy, linked, names,
};
use serde::{Deserialize, Serialize};

use crate::ranges::Ranges;

/// The number of shards, and the maximum length of each in bytes.
pub const SHARDS: u8 = 128;
pub(crate) const SHARD_LEN_MAX: usize = 32 << 10;
/// Maximum length of an item, so that one cannot displace the others of its shard.
const ITEM_LEN_MAX: usize = SHARD_LEN_MAX / 4;
/// Maximum number of Services that one cluster exports, and of ports of each.
pub const EXPORTS_MAX: usize = 2000;
const PORTS_MAX: usize = 100;

/// The properties of an exported Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// Its namespace and name.
    pub id: ObjectName,
    /// When it was exported, in RFC 3339 form.
    pub(crate) created: Option<Box<str>>,
    /// Whether it has no cluster IP.
    pub is_headless: bool,
    /// Its ports.
    pub ports: Vec<Port>,
    pub(crate) families: Vec<IpFamily>,
    pub(crate) affinity_s: Option<u32>,
    pub(crate) internal_policy: TrafficPolicy,
    pub(crate) distribution: Option<TrafficDistribution>,
    pub(crate) labels: Labels,
    pub(crate) annotations: BTreeMap<String, String>,
}

/// A port of a Service or of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    pub(crate) name: Arc<str>,
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number.
    pub number: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) app_protocol: Option<Arc<str>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    service: ObjectName,
    pub address: IpAddr,
    /// Whether it is ready, serving and terminating.
    pub(crate) conditions: [bool; 3],
    /// The target ports, named like the Service's.
    pub(crate) ports: Vec<Port>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hostname: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) zone: Option<Arc<str>>,
    /// Known only in its own cluster.
    #[serde(skip)]
    pub(crate) node: Option<Arc<str>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pod {
    id: ObjectName,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) labels: Labels,
    /// Only those with a name, to which policies can refer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ports: Vec<ContainerPort>,
}

/// In the order in which they keep their place in a full shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Item {
    Export(Box<Export>),
    Endpoint(Endpoint),
    Namespace(Arc<str>, Labels),
    Pod(Pod),
}

/// The identity of an item.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// An exported Service.
    Export(ObjectName),
    /// One of its endpoints.
    Endpoint(ObjectName, IpAddr),
    /// A namespace.
    Namespace(Arc<str>),
    /// A pod.
    Pod(ObjectName),
}

/// Why a ServiceExport has no effect, as the reason of its condition `Valid`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invalid {
    /// There is no such Service, or it was rejected.
    NoService,
    /// It is of the type ExternalName.
    InvalidServiceType,
    /// It exceeds a limit.
    TooLarge,
}

impl Invalid {
    /// A sentence for the operator.
    pub fn describe(self) -> &'static str {
        match self {
            Self::NoService => "there is no valid Service of this name",
            Self::InvalidServiceType => "a Service of the type ExternalName cannot be exported",
            Self::TooLarge => {
                "an export has at most 100 ports, and 8 KiB with its labels and annotations"
            }
        }
    }
}

impl Export {
    /// Returns a local Service as it is exported.
    ///
    /// # Errors
    /// If it cannot be exported.
    pub fn of(state: &ClusterState, object: &ServiceExport) -> Result<Self, Invalid> {
        let view = state.service(&object.id.namespace, &object.id.name);
        let view = view.filter(|view| view.refused.is_none()).ok_or(Invalid::NoService)?;
        let service = &view.service;
        if service.kind == ServiceType::ExternalName {
            return Err(Invalid::InvalidServiceType);
        }
        let ports = service.ports.iter().map(|port| Port {
            name: Arc::clone(&port.name),
            protocol: port.protocol,
            number: port.port,
            app_protocol: port.app_protocol.clone(),
        });
        let export = Self {
            id: object.id.clone(),
            created: object.created.clone(),
            is_headless: service.is_headless(),
            ports: ports.collect(),
            families: view.families.to_vec(),
            affinity_s: service.affinity_s,
            internal_policy: service.internal_policy,
            distribution: service.distribution,
            labels: object.labels.clone(),
            annotations: object.annotations.clone(),
        };
        let fits = Item::Export(export.clone().into()).json().len() <= ITEM_LEN_MAX;
        (fits && export.ports.len() <= PORTS_MAX).then_some(export).ok_or(Invalid::TooLarge)
    }
}

/// Returns the endpoints of a local Service.
pub(crate) fn endpoints_of(view: &ServiceView) -> Vec<Endpoint> {
    let mut all = Vec::from_iter(view.endpoints.endpoints.iter().map(|endpoint| Endpoint {
        service: view.service.id.clone(),
        address: endpoint.address,
        conditions: [endpoint.ready, endpoint.serving, endpoint.terminating],
        ports: Vec::new(),
        hostname: endpoint.hostname.clone(),
        pod: endpoint.pod.as_ref().map(|pod| Arc::clone(&pod.name)),
        zone: endpoint.zone.clone(),
        node: endpoint.node.clone(),
    }));
    for port in &view.endpoints.ports {
        for (ix, number) in &port.targets {
            let (name, protocol) = (Arc::clone(&port.name), port.protocol);
            all[*ix as usize].ports.push(Port {
                name,
                protocol,
                number: *number,
                app_protocol: None,
            });
        }
    }
    all.retain(|endpoint| view.families.contains(&IpFamily::of(endpoint.address)));
    all
}

/// The labels under `weft.io` give names and networks to containers, and name a pod's cluster.
fn public(labels: &Labels) -> Labels {
    let is_weft =
        |key: &str| key.split_once('/').is_some_and(|(prefix, _)| prefix.ends_with("weft.io"));
    let is_valid =
        |key, value| names::qualified_name(key).and_then(|()| names::label_value(value)).is_ok();
    let kept = labels.pairs().iter().filter(|(key, value)| !is_weft(key) && is_valid(key, value));
    kept.cloned().collect()
}

impl Item {
    fn key(&self) -> Key {
        match self {
            Self::Export(export) => Key::Export(export.id.clone()),
            Self::Endpoint(endpoint) => Key::Endpoint(endpoint.service.clone(), endpoint.address),
            Self::Namespace(name, _) => Key::Namespace(Arc::clone(name)),
            Self::Pod(pod) => Key::Pod(pod.id.clone()),
        }
    }

    fn shard(&self) -> u8 {
        let name = match self.key() {
            Key::Export(id) | Key::Pod(id) => id.to_string(),
            Key::Endpoint(id, address) => format!("{id}/{address}"),
            Key::Namespace(name) => name.to_string(),
        };
        crate::digest(name.as_bytes()).to_be_bytes()[0] % SHARDS
    }

    fn json(&self) -> String {
        serde_json::to_string(self).expect("items have only string keys")
    }

    /// Checks another cluster's item, and gives it the addresses at which this cluster reaches it.
    fn adopted(mut self, ranges: &Ranges) -> Option<Self> {
        let is_label = |text: &str| names::dns1123_label(text).is_ok();
        let is_name = |text: &str| names::dns1123_subdomain(text).is_ok();
        let are_ports = |ports: &[Port]| {
            let is_port = |port: &Port| {
                let is_protocol = |text: &str| names::qualified_name(text).is_ok();
                (port.name.is_empty() || is_label(&port.name))
                    && port.number != 0
                    && port.app_protocol.as_deref().is_none_or(is_protocol)
            };
            ports.len() <= PORTS_MAX && ports.iter().all(is_port)
        };
        let is_valid = match &mut self {
            Self::Export(export) => {
                export.labels = public(&export.labels);
                export
                    .annotations
                    .retain(|key, _| names::qualified_name(&key.to_lowercase()).is_ok());
                is_label(&export.id.namespace)
                    && is_label(&export.id.name)
                    && are_ports(&export.ports)
                    && export.affinity_s.is_none_or(|seconds| (1..=86_400).contains(&seconds))
            }
            Self::Endpoint(endpoint) => {
                let own = endpoint.address;
                endpoint.address = ranges.to_local(own)?;
                // An endpoint has the same name in every cluster, whatever its alias.
                if endpoint.hostname.is_none() && endpoint.address != own {
                    endpoint.hostname = Some(dashed(own)).filter(|name| is_label(name));
                }
                endpoint.pod.take_if(|pod| !is_name(pod));
                endpoint.zone.take_if(|zone| names::label_value(zone).is_err());
                are_ports(&endpoint.ports) && endpoint.hostname.as_deref().is_none_or(is_label)
            }
            Self::Namespace(name, labels) => {
                *labels = public(labels);
                is_label(name)
            }
            Self::Pod(pod) => {
                pod.labels = public(&pod.labels);
                pod.addresses = pod
                    .addresses
                    .iter()
                    .map(|address| ranges.to_local(*address))
                    .collect::<Option<_>>()?;
                pod.ports.retain(|port| names::port_name(&port.name).is_ok());
                (is_label(&pod.id.namespace) || &*pod.id.namespace == linked::HOSTS)
                    && !pod.id.name.contains(char::is_control)
            }
        };
        is_valid.then_some(self)
    }
}

/// This cluster's catalog, ready to be sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Published {
    pub(crate) shards: Vec<Arc<str>>,
    /// The number of items that exceed the limits.
    pub omitted: usize,
    /// The number of ready endpoints of all exports.
    pub ready_endpoints: usize,
}

impl Published {
    /// Collects the items whose addresses are in the `own` ranges.
    pub fn of<'a>(
        state: &ClusterState,
        exports: impl Iterator<Item = &'a ServiceExport>,
        own: &[IpNetwork],
    ) -> Self {
        let is_own = |address: &IpAddr| own.iter().any(|range| range.contains(*address));
        let mut exports =
            Vec::from_iter(exports.filter_map(|object| Export::of(state, object).ok()));
        exports.sort_by(|one, other| one.created.cmp(&other.created));
        let omitted = exports.drain(EXPORTS_MAX.min(exports.len())..).count();
        let views = exports
            .iter()
            .filter_map(|export| state.service(&export.id.namespace, &export.id.name));
        let endpoints = views.flat_map(|view| endpoints_of(view));
        let endpoints = Vec::from_iter(endpoints.filter(|endpoint| is_own(&endpoint.address)));
        let ready_endpoints = endpoints.iter().filter(|endpoint| endpoint.conditions[0]).count();

        let pods = state.pods().filter(|pod| !pod.host_network && !pod.is_finished());
        // The labels of a pod on Kubernetes are unknown until its object has arrived.
        let pods = pods
            .filter(|pod| pod.manifest.is_some() || state.config().authority == Authority::Weft);
        let pods = pods.map(|pod| Pod {
            id: pod.id.clone(),
            addresses: pod.addresses.iter().copied().filter(is_own).collect(),
            labels: public(&pod.labels),
            ports: pod.ports().iter().filter(|port| !port.name.is_empty()).cloned().collect(),
        });
        let pods = Vec::from_iter(pods.filter(|pod| !pod.addresses.is_empty()));
        let namespaces = BTreeSet::from_iter(pods.iter().map(|pod| Arc::clone(&pod.id.namespace)));
        let namespaces = namespaces.into_iter().map(|name| {
            let labels = public(&state.namespace_labels(&name));
            Item::Namespace(name, labels)
        });
        // The other cluster's policies wait for the labels of an unknown address.
        let hosts = state.known_nodes().map(|node| Pod {
            id: ObjectName::new(linked::HOSTS, Arc::clone(node.name)),
            addresses: state.further_addresses(node.name).filter(is_own).collect(),
            labels: Labels::default(),
            ports: Vec::new(),
        });
        let hosts = hosts.filter(|host| !host.addresses.is_empty());
        let items = (exports.into_iter().map(|export| Item::Export(export.into())))
            .chain(endpoints.into_iter().map(Item::Endpoint))
            .chain(namespaces)
            .chain(hosts.chain(pods).map(Item::Pod));
        Self { ready_endpoints, ..Self::of_items(items, omitted) }
    }

    fn of_items(items: impl Iterator<Item = Item>, mut omitted: usize) -> Self {
        let mut shards = vec![String::new(); SHARDS.into()];
        for item in items {
            let (shard, json) = (&mut shards[usize::from(item.shard())], item.json());
            if json.len() > ITEM_LEN_MAX || shard.len() + json.len() + 2 > SHARD_LEN_MAX {
                omitted += 1;
                continue;
            }
            shard.push(if shard.is_empty() { '[' } else { ',' });
            shard.push_str(&json);
        }
        let close = |shard: String| if shard.is_empty() { shard } else { shard + "]" }.into();
        Self { shards: shards.into_iter().map(close).collect(), omitted, ready_endpoints: 0 }
    }
}

/// A linked cluster's catalog, with the addresses at which this cluster reaches it.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    items: BTreeMap<Key, Item>,
    shards: BTreeMap<u8, Shard>,
    exports: usize,
}

#[derive(Debug, Clone, Default)]
struct Shard {
    digest: u64,
    keys: BTreeSet<Key>,
    rejected: usize,
}

impl Catalog {
    /// Replaces a shard, and returns the items that have changed.
    pub(crate) fn set_shard(&mut self, index: u8, text: &str, ranges: &Ranges) -> Vec<Key> {
        // An item of a later release must not hide the others.
        let values = serde_json::from_str::<Vec<serde_json::Value>>(text);
        let mut count = values.as_ref().map_or_else(|_| usize::from(!text.is_empty()), Vec::len);
        let items = values.into_iter().flatten().filter_map(|value| Item::deserialize(value).ok());
        let items =
            items.filter(|item| item.shard() == index).filter_map(|item| item.adopted(ranges));
        let mut items = BTreeMap::from_iter(items.map(|item| (item.key(), item)));

        let before = self.shards.remove(&index).unwrap_or_default().keys;
        let is_export = |key: &Key| matches!(key, Key::Export(_));
        self.exports -= before.iter().filter(|key| is_export(key)).count();
        items.retain(|key, _| {
            let has_room = !is_export(key) || self.exports < EXPORTS_MAX;
            self.exports += usize::from(is_export(key) && has_room);
            has_room
        });
        count -= items.len();
        let keys = BTreeSet::from_iter(items.keys().cloned());
        let mut changed = Vec::from_iter(before.difference(&keys).cloned());
        changed.iter().for_each(|key| drop(self.items.remove(key)));
        for (key, item) in items {
            if self.items.get(&key) != Some(&item) {
                self.items.insert(key.clone(), item);
                changed.push(key);
            }
        }
        self.shards
            .insert(index, Shard { digest: crate::digest(text.as_bytes()), keys, rejected: count });
        changed
    }

    /// The digest of each shard.
    pub fn digests(&self) -> Vec<u64> {
        (0..SHARDS).map(|index| self.shards.get(&index).map_or(0, |shard| shard.digest)).collect()
    }

    /// The number of items that are invalid, exceed a limit or lie outside the agreed ranges.
    pub fn rejected(&self) -> usize {
        self.shards.values().map(|shard| shard.rejected).sum()
    }

    /// The number of exported Services.
    pub fn exports(&self) -> usize {
        self.exports
    }

    /// The names of the exported Services.
    pub fn exported(&self) -> impl Iterator<Item = &ObjectName> {
        self.keys().map_while(|key| if let Key::Export(id) = key { Some(id) } else { None })
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.items.keys()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&Item> {
        self.items.get(key)
    }

    pub(crate) fn export(&self, id: &ObjectName) -> Option<&Export> {
        let Item::Export(export) = self.items.get(&Key::Export(id.clone()))? else { return None };
        Some(export)
    }

    pub(crate) fn endpoints(&self, id: &ObjectName) -> impl Iterator<Item = &Endpoint> {
        let [first, last] = [IpAddr::from([0; 4]), IpAddr::from([u8::MAX; 16])];
        let items =
            self.items.range(Key::Endpoint(id.clone(), first)..=Key::Endpoint(id.clone(), last));
        items.filter_map(
            |(_, item)| if let Item::Endpoint(endpoint) = item { Some(endpoint) } else { None },
        )
    }
}

/// Returns the DNS label of an endpoint without a hostname.
pub(crate) fn dashed(address: IpAddr) -> Arc<str> {
    address.to_string().replace(['.', ':'], "-").into()
}

#[cfg(test)]
mod tests {
    use objects::cluster::{Change, Object};

    use super::*;
    use crate::fixtures::{catalog_of, cluster, exported, ip, linked};

    #[test]
    fn a_catalog_arrives_with_aliases_and_without_the_labels_of_weft() {
        let text = exported("web", "{ports: [{port: 80}]}", &["10.244.1.5", "192.168.0.9"]);
        let (mut state, exports) = cluster(&text);
        state.apply([Change::Set(Object::Pod(Arc::new(objects::cluster::Pod {
            id: ObjectName::new("default", "a"),
            labels: [("app", "web"), ("network.weft.io/x", "member")].into_iter().collect(),
            node: None,
            hostname: None,
            subdomain: None,
            host_network: false,
            ports: Box::default(),
            addresses: [ip("10.244.1.5")].into(),
            ready: None,
            finished: false,
            terminating: false,
        })))]);
        let published = Published::of(&state, exports.values(), &crate::fixtures::side("").ranges);
        let (catalog, id) = (catalog_of(&published), ObjectName::new("default", "web"));
        assert_eq!(
            Vec::from_iter(catalog.endpoints(&id).map(|one| one.address)),
            [ip("241.0.1.5")]
        );
        let Some(Item::Pod(pod)) = catalog.get(&Key::Pod(ObjectName::new("default", "a"))) else {
            panic!("{catalog:?}")
        };
        assert_eq!(
            (&pod.addresses, &pod.labels),
            (&vec![ip("241.0.1.5")], &[("app", "web")].into_iter().collect())
        );
        assert_eq!((catalog.exports(), catalog.rejected()), (1, 0));
    }

    #[test]
    fn items_outside_the_agreement_are_rejected_one_by_one() {
        let pod = |namespace: &str, address: &str| {
            let (id, addresses) = (ObjectName::new(namespace, "a"), vec![ip(address)]);
            Item::Pod(Pod { id, addresses, labels: Labels::default(), ports: Vec::new() })
        };
        let ranges = linked()[0].ranges();
        for bad in [
            pod("default", "10.245.0.1"),
            pod("default", "241.0.0.1"),
            pod("north:x", "10.244.0.1"),
        ] {
            let mut catalog = Catalog::default();
            assert_eq!(catalog.set_shard(bad.shard(), &format!("[{}]", bad.json()), &ranges), []);
            assert_eq!(catalog.rejected(), 1);
        }
        let (good, mut catalog) = (pod("default", "10.244.0.1"), Catalog::default());
        let text = format!(r#"[{{"Later": 1}}, {}]"#, good.json());
        assert_eq!(catalog.set_shard(good.shard() ^ 1, &text, &ranges), []);
        assert_eq!(catalog.set_shard(good.shard(), &text, &ranges), [good.key()]);
        assert_eq!(catalog.set_shard(good.shard(), &text, &ranges), []);
        assert_eq!(catalog.set_shard(good.shard(), "", &ranges), [good.key()]);
        assert_eq!(catalog.keys().count(), 0);
    }

    #[test]
    fn the_documented_size_fits_and_more_is_counted() {
        let text = String::from_iter((0..=EXPORTS_MAX).map(|n| {
            let addresses =
                [1, 2, 3].map(|last| format!("10.244.{}.{}", n / 50, n % 50 * 4 + last));
            exported(
                &format!("service-{n}"),
                "{ports: [{name: http, port: 80}]}",
                &addresses.each_ref().map(String::as_str),
            )
        }));
        let (state, exports) = cluster(&text);
        let published = Published::of(&state, exports.values(), &linked()[0].own.ranges);
        let catalog = catalog_of(&published);
        assert_eq!(
            (published.omitted, catalog.exports(), catalog.keys().count()),
            (1, EXPORTS_MAX, 4 * EXPORTS_MAX)
        );

        let labels: Labels =
            (0..5).map(|n| (format!("app.kubernetes.io/key-{n}"), "a-typical-value")).collect();
        let pods = |count| {
            (0..count).map(|n| {
                let id = ObjectName::new("production", format!("checkout-5d8f7c9b6d-{n}"));
                Item::Pod(Pod {
                    id,
                    addresses: vec![ip("10.244.100.100")],
                    labels: labels.clone(),
                    ports: Vec::new(),
                })
            })
        };
        let with_pods =
            |count| Published::of_items(catalog.items.values().cloned().chain(pods(count)), 0);
        assert_eq!(with_pods(4000).omitted, 0);
        let full = with_pods(20_000);
        assert!(full.omitted > 0 && full.shards.iter().all(|shard| shard.len() <= SHARD_LEN_MAX));
    }
}
