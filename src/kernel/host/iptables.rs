//! Accept rules in iptables chains whose policy is DROP, as set by Docker and ufw.
//!
//! An accept verdict in Weft's own table does not override a drop in another table, so these rules
//! go into the `filter` table. They stay last, which leaves explicit deny rules effective. Each
//! rule is identified by a comment that starts with `weft:`.
//!
//! Docker before version 28 relies on that policy to close the unpublished ports of its bridges. Drop
//! rules keep the accept rules from opening those ports to pods.

mod condition;
mod direct_access;
pub mod input_rules;
mod port_rules;
mod rule;
mod user_rules;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use cni::link::{LinkError, Netlink};
use ipnetwork::IpNetwork;
use plan::inputs::ports::ProxiedPort;
use plan::outputs::ruleset::frontends;

use self::input_rules::Protection;
pub use self::port_rules::Redirect;
pub(super) use self::rule::COMMENT_PREFIX;
use self::rule::{Comparison, Rule};
pub use self::user_rules::UserRules;
use super::netlink::{Family, NftMonitor};
use super::{command, docker_nftables, input_chains};

/// How long `iptables` may be idle, and the part of that that may be spent waiting for its lock.
const TIMEOUT: Duration = Duration::from_secs(3);
const LOCK_WAIT_S: &str = "2";

const JUMP_TO_DOCKER: &str = "-A FORWARD -j DOCKER-USER";

/// What kube-proxy adds to `FORWARD` in its modes iptables and IPVS, and its table in the mode nftables.
const JUMP_TO_KUBE_PROXY: &str = "-j KUBE-PROXY-FIREWALL";
const KUBE_PROXY_TABLE: &str = "kube-proxy";

/// Part of the comment on the rule with which release 0.1.3 stood in for Docker's DROP policy.
const POLICY_STAND_IN: &str = ",!,o,";

/// The traffic to accept. The default is none, which removes Weft's rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AcceptRules {
    rules: Vec<Rule>,
    interface: Option<String>,
    proxied: Vec<ProxiedPort>,
}

impl AcceptRules {
    /// Accepts forwarding from and to `interface` in the families of `gateways`, and queries from
    /// it to the `dns` addresses.
    pub fn new(interface: &str, gateways: &[IpAddr], dns: &[IpAddr]) -> Self {
        let mut rules = Vec::new();
        for is_ipv4 in gateways.iter().map(IpAddr::is_ipv4) {
            let rule = |direction| Rule {
                is_ipv4,
                chain: "FORWARD",
                matches: format!("{direction} {interface}"),
                target: "ACCEPT",
            };
            rules.extend(["-i", "-o"].map(rule));
        }
        for address in dns {
            rules.extend(["udp", "tcp"].map(|protocol| Rule {
                is_ipv4: address.is_ipv4(),
                chain: "INPUT",
                matches: format!("-i {interface} -d {address} -p {protocol} --dport 53"),
                target: "ACCEPT",
            }));
        }
        let interface = Some(interface.to_owned());
        Self { rules, interface, proxied: Vec::new() }
    }

    /// Also accepts the connections that Weft's DNAT leads to another machine, in the families of `gateways`.
    #[must_use]
    pub fn with_foreign_endpoints(mut self, gateways: &[IpAddr]) -> Self {
        self.rules.extend(gateways.iter().map(|gateway| Rule {
            is_ipv4: gateway.is_ipv4(),
            chain: "FORWARD",
            matches: format!("-m connlabel --label {}", frontends::LABEL),
            target: "ACCEPT",
        }));
        self
    }

    /// Applies the rules in `INPUT` to the `proxied` ports.
    #[must_use]
    pub fn protecting(self, proxied: Vec<ProxiedPort>) -> Self {
        Self { proxied, ..self }
    }

    /// Makes the rules of all backends that are in use match. Returns whether any was repaired, and the
    /// rules in `DOCKER-USER`.
    pub(super) fn apply(&self, mut nft: Option<&mut NftMonitor>) -> io::Result<(bool, UserRules)> {
        let mut user_rules = UserRules::default();
        let (mut changed, mut of_docker) = (false, Vec::new());
        if let Some(nft) = &mut nft {
            user_rules.has_kube_proxy = nft.has_table(Family::Ipv4, KUBE_PROXY_TABLE)?
                || nft.has_table(Family::Ipv6, KUBE_PROXY_TABLE)?;
            docker_nftables::apply(nft, self.interface.as_deref())?;
            user_rules.has_docker_ipv6 = nft.has_table(Family::Ipv6, docker_nftables::TABLE)?;

            for is_ipv4 in [true, false] {
                let has_chain = input_chains::has_chain(is_ipv4)?;
                user_rules.with_input_chain.extend(has_chain.then_some(is_ipv4));
                user_rules.closes_ipv6_ports |= has_chain && !is_ipv4 && self.interface.is_some();
            }
        }
        for backend in backends(nft.as_deref_mut(), "nat")? {
            let Some(interface) = &self.interface else { break };
            let listing = list_for_report(backend);
            user_rules.forwarded_ports.extend(port_rules::forwarded(&listing, interface));
            user_rules.redirects.extend(port_rules::redirects(&listing));
        }
        for backend in backends(nft, "filter")? {
            for chain in ["FORWARD", "INPUT"] {
                let Some(listing) = backend.run(&format!("-S {chain}"))? else { break };
                let mut closing = Vec::new();
                if chain == "FORWARD" {
                    let protection = self.load_protection(backend)?;
                    closing = protection.jumps;
                    user_rules.missed_set = user_rules.missed_set.take().or(protection.missed_set);

                    listing.lines().for_each(|rule| user_rules.note(rule));
                    user_rules.has_kube_proxy |= listing.contains(JUMP_TO_KUBE_PROXY);
                    user_rules.has_docker_ipv6 |= !backend.is_ipv4 && listing.contains("-j DOCKER");
                    user_rules.closes_ipv6_ports |= !backend.is_ipv4 && !closing.is_empty();
                }
                if listing.contains(JUMP_TO_DOCKER) {
                    user_rules.read(backend.is_ipv4, |arguments| backend.run(arguments))?;
                }
                if direct_access::may_be_filtered(&listing) {
                    of_docker.push(backend);
                }

                let edits = self.edits(backend.is_ipv4, chain, &listing, &closing);
                // Docker's bridges and ports come and go, which is no damage.
                let is_routine =
                    |edit: &String| edit.ends_with("DROP") || edit.ends_with(input_rules::CHAIN);
                let is_repair = !edits.iter().any(is_routine);
                for edit in edits {
                    changed |= backend.run(&edit)?.is_some() && is_repair;
                }

                if closing.is_empty() && listing.contains(input_rules::CHAIN) {
                    backend.run(&format!("-F {}", input_rules::CHAIN))?;
                    backend.run(&format!("-X {}", input_rules::CHAIN))?;
                }
            }
        }
        for backend in of_docker {
            let raw = backend.run("-t raw -S PREROUTING")?.unwrap_or_default();
            let mangle = backend.run("-t mangle -S FORWARD")?.unwrap_or_default();
            let subnets = bridge_subnets(&raw).map_err(io::Error::other)?;
            let interface = self.interface.as_deref();
            for edit in direct_access::edits(interface, backend.is_ipv4, &subnets, &raw, &mangle) {
                backend.run(&edit)?;
            }
        }
        Ok((changed, user_rules))
    }

    /// Updates the copy of `INPUT`, if any port needs it.
    fn load_protection(&self, backend: Backend) -> io::Result<Protection> {
        let ports = self.proxied.iter().filter(|port| port.is_ipv4 == backend.is_ipv4);
        let ports = Vec::from_iter(ports.copied());
        // The whole table may be large.
        let Some(interface) = self.interface.as_ref().filter(|_| !ports.is_empty()) else {
            return Ok(Protection::default());
        };

        let listing = backend.run("-S")?.unwrap_or_default();
        let mut protection = Protection::new(&ports, &listing, interface);
        protection.script.take().map_or(Ok(()), |script| backend.restore(script))?;
        Ok(protection)
    }

    /// Returns the arguments that turn `listing`, the output of `iptables -S`, into the wanted rules.
    fn edits(&self, is_ipv4: bool, chain: &str, listing: &str, closing: &[Rule]) -> Vec<String> {
        let has_stand_in =
            |line: &str| line.contains(COMMENT_PREFIX) && line.contains(POLICY_STAND_IN);
        let needs_policy = listing.lines().any(has_stand_in);
        let drops = needs_policy || listing.lines().any(|line| line == format!("-P {chain} DROP"));

        let rules = self
            .rules
            .iter()
            .filter(|rule| drops && rule.is_ipv4 == is_ipv4 && rule.chain == chain);
        let guards = if drops { self.bridge_guards(is_ipv4, listing) } else { Vec::new() };
        let last = Vec::from_iter(rules);
        let wanted = guards.iter().chain(closing).chain(last.iter().copied());
        let Comparison { deletions, present, missing } = Comparison::new(wanted.collect(), listing);

        // The closing rules follow the operator's too, so that those can make exceptions.
        let mut moved = Vec::new();
        if has_later_rule(listing) {
            moved.extend(closing.iter().chain(last.iter().copied()));
        } else if missing.iter().any(|rule| !last.contains(rule)) {
            moved.extend(last.iter().copied());
        }

        // In this order, no port opens meanwhile. A deletion takes the first of two copies.
        let new = missing.iter().filter(|rule| !moved.contains(rule));
        let mut edits = Vec::from_iter(new.chain(&moved).map(|rule| rule.edit("-A")));
        let copied = moved.iter().rev().filter(|rule| present.contains(rule));
        edits.extend(copied.map(|rule| rule.edit("-D")));
        edits.extend(needs_policy.then(|| format!("-P {chain} DROP")));
        edits.extend(deletions);
        edits
    }

    /// Returns the rules that drop what Docker has not accepted from pods for the bridges in `listing`.
    fn bridge_guards(&self, is_ipv4: bool, listing: &str) -> Vec<Rule> {
        let Some(interface) = &self.interface else { return Vec::new() };
        let bridges = listing
            .lines()
            .filter_map(|line| line.strip_prefix("-A FORWARD -o ")?.strip_suffix(" -j DOCKER"));
        let guard = |bridge: &str| Rule {
            is_ipv4,
            chain: "FORWARD",
            matches: format!("-i {interface} -o {bridge}"),
            target: "DROP",
        };
        bridges.filter(|bridge| !bridge.contains(' ')).map(guard).collect()
    }
}

/// Lists `PREROUTING` in `nat`. That may fail, because iptables cannot list a table that `nft` has changed.
fn list_for_report(backend: Backend) -> String {
    let listing = backend.run("-t nat -S PREROUTING").unwrap_or_else(|error| {
        tracing::debug!("cannot list the host's NAT rules: {error}");
        None
    });
    listing.unwrap_or_default()
}

/// Whether another program's rule follows one of Weft's that has to be last in `listing`.
fn has_later_rule(listing: &str) -> bool {
    let is_own = |line: &str| line.contains(COMMENT_PREFIX);
    let signs = ["-j ACCEPT", input_rules::BY_PORT];
    let is_last = |line: &str| is_own(line) && signs.iter().any(|sign| line.contains(sign));
    let mut rest = listing.lines().skip_while(|line| !is_last(line));
    rest.any(|line| !is_own(line))
}

/// One family of one iptables implementation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backend {
    is_ipv4: bool,
    suffix: &'static str,
}

impl Backend {
    pub(super) fn nft(is_ipv4: bool) -> Self {
        Self { is_ipv4, suffix: "nft" }
    }

    pub(super) fn legacy(is_ipv4: bool) -> Self {
        Self { is_ipv4, suffix: "legacy" }
    }

    pub(super) fn program(self) -> String {
        format!("{}-{}", if self.is_ipv4 { "iptables" } else { "ip6tables" }, self.suffix)
    }

    /// Runs the program and returns its output, or `None` if it is not installed.
    pub(super) fn run(self, arguments: &str) -> io::Result<Option<String>> {
        output_of(&self.program(), &["-w", LOCK_WAIT_S], arguments, String::new())
    }

    /// Replaces the chains that `script` declares, in one step.
    fn restore(self, script: String) -> io::Result<()> {
        let program = format!("{}-restore", self.program());
        let output = output_of(&program, &["-w", LOCK_WAIT_S], "--noflush", script)?;
        output.map(drop).ok_or_else(|| io::Error::other(format!("{program} is not installed")))
    }

    /// Like [`Backend::run`] for `iptables-save`, which neither waits for the xtables lock nor keeps
    /// other programs from it.
    pub(super) fn save(self, table: &str) -> io::Result<Option<String>> {
        output_of(&format!("{}-save", self.program()), &[], &format!("-t {table}"), String::new())
    }
}

fn output_of(
    program: &str,
    options: &[&str],
    arguments: &str,
    input: String,
) -> io::Result<Option<String>> {
    let mut command = Command::new(program);
    command.args(options).args(arguments.split(' '));
    let why = match command::run(&mut command, input, TIMEOUT) {
        Ok(output) if output.status.success() => {
            return Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Ok(output) => command::stderr_line(&output),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("`{program} {arguments}` failed: {why}")))
}

/// Returns the subnets of Docker's bridges, given the listing of `PREROUTING` in `raw`.
fn bridge_subnets(raw: &str) -> Result<BTreeSet<IpNetwork>, LinkError> {
    let mut netlink = Netlink::open()?;
    let mut bridges = netlink.links()?;
    bridges.retain(|link| direct_access::is_bridge(&link.name, raw));

    let all = netlink.addresses(None)?.into_iter();
    let of_bridges = all.filter(|held| bridges.iter().any(|link| link.index == held.index));
    let subnet = |address: IpNetwork| IpNetwork::new(address.network(), address.prefix()).ok();
    Ok(of_bridges.filter_map(|held| subnet(held.address)).collect())
}

/// Returns the backends that have this `table`.
fn backends(mut nft: Option<&mut NftMonitor>, table: &str) -> io::Result<Vec<Backend>> {
    let mut backends = Vec::new();
    for (is_ipv4, family) in [(true, Family::Ipv4), (false, Family::Ipv6)] {
        if nft.as_mut().map_or(Ok(false), |nft| nft.has_table(family, table))? {
            backends.push(Backend::nft(is_ipv4));
        }
        if has_legacy_table(is_ipv4, table) {
            backends.push(Backend::legacy(is_ipv4));
        }
    }
    Ok(backends)
}

/// Returns whether legacy iptables is in use. It sends no notifications and has to be polled.
pub(super) fn uses_legacy() -> bool {
    has_legacy_table(true, "filter") || has_legacy_table(false, "filter")
}

fn has_legacy_table(is_ipv4: bool, table: &str) -> bool {
    legacy_tables(is_ipv4).iter().any(|name| name == table)
}

/// Lists the legacy tables in use. The file is missing while their module is not loaded.
pub(super) fn legacy_tables(is_ipv4: bool) -> Vec<String> {
    let file = if is_ipv4 { "/proc/net/ip_tables_names" } else { "/proc/net/ip6_tables_names" };
    fs::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const INSTALLED: &str = "\
-A FORWARD -j DOCKER-USER
-A FORWARD -i weft0 -m comment --comment \"weft:i,weft0\" -j ACCEPT
";

    fn rules() -> AcceptRules {
        AcceptRules::new("weft0", &["10.244.1.1".parse().unwrap()], &[])
    }

    #[test]
    fn only_missing_rules_are_appended_to_a_chain_that_drops() {
        let edits = rules().edits(true, "FORWARD", &format!("-P FORWARD DROP\n{INSTALLED}"), &[]);
        assert_eq!(edits, ["-A FORWARD -o weft0 -m comment --comment weft:o,weft0 -j ACCEPT"]);
        assert!(rules().edits(false, "FORWARD", "-P FORWARD DROP\n", &[]).is_empty());
    }

    #[test]
    fn accept_rules_move_behind_a_later_rule() {
        let listing = format!("-P FORWARD DROP\n{INSTALLED}-A FORWARD -j ufw-before-forward\n");
        let edits = rules().edits(true, "FORWARD", &listing, &[]);
        let starts = Vec::from_iter(edits.iter().map(|edit| edit.split(" -m").next().unwrap()));
        assert_eq!(starts, ["-A FORWARD -i weft0", "-A FORWARD -o weft0", "-D FORWARD -i weft0"]);
    }

    #[test]
    fn rules_that_are_not_needed_are_deleted() {
        let delete = ["-D FORWARD -i weft0 -m comment --comment weft:i,weft0 -j ACCEPT"];
        assert_eq!(
            rules().edits(true, "FORWARD", &format!("-P FORWARD ACCEPT\n{INSTALLED}"), &[]),
            delete
        );
        let none = AcceptRules::default();
        assert_eq!(
            none.edits(true, "FORWARD", &format!("-P FORWARD DROP\n{INSTALLED}"), &[]),
            delete
        );
    }

    #[test]
    fn a_docker_bridge_is_guarded_only_in_a_chain_that_drops() {
        let bridge = "-A FORWARD -o docker0 -j DOCKER\n";
        let edits =
            rules().edits(true, "FORWARD", &format!("-P FORWARD DROP\n{bridge}{INSTALLED}"), &[]);
        let starts = Vec::from_iter(edits.iter().map(|edit| edit.split(" -m").next().unwrap()));
        assert_eq!(
            starts,
            [
                "-A FORWARD -i weft0 -o docker0",
                "-A FORWARD -i weft0",
                "-A FORWARD -o weft0",
                "-D FORWARD -i weft0"
            ]
        );
        let open = format!("-P FORWARD ACCEPT\n{bridge}");
        assert!(rules().edits(true, "FORWARD", &open, &[]).is_empty());
    }

    #[test]
    fn dockers_policy_replaces_the_stand_in_of_the_previous_release() {
        let stand_in =
            "FORWARD ! -i weft0 ! -o weft0 -m comment --comment weft:!,i,weft0,!,o,weft0 -j DROP";
        let listing = format!("-P FORWARD ACCEPT\n-A FORWARD -j DOCKER-USER\n-A {stand_in}\n");
        let replacement = ["-P FORWARD DROP".to_owned(), format!("-D {stand_in}")];

        let upgrade = rules().edits(true, "FORWARD", &listing, &[]);
        assert!(upgrade[..2].iter().all(|edit| edit.ends_with("-j ACCEPT")), "{upgrade:?}");
        assert_eq!(upgrade[2..], replacement);

        assert_eq!(AcceptRules::default().edits(true, "FORWARD", &listing, &[]), replacement);
    }
}
