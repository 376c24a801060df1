//! Route lookups on the host and in pods. A pod with a second interface may route past the switch,
//! where no egress address applies.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use cni::netns;
use conf::cluster::EgressAddress;
use ipnetwork::IpNetwork;
use plan::compile::egress::Selection;

/// Number of destinations per object and family whose routes are checked.
pub(super) const ROUTES_CHECKED: usize = 4;

/// Number of pod addresses that are checked at a time.
const PODS_IN_TURN: usize = 8;

/// Returns the source address for `range`, by connecting a UDP socket. That sends nothing.
pub(super) fn source_for(range: IpNetwork) -> io::Result<IpAddr> {
    // Only a default route covers the benchmarking ranges (RFC 2544, RFC 5180).
    let (any, distant): (IpAddr, IpAddr) = match range {
        IpNetwork::V4(_) => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(198, 19, 255, 254).into()),
        IpNetwork::V6(_) => {
            (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 1).into())
        }
    };
    let sample = range.iter().nth(1).unwrap_or_else(|| range.ip());
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((if range.prefix() == 0 { distant } else { sample }, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// The selected local pods that route past the switch.
#[derive(Debug, Default)]
pub(super) struct Bypasses {
    /// A description for each of their addresses.
    found: BTreeMap<IpAddr, String>,
    turn: usize,
}

impl Bypasses {
    /// Checks the next few pods, and describes one that bypasses its address.
    pub(super) fn check(
        &mut self,
        objects: &[EgressAddress],
        selection: &Selection,
        ipam: &ipam::Ipam,
    ) -> Option<String> {
        let selecting = |address| {
            objects
                .iter()
                .zip(&selection.by_object)
                .filter(move |(_, pods)| pods.contains(&address))
        };
        let local =
            ipam.iter().flat_map(|held| held.addresses().map(move |address| (address, held)));
        let local = BTreeMap::from_iter(local);
        let selected = Vec::from_iter(
            local.iter().filter(|(address, _)| selecting(**address).next().is_some()),
        );
        self.found.retain(|found, _| selected.iter().any(|(address, _)| *address == found));
        self.turn = (self.turn + PODS_IN_TURN) % selected.len().max(1);
        for (address, held) in
            selected.iter().cycle().skip(self.turn).take(PODS_IN_TURN.min(selected.len()))
        {
            let (Some(netns), Some(pod)) = (held.record.port.netns(), &held.record.pod) else {
                continue;
            };
            let find = || {
                selecting(**address).find_map(|(object, _)| {
                    let ranges = object.destinations_of(address.is_ipv4()).into_iter().take(ROUTES_CHECKED);
                    let source = ranges.flat_map(source_for).find(|source| !local.contains_key(source))?;
                    Some(format!(
                        "EgressAddress {}: pod {}/{} bypasses it, because it routes external traffic through its other \
                         interface with {source}. Remove that interface, or its route",
                        object.name, pod.namespace, pod.name
                    ))
                })
            };
            // A namespace that is gone has no traffic.
            match netns::run_in(&netns.path, find).ok().flatten() {
                Some(text) => self.found.insert(**address, text),
                None => self.found.remove(address),
            };
        }
        self.found.values().next().cloned()
    }
}
