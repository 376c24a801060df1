//! Removal of stale entries from the kernel's conntrack table.
//!
//! An entry lives as long as either side sends, so a UDP peer can keep one that leads to a deleted
//! pod forever. Constants are from `linux/netfilter/nfnetlink_conntrack.h`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

use ipnetwork::IpNetwork;
use netlink_packet_core::{NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP};
use plan::outputs::host::Floating;
use plan::paths::egress::EgressRules;
use rustix::net::netlink::NETFILTER;

use super::netlink::{Socket, attribute, encode};

/// Message types: the subsystem in the high byte.
const IPCTNL_MSG_CT_GET: u16 = 1 << 8 | 1;
const IPCTNL_MSG_CT_DELETE: u16 = 1 << 8 | 2;

const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
/// The source address, for IPv4 and IPv6. The destination is the next attribute.
const CTA_IP_SRC: [u16; 2] = [1, 3];
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;

/// Maximum number of queued requests. A full queue blocks the caller.
const QUEUE_MAX: usize = 1024;

/// Listing even an empty table costs as much as attaching a pod, so deleted pods share one listing per
/// interval.
const DUMP_INTERVAL: Duration = Duration::from_secs(1);

/// The entries to remove.
#[derive(Debug, Default)]
pub struct Stale {
    /// Released pod addresses. Matches entries with one of them at either end.
    pub addresses: BTreeSet<IpAddr>,
    /// Newly steered UDP ports. Matches entries whose replies arrive at one of them.
    pub udp_ports: BTreeSet<(IpAddr, u16)>,
    /// The addresses of a new pod. Their removal cannot wait, or it would hit that pod's connections.
    pub assigned: BTreeSet<IpAddr>,
    /// The entries that a change of egress addresses has made stale.
    pub egress: StaleEgress,
    /// The node's sockets. Matches entries that NAT leads to their ports at another address, and those in
    /// which it has given one of them to another machine or replaced it.
    pub floating: Option<Floating>,
    /// Newly translated subnets of containers. Matches the entries that [`remove_unanswered`] would.
    pub subnets: BTreeSet<IpNetwork>,
}

/// The entries whose SNAT contradicts the egress addresses.
#[derive(Debug, Default)]
pub struct StaleEgress {
    /// The pods to check.
    pub pods: BTreeSet<IpAddr>,
    /// The current rules.
    pub rules: Arc<EgressRules>,
    /// The egress addresses before the change.
    pub former: BTreeSet<IpAddr>,
}

impl StaleEgress {
    fn matches(&self, pod: IpAddr, destination: IpAddr, source: IpAddr) -> bool {
        self.pods.contains(&pod)
            && !self
                .rules
                .keeps(pod, destination, source)
                .unwrap_or_else(|| !self.former.contains(&source))
    }
}

/// Removes entries on a background thread, because a large table takes long to list.
#[derive(Debug, Default)]
pub struct Cleaner(Option<mpsc::SyncSender<Stale>>);

impl Cleaner {
    /// Queues the removal of the `stale` entries.
    pub fn remove(&mut self, stale: Stale) {
        if stale.is_empty() && (stale.assigned.is_empty() || self.0.is_none()) {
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
    let mut next_dump = Instant::now();
    while let Some(stale) = collect(requests, next_dump) {
        if let Err(error) = remove(|entry| stale.matches(entry)) {
            warn(&error);
        }
        next_dump = Instant::now() + DUMP_INTERVAL;
    }
}

/// Merges the requests that arrive until `deadline`, or until one is urgent.
fn collect(requests: &mpsc::Receiver<Stale>, mut deadline: Instant) -> Option<Stale> {
    let mut stale = requests.iter().find(|stale| !stale.is_empty())?;
    loop {
        if stale.is_urgent() {
            deadline = Instant::now();
        }
        let Ok(more) = requests.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        else {
            return Some(stale);
        };
        if !more.assigned.is_disjoint(&stale.addresses) {
            deadline = Instant::now();
        }
        stale.addresses.extend(more.addresses);
        stale.udp_ports.extend(more.udp_ports);
        stale.subnets.extend(more.subnets);
        stale.floating = more.floating.or(stale.floating);
        if !more.egress.pods.is_empty() {
            stale.egress.pods.extend(more.egress.pods);
            stale.egress.former.extend(more.egress.former);
            stale.egress.rules = more.egress.rules;
        }
    }
}

fn warn(error: &io::Error) {
    tracing::warn!(
        "cannot remove stale conntrack entries, so UDP peers of a replaced pod may not reach its \
         successor (is the module nf_conntrack_netlink available?): {error}"
    );
}

/// An address that NAT no longer leads to a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moved {
    /// The address.
    pub address: IpAddr,
    /// The pod to which it led.
    pub former_pod: IpAddr,
}

/// Removes the entries that still do, in the calling thread's namespace.
pub fn remove_moved(moved: &BTreeSet<Moved>) {
    let is_stale = |entry: &[u8]| {
        let [_, address] = addresses(attribute(entry, CTA_TUPLE_ORIG)?)?;
        let [former_pod, _] = addresses(attribute(entry, CTA_TUPLE_REPLY)?)?;
        Some(moved.contains(&Moved { address, former_pod }))
    };
    if let Err(error) = remove(is_stale) {
        warn(&error);
    }
}

/// Removes the unanswered entries for `subnets`, in the calling thread's namespace. NAT applies only to
/// a connection's first packet, so the retransmissions would miss rules that are newer than that.
pub fn remove_unanswered(subnets: &BTreeSet<IpNetwork>) {
    if let Err(error) = remove(|entry| is_unanswered_by(entry, subnets)) {
        warn(&error);
    }
}

/// Likewise for the connections from `clients`.
pub fn remove_unanswered_from(clients: &BTreeSet<IpAddr>) {
    let is_stale = |entry: &[u8]| {
        let [client, _] = addresses(attribute(entry, CTA_TUPLE_ORIG)?)?;
        Some(is_unanswered(entry)? && clients.contains(&client))
    };
    if let Err(error) = remove(is_stale) {
        warn(&error);
    }
}

fn is_unanswered_by(entry: &[u8], subnets: &BTreeSet<IpNetwork>) -> Option<bool> {
    let [_, server] = addresses(attribute(entry, CTA_TUPLE_ORIG)?)?;
    Some(is_unanswered(entry)? && subnets.iter().any(|subnet| subnet.contains(server)))
}

fn is_unanswered(entry: &[u8]) -> Option<bool> {
    const IPS_SEEN_REPLY: u32 = 1 << 1;

    let status = u32::from_be_bytes(attribute(entry, CTA_STATUS)?.try_into().ok()?);
    Some(status & IPS_SEEN_REPLY == 0)
}

fn remove(is_stale: impl Fn(&[u8]) -> Option<bool>) -> io::Result<()> {
    let mut socket = Socket::open(Some(NETFILTER), &[])?;
    let mut keys = Vec::new();
    // Family 0 lists both IPv4 and IPv6.
    socket.exchange(IPCTNL_MSG_CT_GET, NLM_F_DUMP, 0, &[], |family, entry| {
        if is_stale(entry) == Some(true) {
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
    fn is_empty(&self) -> bool {
        self.addresses.is_empty() && !self.is_urgent()
    }

    fn is_urgent(&self) -> bool {
        !self.udp_ports.is_empty()
            || !self.egress.pods.is_empty()
            || self.floating.is_some()
            || !self.subnets.is_empty()
    }

    fn matches(&self, entry: &[u8]) -> Option<bool> {
        let (original, reply) =
            (attribute(entry, CTA_TUPLE_ORIG)?, attribute(entry, CTA_TUPLE_REPLY)?);
        let ([client, destination], [server, reply_to]) = (addresses(original)?, addresses(reply)?);
        let is_to_port =
            udp_destination(reply).is_some_and(|port| self.udp_ports.contains(&(reply_to, port)));
        let is_released = self.addresses.contains(&client) || self.addresses.contains(&server);
        let is_misled = self.floating.as_ref().is_some_and(|own| {
            udp_destination(original).is_some_and(|port| own.ports.contains(&port))
                && ![destination, own.underlay].contains(&server)
        });

        let is_displaced = self.floating.as_ref().is_some_and(|own| {
            let is_own = |port: Option<u16>| port.is_some_and(|port| own.ports.contains(&port));
            let was_own = client == own.underlay && is_own(udp_port(original, CTA_PROTO_SRC_PORT));
            reply_to == own.underlay && was_own != is_own(udp_destination(reply))
        });

        Some(
            is_released
                || is_displaced
                || is_to_port
                || is_misled
                || is_unanswered_by(entry, &self.subnets) == Some(true)
                || self.egress.matches(client, destination, reply_to),
        )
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
    udp_port(tuple, CTA_PROTO_DST_PORT)
}

fn udp_port(tuple: &[u8], kind: u16) -> Option<u16> {
    let transport = attribute(tuple, CTA_TUPLE_PROTO)?;
    let port = attribute(transport, kind)?.try_into().ok()?;
    let is_udp = attribute(transport, CTA_PROTO_NUM)? == [vswitch::wire::udp::PROTOCOL];
    is_udp.then(|| u16::from_be_bytes(port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_share_a_listing_until_an_address_is_reused() {
        let [first, second] = [2, 3].map(|host| IpAddr::from([10, 244, 1, host]));
        let (sender, requests) = mpsc::channel();
        for released in [first, second] {
            sender.send(Stale { addresses: [released].into(), ..Stale::default() }).unwrap();
        }
        sender.send(Stale { assigned: [first].into(), ..Stale::default() }).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        assert_eq!(collect(&requests, deadline).unwrap().addresses, [first, second].into());
        assert!(Instant::now() < deadline);
    }
}
