//! Domain names as destinations, and the names under which a pod has looked up an address.

use std::net::{IpAddr, SocketAddr};

use conf::cluster::names::domain_pattern;
use vswitch::pipeline::domains::{Client, LookedUp, State, external_traffic, is_internal};
use vswitch::policy::{Named, Traffic};
use vswitch::tables::Tables;

use super::world::{Known, Resolved};

/// The addresses that stand in for a name that is not resolved. They are from the benchmarking ranges
/// (RFC 2544, RFC 5180), which only a rule for all addresses is likely to cover.
const PLACEHOLDERS: [IpAddr; 2] = [
    IpAddr::V4(std::net::Ipv4Addr::new(198, 19, 255, 254)),
    IpAddr::V6(std::net::Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0xffff, 0xfffe)),
];

/// Maximum number of addresses or names in a note.
const SHOWN_MAX: usize = 8;

/// Returns `text` as rules match it, if it has the form of a domain name.
pub fn domain_name(text: &str) -> Option<String> {
    // No top-level domain is a number, so that would be a mistyped address.
    let is_name = |name: &String| {
        !name.starts_with('*')
            && name.rsplit('.').next().is_some_and(|last| last.parse::<u32>().is_err())
    };
    domain_pattern(text).ok().filter(is_name)
}

/// Returns the addresses with which to evaluate a domain name.
pub(super) fn addresses(known: &Known<'_>) -> Vec<IpAddr> {
    match &known.world.domains.resolved {
        Some(Resolved { addresses, .. }) if !addresses.is_empty() => addresses.clone(),
        Some(_) | None => PLACEHOLDERS.into(),
    }
}

/// Says where [`addresses`] has its result from.
pub(super) fn origin(known: &Known<'_>, name: &str) -> String {
    let stand_in = "so an external address stands in for it";
    match &known.world.domains.resolved {
        None => format!("{name} is not resolved here, {stand_in}"),
        Some(Resolved { addresses, .. }) if addresses.is_empty() => {
            format!("the cluster's DNS returns no address for {name}, {stand_in}")
        }
        Some(Resolved { addresses, .. }) => {
            format!("{name} resolves to {}", listed(addresses.iter().map(ToString::to_string)))
        }
    }
}

/// A connection to one endpoint.
#[derive(Clone, Copy)]
pub(super) struct Way {
    pub(super) from: IpAddr,
    /// The destination before DNAT.
    pub(super) frontend: SocketAddr,
    pub(super) endpoint: IpAddr,
    /// What the endpoint receives.
    pub(super) traffic: Traffic,
}

/// The names that count for a new connection, and the destination that they stand for.
pub(super) struct Names {
    names: Vec<String>,
    address: IpAddr,
    traffic: Traffic,
    pub(super) note: Option<String>,
}

impl Names {
    pub(super) fn named(&self) -> impl Iterator<Item = Named<'_>> {
        self.names.iter().map(|name| Named { name, address: self.address, traffic: self.traffic })
    }
}

/// Returns the names of a connection's destination. `assumed` is the name that the query gives.
pub(super) fn looked_up(
    known: &Known<'_>,
    tables: &Tables,
    way: Way,
    assumed: Option<&str>,
) -> Names {
    let is_local = known.world.domains.resolved.as_ref().is_some_and(|found| found.is_local);
    let external = external_traffic(tables, way.frontend, way.traffic).filter(|_| !is_local);
    let to = if external.is_some() { way.frontend.ip() } else { way.endpoint };
    let traffic = external.unwrap_or(way.traffic);
    let found = |names, note| Names { names, address: to, traffic, note };

    if let Some(name) = assumed {
        if !known.config.dns.enabled {
            let note = "Weft's DNS is disabled, so domainNames match nothing";
            return found(Vec::new(), Some(note.into()));
        }
        if !is_local && external.is_none() && is_internal(tables, to) {
            return found(Vec::new(), Some(format!("{to} is {INTERNAL}")));
        }
        return found(vec![name.to_owned()], None);
    }

    let own = known.own.zip(known.world.domains.flows.as_ref());
    let client = own.and_then(|((_, tables), flows)| Client::find(tables, flows, way.from));
    let Some((client, live)) = client.zip(known.world.live.as_ref()) else {
        let note = "only the daemon on the pod's node knows its lookups; give a domain name as the \
                    destination instead";
        return found(Vec::new(), (!is_internal(tables, to)).then(|| note.to_owned()));
    };
    let all = client.names(to, live.shared.now);
    let note = match all.is_empty() {
        true => format!("the pod has not looked up {to} through the cluster's DNS"),
        false => format!("{to} was {}", listed(all.iter().map(describe_lookup))),
    };
    let current = all.into_iter().filter(|lookup| lookup.state == State::Current);
    found(current.map(|lookup| lookup.name).collect(), Some(note))
}

const INTERNAL: &str = "a cluster or link-local address, which no external name allows";

/// Describes a lookup, as in `looked up as example.org`.
pub fn describe_lookup(lookup: &LookedUp) -> String {
    let name = &lookup.name;
    match lookup.state {
        State::Current => format!("looked up as {name}"),
        State::Expired => format!("looked up as {name}, but that response has expired"),
        State::Untrusted => format!("looked up as {name}, but it is {INTERNAL}"),
    }
}

fn listed(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = items.len().saturating_sub(SHOWN_MAX);
    let shown = Vec::from_iter(items.take(SHOWN_MAX)).join(", ");
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}
