//! What a node knows.

pub mod applied;
pub mod attributes;
pub mod flannel;
pub mod host;
mod lease;
pub mod membership;
pub mod peer_capabilities;
pub mod ports;
pub mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use api::LeasePhase;
use clusterset::link::{Link, LinkId};
use conf::cluster::ClusterState;
use conf::{EncryptionMode, NodeConfig};
use ipnetwork::IpNetwork;
use overlay::alias::is_public;
use overlay::node_id::NodeId;
use overlay::path::probe::PathReport;
use overlay::subnet::SubnetMap;
use vswitch::mac::Mac;

use self::attributes::Advertised;
use self::host::Host;
pub use self::lease::HeldLease;
pub(crate) use self::lease::{gateway, gateway_v4, gateway_v6};
use self::ports::Ports;
use self::stored::Stored;
use crate::compile::Compiler;

/// The arguments of [`plan`](crate::plan()).
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    /// The configuration.
    pub config: &'a NodeConfig,
    /// This node.
    pub identity: &'a Identity,
    /// This run of its daemon.
    pub run: Run,
    /// The seconds since the Unix epoch.
    pub unix_s: u64,
    /// The subnets that this node holds, or has last held.
    pub lease: HeldLease,
    /// Whether it holds them.
    pub phase: LeasePhase,
    /// The nodes that gossip knows.
    pub gossip: &'a Arc<SubnetMap>,
    /// Their attributes. Of this node's, only those count that the plan does not decide.
    pub attributes: &'a Advertised,
    /// The nodes that have flannel's annotations.
    pub flannel: &'a [flannel::Endpoint],
    /// The links to other clusters.
    pub links: &'a BTreeMap<LinkId, Link>,
    /// The ranges of recently removed links.
    pub removed_links: &'a [IpNetwork],
    /// The cluster's objects.
    pub state: &'a ClusterState,
    /// The Services and policies that are compiled from them.
    pub compiled: &'a Compiler,
    /// The local ports of the switch.
    pub ports: &'a Ports,
    /// What was observed on the host.
    pub host: &'a Host,
    /// What probes have found.
    pub probes: &'a Probes,
    /// What the previous run has left in the state directory.
    pub stored: &'a Stored,
}

impl Inputs<'_> {
    pub(crate) fn underlay_address(&self) -> Option<IpAddr> {
        self.host.underlay.as_ref().map(|underlay| underlay.address)
    }

    /// See [`encrypts_all`].
    pub(crate) fn encrypts(&self) -> bool {
        encrypts_all(self.config, self.underlay_address())
    }
}

/// Whether a node with this `underlay` address encrypts to every peer that can, wherever that is.
pub fn encrypts_all(config: &NodeConfig, underlay: Option<IpAddr>) -> bool {
    let mode = config.encryption.mode;
    let has_public_address = config.advertise.address.or(underlay).is_some_and(is_public);
    mode.ignores_addresses() || (mode == EncryptionMode::Auto && has_public_address)
}

/// The identity of this node, fixed for the lifetime of the daemon.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The node ID, which persists across restarts.
    pub id: NodeId,
    /// The display name.
    pub name: String,
    /// The kernel's boot ID. Network namespaces do not survive a reboot.
    pub boot_id: String,
}

/// The progress of one run of the daemon.
#[derive(Debug, Clone, Copy)]
pub struct Run {
    /// When its startup ended or, while it `is_starting`, began.
    pub started: Instant,
    /// Restoring many pods may take longer than a grace period, and gossip is not read meanwhile.
    pub is_starting: bool,
    /// Whether an earlier run has held a lease.
    pub is_restart: bool,
    /// Its part in a change of daemons.
    pub handover: Option<Handover>,
    /// The time up to which it has applied the news of gossip. Grace periods end by this clock: by the
    /// real one, they would end while a busy daemon has yet to read the news.
    pub caught_up: Instant,
}

impl Run {
    /// Returns a run whose startup has just ended.
    pub fn new(is_restart: bool, now: Instant) -> Self {
        Self { started: now, is_starting: false, is_restart, handover: None, caught_up: now }
    }
}

/// A daemon's part in a handover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handover {
    /// It has taken the node from another daemon.
    Taken,
    /// Its successor is waiting.
    Giving,
}

/// The machine that a public address stands for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SiteOwner {
    /// This node, as with 1:1 NAT, or nothing suggests another.
    #[default]
    Node,
    /// The test has not ended.
    Undecided,
    /// A router, which may forward its ports to any machine.
    Router,
}

/// The results of the node's probes.
#[derive(Debug, Clone, Default)]
pub struct Probes {
    /// The state and MTU of each tunnel.
    pub paths: BTreeMap<NodeId, PathReport>,
    /// The paths through NAT.
    pub sites: Arc<overlay::sites::Report>,
    /// The machine that the public address of this node's site stands for.
    pub site_owner: SiteOwner,
    /// The peers' addresses for which those peers answer on one of the host's links.
    pub on_link: BTreeSet<(NodeId, IpAddr)>,
    /// The peers' private addresses for which other machines answer there.
    pub of_other_machines: BTreeSet<IpAddr>,
    /// The nodes without a daemon whose kernel answers, with their path MTUs.
    pub answering: BTreeMap<Mac, u16>,
    /// The node that answers ARP for each announced address.
    pub holders: BTreeMap<IpAddr, Option<NodeId>>,
}
