//! Service, endpoint and flow types of the admin API.

use std::net::{IpAddr, SocketAddr};

use conf::cluster::{Protocol, ServiceType};
use serde::{Deserialize, Serialize};

/// A Service with its allocated addresses and ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its `spec.type`.
    #[serde(rename = "type")]
    pub kind: ServiceType,
    /// Whether it is headless (`clusterIP: None`).
    pub headless: bool,
    /// Its cluster IPs, the primary one first.
    pub cluster_ips: Vec<IpAddr>,
    /// Its LoadBalancer IPs and `spec.externalIPs`.
    pub external_ips: Vec<IpAddr>,
    /// The target of an `ExternalName` Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_name: Option<String>,
    /// Its ports.
    pub ports: Vec<ServicePortStatus>,
    /// Number of endpoints that accept new connections.
    pub ready: usize,
    /// Total number of endpoints.
    pub endpoints: usize,
    /// Why it is not served at all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// Problems that leave it only partly served.
    pub problems: Vec<String>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePortStatus {
    /// Its name; may be empty if the Service has only one port.
    pub name: String,
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number.
    pub port: u16,
    /// Its node port.
    pub node_port: Option<u16>,
}

/// An endpoint of a Service's port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointStatus {
    /// `namespace/name:port` of the Service; without its port, when it is headless and has none.
    pub service: String,
    /// The protocol; `None` when the Service has no ports.
    pub protocol: Option<Protocol>,
    /// The endpoint's address.
    pub address: IpAddr,
    /// The port there; `None` when the Service has no ports.
    pub port: Option<u16>,
    /// The pod behind it, as `namespace/name`.
    pub pod: Option<String>,
    /// The node that it is on.
    pub node: Option<String>,
    /// The zone that it is in.
    pub zone: Option<String>,
    /// Whether it accepts new connections.
    pub ready: bool,
    /// Whether it is serving, even if terminating.
    pub serving: bool,
    /// Whether it is being deleted.
    pub terminating: bool,
    /// Flows to it through this node's switch, including open connections. A terminating endpoint
    /// is drained when this is 0 on all nodes.
    pub flows: u32,
}

/// A tracked connection: to a Service, or of a pod that policies select.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowStatus {
    /// `TCP`, `UDP`, `SCTP`, `ICMP` (echo, with the identifier as client port), or `IP` and a
    /// protocol number.
    pub protocol: String,
    /// The client's address.
    pub client: SocketAddr,
    /// The client's pod, as `namespace/name`.
    pub client_pod: Option<String>,
    /// `namespace/name:port` of the Service. `None` if the Service no longer has this frontend, or
    /// if the flow is not to a Service, in which case `frontend` equals `endpoint`.
    pub service: Option<String>,
    /// The original destination, before DNAT.
    pub frontend: SocketAddr,
    /// The destination after DNAT.
    pub endpoint: SocketAddr,
    /// The endpoint's pod, as `namespace/name`.
    pub endpoint_pod: Option<String>,
    /// The source that the endpoint sees: the client's address unless SNAT applies.
    pub seen_as: SocketAddr,
    /// The state, named as in `conntrack -L`.
    pub state: String,
    /// Milliseconds since its first packet.
    pub age_ms: u64,
    /// Milliseconds since its last packet.
    pub idle_ms: u64,
    /// Milliseconds until it expires if it stays idle.
    pub expires_ms: u64,
    /// Packets from the client.
    pub packets_sent: u64,
    /// Bytes from the client, Ethernet headers included.
    pub bytes_sent: u64,
    /// Packets to the client.
    pub packets_received: u64,
    /// Bytes to the client.
    pub bytes_received: u64,
}

/// A filter for listing flows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowsQuery {
    /// Maximum number of flows to return.
    pub max: Option<usize>,
    /// Only flows to this Service, `NAMESPACE/NAME` or `NAMESPACE/NAME:PORT`.
    pub service: Option<String>,
    /// Only flows from this client, an address or `NAMESPACE/POD`.
    pub client: Option<String>,
}

/// The response to a [`FlowsQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowsReport {
    /// The flows, in unspecified order.
    pub flows: Vec<FlowStatus>,
    /// Whether the list was truncated.
    pub more: bool,
    /// Flow table entries in use.
    pub used: usize,
    /// Capacity of the flow table.
    pub capacity: usize,
}
