//! The operator's rules in `INPUT`, as a chain for forwarded connections. No I/O.
//!
//! A bridge serves some published ports through Docker's proxy, so these rules protect them. Weft
//! forwards their packets instead, and sends the first through a copy of the rules. It does the same for
//! podman's ports where only its own accept rules would let them pass, as beside ufw.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use plan::inputs::ports::ProxiedPort;
use plan::outputs::ruleset::word;

use super::condition::Condition;
use super::rule::{COMMENT_PREFIX, Rule};

/// The chain with the copy.
pub(super) const CHAIN: &str = "WEFT-INPUT";

/// The option by which the jumps to it differ from Weft's other rules.
pub(super) const BY_PORT: &str = "--ctorigdstport";

/// Maximum number of jumps. The last one covers all further ports of its protocol.
const RANGES_MAX: usize = 256;

/// Maximum number of rules that are read. The connections that none of them decides are dropped.
const RULES_MAX: usize = 20_000;

/// Maximum number of nested chains, as in the kernel.
const DEPTH_MAX: usize = 16;

/// The rules that decide on a new connection from another machine, in their order.
#[derive(Debug, Default)]
struct Decisions<'a> {
    rules: Vec<Decision<'a>>,
    read_count: usize,
}

#[derive(Debug)]
struct Decision<'a> {
    condition: Condition<'a>,
    accepts: bool,
}

/// The rules of each chain, without its name.
type Chains<'a> = BTreeMap<&'a str, Vec<&'a str>>;

impl<'a> Decisions<'a> {
    /// Follows a built-in `chain` in the output of `iptables -S`, and ends with its policy.
    fn of(chain: &str, listing: &'a str) -> Self {
        let mut chains = Chains::new();
        for line in listing.lines().filter_map(|line| line.strip_prefix("-A ")) {
            let (name, rule) = line.split_once(' ').unwrap_or_default();
            chains.entry(name).or_default().push(rule);
        }

        let mut all = Self::default();
        all.read(chain, Condition::default(), &chains, 0);

        let accepts = all.read_count <= RULES_MAX && !has_drop_policy(chain, listing);
        all.rules.push(Decision { condition: Condition::default(), accepts });
        all
    }

    /// `reached` matches the connections that get to the chain.
    fn read(&mut self, chain: &str, mut reached: Condition<'a>, chains: &Chains<'a>, depth: usize) {
        for rule in chains.get(chain).filter(|_| depth < DEPTH_MAX).into_iter().flatten() {
            self.read_count += 1;
            if self.read_count > RULES_MAX {
                return;
            }

            let Some((matches, target)) = rule.rsplit_once("-j ") else { continue };
            let Some(own) = Condition::parse(matches) else { continue };
            let Some(condition) = reached.and(&own) else { continue };

            match target.split(' ').next().unwrap_or_default() {
                "ACCEPT" => self.rules.push(Decision { condition, accepts: true }),
                "DROP" | "REJECT" => self.rules.push(Decision { condition, accepts: false }),
                "RETURN" if condition == reached => return,
                "RETURN" => {
                    let rest = own.negated().and_then(|others| reached.and(&others));
                    reached = rest.unwrap_or(reached);
                }
                next => self.read(next, condition, chains, depth + 1),
            }
        }
    }

    fn admits_all(&self, port: &ProxiedPort) -> bool {
        let mut rules = self.rules.iter().filter(|rule| rule.condition.covers(port));
        let first = rules.find(|rule| !rule.accepts || rule.condition.is_for_all_clients());
        first.is_some_and(|rule| rule.accepts)
    }

    /// Returns the ipsets whose members cannot reach one of the `ports`.
    fn banned(&self, ports: &[ProxiedPort]) -> BTreeSet<&'a str> {
        let drops = self.rules.iter().filter(|rule| !rule.accepts && rule.condition.set.is_some());
        let applied = drops.filter(|rule| ports.iter().any(|port| rule.condition.covers(port)));
        applied.filter_map(|rule| rule.condition.set).collect()
    }

    fn copy(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for rule in self.rules.iter().filter(|rule| rule.condition.set.is_none()) {
            let target = if rule.accepts { "RETURN" } else { "DROP" };
            let all = rule.condition.after_dnat().into_iter();
            lines.extend(all.map(|matches| format!("-A {CHAIN}{matches} -j {target}")));
        }
        lines
    }
}

fn has_drop_policy(chain: &str, listing: &str) -> bool {
    let policy = format!("-P {chain} DROP");
    listing.lines().any(|line| line == policy)
}

/// What protects the ports of one family.
#[derive(Debug, Default)]
pub(super) struct Protection {
    /// The rules in `FORWARD`.
    pub(super) jumps: Vec<Rule>,
    /// The input for `iptables-restore --noflush`, unless the chain is current.
    pub(super) script: Option<String>,
    /// An ipset of banned clients that applies only in `INPUT`.
    pub(super) missed_set: Option<String>,
}

impl Protection {
    /// Protects those `ports` that `INPUT` does not open to all clients. `listing` is the output of `iptables -S`.
    pub(super) fn new(ports: &[ProxiedPort], listing: &str, interface: &str) -> Self {
        let input = Decisions::of("INPUT", listing);
        let forwards = !has_drop_policy("FORWARD", listing);
        let is_open =
            |port: &ProxiedPort| (port.is_forwarded && forwards) || input.admits_all(port);
        let guarded = BTreeSet::from_iter(ports.iter().filter(|port| !is_open(port)).copied());
        let guarded = Vec::from_iter(guarded);
        if guarded.is_empty() {
            return Self::default();
        }

        let of_forward = Decisions::of("FORWARD", listing).banned(&guarded);
        let missed = input.banned(&guarded).into_iter().find(|set| !of_forward.contains(set));
        Self {
            jumps: jumps(&guarded, interface),
            script: script(&input.copy(), listing),
            missed_set: missed.map(str::to_owned),
        }
    }
}

fn jumps(ports: &[ProxiedPort], interface: &str) -> Vec<Rule> {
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
        let protocol = word(first.protocol);
        let ports = format!("{}:{}", first.number, last.number);
        Some(Rule {
            is_ipv4: first.is_ipv4,
            chain: "FORWARD",
            matches: format!(
                "! -i {interface} -o {interface} -p {protocol} -m conntrack --ctstate NEW {BY_PORT} {ports}"
            ),
            target: CHAIN,
        })
    };
    ports.chunk_by(continues).filter_map(rule).collect()
}

/// Versions of iptables print matches differently, so a last rule without a target has the digest of the others.
fn script(lines: &[String], listing: &str) -> Option<String> {
    let mut hasher = DefaultHasher::new();
    lines.hash(&mut hasher);
    let digest = format!("{COMMENT_PREFIX}{:016x}", hasher.finish());

    let prefix = format!("-A {CHAIN} ");
    let count = listing.lines().filter(|line| line.starts_with(&prefix)).count();
    if count == lines.len() + 1 && listing.contains(&digest) {
        return None;
    }

    let rules = lines.join("\n");
    Some(format!(
        "*filter\n:{CHAIN} - [0:0]\n{rules}\n{prefix}-m comment --comment {digest}\nCOMMIT\n"
    ))
}

/// Reads `input` as a table's listing. None of its text may add a command to the script.
pub fn fuzz(input: &[u8]) {
    let protocol = vswitch::service::Protocol::Tcp;
    let port = ProxiedPort { is_ipv4: true, protocol, number: 80, is_forwarded: false };
    let protection = Protection::new(&[port], &String::from_utf8_lossy(input), "weft0");

    assert!(protection.jumps.is_empty() || protection.jumps == jumps(&[port], "weft0"));
    for line in protection.script.unwrap_or_default().lines().skip(2) {
        assert!(line == "COMMIT" || line.starts_with(&format!("-A {CHAIN} ")), "{line}");
        assert!(!line.contains(['"', '\'', '\\', '#']), "{line}");
    }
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

    fn guarded(numbers: impl IntoIterator<Item = u16>, listing: &str) -> Vec<String> {
        let ports = Vec::from_iter(numbers.into_iter().map(tcp));
        let rules = Protection::new(&ports, listing, "weft0").jumps;
        rules.iter().map(|rule| rule.matches.rsplit(' ').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn ufw_admits_the_ports_that_it_allows_for_all_clients() {
        assert_eq!(guarded([22, 80, 81, 82, 443], UFW), ["81:82", "443:443"]);

        let udp = ProxiedPort { protocol: Protocol::Udp, ..tcp(22) };
        assert!(!Decisions::of("INPUT", UFW).admits_all(&udp));
    }

    #[test]
    fn a_rule_guards_a_port_unless_it_concerns_only_other_packets() {
        for (rule, guards) in [
            ("-j REJECT --reject-with icmp-host-prohibited", true),
            ("-i eth0 -p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN -j DROP", true),
            ("! -s 192.0.2.0/24 -p tcp -m tcp --dport 80 -j DROP", true),
            (
                "-p tcp -m multiport --dports 22,79:81 -m comment --comment \"not - j\" -j DROP",
                true,
            ),
            ("-p tcp -m tcp --dport 22 -j DROP", false),
            ("-p udp -j DROP", false),
            ("-s 192.0.2.9/32 -j DROP", true),
            ("-i lo -j DROP", false),
            ("-m conntrack --ctstate INVALID -j DROP", false),
            ("-j INPUT", false),
        ] {
            assert_eq!(!guarded([80], &format!("-A INPUT {rule}")).is_empty(), guards, "{rule}");
        }
    }

    #[test]
    fn the_rules_of_a_called_chain_keep_the_conditions_for_reaching_them() {
        let listing = "-A INPUT -p tcp -m multiport --dports 80,443 -j f2b\n\
                       -A f2b -i lan0 -j RETURN\n\
                       -A f2b -s 192.0.2.9/32 -p tcp -m tcp --dport 1:99 -j REJECT\n\
                       -A f2b -j RETURN\n\
                       -A f2b -j DROP";
        let ban = "-A WEFT-INPUT -p tcp ! -i lan0 -m conntrack --ctorigsrc 192.0.2.9/32 \
                   -m conntrack --ctorigdstport 80:80 -j DROP";
        assert_eq!(Decisions::of("INPUT", listing).copy(), [ban, "-A WEFT-INPUT -j RETURN"]);
    }

    #[test]
    fn only_a_changed_chain_is_loaded_again() {
        let script = |listing: &str| Protection::new(&[tcp(80)], listing, "weft0").script;
        let loaded = format!("-P INPUT DROP\n{}", script("-P INPUT DROP").unwrap());

        assert_eq!(script(&loaded), None);
        assert!(script(&loaded.replace("-A WEFT-INPUT -j DROP", "")).is_some());
        assert!(script(&format!("{loaded}-A INPUT -s 192.0.2.9/32 -j DROP")).is_some());
    }

    #[test]
    fn a_set_of_banned_clients_has_to_apply_in_forward_too() {
        let missed = |listing: &str| Protection::new(&[tcp(80)], listing, "weft0").missed_set;
        let listing = "-A INPUT -j bans\n-A bans -m set --match-set banned src -j DROP\n";

        assert_eq!(missed(listing).as_deref(), Some("banned"));
        assert_eq!(missed(&format!("{listing}-A FORWARD -j bans")), None);
    }

    #[test]
    fn beyond_the_limits_ports_are_guarded_and_clients_dropped() {
        let ranges = guarded((1..=1000).map(|count| count * 2), "-P INPUT DROP");
        assert_eq!(ranges.len(), RANGES_MAX);
        assert_eq!(ranges.last().unwrap(), "512:2000");

        assert_eq!(guarded([80], &"-A INPUT -p udp -j DROP\n".repeat(RULES_MAX + 1)), ["80:80"]);
    }
}
