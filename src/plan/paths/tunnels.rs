//! The tunnel to each other node: whether it is encrypted, its MTU, and its problems.

mod encrypted_hosts;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use api::encryption::PlaintextCause;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use conf::EncryptionMode;
use overlay::alias::{is_alias, is_public};
use overlay::node_id::NodeId;
use overlay::path::peers::PathTarget;
use overlay::path::probe::{PathReport, PathState};
use overlay::subnet::{Member, Profile, inner_mtu};
use overlay::wireguard::{Key, OVERHEAD, PlaintextScope};
use vswitch::mac::Mac;
use vswitch::tables::Peer;

use self::encrypted_hosts::EncryptedHosts;
use super::grace::{self, Grace};
use super::loss;
use super::mtu::before_encryption;
use super::unattended::Unattended;
use crate::addresses::Addresses;
use crate::draft::{Draft, Subject};
use crate::inputs::Handover;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::ports::Bypass;
use crate::inputs::stored::Ledger;

/// Maximum number of unreachable nodes that a node advertises by name.
const UNREACHABLE_MAX: usize = 32;

/// The tunnels of a node.
#[derive(Debug, Default)]
pub struct Tunnels {
    /// The peers whose datagrams are encrypted.
    pub sessions: Vec<Session>,
    /// Where datagrams may go without a session.
    pub plaintext: PlaintextScope,
    /// A peer with a session, if encryption is required. The pods' routes to it show whether they use the tunnel.
    pub watched: Option<IpAddr>,
    /// The peers whose paths are probed.
    pub targets: Vec<PathTarget>,
    /// Those whose probes get no answer.
    pub down: BTreeSet<NodeId>,
    /// Whether this daemon has just restarted, or a peer has just disappeared.
    pub is_in_grace: bool,
    pub(super) peers: Vec<Peer>,
    /// The addresses of nodes whose encrypted tunnel is missing. Pods must not reach them beside it.
    pub(super) withheld: BTreeSet<IpAddr>,
    pub(super) grace: Grace,
    unattended: Unattended,
    encrypted_hosts: EncryptedHosts,
}

/// An encrypted tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The peer's socket.
    pub to: SocketAddr,
    /// Its public key. Until that arrives, nothing is sent.
    pub key: Option<Key>,
}

/// How the packets to a peer are protected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Not at all.
    Plaintext(PlaintextCause),
    /// Both nodes encrypt.
    Encrypted,
    /// One node requires encryption and the other has `auto` or `off`, so no packet passes.
    Mismatch,
}

impl Protection {
    /// Returns the protection between `peer` and a node that has this `mode` and advertises `address`. Both
    /// nodes come to the same result, because it depends only on their records.
    pub fn between(mode: EncryptionMode, address: Option<IpAddr>, peer: &Member) -> Self {
        let theirs = PeerCapabilities::of(peer);
        let has_public_end = address.is_none_or(is_public) || is_public(peer.underlay);

        let cause = if Self::is_mismatch(mode, peer) {
            return Self::Mismatch;
        } else if mode.ignores_addresses() && theirs.encrypts {
            return Self::Encrypted;
        } else if mode == EncryptionMode::Off {
            PlaintextCause::Off
        } else if !has_public_end && (mode == EncryptionMode::Auto || theirs.encrypts_public) {
            PlaintextCause::Private
        } else if !theirs.runs_weft {
            PlaintextCause::Foreign
        } else if mode == EncryptionMode::Auto && !theirs.knows_automatic_encryption {
            PlaintextCause::OlderRelease
        } else if !theirs.encrypts && !theirs.encrypts_public {
            PlaintextCause::PeerOff
        } else {
            return Self::Encrypted;
        };
        Self::Plaintext(cause)
    }

    /// Whether [`Protection::between`] is a mismatch, which does not depend on addresses.
    pub fn is_mismatch(mode: EncryptionMode, peer: &Member) -> bool {
        let is_unmet = mode == EncryptionMode::Require && !PeerCapabilities::of(peer).encrypts;
        is_unmet || refuses(mode, peer)
    }

    fn of(draft: &Draft<'_>, peer: &Member) -> Self {
        Self::between(draft.config.encryption.mode, own_address(draft), peer)
    }
}

/// Returns the address that the peers send to.
fn own_address(draft: &Draft<'_>) -> Option<IpAddr> {
    let advertised = draft.advertised_address().or(draft.config.advertise.address);
    advertised.or_else(|| draft.underlay_address())
}

/// Whether the tunnel to `member` is encrypted, or would be if that node were running.
pub(crate) fn is_encrypted(draft: &Draft<'_>, member: &Member) -> bool {
    Protection::of(draft, member) == Protection::Encrypted
}

/// Returns where the workers may send plaintext. That includes the probes of a peer that refuses them.
fn plaintext_scope(draft: &Draft<'_>) -> PlaintextScope {
    if draft.config.encryption.mode != EncryptionMode::Auto {
        return PlaintextScope::Anywhere;
    }

    let unencrypted = draft.map.members.values().filter(|member| !is_encrypted(draft, member));
    let peers = unencrypted.map(|member| member.underlay);
    if own_address(draft).is_none_or(is_public) {
        PlaintextScope::Only(peers.collect())
    } else {
        PlaintextScope::PrivateOr(peers.filter(|peer| is_public(*peer)).collect())
    }
}

/// Whether other nodes may send this node encrypted packets.
pub(crate) fn encrypts_any(draft: &Draft<'_>) -> bool {
    draft.encrypts() || draft.map.members.values().any(|member| is_encrypted(draft, member))
}

/// Returns the live peers that require encryption, if this node has `auto` or `off`. Nothing is sent to them.
pub(crate) fn refusing<'a>(draft: &Draft<'a>) -> impl Iterator<Item = &'a Member> + use<'a> {
    let mode = draft.config.encryption.mode;
    draft.peers().filter(move |peer| refuses(mode, peer))
}

fn refuses(mode: EncryptionMode, peer: &Member) -> bool {
    !mode.ignores_addresses() && PeerCapabilities::of(peer).requires_encryption
}

/// Describes a pod that reaches other nodes through a container runtime's bridge. A pod with an interface
/// on one of the host's subnets is a machine of that network.
fn pod_beside_tunnel(draft: &Draft<'_>) -> Option<String> {
    let is_private = |bypass: &&Bypass| !draft.host.subnets.is_on_link(bypass.source);
    let Bypass { pod, owner, source } = draft.ports.bypasses.iter().find(is_private)?;

    Some(format!(
        "pod {pod} reaches the node {owner} unencrypted, through its other interface with {source}. Remove that \
         interface, or give Weft's the default route"
    ))
}

impl Tunnels {
    pub(crate) fn plan(draft: &mut Draft<'_>, addresses: &Addresses, previous: &Self) -> Self {
        let mut tunnels = Self {
            grace: previous.grace.clone(),
            unattended: previous.unattended.clone(),
            encrypted_hosts: previous.encrypted_hosts.clone(),
            plaintext: plaintext_scope(draft),
            ..Self::default()
        };
        draft.own.unreachable.clear();

        let underlay = draft.host.underlay.as_ref().filter(|_| draft.phase.may_reach_peers());
        for member in draft.peers() {
            let protection = Protection::of(draft, member);
            if protection == Protection::Encrypted {
                tunnels.sessions.push(Session::with(draft, member));
            }
            if let Some(underlay) = underlay {
                tunnels.add(draft, member, protection, underlay.mtu);
            }
        }

        let first = tunnels.sessions.first().filter(|_| draft.requires_encryption());
        tunnels.watched = first.map(|session| session.to.ip());
        draft.report(Subject::UnencryptedPod, pod_beside_tunnel(draft));

        let unreachable = std::mem::take(&mut draft.own.unreachable);
        draft.own.is_isolated =
            !unreachable.is_empty() && unreachable.len() == tunnels.targets.len();
        draft.own.unreachable = unreachable.into_iter().take(UNREACHABLE_MAX).collect();

        tunnels.unattended.follow(draft, &tunnels.peers);
        if underlay.is_some() {
            // A restored node first has to be in the map, so that its pods are known.
            let kept = tunnels.unattended.peers();
            let listed = kept.filter(|(id, _)| draft.map.members.contains_key(id));
            tunnels.peers.extend(listed.map(|(_, peer)| peer));
        }
        draft.report(Subject::Unattended, tunnels.unattended.problem(draft.now));

        tunnels.withheld = tunnels.encrypted_hosts.follow(draft, addresses, &tunnels.peers);
        draft.report(Subject::EncryptedNodes, encrypted_hosts::problem(draft, &tunnels.withheld));

        tunnels.grace.follow(draft, &tunnels.peers);
        tunnels.is_in_grace = tunnels.grace.lasts(draft.run);
        draft.own.is_handing_over = match draft.run.handover {
            Some(Handover::Giving) => true,
            Some(Handover::Taken) => grace::awaits_all(draft.run),
            None => false,
        };

        tunnels
    }

    /// Adds the tunnel to a live peer, and reports its problems.
    fn add(
        &mut self,
        draft: &mut Draft<'_>,
        member: &Member,
        protection: Protection,
        own_mtu: u16,
    ) {
        let to = SocketAddr::new(member.underlay, member.vxlan_port);
        let is_encrypted = protection == Protection::Encrypted;
        let both = own_mtu.min(member.underlay_mtu);
        let max = if is_encrypted { before_encryption(both) } else { both };
        self.targets.push(PathTarget {
            id: member.id,
            to,
            vtep_mac: member.vtep_mac,
            max,
            // A VXLAN endpoint that is not a Weft daemon does not answer probes.
            answers: PeerCapabilities::of(member).runs_weft,
        });

        let probes = draft.probes;
        let report = probes.paths.get(&member.id);
        if !refuses(draft.config.encryption.mode, member) {
            let mtu = report.map_or(max, |report| report.mtu.min(max));
            self.peers.push(Peer {
                name: member.name.clone(),
                underlay: to,
                vtep_mac: member.vtep_mac,
                mtu: inner_mtu(mtu, member.underlay),
                leases: member.prefixes().collect(),
            });
        }

        let is_down = report.is_some_and(|report| report.state == PathState::Down);
        if is_down {
            self.down.insert(member.id);
        }
        if is_down || protection == Protection::Mismatch {
            draft.own.unreachable.insert(member.id);
            let problem = describe_down(draft, member, protection);
            draft.report(Subject::PathDown(member.underlay), Some(problem));
        }

        let overhead = if is_encrypted { OVERHEAD } else { 0 };
        let report = report.filter(|report| !loss::may_have_lowered_mtu(report, draft.now));
        let problem = report.and_then(|report| describe_reduced_mtu(member, report, overhead));
        draft.report(Subject::PathNarrow(member.underlay), problem);
    }

    /// The nodes that stay peers although gossip has lost them, because their kernel forwards.
    pub fn unattended(&self) -> impl Iterator<Item = NodeId> {
        self.unattended.peers().map(|(id, _)| id)
    }

    /// Whether a node will be one of them if its daemon is down and its kernel answers.
    pub fn may_be_kept(&self, id: NodeId) -> bool {
        self.unattended.may_be_kept(id)
    }

    /// The kept nodes that gossip does not list, because it has restarted.
    pub(crate) fn restored(&self) -> impl Iterator<Item = &Member> {
        self.unattended.restored()
    }

    pub(crate) fn save(&self, ledger: &mut Ledger) {
        self.unattended.save(ledger);
        self.encrypted_hosts.save(ledger);
    }

    /// The VTEP addresses of the nodes whose kernel is probed for that.
    pub(crate) fn watched(&self) -> &BTreeSet<Mac> {
        self.unattended.watched()
    }

    /// Those of them that gossip has lost.
    pub(crate) fn gone(&self, draft: &Draft<'_>) -> Vec<Peer> {
        self.unattended.gone(draft)
    }

    /// Those of the nodes that a key rotation may have evicted.
    pub(crate) fn evicted(&self) -> &BTreeSet<Mac> {
        &self.unattended.evicted
    }

    /// Whether the path to the node at `address` is probed.
    pub fn probes(&self, address: IpAddr) -> bool {
        self.targets.iter().any(|target| target.to.ip() == address)
    }
}

impl Session {
    fn with(draft: &Draft<'_>, peer: &Member) -> Self {
        let attributes = draft.attributes.others.get(&peer.id);
        let bytes = attributes.and_then(|node| BASE64_STANDARD.decode(&node.tunnel_key).ok());
        Self {
            to: SocketAddr::new(peer.underlay, peer.vxlan_port),
            key: bytes.and_then(|bytes| bytes.try_into().ok()),
        }
    }
}

fn describe_down(draft: &Draft<'_>, member: &Member, protection: Protection) -> String {
    let Profile { name, underlay, vxlan_port, .. } = &*member.profile;
    if protection == Protection::Mismatch {
        format!(
            "the pods of node {name} are unreachable, because one of the two nodes requires encryption and \
             the other has \"auto\" or \"off\": set `mode` under [encryption] on both"
        )
    } else if draft.has_alias() || is_alias(*underlay) {
        format!(
            "data path to node {name} is down: its pods are unreachable. If the node is running, see PATH in \
             `weft nodes` on both nodes, and `weft counters` on their relay"
        )
    } else {
        let untracked = match draft.requires_encryption() {
            true => "",
            false => {
                "Tunnel packets are untracked, so a rule for conntrack state NEW misses them. "
            }
        };
        format!(
            "data path to node {name} ({underlay}) is down: its pods are unreachable. If the node is \
             running and not overloaded, check that UDP port {vxlan_port} is open between the nodes in both \
             directions. {untracked}\
             A node that needs a relay, or whose firewall admits only replies, needs `nat = \"always\"` under [sites]"
        )
    }
}

/// Path MTUs exclude the `overhead` of encryption.
fn describe_reduced_mtu(member: &Member, report: &PathReport, overhead: u16) -> Option<String> {
    let Profile { name, underlay, .. } = &*member.profile;
    let mtu = report.mtu + overhead;
    let both = report.max + overhead;
    let ipv6 = match inner_mtu(report.mtu, *underlay) < super::mtu::IPV6_MTU_MIN {
        true => ". That is too little for IPv6 between pods, whatever the setting",
        false => "",
    };

    (mtu < both).then(|| {
        format!(
            "path MTU to node {name} ({underlay}) is {mtu} bytes, below the interface MTU of {both}: pod \
             traffic is limited to it. Find the link with the smaller MTU, or set `mtu = {mtu}` \
             under [underlay]{ipv6}"
        )
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use conf::EncryptionMode::{Auto, Off, Prefer, Require};
    use overlay::subnet::MemberState;

    use super::*;
    use crate::inputs::peer_capabilities::userspace_software;
    use crate::testing::{AUTOMATIC, Node, id, member};

    #[test]
    fn a_tunnel_follows_the_modes_of_both_ends() {
        for (mode, peer, protection, mtu) in [
            ("auto", AUTOMATIC, Protection::Encrypted, Some(1418)),
            ("auto", "weft/0.1.3", Protection::Plaintext(PlaintextCause::OlderRelease), Some(1450)),
            ("auto", "weft/9+wg.only", Protection::Mismatch, None),
            ("off", "weft/0.1.3+wg", Protection::Plaintext(PlaintextCause::Off), Some(1450)),
            ("off", "weft/0.1.3+wg.only", Protection::Mismatch, None),
            ("prefer", "weft/0.1.3", Protection::Plaintext(PlaintextCause::PeerOff), Some(1450)),
            ("prefer", "weft/0.1.3+wg", Protection::Encrypted, Some(1418)),
            ("require", "weft/0.1.3", Protection::Mismatch, Some(1450)),
        ] {
            let mut node = Node::new(&format!("encryption.mode = '{mode}'")).with_peer(2, peer);
            let plan = node.plan();

            let is_reported = plan.problems.contains_key(&Subject::PathDown([192, 0, 2, 2].into()));
            assert_eq!(is_reported, protection == Protection::Mismatch, "{mode} with {peer}");
            assert_eq!(plan.attributes.is_isolated, is_reported);
            assert_eq!(
                plan.tunnels.sessions.len(),
                usize::from(protection == Protection::Encrypted)
            );
            assert_eq!(plan.tables().peers().first().map(|peer| peer.mtu), mtu);
        }
    }

    fn member_at(address: &str, software: &str) -> Member {
        let mut member = member(2, software);
        Arc::make_mut(&mut member.profile).underlay = address.parse().unwrap();
        member
    }

    #[test]
    fn the_default_encrypts_a_tunnel_with_a_public_address_at_either_end() {
        let plaintext = Protection::Plaintext;
        for (own, theirs, software, expected) in [
            ("192.0.2.1", "192.0.2.2", AUTOMATIC, Protection::Encrypted),
            ("10.0.0.1", "192.0.2.2", AUTOMATIC, Protection::Encrypted),
            ("192.0.2.1", "10.0.0.2", "weft/9+wg", Protection::Encrypted),
            ("fd00::1", "2001:db8::2", AUTOMATIC, Protection::Encrypted),
            ("10.0.0.1", "198.19.0.2", AUTOMATIC, plaintext(PlaintextCause::Private)),
            ("fd00::1", "fd00::2", "weft/9+wg", plaintext(PlaintextCause::Private)),
            ("192.0.2.1", "192.0.2.2", "weft/9+ebpf", plaintext(PlaintextCause::PeerOff)),
            ("192.0.2.1", "192.0.2.2", "weft/0.1.3+wg", plaintext(PlaintextCause::OlderRelease)),
            ("192.0.2.1", "192.0.2.2", "", plaintext(PlaintextCause::Foreign)),
        ] {
            let peer = member_at(theirs, software);
            let found = Protection::between(EncryptionMode::default(), own.parse().ok(), &peer);
            assert_eq!(found, expected, "{own} with {software} at {theirs}");
        }
    }

    #[test]
    fn both_ends_of_a_tunnel_agree() {
        let ends =
            [Auto, Off, Prefer, Require].map(|mode| [(mode, "10.0.0.1"), (mode, "192.0.2.1")]);
        let seen = |(mode, address): (_, &str), (their_mode, theirs)| {
            let peer = member_at(theirs, &userspace_software(their_mode));
            std::mem::discriminant(&Protection::between(mode, address.parse().ok(), &peer))
        };

        for &one in ends.as_flattened() {
            for &other in ends.as_flattened() {
                assert_eq!(seen(one, other), seen(other, one), "{one:?} with {other:?}");
            }
        }
    }

    #[test]
    fn a_private_node_leaves_only_its_private_tunnels_to_the_kernel() {
        let mut node = Node::new("").with_peer(2, AUTOMATIC).with_peer(3, AUTOMATIC);
        let [own, private, public] =
            [[10, 0, 0, 1], [10, 0, 0, 2], [192, 0, 2, 3]].map(IpAddr::from);
        node.host.has_fast_path = true;
        node.host.underlay.as_mut().unwrap().address = own;
        Arc::make_mut(&mut node.member(1).profile).underlay = own;
        Arc::make_mut(&mut node.member(2).profile).underlay = private;

        let plan = node.plan();
        let kernel = plan.kernel.as_ref().unwrap();
        assert_eq!(kernel.fast_peers, [id(2).vtep_mac()].into());
        assert_eq!(kernel.encrypted_peers, [id(3).vtep_mac()].into());
        assert_eq!(plan.host.interface.as_ref().unwrap().mtu, 1450);
        assert_eq!(Vec::from_iter(plan.tables().peers().iter().map(|peer| peer.mtu)), [1450, 1418]);
        assert!(
            plan.tunnels.plaintext.contains(private) && !plan.tunnels.plaintext.contains(public)
        );
    }

    #[test]
    fn an_encrypted_node_is_not_kept_because_its_kernel_answers_another() {
        let mut node = Node::new("").with_peer(2, AUTOMATIC).with_peer(3, AUTOMATIC);
        node.member(2).state = MemberState::Dead;
        node.attributes_of(3).unattended.insert(id(2));
        assert_eq!(node.plan().tunnels.unattended().count(), 0);
    }

    #[test]
    fn a_narrow_path_is_not_reported_if_loss_may_have_caused_it() {
        for (loss, age_s, is_reported) in [(0.0, 60, true), (0.5, 60, false), (0.5, 5, true)] {
            let mut node = Node::new("").with_peer(2, "weft/9");
            let report = PathReport {
                state: PathState::Up,
                since: node.now,
                rtt: None,
                loss: Some(loss),
                mtu: 1400,
                max: 1500,
                back: None,
            };
            node.probes.paths.insert(id(2), report);
            node.wait(age_s);

            let subject = Subject::PathNarrow([192, 0, 2, 2].into());
            assert_eq!(node.plan().problems.contains_key(&subject), is_reported, "{loss} {age_s}");
        }
    }

    #[test]
    fn a_dead_path_between_nodes_without_an_alias_names_the_way_to_a_relay() {
        let peer = member(2, "weft/9+wg.only");
        let text =
            Node::new("").with_draft(|draft| describe_down(draft, &peer, Protection::Encrypted));
        assert!(text.contains("`nat = \"always\"` under [sites]"), "{text}");
    }
}
