//! The nftables rules that give a container the addresses of its networks' subnets.
//!
//! Those addresses exist only in the containers and their host, so two networks may
//! use the same ones. The switch and its policies see only pod addresses. NAT translates each connection,
//! so one that began before its peer was known keeps working.
//!
//! NAT would leave the container's own firewall with pod addresses. Between conntrack and the end of its
//! way, a packet between members therefore shows their addresses in the subnet.
//!
//! # Limits
//!
//! - A network carries link-local addresses only in a `subnet`. `weft status` reports an IPv4 address from
//!   `--link-local-ip`. `arping` gets no answer from an address in a `subnet`.
//! - After `ip route del default`, a program that binds the address of a container's further network still has a
//!   route to everywhere.
//! - A container's gateway must be on its host, and starts to work about a second after the route. Meanwhile, a
//!   route that a program adds in a later network has no effect. An interface has up to 8. An IPv6 route needs
//!   `onlink`, and so does a route in podman without a `subnet`.
//! - A host does not reach a `subnet` that overlaps one of its routes, another network there, the Service range or
//!   a node's address. After the last Docker member has stopped, the host refuses the subnet until the network is
//!   removed or `weftd` restarts.
//! - The host's programs and podman cannot bind to the `gateway` address, and its `INPUT` rules see the address of
//!   `weft0` instead. The host cannot route through a member. Its `raw` rules see pod addresses, as do its routing
//!   rules for a member with an egress address.
//! - An added address works 2 s after a gratuitous ARP. A connection's first packets name such an address in their
//!   DSCP, with the code points `xxxx11`. A DNAT rule cannot lead to it.
//! - Sending a datagram to an address in a `subnet` that no container has fails with `EPERM`, because a rule in the
//!   container drops it. Conntrack would otherwise keep the flow from the next holder.
//! - Two podman containers of one host cannot have the same MAC address, even in different networks. With Docker,
//!   the second one's traffic starts a second later.
//! - Where a bridge refuses a fixed address that another container was given, Weft moves that container and reports
//!   it. Keep the two kinds apart with `ip_range`. Two hosts may also choose one address for new containers, at the
//!   same time or in a partition, but only if the number of nodes has changed or exceeds 32, or once a host has
//!   used its equal share of the subnet.
//! - In a container, `raw` rules and conntrack matches such as `--ctorigsrc` see the members' pod addresses.
//! - A `subnet` must not contain the cluster DNS address. With `--userns-remap` on recent kernels, a container's
//!   firewall sees pod addresses, and its added addresses lead to its own.
//! - When `wg-quick` starts inside a container, Weft's networks return from its tunnel a moment later.

mod added;
mod own;

use std::collections::BTreeMap;
use std::net::IpAddr;

use plan::compile::container_view::{InterfaceView, MemberAddress, NodePorts, by_real};
use plan::outputs::ruleset::{Ip, member_maps};

pub(super) use self::own::own_rules;
use super::nft::list;

/// The rules of each chain.
#[derive(Default)]
struct Rules {
    /// The sets, maps and chains that they refer to.
    sets: String,
    before_conntrack: String,
    show_source: String,
    to_own: String,
    to_own_ports: String,
    to_others: String,
    show_input: String,
    restore_input: String,
    from_others: String,
    to_self: String,
    from_self: String,
    reroute: String,
    unknown: String,
    show_destination: String,
    show_output: String,
    from_own: String,
    quote_own: String,
    restore: String,
    record_redirected: String,
}

/// Returns the sets and chains, as part of a table's body. It is empty if the container needs none.
pub(super) fn rules(interfaces: &[InterfaceView]) -> String {
    if interfaces.iter().all(|view| view.fixed.is_empty()) {
        return String::new();
    }

    let mut rules = Rules::default();
    for view in interfaces {
        rules.translate_added(view);
    }
    for ip in Ip::ALL {
        rules.show_members(interfaces, ip);
        rules.wait_for_members(ip);
    }
    rules.answer_from_afar(interfaces);
    for view in interfaces {
        rules.serve_own_ports(view, interfaces);
    }
    for view in interfaces {
        rules.translate(view);
    }

    // A container may forward for others, as a VPN server does.
    let arriving = rules.to_own + &rules.to_others;
    let own_connections = rules.to_own_ports + &rules.to_others;
    let sending = rules.show_destination.clone() + &rules.show_output;
    let leaving = rules.quote_own + &rules.restore + &rules.record_redirected;
    let selecting = from_foreign_sources(interfaces, &rules.show_destination);
    let chains = [
        chain("before_conntrack", "filter hook prerouting priority -350", &rules.before_conntrack),
        chain("show_source", "filter hook prerouting priority -199", &rules.show_source),
        chain("to_own", "nat hook prerouting priority -90", &arriving),
        // The shown address also selects the interface to its network.
        chain("show_forwarded", "filter hook prerouting priority -80", &rules.show_destination),
        chain("show_input", "filter hook input priority -199", &rules.show_input),
        chain("restore_input", "filter hook input priority 99", &rules.restore_input),
        chain("from_others", "nat hook input priority 110", &rules.from_others),
        chain("to_self", "filter hook input priority 200", &rules.to_self),
        chain("from_self", "filter hook output priority -350", &rules.from_self),
        chain("to_others", "nat hook output priority -90", &own_connections),
        chain("unknown", "filter hook output priority -99", &rules.unknown),
        chain("unknown_forwarded", "filter hook forward priority -99", &rules.unknown),
        chain("select", "route hook output priority -98", &selecting),
        chain("show_output", "filter hook output priority -97", &sending),
        chain("reroute", "route hook output priority 2000000000", &rules.reroute),
        chain("from_own", "nat hook postrouting priority 110", &rules.from_own),
        chain("restore", "filter hook postrouting priority 2000000000", &leaving),
    ];
    rules.sets + &chains.concat()
}

impl Rules {
    /// Adds the rules that show the other members of one family, and restore their pod addresses.
    fn show_members(&mut self, interfaces: &[InterfaceView], ip: Ip) {
        let kind = ip.address_type();
        let mut others = by_real(interfaces.iter().flat_map(other_members));
        others.retain(|real, _| Ip::of(*real) == ip);
        let mut pods = BTreeMap::from_iter(others.iter().map(|(real, fixed)| (fixed, real)));
        let added = interfaces.iter().flat_map(|view| &view.added);
        pods.extend(added.filter(|(_, real)| others.contains_key(real)));

        let members = elements(pods.keys().map(ToString::to_string));
        self.sets.extend(member_maps::sets(ip, &others, pods).map(|set| set.to_string()));
        self.sets += &format!("set members_{ip} {{ type {kind}; {members} }}\n");

        let restore_source = member_maps::restore(ip, "saddr").to_string();
        self.show_source += &member_maps::show(ip, "saddr").to_string();
        self.restore_input += &restore_source;
        self.show_destination += &member_maps::show(ip, "daddr").to_string();
        self.unknown += &format!("{ip} daddr @members_{ip} accept\n");

        // Members are neighbors, which eBGP checks by the TTL. Between two nodes, the switches take 2 from it.
        let ttl = if ip == Ip::V4 { "ip ttl" } else { "ip6 hoplimit" };
        self.show_output += &format!("{ip} daddr @members_{ip} {ttl} < 3 {ttl} set 3\n");
        self.show_source += &format!("{ip} saddr @members_{ip} {ttl} >= 253 {ttl} set 255\n");

        // A member that this container forwards for keeps the address that it shows.
        self.from_own += &format!("{ip} saddr @members_{ip} snat {ip} to {ip} saddr\n");
        self.restore += &member_maps::restore(ip, "daddr").to_string();
        self.restore += &format!("ct direction original ct status & snat == 0 {restore_source}");
        self.restore += &format!("ct direction reply ct status & dnat == 0 {restore_source}");

        self.record_redirected +=
            &member_maps::record_redirected(ip, &format!("@members_{ip}")).to_string();
        self.before_conntrack += &member_maps::show_redirected(ip).to_string();
    }

    /// Adds the NAT for one network.
    fn translate(&mut self, view: &InterfaceView) {
        self.pass_gateway_ports(view);

        for (fixed, real) in &view.fixed {
            let ip = Ip::of(*fixed);
            if view.addresses.contains(real) {
                self.add_own(view, *fixed, *real);
                continue;
            }

            if view.host.contains(real) {
                self.translate_host(view, *fixed);
            } else {
                self.from_others += &format!("{ip} saddr {real} snat {ip} to {fixed}\n");
            }
            self.to_others += &format!("{ip} daddr {fixed} dnat {ip} to {real}\n");
        }

        for subnet in &view.subnets {
            let ip = Ip::of(*subnet);
            self.unknown +=
                &format!("oifname != \"lo\" ct state new {ip} daddr {subnet} goto absent_{ip}\n");
        }
    }

    /// Adds the chain for an address that no member has. The client retransmits until its owner is known,
    /// and gets an error after 3 s, as when ARP goes unanswered.
    fn wait_for_members(&mut self, ip: Ip) {
        let kind = ip.address_type();
        let set = format!("type {kind} . inet_service; flags dynamic,timeout");
        let flow = format!("{ip} daddr . th sport");
        self.sets += &format!(
            "set tried_{ip} {{ {set}; timeout 10s; }}\n\
             set awaited_{ip} {{ {set}; timeout 2500ms; }}\n\
             chain absent_{ip} {{\n\
             {flow} != @tried_{ip} add @tried_{ip} {{ {flow} }} add @awaited_{ip} {{ {flow} }}\n\
             {flow} @awaited_{ip} counter drop\n\
             counter reject with icmpx type host-unreachable\n}}\n"
        );
    }

    /// The switch serves the ports that are published only at a gateway.
    fn pass_gateway_ports(&mut self, view: &InterfaceView) {
        let mut by_gateway = BTreeMap::<IpAddr, Vec<String>>::new();
        for port in &view.gateway_ports {
            let Some(gateway) = port.host_ip else { continue };
            let element = format!("{} . {}", port.protocol, port.host_port);
            by_gateway.entry(gateway).or_default().push(element);
        }

        for (gateway, ports) in by_gateway {
            let ip = Ip::of(gateway);
            let ports = list(ports);
            let rule =
                format!("{ip} daddr {gateway} meta l4proto . th dport {{ {ports} }} accept\n");
            self.to_others += &rule;
            self.unknown += &rule;
        }
    }

    /// The host sends from its address in the pod subnet, which is the same for all networks.
    fn translate_host(&mut self, view: &InterfaceView, fixed: IpAddr) {
        let ip = Ip::of(fixed);
        let of_family =
            |all: &[IpAddr]| all.iter().copied().find(|it| it.is_ipv4() == fixed.is_ipv4());

        if let (Some(host), Some(own)) = (of_family(&view.gateways), of_family(&view.addresses)) {
            self.from_others +=
                &format!("{ip} saddr {host} ct original {ip} daddr {own} snat {ip} to {fixed}\n");
        }

        let node_ports = view.node_ports.filter(|own| own.address.is_ipv4() == fixed.is_ipv4());
        if let Some(NodePorts { address, range }) = node_ports {
            let ports = format!(
                "meta l4proto {{ tcp, udp, sctp }} th dport {}-{}",
                range.first, range.last
            );
            self.to_others += &format!("{ip} daddr {fixed} {ports} dnat {ip} to {address}\n");
        }
    }
}

/// Limits `rules` to the packets whose source selects no interface, such as an address on `lo`.
fn from_foreign_sources(interfaces: &[InterfaceView], rules: &str) -> String {
    if interfaces.len() < 2 {
        return String::new();
    }

    let fixed = interfaces.iter().flat_map(InterfaceView::own_addresses).map(|own| own.fixed);
    let own = interfaces.iter().flat_map(|view| view.addresses.clone()).chain(fixed);
    let exempt = own.map(|own| format!("{} saddr {own} return\n", Ip::of(own)));
    String::from_iter(exempt) + rules
}

fn other_members(view: &InterfaceView) -> impl Iterator<Item = MemberAddress> {
    view.member_addresses().filter(|member| !view.addresses.contains(&member.real))
}

pub(super) fn chain(name: &str, kind: &str, rules: &str) -> String {
    format!("chain {name} {{\ntype {kind}; policy accept;\n{rules}}}\n")
}

fn elements(items: impl Iterator<Item = String>) -> String {
    let items = list(items);
    if items.is_empty() { items } else { format!("elements = {{ {items} }};") }
}
