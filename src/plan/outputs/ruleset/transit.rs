//! The nftables rules that drop what the host would route only because Weft has enabled forwarding.

use std::collections::BTreeSet;

use super::refusals::TRANSIT;
use super::syntax::any_interface;
use super::{Builder, Edge, Ip, Rule, Set, frontends, stage, when};

/// The interfaces whose packets the host would not forward without Weft.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Closed {
    /// The host is a router.
    #[default]
    None,
    /// Only this one.
    Only(String),
    /// All but these.
    AllExcept(BTreeSet<String>),
}

/// Those interfaces for each family. They are the same before and after Weft enables forwarding.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transit {
    /// For IPv4.
    pub ipv4: Closed,
    /// For IPv6.
    pub ipv6: Closed,
}

/// With `br_netfilter`, the frames that a bridge only switches pass this hook too, from the bridge to itself.
/// nft cannot compare two interfaces, so a set holds each input interface paired with itself. A packet that
/// would return to its own link is not reported: it is usually for an address that has left this host.
pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>, transit: &Transit) {
    for (ip, closed) in [(Ip::V4, &transit.ipv4), (Ip::V6, &transit.ipv6)] {
        let Some(arrival) = arrival(closed, &edge.host.interface) else { continue };
        let onward = format!("oifname != {} meta nfproto ipv{}", edge.weft, ip.version());
        rules.stage(stage::FORWARD_SEEN).push(arrival.and(onward).jump("transit"));
    }

    rules.declare(Set::new("same_link", "ifname . ifname").learned_for("1m"));
    rules.chain("transit").extend(frontends::translated(edge).map(Rule::leave));
    rules.chain("transit").extend([
        Rule::always().run("update @same_link { iifname . iifname }"),
        when!("iifname . oifname != @same_link").drop_as(TRANSIT),
        when!("meta iifkind \"bridge\"").leave(),
        Rule::always().drop(),
    ]);
}

/// Returns the condition for the packets from the `closed` interfaces.
fn arrival(closed: &Closed, own: &String) -> Option<Rule> {
    match closed {
        Closed::None => None,
        Closed::Only(name) => Some(when!("iifname \"{name}\"")),
        Closed::AllExcept(open) => {
            let others = open.iter().filter(|name| *name != own);
            Some(when!("iifname != {}", any_interface(std::iter::once(own).chain(others))?))
        }
    }
}
