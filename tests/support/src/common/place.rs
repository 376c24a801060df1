//! Traffic endpoints for lab nodes and pods, and helpers to configure their devices.

use std::fs;
use std::net::IpAddr;

use cni::link::{Netlink, Route};
use ipnetwork::IpNetwork;
use lab::{Lab, Namespace};
use serde_json::json;

use super::foreign::address;
use super::traffic::End;

/// Returns the traffic endpoint of a pod.
#[track_caller]
pub fn pod(lab: &Lab, name: &str) -> End {
    let (_, pod) = lab.state().pod(name).unwrap();
    End {
        name: name.to_owned(),
        namespace: lab.namespace(name).unwrap(),
        addresses: pod.addresses.clone(),
    }
}

/// Returns the traffic endpoint of a node: its underlay address and the first addresses of its
/// lease.
#[track_caller]
pub fn node(lab: &Lab, name: &str) -> End {
    let underlay = lab.state().node(name).unwrap().underlay;
    let mut addresses = vec![underlay];
    addresses.extend(gateways(lab, name));
    End { name: name.to_owned(), namespace: lab.namespace(name).unwrap(), addresses }
}

/// The prefixes that a node holds, IPv4 first.
#[track_caller]
pub fn leases(lab: &Lab, node: &str) -> Vec<IpNetwork> {
    lab.admin(node).unwrap().status().unwrap().leases
}

/// The first addresses of a node's lease, from which it also sends ICMP errors.
#[track_caller]
pub fn gateways(lab: &Lab, node: &str) -> Vec<IpAddr> {
    let leases = leases(lab, node);
    leases.iter().map(|lease| address(&leases, lease.is_ipv4(), 1)).collect()
}

/// The one address of `addresses` with the same family as `like`.
#[track_caller]
pub fn same_family(addresses: &[IpAddr], like: IpAddr) -> IpAddr {
    let same = addresses.iter().find(|address| address.is_ipv4() == like.is_ipv4());
    *same.unwrap_or_else(|| panic!("{addresses:?} has none of the family of {like}"))
}

/// Sets the MTU of a device.
#[track_caller]
pub fn set_mtu(namespace: &Namespace, device: &str, mtu: u32) {
    let mut netlink = Netlink::open_in(namespace.path()).unwrap();
    let index = netlink.link(device).unwrap().index;
    netlink.set_mtu(index, mtu).unwrap();
}

/// Routes `destination` through `gateway`.
#[track_caller]
pub fn add_route(namespace: &Namespace, device: &str, destination: IpNetwork, gateway: IpAddr) {
    let mut netlink = Netlink::open_in(namespace.path()).unwrap();
    let index = netlink.link(device).unwrap().index;
    netlink.set_route(&Route::via(destination, gateway, index)).unwrap();
}

/// Makes IPv6 addresses usable at once (RFC 4862 §5.4).
pub fn skip_duplicate_detection(namespace: &Namespace) {
    for group in ["all", "default"] {
        let path = format!("/proc/sys/net/ipv6/conf/{group}/accept_dad");
        namespace.run(|| fs::write(path, "0")).unwrap().unwrap();
    }
}

/// Adds a pod with the label `app`. It has `port` as a TCP and UDP host port for `target`.
#[track_caller]
pub fn add_pod_with_host_port(lab: &mut Lab, node: &str, app: &str, ports: (u16, u16)) -> String {
    add_labelled_pod_with_host_port(lab, node, [("app".to_owned(), app.to_owned())].into(), ports)
}

pub fn add_labelled_pod_with_host_port(
    lab: &mut Lab,
    node: &str,
    labels: std::collections::BTreeMap<String, String>,
    (port, target): (u16, u16),
) -> String {
    let mappings = ["tcp", "udp"]
        .map(|protocol| json!({"hostPort": port, "containerPort": target, "protocol": protocol}));
    let plugin = json!({
        "type": "weft-cni",
        "socket": lab::socket(lab.dir(), node),
        "runtimeConfig": {"portMappings": mappings},
    });
    let file = lab.config_file(node).with_file_name("cni/10-weft.conflist");
    let list = json!({"cniVersion": "1.0.0", "name": "weft", "plugins": [plugin]});
    fs::write(&file, list.to_string()).unwrap();
    let pod = lab.add_pod_as(node, "lab", labels);
    fs::remove_file(file).unwrap();
    pod.unwrap()
}
