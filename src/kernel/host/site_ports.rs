//! The TCP ports that pods use at the public address that this node has taken.
//!
//! The router may forward some of them to other machines. Peers find that out by connecting from the
//! outside with an MSS that this host ignores, so that only another machine can answer.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_DUMP, NlasIterator};
use rustix::net::netlink::NETFILTER;

use super::netlink::{Family, Socket, attribute, encode};
use super::nft::family;

/// The MSS of such a connection. No link has it, and firewalls accept it.
pub const PROBE_MSS: u32 = 541;

/// Maximum number of ports that a node lists.
pub const PORTS_MAX: usize = 16;

const SET: &str = "site_ports";

/// Constants from `linux/netfilter/nf_tables.h`.
const NFT_MSG_GETSETELEM: u16 = 10 << 8 | 13;
const NFTA_SET_ELEM_LIST_TABLE: u16 = 1;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_DATA_VALUE: u16 = 1;

/// Returns the set and its chain, as part of a table's body.
pub(super) fn rules(public: IpAddr, interface: &str) -> String {
    let ip = family(&public.into());
    format!(
        "set {SET} {{ type inet_service; size {PORTS_MAX}; flags dynamic,timeout; timeout 10m; }}\n\
         chain site_ports {{\ntype filter hook prerouting priority raw; policy accept;\n\
         tcp flags & (syn | ack) != syn return\n\
         tcp option maxseg size {PROBE_MSS} counter drop\n\
         iifname \"{interface}\" {ip} daddr {public} update @{SET} {{ tcp dport }}\n}}\n"
    )
}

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
