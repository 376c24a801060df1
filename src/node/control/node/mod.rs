//! This node's place in the overlay: its lease, its tunnel and its peers.

mod exceptions;
mod lease;
mod paths;
mod restart_grace;
mod tunnel;
mod unattended;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::path::monitor::PathMonitor;
use overlay::path::probe::PathEvent;
use overlay::sites::Sites;
use overlay::subnet::SubnetMap;
use overlay::tunnel::TunnelStatus;
use overlay::underlay::Underlay;
use overlay::wireguard::Links;
use tokio::sync::mpsc;
use vswitch::tables::{Awaited, Node, Peer};

use self::exceptions::Exceptions;
pub use self::lease::HeldLease;
use self::lease::OwnLease;
pub(super) use self::lease::{gateway_v4, gateway_v6};
pub(crate) use self::paths::is_up;
pub(super) use self::paths::path_status;
pub(super) use self::restart_grace::GRACE_PERIOD;
use self::restart_grace::RestartGrace;
use self::unattended::Unattended;
use super::context::Context;
use super::diagnostics::Subject;
use super::encryption::refusing_peers;
use api::LeasePhase;
use kernel::host::nat::Nat;

/// How long established Service connections wait for a node that died or left. After that they are
/// reset, so that clients of a node that never returns reconnect to another endpoint.
const ABSENCE_MAX: Duration = Duration::from_secs(60);

/// The node's lease, underlay and view of the other nodes.
#[derive(Debug)]
pub(super) struct NodeState {
    lease: OwnLease,
    exceptions: Exceptions,
    /// An absent node whose subnets an operator has released, until gossip is informed.
    reclaim: Option<NodeId>,
    map: Arc<SubnetMap>,
    grace: RestartGrace,
    pub(super) unattended: Unattended,
    /// When the first of the absent nodes has been gone for [`ABSENCE_MAX`].
    absence_ends: Option<Instant>,
    /// The underlay addresses of current and recent peers, with the time since which each is none.
    /// The map does not suffice, because it starts empty whenever gossip is restarted.
    peer_addresses: BTreeMap<IpAddr, Option<Instant>>,
    underlay: Option<Underlay>,
    tunnel: Option<TunnelStatus>,
    /// `None` if encryption is off.
    links: Option<Arc<Links>>,
    /// `None` unless encryption is required.
    sites: Option<Arc<Sites>>,
    /// The only device through which the tunnel may send.
    tunnel_device: Option<String>,
    /// Packets that the kernel dropped at the tunnel's sockets since startup.
    kernel_drops: u64,
    /// UDP GSO fallbacks of tunnels that have been closed.
    past_fallbacks: u64,
    paths: PathMonitor,
    /// The path monitor's events, until the daemon takes the receiver.
    path_events: Option<PathEvents>,
}

type PathEvents = mpsc::Receiver<(NodeId, PathEvent)>;

impl NodeState {
    /// Starts with the lease of the previous run, which gossip has yet to confirm.
    pub(super) fn new(
        held: HeldLease,
        paths: (PathMonitor, PathEvents),
        links: Option<Arc<Links>>,
        now: Instant,
    ) -> Self {
        Self {
            lease: OwnLease::of_last_run(held),
            exceptions: Exceptions::default(),
            reclaim: None,
            map: Arc::default(),
            grace: RestartGrace::new(held != HeldLease::default(), now),
            unattended: Unattended::default(),
            underlay: None,
            tunnel: None,
            links,
            sites: None,
            tunnel_device: None,
            absence_ends: None,
            peer_addresses: BTreeMap::new(),
            kernel_drops: 0,
            past_fallbacks: 0,
            paths: paths.0,
            path_events: Some(paths.1),
        }
    }

    pub(super) fn with_sites(self, sites: Option<Arc<Sites>>) -> Self {
        Self { sites, ..self }
    }

    /// Starts over with the lease and the grace period of a daemon that starts now.
    pub(super) fn restart(&mut self, held: HeldLease) {
        self.lease = OwnLease::of_last_run(held);
        self.grace = RestartGrace::new(held != HeldLease::default(), Instant::now());
        self.grace.set_starting(true, Instant::now());
    }

    /// Starts the clock of that grace period.
    pub(super) fn finish_startup(&mut self) {
        self.grace.set_starting(false, Instant::now());
    }

    pub(super) fn set_map(&mut self, cx: &mut Context, map: Arc<SubnetMap>, ipam: &ipam::Ipam) {
        self.unattended.set_map(&map, cx.identity.id, Instant::now());
        self.map = map;
        self.update_cut_off(cx, ipam);
        cx.dirty.tables = true;
        cx.dirty.announcements = true;
    }

    /// Marks the tables dirty when the restart grace period ends.
    pub(super) fn expire_grace(&mut self, cx: &mut Context, now: Instant) {
        let has_ended = self.grace.ends(now);
        if has_ended {
            cx.attributes.edit(|own| own.is_handing_over = false);
        }
        cx.dirty.tables |= has_ended;
        cx.dirty.announcements |= has_ended;
        cx.dirty.tables |= self.absence_ends.take_if(|end| *end <= now).is_some();
    }

    /// Returns the pod and underlay addresses of nodes that are absent but may still return.
    pub(super) fn absent(&mut self, now: Instant) -> Vec<IpNetwork> {
        let former = self.peer_addresses.iter();
        let former = former.filter_map(|(ip, since)| Some(((*ip).into(), (*since)? + ABSENCE_MAX)));
        let (mut prefixes, ends): (Vec<_>, Vec<_>) =
            self.map.absent(ABSENCE_MAX, now).chain(former).unzip();
        self.absence_ends = ends.into_iter().min();
        // Before the first sync, any address may be a node's.
        if self.lease.phase == LeasePhase::Returning && self.grace.awaited(false) == Awaited::All {
            let any = [IpAddr::from([0; 4]), IpAddr::from([0; 16])];
            prefixes.extend(any.into_iter().flat_map(|any| IpNetwork::new(any, 0)));
        }
        prefixes
    }

    /// Returns where the pods of absent nodes may be without this daemon knowing. If all daemons
    /// were down together, none of them remembers a node that is slow to return.
    pub(super) fn possibly_absent(&mut self, ranges: &[IpNetwork], now: Instant) -> Vec<IpNetwork> {
        let end = self.grace.restarted().map(|start| start + ABSENCE_MAX).filter(|end| now < *end);
        let Some(end) = end else { return Vec::new() };
        self.absence_ends = Some(self.absence_ends.map_or(end, |other| other.min(end)));
        let leases = self.leases();
        ranges
            .iter()
            .flat_map(|range| match leases.iter().find(|lease| range.contains(lease.ip())) {
                Some(lease) => without(*range, *lease),
                None => vec![*range],
            })
            .collect()
    }

    /// Returns this node's addresses, if it advertises another than its underlay address.
    pub(super) fn nat(&self, own: NodeId) -> Option<Nat> {
        let (public, private) = (self.map.members.get(&own)?.underlay, self.underlay_address()?);
        (public != private && public.is_ipv4() == private.is_ipv4())
            .then_some(Nat { public, private })
    }

    /// Whether this daemon has just restarted, or a peer has just disappeared.
    pub(super) fn is_in_grace(&self) -> bool {
        self.grace.awaited(true) != Awaited::Nobody
    }

    pub(super) fn links(&self) -> Option<&Arc<Links>> {
        self.links.as_ref()
    }

    pub(super) fn sites(&self) -> Option<&Arc<Sites>> {
        self.sites.as_ref()
    }

    /// Returns the peers for the switch's tables, and the destinations that are in their restart
    /// grace period. Also updates the targets of the path monitor.
    pub(super) fn peers(&mut self, cx: &mut Context, now: Instant) -> (Vec<Peer>, Awaited) {
        let may_reach_peers = self.lease.phase.may_reach_peers();
        let own_mtu = self.underlay.as_ref().map_or(0, |underlay| underlay.mtu);
        let peers = match &self.underlay {
            Some(_) if may_reach_peers => self.map.peers(cx.identity.id, own_mtu),
            Some(_) | None => Vec::new(),
        };
        let mut peers = self.apply_path_mtus(cx, peers, own_mtu);
        let refusing = BTreeSet::from_iter(refusing_peers(cx, &self.map).map(|peer| peer.vtep_mac));
        peers.retain(|peer| !refusing.contains(&peer.vtep_mac));
        if cx.fast_path.is_some() && self.links.is_none() {
            self.unattended.set_peers(&peers);
        }
        if may_reach_peers && self.underlay.is_some() {
            peers.extend(self.unattended.peers().map(|(_, peer)| peer));
        }
        cx.diagnostics.set_problem(Subject::Unattended, self.unattended.problem());
        self.grace.set_peers(peers.len(), now);
        self.peer_addresses.retain(|_, since| now < *since.get_or_insert(now) + ABSENCE_MAX);
        self.peer_addresses.extend(peers.iter().map(|peer| (peer.underlay.ip(), None)));
        (peers, self.grace.awaited(may_reach_peers))
    }

    pub(super) fn take_paths(&mut self) -> Option<(PathMonitor, PathEvents)> {
        Some((self.paths.clone(), self.path_events.take()?))
    }

    /// Returns this node's entry in the switch's tables.
    pub(super) fn table_entry(&self, cx: &Context) -> Node {
        Node {
            vtep_mac: cx.identity.id.vtep_mac(),
            gateway_v4: self.lease.held.v4.map(gateway_v4),
            gateway_v6: self.lease.held.v6.map(gateway_v6),
            underlay: self.underlay_address(),
            vxlan_port: cx.config.overlay.vxlan_port,
            gossip_port: cx.config.overlay.gossip_port,
        }
    }

    pub(super) fn map(&self) -> &Arc<SubnetMap> {
        &self.map
    }

    pub(super) fn underlay(&self) -> Option<&Underlay> {
        self.underlay.as_ref()
    }

    pub(super) fn underlay_address(&self) -> Option<IpAddr> {
        self.underlay.as_ref().map(|underlay| underlay.address)
    }

    pub(super) fn paths(&self) -> &PathMonitor {
        &self.paths
    }
}

/// Returns the prefixes that cover `range` except for its `part`.
fn without(range: IpNetwork, part: IpNetwork) -> Vec<IpNetwork> {
    let sibling = |length: u8| {
        let flipped: IpAddr = match part.ip() {
            IpAddr::V4(v4) => (v4.to_bits() ^ (1 << (32 - length))).to_be_bytes().into(),
            IpAddr::V6(v6) => (v6.to_bits() ^ (1 << (128 - length))).to_be_bytes().into(),
        };
        IpNetwork::new(IpNetwork::new(flipped, length)?.network(), length)
    };
    (range.prefix() + 1..=part.prefix()).flat_map(sibling).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_without_a_part_is_the_parts_siblings() {
        for prefixes in [
            ["10.0.0.0/22", "10.0.1.0/24", "10.0.2.0/23", "10.0.0.0/24"],
            ["fd00::/62", "fd00:0:0:2::/64", "fd00::/63", "fd00:0:0:3::/64"],
        ] {
            let [range, part, rest @ ..] = prefixes.map(|text| text.parse::<IpNetwork>().unwrap());
            assert_eq!(without(range, part), rest);
        }
    }
}
