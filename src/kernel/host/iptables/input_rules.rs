//! What the operator's rules in `INPUT` say about a port, for any client. No I/O.
//!
//! A bridge serves some published ports through Docker's proxy, so these rules protect them. Weft
//! forwards their packets instead, and has to close such a port in `FORWARD`. It does the same for podman's
//! ports where only its own accept rules would let them pass, as beside ufw.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use plan::inputs::ports::ProxiedPort;

use super::rule::Rule;
use crate::host::steering;

/// Maximum number of ranges that are closed. The last one covers all further ports of its protocol.
const RANGES_MAX: usize = 256;

/// Maximum number of chains that are read.
const CHAINS_MAX: usize = 64;

/// The rules that decide on a new connection from any other machine, in their order.
#[derive(Debug, Default)]
struct InputRules<'a> {
    rules: Vec<General<'a>>,
    chains: BTreeSet<&'a str>,
    drops_by_default: bool,
}

#[derive(Debug)]
struct General<'a> {
    protocol: Option<&'a str>,
    ports: Option<Vec<RangeInclusive<u16>>>,
    accepts: bool,
}

impl<'a> InputRules<'a> {
    fn parse(listing: &'a str) -> Self {
        let drops_by_default = listing.lines().any(|line| line == "-P INPUT DROP");
        let mut all = Self { drops_by_default, ..Self::default() };
        all.read("INPUT", listing);
        all
    }

    fn read(&mut self, chain: &'a str, listing: &'a str) {
        if self.chains.len() >= CHAINS_MAX || !self.chains.insert(chain) {
            return;
        }

        let prefix = format!("-A {chain} ");
        let mut may_have_returned = false;
        for rule in listing.lines().filter_map(|line| line.strip_prefix(&prefix)) {
            let (conditions, target) = rule.rsplit_once("-j ").unwrap_or((rule, ""));
            let target = target.split(' ').next().unwrap_or_default();
            match target {
                "RETURN" if conditions.is_empty() => return,
                // As in the chain with which ufw drops the packets for other hosts.
                "RETURN" => may_have_returned |= conditions.contains("--dst-type LOCAL"),
                _ if may_have_returned => {}
                "ACCEPT" => self.rules.extend(General::parse(conditions, true)),
                "DROP" | "REJECT" => self.rules.extend(General::parse(conditions, false)),
                _ if conditions.is_empty() => self.read(target, listing),
                _ => {}
            }
        }
    }

    fn admits(&self, port: &ProxiedPort) -> bool {
        let applies = |rule: &&General<'_>| {
            let has_port = |all: &Vec<RangeInclusive<u16>>| {
                all.iter().any(|ports| ports.contains(&port.number))
            };
            rule.protocol.is_none_or(|name| name == steering::word(port.protocol))
                && rule.ports.as_ref().is_none_or(has_port)
        };
        self.rules.iter().find(applies).map_or(!self.drops_by_default, |rule| rule.accepts)
    }
}

impl<'a> General<'a> {
    /// Returns `None` for a rule that concerns only some clients or packets. One that drops also counts
    /// if it spares some clients, or names an interface.
    fn parse(conditions: &'a str, accepts: bool) -> Option<Self> {
        let mut rule = Self { protocol: None, ports: None, accepts };
        let mut words = conditions.split_whitespace();

        while let Some(option) = words.next() {
            let value = words.next()?;
            match option {
                "-p" => rule.protocol = Some(value),
                "--dport" | "--dports" => rule.ports = Some(port_ranges(value)?),
                "--ctstate" | "--state" if value.contains("NEW") => {}
                "--tcp-flags" if words.next()? == "SYN" => {}
                "--comment" => skip_comment(value, &mut words)?,
                "-m" => {}
                "-i" if !accepts && value != "lo" => {}
                "!" if !accepts && ["-s", "-i"].contains(&value) => drop(words.next()?),
                _ => return None,
            }
        }
        Some(rule)
    }
}

/// Skips the words after the `first`, if the comment has several.
fn skip_comment<'a>(first: &'a str, words: &mut impl Iterator<Item = &'a str>) -> Option<()> {
    let Some(rest) = first.strip_prefix('"') else { return Some(()) };
    let is_last = |word: &&str| word.ends_with('"') && !word.ends_with("\\\"");
    [rest].into_iter().chain(words).find(is_last).map(drop)
}

fn port_ranges(list: &str) -> Option<Vec<RangeInclusive<u16>>> {
    let range = |text: &str| {
        let (first, last) = text.split_once(':').unwrap_or((text, text));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    list.split(',').map(range).collect()
}

/// Returns the rules that close those `ports` of one family that `INPUT` does not admit. `listing` is the
/// output of `iptables -S`.
pub(super) fn closing(ports: &[ProxiedPort], listing: &str, interface: &str) -> Vec<Rule> {
    let input = InputRules::parse(listing);
    let forwards = !listing.lines().any(|line| line == "-P FORWARD DROP");
    let is_open = |port: &ProxiedPort| (port.is_forwarded && forwards) || input.admits(port);
    let closed = BTreeSet::from_iter(ports.iter().filter(|port| !is_open(port)).copied());
    let closed = Vec::from_iter(closed);

    let mut count = 1;
    let continues = |one: &ProxiedPort, next: &ProxiedPort| {
        let is_adjacent = one.number.checked_add(1) == Some(next.number);
        let is_same = one.protocol == next.protocol && (is_adjacent || count >= RANGES_MAX);
        count += usize::from(!is_same);
        is_same
    };

    let rule = |run: &[ProxiedPort]| {
        let first = run.first()?;
        let last = run.last()?;
        let protocol = steering::word(first.protocol);
        let ports = format!("{}:{}", first.number, last.number);
        Some(Rule {
            is_ipv4: first.is_ipv4,
            chain: "FORWARD",
            matches: format!(
                "! -i {interface} -o {interface} -p {protocol} -m conntrack --ctstate NEW {BY_PORT} {ports}"
            ),
            target: "DROP",
        })
    };
    closed.chunk_by(continues).filter_map(rule).collect()
}

/// The option by which those rules differ from Weft's others.
pub(super) const BY_PORT: &str = "--ctorigdstport";

/// Reads `input` as a table's listing. None of its text may become part of a rule.
pub fn fuzz(input: &[u8]) {
    let protocol = vswitch::service::Protocol::Tcp;
    let port = ProxiedPort { is_ipv4: true, protocol, number: 80, is_forwarded: false };

    let rules = closing(&[port], &String::from_utf8_lossy(input), "weft0");
    assert!(rules.is_empty() || rules == closing(&[port], "-P INPUT DROP", "weft0"));
}

#[cfg(test)]
mod tests {
    use vswitch::service::Protocol;

    use super::*;

    /// From ufw 0.36, after `ufw allow 22/tcp`, `ufw allow 80` and
    /// `ufw allow from 192.0.2.0/24 to any port 81`.
    const UFW: &str = include_str!("../../../../tests/fuzz/corpus/input_rules/ufw");

    fn tcp(number: u16) -> ProxiedPort {
        ProxiedPort { is_ipv4: true, protocol: Protocol::Tcp, number, is_forwarded: false }
    }

    fn closed(numbers: impl IntoIterator<Item = u16>, listing: &str) -> Vec<String> {
        let ports = Vec::from_iter(numbers.into_iter().map(tcp));
        let rules = closing(&ports, listing, "weft0");
        rules.iter().map(|rule| rule.matches.rsplit(' ').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn ufw_admits_the_ports_that_it_allows_for_all_clients() {
        assert_eq!(closed([22, 80, 81, 82, 443], UFW), ["81:82", "443:443"]);

        let udp = ProxiedPort { protocol: Protocol::Udp, ..tcp(22) };
        assert!(!InputRules::parse(UFW).admits(&udp));
    }

    #[test]
    fn a_rule_closes_a_port_unless_it_concerns_only_some_clients_or_packets() {
        for (rule, closes) in [
            ("-j REJECT --reject-with icmp-host-prohibited", true),
            ("-i eth0 -p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN -j DROP", true),
            ("! -s 192.0.2.0/24 -p tcp -m tcp --dport 80 -j DROP", true),
            (
                "-p tcp -m multiport --dports 22,79:81 -m comment --comment \"not - j\" -j DROP",
                true,
            ),
            ("-p tcp -m tcp --dport 22 -j DROP", false),
            ("-p udp -j DROP", false),
            ("-s 192.0.2.9/32 -j DROP", false),
            ("-m conntrack --ctstate INVALID -j DROP", false),
            ("-j INPUT", false),
        ] {
            assert_eq!(!closed([80], &format!("-A INPUT {rule}")).is_empty(), closes, "{rule}");
        }
    }

    #[test]
    fn the_last_range_covers_the_ports_beyond_the_limit() {
        let ranges = closed((1..=1000).map(|count| count * 2), "-P INPUT DROP");
        assert_eq!(ranges.len(), RANGES_MAX);
        assert_eq!(ranges.last().unwrap(), "512:2000");
    }
}
