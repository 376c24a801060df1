//! The routing rules and the nftables tables that give a container its [`InterfaceView`]s.

use std::path::Path;

use anyhow::Result;
use cni::link::{ExistingInterface, bypass_vpn};
use cni::netns;
use ipnetwork::IpNetwork;
use plan::compile::container_view::InterfaceView;
use plan::outputs::ruleset::Ip;

use super::bridge_sources::{self, BridgeSource};
use super::container_subnets::{self, chain};
pub use super::netlink::RouteMonitor;
use super::netlink::{Family, NFT_MSG_GETRULE, NftMonitor};
use super::rewrites::{refuses_rewrites, without_rewrites};
use super::{nft, udp_peers};

const TABLE: &str = "weft-networks";

/// The table with the rules for the addresses that Weft has chosen.
const OWN_TABLE: &str = "weft-addresses";

/// Its sets have to outlast a change of the other tables.
const UDP_TABLE: &str = "weft-udp";

/// How long UDP clients are remembered. The kernel limits them to 65,535 per address; with an explicit
/// `size`, it would walk a hash table of that size every second.
const UDP_CLIENTS: &str = "timeout 30s;";

/// The same for a flow that conntrack takes for a stream, and keeps for 120 s or, in old kernels, 180 s.
const UDP_STREAMS: &str = "timeout 180s";

/// The IPv6 destinations that no router forwards to.
const ON_LINK: &str = "{ ::1, fe80::/10, ff00::/8 }";

/// Returns the definitions of the tables. It is empty if the container needs none.
pub fn tables(interfaces: &[InterfaceView], bridged: &[BridgeSource]) -> String {
    let has_ipv6 = interfaces.iter().all(|view| view.ipv6_only_within.is_none());
    let bridged = bridged.iter().filter(|source| has_ipv6 || source.address.is_ipv4());
    let sources = without_ipv6(interfaces) + &bridge_sources::rules(bridged);

    let bodies = [
        (TABLE, container_subnets::rules(interfaces) + &sources),
        (OWN_TABLE, container_subnets::own_rules(interfaces)),
        (UDP_TABLE, udp_replies(interfaces) + &udp_peers::rules(interfaces)),
    ];

    let needed = bodies.into_iter().filter(|(_, body)| !body.is_empty());
    needed.map(|(name, body)| format!("table inet {name} {{\n{body}}}\n")).collect()
}

/// Replaces the tables in the namespace at `path`.
pub fn load(path: &Path, tables: &str) -> Result<()> {
    // A flush removes only the rules.
    let clearing = match tables.contains(UDP_TABLE) {
        true => format!("table inet {UDP_TABLE}\nflush table inet {UDP_TABLE}\n"),
        false => nft::removal(UDP_TABLE),
    };
    let script = nft::removal(TABLE) + &nft::removal(OWN_TABLE) + &clearing + tables;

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
        anyhow::Ok(list(TABLE)?.len() + list(OWN_TABLE)?.len() + list(UDP_TABLE)?.len())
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

/// Refuses IPv6 connections that leave the cluster. A bridge without IPv6 has no route there, so a VPN client
/// that takes only IPv4 relies on that. A route would also stop the replies from published ports.
fn without_ipv6(interfaces: &[InterfaceView]) -> String {
    let mut rules = String::new();
    for view in interfaces {
        let Some(ranges) = &view.ipv6_only_within else { continue };
        let outside =
            String::from_iter(ranges.iter().map(|range| format!("ip6 daddr != {range} ")));

        for own in view.addresses.iter().filter(|own| own.is_ipv6()) {
            let is_new = format!("ip6 saddr {own} ip6 daddr != {ON_LINK} {outside}ct state new");
            rules += &format!(
                "{is_new} meta l4proto tcp counter reject with tcp reset\n\
                 {is_new} counter reject with icmpv6 type no-route\n"
            );
        }
    }
    if rules.is_empty() {
        return rules;
    }
    chain("without_ipv6", "filter hook output priority -110", &rules)
}

/// Makes a UDP server on the wildcard address reply from the address that its client has used. The
/// kernel would choose by the route, and the client would discard the reply.
fn udp_replies(interfaces: &[InterfaceView]) -> String {
    if interfaces.len() < 2 && interfaces.iter().all(|view| view.subnets.is_empty()) {
        return String::new();
    }

    let mut sets = String::new();
    let mut input = String::new();
    let mut output = String::new();
    let mut streaming = String::new();
    for address in interfaces.iter().flat_map(|view| &view.addresses) {
        let ip = Ip::new(address.is_ipv4());
        let kind = ip.address_type();
        let set = format!("clients_{}", address.to_string().replace(['.', ':'], "_"));
        let of_request = format!("{ip} saddr . udp sport . udp dport");
        let of_reply = format!("{ip} daddr . udp dport . udp sport");

        sets += &format!(
            "set {set} {{ type {kind} . inet_service . inet_service; flags dynamic,timeout; {UDP_CLIENTS} }}\n"
        );
        input += &format!(
            "{ip} daddr {address} update @{set} {{ {of_request} }}\n\
             {ip} daddr {address} ct status assured update @{set} {{ {of_request} {UDP_STREAMS} }}\n"
        );
        output += &format!("{of_reply} @{set} {ip} saddr set {address}\n");
        streaming += &format!(
            "{of_reply} @{set} ct status assured update @{set} {{ {of_reply} {UDP_STREAMS} }}\n"
        );
    }

    // Clients are recorded after SNAT, as the server sees them.
    sets + &chain("udp_requests", "filter hook input priority 150", &input)
        + &chain("udp_replies", "route hook output priority raw", &output)
        + &chain("udp_streams", "filter hook output priority -199", &streaming)
}
