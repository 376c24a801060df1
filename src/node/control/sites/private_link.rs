//! Whether a local machine or a node at another site answers for that node's private address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use cni::link::Netlink;
use kernel::host::private_link;
use overlay::alias::{is_alias, is_private};
use overlay::subnet::Member;
use overlay::underlay::source_towards;
use plan::addresses::{are_tunnelled, is_external};
use plan::inputs::attributes::{Attributes, PrivateLink};
use vswitch::mac::Mac;

use super::Sites;
use crate::control::diagnostics::Subject;

impl Sites<'_> {
    /// Advertises this node's own private address, and reports a local machine that pods miss.
    pub(super) fn check_private_addresses(&mut self) {
        if !are_tunnelled(&self.cx.config) {
            return;
        }
        let problem = match self.find_peers_on_link().and_then(|()| self.find_private_conflicts()) {
            Ok(()) => self.state.of_other_machines.first().map(|address| {
                format!(
                    "pods cannot reach the machine {address} on this host's network, because a node \
                     at another site has the same address. List it in `external` under [encryption]"
                )
            }),
            Err(why) => Some(format!("cannot check the private addresses of nodes: {why:#}")),
        };
        self.cx.diagnostics.set_problem(Subject::PrivateAddresses, problem);
    }

    /// Finds the peers that share a network with this host although their paths do not use it, as when one
    /// of the two is in a VPN. The guard for new addresses would drop the pods' packets for them.
    fn find_peers_on_link(&mut self) -> anyhow::Result<()> {
        let is_on_link = |address: &IpAddr| self.is_on_link(*address);

        let mut candidates = Vec::new();
        for (peer, attributes) in self.cx.attributes.peers(self.node.map(), self.cx.identity.id) {
            let addresses = self.cx.plan.addresses.set_aside_of(peer.id).filter(is_on_link);
            candidates.extend(addresses.map(|address| (peer.id, address, &attributes.macs)));
        }

        self.state.on_link.clear();
        if candidates.is_empty() {
            return Ok(());
        }

        let neighbors = Netlink::open()?.neighbors()?;
        for (id, address, macs) in candidates {
            if neighbors.get(&address).is_some_and(|mac| macs.contains(&Mac(*mac))) {
                self.state.on_link.insert((id, address));
            }
        }
        Ok(())
    }

    fn find_private_conflicts(&mut self) -> anyhow::Result<()> {
        let subnets = self.host.subnets();
        let addresses = &self.cx.plan.addresses;
        let own = addresses.nat.map(|nat| private_link::read(nat.private, subnets)).transpose()?;
        let ignores_probes = self.host.ignores_probes();
        self.cx.attributes.edit(|attributes| attributes.private_link = own);
        self.cx.attributes.edit(|attributes| attributes.ignores_probes = ignores_probes);

        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let links = peers.filter_map(|(peer, attributes)| {
            let link = attributes.private_link.as_ref()?;
            let is_contested = self.state.of_other_machines.contains(&link.address)
                && addresses.further_of(peer.id).any(|address| address == link.address);
            let is_taken = is_contested || addresses.tunnelled_to(peer.id).contains(&link.address);
            (is_taken && !self.host.addresses().contains(&link.address)).then_some(link)
        });
        let of_servers = self.links_of_servers();

        self.state.of_other_machines =
            private_link::find_conflicts(links.chain(&of_servers), subnets)?;
        self.state.of_other_machines.extend(&self.state.routed_machines);
        Ok(())
    }

    /// Returns the private addresses of servers that this host routes into a private network. Some providers
    /// take packets for them on the public interface for a scan.
    pub(crate) fn routed_private_addresses(&self) -> BTreeSet<IpAddr> {
        let is_routed = |address: &IpAddr| {
            let source =
                source_towards(SocketAddr::new(*address, self.cx.config.overlay.vxlan_port));
            source.is_ok_and(is_private)
        };

        let servers = self.servers().filter(|(_, attributes)| attributes.ignores_probes);
        let addresses = servers.flat_map(|(peer, _)| self.private_addresses_of(peer));
        addresses.filter(|address| !self.is_on_link(*address)).filter(is_routed).collect()
    }

    pub(crate) fn set_routed_machines(&mut self, addresses: BTreeSet<IpAddr>) {
        self.state.routed_machines = addresses;
    }

    fn is_on_link(&self, address: IpAddr) -> bool {
        self.host.subnets().iter().any(|subnet| subnet.address.contains(address))
    }

    /// Returns the nodes that have a public address on another network. Each provider has private networks of its own.
    fn servers(&self) -> impl Iterator<Item = (&Member, &Attributes)> {
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        peers.filter(|(peer, attributes)| {
            let real = attributes.private_link.as_ref().filter(|_| is_alias(peer.underlay));
            let underlay = real.map_or(peer.underlay, |link| link.address);
            !is_alias(underlay) && !is_private(underlay) && !self.is_on_link(underlay)
        })
    }

    /// Returns the private addresses at which pods reach a node.
    fn private_addresses_of(&self, peer: &Member) -> impl Iterator<Item = IpAddr> {
        self.cx.plan.addresses.further_of(peer.id).filter(|address| {
            is_private(*address)
                && !self.host.addresses().contains(address)
                && !is_external(&self.cx.config, *address)
        })
    }

    /// Returns the servers' private addresses on this host's networks. Such an address may float, so any node
    /// may answer for it.
    fn links_of_servers(&self) -> Vec<PrivateLink> {
        let peers = || self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let macs = || peers().flat_map(|(_, attributes)| &attributes.macs).map(|mac| mac.0);

        let servers = self.servers().filter(|(_, attributes)| !attributes.macs.is_empty());
        servers
            .flat_map(|(peer, _)| self.private_addresses_of(peer))
            .filter(|address| self.is_on_link(*address))
            .map(|address| PrivateLink { address, macs: macs().collect() })
            .collect()
    }
}
