//! The nftables table of a network.
//!
//! The table masquerades pod traffic that leaves the cluster and steers Service traffic to the
//! switch ([`super::steering`]). Tunnel and DNS packets bypass conntrack, because no rule depends
//! on their connection state.
//!
//! Untracked packets are never masqueraded. A forwarded packet for another node's tunnel port thus
//! cannot acquire this node's source address, which the peer trusts. Otherwise, pods of another
//! network could inject traffic into this one. With required encryption the tunnel is tracked,
//! because its peers trust only keys.
//!
//! Each base chain and each rule in it costs every packet time. Features therefore share base chains,
//! and put their rules behind one jump that most packets miss. A script appends rules to a chain by
//! declaring it again.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;

use cni::link::Pair;
use conf::NodeConfig;
use ipnetwork::IpNetwork;

use super::command;
pub(super) use super::names::FIRST_OUT;
pub use super::names::TABLE;
use super::steering::SteeringRules;

/// How long `nft` may be idle, which is well below the 30 s after which the watchdog ends the daemon.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The oldest `nft` that is known to accept all rules.
pub(super) const VERSION_MIN: &str = "1.0.6";

/// Returns the table name of a network. Each network has its own table.
pub fn table_of(config: &NodeConfig) -> String {
    match config.secondary {
        true => format!("{TABLE}-{}", config.network),
        false => TABLE.to_owned(),
    }
}

/// An error from running `nft`.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `nft` is not installed.
    #[error(
        "the program `nft` was not found: pods can reach pods and nodes but not external hosts, and \
         node ports, host ports and external IPs are reachable only from pods. Install the nftables \
         package, or set `masquerade = false` under [host] to run without these features"
    )]
    Missing,
    /// `nft` did not run.
    #[error("running `nft` failed: {cause}")]
    Run {
        /// The underlying I/O error.
        cause: std::io::Error,
    },
    /// `nft` exited with an error.
    #[error("`nft` refused table `inet {table}`: {why}")]
    Refused {
        /// The table's name.
        table: String,
        /// The error output of `nft`.
        why: String,
    },
}

/// The inputs for generating the table.
#[derive(Debug, Clone, Copy)]
pub struct Ruleset<'a> {
    /// Name of the table.
    pub table: &'a str,
    /// The network's UDP ports that bypass conntrack.
    pub untracked: &'a [u16],
    /// Rules for the host interface. `None` for a secondary network, which has no such interface.
    pub host: Option<HostRules<'a>>,
}

/// The inputs for the host interface's rules.
#[derive(Debug, Clone, Copy)]
pub struct HostRules<'a> {
    /// The interface.
    pub interface: &'a str,
    /// The node's subnets whose external traffic is masqueraded. Empty disables masquerading.
    pub masqueraded: &'a [IpNetwork],
    /// The cluster ranges.
    pub ranges: &'a [IpNetwork],
    /// The addresses of the DNS server.
    pub dns: &'a [IpAddr],
    /// The node's addresses on its own interface.
    pub gateways: &'a [IpAddr],
    /// The steering rules for Services.
    pub ways: &'a SteeringRules,
}

/// Replaces the table in one transaction.
///
/// # Errors
/// Fails if `nft` is missing or rejects the ruleset.
pub fn apply(ruleset: &Ruleset<'_>) -> Result<(), Error> {
    run(ruleset.table, &(removal(ruleset.table) + &ruleset.text()))
}

/// Applies an update script from [`SteeringRules`] in one transaction.
///
/// # Errors
/// Fails if `nft` is missing or rejects the script. The table is then unchanged.
pub fn change(script: &str) -> Result<(), Error> {
    run(TABLE, script)
}

/// Whether the primary network's table exists, possibly from a previous run.
pub fn stands() -> bool {
    run(TABLE, &format!("list table inet {TABLE}\n")).is_ok()
}

/// Runs a query script from [`SteeringRules`] against the table.
///
/// # Errors
/// Fails if an element is absent, or if `nft` is missing or fails.
pub fn look(script: &str) -> Result<(), Error> {
    run(TABLE, script)
}

/// Removes the table, if it exists.
///
/// # Errors
/// Fails if `nft` is missing or fails.
pub fn remove(table: &str) -> Result<(), Error> {
    run(table, &removal(table))
}

/// Returns the commands that delete a table. Declaring it first makes them valid when there is none.
pub(super) fn removal(table: &str) -> String {
    format!("table inet {table}\ndelete table inet {table}\n")
}

impl Ruleset<'_> {
    /// The ruleset as text.
    pub(super) fn text(&self) -> String {
        let Self { table, untracked, host } = self;
        let mut text = format!("table inet {table} {{\n");
        if let Some(host) = host {
            text.push_str(&host.masquerade(untracked));
        }
        text.push_str(&self.raw_chains());
        if let Some(host) = host {
            text.push_str(&host.ways.ruleset(host.interface, host.gateways, untracked));
        }
        text.push_str("}\n");
        text
    }

    /// Renders the chains that run before conntrack. They also precede firewalls.
    fn raw_chains(&self) -> String {
        let tunnel = |verdict: &str| {
            let rule = |port| format!("\t\tudp dport {port} notrack {verdict}\n");
            String::from_iter(self.untracked.iter().map(rule))
        };
        let mut incoming = tunnel("return");
        let mut outgoing = tunnel("accept");
        let mut responses = String::new();
        let port = conf::DNS_PORT;
        for address in self.host.iter().flat_map(|host| host.dns) {
            let (ip, icmp) = if address.is_ipv4() { ("ip", "icmp") } else { ("ip6", "icmpv6") };
            // Every node has this address and lists it in its multihomed SCTP associations. A peer's
            // packet to it would reach the wrong node, which would abort the association.
            let _ = write!(
                incoming,
                "\t\t{ip} daddr {address} udp dport {port} notrack\n\
                 \t\t{ip} daddr {address} meta l4proto sctp counter drop\n"
            );
            // NAT of the host's own query would not be undone for the untracked response.
            // Nothing listens during a daemon restart. Resolvers retry on a timeout but give up on a
            // refusal. Only the reset that answers a SYN has the sequence number 0 (RFC 9293 §3.5.2).
            let _ = write!(
                outgoing,
                "\t\t{ip} daddr {address} udp dport {port} oifname \"lo\" notrack\n\
                 \t\t{ip} saddr {address} jump dns_responses\n"
            );
            let _ = write!(
                responses,
                "\t\t{ip} saddr {address} udp sport {port} notrack\n\
                 \t\t{ip} saddr {address} {icmp} type destination-unreachable {icmp} code port-unreachable counter drop\n\
                 \t\t{ip} saddr {address} tcp sport {port} tcp flags rst tcp sequence 0 counter drop\n"
            );
        }
        // A pod's broadcasts also reach the host end of its veth pair, and `rp_filter` accepts those
        // from 0.0.0.0.
        let veths = Pair::VETH_PREFIX;
        format!(
            "\tchain untracked_ports {{\n{incoming}\t}}\n\
             \tchain untracked_in {{\n\
             \t\ttype filter hook prerouting priority raw - 50; policy accept;\n\
             \t\tiifname \"{veths}*\" counter drop\n\
             \t\tmeta l4proto != tcp jump untracked_ports\n\
             \t}}\n\
             \tchain dns_responses {{\n{responses}\t}}\n\
             \tchain {FIRST_OUT} {{\n\
             \t\ttype filter hook output priority raw - 10; policy accept;\n{outgoing}\t}}\n"
        )
    }
}

impl HostRules<'_> {
    /// The host's own SNAT rules come first, whenever they were loaded.
    fn masquerade(&self, untracked: &[u16]) -> String {
        if self.masqueraded.is_empty() {
            return String::new();
        }
        let mut text = format!(
            "\tchain postrouting {{\n\
             \t\ttype nat hook postrouting priority srcnat + 10; policy accept;\n\
             \t\toifname \"{}\" return\n",
            self.interface
        );
        for range in self.ranges {
            let _ = writeln!(text, "\t\t{} daddr {range} return", family(range));
        }
        for lease in self.masqueraded {
            let matches = format!("\t\t{} saddr {lease}", family(lease));
            text += &source_nat(&matches, "masquerade", untracked);
        }
        text + "\t}\n"
    }
}

/// Returns the rules that apply the statement `nat` to `matches`. Replies to an `untracked` port would
/// not be translated back, so a flow from such a port gets another.
pub(super) fn source_nat(matches: &str, nat: &str, untracked: &[u16]) -> String {
    let moved = untracked.iter().map(|port| format!("{matches} udp sport {port} {nat} random\n"));
    String::from_iter(moved) + &format!("{matches} {nat}\n")
}

pub(super) fn family(prefix: &IpNetwork) -> &'static str {
    match prefix {
        IpNetwork::V4(_) => "ip",
        IpNetwork::V6(_) => "ip6",
    }
}

/// Joins the elements of a set.
pub(super) fn list(items: impl IntoIterator<Item: ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

pub(super) fn run(table: &str, script: &str) -> Result<(), Error> {
    execute(table, &["-f", "-"], script).map(drop)
}

/// Asks the kernel whether it would accept a script.
pub(super) fn check(script: &str) -> Result<(), Error> {
    execute(TABLE, &["--check", "-f", "-"], script).map(drop)
}

/// Returns the output of `nft --json list chains`.
pub(super) fn list_chains() -> Result<Vec<u8>, Error> {
    execute(TABLE, &["--json", "list", "chains"], "")
}

/// Returns a table's rules with their handles, and without the values of counters.
pub(super) fn list_table(family: &str, table: &str) -> Result<String, Error> {
    let output = execute(table, &["--handle", "--stateless", "list", "table", family, table], "")?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// Returns the version of `nft` if that is older than [`VERSION_MIN`].
pub(super) fn outdated_version() -> Result<Option<String>, Error> {
    let output = execute(TABLE, &["--version"], "")?;
    let output = String::from_utf8_lossy(&output);
    let version = output.split(' ').find_map(|word| word.strip_prefix('v'));

    let numbers = |text: &str| Vec::from_iter(text.split('.').map(|part| part.parse::<u32>().ok()));
    Ok(version.filter(|version| numbers(version) < numbers(VERSION_MIN)).map(str::to_owned))
}

fn execute(table: &str, arguments: &[&str], input: &str) -> Result<Vec<u8>, Error> {
    match command::run(Command::new("nft").args(arguments), input.to_owned(), TIMEOUT) {
        Ok(output) if output.status.success() => Ok(output.stdout),
        Ok(output) => {
            Err(Error::Refused { table: table.to_owned(), why: command::stderr_line(&output) })
        }
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => Err(Error::Missing),
        Err(cause) => Err(Error::Run { cause }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masquerades_egress_and_untracks_tunnel_and_dns() {
        let leases = ["10.244.1.0/24".parse().unwrap(), "fd00:10:244:1::/64".parse().unwrap()];
        let ranges = ["10.244.0.0/16".parse().unwrap(), "fd00:10:244::/56".parse().unwrap()];
        let dns = ["10.96.0.10".parse().unwrap(), "fd00:10:96::a".parse().unwrap()];
        let gateways = ["10.244.1.1".parse().unwrap(), "fd00:10:244:1::1".parse().unwrap()];
        let ways = SteeringRules::default();
        let host = HostRules {
            interface: "weft0",
            masqueraded: &leases,
            ranges: &ranges,
            dns: &dns,
            gateways: &gateways,
            ways: &ways,
        };
        let ruleset = Ruleset { table: TABLE, untracked: &[4789], host: Some(host) };
        let text = ruleset.text();
        let (text, services) = text.split_at(text.find("\tset nodes4").unwrap());
        assert!(services.ends_with("\t}\n}\n"), "{services}");
        assert_eq!(
            text,
            "table inet weft {\n\
             \tchain postrouting {\n\
             \t\ttype nat hook postrouting priority srcnat + 10; policy accept;\n\
             \t\toifname \"weft0\" return\n\
             \t\tip daddr 10.244.0.0/16 return\n\
             \t\tip6 daddr fd00:10:244::/56 return\n\
             \t\tip saddr 10.244.1.0/24 udp sport 4789 masquerade random\n\
             \t\tip saddr 10.244.1.0/24 masquerade\n\
             \t\tip6 saddr fd00:10:244:1::/64 udp sport 4789 masquerade random\n\
             \t\tip6 saddr fd00:10:244:1::/64 masquerade\n\
             \t}\n\
             \tchain untracked_ports {\n\
             \t\tudp dport 4789 notrack return\n\
             \t\tip daddr 10.96.0.10 udp dport 53 notrack\n\
             \t\tip daddr 10.96.0.10 meta l4proto sctp counter drop\n\
             \t\tip6 daddr fd00:10:96::a udp dport 53 notrack\n\
             \t\tip6 daddr fd00:10:96::a meta l4proto sctp counter drop\n\
             \t}\n\
             \tchain untracked_in {\n\
             \t\ttype filter hook prerouting priority raw - 50; policy accept;\n\
             \t\tiifname \"weftV*\" counter drop\n\
             \t\tmeta l4proto != tcp jump untracked_ports\n\
             \t}\n\
             \tchain dns_responses {\n\
             \t\tip saddr 10.96.0.10 udp sport 53 notrack\n\
             \t\tip saddr 10.96.0.10 icmp type destination-unreachable icmp code port-unreachable counter drop\n\
             \t\tip saddr 10.96.0.10 tcp sport 53 tcp flags rst tcp sequence 0 counter drop\n\
             \t\tip6 saddr fd00:10:96::a udp sport 53 notrack\n\
             \t\tip6 saddr fd00:10:96::a icmpv6 type destination-unreachable icmpv6 code port-unreachable counter drop\n\
             \t\tip6 saddr fd00:10:96::a tcp sport 53 tcp flags rst tcp sequence 0 counter drop\n\
             \t}\n\
             \tchain first_out {\n\
             \t\ttype filter hook output priority raw - 10; policy accept;\n\
             \t\tudp dport 4789 notrack accept\n\
             \t\tip daddr 10.96.0.10 udp dport 53 oifname \"lo\" notrack\n\
             \t\tip saddr 10.96.0.10 jump dns_responses\n\
             \t\tip6 daddr fd00:10:96::a udp dport 53 oifname \"lo\" notrack\n\
             \t\tip6 saddr fd00:10:96::a jump dns_responses\n\
             \t}\n"
        );
        let plain = HostRules { masqueraded: &[], ..host };
        assert!(!Ruleset { host: Some(plain), ..ruleset }.text().contains("masquerade"));
    }

    #[test]
    fn secondary_network_has_only_raw_chains() {
        let ruleset = Ruleset { table: "weft-blue", untracked: &[20_004, 20_005], host: None };
        assert_eq!(
            ruleset.text(),
            "table inet weft-blue {\n\
             \tchain untracked_ports {\n\
             \t\tudp dport 20004 notrack return\n\
             \t\tudp dport 20005 notrack return\n\
             \t}\n\
             \tchain untracked_in {\n\
             \t\ttype filter hook prerouting priority raw - 50; policy accept;\n\
             \t\tiifname \"weftV*\" counter drop\n\
             \t\tmeta l4proto != tcp jump untracked_ports\n\
             \t}\n\
             \tchain dns_responses {\n\
             \t}\n\
             \tchain first_out {\n\
             \t\ttype filter hook output priority raw - 10; policy accept;\n\
             \t\tudp dport 20004 notrack accept\n\
             \t\tudp dport 20005 notrack accept\n\
             \t}\n\
             }\n"
        );
    }
}
