//! This node's place in the overlay: its lease, its tunnel and its peers.

mod exceptions;
mod lease;
mod paths;
mod tunnel;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use conf::NodeConfig;
use overlay::node_id::NodeId;
use overlay::path::monitor::PathMonitor;
use overlay::path::peers::PathTarget;
use overlay::path::probe::PathEvent;
use overlay::sites::Sites;
use overlay::subnet::SubnetMap;
use overlay::tunnel::TunnelStatus;
use overlay::underlay::Underlay;
use overlay::wireguard::Links;
use plan::inputs::{HeldLease, encrypts_all};
use plan::paths::tunnels::Session;
use tokio::sync::mpsc;
use vswitch::mac::Mac;

use self::exceptions::Exceptions;
use self::lease::OwnLease;
pub(super) use self::paths::path_status;
pub(crate) use self::paths::{ForeignPeer, is_up};
use super::context::Context;

/// The node's lease, underlay and view of the other nodes.
#[derive(Debug)]
pub(super) struct NodeState {
    lease: OwnLease,
    exceptions: Exceptions,
    /// An absent node whose subnets an operator has released, until gossip is informed.
    reclaim: Option<NodeId>,
    map: Arc<SubnetMap>,
    /// The nodes without a daemon whose kernel answers, with their path MTUs.
    pub(super) answering: BTreeMap<Mac, u16>,
    /// The peers without Weft that no longer answer pings. They keep their routes, because only pings may be filtered.
    pub(super) dead_foreign_peers: BTreeSet<IpAddr>,
    underlay: Option<Underlay>,
    tunnel: Option<TunnelStatus>,
    /// `None` if encryption is off.
    links: Option<Arc<Links>>,
    /// Whether the pods' MTU leaves room for encryption.
    encrypts_all: bool,
    /// The peers of `links`.
    sessions: Vec<Session>,
    /// `None` unless encryption is required.
    sites: Option<Arc<Sites>>,
    /// The only device through which the tunnel may send.
    tunnel_device: Option<String>,
    /// Packets that the kernel dropped at the tunnel's sockets since startup.
    kernel_drops: u64,
    /// UDP GSO fallbacks of tunnels that have been closed.
    past_fallbacks: u64,
    paths: PathMonitor,
    /// What it probes.
    targets: Vec<PathTarget>,
    /// The path monitor's events, until the daemon takes the receiver.
    path_events: Option<PathEvents>,
}

type PathEvents = mpsc::Receiver<(NodeId, PathEvent)>;

impl NodeState {
    /// Starts with the lease of the previous run, which gossip has yet to confirm.
    pub(super) fn new(
        config: &NodeConfig,
        held: HeldLease,
        paths: (PathMonitor, PathEvents),
        links: Option<Arc<Links>>,
    ) -> Self {
        Self {
            lease: OwnLease::of_last_run(held),
            exceptions: Exceptions::default(),
            reclaim: None,
            map: Arc::default(),
            answering: BTreeMap::new(),
            underlay: None,
            tunnel: None,
            links,
            encrypts_all: encrypts_all(config, None),
            sessions: Vec::new(),
            sites: None,
            tunnel_device: None,
            kernel_drops: 0,
            past_fallbacks: 0,
            paths: paths.0,
            targets: Vec::new(),
            dead_foreign_peers: BTreeSet::new(),
            path_events: Some(paths.1),
        }
    }

    pub(super) fn with_sites(self, sites: Option<Arc<Sites>>) -> Self {
        Self { sites, ..self }
    }

    /// Starts over with the lease of a daemon that starts now.
    pub(super) fn restart(&mut self, held: HeldLease) {
        self.lease = OwnLease::of_last_run(held);
    }

    pub(super) fn set_map(&mut self, cx: &mut Context, map: Arc<SubnetMap>, ipam: &ipam::Ipam) {
        self.map = map;
        self.update_cut_off(cx, ipam);
    }

    pub(super) fn links(&self) -> Option<&Arc<Links>> {
        self.links.as_ref()
    }

    pub(super) fn sites(&self) -> Option<&Arc<Sites>> {
        self.sites.as_ref()
    }

    pub(super) fn take_paths(&mut self) -> Option<(PathMonitor, PathEvents)> {
        Some((self.paths.clone(), self.path_events.take()?))
    }

    pub(super) fn map(&self) -> &Arc<SubnetMap> {
        &self.map
    }

    pub(super) fn underlay(&self) -> Option<&Underlay> {
        self.underlay.as_ref()
    }

    pub(super) fn underlay_address(&self) -> Option<IpAddr> {
        self.underlay.as_ref().map(|underlay| underlay.address)
    }

    pub(super) fn paths(&self) -> &PathMonitor {
        &self.paths
    }
}
