//! The further addresses of nodes, which pods reach through the tunnel.
//!
//! A node advertises them if it encrypts, or if pods would send to them without masquerading: it
//! drops pod addresses that arrive beside the tunnel. With `require`, anything else that is known
//! to be a node's is withheld from pods.

mod ledger;
mod saved;
mod withheld;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::cluster::names::reachable_address;
use conf::{EncryptionMode, ObjectSource, Settings};
use ipnetwork::IpNetwork;
use overlay::subnet::{Member, SubnetMap};
use vswitch::tables::Awaited;

pub(super) use self::withheld::Withheld;
use self::withheld::{ADVERTISED_MAX, Nodes, PORT_RANGES_MAX, is_external};
use super::attributes::Attributes;
use super::cluster::ClusterView;
use super::context::Context;
use super::diagnostics::Subject;
use super::encryption::refusing_peers;
use super::host::HostNetwork;
use super::node::{NodeState, gateway_v4, gateway_v6};
use super::prefixes::Prefixes;
use kernel::host::detour::{Detour, HostPortRange};
use kernel::host::private_link::{self, PrivateLink};
use plan::compile::exposure::Exposed;
use plan::inputs::peer_capabilities::PeerCapabilities;

/// What the live peers say about their addresses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PeerAddresses {
    /// The underlay address of the peer to which each further address is tunnelled.
    pub(super) owners: BTreeMap<IpAddr, IpAddr>,
    pub(super) with_node_ports: BTreeSet<IpAddr>,
    /// All addresses of the peers that refuse this node's plaintext.
    pub(super) refusing: Vec<IpNetwork>,
}

/// Whether a node with these settings advertises any address.
pub(super) fn are_advertised(config: &Settings) -> bool {
    config.encryption.mode != EncryptionMode::Off
        || !config.host.masquerade
        || !config.routing.no_masquerade.is_empty()
}

pub(super) fn is_unmasqueraded(config: &Settings, address: IpAddr) -> bool {
    !config.host.masquerade
        || config.routing.no_masquerade.iter().any(|range| range.contains(address))
}

/// Whether every live peer that encrypts has advertised its addresses. They arrive after the peer.
pub(super) fn are_known(cx: &Context, map: &SubnetMap) -> bool {
    let mut encrypting =
        map.reachable(cx.identity.id).filter(|peer| PeerCapabilities::of(peer).encrypts);
    encrypting.all(|peer| cx.attributes.others.contains_key(&peer.id))
}

/// Returns the first address of each live node's subnets and the addresses that it advertises, by its name.
pub(super) fn further(cx: &Context, map: &SubnetMap) -> BTreeMap<Arc<str>, BTreeSet<IpAddr>> {
    let of_node = |peer: &Member| {
        let gateways = peer.routes().map(|subnet| match subnet {
            IpNetwork::V4(subnet) => gateway_v4(subnet).into(),
            IpNetwork::V6(subnet) => gateway_v6(subnet).into(),
        });
        let advertised = cx
            .attributes
            .others
            .get(&peer.id)
            .into_iter()
            .flat_map(|attributes| &attributes.addresses);
        (
            peer.name.as_str().into(),
            advertised.copied().take(ADVERTISED_MAX).chain(gateways).collect(),
        )
    };
    map.reachable(cx.identity.id).chain(map.members.get(&cx.identity.id)).map(of_node).collect()
}

/// Returns the further addresses of the `absent` nodes. Connections to them wait for the tunnel too.
pub(super) fn of_absent(
    cx: &Context,
    map: &SubnetMap,
    absent: &[IpNetwork],
    awaited: Awaited,
) -> Vec<IpNetwork> {
    if awaited == Awaited::All && !are_known(cx, map) {
        return saved::everything();
    }
    let members = map
        .members
        .values()
        .filter(|member| !member.state.is_active() && absent.contains(&member.underlay.into()));
    let known = members.filter_map(|member| Some((member, cx.attributes.others.get(&member.id)?)));
    known
        .flat_map(|(member, attributes)| tunnelled(&cx.config, member, attributes))
        .map(IpNetwork::from)
        .collect()
}

/// Returns the further addresses of `peer` that pods reach through the tunnel.
fn tunnelled(
    config: &Settings,
    peer: &Member,
    attributes: &Attributes,
) -> impl Iterator<Item = IpAddr> {
    let encrypts =
        config.encryption.mode != EncryptionMode::Off && PeerCapabilities::of(peer).encrypts;
    let all = attributes.addresses.iter().copied().take(ADVERTISED_MAX);
    all.filter(move |address| {
        (encrypts && !is_external(config, *address)) || is_unmasqueraded(config, *address)
    })
}

/// The further addresses of nodes, with the parts that they come from.
pub(super) struct NodeAddresses<'a> {
    pub(super) withheld: &'a mut Withheld,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
    pub(super) host: &'a HostNetwork,
    pub(super) gossip: &'a SubnetMap,
}

impl NodeAddresses<'_> {
    /// Advertises the host's addresses, and tracks those that pods may reach only through the tunnel.
    pub(super) fn update(&mut self) {
        if !are_advertised(&self.cx.config) {
            return;
        }
        let mut own = self.aliases();
        let mut problem = (own.len() > ADVERTISED_MAX).then(|| {
            format!("this host has more than {ADVERTISED_MAX} addresses; pods reach the rest beside the tunnel")
        });
        own.truncate(ADVERTISED_MAX);
        let own = BTreeSet::from_iter(own);
        self.cx.dirty.tables |= own != self.cx.attributes.own.addresses;
        let mut host_ports = self.own_host_ports(&own);
        if host_ports.len() > PORT_RANGES_MAX {
            host_ports.truncate(PORT_RANGES_MAX);
            problem = Some(format!(
                "this node has more than {PORT_RANGES_MAX} ranges of host ports; other hosts reach the rest unencrypted"
            ));
        }
        let serving = self.cluster.service_tables().node_addresses().iter().copied();
        self.cx.attributes.edit(|attributes| {
            attributes.node_port_addresses =
                serving.filter(|address| own.contains(address)).collect();
            attributes.addresses = own;
            attributes.host_ports = host_ports;
        });
        if self.cx.config.encryption.mode == EncryptionMode::Require {
            let summary = |this: &Self| {
                (this.withheld.list(this.host.addresses()), this.withheld.host_ports())
            };
            let before = summary(self);
            problem = self.update_withheld().or(problem);
            self.cx.dirty.tables |= summary(self) != before;
        }
        self.cx.diagnostics.set_problem(Subject::EncryptedNodes, problem);
    }

    /// Returns the host ports that other hosts may reach through the tunnel.
    fn own_host_ports(&self, aliases: &BTreeSet<IpAddr>) -> Vec<HostPortRange> {
        if self.cx.config.encryption.mode == EncryptionMode::Off {
            return Vec::new();
        }
        let (nat, mut ports) = (self.node.nat(self.cx.identity.id), BTreeSet::new());
        for exposed in self.cluster.service_tables().all_exposed_host_ports() {
            let Exposed::Port(address, protocol, port) = exposed else { continue };
            if aliases.contains(&address) {
                ports.insert((address, protocol.number(), port));
            }
            if self.node.underlay_address() == Some(address) {
                ports.insert((nat.map_or(address, |nat| nat.public), protocol.number(), port));
            }
        }
        HostPortRange::merge(ports)
    }

    /// Returns what the host must send through the tunnel.
    pub(super) fn detour(&self) -> Detour {
        let mut tunnelled = self.withheld(&[]);
        tunnelled.retain(|prefix| prefix.prefix() > 0);
        let mut sources = BTreeSet::new();
        // Several nodes behind NAT may have the same private address.
        if !tunnelled.is_empty() && self.node.nat(self.cx.identity.id).is_none() {
            sources.extend(&self.cx.attributes.own.addresses);
            sources.extend(self.node.underlay_address());
        }
        let (host_ports, tunnel_port) =
            (self.withheld.host_ports(), self.cx.config.overlay.vxlan_port);
        Detour { tunnelled, host_ports, sources, hosts: BTreeSet::new(), tunnel_port }
    }

    /// Reports a local machine that pods miss because a node behind NAT has its address too.
    pub(super) fn check_private_addresses(&mut self) {
        if !are_advertised(&self.cx.config) {
            return;
        }
        let problem = match self.find_private_conflict() {
            Ok(conflict) => conflict.map(|address| {
                format!(
                    "pods cannot reach the machine {address} on this host's network, because a node \
                     behind NAT has the same address. List it in `external` under [encryption]"
                )
            }),
            Err(why) => Some(format!("cannot check the private addresses of nodes: {why:#}")),
        };
        self.cx.diagnostics.set_problem(Subject::PrivateAddresses, problem);
    }

    fn find_private_conflict(&mut self) -> anyhow::Result<Option<IpAddr>> {
        let (own, subnets) = (self.cx.identity.id, self.host.subnets());
        let link =
            self.node.nat(own).map(|nat| PrivateLink::read(nat.private, subnets)).transpose()?;
        self.cx.attributes.edit(|attributes| attributes.private_link = link);
        let peers =
            self.cx.attributes.peers(self.node.map(), own).filter_map(|(peer, attributes)| {
                let link = attributes.private_link.as_ref()?;
                let is_tunnelled = tunnelled(&self.cx.config, peer, attributes)
                    .any(|address| address == link.address);
                (is_tunnelled && !self.host.addresses().contains(&link.address)).then_some(link)
            });
        private_link::find_conflict(peers, subnets)
    }

    /// Returns a problem, if there is any.
    fn update_withheld(&mut self) -> Option<String> {
        let (config, cluster) = (&self.cx.config, self.cluster.shared());
        let state = cluster.read();
        let nodes = Nodes {
            config,
            own: self.cx.identity.id,
            map: self.gossip,
            attributes: &self.cx.attributes,
            state: &state,
            are_listed: config.objects.source == ObjectSource::Kubernetes
                && self.cluster.is_synced(),
            have_attributes: are_known(self.cx, self.gossip),
        };
        let prefixes = Prefixes { cx: self.cx, node: self.node, cluster: self.cluster };
        self.withheld.update(&nodes, |prefix| prefixes.fault(prefix).is_none(), Instant::now())
    }

    /// Returns the host's addresses that other nodes' pods must not reach beside the tunnel.
    fn aliases(&self) -> Vec<IpAddr> {
        let config = &self.cx.config;
        let ranges = [&config.lease.ranges, self.cluster.service_tables().ranges()].concat();
        // Behind NAT, the record in gossip does not have the underlay address.
        let known = self.gossip.members.get(&self.cx.identity.id).map(|member| member.underlay);
        let is_alias = |address: &IpAddr| {
            reachable_address(&address.to_string()).is_ok()
                && Some(*address) != known.or_else(|| self.node.underlay_address())
                && !ranges.iter().any(|range| range.contains(*address))
                && ((config.encryption.mode != EncryptionMode::Off
                    && !is_external(config, *address))
                    || is_unmasqueraded(config, *address))
        };
        self.host.public_addresses().filter(is_alias).collect()
    }

    pub(super) fn peer_addresses(&self) -> PeerAddresses {
        let config = &self.cx.config;
        let peers = || self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let is_foreign = |address: &IpAddr| !self.host.addresses().contains(address);
        let claims = peers().flat_map(|(peer, attributes)| {
            tunnelled(config, peer, attributes)
                .filter(is_foreign)
                .map(|address| (address, peer.underlay))
        });
        let with_node_ports = peers()
            .flat_map(|(_, attributes)| attributes.node_port_addresses.iter().take(ADVERTISED_MAX));
        let refusing = refusing_peers(self.cx, self.node.map()).flat_map(|peer| {
            let further = self
                .cx
                .attributes
                .others
                .get(&peer.id)
                .into_iter()
                .flat_map(|attributes| &attributes.addresses);
            further.copied().take(ADVERTISED_MAX).chain([peer.underlay])
        });
        PeerAddresses {
            owners: owners(claims, config.encryption.mode == EncryptionMode::Require),
            with_node_ports: with_node_ports.copied().collect(),
            refusing: refusing.filter(is_foreign).map(IpNetwork::from).collect(),
        }
    }

    /// Returns the addresses that pods must not reach through the host, which would bypass required
    /// encryption: those of the nodes that are `absent`, and all others of known nodes.
    pub(super) fn withheld(&self, absent: &[IpNetwork]) -> Vec<IpNetwork> {
        if self.cx.config.encryption.mode != EncryptionMode::Require {
            return Vec::new();
        }
        let all = absent.iter().copied().chain(self.withheld.list(self.host.addresses()));
        all.filter(|prefix| prefix.prefix() == 0 || !is_external(&self.cx.config, prefix.ip()))
            .collect()
    }
}

/// Maps each address to the node that claims it. One that several nodes have, as with anycast, is
/// left to the network, unless it `must_tunnel`.
fn owners(
    claims: impl Iterator<Item = (IpAddr, IpAddr)>,
    must_tunnel: bool,
) -> BTreeMap<IpAddr, IpAddr> {
    let mut owners = BTreeMap::<_, Option<IpAddr>>::new();
    for (address, node) in claims {
        let choose =
            |owner: &mut Option<IpAddr>| *owner = (*owner).min(Some(node)).filter(|_| must_tunnel);
        owners.entry(address).and_modify(choose).or_insert(Some(node));
    }
    owners.into_iter().filter_map(|(address, owner)| Some((address, owner?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn shared_addresses_have_an_owner_only_if_they_must() {
        let [one, two, own, shared] = [1, 2, 3, 4].map(|last| IpAddr::from([192, 0, 2, last]));
        let claims = [(shared, two), (own, two), (shared, one)];
        assert_eq!(owners(claims.into_iter(), false), [(own, two)].into());
        assert_eq!(owners(claims.into_iter(), true), [(own, two), (shared, one)].into());
    }

    #[test]
    fn only_required_encryption_withholds_an_absent_node() {
        let absent: IpNetwork = "192.0.2.7/32".parse().unwrap();
        for (settings, expected) in [
            ("mode = 'prefer'", false),
            ("mode = 'require'", true),
            ("mode = 'require'\nexternal = ['192.0.2.0/24']", false),
        ] {
            let Parts { cx, node, cluster, .. } =
                &mut Parts::new(&format!("[encryption]\n{settings}"));
            let (host, withheld) =
                (&HostNetwork::new(cx, Instant::now()), &mut Withheld::default());
            let addresses = NodeAddresses { withheld, cx, node, cluster, host, gossip: node.map() };
            assert_eq!(addresses.withheld(&[absent]).contains(&absent), expected, "{settings}");
        }
    }
}
