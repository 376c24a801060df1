//! Detection of firewall rules that match the process of a packet. The packets of the vxlan device
//! have none. Constants are from `linux/netfilter/nf_tables.h`.

use std::io;

use netlink_packet_core::{NLM_F_DUMP, NlasIterator};

use super::chains::{BaseChain, NFT_MSG_GETRULE, NFTA_RULE_CHAIN, NFTA_TABLE, base_chains};
use super::netlink::{Socket, attribute, text};
use super::{iptables, legacy_matches};

const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_MATCH_NAME: u16 = 1;
const NFTA_META_KEY: u16 = 2;
const NFTA_SOCKET_KEY: u16 = 1;
const NFT_META_SKUID: u8 = 10;
const NFT_META_SKGID: u8 = 11;
const NFT_META_CGROUP: u8 = 23;
const NFT_SOCKET_CGROUPV2: u8 = 3;

/// The match extensions of iptables that concern a process.
const OWNER_MATCHES: [&str; 2] = ["owner", "cgroup"];

/// Tunnel packets are not tracked, so NAT rules do not count.
pub(super) fn exist(nftables: Option<&mut Socket>, is_ipv4: bool) -> io::Result<bool> {
    let mut is_found = false;
    if let Some(socket) = nftables {
        let chains = base_chains(socket)?;
        socket.exchange(NFT_MSG_GETRULE, NLM_F_DUMP, 0, &[], |family, rule| {
            is_found |= may_apply(&chains, family, rule) && is_owner_rule(rule);
        })?;
    }
    for table in iptables::legacy_tables(is_ipv4).iter().filter(|table| *table != "nat") {
        let matches = legacy_matches::read(is_ipv4, table)?;
        is_found |= OWNER_MATCHES.iter().any(|name| matches.contains(*name));
    }
    Ok(is_found)
}

/// Whether a rule is in a chain that an untracked packet may pass, or that such a chain may jump to.
fn may_apply(chains: &[BaseChain], family: u8, rule: &[u8]) -> bool {
    let table = text(attribute(rule, NFTA_TABLE));
    let name = text(attribute(rule, NFTA_RULE_CHAIN));
    let mut of_table =
        chains.iter().filter(|chain| chain.family == family && Some(&*chain.table) == table);

    match of_table.clone().find(|chain| Some(&*chain.name) == name) {
        Some(own) => !own.is_nat,
        None => of_table.any(|chain| !chain.is_nat),
    }
}

/// Whether the rule with these attributes matches an owner.
pub(super) fn is_owner_rule(rule: &[u8]) -> bool {
    let expressions = NlasIterator::new(attribute(rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default());
    expressions.map_while(Result::ok).any(|expression| matches_owner(expression.value()))
}

fn matches_owner(expression: &[u8]) -> bool {
    let field = |kind| attribute(attribute(expression, NFTA_EXPR_DATA)?, kind);
    match text(attribute(expression, NFTA_EXPR_NAME)) {
        Some("match") => {
            text(field(NFTA_MATCH_NAME)).is_some_and(|name| OWNER_MATCHES.contains(&name))
        }
        Some("meta") => matches!(
            field(NFTA_META_KEY),
            Some([0, 0, 0, NFT_META_SKUID | NFT_META_SKGID | NFT_META_CGROUP])
        ),
        Some("socket") => matches!(field(NFTA_SOCKET_KEY), Some([0, 0, 0, NFT_SOCKET_CGROUPV2])),
        Some(_) | None => false,
    }
}
