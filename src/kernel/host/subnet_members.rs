//! The nftables chains through which the host reaches and sees containers at their addresses in a subnet.
//!
//! They mirror the [containers' own rules](super::container_subnets).

use plan::compile::container_view::HostView;
use plan::outputs::host::TableHost;

use super::container_subnets::{chain, elements};
use super::nft::{family, list};

/// Returns the maps and chains, as part of a table's body.
pub(super) fn rules(host: &TableHost) -> String {
    if host.container_subnets.is_empty() {
        return String::new();
    }

    let interface = &host.interface;
    let mut rules = Rules::default();
    for (number, view) in host.container_subnets.iter().enumerate() {
        rules.add(number, view, interface);
    }

    // The DNS server knows its clients by their pod addresses.
    let mut arriving = format!("iifname != \"{interface}\" return\nct direction reply return\n");
    for is_ipv4 in [true, false] {
        let mut dns = host.dns.iter().filter(|address| address.is_ipv4() == is_ipv4).peekable();
        if let Some(first) = dns.peek() {
            arriving +=
                &format!("{} daddr {{ {} }} return\n", family(&(**first).into()), list(dns));
        }
    }

    let on_input = |name, kind, rules: &str| chain(name, kind, &format!("{arriving}{rules}"));
    let chains = [
        chain("to_members", "nat hook output priority -90", &rules.to_members),
        chain("no_member", "filter hook output priority -98", &rules.no_member),
        chain("not_forwarded", "filter hook forward priority -352", &rules.not_forwarded),
        on_input("show_members", "filter hook input priority -199", &rules.show),
        on_input("restore_members", "filter hook input priority 99", &rules.restore),
        on_input("from_members", "nat hook input priority 110", &rules.from_members),
        chain("reject_members", "filter hook postrouting priority 200", &rules.rejections),
    ];
    rules.maps + &chains.concat()
}

/// The rules of each chain.
#[derive(Default)]
struct Rules {
    maps: String,
    to_members: String,
    no_member: String,
    not_forwarded: String,
    show: String,
    restore: String,
    from_members: String,
    rejections: String,
}

impl Rules {
    fn add(&mut self, number: usize, view: &HostView, interface: &str) {
        let subnet = view.subnet;
        let ip = family(&subnet);
        let kind = if subnet.is_ipv4() { "ipv4_addr" } else { "ipv6_addr" };

        let real = format!("members_{ip}_{number}");
        let shown = format!("local_members_{ip}_{number}");
        for (name, pairs) in [(&real, &view.members), (&shown, &view.local)] {
            let pairs = elements(pairs.iter().map(|(from, to)| format!("{from} : {to}")));
            self.maps += &format!("map {name} {{ type {kind} : {kind}; {pairs} }}\n");
        }

        let for_subnet = format!("oifname \"{interface}\" {ip} daddr {subnet}");
        self.to_members += &format!("dnat {ip} to {ip} daddr map @{real}\n");
        self.no_member +=
            &format!("{for_subnet} ct state new counter reject with icmpx type host-unreachable\n");
        // A container that has just started retransmits once it has its own rules.
        self.not_forwarded += &format!("{for_subnet} counter drop\n");

        self.show += &format!("{ip} saddr set {ip} saddr map @{shown}\n");
        self.restore += &format!("{ip} saddr set {ip} saddr map @{real}\n");
        self.from_members += &format!("snat {ip} to {ip} saddr map @{shown}\n");
        // The firewall addresses its rejections to what it has seen.
        self.rejections += &format!("{for_subnet} {ip} daddr set {ip} daddr map @{real}\n");
    }
}
