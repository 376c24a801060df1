//! The state and MTU of the paths to other nodes, for status reports and the switch's tables.
//!
//! [`overlay::path`] discovers and owns each path MTU. This module applies it as the peer's MTU, so
//! that the switch signals it to pods and splits packets where that is allowed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use overlay::alias::is_alias;
use overlay::node_id::NodeId;
use overlay::path::peers::PathTarget;
use overlay::path::probe::{PathEvent, PathReport, PathState};
use overlay::subnet::{Member, Profile, inner_mtu};
use overlay::underlay::UnderlaySelector;
use vswitch::mac::Mac;
use vswitch::tables::Peer;

use super::NodeState;
use super::tunnel::before_encryption;
use crate::control::context::Context;
use crate::control::diagnostics::{Subject, Topic};
use crate::control::encryption::is_mismatch;
use api::PathStatus;
use api::events::Code;
use kernel::host::subnets::Subnet;
use plan::inputs::peer_capabilities::PeerCapabilities;

/// Maximum number of unreachable nodes that a node advertises by name.
const UNREACHABLE_MAX: usize = 32;

impl NodeState {
    /// Applies an event of the path monitor.
    pub(in crate::control) fn apply_path_event(
        &self,
        cx: &mut Context,
        id: NodeId,
        event: PathEvent,
    ) {
        let Some(member) = self.map.reachable(cx.identity.id).find(|member| member.id == id) else {
            return;
        };
        let (name, to) = (&member.name, member.underlay);
        match event {
            PathEvent::Down => cx.dirty.tables |= cx.fast_path.is_some(),
            PathEvent::Up { after } => {
                let text = match after {
                    None => format!("data path to node {name} is up"),
                    Some(after) => {
                        cx.dirty.tables |= cx.fast_path.is_some();
                        format!("data path to node {name} is up again after {after:.1?}")
                    }
                };
                cx.diagnostics.events.emit(Code::PathUp, text, &[("node", name), ("address", &to)]);
            }
            PathEvent::Mtu { from, to: mtu, .. } => {
                tracing::debug!(from, mtu, "path MTU to node {name} ({to}) changed");
                cx.dirty.tables = true;
            }
        }
        // The first contact with each node is frequent at startup and changes no problem.
        if event != (PathEvent::Up { after: None }) {
            self.report_paths(cx);
        }
    }

    /// Returns the VTEP addresses of the live peers whose probes get no answer.
    pub(in crate::control) fn peers_with_path_down(&self, own: NodeId) -> BTreeSet<Mac> {
        let reports = self.paths.reports();
        let is_down = |id| reports.get(id).is_some_and(|path| path.state == PathState::Down);
        self.map.reachable(own).filter(|peer| is_down(&peer.id)).map(|peer| peer.vtep_mac).collect()
    }

    /// Reports an automatically selected underlay if all peers are on another of the host's networks.
    pub(in crate::control) fn report_other_network(&self, cx: &mut Context, subnets: &[Subnet]) {
        let peers = || {
            self.map.reachable(cx.identity.id).filter(|peer| PeerCapabilities::of(peer).runs_weft)
        };
        let is_open =
            cx.config.underlay.address == UnderlaySelector::Auto && peers().next().is_some();
        let problem = self.underlay.as_ref().filter(|_| is_open).and_then(|own| {
            let mut others = subnets.iter().filter(|subnet| subnet.interface != own.interface && !subnet.address.contains(own.address));
            let Subnet { interface, address, .. } = others.find(|subnet| peers().all(|peer| subnet.address.contains(peer.underlay)))?;
            Some(format!(
                "the other nodes tunnel over the network of {interface} ({address}), but this node's \
                 underlay is on {}: set `address` under [underlay] to the intended interface",
                own.interface
            ))
        });
        cx.diagnostics.set_problem(Subject::OtherNetwork, problem);
    }

    /// The bytes that encryption adds to packets for `member`. Path MTUs exclude them.
    fn overhead(&self, member: &Member) -> u16 {
        let is_encrypted = self.links.as_ref().is_some_and(|links| links.encrypts(member.underlay));
        if is_encrypted { overlay::wireguard::OVERHEAD } else { 0 }
    }

    /// Derives the path problems from the current state. Events alone would leave a problem behind
    /// when another node takes over its address.
    fn report_paths(&self, cx: &mut Context) {
        let reports = self.paths.reports();
        let has_alias =
            self.map.members.get(&cx.identity.id).is_some_and(|own| is_alias(own.underlay));
        let mut down = BTreeSet::new();
        let mut peers = BTreeSet::new();
        let mut unreachable = BTreeSet::new();
        for member in self.map.reachable(cx.identity.id) {
            let Some(PathReport { state, mtu, max, .. }) = reports.get(&member.id) else {
                continue;
            };
            let to = member.underlay;
            peers.insert(to);
            let is_blocked = is_mismatch(cx.config.encryption.mode, member);
            if is_blocked || *state == PathState::Down {
                down.insert(to);
                unreachable.insert(member.id);
                let describe = match (is_blocked, has_alias || is_alias(to)) {
                    (true, _) => describe_blocked,
                    (false, true) => describe_down_across_nat,
                    (false, false) => describe_down,
                };
                cx.diagnostics.raise(Topic::Data(to), describe(member));
            }
            let [mtu, max] = [mtu, max].map(|size| size + self.overhead(member));
            let reduced = (mtu < max).then(|| describe_reduced_mtu(&member.name, to, mtu, max));
            cx.diagnostics.set_problem(Topic::Path(to), reduced);
        }
        let is_isolated = !down.is_empty() && down == peers;
        let unreachable: BTreeSet<_> = unreachable.into_iter().take(UNREACHABLE_MAX).collect();
        let own = &cx.attributes.own;
        if (&own.unreachable, own.is_isolated) != (&unreachable, is_isolated) {
            cx.attributes
                .edit(|own| (own.unreachable, own.is_isolated) = (unreachable, is_isolated));
            cx.dirty.announcements = true;
        }
        cx.diagnostics.problems.retain(|subject, _| {
            let Subject::Released(topic) = subject else { return true };
            if let Topic::Data(to) = topic {
                return down.contains(to);
            }
            !matches!(topic, Topic::Path(to) if !peers.contains(to))
        });
    }

    /// Updates the path monitor's targets and limits each peer's MTU to its path MTU.
    pub(super) fn apply_path_mtus(
        &self,
        cx: &mut Context,
        mut peers: Vec<Peer>,
        own_mtu: u16,
    ) -> Vec<Peer> {
        let targets = self.map.reachable(cx.identity.id).take(peers.len());
        let targets: Vec<_> =
            targets.map(|member| target(member, own_mtu, self.overhead(member) > 0)).collect();
        let ids: Vec<_> = targets.iter().map(|target| target.id).collect();
        self.paths.set_targets(targets);
        for (id, peer) in ids.into_iter().zip(&mut peers) {
            if let Some(mtu) = self.paths.mtu(id) {
                peer.mtu = peer.mtu.min(inner_mtu(mtu, peer.underlay.ip()));
            }
        }
        self.report_paths(cx);
        peers
    }
}

/// Converts a path report for the admin API.
pub(in crate::control) fn path_status(
    member: &Member,
    report: &PathReport,
    now: Instant,
) -> PathStatus {
    PathStatus {
        state: report.state,
        since_s: now.saturating_duration_since(report.since).as_secs(),
        rtt_us: report.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
        loss: report.loss,
        mtu: report.mtu,
        mtu_max: report.max,
        pod_mtu: inner_mtu(report.mtu, member.underlay),
        pod_mtu_back: report.back,
    }
}

fn target(member: &Member, own_mtu: u16, is_encrypted: bool) -> PathTarget {
    let max = own_mtu.min(member.underlay_mtu);
    PathTarget {
        id: member.id,
        to: SocketAddr::new(member.underlay, member.vxlan_port),
        vtep_mac: member.vtep_mac,
        max: if is_encrypted { before_encryption(max) } else { max },
        // A VXLAN endpoint that is not a Weft daemon does not answer probes.
        answers: PeerCapabilities::of(member).runs_weft,
    }
}

fn describe_blocked(member: &Member) -> String {
    format!(
        "the pods of node {} are unreachable, because one of the two nodes requires encryption and \
         the other has none: set `mode` under [encryption] on both",
        member.name
    )
}

fn describe_down(member: &Member) -> String {
    let Profile { name, underlay, vxlan_port, .. } = &*member.profile;
    format!(
        "data path to node {name} ({underlay}) is down although the node is alive: its pods are \
         unreachable. Check that UDP port {vxlan_port} is open between the nodes in both \
         directions. Tunnel packets are untracked, so a rule for conntrack state NEW misses them. \
         A node behind a firewall that admits only replies needs `nat = \"always\"` under [sites]"
    )
}

fn describe_down_across_nat(member: &Member) -> String {
    format!(
        "data path to node {} is down although the node is alive: its pods are unreachable. See PATH in \
         `weft nodes` on both nodes, and `weft counters` on their relay",
        member.name
    )
}

fn describe_reduced_mtu(name: &str, to: IpAddr, mtu: u16, both: u16) -> String {
    format!(
        "path MTU to node {name} ({to}) is {mtu} bytes, below the interface MTU of {both}: pod \
         traffic is limited to it. Find the link with the smaller MTU, or set `mtu = {mtu}` \
         under [underlay]"
    )
}

/// Returns whether the path is up, or `None` if it is untested.
pub(crate) fn is_up(state: PathState) -> Option<bool> {
    match state {
        PathState::Untested => None,
        PathState::Up => Some(true),
        PathState::Down => Some(false),
    }
}
