//! Removal of stale entries from the kernel's conntrack table.
//!
//! An entry lives as long as either side sends, so a UDP peer can keep one that leads to a deleted
//! pod forever. Constants are from `linux/netfilter/nfnetlink_conntrack.h`.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::mpsc;
use std::thread;

use netlink_packet_core::{NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP};
use rustix::net::netlink::NETFILTER;

use super::netlink::{Socket, attribute, encode};

/// Message types: the subsystem in the high byte.
const IPCTNL_MSG_CT_GET: u16 = 1 << 8 | 1;
const IPCTNL_MSG_CT_DELETE: u16 = 1 << 8 | 2;

const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
/// The source address, for IPv4 and IPv6. The destination is the next attribute.
const CTA_IP_SRC: [u16; 2] = [1, 3];
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_DST_PORT: u16 = 3;

/// Maximum number of queued requests. A full queue blocks the caller.
const QUEUE_MAX: usize = 1024;

/// The entries to remove.
#[derive(Debug, Default)]
pub(crate) struct Stale {
    /// Released pod addresses. Matches entries with one of them at either end.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// Newly steered UDP ports. Matches entries whose replies arrive at one of them.
    pub(crate) udp_ports: BTreeSet<(IpAddr, u16)>,
}

/// Removes entries on a background thread, because a large table takes long to list.
#[derive(Debug, Default)]
pub(crate) struct Cleaner(Option<mpsc::SyncSender<Stale>>);

impl Cleaner {
    pub(crate) fn remove(&mut self, stale: Stale) {
        if stale.addresses.is_empty() && stale.udp_ports.is_empty() {
            return;
        }
        if self.0.is_none() {
            let (sender, requests) = mpsc::sync_channel(QUEUE_MAX);
            match thread::Builder::new().name("conntrack".into()).spawn(move || serve(&requests)) {
                Ok(_) => self.0 = Some(sender),
                Err(error) => return warn(&error),
            }
        }
        // The next call replaces a thread that has ended.
        self.0.take_if(|sender| sender.send(stale).is_err());
    }
}

fn serve(requests: &mpsc::Receiver<Stale>) {
    for mut stale in requests {
        for more in requests.try_iter() {
            stale.addresses.extend(more.addresses);
            stale.udp_ports.extend(more.udp_ports);
        }
        if let Err(error) = remove(&stale) {
            warn(&error);
        }
    }
}

fn warn(error: &io::Error) {
    tracing::warn!(
        "cannot remove stale conntrack entries, so UDP peers of a replaced pod may not reach its \
         successor (is the module nf_conntrack_netlink available?): {error}"
    );
}

fn remove(stale: &Stale) -> io::Result<()> {
    let mut socket = Socket::open(Some(NETFILTER), &[])?;
    let mut keys = Vec::new();
    // Family 0 lists both IPv4 and IPv6.
    socket.exchange(IPCTNL_MSG_CT_GET, NLM_F_DUMP, 0, &[], |family, entry| {
        if stale.matches(entry) == Some(true) {
            keys.push((family, key(entry)));
        }
    })?;
    for (family, key) in keys {
        match socket.exchange(IPCTNL_MSG_CT_DELETE, NLM_F_ACK, family, &key?, |_, _| {}) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

impl Stale {
    fn matches(&self, entry: &[u8]) -> Option<bool> {
        let (original, reply) =
            (attribute(entry, CTA_TUPLE_ORIG)?, attribute(entry, CTA_TUPLE_REPLY)?);
        let ([client, _], [server, reply_to]) = (addresses(original)?, addresses(reply)?);
        let is_to_port =
            udp_destination(reply).is_some_and(|port| self.udp_ports.contains(&(reply_to, port)));
        Some(self.addresses.contains(&client) || self.addresses.contains(&server) || is_to_port)
    }
}

/// Returns the attributes that identify exactly this entry. A request without a tuple would flush
/// the whole table.
fn key(entry: &[u8]) -> io::Result<Vec<u8>> {
    let tuple = attribute(entry, CTA_TUPLE_ORIG).ok_or(io::ErrorKind::InvalidData)?;
    let mut key = encode(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple)?;
    for kind in [CTA_ID, CTA_ZONE] {
        if let Some(value) = attribute(entry, kind) {
            key.extend(encode(kind, value)?);
        }
    }
    Ok(key)
}

/// Returns the source and destination address of a tuple.
fn addresses(tuple: &[u8]) -> Option<[IpAddr; 2]> {
    let ip = attribute(tuple, CTA_TUPLE_IP)?;
    let address = |kind| {
        let bytes = attribute(ip, kind)?;
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    };
    CTA_IP_SRC.into_iter().find_map(|source| Some([address(source)?, address(source + 1)?]))
}

fn udp_destination(tuple: &[u8]) -> Option<u16> {
    let transport = attribute(tuple, CTA_TUPLE_PROTO)?;
    let port = attribute(transport, CTA_PROTO_DST_PORT)?.try_into().ok()?;
    let is_udp = attribute(transport, CTA_PROTO_NUM)? == [vswitch::wire::udp::PROTOCOL];
    is_udp.then(|| u16::from_be_bytes(port))
}
