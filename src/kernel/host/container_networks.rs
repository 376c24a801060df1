//! The routing rules and the nftables tables that give a container its [`InterfaceView`]s.

use std::path::Path;

use anyhow::Result;
use cni::link::{ExistingInterface, bypass_vpn};
use cni::netns;
use ipnetwork::IpNetwork;
use plan::compile::container_view::InterfaceView;

use super::container_subnets::{self, chain};
use super::features::{refuses_rewrites, without_rewrites};
pub use super::netlink::RouteMonitor;
use super::netlink::{Family, NFT_MSG_GETRULE, NftMonitor};
use super::nft;

const TABLE: &str = "weft-networks";

/// After a rollback, release 0.1.2 replaces that table and forgets the addresses that Weft has chosen.
/// The container still uses its own, so their rules are in this one.
const OWN_TABLE: &str = "weft-addresses";

/// How long UDP clients are remembered. The kernel limits them to 65,535 per address; with an explicit
/// `size`, it would walk a hash table of that size every second.
const UDP_CLIENTS: &str = "timeout 30s;";

/// Returns the definitions of the tables. It is empty if the container needs none.
pub fn tables(interfaces: &[InterfaceView]) -> String {
    let of_networks = udp_replies(interfaces) + &container_subnets::rules(interfaces);
    let bodies = [(TABLE, of_networks), (OWN_TABLE, container_subnets::own_rules(interfaces))];

    let needed = bodies.into_iter().filter(|(_, body)| !body.is_empty());
    needed.map(|(name, body)| format!("table inet {name} {{\n{body}}}\n")).collect()
}

/// Replaces the tables in the namespace at `path`.
pub fn load(path: &Path, tables: &str) -> Result<()> {
    let script = nft::removal(TABLE) + &nft::removal(OWN_TABLE) + tables;

    // In a user namespace, as with `--userns-remap`, recent kernels let only NAT change a packet.
    let load = || match nft::run(TABLE, &script) {
        Err(nft::Error::Refused { .. }) if refuses_rewrites() => {
            nft::run(TABLE, &without_rewrites(&script))
        }
        result => result,
    };
    Ok(netns::run_in(path, load)??)
}

/// Returns the number of their rules in the namespace at `path`.
pub fn rule_count(path: &Path) -> Result<usize> {
    let count = || {
        let mut monitor = NftMonitor::open()?;
        let mut list = |table| monitor.list(NFT_MSG_GETRULE, Family::Inet, table, |_| Some(()));
        anyhow::Ok(list(TABLE)?.len() + list(OWN_TABLE)?.len())
    };
    netns::run_in(path, count)?
}

/// Sets an interface's fixed addresses and rules. Returns `false` if it is not up yet.
pub fn route(path: &Path, view: &InterfaceView) -> Result<bool> {
    let found = ExistingInterface::find(path, view.mac)?;
    let Some(mut interface) = found.filter(|interface| interface.link().is_up) else {
        return Ok(false);
    };
    let own = Vec::from_iter(view.own_addresses().map(|own| own.fixed));
    let mut prefixes = view.subnets.clone();
    prefixes.extend(view.fixed.keys().copied().map(IpNetwork::from));
    interface.route_network(&view.gateways, &own, &view.peers, &prefixes)?;

    // IPv6 already lists the newest address first.
    let of_ipv4 = view.own_addresses().find(|own| own.real.is_ipv4());
    let gateway = view.gateways.iter().find(|gateway| gateway.is_ipv4());
    if let (Some(own), Some(gateway)) = (of_ipv4, gateway) {
        interface.list_aliases_first(own.real, *gateway)?;
    }

    bypass_vpn(path)?;
    Ok(true)
}

/// Subscribes to the changes of routes and rules in the namespace at `path`.
pub fn monitor(path: &Path) -> Result<RouteMonitor> {
    Ok(netns::run_in(path, RouteMonitor::open)??)
}

/// Makes a UDP server on the wildcard address reply from the address that its client has used. The
/// kernel would choose by the route, and the client would discard the reply.
fn udp_replies(interfaces: &[InterfaceView]) -> String {
    if interfaces.len() < 2 && interfaces.iter().all(|view| view.subnets.is_empty()) {
        return String::new();
    }
    let (mut sets, mut input, mut output) = (String::new(), String::new(), String::new());
    for (number, address) in interfaces.iter().flat_map(|view| &view.addresses).enumerate() {
        let (ip, kind) = if address.is_ipv4() { ("ip", "ipv4_addr") } else { ("ip6", "ipv6_addr") };
        sets += &format!(
            "set clients{number} {{ type {kind} . inet_service . inet_service; flags dynamic,timeout; {UDP_CLIENTS} }}\n"
        );
        input += &format!(
            "{ip} daddr {address} update @clients{number} {{ {ip} saddr . udp sport . udp dport }}\n"
        );
        output += &format!(
            "{ip} daddr . udp dport . udp sport @clients{number} {ip} saddr set {address}\n"
        );
    }
    // Clients are recorded after SNAT, as the server sees them.
    sets + &chain("udp_requests", "filter hook input priority 150", &input)
        + &chain("udp_replies", "route hook output priority raw", &output)
}
