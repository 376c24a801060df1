//! The nftables chains through which the host reaches and sees containers at their addresses in a subnet.
//!
//! They mirror the containers' own rules. Weft's checks and conntrack need pod
//! addresses, so each hook shows the other ones only to the priorities that firewalls use.

use super::counted_paths::LOCAL_REJECTED;
use super::member_maps::{self, restore, show};
use super::stage::{self, Stage};
use super::syntax::any_of;
use super::{Builder, Edge, Ip, Rule, added_tags, when};
use crate::compile::container_view::HostView;
use crate::paths::egress::EgressRules;

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>, egress: &EgressRules) {
    let mut families = Vec::new();

    for ip in Ip::ALL {
        let views = edge.host.container_subnets.iter().filter(|view| Ip::of(view.subnet) == ip);
        let views = Vec::from_iter(views);
        let Some(subnets) = any_of(views.iter().map(|view| view.subnet)) else { continue };
        families.push(ip);

        let local = views.iter().flat_map(|view| &view.local);
        for set in member_maps::sets(ip, local, views.iter().flat_map(|view| &view.members)) {
            rules.declare(set);
        }

        for tagged in views.iter().flat_map(|view| added_tags::assign(&view.added)) {
            rules.stage(stage::MEMBERS_RESTORED_OUT).push(tagged.rule());
        }
        translate(rules, edge, ip, &subnets);
        serve_gateways(rules, edge, ip, &views);
    }

    if !families.is_empty() {
        show_members(rules, edge, &families, egress);
    }
}

/// Adds the NAT for the host's own programs, and supports its own DNAT to a member.
fn translate(rules: &mut Builder, edge: &Edge<'_>, ip: Ip, subnets: &str) {
    let weft = &edge.weft;
    let to_real = Rule::always().run(format!("dnat {ip} to {ip} daddr map @real_{ip}"));
    rules.stage(stage::TO_MEMBERS).push(to_real);

    let for_subnet = || when!("oifname {weft} {ip} daddr {subnets}");
    let absent = for_subnet().and("ct state new ct status & dnat == 0").count_as(LOCAL_REJECTED);
    rules.stage(stage::NO_MEMBER).push(absent.run("reject with icmpx type host-unreachable"));

    // A container that has just started retransmits once it has its own rules.
    rules.stage(stage::MEMBERS_CLOSED).push(for_subnet().and("ct status & dnat == 0").drop());

    // The firewall sees the address that the program has asked for.
    let address = |tracked: String| {
        when!("ct status dnat ct direction original ct original {ip} daddr {subnets}")
            .rewrite(format!("{ip} daddr"), tracked)
    };
    rules.stage(stage::MEMBERS_SHOWN_OUT).push(address(format!("ct original {ip} daddr")));
    rules.stage(stage::MEMBERS_RESTORED_OUT).push(address(format!("ct reply {ip} saddr")));

    // The firewall addresses its rejections to what it has seen.
    rules.stage(stage::MEMBERS_LEAVING).extend([
        when!("oifname {weft}").then(&restore(ip, "daddr")),
        member_maps::record_redirected(ip, subnets),
    ]);
}

/// The DNAT for published ports comes first.
fn serve_gateways(rules: &mut Builder, edge: &Edge<'_>, ip: Ip, views: &[&HostView]) {
    let Some(routers) = any_of(views.iter().filter_map(|view| view.gateway)) else { return };
    let Some(own) = edge.gateway(ip) else { return };
    let to_own = when!("{ip} daddr {routers}").run(format!("dnat {ip} to {own}"));

    rules.stage(stage::TO_GATEWAY).push(to_own.clone());
    rules.stage(stage::TO_MEMBERS).push(to_own);
}

/// Shows the local members to the firewall, to routing rules and to the host's programs.
fn show_members(rules: &mut Builder, edge: &Edge<'_>, families: &[Ip], egress: &EgressRules) {
    let Edge { host, weft, .. } = edge;
    let each = |rule: &dyn Fn(Ip) -> Rule| Vec::from_iter(families.iter().map(|ip| rule(*ip)));

    let to_switch = || when!("oifname {weft}");
    rules.stage(stage::MEMBERS_SHOWN).extend(each(&|ip| to_switch().then(&show(ip, "daddr"))));
    rules
        .stage(stage::MEMBERS_RESTORED)
        .extend(each(&|ip| to_switch().then(&restore(ip, "daddr"))));

    let mut from_switch = |stage: Stage, exempt: &[Rule], rule: &dyn Fn(Ip) -> Rule| {
        let chain = rules.stage(stage);
        chain.push(when!("iifname != {weft}").leave());
        chain.extend_from_slice(exempt);
        chain.extend(each(rule));
    };
    let shown = |ip| show(ip, "saddr");
    let restored = |ip| restore(ip, "saddr");

    // The routing rules for egress addresses name pod addresses.
    let mut with_egress_address = Vec::new();
    if !egress.rules.is_empty() {
        with_egress_address = each(&|ip| when!("{ip} saddr @egress_pods_{ip}").leave());
    }
    from_switch(stage::MEMBERS_REDIRECTED, &[], &member_maps::show_redirected);
    from_switch(stage::MEMBERS_ROUTED, &with_egress_address, &shown);

    // The DNS server knows its clients by their pod addresses.
    let to_dns = host.dns.iter().map(|dns| when!("{} daddr {dns}", Ip::of(*dns)).leave());
    let to_dns = Vec::from_iter(to_dns);
    let translated = |ip| Rule::always().run(format!("snat {ip} to {ip} saddr map @shown_{ip}"));
    from_switch(stage::MEMBERS_CHECKED_IN, &[], &restored);
    from_switch(stage::MEMBERS_SHOWN_IN, &to_dns, &shown);
    from_switch(stage::MEMBERS_RESTORED_IN, &to_dns, &restored);
    from_switch(stage::FROM_MEMBERS, &to_dns, &translated);

    from_switch(stage::MEMBERS_CHECKED, &[], &restored);
    from_switch(stage::MEMBERS_SHOWN, &[], &shown);
    from_switch(stage::MEMBERS_RESTORED, &[], &restored);
    from_switch(stage::MEMBERS_BEFORE_SNAT, &[], &shown);
    from_switch(stage::MEMBERS_AFTER_SNAT, &[], &restored);
}
