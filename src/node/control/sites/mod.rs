//! Nodes behind NAT: the state of their paths, and the lookups on the host that concern them.

mod forwarded_ports;
mod neighbors;
mod private_link;
mod public_address;
mod public_ping;
mod relay_limit;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use api::sites::{SitePath, SitesStatus};
use overlay::agent::SitesOptions;
use overlay::alias::is_alias;
use overlay::node_id::NodeId;
use overlay::sites::{DropReason, PeerPath, Report};
use overlay::subnet::Member;
use plan::inputs::SiteOwner;

use self::forwarded_ports::ForwardedPorts;
use self::public_address::PublicAddress;
use super::context::Context;
use super::host::HostNetwork;
use super::node::NodeState;

#[derive(Debug, Default)]
pub(super) struct SitesState {
    pub(super) report: Arc<Report>,
    /// The addresses at which peers that seem to be elsewhere have answered ARP or neighbor discovery.
    pub(super) on_link: BTreeSet<(NodeId, IpAddr)>,
    /// The peers' private addresses for which other machines answer.
    pub(super) of_other_machines: BTreeSet<IpAddr>,
    /// Those of them that lie beyond a router, and have answered pings.
    routed_machines: BTreeSet<IpAddr>,
    /// When the further networks were last searched.
    searched: Option<Instant>,
    public_address: PublicAddress,
    forwarded_ports: ForwardedPorts,
    relay_reading: Option<relay_limit::Reading>,
}

impl SitesState {
    pub(super) fn site_owner(&self) -> SiteOwner {
        self.public_address.owner(self.report.public)
    }
}

/// The sites, with the parts that they follow.
pub(crate) struct Sites<'a> {
    pub(super) state: &'a mut SitesState,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) host: &'a HostNetwork,
}

impl Sites<'_> {
    pub(crate) fn gossip_options(&self, has_public_address: bool) -> Option<SitesOptions> {
        Some(crate::sites::options(&self.cx.config, self.node.sites()?, has_public_address))
    }

    pub(crate) fn status(&self) -> SitesStatus {
        let (sites, report) = (self.node.sites(), &self.state.report);
        let path = |peer: &Member| {
            let path = match report.paths.get(&peer.underlay) {
                Some(PeerPath::Plain) => {
                    SitePath::Direct { endpoint: (peer.underlay, peer.vxlan_port).into() }
                }
                Some(PeerPath::Local(endpoint)) => SitePath::Local { endpoint: *endpoint },
                Some(PeerPath::Direct(endpoint)) => SitePath::Direct { endpoint: *endpoint },
                Some(PeerPath::Relayed(relay)) => SitePath::Relayed { relay: self.name_of(*relay) },
                Some(PeerPath::Missing(_) | _) | None => SitePath::None,
            };
            (peer.id.to_string(), path)
        };
        let dropped = |reason: DropReason| {
            (reason.name().to_owned(), sites.map_or(0, |sites| sites.dropped(reason)))
        };
        let translated =
            report.public.filter(|public| self.node.underlay_address() != Some(*public));
        SitesStatus {
            alias: self.alias(),
            public: self.alias().and(translated),
            is_relay: report.is_relay,
            paths: self.peers().filter(|_| !report.paths.is_empty()).map(path).collect(),
            relayed_bytes: sites.map_or(0, |sites| sites.relayed_bytes()),
            dropped: DropReason::ALL.map(dropped).into(),
        }
    }

    pub(super) fn read_report(&mut self) {
        if let Some(sites) = self.node.sites() {
            self.state.report = Arc::new(sites.report());
        }
    }

    /// Call this once a second.
    pub(super) fn maintain(&mut self, now: Instant) {
        self.read_report();
        self.find_neighbors(now);
        self.check_private_addresses();
        self.test_public_addresses(now);
        self.check_forwarded_ports(now);
        self.check_relay_limit(now);
        self.report_silent_tunnels(now);
    }

    /// Lets the mesh replace a path that carries only its own probes, or that loses much. A lossy path to a relay
    /// stays, because the loss is then probably on this node's line.
    fn report_silent_tunnels(&self, now: Instant) {
        let Some(sites) = self.node.sites() else { return };
        let silent = self.peers().filter(|peer| self.cx.plan.tunnels.down.contains(&peer.id));

        let relays = &self.state.report.relays;
        let mut lossy = self.node.lossy_peers(&self.cx.config, now);
        lossy.retain(|peer| !relays.is_empty() && !relays.contains(&peer.underlay));

        sites.set_silent_tunnels(silent.chain(lossy).map(|peer| peer.underlay).collect());
    }

    pub(crate) fn alias(&self) -> Option<IpAddr> {
        let own = self.node.map().members.get(&self.cx.identity.id)?.underlay;
        is_alias(own).then_some(own)
    }

    fn peers(&self) -> impl Iterator<Item = &Member> {
        self.node.map().reachable(self.cx.identity.id)
    }

    fn name_of(&self, address: IpAddr) -> String {
        let member = self.peers().find(|member| member.underlay == address);
        member.map_or_else(|| address.to_string(), |member| member.name.clone())
    }
}
