//! The parts of a node without workers or privileges, for the unit tests of features.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use ipam::Ipam;
use overlay::node_id::NodeId;
use overlay::path::monitor::PathMonitor;
use overlay::subnet::{Member, MemberState, Profile, SubnetMap};
use tempfile::TempDir;
use vswitch::counters::WorkerCounters;

use super::HeldLease;
use super::cluster::ClusterView;
use super::context::Context;
use super::encryption::open_links;
use super::node::NodeState;
use super::pods::LocalPods;

pub(super) struct Parts {
    pub(super) cx: Context,
    pub(super) node: NodeState,
    pub(super) cluster: ClusterView,
    pub(super) pods: LocalPods,
    _state: TempDir,
}

impl Parts {
    /// `settings` are further lines of `weft.toml`.
    pub(super) fn new(settings: &str) -> Self {
        let (state, now) = (tempfile::tempdir().expect("a temporary directory"), Instant::now());
        let text = format!("network = 'test'\nseeds = []\n{settings}");
        let mut config = conf::parse("weft.toml".as_ref(), &text).expect("valid settings");
        config.paths.run = state.path().to_owned();
        config.paths.state = state.path().to_owned();
        let mut cx = Context { config: Arc::new(config), ..Context::for_test() };
        let paths = PathMonitor::new(
            cx.identity.id.vtep_mac(),
            Arc::new(WorkerCounters::new(0).into()),
            1,
            0,
        );
        let links = open_links(&mut cx).expect("a writable directory");
        Self {
            node: NodeState::new(&cx.config, HeldLease { v4: None, v6: None }, paths, links),
            cluster: ClusterView::new(&cx, None, 0, now),
            pods: LocalPods::new(
                Ipam::open(&state.path().join("pods.json")).expect("an empty directory"),
                8,
                now,
            ),
            cx,
            _state: state,
        }
    }

    /// Adds the live node `n2` at 192.0.2.2, which advertises `software`.
    pub(super) fn with_peer(mut self, software: &str) -> Self {
        let peer = member(2, software);
        let mut map = SubnetMap::default();
        map.members.insert(peer.id, peer);
        self.node.set_map(&mut self.cx, Arc::new(map), self.pods.ipam());
        self
    }
}

/// Returns a live node without a subnet.
fn member(number: u8, software: &str) -> Member {
    let id = NodeId([number; 16]);
    let profile = Profile {
        id,
        name: format!("n{number}"),
        underlay: [192, 0, 2, number].into(),
        vxlan_port: 4789,
        gossip_port: 7946,
        vtep_mac: id.vtep_mac(),
        underlay_mtu: 1500,
        software: software.to_owned(),
        origin: None,
        keys: Vec::new(),
        asked: Vec::new(),
        grants: BTreeMap::new(),
        version: 0,
    };
    Member {
        profile: Arc::new(profile),
        leases: Arc::default(),
        exceptions: Vec::new(),
        state: MemberState::Alive,
        since: Instant::now(),
        shadowed: false,
    }
}
