//! The TCP ports that pods have used at the public address that this node has taken.

use std::collections::BTreeSet;
use std::io;

use netlink_packet_core::{NLM_F_DUMP, NlasIterator};
use plan::outputs::ruleset::site_ports::SET;
use rustix::net::netlink::NETFILTER;

use super::netlink::{Family, Socket, attribute, encode};

/// Constants from `linux/netfilter/nf_tables.h`.
const NFT_MSG_GETSETELEM: u16 = 10 << 8 | 13;
const NFTA_SET_ELEM_LIST_TABLE: u16 = 1;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_DATA_VALUE: u16 = 1;

/// Returns the ports that pods have used lately. There are none while the table lacks the set.
pub fn used(table: &str) -> io::Result<BTreeSet<u16>> {
    let name = |kind, name: &str| encode(kind, &[name.as_bytes(), &[0]].concat());
    let request = [name(NFTA_SET_ELEM_LIST_TABLE, table)?, name(NFTA_SET_ELEM_LIST_SET, SET)?];

    let mut ports = BTreeSet::new();
    let mut socket = Socket::open(Some(NETFILTER), &[])?;
    let read = |_, body: &[u8]| {
        let elements = attribute(body, NFTA_SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
        let elements = NlasIterator::new(elements).map_while(Result::ok);
        ports.extend(elements.filter_map(|element| port_of(element.value())));
    };
    match socket.exchange(
        NFT_MSG_GETSETELEM,
        NLM_F_DUMP,
        Family::Inet as u8,
        &request.concat(),
        read,
    ) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(ports),
    }
}

fn port_of(element: &[u8]) -> Option<u16> {
    let key = attribute(attribute(element, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE)?;
    key.first_chunk().copied().map(u16::from_be_bytes)
}
