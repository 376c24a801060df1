//! Replies for the pods of other nodes, which a router sends to this one.

use std::time::{Duration, Instant};

use conf::NodeConfig;

/// How long a dropped packet is reported.
const EXPIRY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(in crate::control) struct StrayReplies {
    dropped: u64,
    last: Option<Instant>,
}

impl StrayReplies {
    /// Takes the count of the drops as `foreign_source`, and returns the problem.
    pub(in crate::control) fn follow(
        &mut self,
        config: &NodeConfig,
        dropped: u64,
        now: Instant,
    ) -> Option<String> {
        if dropped > self.dropped {
            self.last = Some(now);
        }
        self.dropped = dropped;

        let keeps_addresses = !config.host.masquerade || !config.routing.no_masquerade.is_empty();
        let is_recent = self.last.is_some_and(|last| now < last + EXPIRY);
        (keeps_addresses && is_recent).then(|| {
            "replies for the pods of other nodes arrive at this one and are dropped. Without masquerading, the \
             router needs a route to each node's subnet: `weft nodes` lists them, and `announce_pods` under [bgp] announces them"
                .to_owned()
        })
    }
}
