//! The nftables chains through which the host reaches and sees containers at their addresses in a subnet.
//!
//! They mirror the [containers' own rules](super::container_subnets). Weft's checks and conntrack need pod
//! addresses, so each hook shows the other ones only to the priorities that firewalls use.

use plan::compile::container_view::HostView;
use plan::outputs::host::TableHost;

use super::added_tags;
use super::container_subnets::chain;
use super::firewall_drops::LOCAL_REJECTED;
use super::member_maps::MemberMaps;
use super::nft::{family, list};

/// Returns the commands that add the maps and chains to `table`. They follow those for egress addresses
/// and for the [view of endpoints](super::endpoint_view), if the table has them.
pub(super) fn script(host: &TableHost, table: &str, has_egress: bool, has_view: bool) -> String {
    if host.container_subnets.is_empty() {
        return String::new();
    }

    let mut rules = Rules::default();
    for is_ipv4 in [true, false] {
        let of_family = |view: &&HostView| view.subnet.is_ipv4() == is_ipv4;
        let views = Vec::from_iter(host.container_subnets.iter().filter(of_family));
        if views.is_empty() {
            continue;
        }

        let maps = MemberMaps::of_family(is_ipv4);
        let local = views.iter().flat_map(|view| &view.local);
        rules.maps += &maps.definitions(local, views.iter().flat_map(|view| &view.members));

        for tagged in views.iter().flat_map(|view| added_tags::assign(&view.added)) {
            rules.restore_target += &tagged.rule();
        }

        let subnets = format!("{{ {} }}", list(views.iter().map(|view| view.subnet)));
        rules.translate(maps, &subnets, &host.interface);
        rules.show(maps, &host.interface, has_egress);

        let routed = list(host.routed_members.iter().filter(|it| it.is_ipv4() == is_ipv4));
        if has_view && !routed.is_empty() {
            rules.route_replies(maps, host, &routed);
        }

        // Published ports have been steered before.
        let routers = list(views.iter().filter_map(|view| view.gateway));
        let own = host.gateways.iter().find(|own| own.is_ipv4() == is_ipv4);
        if let Some(own) = own.filter(|_| !routers.is_empty()) {
            let ip = maps.ip;
            let digit = if is_ipv4 { 4 } else { 6 };
            let to_own = format!("{ip} daddr {{ {routers} }} dnat {ip} to {own}\n");
            rules.to_members += &to_own;

            // Other networks arrive with the gateway's address, and may not be steered yet.
            rules.to_gateway +=
                &format!("{ip} daddr . meta l4proto . th dport != @ports{digit} {to_own}");
        }

        // The DNS server knows its clients by their pod addresses.
        for dns in host.dns.iter().filter(|dns| dns.is_ipv4() == is_ipv4) {
            rules.exempt += &format!("{} daddr {dns} return\n", maps.ip);
        }
    }

    let from_switch = format!("iifname != \"{}\" return\n", host.interface);
    let arriving = |name, kind, rules: &str| chain(name, kind, &format!("{from_switch}{rules}"));
    let to_host = |name, kind, rest: &str| arriving(name, kind, &(rules.exempt.clone() + rest));
    let forwarded = rules.restore_destination.clone() + &from_switch + &rules.restore_source;
    let shown = rules.show_destination.clone() + &from_switch + &rules.show_source;
    let leaving = rules.restore_destination.clone() + &rules.record_redirected;

    let chains = [
        arriving("members_redirected", "filter hook prerouting priority -340", &rules.redirected),
        arriving("members_routed", "filter hook prerouting priority -199", &rules.show_to_routing),
        arriving("members_checked_in", "filter hook input priority -360", &rules.restore_source),
        to_host("members_shown_in", "filter hook input priority -199", &rules.show_source),
        to_host("members_restored_in", "filter hook input priority 99", &rules.restore_source),
        to_host("from_members", "nat hook input priority 110", &rules.from_members),
        arriving("members_checked", "filter hook forward priority -360", &rules.restore_source),
        chain("members_closed", "filter hook forward priority -352", &rules.closed),
        chain("members_shown", "filter hook forward priority -340", &shown),
        chain("members_restored", "filter hook forward priority 1999999999", &forwarded),
        chain("to_members", "nat hook output priority -90", &rules.to_members),
        chain("to_gateway", "nat hook prerouting priority -90", &rules.to_gateway),
        chain("no_member", "filter hook output priority -98", &rules.no_member),
        chain("members_shown_out", "filter hook output priority -10", &rules.show_target),
        chain("members_restored_out", "filter hook output priority 99", &rules.restore_target),
        arriving("members_before_snat", "nat hook postrouting priority 99", &rules.show_source),
        arriving("members_after_snat", "nat hook postrouting priority 105", &rules.restore_source),
        // The firewall addresses its rejections to what it has seen.
        chain("members_leaving", "filter hook postrouting priority 200", &leaving),
    ];
    let replies = match rules.replies.is_empty() {
        true => String::new(),
        false => arriving(
            "members_replies",
            "filter hook prerouting priority 2000000001",
            &rules.replies,
        ),
    };
    format!("table inet {table} {{\n{}{}{replies}}}\n", rules.maps, chains.concat())
}

/// The rules of the chains.
#[derive(Default)]
struct Rules {
    /// The maps and chains that they refer to.
    maps: String,
    replies: String,
    to_members: String,
    to_gateway: String,
    from_members: String,
    no_member: String,
    show_target: String,
    restore_target: String,
    closed: String,
    redirected: String,
    record_redirected: String,
    exempt: String,
    show_to_routing: String,
    show_source: String,
    show_destination: String,
    restore_source: String,
    restore_destination: String,
}

impl Rules {
    /// Adds the NAT for the host's own programs, and supports its own DNAT to a member.
    fn translate(&mut self, maps: MemberMaps, subnets: &str, interface: &str) {
        let ip = maps.ip;
        let for_subnet = format!("oifname \"{interface}\" {ip} daddr {subnets}");
        self.to_members += &format!("dnat {ip} to {ip} daddr map @real_{ip}\n");
        self.from_members += &format!("snat {ip} to {ip} saddr map @shown_{ip}\n");
        self.no_member += &format!(
            "{for_subnet} ct state new ct status & dnat == 0 counter name {LOCAL_REJECTED} \
             reject with icmpx type host-unreachable\n"
        );
        // A container that has just started retransmits once it has its own rules.
        self.closed += &format!("{for_subnet} ct status & dnat == 0 counter drop\n");

        // The firewall sees the address that the program has asked for.
        let is_translated =
            format!("ct status dnat ct direction original ct original {ip} daddr {subnets}");
        self.show_target += &format!("{is_translated} {ip} daddr set ct original {ip} daddr\n");
        self.restore_target += &format!("{is_translated} {ip} daddr set ct reply {ip} saddr\n");

        self.record_redirected += &maps.record_redirected(subnets);
        self.redirected += &maps.show_redirected();
    }

    /// Lets the routing rules for the `routed` sources apply to the replies from published ports, which
    /// have the host's address by now. Those of other members keep following the rules for that address.
    fn route_replies(&mut self, maps: MemberMaps, host: &TableHost, routed: &str) {
        let ip = maps.ip;
        let pods = list(host.ranges.iter().filter(|range| family(range) == ip));
        self.replies += &format!(
            "ct direction reply ct reply {ip} saddr != {{ {pods} }} ct status & dnat == 0 \
             fib daddr type != local goto member_reply_{ip}\n"
        );

        let show = maps.show("saddr");
        let restore = maps.restore("saddr");
        self.maps += &format!(
            "chain member_reply_{ip} {{\njump show_saddr\n{show}\
             {ip} saddr {{ {routed} }} accept\n{restore}goto restore_original\n}}\n"
        );
    }

    /// Adds the rules that show the local members to the firewall and to routing rules.
    fn show(&mut self, maps: MemberMaps, interface: &str, has_egress: bool) {
        let ip = maps.ip;
        let to_switch = format!("oifname \"{interface}\"");
        self.show_source += &maps.show("saddr");
        self.restore_source += &maps.restore("saddr");
        self.show_destination += &format!("{to_switch} {}", maps.show("daddr"));
        self.restore_destination += &format!("{to_switch} {}", maps.restore("daddr"));

        // The routing rules for egress addresses name pod addresses.
        if has_egress {
            self.show_to_routing += &format!("{ip} saddr @egress_pods_{ip} return\n");
        }
        self.show_to_routing += &maps.show("saddr");
    }
}
