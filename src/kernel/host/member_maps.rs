//! The nftables maps and statements that exchange a member's pod address and its address in a subnet.
//! [Containers](super::container_subnets) and [their hosts](super::subnet_members) use the same ones.

use std::net::IpAddr;

use super::nft::list;

/// How long the replies to a connection that another program's DNAT has redirected are recognized.
const REDIRECTED: &str = "flags dynamic,timeout; timeout 1h;";

const HAS_PORTS: &str = "meta l4proto { tcp, udp }";

/// The maps of one IP family.
#[derive(Clone, Copy)]
pub(super) struct MemberMaps {
    /// The family's keyword.
    pub(super) ip: &'static str,
    /// The type of its addresses.
    pub(super) kind: &'static str,
}

impl MemberMaps {
    pub(super) fn of_family(is_ipv4: bool) -> Self {
        if is_ipv4 {
            Self { ip: "ip", kind: "ipv4_addr" }
        } else {
            Self { ip: "ip6", kind: "ipv6_addr" }
        }
    }

    /// `shown` maps pod addresses to those in the subnets, and `real` does the reverse.
    pub(super) fn definitions<'a>(
        self,
        shown: impl IntoIterator<Item = (&'a IpAddr, &'a IpAddr)>,
        real: impl IntoIterator<Item = (&'a IpAddr, &'a IpAddr)>,
    ) -> String {
        let Self { ip, kind } = self;
        let element = |(from, to)| format!("{from} : {to}");
        let shown = elements(shown.into_iter().map(element));
        let real = elements(real.into_iter().map(element));

        format!(
            "map shown_{ip} {{ type {kind} : {kind}; {shown} }}\n\
             map real_{ip} {{ type {kind} : {kind}; {real} }}\n\
             set redirected_{ip} {{ type {kind} . inet_service . {kind} . inet_service; {REDIRECTED} }}\n"
        )
    }

    /// Returns a rule that puts the address in the subnet into `field`, which is `saddr` or `daddr`.
    pub(super) fn show(self, field: &str) -> String {
        let ip = self.ip;
        format!("{ip} {field} set {ip} {field} map @shown_{ip}\n")
    }

    /// Returns a rule that puts the pod address back.
    pub(super) fn restore(self, field: &str) -> String {
        let ip = self.ip;
        format!("{ip} {field} set {ip} {field} map @real_{ip}\n")
    }

    /// Returns a rule that records the connections that another program's DNAT has directed to `members`.
    pub(super) fn record_redirected(self, members: &str) -> String {
        let ip = self.ip;
        format!(
            "{HAS_PORTS} ct direction original ct reply {ip} saddr {members} \
             update @redirected_{ip} {{ {ip} daddr . th dport . {ip} saddr . th sport }}\n"
        )
    }

    /// Returns a rule for their replies, which conntrack expects from the address in the subnet.
    pub(super) fn show_redirected(self) -> String {
        let ip = self.ip;
        let show = self.show("saddr");
        format!("{HAS_PORTS} {ip} saddr . th sport . {ip} daddr . th dport @redirected_{ip} {show}")
    }
}

pub(super) fn elements(items: impl Iterator<Item = String>) -> String {
    let items = list(items);
    if items.is_empty() { items } else { format!("elements = {{ {items} }};") }
}
