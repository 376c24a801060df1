//! The nftables chains that send to the switch what the host would route to another node unencrypted:
//!
//! - a pod's packet that a DNAT rule of the host has directed to that node;
//! - the host's own packet for a NodePort or host port of that node, which a pod answers;
//! - the host's own packet for a kubelet behind NAT, which it has no other way to reach.
//!
//! As with [`steering`], the packet has a substitute destination while it is routed.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use plan::inputs::attributes::HostPortRange;
use plan::outputs::host::Detour;

use super::firewall_drops::{BEFORE_COUNTERS, UNENCRYPTED};
use super::nft::{family, list};
use super::site_ports::PROBE_MSS;
use super::steering;

/// The host's output rules have seen the real destination by this priority.
pub(super) const AFTER_FILTERS: i32 = 200;

/// The conntrack label of a connection of the host that has used the tunnel, and therefore stays in it.
pub(super) const TUNNELLED_LABEL: u8 = 120;

/// The label of a TCP connection whose entry began in its middle, so that its direction means nothing.
const RESUMED_LABEL: u8 = 121;

/// The label of a connection that may go around the tunnel. [`steering`] has further ones.
pub(super) const DIRECT_LABEL: u8 = 124;

/// Returns the chains, as part of a table's body. `gateways` are the addresses on `interface`.
pub(super) fn rules(
    detour: &Detour,
    interface: &str,
    gateways: &[IpAddr],
    has_labels: bool,
) -> String {
    let mut text = String::new();
    for (range, version) in steering::ranges().into_iter().zip([4, 6]) {
        text += &released_chains(detour, interface, &range, has_labels);

        let elements =
            list(detour.tunnelled.iter().filter(|prefix| prefix.is_ipv4() == range.is_ipv4()));
        let gateway = gateways.iter().find(|gateway| gateway.is_ipv4() == range.is_ipv4());
        let (Some(gateway), false) = (gateway, elements.is_empty()) else { continue };
        let sources = detour.sources.iter().filter(|source| source.is_ipv4() == range.is_ipv4());
        let sources = list(sources.chain([gateway]));
        // Steering never allocates the first address of its range.
        let ip = family(&range);
        let substitute = range.network();
        let request = format!("ct direction original {ip} daddr @tunnelled_{ip}");
        let divert = format!("{ip} daddr set {substitute}");
        let restore = format!("{ip} daddr {substitute} {ip} daddr set ct reply {ip} saddr");
        let Labels { set: label, of_arrivals, diversion } =
            Labels::new(has_labels, interface, &range);
        let host_ports = host_port_chains(detour, &range, &format!("{label}{divert}"));
        let exemptions = exemptions(detour, &range, has_labels);
        let icmp = if range.is_ipv4() { "icmp" } else { "icmpv6" };
        // An error about a late or incomplete reply would quote it.
        let except_mtu = if range.is_ipv4() { "icmp code != frag-needed " } else { "" };
        let errors = format!(
            "{request} {icmp} type destination-unreachable {except_mtu}counter drop\n\
             {request} {icmp} type time-exceeded counter drop\n"
        );
        // Without conntrack, the destination cannot be restored, so such a packet is dropped in the end.
        let untracked =
            format!("ct state invalid,untracked {ip} daddr @tunnelled_{ip} jump frontends_{ip}\n");
        let hosts = list(detour.hosts.iter().filter(|host| host.is_ipv4() == range.is_ipv4()));
        // The other host has a route back only to the gateway.
        let [divert_hosts, translate_hosts] = [
            format!("udp sport {} return\nct direction original {ip} daddr {{ {hosts} }} {divert}\n", detour.tunnel_port),
            format!("{ip} daddr {substitute} ct original {ip} daddr {{ {hosts} }} snat {ip} to {gateway}\n"),
        ]
        .map(|rules| if hosts.is_empty() { String::new() } else { rules });
        text += &format!(
            "set tunnelled_{ip} {{ type ipv{version}_addr; flags interval; auto-merge; elements = {{ {elements} }}; }}\n\
             {host_ports}\
             chain frontends_{ip} {{\nmeta l4proto . th dport @node_ports{version} {label}{divert} return\n\
             jump host_ports_{ip}\n}}\n\
             chain detour_{ip} {{\ntype filter hook prerouting priority dstnat + 10; policy accept;\n\
             iifname \"{interface}\" ct status dnat {request} {divert}\n{of_arrivals}}}\n\
             chain detour_back_{ip} {{\ntype filter hook forward priority {BEFORE_COUNTERS}; policy accept;\n\
             {restore}\n}}\n\
             chain host_detour_{ip} {{\ntype route hook output priority {AFTER_FILTERS}; policy accept;\n\
             {errors}{exemptions}{divert_hosts}{request} jump frontends_{ip}\n{untracked}{diversion}}}\n\
             chain host_detour_source_{ip} {{\ntype nat hook postrouting priority srcnat - 20; policy accept;\n\
             {translate_hosts}{ip} daddr {substitute} {ip} saddr != {{ {sources} }} snat {ip} to {gateway}\n}}\n\
             chain host_detour_back_{ip} {{\ntype filter hook postrouting priority srcnat + 2; policy accept;\n\
             oifname \"{interface}\" ct direction reply {ip} daddr {substitute} {ip} daddr set ct original {ip} saddr\n\
             oifname \"{interface}\" {restore}\n\
             {ip} daddr {substitute} ct state untracked counter name {UNENCRYPTED}_seen\n\
             {ip} daddr {substitute} counter drop\n}}\n"
        );
    }
    text
}

/// Returns the rules for the host's packets that have nothing to hide, and would miss their purpose in the tunnel.
fn exemptions(detour: &Detour, range: &IpNetwork, has_labels: bool) -> String {
    let label = if has_labels { format!("ct label set {DIRECT_LABEL} ") } else { String::new() };

    // This is the probe of `site_ports`.
    let mut text = format!(
        "tcp flags & (syn | ack) == syn tcp option maxseg size {PROBE_MSS} {label}return\n"
    );
    if has_labels {
        text += &format!("ct label {DIRECT_LABEL} return\n");
    }

    // wg-quick marks its own packets, and routes all others into its VPN, including the tunnel's.
    // A WireGuard message begins with its type and three zero bytes.
    let servers = list(detour.vpn_servers.iter().filter(|ip| ip.is_ipv4() == range.is_ipv4()));
    if !servers.is_empty() {
        text += &format!(
            "meta mark != 0 {} daddr {{ {servers} }} meta l4proto udp @th,64,8 1-4 @th,72,24 0 {label}return\n",
            family(range)
        );
    }
    text
}

/// Returns the chains that end the connections that began in the tunnel, to the addresses in the family of
/// `range` that no node has any more. The host has seen none of the pods', so they begin in their middle.
fn released_chains(
    detour: &Detour,
    interface: &str,
    range: &IpNetwork,
    has_labels: bool,
) -> String {
    let elements =
        list(detour.released.iter().filter(|prefix| prefix.is_ipv4() == range.is_ipv4()));
    if elements.is_empty() {
        return String::new();
    }

    let ip = family(range);
    let version = if range.is_ipv4() { 4 } else { 6 };
    let leaving = format!("{ip} daddr @released_{ip} oifname != {{ \"lo\", \"{interface}\" }}");
    let of_host =
        has_labels.then(|| format!("{leaving} ct label {TUNNELLED_LABEL} counter drop\n"));
    format!(
        "set released_{ip} {{ type ipv{version}_addr; flags interval; auto-merge; elements = {{ {elements} }}; }}\n\
         chain to_released_{ip} {{\ntype filter hook postrouting priority mangle; policy accept;\n\
         {leaving} tcp flags & (syn | rst) == 0 ct state new,invalid counter drop\n{}}}\n",
        of_host.unwrap_or_default()
    )
}

/// The rules that keep a connection in the tunnel when its port is closed, or when its conntrack entry is lost
/// and a reply begins the next one. They are empty without conntrack labels.
#[derive(Default)]
struct Labels {
    set: String,
    of_arrivals: String,
    diversion: String,
}

impl Labels {
    fn new(are_supported: bool, interface: &str, steering: &IpNetwork) -> Self {
        if !are_supported {
            return Self::default();
        }

        let ip = family(steering);
        let substitute = steering.network();
        let set = format!("ct label set {TUNNELLED_LABEL} ");
        let arrival = format!("ct state new {ip} saddr @tunnelled_{ip}");
        let to_node = format!("{ip} daddr @tunnelled_{ip}");
        Self {
            of_arrivals: format!(
                "iifname \"{interface}\" {arrival} {set}\n\
                 tcp flags & syn == 0 {arrival} ct label set {RESUMED_LABEL}\n"
            ),
            diversion: format!(
                "ct label {RESUMED_LABEL} {to_node} jump frontends_{ip}\n\
                 ct label {TUNNELLED_LABEL} {to_node} {ip} daddr set {substitute}\n"
            ),
            set,
        }
    }
}

/// Returns the chains that apply `action` to the host ports in the family of `range`. Addresses with
/// the same ports share a chain, because sets with ranges of concatenations need Linux 5.6.
fn host_port_chains(detour: &Detour, range: &IpNetwork, action: &str) -> String {
    let mut ports = BTreeMap::<IpAddr, BTreeMap<u8, Vec<String>>>::new();
    for HostPortRange(address, protocol, first, last) in &detour.host_ports {
        if address.is_ipv4() == range.is_ipv4() {
            let text = if first < last { format!("{first}-{last}") } else { first.to_string() };
            ports.entry(*address).or_default().entry(*protocol).or_default().push(text);
        }
    }
    let ip = family(range);
    let mut text = String::new();
    let mut chains = BTreeMap::new();
    let mut jumps = Vec::new();
    for (address, by_protocol) in &ports {
        let number = chains.entry(by_protocol).or_insert_with(|| {
            let rules = String::from_iter(by_protocol.iter().map(|(protocol, ranges)| {
                format!("meta l4proto {protocol} th dport {{ {} }} {action}\n", list(ranges))
            }));
            text += &format!("chain host_ports_{ip}_{} {{\n{rules}}}\n", jumps.len());
            jumps.len()
        });
        jumps.push(format!("{address} : jump host_ports_{ip}_{number}"));
    }
    let lookup = (!jumps.is_empty()).then(|| format!("{ip} daddr vmap {{ {} }}\n", list(&jumps)));
    format!("{text}chain host_ports_{ip} {{\n{}}}\n", lookup.unwrap_or_default())
}
