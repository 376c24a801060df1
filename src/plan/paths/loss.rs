//! What the unanswered probes of a path mean.

use std::time::{Duration, Instant};

use conf::NodeConfig;
use overlay::path::peers::IDLE_PAUSE;
use overlay::path::probe::{PathReport, PathState};

/// The share of unanswered probes from which TCP barely progresses.
const HEAVY: f32 = 1.0 / 3.0;

/// The share from which chance may fail all probes of one length.
const MISLEADING: f32 = 0.2;

/// A younger path has too few probes to tell that.
const AGE_MIN: Duration = Duration::from_secs(30);

/// A path's loss covers 32 probes. After this many, none of them is from an outage.
const PROBES_SETTLED: u32 = 36;

/// Whether a path is up, but loses much. The node probes this many `peers` in turn.
pub fn is_heavy(report: &PathReport, config: &NodeConfig, peers: usize, now: Instant) -> bool {
    let peers = u32::try_from(peers).unwrap_or(u32::MAX);
    let pause = IDLE_PAUSE.max(IDLE_PAUSE * peers / config.overlay.idle_probes_per_s.max(1));

    report.state == PathState::Up
        && report.since + pause * PROBES_SETTLED <= now
        && report.loss.is_some_and(|loss| loss > HEAVY)
}

/// Whether chance may have lowered the path's MTU for a moment.
pub(super) fn may_have_lowered_mtu(report: &PathReport, now: Instant) -> bool {
    report.since + AGE_MIN <= now && report.loss.is_some_and(|loss| loss > MISLEADING)
}
