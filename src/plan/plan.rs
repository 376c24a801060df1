//! The stages of planning, and their result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use vswitch::tables::Tables;

use crate::addresses::{self, Addresses};
use crate::announcements::Announcements;
use crate::compile::orphans::Orphans;
use crate::compile::successors::Successors;
use crate::draft::{Draft, Subject};
use crate::gaps;
use crate::inputs::Inputs;
use crate::inputs::attributes::Attributes;
use crate::inputs::stored::Ledger;
use crate::nodes::Nodes;
use crate::outputs::host::HostState;
use crate::outputs::kernel::KernelRoutes;
use crate::outputs::other_endpoints::OtherEndpoints;
use crate::outputs::switch::Switch;
use crate::paths::Paths;
use crate::paths::egress::Egress;
use crate::paths::links::LinkRoutes;
use crate::paths::precautions::{self, News};
use crate::paths::tunnels::Tunnels;

/// Everything that a node should do. The default is the plan that precedes a daemon's first one.
#[derive(Debug, Default)]
pub struct Plan {
    /// The nodes, including those that do not gossip.
    pub nodes: Nodes,
    /// Who has which address.
    pub addresses: Arc<Addresses>,
    /// What has to be known about addresses later, also after a restart.
    pub address_memory: addresses::Memory,
    /// The tunnels to the other nodes.
    pub tunnels: Tunnels,
    /// The routes to linked clusters.
    pub links: LinkRoutes,
    /// The egress addresses and their holders.
    pub egress: Egress,
    /// The eBPF programs' view of ports and peers, if they run.
    pub kernel: Option<KernelRoutes>,
    /// The desired state of the host.
    pub host: HostState,
    /// What to announce by ARP, neighbor discovery and BGP.
    pub announcements: Announcements,
    /// What to advertise to the other nodes.
    pub attributes: Attributes,
    /// What `weft status` reports.
    pub problems: BTreeMap<Subject, String>,
    successors: Successors,
    orphans: Orphans,
    news: News,
    endpoints: OtherEndpoints,
    switch: Switch,
}

impl Plan {
    /// The switch's tables. They are the previous plan's `Arc` unless their contents differ.
    pub fn tables(&self) -> &Arc<Tables> {
        &self.switch.tables
    }

    /// Which way packets go.
    pub fn paths(&self) -> &Paths {
        &self.switch.paths
    }

    /// What to store about the other nodes for the next daemon.
    pub fn ledger(&self) -> Ledger {
        let mut ledger = self.address_memory.ledger();
        self.tunnels.save(&mut ledger);
        ledger
    }
}

/// Decides what a node should do. Call this after any input changes, and once a second.
///
/// What the node has to remember is part of the `previous` plan, whether or not that was applied.
pub fn plan(inputs: &Inputs<'_>, previous: &Plan, now: Instant) -> Plan {
    let nodes = Nodes::merge(inputs, previous.tunnels.restored(), &previous.nodes);
    let successors = Successors::plan(&inputs.ports.named, &previous.successors);
    let mut draft = Draft::new(inputs, &nodes.map, &successors.waiting, now);
    draft.report(Subject::ForeignPeers, nodes.problem.clone());
    draft.report(Subject::Ranges, inputs.compiled.range_problem.clone());
    draft.report(Subject::DomainNames, inputs.compiled.domain_problem(inputs.config));
    gaps::report(&mut draft);

    draft.own.audited = Some(precautions::audited(&draft));

    let mut address_memory = previous.address_memory.clone();
    let addresses = Addresses::plan(&mut draft, &mut address_memory);

    let tunnels = Tunnels::plan(&mut draft, &addresses, &previous.tunnels);
    let links = LinkRoutes::plan(&draft, &tunnels, &previous.links);
    let egress = Egress::plan(&mut draft, &addresses, &previous.egress);
    let news = News::plan(&draft, &previous.news);
    let paths = Paths::plan(&draft, &nodes, &addresses, &tunnels, &links, &egress, &news);

    let endpoints = OtherEndpoints::plan(&draft, &paths, &previous.endpoints);
    let host = HostState::plan(&mut draft, &addresses, &paths, &egress, &news, &endpoints);
    let named = &inputs.ports.named;
    let orphans = Orphans::plan(named, inputs.compiled, &successors, &previous.orphans, now);
    draft.report(Subject::Orphans, orphans.problem(now));
    let switch = Switch::plan(&mut draft, paths, &orphans, &previous.switch);
    let kernel = KernelRoutes::plan(&draft, &tunnels, &switch.tables);
    let announcements = Announcements::plan(
        &mut draft,
        &addresses,
        &tunnels,
        &egress,
        &switch.tables,
        &previous.announcements,
    );

    let Draft { own: attributes, problems, .. } = draft;
    Plan {
        nodes,
        addresses: Arc::new(addresses),
        address_memory,
        tunnels,
        links,
        egress,
        kernel,
        host,
        announcements,
        attributes,
        problems,
        successors,
        orphans,
        news,
        endpoints,
        switch,
    }
}
