//! The nftables rules that give a container the addresses of its networks' subnets.
//!
//! Those addresses exist only inside the containers, so two networks may use the same ones. The switch and
//! its policies see only pod addresses. NAT translates each connection, so one that began before its peer was
//! known keeps working.
//!
//! NAT would leave the container's own firewall with pod addresses. Between conntrack and the end of its
//! way, a packet between members therefore shows their addresses in the subnet.

use std::collections::BTreeMap;
use std::net::IpAddr;

use plan::compile::container_view::InterfaceView;

use super::nft::{family, list};

/// How long the replies to a connection that another program's DNAT has redirected are recognized.
const REDIRECTED: &str = "flags dynamic,timeout; timeout 1h;";

/// The rules of each chain.
#[derive(Default)]
struct Rules {
    /// The sets, maps and chains that they refer to.
    sets: String,
    before_conntrack: String,
    show_source: String,
    to_own: String,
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
    for is_ipv4 in [true, false] {
        rules.show_members(interfaces, is_ipv4);
    }
    rules.answer_from_afar(interfaces);
    for view in interfaces {
        rules.translate(view);
    }

    // A container may forward for others, as a VPN server does.
    let arriving = rules.to_own + &rules.to_others;
    let sending = rules.show_destination.clone() + &rules.show_output;
    let leaving = rules.quote_own + &rules.restore + &rules.record_redirected;
    // The shown address also selects the interface to its network.
    let selecting = if interfaces.len() > 1 { "route" } else { "filter" };
    let chains = [
        chain("before_conntrack", "filter hook prerouting priority -350", &rules.before_conntrack),
        chain("show_source", "filter hook prerouting priority -199", &rules.show_source),
        chain("to_own", "nat hook prerouting priority -90", &arriving),
        chain("show_forwarded", "filter hook prerouting priority -80", &rules.show_destination),
        chain("show_input", "filter hook input priority -199", &rules.show_input),
        chain("restore_input", "filter hook input priority 99", &rules.restore_input),
        chain("from_others", "nat hook input priority 110", &rules.from_others),
        chain("to_self", "filter hook input priority 200", &rules.to_self),
        chain("from_self", "filter hook output priority -350", &rules.from_self),
        chain("to_others", "nat hook output priority -90", &rules.to_others),
        chain("unknown", "filter hook output priority -99", &rules.unknown),
        chain("show_output", &format!("{selecting} hook output priority -98"), &sending),
        chain("reroute", "route hook output priority 2000000000", &rules.reroute),
        chain("from_own", "nat hook postrouting priority 110", &rules.from_own),
        chain("restore", "filter hook postrouting priority 2000000000", &leaving),
    ];
    rules.sets + &chains.concat()
}

/// Returns the chains without which a container cannot use its own addresses in the subnets.
pub(super) fn own_rules(interfaces: &[InterfaceView]) -> String {
    let mut arriving = String::new();
    let mut leaving = String::new();
    for (real, fixed) in interfaces.iter().flat_map(InterfaceView::own_addresses) {
        let ip = family(&fixed.into());
        arriving += &format!(
            "{ip} daddr {real} socket transparent 0 accept\n\
             {ip} daddr {real} meta l4proto {{ tcp, udp }} dnat {ip} to {fixed}\n"
        );
        leaving += &format!("oifname != \"lo\" {ip} saddr {fixed} snat {ip} to {real}\n");
    }
    if leaving.is_empty() {
        return String::new();
    }

    chain("to_own", "nat hook prerouting priority -89", &arriving)
        + &chain("from_own", "nat hook postrouting priority 111", &leaving)
}

impl Rules {
    /// Adds the rules that show the other members of one family, and restore their pod addresses.
    fn show_members(&mut self, interfaces: &[InterfaceView], is_ipv4: bool) {
        let (ip, kind) = if is_ipv4 { ("ip", "ipv4_addr") } else { ("ip6", "ipv6_addr") };
        let mut others = BTreeMap::from_iter(interfaces.iter().flat_map(other_members));
        others.retain(|real, _| real.is_ipv4() == is_ipv4);
        let pods = BTreeMap::from_iter(others.iter().map(|(real, fixed)| (fixed, real)));

        let shown = elements(others.iter().map(|(real, fixed)| format!("{real} : {fixed}")));
        let real = elements(pods.iter().map(|(fixed, real)| format!("{fixed} : {real}")));
        let members = elements(pods.keys().map(ToString::to_string));
        self.sets += &format!(
            "map shown_{ip} {{ type {kind} : {kind}; {shown} }}\n\
             map real_{ip} {{ type {kind} : {kind}; {real} }}\n\
             set members_{ip} {{ type {kind}; {members} }}\n{}",
            redirected_set(ip, kind)
        );

        let show_source = format!("{ip} saddr set {ip} saddr map @shown_{ip}");
        let restore_source = format!("{ip} saddr set {ip} saddr map @real_{ip}");
        self.show_source += &format!("{show_source}\n");
        self.restore_input += &format!("{restore_source}\n");
        self.show_destination += &format!("{ip} daddr set {ip} daddr map @shown_{ip}\n");
        self.unknown += &format!("{ip} daddr @members_{ip} accept\n");

        // A member that this container forwards for keeps the address that it shows.
        self.from_own += &format!("{ip} saddr @members_{ip} snat {ip} to {ip} saddr\n");
        self.restore += &format!(
            "{ip} daddr set {ip} daddr map @real_{ip}\n\
             ct direction original ct status & snat == 0 {restore_source}\n\
             ct direction reply ct status & dnat == 0 {restore_source}\n"
        );

        // After the container's own DNAT to a member, conntrack expects the replies from that address.
        let has_ports = "meta l4proto { tcp, udp }";
        self.record_redirected += &format!(
            "{has_ports} ct direction original ct reply {ip} saddr @members_{ip} \
             update @redirected_{ip} {{ {ip} daddr . th dport . {ip} saddr . th sport }}\n"
        );
        self.before_conntrack += &format!(
            "{has_ports} {ip} saddr . th sport . {ip} daddr . th dport @redirected_{ip} {show_source}\n"
        );
    }

    /// Adds the NAT for one network.
    fn translate(&mut self, view: &InterfaceView) {
        for (fixed, real) in &view.fixed {
            let ip = family(&(*fixed).into());
            if view.addresses.contains(real) {
                self.translate_own(view, *fixed, *real);
                self.show_own(*fixed, *real);
                self.quote_own(*fixed, *real);
                self.connect_to_self(*fixed, *real);
                continue;
            }

            self.to_others += &format!("{ip} daddr {fixed} dnat {ip} to {real}\n");
            if view.host.contains(real) {
                self.translate_host(view, *fixed);
            } else {
                self.from_others += &format!("{ip} saddr {real} snat {ip} to {fixed}\n");
            }
        }

        for (added, real) in &view.added {
            let ip = family(&(*added).into());
            if view.addresses.contains(real) {
                self.from_own +=
                    &format!("oifname != \"lo\" {ip} saddr {added} snat {ip} to {real}\n");
            } else {
                self.to_others += &format!("{ip} daddr {added} dnat {ip} to {real}\n");
            }
        }

        // The client retransmits until the owner of the address is known.
        for subnet in &view.subnets {
            let ip = family(subnet);
            self.unknown +=
                &format!("oifname != \"lo\" ct state new {ip} daddr {subnet} counter drop\n");
        }
    }

    /// Lets a container that routes between networks answer at its address in the other one. Such a reply
    /// keeps its source, and is routed like one from the address in the client's network.
    fn answer_from_afar(&mut self, interfaces: &[InterfaceView]) {
        for near in interfaces {
            let others = interfaces.iter().filter(|other| other.mac != near.mac);
            for (_, far) in others.flat_map(InterfaceView::own_addresses) {
                let ip = family(&far.into());
                let mut own = near.own_addresses().map(|(real, _)| real);
                let Some(real) = own.find(|real| real.is_ipv4() == far.is_ipv4()) else { continue };

                let is_reply = format!("ct direction reply ct original {ip} daddr {far}");
                for subnet in near.subnets.iter().filter(|it| it.is_ipv4() == far.is_ipv4()) {
                    self.reroute +=
                        &format!("{is_reply} {ip} daddr {subnet} {ip} saddr set {real}\n");
                }
                self.restore +=
                    &format!("{is_reply} {ip} saddr {real} {ip} saddr set {far} accept\n");
            }
        }
    }

    /// Lets the container reach its own server at the address in the subnet, also if that has bound the pod
    /// address, which is the interface's first. NAT would come too early to look for the socket.
    fn connect_to_self(&mut self, fixed: IpAddr, real: IpAddr) {
        let ip = family(&fixed.into());
        let name = format!("self_{}", fixed.to_string().replace(['.', ':'], "_"));

        self.sets += &format!(
            "chain {name} {{\n\
             socket transparent 0 accept\n\
             {ip} daddr set {real} socket transparent 0 accept\n\
             {ip} daddr set {fixed}\n}}\n"
        );
        self.to_self +=
            &format!("iif lo {ip} daddr {fixed} meta l4proto {{ tcp, udp }} goto {name}\n");
        self.from_self += &format!("{ip} saddr {real} {ip} daddr {fixed} {ip} saddr set {fixed}\n");
    }

    /// The host sends from its address in the pod subnet, which is the same for all networks.
    fn translate_host(&mut self, view: &InterfaceView, fixed: IpAddr) {
        let ip = family(&fixed.into());
        let of_family =
            |all: &[IpAddr]| all.iter().copied().find(|it| it.is_ipv4() == fixed.is_ipv4());

        if let (Some(host), Some(own)) = (of_family(&view.gateways), of_family(&view.addresses)) {
            self.from_others +=
                &format!("{ip} saddr {host} ct original {ip} daddr {own} snat {ip} to {fixed}\n");
        }
    }

    /// A connection reaches the address in the subnet, unless its server is bound to another.
    fn translate_own(&mut self, view: &InterfaceView, fixed: IpAddr, real: IpAddr) {
        let ip = family(&fixed.into());
        let members = view.member_addresses().map(|(real, _)| real).chain(view.gateways.clone());
        let members = list(members.filter(|member| member.is_ipv4() == real.is_ipv4()));

        // The packet does not tell which address its client has meant, so the sockets decide.
        let is_own = format!("ct original {ip} daddr {real}");
        for (added, _) in view.added.iter().filter(|(_, holder)| **holder == real) {
            self.to_own += &format!(
                "{is_own} {ip} daddr set {added} socket wildcard 0 dnat {ip} to {added}\n"
            );
        }

        // A wildcard UDP socket answers only members from the address in the subnet. The remaining
        // datagrams are left to `own_rules`.
        self.to_own += &format!(
            "{is_own} {ip} daddr set {real}\n\
             {ip} daddr {real} socket wildcard 0 accept\n\
             {ip} daddr {real} ct original {ip} saddr {{ {members} }} meta l4proto udp dnat {ip} to {fixed}\n\
             {ip} daddr {real} meta l4proto tcp dnat {ip} to {fixed}\n"
        );
    }

    /// Shows the container's own address in its traffic with members, where DNAT has not done so.
    fn show_own(&mut self, fixed: IpAddr, real: IpAddr) {
        let ip = family(&fixed.into());
        let show = format!("{ip} saddr @members_{ip} {ip} daddr {real} {ip} daddr set {fixed}");
        let restore = format!("{ip} daddr {fixed} {ip} daddr set {real}");

        // The first packet also passes the container's NAT rules.
        self.show_source += &format!("ct state new ct status & confirmed == 0 {show}\n");
        self.show_input += &format!("ct state new,established {show}\n");
        self.restore_input += &format!(
            "ct direction original ct reply {ip} saddr {real} {restore}\n\
             ct direction reply ct original {ip} saddr {real} {restore}\n"
        );

        self.show_output +=
            &format!("{ip} daddr @members_{ip} {ip} saddr {real} {ip} saddr set {fixed}\n");
        self.restore += &format!("oifname != \"lo\" {ip} saddr {fixed} {ip} saddr set {real}\n");
    }

    /// Repairs the ICMP error with which the firewall rejects a member's first packet. Conntrack has undone
    /// the DNAT in the quoted header, but the source there is the shown one, so no socket would match.
    ///
    /// nftables cannot update this checksum. Two unused bytes of the message make up for the change.
    fn quote_own(&mut self, fixed: IpAddr, real: IpAddr) {
        let ip = family(&fixed.into());
        let (is_rejection, destination) = match fixed {
            IpAddr::V4(_) => ("icmp type destination-unreachable icmp code != 4", "@th,192,32"),
            IpAddr::V6(_) => ("icmpv6 type destination-unreachable", "@th,256,128"),
        };

        let [fixed, real] = [fixed, real].map(|address| match address {
            IpAddr::V4(address) => address.to_bits().into(),
            IpAddr::V6(address) => address.to_bits(),
        });
        // The checksum is a sum modulo 0xffff (RFC 1071).
        let filler = (real % 0xffff + 0xffff - fixed % 0xffff) % 0xffff;

        self.quote_own += &format!(
            "{is_rejection} {ip} daddr @members_{ip} ct status & snat == 0 {destination} {real:#x} \
             {destination} set {fixed:#x} @th,48,16 set {filler:#x}\n"
        );
    }
}

fn other_members(view: &InterfaceView) -> impl Iterator<Item = (IpAddr, IpAddr)> {
    view.member_addresses().filter(|(real, _)| !view.addresses.contains(real))
}

/// Returns the set of the connections that another program's DNAT has directed to a member.
pub(super) fn redirected_set(ip: &str, kind: &str) -> String {
    format!(
        "set redirected_{ip} {{ type {kind} . inet_service . {kind} . inet_service; {REDIRECTED} }}\n"
    )
}

pub(super) fn elements(items: impl Iterator<Item = String>) -> String {
    let items = list(items);
    if items.is_empty() { items } else { format!("elements = {{ {items} }};") }
}

pub(super) fn chain(name: &str, kind: &str, rules: &str) -> String {
    format!("chain {name} {{\ntype {kind}; policy accept;\n{rules}}}\n")
}
