//! The operation that leaves a node without its daemon.

use std::thread;
use std::time::{Duration, Instant};

use super::cluster::{Cluster, NODES};
use super::exchange::{Dependency, Transport};
use super::operations::{Mode, Operation, Policy};
use crate::common::service::Connection;
use crate::common::within;

/// Longer than peers keep the routes of a node that does not answer.
const OUTAGE: Duration = Duration::from_secs(70);

/// Covers the switch to selection by hash, the detection of the failure, and a busy machine.
const PAUSE_MAX: Duration = Duration::from_secs(20);

pub(super) fn is_outage_possible() -> bool {
    Mode::Kernel.or_possible() == Mode::Kernel && crate::soak::length() > 2 * OUTAGE
}

impl Cluster {
    pub(super) fn leave_down(&mut self, node: &'static str) {
        for name in NODES {
            if self.nodes[name].mode != Mode::Kernel {
                self.apply(Operation::ChangeMode(name, Mode::Kernel));
            }
        }
        // Only a running daemon keeps its programs in front of such filters.
        self.apply(Operation::SetFilters(node, false));
        self.check();
        // A connection that the switch has opened moves to the kernel after a few packets.
        (0..10).for_each(|_| self.check_without_daemon());
        self.kill(node);
        let end = Instant::now() + OUTAGE;
        while Instant::now() < end {
            self.check_without_daemon();
            thread::park_timeout(Duration::from_secs(2));
        }
        self.launch(node, &[]);
        self.disturbed.push(Dependency::Membership);
    }

    /// Checks the long-lived connections that need no membership, and opens new ones on their routes.
    fn check_without_daemon(&self) {
        let since = Instant::now();
        for exchange in &self.exchanges {
            let route = &exchange.route;
            if [Dependency::Membership, Dependency::Announcer]
                .iter()
                .any(|lost| route.dependencies.contains(lost))
            {
                continue;
            }
            within(PAUSE_MAX, || match exchange.has_answer(since) {
                Ok(true) => Ok(()),
                stalled => Err(format!("{route:?}: {stalled:?}")),
            });
            // Under a policy, a connection needs a verdict for the endpoint that it happens to get.
            if route.transport == Transport::Tcp && self.policy != Policy::AllowAll {
                let client = self.namespace(&route.from);
                within(PAUSE_MAX, || {
                    Connection::open_within(&client, route.to, Duration::from_secs(1))
                        .map_err(|error| format!("{route:?}: {error}"))
                });
            }
        }
    }
}
