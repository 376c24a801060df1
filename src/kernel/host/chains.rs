//! The host's nftables base chains. Constants are from `linux/netfilter/nf_tables.h`.

use std::io;

use netlink_packet_core::NLM_F_DUMP;

use super::netlink::{NFT_MSG_GETCHAIN, Socket, attribute, text};

pub(super) const NFT_MSG_GETRULE: u16 = 10 << 8 | 7;
pub(super) const NFTA_TABLE: u16 = 1;
pub(super) const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_CHAIN_NAME: u16 = 3;
pub(super) const NFTA_CHAIN_HOOK: u16 = 4;
const NFTA_CHAIN_POLICY: u16 = 5;
const NFTA_CHAIN_TYPE: u16 = 7;
const NFTA_HOOK_HOOKNUM: u16 = 1;
const NF_DROP: u32 = 0;

/// A chain that is attached to a hook.
#[derive(Debug)]
pub(super) struct BaseChain {
    pub(super) family: u8,
    pub(super) table: String,
    pub(super) name: String,
    pub(super) hook: u32,
    pub(super) is_nat: bool,
    /// Whether its policy is to drop.
    pub(super) drops: bool,
}

pub(super) fn base_chains(socket: &mut Socket) -> io::Result<Vec<BaseChain>> {
    let number = |bytes: Option<&[u8]>| Some(u32::from_be_bytes(bytes?.try_into().ok()?));
    let read = |family: u8, body: &[u8]| {
        let name = |kind| text(attribute(body, kind)).unwrap_or("?").to_owned();
        Some(BaseChain {
            family,
            table: name(NFTA_TABLE),
            name: name(NFTA_CHAIN_NAME),
            hook: number(attribute(attribute(body, NFTA_CHAIN_HOOK)?, NFTA_HOOK_HOOKNUM))?,
            is_nat: text(attribute(body, NFTA_CHAIN_TYPE)) == Some("nat"),
            drops: number(attribute(body, NFTA_CHAIN_POLICY)) == Some(NF_DROP),
        })
    };

    let mut chains = Vec::new();
    socket.exchange(NFT_MSG_GETCHAIN, NLM_F_DUMP, 0, &[], |family, body| {
        chains.extend(read(family, body));
    })?;
    Ok(chains)
}
