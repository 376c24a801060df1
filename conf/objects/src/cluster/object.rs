//! Cluster objects, reduced to the fields that Weft supports.
//!
//! [`super::parse`] produces these types, so all values are validated and defaulted.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::egress::EgressAddress;
use super::labels::Labels;
use super::policy::{ClusterPolicy, NetworkPolicy};

/// A kind of object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectKind {
    /// v1 Namespace.
    Namespace,
    /// v1 Node.
    Node,
    /// networking.k8s.io/v1 ServiceCIDR.
    ServiceCidr,
    /// v1 Pod.
    Pod,
    /// v1 Service.
    Service,
    /// discovery.k8s.io/v1 EndpointSlice.
    EndpointSlice,
    /// v1 Secret.
    Secret,
    /// networking.k8s.io/v1 NetworkPolicy.
    NetworkPolicy,
    /// policy.networking.k8s.io/v1alpha2 ClusterNetworkPolicy.
    ClusterNetworkPolicy,
    /// policy.networking.k8s.io/v1alpha1 AdminNetworkPolicy.
    AdminNetworkPolicy,
    /// policy.networking.k8s.io/v1alpha1 BaselineAdminNetworkPolicy.
    BaselineAdminNetworkPolicy,
    /// weft.io/v1alpha1 EgressAddress.
    EgressAddress,
}

impl ObjectKind {
    /// All kinds.
    pub const ALL: [Self; 12] = [
        Self::Namespace,
        Self::Node,
        Self::ServiceCidr,
        Self::Pod,
        Self::Service,
        Self::EndpointSlice,
        Self::Secret,
        Self::NetworkPolicy,
        Self::ClusterNetworkPolicy,
        Self::AdminNetworkPolicy,
        Self::BaselineAdminNetworkPolicy,
        Self::EgressAddress,
    ];

    /// Returns the manifest's `kind` value.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Namespace => "Namespace",
            Self::Node => "Node",
            Self::ServiceCidr => "ServiceCIDR",
            Self::Pod => "Pod",
            Self::Service => "Service",
            Self::EndpointSlice => "EndpointSlice",
            Self::Secret => "Secret",
            Self::NetworkPolicy => "NetworkPolicy",
            Self::ClusterNetworkPolicy => "ClusterNetworkPolicy",
            Self::AdminNetworkPolicy => "AdminNetworkPolicy",
            Self::BaselineAdminNetworkPolicy => "BaselineAdminNetworkPolicy",
            Self::EgressAddress => "EgressAddress",
        }
    }

    /// Returns the manifest's `apiVersion` value.
    pub fn api_version(self) -> &'static str {
        match self {
            Self::Namespace | Self::Node | Self::Pod | Self::Service | Self::Secret => "v1",
            Self::EndpointSlice => "discovery.k8s.io/v1",
            Self::NetworkPolicy | Self::ServiceCidr => "networking.k8s.io/v1",
            Self::ClusterNetworkPolicy => "policy.networking.k8s.io/v1alpha2",
            Self::AdminNetworkPolicy | Self::BaselineAdminNetworkPolicy => {
                "policy.networking.k8s.io/v1alpha1"
            }
            Self::EgressAddress => "weft.io/v1alpha1",
        }
    }

    /// Whether this is a network policy kind. Dropping such an object can leave pods unprotected.
    pub fn is_policy(self) -> bool {
        matches!(
            self,
            Self::NetworkPolicy
                | Self::ClusterNetworkPolicy
                | Self::AdminNetworkPolicy
                | Self::BaselineAdminNetworkPolicy
        )
    }

    /// Whether a rejected object of an API server keeps its previous version, or else gets a substitute.
    pub fn fails_closed(self) -> bool {
        self.is_policy() || self == Self::EgressAddress
    }

    /// Whether the snapshot of an API server's objects has this kind. Secrets are never stored, and
    /// `egress.json` has the EgressAddresses, which do not expire.
    pub fn is_in_snapshot(self) -> bool {
        !matches!(self, Self::Secret | Self::EgressAddress)
    }

    /// Whether objects of this kind live in a namespace.
    pub fn is_namespaced(self) -> bool {
        match self {
            Self::Namespace
            | Self::Node
            | Self::ServiceCidr
            | Self::ClusterNetworkPolicy
            | Self::AdminNetworkPolicy
            | Self::BaselineAdminNetworkPolicy
            | Self::EgressAddress => false,
            Self::Pod
            | Self::Service
            | Self::EndpointSlice
            | Self::Secret
            | Self::NetworkPolicy => true,
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Identifies an object within its kind. Cluster-scoped objects have an empty namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectName {
    /// The namespace.
    pub namespace: Arc<str>,
    /// The name within the namespace.
    pub name: Arc<str>,
}

impl ObjectName {
    /// Creates a name from its namespace and name parts.
    pub fn new(namespace: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            return f.write_str(&self.name);
        }
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Identifies an object across all kinds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// The object's kind.
    pub kind: ObjectKind,
    /// The object's namespace and name.
    pub id: ObjectName,
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.id)
    }
}

/// An object of any kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Object {
    /// v1 Namespace.
    Namespace(Arc<Namespace>),
    /// v1 Node.
    Node(Arc<Node>),
    /// networking.k8s.io/v1 ServiceCIDR.
    ServiceCidr(Arc<ServiceCidr>),
    /// v1 Pod.
    Pod(Arc<Pod>),
    /// v1 Service.
    Service(Arc<Service>),
    /// discovery.k8s.io/v1 EndpointSlice.
    EndpointSlice(Arc<EndpointSlice>),
    /// v1 Secret. Never serialized.
    #[serde(skip)]
    Secret(Arc<Secret>),
    /// networking.k8s.io/v1 NetworkPolicy.
    NetworkPolicy(Arc<NetworkPolicy>),
    /// Any of the policy.networking.k8s.io policy kinds.
    ClusterPolicy(Arc<ClusterPolicy>),
    /// weft.io/v1alpha1 EgressAddress. Not [in the snapshot](ObjectKind::is_in_snapshot).
    #[serde(skip)]
    EgressAddress(Arc<EgressAddress>),
}

impl Object {
    /// Returns the object's unique key.
    pub fn key(&self) -> ObjectKey {
        let (kind, id) = match self {
            Self::Namespace(o) => (ObjectKind::Namespace, ObjectName::new("", Arc::clone(&o.name))),
            Self::Node(o) => (ObjectKind::Node, ObjectName::new("", Arc::clone(&o.name))),
            Self::ServiceCidr(o) => {
                (ObjectKind::ServiceCidr, ObjectName::new("", Arc::clone(&o.name)))
            }
            Self::Pod(o) => (ObjectKind::Pod, o.id.clone()),
            Self::Service(o) => (ObjectKind::Service, o.id.clone()),
            Self::EndpointSlice(o) => (ObjectKind::EndpointSlice, o.id.clone()),
            Self::Secret(o) => (ObjectKind::Secret, o.id.clone()),
            Self::NetworkPolicy(o) => (ObjectKind::NetworkPolicy, o.id.clone()),
            Self::ClusterPolicy(o) => (o.kind, ObjectName::new("", Arc::clone(&o.name))),
            Self::EgressAddress(o) => {
                (ObjectKind::EgressAddress, ObjectName::new("", Arc::clone(&o.name)))
            }
        };
        ObjectKey { kind, id }
    }
}

/// A transport protocol.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    /// TCP, the default.
    #[default]
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// Returns the name used in manifests.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        }
    }

    /// Returns the IP protocol number.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An IP address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IpFamily {
    /// IPv4.
    #[serde(rename = "IPv4")]
    V4,
    /// IPv6.
    #[serde(rename = "IPv6")]
    V6,
}

impl IpFamily {
    /// Returns the family of `address`.
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns the other family.
    pub fn other(self) -> Self {
        match self {
            Self::V4 => Self::V6,
            Self::V6 => Self::V4,
        }
    }

    /// Returns the name used in manifests.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }
}

impl fmt::Display for IpFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// v1 Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Namespace and name.
    pub id: ObjectName,
    /// `metadata.labels`.
    pub labels: Labels,
    /// `spec.type`.
    pub kind: ServiceType,
    /// `spec.selector`. If empty, endpoints come only from EndpointSlices.
    pub selector: Labels,
    /// `spec.ports`.
    pub ports: Box<[ServicePort]>,
    /// `spec.clusterIP` and `spec.clusterIPs`.
    pub cluster_ip: ClusterIp,
    /// `spec.ipFamilies` as specified. Missing families are derived from the Service ranges.
    pub families: Box<[IpFamily]>,
    /// `spec.ipFamilyPolicy`.
    pub family_policy: FamilyPolicy,
    /// `spec.externalName` without a trailing dot. Only set for [`ServiceType::ExternalName`].
    pub external_name: Option<Arc<str>>,
    /// `spec.externalIPs`.
    pub external_ips: Box<[IpAddr]>,
    /// `spec.externalTrafficPolicy`.
    pub external_policy: TrafficPolicy,
    /// `spec.internalTrafficPolicy`.
    pub internal_policy: TrafficPolicy,
    /// `spec.sessionAffinity: ClientIP` with its timeout, in seconds (1 to 86400).
    pub affinity_s: Option<u32>,
    /// `spec.publishNotReadyAddresses`.
    pub publish_not_ready: bool,
    /// `spec.trafficDistribution`.
    pub distribution: Option<TrafficDistribution>,
    /// Load balancer settings and status.
    pub load_balancer: LoadBalancer,
    /// `spec.healthCheckNodePort` as specified.
    pub health_check_node_port: Option<u16>,
    /// Whether the switch load-balances this Service. False if it has the label
    /// `service.kubernetes.io/service-proxy-name` (another proxy handles it) or
    /// `service.kubernetes.io/headless`. DNS records are served either way.
    pub proxied: bool,
}

impl Service {
    /// Whether the Service is headless: it has no cluster IP and its name resolves to its
    /// endpoints.
    pub fn is_headless(&self) -> bool {
        self.cluster_ip == ClusterIp::Headless && self.kind != ServiceType::ExternalName
    }

    /// Whether the Service is reachable from outside the cluster.
    pub fn is_external(&self) -> bool {
        match self.kind {
            ServiceType::NodePort | ServiceType::LoadBalancer => true,
            ServiceType::ClusterIp => !self.external_ips.is_empty(),
            ServiceType::ExternalName => false,
        }
    }

    /// Whether Weft should allocate a LoadBalancer IP: the type is LoadBalancer and the class does
    /// not select another implementation.
    pub fn wants_load_balancer(&self) -> bool {
        self.kind == ServiceType::LoadBalancer
            && self.load_balancer.class.as_deref().is_none_or(|class| class == LOAD_BALANCER_CLASS)
    }

    /// Whether every Service port needs a node port.
    pub fn wants_node_ports(&self) -> bool {
        match self.kind {
            ServiceType::NodePort => true,
            ServiceType::LoadBalancer => self.load_balancer.node_ports,
            ServiceType::ClusterIp | ServiceType::ExternalName => false,
        }
    }

    /// Whether the Service needs a health check node port, which external load balancers probe for
    /// local endpoints.
    pub fn wants_health_check(&self) -> bool {
        self.kind == ServiceType::LoadBalancer && self.external_policy == TrafficPolicy::Local
    }
}

/// Weft's `loadBalancerClass`. Weft also handles Services that have no class.
pub const LOAD_BALANCER_CLASS: &str = "weft.io/layer2";

/// A Service's `spec.type`.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum ServiceType {
    /// Exposed on a cluster IP.
    #[default]
    #[serde(rename = "ClusterIP")]
    ClusterIp,
    /// Exposed on a cluster IP and on a port of every node.
    NodePort,
    /// Like `NodePort`, and also exposed on a LoadBalancer IP.
    LoadBalancer,
    /// A DNS alias (CNAME) for another name.
    ExternalName,
}

impl ServiceType {
    /// Returns the name used in manifests.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ClusterIp => "ClusterIP",
            Self::NodePort => "NodePort",
            Self::LoadBalancer => "LoadBalancer",
            Self::ExternalName => "ExternalName",
        }
    }
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    /// `name`. May be empty if the Service has a single port.
    pub name: Arc<str>,
    /// `protocol`.
    pub protocol: Protocol,
    /// `port`.
    pub port: u16,
    /// `targetPort`.
    pub target: TargetPort,
    /// `nodePort` as specified.
    pub node_port: Option<u16>,
    /// `appProtocol`.
    pub app_protocol: Option<Arc<str>>,
}

/// The endpoint port that a Service port forwards to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TargetPort {
    /// The same port number on every endpoint.
    Number(u16),
    /// A named container port, resolved per pod.
    Name(Arc<str>),
}

/// The cluster IPs that a Service requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterIp {
    /// Unspecified: the addresses are allocated automatically.
    #[default]
    Auto,
    /// No cluster IP (`clusterIP: None`).
    Headless,
    /// One address, or one per family. The first is the primary.
    Given(Box<[IpAddr]>),
}

/// A Service's `spec.ipFamilyPolicy`.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum FamilyPolicy {
    /// One family.
    #[default]
    SingleStack,
    /// Both families if the cluster is dual-stack.
    PreferDualStack,
    /// Both families. The Service is rejected on a single-stack cluster.
    RequireDualStack,
}

/// The endpoints that may receive a Service's traffic.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum TrafficPolicy {
    /// All endpoints.
    #[default]
    Cluster,
    /// Only endpoints on the node where the traffic first arrives.
    Local,
}

/// A Service's `spec.trafficDistribution`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TrafficDistribution {
    /// Prefer endpoints in the client's zone. `PreferClose` is the old name.
    PreferSameZone,
    /// Prefer endpoints on the client's node, then those in its zone.
    PreferSameNode,
}

/// The load balancer fields of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadBalancer {
    /// `spec.loadBalancerClass`.
    pub class: Option<Arc<str>>,
    /// `spec.loadBalancerIP`: the requested address.
    pub requested: Option<IpAddr>,
    /// `spec.loadBalancerSourceRanges`: the allowed clients. Empty allows all.
    pub source_ranges: Box<[IpNetwork]>,
    /// `spec.allocateLoadBalancerNodePorts`.
    pub node_ports: bool,
    /// `status.loadBalancer.ingress[].ip`, excluding entries with `ipMode: Proxy`. These are
    /// assigned by the controller that writes the status.
    pub ingress: Box<[IpAddr]>,
}

/// discovery.k8s.io/v1 EndpointSlice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSlice {
    /// Namespace and name.
    pub id: ObjectName,
    /// The label `kubernetes.io/service-name`: the Service, in the same namespace.
    pub service: Option<Arc<str>>,
    /// `addressType`.
    pub family: IpFamily,
    /// `endpoints`.
    pub endpoints: Box<[SliceEndpoint]>,
    /// `ports`.
    pub ports: Box<[SlicePort]>,
    /// Whether the switch uses this slice. See [`Service::proxied`].
    pub proxied: bool,
}

/// An endpoint in a slice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceEndpoint {
    /// `addresses[0]`. Kubernetes defines no semantics for additional addresses.
    pub address: IpAddr,
    /// `conditions.ready`. Defaults to true.
    pub ready: bool,
    /// `conditions.serving`. Defaults to the value of `ready`.
    pub serving: bool,
    /// `conditions.terminating`. Defaults to false.
    pub terminating: bool,
    /// `hostname`.
    pub hostname: Option<Arc<str>>,
    /// `nodeName`.
    pub node: Option<Arc<str>>,
    /// `zone`.
    pub zone: Option<Arc<str>>,
    /// `hints`.
    pub hints: Hints,
    /// `targetRef`, when it is a pod.
    pub pod: Option<ObjectName>,
}

/// Topology hints: the zones and nodes whose clients should use an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hints {
    /// `hints.forZones`.
    pub zones: Box<[Arc<str>]>,
    /// `hints.forNodes`.
    pub nodes: Box<[Arc<str>]>,
}

/// A port of a slice's endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlicePort {
    /// `name`, or empty if unnamed.
    pub name: Arc<str>,
    /// `protocol`.
    pub protocol: Protocol,
    /// `port`; `None` means every port, which no Service uses.
    pub port: Option<u16>,
    /// `appProtocol`.
    pub app_protocol: Option<Arc<str>>,
}

/// v1 Pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// Namespace and name.
    pub id: ObjectName,
    /// `metadata.labels`.
    pub labels: Labels,
    /// `spec.nodeName`.
    pub node: Option<Arc<str>>,
    /// `spec.hostname`.
    pub hostname: Option<Arc<str>>,
    /// `spec.subdomain`.
    pub subdomain: Option<Arc<str>>,
    /// `spec.hostNetwork`.
    pub host_network: bool,
    /// `ports` of the containers and sidecars.
    pub ports: Box<[ContainerPort]>,
    /// `status.podIPs`, or `status.podIP`.
    pub addresses: Box<[IpAddr]>,
    /// The `Ready` condition, if the status has one.
    pub ready: Option<bool>,
    /// Whether `status.phase` is `Succeeded` or `Failed`.
    pub finished: bool,
    /// Whether `metadata.deletionTimestamp` is set.
    pub terminating: bool,
}

/// A port that a container declares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerPort {
    /// `name`, or empty if unnamed.
    pub name: Arc<str>,
    /// `protocol`.
    pub protocol: Protocol,
    /// `containerPort`.
    pub port: u16,
    /// `hostPort`.
    pub host_port: Option<u16>,
    /// `hostIP`.
    pub host_ip: Option<IpAddr>,
}

/// v1 Namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    /// The name.
    pub name: Arc<str>,
    /// `metadata.labels`, with `kubernetes.io/metadata.name` as the API server sets it.
    pub labels: Labels,
}

/// v1 Node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The name.
    pub name: Arc<str>,
    /// `metadata.labels`.
    pub labels: Labels,
    /// `status.addresses` of the types `InternalIP` and `ExternalIP`, in that order.
    pub addresses: Box<[IpAddr]>,
    /// `spec.podCIDRs`, or `spec.podCIDR`.
    pub pod_cidrs: Box<[IpNetwork]>,
    /// Whether the node is being deleted or is marked for deletion. External load balancers should
    /// send it no new connections.
    pub leaving: bool,
    /// Whether the node's `NetworkUnavailable` condition is `False`.
    // Missing from snapshots written by earlier versions.
    #[serde(default)]
    pub has_network: bool,
}

impl Node {
    /// Returns the address at which other nodes reach it, if the label `weft.io/address` has one.
    pub fn labelled_address(&self) -> Option<IpAddr> {
        self.labels.get("weft.io/address")?.parse().ok()
    }

    /// Returns the value of the `topology.kubernetes.io/zone` label.
    pub fn zone(&self) -> Option<&Arc<str>> {
        self.labels.get("topology.kubernetes.io/zone").filter(|zone| !zone.is_empty())
    }
}

/// networking.k8s.io/v1 ServiceCIDR: a range from which the API server allocates cluster IPs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceCidr {
    /// The name.
    pub name: Arc<str>,
    /// `spec.cidrs`: one range, or one of each family.
    pub ranges: Box<[IpNetwork]>,
}

/// v1 Secret. The `Debug` output omits the values.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    /// Namespace and name.
    pub id: ObjectName,
    /// `type`.
    pub kind: Arc<str>,
    /// Decoded `data`, overlaid with `stringData`.
    pub data: BTreeMap<Arc<str>, Box<[u8]>>,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, kind, data } = self;
        let keys: Vec<_> = data.iter().map(|(key, value)| (key, value.len())).collect();
        f.debug_struct("Secret")
            .field("id", id)
            .field("kind", kind)
            .field("bytes_of", &keys)
            .finish()
    }
}
