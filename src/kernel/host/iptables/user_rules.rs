//! The operator's forwarding rules in iptables: `DOCKER-USER` with the chains that it calls, and `FORWARD`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use plan::inputs::host::Restriction;

use super::port_rules::{self, Redirect};
use super::rule::COMMENT_PREFIX;

const CHAIN: &str = "DOCKER-USER";

/// Maximum number of restrictions that are examined.
const RESTRICTIONS_MAX: usize = 256;

/// Those rules as `iptables -S` lists them, for all families.
#[derive(Debug, Clone, Default)]
pub struct UserRules {
    text: String,
    /// Those of them, and of the rules in `FORWARD` itself, that restrict a source.
    pub restrictions: Vec<Restriction>,
    /// The ports that the host forwards only for another interface than Weft's.
    pub forwarded_ports: Vec<RangeInclusive<u16>>,
    /// The NAT rules that lead to one port.
    pub redirects: Vec<Redirect>,
    /// Whether kube-proxy has rules too.
    pub has_kube_proxy: bool,
    /// Whether the rules in `INPUT` keep IPv6 clients from a published port.
    pub closes_ipv6_ports: bool,
    /// Whether Docker has rules for IPv6.
    pub has_docker_ipv6: bool,
    /// For each family that an nftables input chain filters, whether that is IPv4.
    pub with_input_chain: BTreeSet<bool>,
    /// An ipset of banned clients that applies to a published port only on a bridge.
    pub missed_set: Option<String>,
    /// A rule that restricts the traffic of an interface, by its name. Docker's own are left out.
    pub by_interface: BTreeMap<String, String>,
    /// For each family whose `DOCKER-USER` restricts traffic, whether that is IPv4.
    restricted_families: BTreeSet<bool>,
}

impl UserRules {
    /// Adds the rules of one family. `iptables` runs the program with the given arguments.
    pub(super) fn read(
        &mut self,
        is_ipv4: bool,
        iptables: impl Fn(&str) -> io::Result<Option<String>>,
    ) -> io::Result<()> {
        let listing = iptables("-S")?.unwrap_or_default();
        listing.lines().for_each(|rule| self.note_interfaces(rule));

        let mut chains = vec![CHAIN];
        let mut next = 0;
        while let Some(chain) = chains.get(next) {
            let prefix = format!("-A {chain} ");
            for rule in listing.lines().filter(|line| line.starts_with(&prefix)) {
                chains.extend(target(rule).filter(|target| !chains.contains(target)));
                self.note(rule);
                self.restricted_families.extend(is_restriction(rule).then_some(is_ipv4));
                self.text += rule;
                self.text.push('\n');
            }
            next += 1;
        }

        self.text.push('\n');
        Ok(())
    }

    /// Adds a rule to the restrictions, if it is one.
    pub(super) fn note(&mut self, rule: &str) {
        if self.restrictions.len() < RESTRICTIONS_MAX {
            self.restrictions.extend(restriction_of_source(rule));
        }
    }

    /// A rule that closes a bridge to all other interfaces does not count, because Weft's networks are closed too.
    fn note_interfaces(&mut self, rule: &str) {
        let words = Vec::from_iter(rule.split(' '));
        let is_of_docker = rule.starts_with("-A DOCKER") && words[1] != CHAIN;
        let drops = target(rule).is_some_and(|target| ["DROP", "REJECT"].contains(&target));
        if !drops || is_of_docker || rule.contains(COMMENT_PREFIX) {
            return;
        }

        for window in words.windows(3) {
            let &[before, option, name] = window else { continue };
            let is_named = before != "!" && ["-i", "-o"].contains(&option);
            let has_room = self.by_interface.len() < RESTRICTIONS_MAX;
            if is_named && has_room && !rule.contains(&format!("! -i {name} ")) {
                self.by_interface.insert(name.to_owned(), rule.to_owned());
            }
        }
    }

    /// Whether any rule can be [`Self::closing`].
    pub fn names_published_ports(&self) -> bool {
        self.text.contains("--ctorigdstport")
    }

    /// Returns a rule that keeps a `client` from a published `port`.
    pub fn closing(&self, port: u16, client: IpAddr) -> Option<&str> {
        port_rules::closing(&self.text, port, client)
    }

    /// Whether `DOCKER-USER` restricts IPv4 clients and no IPv6 ones.
    pub fn restricts_only_ipv4(&self) -> bool {
        self.restricted_families.iter().eq([&true])
    }

    /// Describes why a rule may fail to restrict the ports that are published through Weft's `interface`.
    pub fn fault(&self, interface: &str) -> Option<String> {
        if let Some(rule) = self.unreachable() {
            return Some(format!(
                "`{rule}` follows a rule that returns for all packets, as `ufw-docker install --docker-subnets` \
                 adds for a network with the subnet 0.0.0.0/0. Remove that rule"
            ));
        }

        // A rule that names the interface shows that the operator has taken care of its ports.
        if self.rules_for(interface).next().is_some() {
            return None;
        }

        let rule = self.restriction(|rule| has_any(rule, &[" -o docker", " -o br-"]))?;
        Some(format!(
            "`{rule}` applies only behind a bridge. Add a rule with `-o {interface}` to {CHAIN}, \
             or `-o {interface} -j RETURN` to leave such ports open"
        ))
    }

    /// Returns a rule for `interface` that names a `published` port, although it sees only the `target` port.
    pub fn missing(&self, interface: &str, published: u16, target: u16) -> Option<&str> {
        let names = |rule, port| port_rules::destination_ports(rule).any(|it| it.contains(&port));
        let mut restrictions = self.rules_for(interface).filter(|rule| is_restriction(rule));
        restrictions.find(|rule| names(rule, published) && !names(rule, target))
    }

    fn restriction(&self, matches: impl Fn(&str) -> bool) -> Option<&str> {
        self.text.lines().find(|rule| matches(rule) && is_restriction(rule))
    }

    /// An empty line ends each family.
    fn unreachable(&self) -> Option<&str> {
        let [own, end] = [format!("-A {CHAIN} "), format!("-A {CHAIN} -j RETURN")];
        self.text.split("\n\n").find_map(|family| {
            let mut later = family.lines().skip_while(|rule| *rule != end);
            later.find(|rule| rule.starts_with(&own) && is_restriction(rule))
        })
    }

    fn rules_for(&self, interface: &str) -> impl Iterator<Item = &str> {
        let condition = format!(" -o {interface} ");
        self.text.lines().filter(move |rule| rule.contains(&condition))
    }
}

/// A rule that names an output interface, or only some packets of a connection, is meant for other traffic.
fn restriction_of_source(rule: &str) -> Option<Restriction> {
    let value =
        |option: &str| rule.split(' ').skip_while(|word| *word != option).nth(1)?.parse().ok();
    let is_general = !has_any(rule, &[" -o ", " ! -s ", "INVALID"]);
    if !is_general || !["DROP", "REJECT"].contains(&target(rule)?) {
        return None;
    }

    let destination = value("-d").filter(|_| !rule.contains(" ! -d "));
    Some(Restriction { rule: rule.to_owned(), source: value("-s")?, destination })
}

fn target(rule: &str) -> Option<&str> {
    rule.split(' ').skip_while(|word| !["-j", "-g"].contains(word)).nth(1)
}

fn is_restriction(rule: &str) -> bool {
    target(rule).is_some_and(|target| !["RETURN", "ACCEPT", "LOG"].contains(&target))
}

fn has_any(rule: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| rule.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(listing: &str) -> String {
        let mut rules = UserRules::default();
        // Both families have the same rules.
        for is_ipv4 in [true, false] {
            rules.read(is_ipv4, |_| Ok(Some(listing.to_owned()))).unwrap();
        }
        rules.fault("weft0").unwrap_or_default()
    }

    #[test]
    fn rules_about_a_bridge_count_until_one_names_the_interface() {
        let by_bridge = "-A DOCKER-USER -i eth0 -o docker0 -j DROP";
        assert!(fault(by_bridge).contains(by_bridge));
        assert_eq!(fault(&format!("{by_bridge}\n-A DOCKER-USER -o weft0 -j RETURN")), "");
        assert_eq!(fault("-A DOCKER-USER -d 10.0.0.0/8 -j ufw-docker-logging-deny"), "");
        assert_eq!(fault("-A DOCKER-USER -o docker0 -j RETURN"), "");
    }

    #[test]
    fn the_operators_rules_that_drop_name_interfaces() {
        let listing = "-A DOCKER-USER -d 192.168.0.0/16 -i br-guest -j DROP\n\
                       -A ufw-user-forward -o br-shop -j REJECT\n\
                       -A DOCKER-USER -i br-open -j ACCEPT\n\
                       -A DOCKER-USER ! -i br-other -j DROP\n\
                       -A MAILCOW ! -i br-mail -o br-mail -p tcp -j DROP\n\
                       -A DOCKER-ISOLATION-STAGE-2 -o br-old -j DROP";
        let mut rules = UserRules::default();
        rules.read(true, |_| Ok(Some(listing.to_owned()))).unwrap();
        assert_eq!(Vec::from_iter(rules.by_interface.keys()), ["br-guest", "br-shop"]);
    }

    #[test]
    fn only_the_chains_that_docker_user_calls_count() {
        let by_bridge = "-A own -o docker0 -j DROP";
        assert_eq!(fault(by_bridge), "");
        assert!(
            fault(&format!("{by_bridge}\n-A own -j own\n-A DOCKER-USER -j own"))
                .contains(by_bridge)
        );
    }

    #[test]
    fn a_rule_behind_a_return_is_reported() {
        let deny = "-A DOCKER-USER -p tcp -m tcp --dport 80 -j DROP";
        assert_eq!(fault(&format!("{deny}\n-A DOCKER-USER -j RETURN")), "");
        assert!(fault(&format!("-A DOCKER-USER -j RETURN\n{deny}")).contains("0.0.0.0/0"));
    }

    #[test]
    fn a_restriction_has_a_source_and_no_output_interface() {
        let destination = |matches: &str| {
            let restriction = restriction_of_source(&format!("-A FORWARD {matches}"))?;
            Some(restriction.destination.map(|range| range.to_string()).unwrap_or_default())
        };

        assert_eq!(destination("-s 10.244.1.2/32 -j DROP").unwrap(), "");
        assert_eq!(destination("-s 10.244.0.0/16 -d 10.0.0.0/8 -j REJECT").unwrap(), "10.0.0.0/8");
        assert_eq!(destination("-s 10.244.0.0/16 ! -d 10.0.0.0/8 -j DROP").unwrap(), "");
        for other in [
            "-d 10.244.1.2/32 -j DROP",
            "-s 10.244.1.2/32 ! -o weft0 -j DROP",
            "! -s 10.244.1.2/32 -j DROP",
            "-s 10.244.1.2/32 -j ACCEPT",
        ] {
            assert_eq!(destination(other), None, "{other}");
        }
    }

    #[test]
    fn a_rule_for_the_interface_misses_a_published_port_with_another_target() {
        let text = "-A DOCKER-USER -i eth0 -p tcp -m tcp --dport 79 -j DROP\n\
                    -A DOCKER-USER -o weft0 -p udp -m multiport --dports 53,90:99 -j DROP";
        let rules = UserRules { text: text.to_owned(), ..UserRules::default() };

        assert!(rules.missing("weft0", 91, 80).is_some());
        assert_eq!(rules.missing("weft0", 91, 53), None);
        assert_eq!(rules.missing("weft0", 79, 80), None);
    }
}
