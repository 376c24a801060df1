//! The rules for a container's own address in a subnet, which its interface has besides the pod address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use plan::compile::container_view::{HostPort, InterfaceView, MemberAddress};
use plan::outputs::ruleset::Ip;

use super::{Rules, chain};
use crate::host::nft::list;

/// The protocols whose flows conntrack tells apart.
const WITH_FLOW_IDS: &str = "{ tcp, udp, sctp, icmp, ipv6-icmp }";

/// Returns the chains without which a container cannot use its own addresses in the subnets.
pub(in crate::host) fn own_rules(interfaces: &[InterfaceView]) -> String {
    let mut arriving = String::new();
    let mut leaving = String::new();
    for MemberAddress { real, fixed } in interfaces.iter().flat_map(InterfaceView::own_addresses) {
        let ip = Ip::of(fixed);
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

/// Formats an address that a port follows.
fn bracketed(address: IpAddr) -> String {
    if address.is_ipv4() { address.to_string() } else { format!("[{address}]") }
}

/// An address in the header that an ICMP error quotes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Quoted {
    Source,
    Destination,
}

/// Returns the statements that replace one such address with another.
///
/// nftables cannot update this checksum. Two unused bytes of the message make up for the change.
pub(super) fn replace_in_rejection(field: Quoted, old: IpAddr, new: IpAddr) -> String {
    let is_rejection = match old {
        IpAddr::V4(_) => "icmp type { destination-unreachable, time-exceeded } icmp code != 4",
        IpAddr::V6(_) => "icmpv6 type { destination-unreachable, time-exceeded }",
    };
    let field = match (old, field) {
        (IpAddr::V4(_), Quoted::Source) => "@th,160,32",
        (IpAddr::V4(_), Quoted::Destination) => "@th,192,32",
        (IpAddr::V6(_), Quoted::Source) => "@th,128,128",
        (IpAddr::V6(_), Quoted::Destination) => "@th,256,128",
    };

    let [old, new] = [old, new].map(|address| match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    });
    // The checksum is a sum modulo 0xffff (RFC 1071).
    let filler = (old % 0xffff + 0xffff - new % 0xffff) % 0xffff;

    format!("{is_rejection} {field} {old:#x} {field} set {new:#x} @th,48,16 set {filler:#x}")
}

impl Rules {
    pub(super) fn add_own(&mut self, view: &InterfaceView, fixed: IpAddr, real: IpAddr) {
        self.translate_own(view, fixed, real);
        self.show_own(fixed, real);
        self.quote_own(fixed, real);
        self.requote_client(view, fixed, real);
        self.connect_to_self(fixed, real);
    }

    /// Leads the container's connections for its own published ports to its address in the subnet. The
    /// switch would show its server a client outside the subnet.
    pub(super) fn serve_own_ports(&mut self, view: &InterfaceView, all: &[InterfaceView]) {
        let port = |port: &HostPort| {
            format!("{} . {} : {}", port.protocol, port.host_port, port.container_port)
        };

        for MemberAddress { fixed, .. } in view.own_addresses() {
            let is_of_family = |address: &IpAddr| address.is_ipv4() == fixed.is_ipv4();
            let is_everywhere = |port: &&HostPort| {
                port.host_ip.is_none_or(|ip| ip.is_unspecified() && is_of_family(&ip))
            };
            let ports = list(view.own_ports.iter().filter(is_everywhere).map(port));

            let routers =
                all.iter().flat_map(|any| &any.fixed).filter(|(_, real)| view.host.contains(real));
            let of_host = routers.map(|(router, _)| router).chain(&view.host).copied();
            let of_host = list(BTreeSet::from_iter(of_host.filter(is_of_family)));
            if ports.is_empty() || of_host.is_empty() {
                continue;
            }

            let ip = Ip::of(fixed);
            self.to_own_ports += &format!(
                "{ip} daddr {{ {of_host} }} meta l4proto {{ tcp, udp }} \
                 dnat {ip} to {} : meta l4proto . th dport map {{ {ports} }}\n",
                bracketed(fixed)
            );
            self.unknown += &format!("{ip} daddr {fixed} accept\n");
        }
    }

    /// A connection reaches the address in the subnet, unless its server is bound to another.
    fn translate_own(&mut self, view: &InterfaceView, fixed: IpAddr, real: IpAddr) {
        let ip = Ip::of(fixed);
        let members =
            view.member_addresses().map(|member| member.real).chain(view.gateways.clone());
        let members = list(members.filter(|member| member.is_ipv4() == real.is_ipv4()));

        // A wildcard UDP socket answers only members from the address in the subnet. The remaining
        // datagrams are left to `own_rules`. A protocol without ports, such as VRRP, has one flow between
        // two members, which must also fit the packets that this one sends by itself.
        let is_own = format!("ct original {ip} daddr {real}");
        self.to_own += &format!(
            "{is_own} {ip} daddr set {real}\n\
             {ip} daddr {real} ct original {ip} saddr {{ {members} }} meta l4proto != {WITH_FLOW_IDS} dnat {ip} to {fixed}\n\
             {ip} daddr {real} socket wildcard 0 accept\n\
             {ip} daddr {real} ct original {ip} saddr {{ {members} }} meta l4proto udp dnat {ip} to {fixed}\n\
             {ip} daddr {real} meta l4proto tcp dnat {ip} to {fixed}\n"
        );
    }

    /// Shows the container's own address in its traffic with members, where DNAT has not done so.
    fn show_own(&mut self, fixed: IpAddr, real: IpAddr) {
        let ip = Ip::of(fixed);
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
        // A client that has used this address is behind the container, as in its VPN.
        self.restore += &format!(
            "ct direction reply ct original {ip} daddr {fixed} {ip} saddr {fixed} accept\n\
             oifname != \"lo\" {ip} saddr {fixed} {ip} saddr set {real}\n"
        );
    }

    /// Repairs the ICMP error with which the firewall rejects a member's first packet. Conntrack has undone
    /// the DNAT in the quoted header, but the source there is the shown one, so no socket would match.
    fn quote_own(&mut self, fixed: IpAddr, real: IpAddr) {
        let ip = Ip::of(fixed);
        let replacing = replace_in_rejection(Quoted::Destination, real, fixed);
        self.quote_own += &format!("{ip} daddr @members_{ip} ct status & snat == 0 {replacing}\n");
    }

    /// Lets conntrack recognize the host's rejections, which quote the source that its firewall has seen.
    fn requote_client(&mut self, view: &InterfaceView, fixed: IpAddr, real: IpAddr) {
        let ip = Ip::of(fixed);
        let replacing = replace_in_rejection(Quoted::Source, fixed, real);

        for host in view.host.iter().filter(|host| host.is_ipv4() == fixed.is_ipv4()) {
            self.before_conntrack += &format!("{ip} saddr {host} {replacing}\n");
        }
    }

    /// Lets a container that routes between networks answer at its address in the other one. Such a reply
    /// keeps its source, and is routed like one from the address in the client's network.
    pub(super) fn answer_from_afar(&mut self, interfaces: &[InterfaceView]) {
        for near in interfaces {
            let others = interfaces.iter().filter(|other| other.mac != near.mac);
            for MemberAddress { fixed: far, .. } in others.flat_map(InterfaceView::own_addresses) {
                let ip = Ip::of(far);
                let mut own = near.own_addresses().map(|own| own.real);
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
    /// address. NAT would come too early to look for the socket.
    fn connect_to_self(&mut self, fixed: IpAddr, real: IpAddr) {
        let ip = Ip::of(fixed);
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
}
