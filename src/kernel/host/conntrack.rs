//! Removal of stale entries from the kernel's conntrack table.
//!
//! An entry lives as long as either side sends, so a UDP peer can keep one that leads to a deleted
//! pod forever.

mod entry;
pub mod frontends;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use plan::outputs::host::Floating;
use plan::outputs::stale_flows::{Change, Flow};
use plan::paths::egress::EgressRules;
use rustix::net::netlink::NETFILTER;
use vswitch::service::Protocol;

use self::entry::Entry;
use super::netlink::Socket;

/// Message types: the subsystem in the high byte.
const IPCTNL_MSG_CT_GET: u16 = 1 << 8 | 1;
const IPCTNL_MSG_CT_DELETE: u16 = 1 << 8 | 2;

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
    /// The changes of the host's frontends.
    pub frontends: Vec<Change>,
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
        stale.frontends.extend(more.frontends);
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
    let is_stale = |entry: &Entry<'_>| {
        moved.contains(&Moved { address: entry.destination.0, former_pod: entry.server.0 })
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
    if let Err(error) = remove(|entry| !entry.is_answered && clients.contains(&entry.client.0)) {
        warn(&error);
    }
}

fn is_unanswered_by(entry: &Entry<'_>, subnets: &BTreeSet<IpNetwork>) -> bool {
    !entry.is_answered && subnets.iter().any(|subnet| subnet.contains(entry.destination.0))
}

/// Passes each entry to `visit`, with its address family. The attributes in `filter` may select fewer.
fn list(filter: &[u8], mut visit: impl FnMut(u8, &Entry<'_>)) -> io::Result<()> {
    // Family 0 lists both IPv4 and IPv6.
    let mut socket = Socket::open(Some(NETFILTER), &[])?;
    socket.exchange(IPCTNL_MSG_CT_GET, NLM_F_DUMP, 0, filter, |family, attributes| {
        if let Some(entry) = Entry::read(attributes) {
            visit(family, &entry);
        }
    })
}

fn remove(is_stale: impl Fn(&Entry<'_>) -> bool) -> io::Result<()> {
    let mut keys = Vec::new();
    list(&[], |family, entry| keys.extend(is_stale(entry).then(|| (family, entry.key()))))?;

    let mut socket = Socket::open(Some(NETFILTER), &[])?;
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
        self.addresses.is_empty() && self.frontends.is_empty() && !self.is_urgent()
    }

    fn is_urgent(&self) -> bool {
        self.frontends.iter().any(|change| change.concerns(Protocol::Udp))
            || !self.egress.pods.is_empty()
            || self.floating.is_some()
            || !self.subnets.is_empty()
    }

    fn matches(&self, entry: &Entry<'_>) -> bool {
        let Entry { client, destination, server, seen_as, is_answered, .. } = *entry;
        let is_released = self.addresses.contains(&client.0) || self.addresses.contains(&server.0);

        let floating = self.floating.as_ref().filter(|_| entry.is_udp());
        let is_misled = floating.is_some_and(|own| {
            own.ports.contains(&destination.1) && ![destination.0, own.underlay].contains(&server.0)
        });
        let is_displaced = floating.is_some_and(|own| {
            let was_own = client.0 == own.underlay && own.ports.contains(&client.1);
            seen_as.0 == own.underlay && was_own != own.ports.contains(&seen_as.1)
        });

        let is_for_frontend = entry.protocol.is_some_and(|protocol| {
            let flow =
                Flow { protocol, client: client.0, destination, server, seen_as, is_answered };
            self.frontends.iter().any(|change| change.is_stale(&flow))
        });

        is_released
            || is_displaced
            || is_for_frontend
            || is_misled
            || is_unanswered_by(entry, &self.subnets)
            || self.egress.matches(client.0, destination.0, seen_as.0)
    }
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
