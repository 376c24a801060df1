//! What the reconciler keeps on the host, and the script of the nftables table.

use std::sync::Arc;

use plan::outputs::host::{Interface, Sysctls, Table};
use plan::outputs::neighbor_guard::NeighborGuard;
use plan::paths::egress::EgressRules;

use super::egress::{self, Surroundings};
use super::endpoint_view::{self, EndpointView};
use super::features::Features;
use super::forwarding::Transit;
use super::iptables::AcceptRules;
use super::nft::{HostRules, Ruleset, family};
use super::steering::{self, SteeringRules};
use super::{
    confined, detour, firewall_drops, floating, guest_ports, input_gate, invalid_packets, leaving,
    link_local, local_sockets, nat, neighbor_guard, new_addresses, new_bridges, other_loopbacks,
    plaintext_guard, private_link, refused_clients, segment_size, site_ports, source_validation,
    subnet_members, transit, tunnel_guard, unused_addresses,
};

/// The [planned state](plan::outputs::host::HostState) that has been applied so far, with the parts that
/// depend on the host itself.
#[derive(Debug, Default)]
pub struct DesiredHost {
    /// The host's interface to the switch.
    pub interface: Option<Interface>,
    /// The kernel settings.
    pub sysctls: Option<Sysctls>,
    /// Weft's nftables table.
    pub table: Option<Table>,
    /// The filter for neighbor discovery.
    pub neighbor_guard: Option<NeighborGuard>,
    /// The rules in other programs' firewalls that accept Weft's traffic.
    pub accept_rules: Option<AcceptRules>,
    /// The Service ports and addresses to steer to the switch. Updated incrementally.
    pub steering: Option<SteeringRules>,
    /// Also updated incrementally.
    pub egress: Arc<EgressRules>,
    /// So is this.
    pub endpoints: EndpointView,
}

/// What the table has besides the planned [`Table`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Contents<'a> {
    pub(super) steering: &'a SteeringRules,
    pub(super) egress: &'a EgressRules,
    pub(super) endpoints: &'a EndpointView,
    pub(super) transit: &'a Transit,
}

/// Returns the script that fills the empty table `name`.
pub(super) fn script(
    table: &Table,
    name: &str,
    Contents { steering, egress, endpoints, transit }: Contents<'_>,
    features: Features,
) -> String {
    let host = table.host.as_ref().map(|host| HostRules {
        interface: &host.interface,
        masqueraded: &host.masqueraded,
        ranges: &host.ranges,
        dns: &host.dns,
        gateways: &host.gateways,
        ways: steering,
    });
    let mut script = Ruleset { table: name, untracked: &table.untracked, host }.text();
    script.extend(table.guard.as_ref().map(|guard| tunnel_guard::script(guard, name)));
    let Some(host) = host else { return script };
    let sockets = local_sockets::script(&host, name, features);
    let confined = table.host.as_ref().filter(|host| !host.forwards_link_local);
    let link_local = confined.map(|host| link_local::rules(&host.interface)).unwrap_or_default();
    let sources = table.host.as_ref().filter(|_| features.source_validation).map(|host| {
        source_validation::rules(
            &host.interface,
            host.ranges.iter().chain(&host.service_ranges),
            &host.beside_tunnel,
        ) + &source_validation::keep_sources(&host.interface, &host.subnets, &host.ranges)
    });
    let is_tagged = sources.is_some() && table.host.as_ref().is_some_and(|host| host.has_fast_path);
    let tag = if is_tagged { source_validation::tag(host.interface) } else { String::new() };
    let sources = sources.unwrap_or_default();
    let plaintext = String::from_iter(table.host.iter().filter_map(|host| {
        let own = host.encrypted_beyond.as_ref()?;
        Some(
            plaintext_guard::rules(
                &host.interface,
                own,
                &host.ranges,
                &host.service_ranges,
                &host.closed_ranges,
            ) + &detour::rules(
                &host.detour,
                &host.interface,
                &host.gateways,
                features.conntrack_labels,
            ) + &neighbor_guard::arrivals(&host.interface, &host.neighbors),
        )
    }));
    let nat = String::from_iter(
        table.host.iter().filter_map(|host| Some(nat::rules(host.nat?, &host.interface))),
    );
    let assumed = table.host.as_ref().and_then(|host| host.assumed_address);
    let nat = nat + &assumed.map(nat::refusals).unwrap_or_default();
    let nat =
        nat + &assumed.map(|public| site_ports::rules(public, host.interface)).unwrap_or_default();
    let nat = nat + &table.host.as_ref().map(nat::own_sources).unwrap_or_default();
    let has_egress = !egress.rules.is_empty();
    let unpublished =
        String::from_iter(table.host.iter().map(|host| {
            super::unpublished::rules(&host.interface, &host.ranges, &host.unpublished)
        }));
    let confined = String::from_iter(table.host.iter().map(|host| confined::rules(&host.confined)));
    let linked =
        String::from_iter(table.host.iter().map(|host| super::linked::rules(&host.linked)));
    let replies = features.conntrack_labels.then(|| steering::reply_rules(name));
    let yielding = table.host.as_ref().filter(|host| host.yields_to_dnat);
    let yielding = yielding.map(|host| steering::after_host_dnat(name, &host.interface));
    let replies = replies.unwrap_or_default() + &yielding.unwrap_or_default();
    let loopbacks = other_loopbacks::rules(host.gateways);
    let floating = table.host.as_ref().and_then(|host| host.floating.as_ref());
    let floating = floating
        .map(|it| floating::rules(it, features) + &guest_ports::rules(it) + &private_link::rules())
        .unwrap_or_default();
    let unforwarded = table.host.as_ref().map(refused_clients::unforwarded).unwrap_or_default();
    let refusals = refused_clients::rules() + &unforwarded;
    let invalid = invalid_packets::rules(&host);
    let leaving = table.host.as_ref().map(leaving::rules).unwrap_or_default();
    let new_addresses = table.host.as_ref().map(new_addresses::rules).unwrap_or_default();
    let segments =
        table.host.as_ref().map(|host| segment_size::rules(host, name)).unwrap_or_default();
    let bridges = table.host.as_ref().and_then(|host| host.bridge_guard.as_ref());
    let bridges =
        bridges.map(|guard| new_bridges::rules(guard, host.interface)).unwrap_or_default();

    // Weft's own checks have to see the packets as they are, so the view comes last.
    let showing = table.host.as_ref().filter(|host| host.shows_endpoints && features.endpoint_view);
    let view = showing.map(|host| endpoint_view::chains::rules(host, features.conntrack_labels));
    let restoration = showing.map(|_| endpoint_view::chains::restoration(name)).unwrap_or_default();
    let view = endpoint_view::maps() + &view.unwrap_or_default();
    let endpoints = endpoints.script(name);
    let members = table
        .host
        .as_ref()
        .map(|host| subnet_members::script(host, name, has_egress, showing.is_some()));
    let members = members.unwrap_or_default();

    let transit = transit::rules(transit, host.interface);
    let unused = table.host.as_ref().map(unused_addresses::rules).unwrap_or_default();
    let checks = [transit, unused, leaving, link_local, sources, invalid, bridges, view].concat();
    let checks = firewall_drops::rules(&host, &checks);
    let exempt =
        table.host.iter().filter(|host| !host.masqueraded.is_empty()).flat_map(|host| &host.exempt);
    // Without SNAT, replies may take another path, which makes packets invalid for conntrack.
    let exempt = String::from_iter(exempt.flat_map(|range| {
        ["postrouting", "unmasqueraded"].map(|chain| {
            format!("insert rule inet {name} {chain} {} daddr {range} return\n", family(range))
        })
    }));
    let egress = String::from_iter(table.host.iter().map(|host| {
        egress::script(
            egress,
            &Surroundings {
                table: name,
                interface: &host.interface,
                ranges: &host.ranges,
                untracked: &table.untracked,
            },
        )
    }));
    let gate = String::from_iter(
        table.host.iter().map(|host| input_gate::script(&host.gated_ports, name, &host.interface)),
    );
    format!(
        "{script}table inet {name} {{\n\
         {checks}{loopbacks}{floating}{plaintext}{nat}{unpublished}{confined}{linked}{new_addresses}{refusals}{tag}}}\n{sockets}{replies}{segments}{restoration}{endpoints}{exempt}{egress}{members}{gate}"
    )
}

/// Returns whether any feature is lost if `nft` is not installed.
pub(super) fn is_needed(table: &Table, steering: &SteeringRules) -> bool {
    table.guard.as_ref().is_some_and(|guard| guard.has_fast_path)
        || table.host.as_ref().is_some_and(|host| {
            !host.masqueraded.is_empty() || !host.linked.is_empty() || !steering.is_empty()
        })
}
