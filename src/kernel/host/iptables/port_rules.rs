//! The operator's rules for single ports, which the pods of other nodes bypass in the tunnel. No I/O.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use ipnetwork::IpNetwork;

/// Maximum number of forwarded port ranges that are watched.
const FORWARDED_MAX: usize = 256;

/// Returns the first of the `rules` that drops a `client` of the published `port`, unless one accepts it earlier.
pub(super) fn closing(rules: &str, port: u16, client: IpAddr) -> Option<&str> {
    for rule in rules.lines() {
        let ports = value(rule, "--ctorigdstport").and_then(port_range);
        let source = value(rule, "-s").and_then(|text| text.parse::<IpNetwork>().ok());
        let has_client = source.is_none_or(|range| {
            range.is_ipv4() == client.is_ipv4() && range.contains(client) != rule.contains(" ! -s ")
        });
        let has_port = ports.as_ref().is_none_or(|ports| ports.contains(&port));
        if !has_client || !has_port || rule.contains(" ! --ctorigdstport ") {
            continue;
        }

        match value(rule, "-j") {
            Some("DROP" | "REJECT") if ports.is_some() => return Some(rule),
            Some("ACCEPT" | "RETURN") if source.is_some() => return None,
            Some(_) | None => {}
        }
    }
    None
}

/// Returns the ports that `listing`, of `PREROUTING`, forwards only for an interface other than Weft's `own`.
pub(super) fn forwarded(listing: &str, own: &str) -> Vec<RangeInclusive<u16>> {
    let mut all = Vec::new();
    for rule in listing.lines().filter(|rule| !rule.contains(" ! ")) {
        let is_for_other = value(rule, "-i").is_some_and(|interface| interface != own);
        if !is_for_other || value(rule, "-j") != Some("DNAT") {
            continue;
        }

        all.extend(destination_ports(rule));
    }

    all.truncate(FORWARDED_MAX);
    all
}

/// A NAT rule that leads to one port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redirect {
    /// As `iptables -S` lists it.
    pub rule: String,
    /// The new destination, or `None` for the host itself.
    pub address: Option<IpAddr>,
    /// The new port.
    pub port: u16,
}

/// Returns those in `listing`, of `PREROUTING`.
pub(super) fn redirects(listing: &str) -> Vec<Redirect> {
    let redirect = |rule: &str| {
        let target = value(rule, "--to-destination").and_then(|it| it.parse::<SocketAddr>().ok());
        let port =
            target.map(|it| it.port()).or_else(|| value(rule, "--to-ports")?.parse().ok())?;
        Some(Redirect { rule: rule.to_owned(), address: target.map(|it| it.ip()), port })
    };
    listing.lines().filter_map(redirect).take(FORWARDED_MAX).collect()
}

pub(super) fn destination_ports(rule: &str) -> impl Iterator<Item = RangeInclusive<u16>> {
    let list = value(rule, "--dport").or_else(|| value(rule, "--dports"));
    list.into_iter().flat_map(|list| list.split(',')).filter_map(port_range)
}

fn value<'a>(rule: &'a str, option: &str) -> Option<&'a str> {
    rule.split(' ').skip_while(|word| *word != option).nth(1)
}

pub(super) fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_closed_to_the_clients_that_no_rule_admits() {
        let rules = "-A DOCKER-USER -s 198.51.100.1/32 -j RETURN\n\
                     -A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -p tcp -m conntrack --ctorigdstport 8081 -j DROP";
        let is_closed =
            |port, client: &str| closing(rules, port, client.parse().unwrap()).is_some();

        assert!(is_closed(8081, "198.51.100.2"));
        assert!(!is_closed(8082, "198.51.100.2"));
        assert!(!is_closed(8081, "198.51.100.1"));
        assert!(!is_closed(8081, "192.0.2.7"));
    }

    #[test]
    fn a_redirect_has_its_new_port() {
        let listing = "-A PREROUTING -p tcp -m tcp --dport 80 -j REDIRECT --to-ports 8080\n\
                       -A PREROUTING -p tcp -m tcp --dport 81 -j DNAT --to-destination 192.0.2.1:8081\n\
                       -A PREROUTING -p tcp -m tcp --dport 82 -j DNAT --to-destination 192.0.2.1";
        let targets =
            Vec::from_iter(redirects(listing).into_iter().map(|it| (it.address, it.port)));
        assert_eq!(targets, [(None, 8080), (Some([192, 0, 2, 1].into()), 8081)]);
    }

    #[test]
    fn only_the_forwardings_for_another_interface_count() {
        let listing = "-A PREROUTING -i wan -p tcp -m multiport --dports 80,90:99 -j DNAT --to-destination 192.0.2.1\n\
                       -A PREROUTING -p tcp -m tcp --dport 81 -j DNAT --to-destination 192.0.2.1\n\
                       -A PREROUTING ! -i lo -p tcp -m tcp --dport 82 -j DNAT --to-destination 192.0.2.1\n\
                       -A PREROUTING -i weft0 -p tcp -m tcp --dport 83 -j DNAT --to-destination 192.0.2.1\n\
                       -A PREROUTING -i wan -p tcp -m tcp --dport 84 -j ACCEPT";
        assert_eq!(forwarded(listing, "weft0"), [80..=80, 90..=99]);
    }
}
