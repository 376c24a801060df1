//! Route lookups on the host and in pods. A pod with a second interface may route past the switch,
//! where neither policies, egress addresses nor encryption apply.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;

use cni::netns;
use conf::cluster::Labels;
use ipnetwork::IpNetwork;
use plan::inputs::membership;
use plan::inputs::ports::Bypass;
use vswitch::policy::PolicyTable;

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

/// Returns the range with all addresses of the family of `address`.
pub(super) fn everything(address: IpAddr) -> IpNetwork {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    IpNetwork::new(any, 0).expect("0 is a prefix length of either family")
}

/// Returns the addresses that the container at `netns` has in the subnets of its networks.
fn addresses_in_subnets(ipam: &ipam::Ipam, netns: &Path) -> Vec<IpAddr> {
    let own =
        ipam.iter().filter(|held| held.record.port.netns().is_some_and(|it| it.path == netns));
    own.filter_map(membership::of_interface).flat_map(|own| own.fixed).collect()
}

/// A destination that a pod must reach through the switch.
#[derive(Debug)]
pub(super) struct Watched {
    pub(super) destination: IpNetwork,
    /// The name of what it belongs to.
    pub(super) owner: String,
}

/// The local pods that route past the switch.
#[derive(Debug, Default)]
pub(super) struct Bypasses {
    /// By the pod's address.
    found: BTreeMap<IpAddr, Bypass>,
    turn: usize,
}

impl Bypasses {
    /// Checks the next few pods. `watched_by` gets a pod's address.
    pub(super) fn check(&mut self, ipam: &ipam::Ipam, watched_by: impl Fn(IpAddr) -> Vec<Watched>) {
        let pods =
            ipam.iter().flat_map(|held| held.addresses().map(move |address| (address, held)));
        let pods = BTreeMap::from_iter(pods);
        let selected = pods.keys().copied().filter(|address| !watched_by(*address).is_empty());
        let selected = BTreeSet::from_iter(selected);
        self.found.retain(|address, _| selected.contains(address));

        self.turn = (self.turn + PODS_IN_TURN) % selected.len().max(1);
        let count = PODS_IN_TURN.min(selected.len());
        for address in selected.iter().cycle().skip(self.turn).take(count) {
            let record = &pods[address].record;
            let (Some(netns), Some(pod)) = (record.port.netns(), &record.pod) else { continue };

            let watched = watched_by(*address);
            let in_subnets = addresses_in_subnets(ipam, &netns.path);
            let is_foreign = |it: &IpAddr| !pods.contains_key(it) && !in_subnets.contains(it);
            let find = || {
                watched.into_iter().find_map(|Watched { destination, owner }| {
                    let source = source_for(destination).ok().filter(is_foreign)?;
                    Some(Bypass { pod: format!("{}/{}", pod.namespace, pod.name), owner, source })
                })
            };

            // A namespace that is gone has no traffic.
            match netns::run_in(&netns.path, find).ok().flatten() {
                Some(bypass) => self.found.insert(*address, bypass),
                None => self.found.remove(address),
            };
        }
    }

    /// Checks the next few containers whose egress a policy restricts, and describes one whose
    /// external traffic escapes that. Other pods get further interfaces only on purpose.
    pub(super) fn of_policies(
        &mut self,
        ipam: &ipam::Ipam,
        policies: &PolicyTable,
    ) -> Option<String> {
        let containers =
            ipam.iter().filter(|held| held.record.labels.contains_key(Labels::CONTAINER));
        let containers = BTreeSet::from_iter(containers.flat_map(ipam::Allocation::addresses));
        let watched_by = |address: IpAddr| {
            let subject = policies.subject(address).filter(|_| containers.contains(&address));
            let rules = subject.and_then(|subject| subject.egress.as_ref());
            let policy = rules.and_then(|rules| rules.isolating().first());
            let destination = everything(address);
            Vec::from_iter(
                policy.map(|policy| Watched { destination, owner: policy.as_str().to_owned() }),
            )
        };
        self.check(ipam, watched_by);

        let Bypass { pod, owner, source } = self.found().next()?;
        Some(format!(
            "the container {pod} bypasses the NetworkPolicy {owner}, because it routes external traffic \
             through its other interface with {source}. Disconnect it from that network"
        ))
    }

    pub(super) fn found(&self) -> impl Iterator<Item = &Bypass> {
        self.found.values()
    }
}
