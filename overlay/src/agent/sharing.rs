//! The channels through which the agent exchanges replicated entries and direct messages.

use std::time::Instant;

use tokio::sync::{broadcast, watch};

use crate::entries::{Contribution, Replica};
use crate::gossip::Gossip;
use crate::node_id::NodeId;

/// Capacity of each queue of direct messages. The oldest are dropped.
const MESSAGES_MAX: usize = 256;

/// Channels that outlast an agent, so that its successor on another address continues with them.
#[derive(Debug, Clone)]
pub struct Sharing {
    /// This node's objects and attributes.
    pub own: watch::Sender<Contribution>,
    /// The agent's view of the table.
    pub replica: watch::Sender<Replica>,
    /// Direct messages with their recipients.
    pub outgoing: broadcast::Sender<(NodeId, String)>,
    /// Direct messages with their senders.
    pub incoming: broadcast::Sender<(NodeId, String)>,
}

impl Default for Sharing {
    fn default() -> Self {
        Self {
            own: watch::Sender::default(),
            replica: watch::Sender::default(),
            outgoing: broadcast::Sender::new(MESSAGES_MAX),
            incoming: broadcast::Sender::new(MESSAGES_MAX),
        }
    }
}

/// The agent's end of the channels.
#[derive(Debug)]
pub(super) struct Link {
    channels: Sharing,
    own: watch::Receiver<Contribution>,
    outgoing: broadcast::Receiver<(NodeId, String)>,
}

pub(super) enum Input {
    Own(Contribution),
    Message(NodeId, String),
}

impl Link {
    pub(super) fn new(channels: Sharing) -> Self {
        let mut own = channels.own.subscribe();
        own.mark_changed();
        Self { own, outgoing: channels.outgoing.subscribe(), channels }
    }

    /// Waits for the next input. Never completes without a link.
    pub(super) async fn next(link: &mut Option<Self>) -> Input {
        let Some(Self { own, outgoing, .. }) = link else { return std::future::pending().await };
        loop {
            tokio::select! {
                // The link holds the senders, so the channels stay open.
                _ = own.changed() => return Input::Own(own.borrow_and_update().clone()),
                message = outgoing.recv() => if let Ok((to, text)) = message {
                    return Input::Message(to, text);
                },
            }
        }
    }

    /// Passes on this node's latest contribution, and has it sent without the usual delay.
    pub(super) fn flush(&mut self, gossip: &mut Gossip, now: Instant) {
        gossip.contribute(&self.own.borrow_and_update(), now);
        gossip.hurry_news(now);
    }

    pub(super) fn publish(&self, gossip: &mut Gossip) {
        while let Some(message) = gossip.poll_direct() {
            // Direct messages are unreliable, so one without a reader may be dropped.
            _ = self.channels.incoming.send(message);
        }
        let Some(replica) = gossip.replica() else { return };
        self.channels.replica.send_if_modified(|published| {
            let state = |replica: &Replica| (replica.entries.digest(), replica.is_synced);
            let is_new = state(published) != state(replica);
            if is_new {
                *published = replica.clone();
            }
            is_new
        });
    }
}

impl Input {
    pub(super) fn apply(self, gossip: &mut Gossip) {
        match self {
            Self::Own(own) => gossip.contribute(&own, Instant::now()),
            Self::Message(to, text) => gossip.send_direct(to, text),
        }
    }
}
