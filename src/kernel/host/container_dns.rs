//! The nftables rules inside a container that bring its DNS queries to Weft.
//!
//! Each function changes the calling thread's network namespace.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::time::Duration;

use plan::outputs::ruleset::Ip;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};

use super::nft::{self, Error};

/// The address of Docker's embedded resolver.
pub const EMBEDDED: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The source address whose queries still reach the embedded resolver.
pub const FORWARDER: Ipv4Addr = Ipv4Addr::new(127, 119, 0, 1);

/// The mark of this process's queries to the embedded resolver. It is secret, because Docker's default
/// capabilities let a container set marks.
pub static OWN_MARK: LazyLock<NonZeroU32> = LazyLock::new(|| {
    StdRng::try_from_rng(&mut SysRng).expect("getrandom(2) does not fail").random()
});

/// How long after the daemon's last datagram the queries return to the embedded resolver.
pub const INTERCEPTION_TIMEOUT: Duration = Duration::from_secs(10);

const TABLE: &str = "weft-dns";

/// Where the queries go when no server has renewed the interception for [`INTERCEPTION_TIMEOUT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    /// To the embedded resolver, which applies no policies.
    Docker,
    /// Nowhere: the interception does not expire, and only this process reaches the embedded resolver.
    None,
}

/// Rewrites the queries for Docker's resolver to these ports of its address, ahead of Docker's DNAT.
/// Port 53 stays free for a DNS server in the container.
pub fn intercept(udp: u16, tcp: u16, fallback: Fallback) -> Result<(), Error> {
    let ports = [("udp", udp), ("tcp", tcp)];
    let served = match fallback {
        Fallback::Docker => "@served".to_owned(),
        Fallback::None => EMBEDDED.to_string(),
    };
    let guard = match fallback {
        Fallback::Docker => String::new(),
        Fallback::None => guard_chain(udp, tcp),
    };
    let queries = |l4| format!("ip daddr {served} ip saddr != {FORWARDER} {l4} dport 53");

    let rewriting = ports.map(|(l4, port)| {
        format!(
            "{} {l4} dport set {port} notrack accept\n\
             ip saddr {EMBEDDED} {l4} sport {port} {l4} sport set 53 notrack\n",
            queries(l4)
        )
    });
    match load_interception(udp, "filter", "raw", &rewriting.concat(), &guard) {
        Err(Error::Refused { .. }) => {}
        result => return result,
    }

    // In a user namespace, as with `--userns-remap`, recent kernels let only NAT change a packet. That is
    // the second choice, because its mappings outlast the interception.
    let nat = ports.map(|(l4, port)| format!("{} dnat ip to {EMBEDDED}:{port}\n", queries(l4)));
    load_interception(udp, "nat", "-101", &nat.concat(), &guard)
}

/// Closes the ways around the interception: the embedded resolver's real ports, and [`FORWARDER`].
fn guard_chain(udp: u16, tcp: u16) -> String {
    let mark = *OWN_MARK;

    format!(
        "chain guard {{\ntype filter hook output priority raw - 2; policy accept;\n\
         ip daddr {EMBEDDED} meta mark {mark} meta mark set 0 accept\n\
         ip daddr {EMBEDDED} ip saddr {FORWARDER} counter drop\n\
         ip daddr {EMBEDDED} udp dport != {{ 53, {udp} }} counter drop\n\
         ip daddr {EMBEDDED} tcp dport != {{ 53, {tcp} }} counter drop\n}}\n"
    )
}

fn load_interception(
    udp: u16,
    kind: &str,
    priority: &str,
    rules: &str,
    guard: &str,
) -> Result<(), Error> {
    let body = format!(
        "set served {{ type ipv4_addr; size 16; flags dynamic,timeout; timeout {}s; elements = {{ {EMBEDDED} }}; }}\n\
         chain heartbeat {{\ntype filter hook output priority raw - 1; policy accept;\n\
         ip saddr {EMBEDDED} udp sport {udp} update @served {{ ip saddr }}\n}}\n\
         chain output {{\ntype {kind} hook output priority {priority}; policy accept;\n{rules}}}\n{guard}",
        INTERCEPTION_TIMEOUT.as_secs(),
    );
    nft::run(
        TABLE,
        &format!(
            "table inet {TABLE}\ndelete table inet {TABLE}\ntable inet {TABLE} {{\n{body}}}\n"
        ),
    )
}

/// Undoes [`intercept`] or [`redirect`].
pub fn stop_intercepting() -> Result<(), Error> {
    nft::remove(TABLE)
}

/// Sends the queries for `servers` that leave by the interface `index` to the `cluster` DNS instead.
/// They are dropped in a family that it lacks.
pub fn redirect(index: u32, servers: &[IpAddr], cluster: &[IpAddr]) -> Result<(), Error> {
    let rules = String::from_iter(servers.iter().map(|server| {
        let ip = Ip::of(*server);
        let target = cluster.iter().find(|address| address.is_ipv4() == server.is_ipv4());
        let action = target
            .map_or_else(|| "counter drop".to_owned(), |target| format!("dnat {ip} to {target}"));
        format!(
            "oif {index} {ip} daddr {server} meta l4proto {{ tcp, udp }} th dport 53 {action}\n"
        )
    }));
    let chain =
        format!("chain output {{\ntype nat hook output priority -100; policy accept;\n{rules}}}\n");
    nft::run(TABLE, &format!("table inet {TABLE} {{\n{chain}}}\n"))
}

/// The names that only the cluster DNS may declare missing.
#[derive(Debug, Clone, Copy)]
pub enum Names<'a> {
    /// The names in this domain.
    Within(&'a str),
    /// The names that are not in this domain.
    Outside(&'a str),
}

/// Drops the NXDOMAIN responses of `servers` for `names`. musl asks all its servers at once, and takes
/// the first response. Each of Weft's interfaces has its own table.
pub fn hide_nxdomain(interface: &str, servers: &[IpAddr], names: Names<'_>) -> Result<(), Error> {
    /// Matches the response code, after the UDP header (RFC 1035 §4.1.1).
    const NXDOMAIN: &str = "udp sport 53 @th,92,4 3";
    /// The bytes from the question's name to the last that nftables can address.
    const OFFSETS: std::ops::Range<usize> = 20..240;
    /// The most that one expression compares.
    const PATTERN_LEN_MAX: usize = 16;

    let (domain, inside, outside) = match names {
        Names::Within(domain) => (domain, "counter drop", "accept"),
        Names::Outside(domain) => (domain, "accept", "counter drop"),
    };
    let labels = domain.split_terminator('.').chain([""]);
    let encoded = Vec::from_iter(
        labels.flat_map(|label| [label.len()].into_iter().chain(label.bytes().map(usize::from))),
    );
    let end = &encoded[encoded.len().saturating_sub(PATTERN_LEN_MAX)..];
    let pattern = String::from_iter(end.iter().map(|byte| format!("{byte:02x}")));
    // nftables cannot search, so each position has a rule.
    let search = String::from_iter(
        OFFSETS
            .map(|offset| format!("@th,{},{} 0x{pattern} {inside}\n", offset * 8, end.len() * 8)),
    );
    let responses = String::from_iter(
        servers
            .iter()
            .map(|server| format!("{} saddr {server} {NXDOMAIN} goto search\n", Ip::of(*server))),
    );
    let table = table_of(interface);
    let script = format!(
        "table inet {table}\ndelete table inet {table}\ntable inet {table} {{\n\
         chain search {{\n{search}{outside}\n}}\n\
         chain responses {{\ntype filter hook prerouting priority 0; policy accept;\n{responses}}}\n}}\n"
    );
    nft::run(&table, &script)
}

/// Undoes [`hide_nxdomain`].
pub fn show_nxdomain(interface: &str) -> Result<(), Error> {
    nft::remove(&table_of(interface))
}

fn table_of(interface: &str) -> String {
    format!("{TABLE}-{}", interface.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_"))
}
