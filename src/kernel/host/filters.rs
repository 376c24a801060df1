//! The nftables base chains in which other programs may filter packets. Their rules are not analyzed.

use std::io;

use netlink_packet_core::NLM_F_DUMP;
use plan::outputs::ruleset::stage;

use super::chains::{BaseChain, NFT_MSG_GETRULE, NFTA_RULE_CHAIN, NFTA_TABLE, base_chains};
use super::netlink::{Family, Socket, encode};
use super::{host_guard, nft};

/// The nftables tables of container runtimes and kube-proxy, whose rules concern their own bridges
/// and Service addresses.
const HARMLESS_TABLES: [&str; 3] = ["docker-bridges", "netavark", "kube-proxy"];

/// A chain that the table of every Weft network has. An operator's table may have a similar name.
const WEFTS_CHAIN: &str = stage::UNTRACKED_IN.name;

/// The iptables chains that a tunnel packet passes, and their tables. Tunnel packets are not
/// tracked, so no NAT rule applies to them.
pub(super) const IPTABLES_CHAINS: [&str; 4] = ["PREROUTING", "INPUT", "OUTPUT", "POSTROUTING"];
pub(super) const IPTABLES_TABLES: [&str; 4] = ["raw", "mangle", "filter", "security"];

/// A chain that has rules, or drops by its policy.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) chain: BaseChain,
    /// The number of its rules.
    pub(super) rules: usize,
    /// Whether it has the names that iptables uses.
    pub(super) is_of_iptables: bool,
}

/// Returns those that see one family, and that are `wanted`.
pub(super) fn foreign(
    socket: &mut Socket,
    is_ipv4: bool,
    wanted: impl Fn(&BaseChain) -> bool,
) -> io::Result<Vec<Filter>> {
    let own_family = if is_ipv4 { Family::Ipv4 } else { Family::Ipv6 } as u8;
    let families = [own_family, Family::Inet as u8, Family::Netdev as u8];

    let mut chains = base_chains(socket)?;
    let of_weft = chains.iter().filter(|chain| chain.name == WEFTS_CHAIN);
    let wefts_tables = Vec::from_iter(of_weft.map(|chain| chain.table.clone()));
    chains.retain(|chain| !chain.is_nat && families.contains(&chain.family) && wanted(chain));

    let mut filters = Vec::new();
    for chain in chains {
        let BaseChain { family, table, name, drops, .. } = &chain;
        let is_wefts = *family == Family::Inet as u8
            && table.split('-').next() == Some(nft::TABLE)
            && wefts_tables.contains(table);
        let is_guard = (table == nft::TABLE && name == stage::NEIGHBOR_GUARD.name)
            || host_guard::is_guard(table);
        if is_wefts || is_guard || HARMLESS_TABLES.contains(&table.as_str()) {
            continue;
        }

        let rules = count_rules(socket, *family, table, name)?;
        let is_of_iptables = *family == own_family
            && IPTABLES_TABLES.contains(&table.as_str())
            && IPTABLES_CHAINS.contains(&name.as_str());
        if *drops || rules > 0 {
            filters.push(Filter { chain, rules, is_of_iptables });
        }
    }
    Ok(filters)
}

fn count_rules(socket: &mut Socket, family: u8, table: &str, chain: &str) -> io::Result<usize> {
    let name = |kind, name: &str| encode(kind, &[name.as_bytes(), &[0]].concat());
    let filter = [name(NFTA_TABLE, table)?, name(NFTA_RULE_CHAIN, chain)?].concat();
    let mut count = 0;
    socket.exchange(NFT_MSG_GETRULE, NLM_F_DUMP, family, &filter, |_, _| count += 1)?;
    Ok(count)
}
