//! The traffic that is held back because the nodes' views may differ.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use overlay::gossip::replicates_entries;
use overlay::path::probe::PathState;
use vswitch::mac::Mac;
use vswitch::service::{Frontend, Protocol, Service, ServicePort, ServiceTable};
use vswitch::tables::{Peer, PortRange};

use crate::addresses::{Addresses, NEWS_TIME, is_external};
use crate::compile::exposure::Exposed;
use crate::draft::Draft;
use crate::inputs::attributes::HostPortRange;
use crate::inputs::peer_capabilities::PeerCapabilities;

const ALL_NAMESPACES: &str = "*";

/// What has just changed on this node.
#[derive(Debug, Default)]
pub(crate) struct News {
    addresses: Recent<IpAddr>,
    /// The same addresses. They stay recent while a peer that has to hear of them may be out of touch.
    frontend_addresses: Recent<IpAddr>,
    egress_addresses: Recent<IpAddr>,
    frontends: Recent<Exposed>,
    /// The table that has these frontends.
    services: Option<Arc<ServiceTable>>,
}

/// A set that knows its recent changes.
#[derive(Debug, Clone)]
struct Recent<T> {
    /// `None` before the first ones, which do not count as recent.
    all: Option<Arc<BTreeSet<T>>>,
    /// Each with the time at which that stops being recent.
    added: BTreeMap<T, Instant>,
    removed: BTreeMap<T, Instant>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { all: None, added: BTreeMap::new(), removed: BTreeMap::new() }
    }
}

impl<T: Ord + Copy> Recent<T> {
    /// Returns the set with the `changed` members, or with the same ones.
    fn next(&self, changed: Option<BTreeSet<T>>, now: Instant) -> Self {
        let mut next = self.clone();
        next.added.retain(|_, until| now < *until);
        next.removed.retain(|_, until| now < *until);

        if let Some(all) = changed {
            let before = self.all.as_deref().unwrap_or(&all);
            next.added.extend(all.difference(before).map(|member| (*member, now + NEWS_TIME)));
            next.removed.extend(before.difference(&all).map(|member| (*member, now + NEWS_TIME)));
            next.all = Some(Arc::new(all));
        }
        next
    }

    /// Treats the recent additions as made just now.
    fn renew(&mut self, now: Instant) {
        self.added.values_mut().for_each(|until| *until = now + NEWS_TIME);
    }
}

impl News {
    pub(crate) fn plan(draft: &Draft<'_>, previous: &Self) -> Self {
        let compiled = draft.compiled;
        let is_needed =
            (draft.requires_encryption() || draft.has_policies()) && compiled.is_synced();
        let is_same = |before: &Arc<ServiceTable>| Arc::ptr_eq(before, &compiled.services);
        let has_changed = is_needed && !previous.services.as_ref().is_some_and(is_same);
        let frontends = has_changed.then(|| compiled.service_tables.exposed().collect());
        let egress = draft.state.egress_addresses().iter().flat_map(|object| &object.addresses);

        let mut frontend_addresses = previous.frontend_addresses.clone();
        if draft.peers().next().is_none() || has_silent_peer(draft) {
            frontend_addresses.renew(draft.now);
        }

        Self {
            addresses: previous.addresses.next(Some(draft.host.addresses.clone()), draft.now),
            frontend_addresses: frontend_addresses
                .next(Some(draft.host.addresses.clone()), draft.now),
            egress_addresses: previous
                .egress_addresses
                .next(Some(egress.copied().collect()), draft.now),
            frontends: if is_needed {
                previous.frontends.next(frontends, draft.now)
            } else {
                Recent::default()
            },
            services: is_needed.then(|| Arc::clone(&compiled.services)),
        }
    }

    /// Returns the endpoints of the frontends that other hosts would still reach in plaintext, if encryption is required.
    pub(super) fn endpoints(&self, draft: &Draft<'_>) -> Option<BTreeSet<SocketAddr>> {
        if !draft.requires_encryption() {
            return None;
        }

        let addresses = &self.frontend_addresses.added;
        let has_added = |frontend| self.frontends.added.contains_key(&frontend);
        let is_new = |service: &ServicePort, frontend: &Frontend| match frontend.place() {
            (Some(address), port) => {
                addresses.contains_key(&address)
                    || has_added(Exposed::Address(address))
                    || has_added(Exposed::Port(address, service.protocol, port))
            }
            (None, port) => {
                !addresses.is_empty()
                    || has_added(Exposed::NodePort(service.family, service.protocol, port))
            }
        };

        let services = draft.compiled.services.services().map(Service::spec);
        let new = services.filter(|service| service.frontends.iter().any(|it| is_new(service, it)));
        let endpoints = new.flat_map(|service| &service.endpoints);
        Some(endpoints.map(|endpoint| SocketAddr::new(endpoint.address, endpoint.port)).collect())
    }

    /// Whether other nodes may still use an egress address that has been deleted.
    pub(crate) fn has_lost_egress_address(&self) -> bool {
        !self.egress_addresses.removed.is_empty()
    }

    /// Returns the host's addresses that the other nodes' policies do not mistake for external ones.
    pub(crate) fn announced(&self, draft: &Draft<'_>) -> BTreeSet<IpAddr> {
        let all = draft.host.addresses.iter().copied();
        let older = all.filter(|address| !self.addresses.added.contains_key(address));

        // No tunnel leads to this node before its underlay address is known.
        older.chain(draft.underlay_address()).collect()
    }
}

/// Whether a live peer that requires encryption does not answer through the tunnel, as when it has yet
/// to learn this node's new address.
fn has_silent_peer(draft: &Draft<'_>) -> bool {
    let mut peers = draft.peers().filter(|peer| PeerCapabilities::of(peer).requires_encryption);
    peers
        .any(|peer| draft.probes.paths.get(&peer.id).is_none_or(|path| path.state != PathState::Up))
}

/// Returns the host ports at each address of the nodes without a tunnel, and the ports at the former addresses
/// of Services, if any policy exists.
pub(super) fn of_absent_nodes(
    draft: &Draft<'_>,
    addresses: &Addresses,
    news: &News,
    peers: &[Peer],
    tunnelled: &BTreeMap<IpAddr, IpAddr>,
) -> BTreeMap<IpAddr, Vec<PortRange>> {
    if !draft.has_policies() {
        return BTreeMap::new();
    }

    let underlays = peers.iter().map(|peer| peer.underlay.ip());
    let reached = BTreeSet::from_iter(underlays.chain(draft.advertised_address()));
    let has_tunnel = |address| reached.contains(tunnelled.get(&address).unwrap_or(&address));

    let absent = addresses.of_absent_nodes(|underlay| reached.contains(&underlay));
    let absent =
        absent.filter(|address| !has_tunnel(*address) && !draft.host.addresses.contains(address));
    let mut absent = BTreeMap::from_iter(absent.map(|address| (address, Vec::new())));

    for &HostPortRange(address, protocol, first, last) in &addresses.host_ports {
        absent
            .entry(address)
            .and_modify(|ports| ports.push(PortRange { protocol, ports: first..=last }));
    }

    for frontend in news.frontends.removed.keys() {
        let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
        let (address, protocols, ports) = match *frontend {
            Exposed::Address(address) => (address, all.to_vec(), 0..=u16::MAX),
            Exposed::Port(address, protocol, port) => (address, vec![protocol], port..=port),
            Exposed::NodePort(..) => continue,
        };
        let ranges =
            protocols.iter().map(|it| PortRange { protocol: it.number(), ports: ports.clone() });
        if !addresses.is_of_node(address) && !draft.host.addresses.contains(&address) {
            absent.entry(address).or_default().extend(ranges);
        }
    }
    absent
}

/// Returns the addresses of the nodes that run Weft without encryption, if this node requires it.
pub(super) fn plaintext_hosts(draft: &Draft<'_>, addresses: &Addresses) -> BTreeSet<IpAddr> {
    let is_blocked = |peer: PeerCapabilities| peer.runs_weft && !peer.encrypts;
    let peers = draft.peers().filter(|_| draft.requires_encryption());
    let blocked = peers.filter(|peer| is_blocked(PeerCapabilities::of(peer)));

    let hosts = blocked.flat_map(|peer| addresses.further_of(peer.id).chain([peer.underlay]));
    hosts.filter(|host| !is_external(draft.config, *host)).collect()
}

/// Returns the namespaces whose policies this node only audits, as it advertises them.
pub(crate) fn audited(draft: &Draft<'_>) -> BTreeSet<String> {
    match draft.config.policy.audit {
        true => [ALL_NAMESPACES.to_owned()].into(),
        false => draft.config.policy.audit_namespaces.iter().cloned().collect(),
    }
}

/// Returns the VTEP addresses of the nodes that enforce any of those, or have yet to say.
pub(super) fn stricter_nodes(draft: &Draft<'_>) -> BTreeSet<Mac> {
    let own = audited(draft);
    let is_stricter = |id| {
        let theirs = draft.attributes_of(id).and_then(|node| node.audited.as_ref());
        theirs.is_none_or(|theirs| !theirs.contains(ALL_NAMESPACES) && !own.is_subset(theirs))
    };

    let peers = draft.peers().filter(|peer| !own.is_empty() && replicates_entries(&peer.software));
    peers.filter(|peer| is_stricter(peer.id)).map(|peer| peer.vtep_mac).collect()
}

#[cfg(test)]
mod tests {
    use conf::EncryptionMode;
    use overlay::subnet::MemberState;

    use super::*;
    use crate::inputs::peer_capabilities::userspace_software;
    use crate::testing::{DENY_ALL, ENCRYPTING, Node, REQUIRE};

    #[test]
    fn only_policies_close_the_host_ports_of_an_absent_node() {
        let address = IpAddr::from([192, 0, 2, 2]);
        let mut node = Node::new("").with_peer(2, "weft/9");
        node.attributes_of(2).host_ports = vec![HostPortRange(address, 6, 80, 81)];
        node.member(2).state = MemberState::Dead;
        assert!(node.plan().paths().precautions.absent.is_empty());

        node.apply(DENY_ALL);
        node.member(2).state = MemberState::Alive;
        assert!(node.plan().paths().precautions.absent.is_empty());

        node.phase = api::LeasePhase::Returning;
        assert_eq!(
            node.plan().paths().precautions.absent.len(),
            1,
            "it is alive, but has no tunnel"
        );

        node.phase = api::LeasePhase::Held;
        node.member(2).state = MemberState::Dead;
        node.wait(100);
        node.wait(100);
        let expected = [(address, vec![PortRange { protocol: 6, ports: 80..=81 }])];
        assert_eq!(node.plan().paths().precautions.absent, expected.into());
    }

    #[test]
    fn a_node_is_stricter_unless_it_audits_the_same_namespaces() {
        let mut node = Node::new("policy.audit_namespaces = ['shop']").with_peer(2, "weft/9");
        assert_eq!(node.plan().attributes.audited, Some(["shop".to_owned()].into()));
        assert_eq!(node.plan().paths().precautions.stricter.len(), 1);

        for (theirs, expected) in [(None, 1), (Some("*"), 0), (Some("shop"), 0), (Some("ops"), 1)] {
            node.attributes_of(2).audited = theirs.map(|name| [name.to_owned()].into());
            assert_eq!(node.plan().paths().precautions.stricter.len(), expected, "{theirs:?}");
        }
    }

    #[test]
    fn the_host_of_a_node_without_encryption_is_refused_unless_it_is_external() {
        let external = "[encryption]\nmode = 'require'\nexternal = ['192.0.2.2/32']";
        for (settings, software, refused) in [
            (REQUIRE, "weft/9", 1),
            (REQUIRE, ENCRYPTING, 0),
            (external, "weft/9", 0),
            ("", "weft/9", 0),
        ] {
            let mut node = Node::new(settings).with_peer(2, software);
            let hosts = node.plan().paths().precautions.plaintext_hosts.len();
            assert_eq!(hosts, refused, "{settings} {software}");
        }
    }

    const NODE_PORT: &str = "{apiVersion: v1, kind: Service, metadata: {name: a}, \
                             spec: {type: NodePort, ports: [{port: 80, nodePort: 30080}]}}\n---\n\
                             {apiVersion: v1, kind: Endpoints, metadata: {name: a}, \
                             subsets: [{addresses: [{ip: 10.244.1.2}], ports: [{port: 8080}]}]}";

    fn new_endpoints(node: &mut Node) -> BTreeSet<SocketAddr> {
        node.plan().paths().precautions.new_endpoints.clone().unwrap()
    }

    #[test]
    fn an_address_stays_new_while_a_peer_does_not_answer() {
        let mut node =
            Node::new(REQUIRE).with_peer(2, &userspace_software(EncryptionMode::Require));
        node.apply(NODE_PORT);
        assert!(new_endpoints(&mut node).is_empty());

        node.host.addresses.insert([192, 0, 2, 50].into());
        node.wait(20);
        assert_eq!(new_endpoints(&mut node).len(), 1);

        *node.member(2) = crate::testing::member(2, &userspace_software(EncryptionMode::Prefer));
        node.wait(6);
        assert!(new_endpoints(&mut node).is_empty());
    }

    #[test]
    fn a_node_port_is_new_for_five_seconds() {
        let mut node = Node::new(REQUIRE);
        node.plan();

        node.apply(NODE_PORT);
        node.wait(4);
        assert_eq!(new_endpoints(&mut node), [([10, 244, 1, 2], 8080).into()].into());
        node.wait(1);
        assert!(new_endpoints(&mut node).is_empty());
    }
}
