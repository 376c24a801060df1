//! JSON types of the admin API, as returned by `weft -o json` and `curl --unix-socket`.
//!
//! | method | path | request | response |
//! | --- | --- | --- | --- |
//! | GET | `/v1/status` | | [`Status`] |
//! | GET | `/v1/network` | | `node::networks::Footprint` |
//! | GET | `/v1/fast-path` | | [`FastPathStatus`](fast_path::FastPathStatus) |
//! | GET | `/v1/nodes` | | list of [`NodeStatus`] |
//! | GET | `/v1/leases` | | [`LeasesReport`] |
//! | GET | `/v1/watch` | | stream of [`crate::events::EventRecord`], one per line |
//! | GET | `/v1/pods` | | list of [`PodStatus`] |
//! | GET | `/v1/map/pods` | | list of [`MapPod`] |
//! | GET | `/v1/ipam` | | [`IpamReport`](ipam::IpamReport) |
//! | POST | `/v1/ipam/release` | [`ReleaseRequest`](ipam::ReleaseRequest) | [`Released`](ipam::Released) |
//! | GET | `/v1/counters` | | [`CountersReport`] |
//! | GET | `/v1/dns` | | `dns::report::DnsStatus`, or null if DNS is disabled |
//! | GET | `/v1/dns/log?client=` | | stream of `dns::stats::LogLine`, one per line |
//! | GET | `/v1/dns/query?name=&type=&from=` | | `dns::report::DnsAnswer` |
//! | GET | `/v1/explain?from=&to=&port=&protocol=&node=` | | `plan::explain::Explained` |
//! | GET | `/v1/services` | | list of [`ServiceStatus`](services::ServiceStatus) |
//! | GET | `/v1/endpoints` | | list of [`EndpointStatus`](services::EndpointStatus) |
//! | GET | `/v1/flows?max=&service=&client=` | | [`FlowsReport`](services::FlowsReport) |
//! | GET | `/v1/objects` | | [`conf::source::Listing`] |
//! | GET | `/v1/policy/list` | | list of [`PolicyStatus`](policy::PolicyStatus) |
//! | GET | `/v1/policy/matrix?protocol=&port=` | | `plan::policy::matrix::Matrix` |
//! | POST | `/v1/ports` | [`PortRequest`] | [`PodStatus`] |
//! | DELETE | `/v1/ports/NAME` | | |
//!
//! Errors have a status of 400 or above and, if the request could be parsed, an [`ErrorBody`].
//!
//! These `POST` routes serve only Weft's own programs and Docker:
//!
//! - `/v1/cni` runs the CNI operation in a `cni::rpc::CniRequest`, and returns a `cni::rpc::CniResponse`.
//! - `/v1/containers/drain` takes a container ID, and removes that container from its Services until it is
//!   detached.
//! - `/v1/containers/health` takes `{"id": "ID", "health": "unhealthy"}`, which reports a container's health
//!   for the next 30 s.
//! - `/v1/containers/identify` takes a `containers::Container`, which supplies a container's labels.
//! - `/Plugin.Activate`, `/NetworkDriver.*` and `/IpamDriver.*` are Docker's network and IPAM driver
//!   protocols.
//! - `/v1/hand-over` puts the daemon into standby. It removes the fast path, unless the query has
//!   `keep_fast_path=true`.

pub mod applied;
pub mod bgp;
pub mod capability;
pub mod check;
pub mod containers;
pub mod egress;
pub mod encryption;
pub mod events;
pub mod fast_path;
pub mod fault_rules;
pub mod faults;
pub mod flow_log;
pub mod ipam;
pub mod links;
pub mod observe;
pub mod policy;
pub mod ports;
pub mod services;
pub mod sites;

use std::collections::BTreeMap;
use std::net::IpAddr;

use conf::cluster::Protocol;
use conf::source::manifests::Counts;
use ipnetwork::IpNetwork;
use overlay::gossip::LeaseState;
use overlay::path::probe::PathState;
use overlay::seal::KeyId;
use overlay::subnet::MemberState;
use serde::{Deserialize, Serialize};
use vswitch::counters::PortTotals;
use vswitch::mac::Mac;

pub use self::RejectedSender as Offender;
use self::capability::{Capability, CapabilityName, CapabilityScope};

/// The route that asks a daemon to hand the node over to its successor.
pub const HAND_OVER_PATH: &str = "/v1/hand-over";

/// The node and its health.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Version of the daemon.
    pub version: String,
    /// Name of the network.
    pub network: String,
    /// Whether this is a secondary network.
    #[serde(default)]
    pub secondary: bool,
    /// Name of the node.
    pub name: String,
    /// Node ID: 32 hexadecimal digits, stable for the life of the node.
    pub node_id: String,
    /// Underlay address; absent until it is known.
    pub underlay: Option<IpAddr>,
    /// MTU of the underlay interface.
    pub underlay_mtu: Option<u16>,
    /// MTU of pods' interfaces.
    pub pod_mtu: Option<u16>,
    /// VTEP MAC address.
    pub vtep_mac: Mac,
    /// Leased prefixes, once held.
    pub leases: Vec<IpNetwork>,
    /// State of lease acquisition.
    pub lease_state: LeasePhase,
    /// Used and free addresses per leased prefix.
    pub addresses: Vec<PoolStatus>,
    /// Whether gossip is plaintext, so that any host that can reach its port can join.
    pub insecure: bool,
    /// IDs of the accepted keys, active key first. Empty if gossip is not running or is plaintext.
    pub keys: Vec<KeyId>,
    /// Live nodes in the map, this one included.
    pub nodes_alive: usize,
    /// Version of the map.
    pub map_generation: u64,
    /// Version of the switch's tables.
    pub tables_generation: u64,
    /// Attached pods.
    pub pods: usize,
    /// Counts of accepted, refused and ignored objects.
    pub objects: Counts,
    /// The API server that supplies the objects; `None` if they come from files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_server: Option<ApiServerStatus>,
    /// Seconds since the daemon started.
    pub uptime_s: u64,
    /// Whether pods can be attached now.
    pub ready: bool,
    /// Current problems with suggested fixes. Empty on a healthy node.
    pub problems: Vec<Problem>,
    /// Kernel features and their state.
    pub capabilities: Vec<Capability>,
}

/// The state of a node's lease acquisition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LeasePhase {
    /// Waiting for a seed to report the existing leases.
    Waiting,
    /// A claim on a subnet is pending.
    Claiming,
    /// A lease from before a restart or suspend is unused until another node confirms it.
    Returning,
    /// The lease is held and pod addresses can be allocated.
    Held,
    /// The node's fixed subnet is also configured on another node.
    Blocked,
    /// All subnets are leased to other nodes.
    Exhausted,
    /// Another node has this one's identity.
    Suspended,
    /// The node has left the cluster.
    Left,
}

impl LeasePhase {
    /// Returns the phase of a state of gossip's lease protocol.
    pub fn of(state: &LeaseState) -> Self {
        match state {
            LeaseState::Waiting => Self::Waiting,
            LeaseState::Claiming { .. } => Self::Claiming,
            LeaseState::Returning { .. } => Self::Returning,
            LeaseState::Held { .. } => Self::Held,
            LeaseState::Blocked { .. } => Self::Blocked,
            LeaseState::Exhausted { .. } => Self::Exhausted,
            LeaseState::Suspended { .. } => Self::Suspended,
            LeaseState::Left => Self::Left,
        }
    }

    /// Returns whether local pods may reach other nodes. They may not while a restored lease is
    /// unconfirmed or another node has this node's identity.
    pub fn may_reach_peers(self) -> bool {
        !matches!(self, Self::Returning | Self::Suspended)
    }

    pub fn is_at_home(self) -> bool {
        self.may_reach_peers()
    }

    /// Returns the name used in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Claiming => "claiming",
            Self::Returning => "returning",
            Self::Held => "held",
            Self::Blocked => "blocked",
            Self::Exhausted => "exhausted",
            Self::Suspended => "suspended",
            Self::Left => "left",
        }
    }
}

/// The state of synchronization with the Kubernetes API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiServerStatus {
    /// The server currently in use.
    pub server: String,
    /// Whether the initial sync has completed.
    pub synced: bool,
    /// Seconds for which the objects may have been stale; `None` while they are up to date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_s: Option<u64>,
    /// Whether the objects come from the disk cache and have not been fully resynced since startup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remembered: bool,
    /// Why the objects are stale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A health problem of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The affected component.
    pub topic: ProblemTopic,
    /// A description and a suggested fix.
    pub text: String,
}

/// The component affected by a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProblemTopic {
    /// The underlay address is unknown or was removed.
    Underlay,
    /// The tunnel is not open.
    Tunnel,
    /// Gossip is not running, or no peer responds.
    Gossip,
    /// Persistent state cannot be written.
    Storage,
    /// There is no lease.
    Lease,
    /// `weft0` is misconfigured.
    Host,
    /// Pods cannot reach external networks.
    Masquerade,
    /// A sysctl could not be set.
    Sysctl,
    /// A pod has no network, or an outdated configuration.
    Pod,
    /// Nodes were left out of the tables.
    Tables,
    /// A value that must be unique in the cluster is duplicated.
    Conflict,
    /// Objects are invalid or unsupported, or their directory cannot be read.
    Objects,
    /// The API server is unreachable or rejects requests.
    Kubernetes,
    /// The path MTU to a node is below the MTU of the interfaces at both ends.
    Path,
    /// The data path to a live node is down.
    Data,
    /// DNS queries from pods are not answered.
    Dns,
    /// Gossip is plaintext, the key file is invalid, or peers use different keys.
    Keys,
    /// Pod addresses are exhausted or nearly so.
    Addresses,
}

/// Usage of one leased prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolStatus {
    /// The prefix.
    pub prefix: IpNetwork,
    /// Addresses allocated to pods.
    pub used: u64,
    /// Addresses available for allocation.
    pub free: u64,
}

/// A cluster member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Name of the node.
    pub name: String,
    /// Identity of the node.
    pub node_id: String,
    /// Membership state, as seen by the queried node.
    pub state: MemberState,
    /// Whether this is the queried node.
    pub this_node: bool,
    /// Underlay address.
    pub underlay: IpAddr,
    /// MTU of its underlay interface.
    pub underlay_mtu: u16,
    /// VTEP MAC address.
    pub vtep_mac: Mac,
    /// Leased prefixes.
    pub leases: Vec<IpNetwork>,
    /// Version of its record.
    pub version: u64,
    /// Seconds in this state, as seen by the queried node.
    pub since_s: u64,
    /// Name and version of its daemon, such as `weft/0.1.0`; empty if it does not run Weft.
    pub software: String,
    /// IDs of the keys it accepts, active key first; empty if its gossip is plaintext.
    pub keys: Vec<KeyId>,
    /// The path to it; absent for the queried node and for nodes that cannot be sent to.
    pub path: Option<PathStatus>,
}

/// The subnet leases of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasesReport {
    /// The cluster ranges.
    pub ranges: Vec<IpNetwork>,
    /// Subnets that this node's configuration excludes from leasing.
    pub reserved: Vec<IpNetwork>,
    /// All known leases, sorted by address.
    pub leases: Vec<LeaseStatus>,
    /// Pod addresses in subnets that their nodes have lost.
    pub exceptions: Vec<ExceptionStatus>,
    /// Current conflicts and how they are being resolved.
    pub conflicts: Vec<ConflictStatus>,
}

/// An address that a pod keeps although its node has lost the subnet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExceptionStatus {
    /// The address.
    pub address: IpAddr,
    /// Name of the node of the pod.
    pub node: String,
    /// Identity of that node.
    pub node_id: String,
    /// Whether the address is routed to that node. False if the subnet's new holder has allocated
    /// it to one of its own pods.
    pub leads_there: bool,
    /// Name of the node that holds the subnet now, if any does.
    pub holder: Option<String>,
}

/// A subnet lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStatus {
    /// The subnet.
    pub prefix: IpNetwork,
    /// Name of the node.
    pub node: String,
    /// Identity of the node.
    pub node_id: String,
    /// Whether the node is the queried one.
    pub this_node: bool,
    /// Whether the node is alive.
    pub node_state: MemberState,
    /// State of the lease.
    pub state: LeaseHolding,
    /// Whether the subnet is fixed in the node's configuration.
    pub fixed: bool,
    /// Higher than the epoch of every earlier holder known to the node.
    pub epoch: u64,
    /// Name of the node that wins the conflict, if this lease is losing.
    pub winner: Option<String>,
    /// Seconds until a reserved subnet becomes available. It is reassigned earlier if no other
    /// subnet is free.
    pub free_in_s: Option<u64>,
}

/// The state of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LeaseHolding {
    /// It is in use.
    Held,
    /// The claim is announced, and nodes with a better claim can still object.
    Claiming,
    /// Another node has a better claim, and this one is giving it up.
    Losing,
    /// The node is dead or has left; the subnet is reserved in case it returns.
    Reserved,
}

impl LeaseHolding {
    /// The name, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::Claiming => "claiming",
            Self::Losing => "losing",
            Self::Reserved => "reserved",
        }
    }
}

/// A conflict over a value that must be unique.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictStatus {
    /// A description of both parties and the resolution.
    pub text: String,
}

/// The path to another node, as measured by probes through the tunnel.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PathStatus {
    /// Whether the path carries data.
    pub state: PathState,
    /// Seconds in this state.
    pub since_s: u64,
    /// Smoothed round-trip time in microseconds; absent before the first reply.
    pub rtt_us: Option<u64>,
    /// Fraction of the last 32 or fewer probes that were lost, from 0 to 1.
    pub loss: Option<f32>,
    /// Underlay path MTU towards the node.
    pub mtu: u16,
    /// The smaller MTU of the interfaces at both ends.
    pub mtu_max: u16,
    /// Largest packet that pods can send to the node.
    pub pod_mtu: u16,
    /// Largest packet that pods on that node can send here, as reported by that node.
    pub pod_mtu_back: Option<u16>,
}

/// The warning for a node that runs without a gossip key.
pub const INSECURE: &str = "gossip is in plaintext (insecure = true under [overlay]): any host \
    that can reach its port can join, claim subnets and read all gossip. Create a key with \
    `weft key generate`, copy it to all nodes and remove the setting";

/// A pod on any node, as advertised through gossip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapPod {
    /// Kubernetes namespace, if the runtime provided it.
    pub namespace: Option<String>,
    /// Pod name if the runtime provided it, otherwise the container ID or host device name.
    pub name: String,
    /// Pod UID, if the runtime provided it.
    pub uid: Option<String>,
    /// Addresses.
    pub addresses: Vec<IpAddr>,
    /// Labels, if the runtime provided them.
    pub labels: BTreeMap<String, String>,
    /// Whether it uses the host network.
    pub host_network: bool,
    /// Name of its node.
    pub node: Option<String>,
    /// Identity of its node.
    pub node_id: String,
    /// Age in seconds.
    pub age_s: u64,
}

/// A switch port attached to a pod or virtual machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodStatus {
    /// Kubernetes namespace, if the runtime provided it.
    pub namespace: Option<String>,
    /// Pod name, if the runtime provided it.
    pub name: Option<String>,
    /// Container id.
    pub container_id: String,
    /// Interface in the pod.
    pub ifname: String,
    /// Path of the pod's network namespace; absent for an `AF_PACKET` port.
    pub netns: Option<String>,
    /// MAC address.
    pub mac: Mac,
    /// Addresses.
    pub addresses: Vec<IpAddr>,
    /// First addresses of the lease: the pod's default gateways.
    pub gateways: Vec<IpAddr>,
    /// MTU of the interface.
    pub mtu: u16,
    /// Port number in the switch; absent while it is not attached.
    pub port: Option<u16>,
    /// Traffic, seen from the switch.
    pub traffic: PortTotals,
    /// Packets of the pod that the kernel dropped before the switch saw them.
    pub kernel_dropped: u64,
    /// Host ports forwarded to the pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_ports: Vec<HostPortStatus>,
}

/// A host port forwarded to a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPortStatus {
    /// The protocol.
    pub protocol: Protocol,
    /// The host address; if absent, all addresses that serve node ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<IpAddr>,
    /// The node's port.
    pub host_port: u16,
    /// The pod's port.
    pub container_port: u16,
    /// Why it is not served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl PodStatus {
    /// Returns the display name of the port.
    pub fn title(&self) -> String {
        match (&self.namespace, &self.name) {
            (Some(namespace), Some(name)) => format!("{namespace}/{name}"),
            (None, Some(name)) => name.clone(),
            // Host devices differ only in their interface name.
            (_, None) if self.netns.is_none() => self.ifname.clone(),
            (_, None) => self.container_id.chars().take(16).collect(),
        }
    }
}

/// The node's packet counters. Each segment of a GSO frame counts as one packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountersReport {
    /// Received from a port or the tunnel.
    pub received: u64,
    /// Generated by the switch: replies, ICMP errors, fragments.
    pub originated: u64,
    /// Sent to a port or the underlay.
    pub delivered: u64,
    /// Requests handled by the switch itself.
    pub answered: u64,
    /// Received and not yet accounted for: 0 whenever the switch is idle.
    pub queued: i64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes delivered.
    pub delivered_bytes: u64,
    /// Dropped, by reason; reasons that never occurred are left out.
    pub dropped: BTreeMap<String, u64>,
    /// Dropped tunnel packets by sender, most recent first; at most 64 entries.
    pub offenders: Vec<RejectedSender>,
    /// Rejected gossip datagrams, by reason.
    pub gossip_refused: BTreeMap<String, u64>,
    /// Packets the kernel dropped before the switch received them; not included above.
    pub kernel_dropped: KernelDropped,
    /// How often the kernel rejected an offload, forcing a slower path.
    pub fallbacks: Vec<FallbackCount>,
    /// Counters of the path probes that this node sends.
    pub probes: ProbesReport,
}

/// Path probe counters since the daemon started. Probes from other nodes count as `answered`
/// packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbesReport {
    /// Probes sent; included in `originated`.
    pub sent: u64,
    /// Replies received.
    pub replies: u64,
    /// Late or unsolicited replies.
    pub unasked: u64,
}

/// Packets dropped by the kernel before they reached the switch, since the daemon started. A
/// coalesced (GRO) packet counts as one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelDropped {
    /// At the tunnel's receive buffer, or with a wrong outer checksum.
    pub tunnel: u64,
    /// Sent by the host.
    pub host: u64,
    /// Sent by pods and host devices.
    pub ports: u64,
}

/// How often a capability was lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FallbackCount {
    /// The capability.
    pub name: CapabilityName,
    /// Where it was lost.
    pub at: CapabilityScope,
    /// Count since the daemon started, including failed retries.
    pub count: u64,
}

/// A sender of rejected tunnel packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedSender {
    /// Underlay address.
    pub address: IpAddr,
    /// The drop reason.
    pub reason: String,
    /// Reports seen; under a flood not every packet is reported.
    pub reports: u64,
}

/// The policies enforced on this node and their counters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoliciesReport {
    /// The enforcement mode.
    pub enforcement: PolicyEnforcement,
    /// Changes whenever the policies change.
    pub generation: u64,
    /// Number of pod addresses, cluster-wide, to which policies may apply.
    pub addresses: usize,
    /// Denials whose individual events were suppressed, since the daemon started.
    pub denials_untold: u64,
    /// All policies, by tier and name.
    pub policies: Vec<PolicyCounts>,
}

/// The policy enforcement mode of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PolicyEnforcement {
    /// There are no policies.
    Off,
    /// Policies are enforced.
    On,
    /// Denied traffic is counted but forwarded.
    Audit,
    /// Policies are not loaded yet, so pod traffic is denied.
    Pending,
}

/// The counters of a policy on this node since it last changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyCounts {
    /// `admin`, `namespace` or `baseline`.
    pub tier: String,
    /// `namespace/name`, or the name of a cluster-wide policy.
    pub name: String,
    /// Packets denied because the policy isolates their source and no rule allows them.
    pub denied_egress: u64,
    /// Packets denied because the policy isolates their destination and no rule allows them.
    pub denied_ingress: u64,
    /// Its rules.
    pub rules: Vec<PolicyRuleCounts>,
}

/// The counters of a rule on this node since it last changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyRuleCounts {
    /// `egress` or `ingress`.
    pub direction: String,
    /// Zero-based index in the policy's rules for that direction.
    pub rule: u32,
    /// Flows that it decided or passed to the next tier. 0 means unused on this node.
    pub matched: u64,
    /// Packets that it denied.
    pub denied: u64,
}

/// A request to attach an existing host interface as a port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRequest {
    /// The host's interface: one end of a veth pair, or a tap.
    pub device: String,
    /// MAC address of the guest interface.
    pub mac: Mac,
}

/// The body of an error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    /// The operation, object, cause and suggested fix.
    pub error: String,
}
