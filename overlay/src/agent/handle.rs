//! The handle for querying and controlling a running agent.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::config::LeaseConfig;
use crate::gossip::{Counters, Event, Holdings, LeaseState, UnauthenticatedPeer, check_pods};
use crate::node_id::NodeId;
use crate::pods::{LocalPod, PodError, PodMap};
use crate::subnet::SubnetMap;

/// Time after a leave request at which the agent is aborted.
const END_MAX: Duration = Duration::from_millis(1500);

/// A running agent.
#[derive(Debug)]
pub struct AgentHandle {
    pub(super) map: watch::Receiver<Arc<SubnetMap>>,
    pub(super) pods: watch::Receiver<Arc<PodMap>>,
    pub(super) own_pods: watch::Sender<Vec<LocalPod>>,
    pub(super) lease: watch::Receiver<LeaseState>,
    pub(super) counters: watch::Receiver<Counters>,
    pub(super) storage: watch::Receiver<Option<String>>,
    pub(super) key_trouble: watch::Receiver<Option<String>>,
    pub(super) strangers: watch::Receiver<Vec<UnauthenticatedPeer>>,
    pub(super) contact: watch::Receiver<Vec<String>>,
    pub(super) needs_alias: Option<watch::Receiver<bool>>,
    pub(super) events: Option<mpsc::Receiver<Event>>,
    pub(super) leave: mpsc::Sender<oneshot::Sender<()>>,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) task: JoinHandle<()>,
}

/// A command for a running agent.
#[derive(Debug)]
pub(super) enum Command {
    Holdings(Holdings),
    Configure(LeaseConfig),
    AllowReclaim(NodeId),
    Seeds(Vec<String>),
    Flush(oneshot::Sender<()>),
}

impl AgentHandle {
    /// Subscribes to the subnet map.
    pub fn map(&self) -> watch::Receiver<Arc<SubnetMap>> {
        self.map.clone()
    }

    /// Subscribes to the pods of all nodes.
    pub fn pods(&self) -> watch::Receiver<Arc<PodMap>> {
        self.pods.clone()
    }

    /// Replaces the set of local pods to advertise. Unchanged pods cause no traffic. A new agent
    /// starts with [`AgentOptions::pods`](super::AgentOptions::pods).
    ///
    /// # Errors
    /// Returns the first pod that cannot be advertised, and changes nothing.
    pub fn set_pods(&self, pods: Vec<LocalPod>) -> Result<(), PodError> {
        check_pods(&pods)?;
        self.own_pods.send_replace(pods);
        Ok(())
    }

    /// Subscribes to this node's lease state.
    pub fn lease(&self) -> watch::Receiver<LeaseState> {
        self.lease.clone()
    }

    /// Returns the counters, at most one second old.
    pub fn counters(&self) -> Counters {
        self.counters.borrow().clone()
    }

    /// Subscribes to the state file's write error, including advice; `None` while it is writable.
    pub fn storage(&self) -> watch::Receiver<Option<String>> {
        self.storage.clone()
    }

    /// Subscribes to the key file's load error, including advice; `None` while it is valid. The
    /// last valid keys stay in use.
    pub fn key_trouble(&self) -> watch::Receiver<Option<String>> {
        self.key_trouble.clone()
    }

    /// Returns the peers that sent unauthenticated datagrams in the last minute, most recent first.
    /// At most one second old.
    pub fn strangers(&self) -> Vec<UnauthenticatedPeer> {
        self.strangers.borrow().clone()
    }

    /// Why this node reaches no seed, and which nodes are rejected because of NAT; at most a second
    /// old.
    pub fn contact_problems(&self) -> Vec<String> {
        self.contact.borrow().clone()
    }

    /// Waits until the node has found itself behind NAT. Its next agent will then advertise an alias.
    pub async fn wait_for_nat(&self) {
        if let Some(mut needs_alias) = self.needs_alias.clone()
            && needs_alias.wait_for(|needs| *needs).await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }

    /// Waits until this node's latest entries are sent, and until the known peers are saved or saving
    /// has failed.
    pub async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        self.command(Command::Flush(done)).await;
        // An agent that has ended has nothing left to save.
        let _ended = flushed.await;
    }

    /// Takes the event stream; `None` if it was already taken.
    pub fn take_events(&mut self) -> Option<mpsc::Receiver<Event>> {
        self.events.take()
    }

    /// Reports the addresses of this node's pods, and the leased addresses lent to other nodes.
    pub async fn set_holdings(&self, holdings: Holdings) {
        self.command(Command::Holdings(holdings)).await;
    }

    /// Applies a new lease configuration without a restart.
    pub async fn configure(&self, lease: LeaseConfig) {
        self.command(Command::Configure(lease)).await;
    }

    /// Replaces the seeds. An empty list changes nothing.
    pub async fn set_seeds(&self, seeds: Vec<String>) {
        if !seeds.is_empty() {
            self.command(Command::Seeds(seeds)).await;
        }
    }

    /// Allows this node to take the subnets of the absent node `id` without waiting for
    /// [`AgentOptions::reclaim_after`](super::AgentOptions::reclaim_after).
    pub async fn allow_reclaim(&self, id: NodeId) {
        self.command(Command::AllowReclaim(id)).await;
    }

    async fn command(&self, command: Command) {
        // Callers detect a stopped agent through the map channel.
        let _ended = self.commands.send(command).await;
    }

    /// Announces that this node is leaving and stops the agent. Takes about one second, at most
    /// two.
    pub async fn leave(self) {
        let Self { leave, mut task, .. } = self;
        let shutdown = async {
            let (done, finished) = oneshot::channel();
            if leave.send(done).await.is_ok() {
                // A dropped sender also means that the agent has stopped.
                let _ended = finished.await;
            }
            let _ended = (&mut task).await;
        };
        if tokio::time::timeout(END_MAX, shutdown).await.is_err() {
            tracing::warn!("gossip shutdown timed out; the leave message may not have been sent");
            task.abort();
        }
    }

    /// Stops the agent without notifying peers, as in a crash.
    pub fn abort(self) {
        self.task.abort();
    }
}
