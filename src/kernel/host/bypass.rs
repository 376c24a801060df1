//! Detection of host configuration that tunnel packets must not bypass.
//!
//! Rules are not analyzed. Any rule that a tunnel packet would pass counts, unless it is on a short
//! list of harmless ones. Constants are from `linux/netfilter/nf_tables.h`.

use std::io;
use std::time::{Duration, Instant};

use anyhow::Result;
use cni::link::Netlink;
use rustix::net::netlink::NETFILTER;

use super::chains::BaseChain;
use super::filters::{self, Filter, IPTABLES_CHAINS, IPTABLES_TABLES};
use super::iptables::{self, Backend};
use super::netlink::{Family, Socket, generation};
use super::owner_rules;
use super::rule_changes::RuleMonitor;

const NF_INET_FORWARD: u32 = 2;

/// Minimum interval between readings of the firewall, which may run `iptables`.
const INTERVAL: Duration = Duration::from_secs(2);

/// The chains of the kubelet, kube-proxy and podman.
const HARMLESS_TARGETS: [&str; 9] = [
    "KUBE-FIREWALL",
    "KUBE-PROXY-FIREWALL",
    "KUBE-NODEPORTS",
    "KUBE-EXTERNAL-SERVICES",
    "KUBE-SERVICES",
    "KUBE-IPVS-FILTER",
    "KUBE-IPVS-OUT-FILTER",
    "KUBE-NODE-PORT",
    "NETAVARK_INPUT",
];

/// The host's routing rules and firewall.
#[derive(Debug)]
pub(crate) struct HostRules {
    routes: Netlink,
    /// `None` if the kernel has no netfilter.
    netfilter: Option<Socket>,
    monitor: Option<RuleMonitor>,
    /// The last reading for IPv6 and for IPv4.
    firewall: [Option<Reading<Option<String>>>; 2],
    owners: Option<Reading<bool>>,
}

#[derive(Debug)]
struct Reading<T> {
    at: Instant,
    /// Whether an nftables transaction may have changed the result.
    is_stale: bool,
    result: T,
}

impl<T> Reading<T> {
    /// Legacy iptables sends no notifications, so it is polled.
    fn is_current(&self, legacy_tables: &[String], now: Instant) -> bool {
        now < self.at + INTERVAL || (!self.is_stale && legacy_tables.is_empty())
    }
}

impl HostRules {
    pub(crate) fn open() -> Result<Self> {
        let netfilter = match Socket::open(Some(NETFILTER), &[]) {
            Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => None,
            socket => Some(socket?),
        };
        let monitor = netfilter.is_some().then(RuleMonitor::open).transpose()?;

        Ok(Self {
            routes: Netlink::open()?,
            netfilter,
            monitor,
            firewall: [None, None],
            owners: None,
        })
    }

    /// Describes a rule that could apply to tunnel packets of one family, if there is any.
    pub(crate) fn find(&mut self, is_ipv4: bool, now: Instant) -> Result<Option<String>> {
        if let Some(priority) = self.routes.first_diverting_rule(is_ipv4)? {
            let command = if is_ipv4 { "ip rule" } else { "ip -6 rule" };
            return Ok(Some(format!(
                "there is a routing rule at priority {priority} (`{command}`)"
            )));
        }

        self.note_changes()?;
        let legacy = iptables::legacy_tables(is_ipv4);
        let last = self.firewall[usize::from(is_ipv4)].as_ref();
        if let Some(last) = last.filter(|last| last.is_current(&legacy, now)) {
            return Ok(last.result.clone());
        }

        let mut rule = match self.nftables()? {
            Some(socket) => find_in_nftables(socket, is_ipv4)?,
            None => None,
        };
        for table in legacy.iter().filter(|table| IPTABLES_TABLES.contains(&table.as_str())) {
            if rule.is_none() {
                rule = find_in_legacy_table(is_ipv4, table)?;
            }
        }
        self.firewall[usize::from(is_ipv4)] =
            Some(Reading { at: now, is_stale: false, result: rule.clone() });
        Ok(rule)
    }

    /// Whether the host treats a packet according to its process, as a split-tunnel VPN does.
    pub(crate) fn match_owners(&mut self, is_ipv4: bool, now: Instant) -> Result<bool> {
        self.note_changes()?;
        let legacy = iptables::legacy_tables(is_ipv4);
        if let Some(last) = self.owners.as_ref().filter(|last| last.is_current(&legacy, now)) {
            return Ok(last.result);
        }

        let result = owner_rules::exist(self.nftables()?, is_ipv4)?;
        self.owners = Some(Reading { at: now, is_stale: false, result });
        Ok(result)
    }

    fn note_changes(&mut self) -> io::Result<()> {
        let Some(monitor) = &mut self.monitor else { return Ok(()) };
        let changes = monitor.poll()?;

        for reading in self.firewall.iter_mut().flatten() {
            reading.is_stale |= match reading.result {
                Some(_) => changes.may_filter_less,
                None => changes.may_filter_more,
            };
        }
        if let Some(reading) = &mut self.owners {
            reading.is_stale |= changes.concern_owners;
        }
        Ok(())
    }

    /// Returns `None` if the kernel has no nftables.
    fn nftables(&mut self) -> io::Result<Option<&mut Socket>> {
        let Some(socket) = &mut self.netfilter else { return Ok(None) };
        match generation(socket) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(None),
            answer => answer.map(|_| Some(socket)),
        }
    }
}

fn find_in_nftables(socket: &mut Socket, is_ipv4: bool) -> io::Result<Option<String>> {
    let is_passed =
        |chain: &BaseChain| chain.family == Family::Netdev as u8 || chain.hook != NF_INET_FORWARD;

    for Filter { chain, rules, is_of_iptables } in filters::foreign(socket, is_ipv4, is_passed)? {
        let BaseChain { table, name, drops, .. } = chain;
        // `iptables` may be missing, or fail on a rule that `nft` has added.
        let (backend, arguments) = (Backend::nft(is_ipv4), format!("-t {table} -S {name}"));
        let listing = is_of_iptables.then(|| backend.run(&arguments).ok()?).flatten();
        let lines = || listing.iter().flat_map(|listing| listing.lines());
        if let Some(rule) = lines().find(|line| !is_harmless(line)) {
            return Ok(Some(format!("`{} {arguments}` has `{rule:.120}`", backend.program())));
        }
        // It lists a chain with its own name and another priority as empty.
        if drops || lines().filter(|line| line.starts_with("-A ")).count() != rules {
            return Ok(Some(format!("the nftables table {table} filters in its chain {name}")));
        }
    }
    Ok(None)
}

fn find_in_legacy_table(is_ipv4: bool, table: &str) -> io::Result<Option<String>> {
    let backend = Backend::legacy(is_ipv4);
    let program = format!("{}-save", backend.program());
    let missing = || io::Error::other(format!("`{program}` is not installed"));
    let listing = backend.save(table)?.ok_or_else(missing)?;
    let rule = listing.lines().find(|line| !is_harmless(line));
    Ok(rule.map(|rule| format!("`{program} -t {table}` has `{rule:.120}`")))
}

/// Whether a line of `iptables -S` or `iptables-save` cannot affect a tunnel packet.
fn is_harmless(line: &str) -> bool {
    let is_docker = super::new_bridges::is_named_by_docker;
    match Vec::from_iter(line.split_whitespace())[..] {
        ["-A" | "-P", chain, ..] if !IPTABLES_CHAINS.contains(&chain) => true,
        ["-N", _] | ["-P", _, "ACCEPT"] | ["#", ..] | [] => true,
        [chain, "ACCEPT" | "-", _] if chain.starts_with(':') => true,
        [":FORWARD", ..] | ["COMMIT"] => true,
        [table] => table.starts_with('*'),
        // Docker keeps other hosts from its containers' addresses and loopback ports.
        ["-A", "PREROUTING", "-d", _, "!", "-i", device, .., "-j", "DROP"] if is_docker(device) => {
            true
        }
        ["-A", "PREROUTING", "-d", to, "!", "-i", "lo", .., "-j", "DROP"] => to.starts_with("127."),
        ["-A", .., "-j", "ACCEPT"] => line.contains(iptables::COMMENT_PREFIX),
        ["-A", .., "-j", target] => HARMLESS_TARGETS.contains(&target),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_rules_of_known_programs_are_harmless() {
        for line in [
            "-P INPUT ACCEPT",
            "-P FORWARD DROP",
            "-N DOCKER-USER",
            "*filter",
            ":INPUT ACCEPT [0:0]",
            ":FORWARD DROP [0:0]",
            ":DOCKER - [0:0]",
            "COMMIT",
            "-A INPUT -m comment --comment \"kubernetes ipvs access filter\" -j KUBE-IPVS-FILTER",
            "-A FORWARD -j DOCKER-USER",
            "-A OUTPUT -j KUBE-FIREWALL",
            "-A KUBE-FIREWALL ! -s 127.0.0.0/8 -d 127.0.0.0/8 -j DROP",
            "-A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP",
            "-A PREROUTING -d 172.18.0.2/32 ! -i br-0123456789ab -p tcp -m tcp --dport 80 -j DROP",
            "-A PREROUTING -d 127.0.0.1/32 ! -i lo -p tcp -m tcp --dport 8080 -j DROP",
        ] {
            assert!(is_harmless(line), "{line}");
        }
        for line in [
            "-P INPUT DROP",
            ":OUTPUT DROP [0:0]",
            "-A INPUT -j ufw-before-input",
            "-A INPUT -j KUBE-ROUTER-INPUT",
            "-A OUTPUT -o eth0 -p udp -m udp --dport 4789 -j REJECT --reject-with icmp-port-unreachable",
            "-A OUTPUT -j MARK --set-xmark 0x1/0xffffffff",
            "-A PREROUTING -d 100.64.0.1/32 ! -i br-vpn -j DROP",
            "-A PREROUTING -d 100.64.0.1/32 ! -i lo -j DROP",
        ] {
            assert!(!is_harmless(line), "{line}");
        }
    }
}
