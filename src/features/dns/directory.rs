//! The index of Services, endpoints and pods that cluster names resolve against.
//!
//! Each answer is built from one consistent state, and updates take effect immediately.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{ObjectName, Protocol};
use hickory_proto::rr::Name;

use super::containers::ContainerNames;

/// Returns the protocol's label in SRV names.
pub fn protocol_label(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "_tcp",
        Protocol::Udp => "_udp",
        Protocol::Sctp => "_sctp",
    }
}

/// A named port, or the only port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// The port name; may be empty for a Service's only port.
    pub name: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The Service port, or the endpoint's port for a headless Service.
    pub number: u16,
}

/// A published endpoint of a Service: ready, or covered by `publishNotReadyAddresses`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The endpoint's IP address.
    pub address: IpAddr,
    /// The host name within the Service's domain. Without one, the dashed address is used.
    pub hostname: Option<String>,
    /// The ports that it serves.
    pub ports: Vec<Port>,
}

impl Endpoint {
    /// Returns the endpoint's DNS label: its host name or its dashed address.
    pub fn label(&self) -> String {
        self.hostname.clone().unwrap_or_else(|| dashed(self.address))
    }

    /// Returns the cluster of an import's endpoint.
    pub(crate) fn cluster(&self) -> Option<&str> {
        Some(self.hostname.as_ref()?.split_once('.')?.1)
    }
}

/// What a Service name resolves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The Service's cluster IPs.
    Cluster {
        /// One per family.
        addresses: Vec<IpAddr>,
        /// All ports.
        ports: Vec<Port>,
    },
    /// The endpoints' own addresses (`clusterIP: None`).
    Headless(Vec<Endpoint>),
    /// Another name (`type: ExternalName`).
    External(Name),
}

/// The pod attributes that DNS needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// The pod's addresses; the node's for a host-network pod.
    pub addresses: Vec<IpAddr>,
    /// Whether the pod uses the host network, in which case its address does not identify it.
    pub host_network: bool,
}

/// Namespace and name, the namespace in lower case.
pub type PodName = (String, String);

/// An index of all cluster names. The cost of an update depends on the size of the change, not of
/// the cluster.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    namespaces: BTreeSet<String>,
    services: HashMap<String, BTreeMap<String, Target>>,
    /// The endpoints of Services that have a cluster IP, by namespace and Service name.
    endpoints: HashMap<(String, String), Vec<Endpoint>>,
    pods: HashMap<PodName, Pod>,
    /// Pods by address. Several pods share one only on the host network or during address reuse.
    pods_at: HashMap<IpAddr, Vec<PodName>>,
    /// Names relative to the cluster's domain, for each address that has any.
    names: HashMap<IpAddr, Vec<String>>,
    /// Cluster IPs of the DNS Service.
    servers: Vec<IpAddr>,
    /// Whether pods resolve by name, which Kubernetes does not specify.
    pub(crate) has_pod_names: bool,
    pub(crate) containers: ContainerNames,
    /// The Services of the cluster set, while there are any.
    imports: Option<Box<Self>>,
    /// The name of the import that each derived Service serves.
    derived: HashMap<ObjectName, Arc<str>>,
}

impl Directory {
    pub(crate) fn named_pod(&self, namespace: &str, name: &str) -> Option<&Pod> {
        self.pod(namespace, name).filter(|pod| self.has_pod_names && !pod.addresses.is_empty())
    }

    /// Sets whether a namespace exists.
    pub fn set_namespace(&mut self, namespace: &str, exists: bool) {
        let namespace = namespace.to_ascii_lowercase();
        if exists {
            self.namespaces.insert(namespace);
        } else {
            self.namespaces.remove(&namespace);
        }
    }

    /// Sets what a Service name resolves to; `None` removes it.
    pub fn set_service(&mut self, namespace: &str, name: &str, target: Option<Target>) {
        let (namespace, name) = (namespace.to_ascii_lowercase(), name.to_ascii_lowercase());
        self.endpoints.remove(&(namespace.clone(), name.clone()));
        let services = self.services.entry(namespace.clone()).or_default();
        let base = format!("{name}.{namespace}.svc");
        if let Some(old) = services.remove(&name) {
            for (address, full) in names_by_address(&old, &base) {
                if let Some(names) = self.names.get_mut(&address) {
                    names.retain(|name| *name != full);
                    if names.is_empty() {
                        self.names.remove(&address);
                    }
                }
            }
        }
        match target {
            Some(target) => {
                for (address, full) in names_by_address(&target, &base) {
                    let names = self.names.entry(address).or_default();
                    // An endpoint with several ports has one name.
                    if !names.contains(&full) {
                        names.push(full);
                    }
                }
                services.insert(name, target);
            }
            None if services.is_empty() => {
                self.services.remove(&namespace);
            }
            None => {}
        }
    }

    /// Sets the name and the target of the import that the Service `id` serves; `None` removes it.
    pub(crate) fn set_import(&mut self, id: &ObjectName, import: Option<(Arc<str>, Target)>) {
        if let Some((name, imports)) = self.derived.remove(id).zip(self.imports.as_mut()) {
            imports.set_service(&id.namespace, &name, None);
            imports.set_namespace(&id.namespace, imports.services.contains_key(&*id.namespace));
        }
        if let Some((name, target)) = import {
            let imports = self.imports.get_or_insert_default();
            imports.set_service(&id.namespace, &name, Some(target));
            imports.set_namespace(&id.namespace, true);
            self.derived.insert(id.clone(), name);
        }
        self.imports.take_if(|_| self.derived.is_empty());
    }

    pub(crate) fn imports(&self) -> Option<&Self> {
        self.imports.as_deref()
    }

    /// Publishes the endpoints of a Service that has a cluster IP, until it is next set.
    pub(crate) fn set_endpoints(&mut self, namespace: &str, name: &str, endpoints: Vec<Endpoint>) {
        let id = (namespace.to_ascii_lowercase(), name.to_ascii_lowercase());
        self.endpoints.insert(id, endpoints);
    }

    /// Returns the published endpoints of a Service. Both arguments must be lowercase.
    pub(crate) fn endpoints(&self, namespace: &str, name: &str) -> &[Endpoint] {
        if let Some(Target::Headless(endpoints)) = self.service(namespace, name) {
            return endpoints;
        }
        self.endpoints.get(&(namespace.to_owned(), name.to_owned())).map_or(&[], Vec::as_slice)
    }

    /// Adds or replaces a pod; `None` removes it.
    pub fn set_pod(&mut self, namespace: &str, name: &str, pod: Option<Pod>) {
        let id = (namespace.to_ascii_lowercase(), name.to_owned());
        if let Some(old) = self.pods.remove(&id) {
            for address in old.addresses {
                if let Some(names) = self.pods_at.get_mut(&address) {
                    names.retain(|name| *name != id);
                    if names.is_empty() {
                        self.pods_at.remove(&address);
                    }
                }
            }
        }
        if let Some(pod) = pod {
            for address in &pod.addresses {
                self.pods_at.entry(*address).or_default().push(id.clone());
            }
            self.pods.insert(id, pod);
        }
    }

    /// Sets the cluster IPs of the DNS Service; empty if there is no such Service.
    pub fn set_servers(&mut self, addresses: Vec<IpAddr>) {
        self.servers = addresses;
    }

    /// Returns the cluster IPs of the DNS Service.
    pub fn servers(&self) -> &[IpAddr] {
        &self.servers
    }

    /// Whether the namespace exists.
    pub fn has_namespace(&self, namespace: &str) -> bool {
        self.namespaces.contains(namespace)
    }

    /// Looks up a Service. Both arguments must be lowercase.
    pub fn service(&self, namespace: &str, name: &str) -> Option<&Target> {
        self.services.get(namespace)?.get(name)
    }

    /// Whether a pod of this namespace has this address.
    pub fn is_pod(&self, namespace: &str, address: IpAddr) -> bool {
        let mut pods = self.pods_at.get(&address).into_iter().flatten();
        pods.any(|(of, _)| of == namespace)
    }

    /// Returns the pod that owns this source address, ignoring host-network pods.
    pub fn client(&self, address: IpAddr) -> Option<&PodName> {
        let mut pods = self.pods_at.get(&address)?.iter();
        pods.rfind(|id| self.pods.get(*id).is_some_and(|pod| !pod.host_network))
    }

    /// Looks up a pod by name.
    pub fn pod(&self, namespace: &str, name: &str) -> Option<&Pod> {
        self.pods.get(&(namespace.to_ascii_lowercase(), name.to_owned()))
    }

    /// Returns the PTR targets for an address, relative to the cluster domain.
    pub fn names_of(&self, address: IpAddr) -> &[String] {
        self.names.get(&address).map_or(&[], Vec::as_slice)
    }

    /// Returns the numbers of Services and pods.
    pub fn size(&self) -> (usize, usize) {
        (self.services.values().map(BTreeMap::len).sum(), self.pods.len())
    }
}

/// Returns the reverse mappings of a Service whose relative name is `base`.
fn names_by_address(target: &Target, base: &str) -> Vec<(IpAddr, String)> {
    match target {
        Target::Cluster { addresses, .. } => {
            addresses.iter().map(|address| (*address, base.to_owned())).collect()
        }
        Target::Headless(endpoints) => {
            let named = |end: &Endpoint| (end.address, format!("{}.{base}", end.label()));
            endpoints.iter().map(named).collect()
        }
        Target::External(_) => Vec::new(),
    }
}

/// Formats an address as a label: `10-244-1-7`, `fd00--7`.
pub fn dashed(address: IpAddr) -> String {
    address.to_string().replace(['.', ':'], "-")
}

/// Parses a label produced by [`dashed`].
pub fn undashed(label: &str) -> Option<IpAddr> {
    let v4 = label.replace('-', ".");
    v4.parse().ok().or_else(|| label.replace('-', ":").parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dashed_labels_round_trip() {
        for text in ["10.244.1.7", "fd00::7", "fd00:10:244:1::a", "1:2:3:4:5:6:7:8"] {
            let address: IpAddr = text.parse().unwrap();
            assert_eq!(undashed(&dashed(address)), Some(address), "{text}");
        }
        assert_eq!(undashed("10-244-1"), None);
        assert_eq!(undashed("web"), None);
    }

    #[test]
    fn host_network_pod_is_not_a_client() {
        let mut directory = Directory::default();
        let address = IpAddr::from([192, 0, 2, 1]);
        let pod = |host_network| Some(Pod { addresses: vec![address], host_network });
        directory.set_pod("kube-system", "proxy", pod(true));
        assert!(directory.is_pod("kube-system", address));
        assert_eq!(directory.client(address), None);
        directory.set_pod("kube-system", "proxy", pod(false));
        assert_eq!(directory.client(address).unwrap().1, "proxy");
        directory.set_pod("kube-system", "proxy", None);
        assert!(!directory.is_pod("kube-system", address));
        assert_eq!(directory.size(), (0, 0));
    }

    #[test]
    fn replacing_a_service_removes_old_reverse_names() {
        let mut directory = Directory::default();
        let [one, two] = [[10, 96, 0, 1], [10, 96, 0, 2]].map(IpAddr::from);
        let cluster = |address| Some(Target::Cluster { addresses: vec![address], ports: vec![] });
        directory.set_service("default", "web", cluster(one));
        directory.set_service("default", "api", cluster(one));
        assert_eq!(directory.names_of(one), ["web.default.svc", "api.default.svc"]);
        directory.set_service("default", "web", cluster(two));
        assert_eq!(directory.names_of(one), ["api.default.svc"]);
        assert_eq!(directory.names_of(two), ["web.default.svc"]);
        // A Service has no reverse mapping while it is of type ExternalName.
        let elsewhere = Target::External(Name::from_ascii("www.example.org.").unwrap());
        directory.set_service("default", "web", Some(elsewhere));
        assert!(directory.names_of(two).is_empty());
        directory.set_service("default", "web", cluster(two));
        assert_eq!(directory.names_of(two), ["web.default.svc"]);
        directory.set_service("default", "web", None);
        directory.set_service("default", "api", None);
        assert!(directory.names.is_empty() && directory.services.is_empty());
    }
}
