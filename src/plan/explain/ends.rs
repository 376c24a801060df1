//! Resolution of a query's source and destination to addresses and ports.

use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{ClusterState, PodView, Protocol, ServiceView};

use super::domains;
use super::world::{Known, pod_at};
use crate::addresses::Owner;
use crate::inputs::membership::Membership;

/// The source of a packet.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    /// A human-readable description.
    pub(super) title: String,
    /// Its addresses, the primary one first.
    pub(super) addresses: Vec<IpAddr>,
    /// The source node, or the node that hosts the source.
    pub(super) node: Option<Arc<str>>,
    /// The domain name that it is assumed to have looked up.
    pub(super) looked_up: Option<String>,
}

/// The destination of a packet.
#[derive(Debug, Clone)]
pub(super) enum Destination {
    /// A destination with known addresses.
    Addresses {
        /// A human-readable description.
        title: String,
        /// The primary one first.
        addresses: Vec<IpAddr>,
        /// The pod that owns the addresses.
        pod: Option<Arc<PodView>>,
        /// The Service that owns the addresses.
        service: Option<Arc<ServiceView>>,
    },
    /// A Service given by name. It may have no address.
    Service(Arc<ServiceView>),
}

/// A parsed source or destination argument.
enum Name<'n> {
    Address(IpAddr),
    Node(&'n str),
    /// Namespace and name.
    Pod(&'n str, &'n str),
    Service(&'n str, &'n str),
    PodOrService(&'n str, &'n str),
}

impl<'n> Name<'n> {
    fn parse(text: &'n str) -> Result<Self, String> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Address(address));
        }
        let parts: Vec<&str> = text.split('/').collect();
        match parts.as_slice() {
            ["pod", namespace, name] => Ok(Self::Pod(namespace, name)),
            ["service" | "svc", namespace, name] => Ok(Self::Service(namespace, name)),
            [namespace, name] => Ok(Self::PodOrService(namespace, name)),
            [node] if !node.is_empty() => Ok(Self::Node(node)),
            _ => Err(format!("invalid name {text}: use an address, NAMESPACE/NAME or a node name")),
        }
    }
}

/// Resolves the source argument.
pub(super) fn caller(known: &Known<'_>, text: &str) -> Result<Caller, String> {
    match Name::parse(text)? {
        Name::Address(address) => Ok(caller_at(known, address)),
        Name::Node(node) => {
            if !known.world.has(node) {
                return Err(no_node(known, node));
            }
            Ok(Caller {
                title: format!("node {node}"),
                addresses: known.addresses().of_name(node).collect(),
                node: Some(node.into()),
                looked_up: None,
            })
        }
        Name::Pod(namespace, name) | Name::PodOrService(namespace, name) => {
            let pod = find_pod(known.state, namespace, name).ok_or_else(|| {
                let is_service = known.state.service(namespace, name).is_some();
                let hint = if is_service { ": a Service cannot be a source" } else { "" };
                format!("pod {namespace}/{name} not found{hint}")
            })?;
            if pod.addresses.is_empty() {
                return Err(format!(
                    "pod {namespace}/{name} has no address: set status.podIP in its manifest or \
                     attach it to a node"
                ));
            }
            Ok(Caller {
                title: pod_title(pod),
                addresses: pod.addresses.to_vec(),
                node: node_of(known, pod),
                looked_up: None,
            })
        }
        Name::Service(namespace, name) => Err(format!(
            "Service {namespace}/{name} cannot be a source; use a pod, a node or an address"
        )),
    }
}

fn find_pod<'s>(state: &'s ClusterState, namespace: &str, name: &str) -> Option<&'s Arc<PodView>> {
    state.pod(namespace, name).or_else(|| flowlog::pod_of_workload(state, namespace, name))
}

pub(super) fn caller_at(known: &Known<'_>, address: IpAddr) -> Caller {
    let addresses = vec![address];
    if let Some(pod) = pod_at(known.state, address) {
        return Caller {
            title: pod_title(pod),
            addresses,
            node: node_of(known, pod),
            looked_up: None,
        };
    }
    let node = node_at(known, address);
    let title = match &node {
        Some(node) => format!("node {node}, or its subnet"),
        None => "an external client".to_owned(),
    };
    Caller { title, addresses, node, looked_up: None }
}

/// Returns the node that has `address` as a host address or within its subnet.
pub(super) fn node_at(known: &Known<'_>, address: IpAddr) -> Option<Arc<str>> {
    if let Some(name) = known.world.node_at(address) {
        return Some(Arc::clone(name));
    }

    // A node whose underlay address is unknown has the unspecified one.
    let Owner::Node { name, .. } = known.addresses().owner(address) else { return None };
    (!address.is_unspecified()).then(|| name.into())
}

/// Returns the node of a pod. In a running cluster, a Pod that describes an unnamed attachment is
/// on the node that has its address, whatever its `nodeName` is.
pub(super) fn node_of(known: &Known<'_>, pod: &PodView) -> Option<Arc<str>> {
    let is_located_by_address = known.own.is_some() && !pod.attached && !pod.host_network;
    let address = pod.addresses.first().filter(|_| is_located_by_address);
    address.and_then(|address| known.world.node_at(*address)).or(pod.node.as_ref()).cloned()
}

/// Resolves the destination argument.
pub(super) fn destination(
    known: &Known<'_>,
    caller: &Caller,
    text: &str,
) -> Result<Destination, String> {
    let state = known.state;
    match Name::parse(text)? {
        Name::Address(address) => {
            let service = state.services().find(|view| {
                view.cluster_ips.contains(&address)
                    || view.load_balancer_ips.contains(&address)
                    || view.service.external_ips.contains(&address)
            });
            let pod = pod_at(state, address).cloned();
            let title = match (service, &pod, node_at(known, address)) {
                (Some(view), ..) => format!("an address of the Service {}", view.service.id),
                (None, Some(pod), _) => pod_title(pod),
                (None, None, Some(node)) => format!("node {node}, or its subnet"),
                (None, None, None) => "an address".to_owned(),
            };
            Ok(Destination::Addresses {
                title,
                addresses: vec![address],
                pod,
                service: service.cloned(),
            })
        }
        Name::Node(node) if known.world.has(node) => Ok(Destination::Addresses {
            title: format!("node {node}"),
            addresses: known.addresses().of_name(node).collect(),
            pod: None,
            service: None,
        }),
        // A pod's search list completes SERVICE.NAMESPACE.
        Name::Node(name)
            if let [name, namespace] | [name, namespace, "svc"] =
                Vec::from_iter(name.split('.'))[..]
                && let Some(view) = state.service(namespace, name) =>
        {
            Ok(Destination::Service(Arc::clone(view)))
        }
        Name::Node(name) => match &caller.looked_up {
            Some(name) => {
                let addresses = domains::addresses(known);
                let pod = addresses.first().and_then(|address| pod_at(state, *address)).cloned();
                let service = addresses.first().and_then(|address| state.service_at(*address));
                let (title, service) = (name.clone(), service.cloned());
                Ok(Destination::Addresses { title, addresses, pod, service })
            }
            None => Err(no_node(known, name)),
        },
        Name::Service(namespace, name) => state
            .service(namespace, name)
            .map(|view| Destination::Service(Arc::clone(view)))
            .ok_or_else(|| format!("Service {namespace}/{name} not found")),
        Name::Pod(namespace, name) => find_pod(state, namespace, name)
            .map(|pod| to_pod(state, caller, pod))
            .unwrap_or_else(|| Err(format!("pod {namespace}/{name} not found"))),
        Name::PodOrService(namespace, name) => {
            match (state.service(namespace, name), find_pod(state, namespace, name)) {
                (Some(view), _) => Ok(Destination::Service(Arc::clone(view))),
                (None, Some(pod)) => to_pod(state, caller, pod),
                (None, None) => Err(format!("Service or pod {namespace}/{name} not found")),
            }
        }
    }
}

fn to_pod(
    state: &ClusterState,
    caller: &Caller,
    pod: &Arc<PodView>,
) -> Result<Destination, String> {
    if pod.addresses.is_empty() {
        return Err(format!("the pod {} has no address yet", pod.id));
    }
    // A container finds another at its address in their common network.
    let client = caller.addresses.first().and_then(|address| pod_at(state, *address));
    let of_client = client.map(|client| Membership::all(&client.labels)).unwrap_or_default();
    let common = Membership::all(&pod.labels)
        .into_iter()
        .rfind(|own| of_client.iter().any(|other| other.network == own.network));
    Ok(Destination::Addresses {
        title: pod_title(pod),
        addresses: common.unwrap_or_default().addresses_among(&pod.addresses).collect(),
        pod: Some(Arc::clone(pod)),
        service: None,
    })
}

/// Picks source and destination addresses of the same family, in the destination's order of
/// preference.
pub(super) fn pair(
    caller: &Caller,
    addresses: &[IpAddr],
    title: &str,
) -> Result<(IpAddr, IpAddr), String> {
    let of_family =
        |to: &IpAddr| caller.addresses.iter().find(|from| from.is_ipv4() == to.is_ipv4());
    addresses.iter().find_map(|to| Some((*of_family(to)?, *to))).ok_or_else(|| {
        let families = |addresses: &[IpAddr]| match addresses.first() {
            Some(IpAddr::V4(_)) => "IPv4",
            Some(IpAddr::V6(_)) => "IPv6",
            None => "no",
        };
        format!(
            "no common IP family: {} has {} addresses, {title} has {} addresses",
            caller.title,
            families(&caller.addresses),
            families(addresses)
        )
    })
}

/// Parses a protocol name, ignoring case.
pub(super) fn protocol(text: &str) -> Result<Protocol, String> {
    match text.to_ascii_uppercase().as_str() {
        "TCP" => Ok(Protocol::Tcp),
        "UDP" => Ok(Protocol::Udp),
        "SCTP" => Ok(Protocol::Sctp),
        _ => Err(format!("unsupported protocol {text}: use TCP, UDP or SCTP")),
    }
}

/// Resolves a port number, or a port name in `named` (name, protocol, number).
pub(super) fn port(
    text: &str,
    protocol: Option<Protocol>,
    named: &[(&str, Protocol, u16)],
) -> Result<(Protocol, u16), String> {
    if let Ok(number) = text.parse::<u16>() {
        if number == 0 {
            return Err("invalid port 0: use 1 to 65535".to_owned());
        }
        return Ok((protocol.unwrap_or_default(), number));
    }
    let mut found = named
        .iter()
        .filter(|(name, of, _)| *name == text && protocol.is_none_or(|protocol| protocol == *of));
    match (found.next(), named) {
        (Some((_, protocol, number)), _) => Ok((*protocol, *number)),
        (None, []) => {
            Err(format!("port {text} is not a number, and the destination has no named ports"))
        }
        (None, _) => {
            let names: Vec<String> =
                named.iter().map(|(name, of, number)| format!("{name} ({number}/{of})")).collect();
            Err(format!("the destination has no port {text}: it has {}", names.join(", ")))
        }
    }
}

/// The ports of a Service.
pub(super) fn service_ports(view: &ServiceView) -> Vec<(&str, Protocol, u16)> {
    let ports = view.service.ports.iter();
    ports.map(|port| (port.name.as_ref(), port.protocol, port.port)).collect()
}

/// The ports that a pod's containers declare.
pub(super) fn pod_ports(pod: &PodView) -> Vec<(&str, Protocol, u16)> {
    pod.ports().iter().map(|port| (port.name.as_ref(), port.protocol, port.port)).collect()
}

fn pod_title(pod: &PodView) -> String {
    let network = if pod.host_network { " (host network)" } else { "" };
    match &pod.node {
        Some(node) => format!("pod {}{network} on {node}", pod.id),
        None => format!("pod {}{network}", pod.id),
    }
}

pub(super) fn no_node(known: &Known<'_>, node: &str) -> String {
    const SHOWN: usize = 20;
    let names: Vec<&str> = known.world.names().map(AsRef::as_ref).take(SHOWN).collect();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    // The user may have meant a pod and omitted its namespace.
    let pod = known.state.pods().find(|pod| pod.id.name.as_ref() == node);
    let hint = pod.map(|pod| format!("; did you mean pod {}?", pod.id)).unwrap_or_default();
    format!("node {node} not found; known nodes: {names}{hint}")
}
