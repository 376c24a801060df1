//! Nodes behind NAT: which of their private addresses count here, their paths, and their problems.

mod addresses;
mod neighbors;
mod problems;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::time::Instant;

use ipnetwork::IpNetwork;
use overlay::agent::SitesOptions;
use overlay::alias::is_alias;
use overlay::node_id::NodeId;
use overlay::sites::{DropReason, PeerPath, Report};
use overlay::subnet::Member;

use super::context::Context;
use super::diagnostics::Subject;
use super::host::HostNetwork;
use super::node::NodeState;
use api::sites::{SitePath, SitesStatus};

#[derive(Debug, Default)]
pub(super) struct SitesState {
    report: Report,
    /// Since when each peer has lacked a path.
    missing: BTreeMap<NodeId, Instant>,
    /// The peers' own addresses at which they have answered, and this node's private and public address then.
    proven: BTreeSet<(NodeId, IpAddr)>,
    place: (Option<IpAddr>, Option<IpAddr>),
    /// When the further networks were last searched.
    searched: Option<Instant>,
    /// The addresses of nodes that the host itself reaches through the tunnel.
    pub(super) tunnelled: BTreeSet<IpAddr>,
    /// See [`Sites::shared_subnets`].
    pub(super) shared_subnets: Vec<(IpAddr, IpNetwork)>,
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
        Some(plan::inputs::sites::options(&self.cx.config, self.node.sites()?, has_public_address))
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
        SitesStatus::builder()
            .alias(self.alias())
            .public(self.alias().and(report.public))
            .is_relay(report.is_relay)
            .paths(self.peers().filter(|_| !report.paths.is_empty()).map(path).collect())
            .relayed_bytes(sites.map_or(0, |sites| sites.relayed_bytes()))
            .dropped(DropReason::ALL.map(dropped).into())
            .build()
    }

    /// Follows the paths and the peers' attributes. Call this before the nodes' addresses are updated.
    pub(super) fn update(&mut self) {
        let Some(sites) = self.node.sites() else { return };
        self.state.report = sites.report();
        let public = self.alias().and(self.state.report.public);
        self.cx.attributes.edit(|own| own.site = public);
        self.note_proven_addresses();
        self.set_remote_addresses_aside();
        let tunnelled = self.tunnelled();
        self.cx.dirty.tables |=
            mem::replace(&mut self.state.tunnelled, tunnelled) != self.state.tunnelled;
        let shared = self.shared_subnets();
        self.cx.dirty.tables |=
            mem::replace(&mut self.state.shared_subnets, shared) != self.state.shared_subnets;
    }

    /// Also reports the first problem. Call this once a second.
    pub(super) fn maintain(&mut self, now: Instant) {
        self.update();
        self.find_neighbors(now);
        let problem = self.problem(now);
        self.cx.diagnostics.set_problem(Subject::Sites, problem);
    }

    fn alias(&self) -> Option<IpAddr> {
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
