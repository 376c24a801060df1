//! The parts of a node without workers or privileges, for the unit tests of features.

use std::sync::Arc;
use std::time::Instant;

use ipam::Ipam;
use overlay::path::monitor::PathMonitor;
use tempfile::TempDir;
use vswitch::counters::WorkerCounters;

use super::cluster::ClusterView;
use super::context::Context;
use super::node::{HeldLease, NodeState};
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
        let mut config = conf::parse_settings("weft.toml".as_ref(), &text).expect("valid settings");
        config.node.paths.state = state.path().to_owned();
        let cx = Context { config: Arc::new(config), ..Context::for_test() };
        let paths = PathMonitor::new(
            cx.identity.id.vtep_mac(),
            Arc::new(WorkerCounters::new(0).into()),
            1,
            0,
        );
        Self {
            node: NodeState::new(HeldLease { v4: None, v6: None }, paths, None, now),
            cluster: ClusterView::new(&cx, 0, now),
            pods: LocalPods::new(
                Ipam::open(&state.path().join("pods.json")).expect("an empty directory"),
                8,
                now,
            ),
            cx,
            _state: state,
        }
    }
}
