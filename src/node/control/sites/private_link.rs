//! Whether a local machine or a node at another site answers for that node's private address.

use std::net::IpAddr;

use cni::link::Netlink;
use kernel::host::private_link;
use overlay::alias::{is_alias, is_private};
use plan::addresses::are_tunnelled;
use plan::inputs::attributes::PrivateLink;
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
        let subnets = self.host.subnets();
        let is_on_link = |address: &IpAddr| subnets.iter().any(|it| it.address.contains(*address));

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
        self.cx.attributes.edit(|attributes| attributes.private_link = own);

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
        Ok(())
    }

    /// Returns the private addresses of the nodes that have a public one on another network. Each provider
    /// has private networks of its own. Such an address may float, so any node may answer for it.
    fn links_of_servers(&self) -> Vec<PrivateLink> {
        let subnets = self.host.subnets();
        let is_on_link = |address: IpAddr| subnets.iter().any(|it| it.address.contains(address));
        let peers = || self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let macs = || peers().flat_map(|(_, attributes)| &attributes.macs).map(|mac| mac.0);

        let servers = peers().filter(|(peer, attributes)| {
            let real = attributes.private_link.as_ref().filter(|_| is_alias(peer.underlay));
            let underlay = real.map_or(peer.underlay, |link| link.address);
            let is_public = !is_alias(underlay) && !is_private(underlay);
            is_public && !is_on_link(underlay) && !attributes.macs.is_empty()
        });
        let mut addresses = Vec::from_iter(
            servers.flat_map(|(peer, _)| self.cx.plan.addresses.further_of(peer.id)),
        );
        addresses.retain(|address| {
            is_private(*address) && is_on_link(*address) && !self.host.addresses().contains(address)
        });

        addresses
            .into_iter()
            .map(|address| PrivateLink { address, macs: macs().collect() })
            .collect()
    }
}
