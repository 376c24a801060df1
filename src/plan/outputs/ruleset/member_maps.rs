//! The nftables maps and statements that exchange a member's pod address and its address in a subnet.
//! Containers and [their hosts](super::subnet_members) use the same ones.

use std::net::IpAddr;

use super::{Ip, Rule, Set, when};

/// How long the replies to a connection that another program's DNAT has redirected are recognized.
const REDIRECTED_TIMEOUT: &str = "1h";

const HAS_PORTS: &str = "meta l4proto { tcp, udp }";

/// Returns the maps of one family. `shown` maps pod addresses to those in the subnets, and `real` does the reverse.
pub fn sets<'a>(
    ip: Ip,
    shown: impl IntoIterator<Item = (&'a IpAddr, &'a IpAddr)>,
    real: impl IntoIterator<Item = (&'a IpAddr, &'a IpAddr)>,
) -> [Set; 3] {
    let address = ip.address_type();
    let map = |name: &str| Set::new(format!("{name}_{ip}"), address).to(address);
    let element = |(from, to)| format!("{from} : {to}");
    let flow = format!("{address} . inet_service . {address} . inet_service");

    [
        map("shown").with(shown.into_iter().map(element)),
        map("real").with(real.into_iter().map(element)),
        Set::new(format!("redirected_{ip}"), flow).learned_for(REDIRECTED_TIMEOUT),
    ]
}

/// Returns a rule that puts the address in the subnet into `field`, which is `saddr` or `daddr`.
pub fn show(ip: Ip, field: &str) -> Rule {
    Rule::always().rewrite(format!("{ip} {field}"), format!("{ip} {field} map @shown_{ip}"))
}

/// Returns a rule that puts the pod address back.
pub fn restore(ip: Ip, field: &str) -> Rule {
    Rule::always().rewrite(format!("{ip} {field}"), format!("{ip} {field} map @real_{ip}"))
}

/// Returns a rule that records the connections that another program's DNAT has directed to `members`.
pub fn record_redirected(ip: Ip, members: &str) -> Rule {
    when!("{HAS_PORTS} ct direction original ct reply {ip} saddr {members}")
        .run(format!("update @redirected_{ip} {{ {ip} daddr . th dport . {ip} saddr . th sport }}"))
}

/// Returns a rule for their replies, which conntrack expects from the address in the subnet.
pub fn show_redirected(ip: Ip) -> Rule {
    when!("{HAS_PORTS} {ip} saddr . th sport . {ip} daddr . th dport @redirected_{ip}")
        .then(&show(ip, "saddr"))
}
