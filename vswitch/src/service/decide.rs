//! Service frontend matching and traffic policy decisions.

use std::net::IpAddr;

use crate::service::{Family, FrontendKind, Pool, Protocol, Service, TrafficPolicy};
use crate::tables::{Route, Tables};
use crate::verdict::Reason;
use crate::wire::udp::TFTP_PORT;

/// The kind of client, which selects the traffic policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Class {
    /// A pod of the cluster.
    Pod,
    /// The node itself, or a pod in its network namespace.
    Node,
    /// An external client, including other nodes.
    Outside,
    /// Tunnel traffic. The sending node has already load balanced it, except for frontends that
    /// only this node serves.
    Peer,
}

impl Class {
    /// Classifies a packet from `source` that arrives on the host port.
    pub(crate) fn of_host(tables: &Tables, source: IpAddr) -> Self {
        let is_own = tables.route(source) == Route::Host
            || tables.services().node_addresses().contains(&source);
        if is_own { Self::Node } else { Self::Outside }
    }

    /// Classifies `address` as a client, for explanations.
    pub fn of(tables: &Tables, address: IpAddr) -> Self {
        match tables.route(address) {
            Route::Port(_) | Route::Nobody => Self::Pod,
            Route::Node(_) if !tables.is_node(address) => Self::Pod,
            Route::Node(_) | Route::Host | Route::Router | Route::Outside => {
                Self::of_host(tables, address)
            }
        }
    }
}

/// A packet's original destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// Destination address.
    pub address: IpAddr,
    /// Protocol and port, if Services support the protocol.
    pub port: Option<(Protocol, u16)>,
}

/// How Service load balancing handles a packet.
#[derive(Debug, Clone, Copy)]
pub enum Decision<'t> {
    /// Not a Service: route by the destination address.
    Pass,
    /// Like `Pass`, but with SNAT: see [`is_handed_on`].
    HandOn,
    /// Send to one of these endpoints.
    Choose(Choice<'t>),
    /// Reject or drop the packet.
    Refuse(Refusal<'t>),
}

/// The endpoints that may serve a packet.
#[derive(Debug, Clone, Copy)]
pub struct Choice<'t> {
    /// The Service.
    pub service: &'t Service,
    /// The eligible endpoints. Never empty.
    pub pool: &'t Pool,
    /// The kind of frontend that matched.
    pub kind: FrontendKind,
    /// The traffic policy that applies to this client.
    pub policy: TrafficPolicy,
}

impl Choice<'_> {
    /// Whether an endpoint at `port` gets SNAT even if its ordinary replies would pass the switch. A TFTP
    /// server's do not have the flow's ports, so the fast path would take them for another flow.
    pub(crate) fn hides_client(&self, class: Class, port: u16) -> bool {
        port == TFTP_PORT
            && self.service.spec().protocol == Protocol::Udp
            && self.policy == TrafficPolicy::Cluster
            && class != Class::Pod
    }
}

/// Why a packet is rejected or dropped.
#[derive(Debug, Clone, Copy)]
pub struct Refusal<'t> {
    /// The Service, if there is one.
    pub service: Option<&'t Service>,
    /// The drop reason.
    pub reason: Reason,
    /// Whether the sender gets a TCP reset or an ICMP error.
    pub is_told: bool,
}

/// Decides how to handle a packet from a client of `class` with the address `source`.
pub fn decide(tables: &Tables, class: Class, source: IpAddr, target: Target) -> Decision<'_> {
    let table = tables.services();
    let address = target.address;
    if address.is_loopback() && !matches!(class, Class::Node | Class::Outside) {
        return Decision::Pass;
    }
    let found = target.port.and_then(|(protocol, port)| {
        table.frontend(address, port, protocol).or_else(|| {
            if tables.public_address == Some(address)
                && let Some(found) = table.frontend(tables.node.underlay?, port, protocol)
            {
                return Some(found);
            }
            let is_node = is_node_address(tables, class, address);
            let service = is_node.then(|| table.node_port(Family::of(address), port, protocol));
            Some((service??, FrontendKind::NodePort))
        })
    });
    let is_own = || is_own_address(tables, address);
    match found {
        Some((service, kind)) if class == Class::Peer => {
            let is_left_to_this = kind == FrontendKind::HostPort || is_left_to_node(service, kind);
            if is_left_to_this {
                choose(tables, class, source, address, service, kind)
            } else {
                Decision::Pass
            }
        }
        None if class == Class::Peer => Decision::Pass,
        Some((service, kind)) if is_left_to_node(service, kind) && !is_own() => Decision::Pass,
        Some((service, kind)) => choose(tables, class, source, address, service, kind),
        // As in kube-proxy, reject unused ports of a Service address, but silently drop packets to
        // an unassigned cluster IP, because its Service may not have synced yet.
        None if table.owns(address) && !tables.is_node(address) => refuse(None, Reason::NoSuchPort),
        None if table.is_in_range(address) => drop(None, Reason::NoSuchService),
        None if matches!(class, Class::Outside | Class::Node)
            && is_handed_on(tables, source, address) =>
        {
            Decision::HandOn
        }
        None => Decision::Pass,
    }
}

fn choose<'t>(
    tables: &Tables,
    class: Class,
    source: IpAddr,
    address: IpAddr,
    service: &'t Service,
    kind: FrontendKind,
) -> Decision<'t> {
    if kind == FrontendKind::LoadBalancer && !is_in_source_ranges(tables, service, address, source)
    {
        return drop(Some(service), Reason::SourceRange);
    }
    if !service.has_endpoint() {
        return refuse(Some(service), Reason::NoEndpoint);
    }
    let policy = match (kind, class) {
        (FrontendKind::ClusterIp, _) => service.spec().internal_policy,
        // Clients in the cluster bypass both traffic policies for external addresses.
        (_, Class::Pod | Class::Node) => TrafficPolicy::Cluster,
        (_, Class::Outside) if tables.is_host_address(source) => TrafficPolicy::Cluster,
        (_, Class::Outside | Class::Peer) => service.spec().external_policy,
    };
    let pool = match policy {
        TrafficPolicy::Cluster => service.cluster(),
        TrafficPolicy::Local => service.local(),
    };
    if pool.is_empty() {
        return drop(Some(service), Reason::NoLocalEndpoint);
    }
    Decision::Choose(Choice { service, pool, kind, policy })
}

/// Whether a packet routed in by the host is from another machine to a pod on another node. Such packets
/// need SNAT, as for remote Service endpoints: the peer would drop the foreign source, and replies
/// would bypass this node. So do those from this node's address to a pod on a flannel node, which would
/// masquerade the replies.
#[inline]
pub(crate) fn is_handed_on(tables: &Tables, source: IpAddr, destination: IpAddr) -> bool {
    let is_foreign_source = match tables.route(source) {
        Route::Outside => true,
        Route::Node(_) | Route::Nobody => tables.is_other_host(source),
        Route::Host => {
            tables.is_on_flannel_node(destination)
                && !tables.is_unmasqueraded
                && tables.is_node(source)
        }
        Route::Port(_) | Route::Router => false,
    };
    is_foreign_source && tables.is_pod_elsewhere(destination)
}

/// Whether the source ranges of the LoadBalancer IP `address` allow `source`.
///
/// As in kube-proxy, ranges that include the node also include the Service's LoadBalancer IPs,
/// because a node that has such an address uses it as the source of its own connections.
fn is_in_source_ranges(
    tables: &Tables,
    service: &Service,
    address: IpAddr,
    source: IpAddr,
) -> bool {
    let includes_node = || {
        let own = tables.services().node_addresses().iter().copied().chain(tables.node.underlay);
        own.filter(|own| !own.is_loopback() && own.is_ipv4() == source.is_ipv4())
            .any(|own| service.admits(address, own))
    };
    service.admits(address, source)
        || (service.load_balancer_ips().any(|own| own == source) && includes_node())
}

/// Whether this node serves the NodePorts of `address`. A pod's own node load balances its packets
/// to any node, except as described by [`is_left_to_node`]. So it does for its host's packets if
/// they must be encrypted.
fn is_node_address(tables: &Tables, class: Class, address: IpAddr) -> bool {
    let takes_tunnel =
        || class == Class::Pod || (class == Class::Node && tables.is_withheld_host(address));
    is_own_address(tables, address)
        || (takes_tunnel() && tables.is_node_port_address_of_peer(address))
}

/// Whether `address` is a NodePort address of this node.
pub(crate) fn is_own_address(tables: &Tables, address: IpAddr) -> bool {
    tables.node.underlay == Some(address)
        || tables.public_address == Some(address)
        || tables.services().node_addresses().contains(&address)
}

/// Whether a client of `class` leaves the choice of an endpoint to the other node that it addresses.
pub(crate) fn is_left_to_peer(tables: &Tables, class: Class, target: Target) -> bool {
    let Target { address, port: Some((protocol, port)) } = target else { return false };
    let service = tables.services().node_port(Family::of(address), port, protocol);

    service.is_some_and(|service| is_left_to_node(service, FrontendKind::NodePort))
        && is_node_address(tables, class, address)
        && !is_own_address(tables, address)
}

/// Whether the destination node load balances the packet even if a remote pod sent it. With
/// `Local`, a node uses only its own endpoints and treats remote pods as external clients.
fn is_left_to_node(service: &Service, kind: FrontendKind) -> bool {
    kind == FrontendKind::NodePort && service.spec().external_policy == TrafficPolicy::Local
}

fn refuse(service: Option<&Service>, reason: Reason) -> Decision<'_> {
    Decision::Refuse(Refusal { service, reason, is_told: true })
}

fn drop(service: Option<&Service>, reason: Reason) -> Decision<'_> {
    Decision::Refuse(Refusal { service, reason, is_told: false })
}

/// Whether SNAT is needed so that replies from `endpoint` return through this switch.
///
/// In all other cases the client's address is preserved.
pub fn must_masquerade(tables: &Tables, class: Class, source: IpAddr, endpoint: IpAddr) -> bool {
    let route = tables.route(endpoint);
    match class {
        // Hairpin: a pod drops packets from its own address.
        Class::Pod => match (tables.route(source), route) {
            (Route::Port(own), Route::Port(other)) => own == other,
            _ => source == endpoint,
        },
        // Only the pod ranges cross a link.
        Class::Node | Class::Outside | Class::Peer if tables.is_linked(endpoint) => {
            tables.route(source) != Route::Host || tables.is_node(source)
        }
        Class::Node => match route {
            Route::Port(_) => false,
            Route::Node(_) if tables.is_flannel_node(endpoint) => true,
            Route::Node(_) if tables.is_unknown_to_peers(source) => true,
            // Peers accept this node's own addresses, and Weft's pods reply to them through the
            // tunnel. A host replies to another host beside it.
            Route::Node(_) => {
                let is_routed_by_host =
                    tables.is_node(endpoint) || tables.is_on_foreign_node(endpoint);
                tables.route(source) != Route::Host || (is_routed_by_host && tables.is_node(source))
            }
            // Replies from the node or from external hosts would bypass the switch.
            Route::Host | Route::Outside | Route::Router | Route::Nobody => true,
        },
        Class::Outside | Class::Peer => !matches!(route, Route::Port(_)),
    }
}
