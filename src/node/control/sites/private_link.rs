//! Local machines that have the same private address as a node behind NAT.

use std::net::IpAddr;

use kernel::host::private_link;
use plan::addresses::are_tunnelled;

use super::Sites;
use crate::control::diagnostics::Subject;

impl Sites<'_> {
    /// Advertises this node's own private address, and reports a local machine that pods miss.
    pub(super) fn check_private_addresses(&mut self) {
        if !are_tunnelled(&self.cx.config) {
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
        let subnets = self.host.subnets();
        let addresses = &self.cx.plan.addresses;
        let own = addresses.nat.map(|nat| private_link::read(nat.private, subnets)).transpose()?;
        self.cx.attributes.edit(|attributes| attributes.private_link = own);

        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let links = peers.filter_map(|(peer, attributes)| {
            let link = attributes.private_link.as_ref()?;
            let is_tunnelled = addresses.tunnelled_to(peer.id).contains(&link.address);
            (is_tunnelled && !self.host.addresses().contains(&link.address)).then_some(link)
        });
        private_link::find_conflict(links, subnets)
    }
}
