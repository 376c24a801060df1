//! The matches of an operator's rule that apply to the first packet of a connection. No I/O.

use std::ops::RangeInclusive;

use ipnetwork::IpNetwork;
use plan::inputs::ports::ProxiedPort;
use plan::outputs::ruleset::word;
use vswitch::service::Protocol;

use super::port_rules::port_range;

/// A rule's matches. The default matches all connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Condition<'a> {
    protocol: Option<Protocol>,
    ports: Option<Vec<RangeInclusive<u16>>>,
    clients: Vec<Client<'a>>,
    /// An ipset of clients. A copy of the match would keep its owner from destroying the set.
    pub(super) set: Option<&'a str>,
}

/// A match that distinguishes the clients of one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Client<'a> {
    is_negated: bool,
    property: Property<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Property<'a> {
    Source(IpNetwork),
    Destination(IpNetwork),
    Interface(&'a str),
}

impl<'a> Condition<'a> {
    /// Returns `None` if the matches concern only other packets, such as invalid or too frequent ones.
    pub(super) fn parse(matches: &'a str) -> Option<Self> {
        let mut all = Self::default();
        let mut words = matches.split_whitespace();

        while let Some(word) = words.next() {
            let is_negated = word == "!";
            let option = if is_negated { words.next()? } else { word };
            let value = words.next()?;
            let mut add = |property| all.clients.push(Client { is_negated, property });

            match option {
                "-s" => add(Property::Source(value.parse().ok()?)),
                "-d" => add(Property::Destination(value.parse().ok()?)),
                "-i" if value == "lo" => is_negated.then_some(())?,
                "-i" => add(Property::Interface(name(value)?)),
                _ if is_negated => return None,
                "-p" => all.protocol = Some(protocol(value)?),
                "--dport" | "--dports" => all.ports = Some(port_ranges(value)?),
                "--match-set" if words.next()? == "src" => all.set = Some(name(value)?),
                "--ctstate" | "--state" if value.contains("NEW") => {}
                "--dst-type" if value == "LOCAL" => {}
                "--tcp-flags" if words.next()? == "SYN" => {}
                "--comment" => skip_comment(value, &mut words)?,
                "-m" => {}
                _ => return None,
            }
        }
        Some(all)
    }

    /// Returns what both match, unless that is nothing or one rule cannot express it.
    pub(super) fn and(&self, other: &Self) -> Option<Self> {
        let protocol = match (self.protocol, other.protocol) {
            (Some(own), Some(theirs)) if own != theirs => return None,
            (own, theirs) => own.or(theirs),
        };
        let ports = match (&self.ports, &other.ports) {
            (Some(own), Some(theirs)) => Some(overlaps(own, theirs)),
            (own, theirs) => own.clone().or_else(|| theirs.clone()),
        };

        let mut clients = self.clients.clone();
        clients.extend(other.clients.iter().filter(|client| !self.clients.contains(client)));
        let interfaces = clients.iter().filter(|it| matches!(it.property, Property::Interface(_)));

        let set = self.set.or(other.set);
        (interfaces.count() < 2).then_some(Self { protocol, ports, clients, set })
    }

    /// Returns the opposite of a condition that has only one match, for the client.
    pub(super) fn negated(&self) -> Option<Self> {
        let Self { protocol: None, ports: None, clients, set: None } = self else { return None };
        let [client] = clients[..] else { return None };

        let opposite = Client { is_negated: !client.is_negated, ..client };
        Some(Self { clients: vec![opposite], ..Self::default() })
    }

    pub(super) fn covers(&self, port: &ProxiedPort) -> bool {
        let has_port =
            |all: &Vec<RangeInclusive<u16>>| all.iter().any(|ports| ports.contains(&port.number));
        self.protocol.is_none_or(|own| own == port.protocol)
            && self.ports.as_ref().is_none_or(has_port)
    }

    pub(super) fn is_for_all_clients(&self) -> bool {
        self.clients.is_empty() && self.set.is_none()
    }

    /// Returns the matches for the same connections after DNAT, one list for each range of ports.
    pub(super) fn after_dnat(&self) -> Vec<String> {
        let mut matches = String::new();
        matches.extend(self.protocol.map(|protocol| format!(" -p {}", word(protocol))));

        for Client { is_negated, property } in &self.clients {
            let not = if *is_negated { " !" } else { "" };
            matches += &match property {
                Property::Source(range) => format!(" -m conntrack{not} --ctorigsrc {range}"),
                Property::Destination(range) => format!(" -m conntrack{not} --ctorigdst {range}"),
                Property::Interface(name) => format!("{not} -i {name}"),
            };
        }

        let Some(ports) = &self.ports else { return vec![matches] };
        let with = |ports: &RangeInclusive<u16>| {
            format!("{matches} -m conntrack --ctorigdstport {}:{}", ports.start(), ports.end())
        };
        ports.iter().map(with).collect()
    }
}

/// Accepts only a name that stays one word in a rule.
fn name(text: &str) -> Option<&str> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-.+:@".contains(letter);
    text.chars().all(is_plain).then_some(text)
}

fn protocol(name: &str) -> Option<Protocol> {
    let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
    all.into_iter().find(|protocol| word(*protocol) == name)
}

/// Skips the words after the `first`, if the comment has several.
fn skip_comment<'a>(first: &'a str, words: &mut impl Iterator<Item = &'a str>) -> Option<()> {
    let Some(rest) = first.strip_prefix('"') else { return Some(()) };
    let is_last = |word: &&str| word.ends_with('"') && !word.ends_with("\\\"");
    [rest].into_iter().chain(words).find(is_last).map(drop)
}

/// The most that the match `multiport` takes.
const RANGES_MAX: usize = 15;

fn port_ranges(list: &str) -> Option<Vec<RangeInclusive<u16>>> {
    list.split(',').take(RANGES_MAX).map(port_range).collect()
}

fn overlaps(
    own: &[RangeInclusive<u16>],
    theirs: &[RangeInclusive<u16>],
) -> Vec<RangeInclusive<u16>> {
    let mut all = Vec::new();
    for one in own {
        let common =
            theirs.iter().map(|it| *one.start().max(it.start())..=*one.end().min(it.end()));
        all.extend(common.filter(|ports| !ports.is_empty()));
    }

    all.sort_by_key(|ports| (*ports.start(), *ports.end()));
    all.dedup();
    all.truncate(2 * RANGES_MAX);
    all
}
