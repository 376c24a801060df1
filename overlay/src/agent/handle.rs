//! What a running agent is asked and told.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::config::LeaseConfig;
use crate::gossip::{Counters, Event, Holdings, LeaseState, UnauthenticatedPeer, check_pods};
use crate::pods::{LocalPod, PodError, PodMap};
use crate::subnet::SubnetMap;

/// After how long the agent ends whatever it is doing, once it was told to leave.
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
    pub(super) events: Option<mpsc::Receiver<Event>>,
    pub(super) leave: mpsc::Sender<oneshot::Sender<()>>,
    pub(super) orders: mpsc::Sender<Order>,
    pub(super) task: JoinHandle<()>,
}

/// What an agent is told while it runs.
#[derive(Debug)]
pub(super) enum Order {
    Holdings(Holdings),
    Configure(LeaseConfig),
    Flush(oneshot::Sender<()>),
}

impl AgentHandle {
    /// The subnet map, and whether it has changed.
    pub fn map(&self) -> watch::Receiver<Arc<SubnetMap>> {
        self.map.clone()
    }

    /// The pods of all nodes, and whether they have changed.
    pub fn pods(&self) -> watch::Receiver<Arc<PodMap>> {
        self.pods.clone()
    }

    /// Sets the pods of this node, all of them, as others are to know them. What stays as it was costs
    /// nothing. A new agent knows of none: whoever starts one sets them again.
    ///
    /// # Errors
    /// The first pod that cannot be told to others, and why. Nothing has changed then.
    pub fn set_pods(&self, pods: Vec<LocalPod>) -> Result<(), PodError> {
        check_pods(&pods)?;
        self.own_pods.send_replace(pods);
        Ok(())
    }

    /// The own leases, and whether they have changed.
    pub fn lease(&self) -> watch::Receiver<LeaseState> {
        self.lease.clone()
    }

    /// Totals, a second old at most.
    pub fn counters(&self) -> Counters {
        self.counters.borrow().clone()
    }

    /// Why the state file cannot be written, and what to do; `None` while it can.
    pub fn storage(&self) -> watch::Receiver<Option<String>> {
        self.storage.clone()
    }

    /// Why the key file cannot be used as it is now, and what to do; `None` while it can. The keys that were
    /// read last stay in use.
    pub fn key_trouble(&self) -> watch::Receiver<Option<String>> {
        self.key_trouble.clone()
    }

    /// Who has spoken within the last minute with a wrong seal or none, the latest first; a second old at
    /// most.
    pub fn strangers(&self) -> Vec<UnauthenticatedPeer> {
        self.strangers.borrow().clone()
    }

    /// Why this node reaches no seed, and which nodes are rejected because of NAT; at most a second
    /// old.
    pub fn contact_problems(&self) -> Vec<String> {
        self.contact.borrow().clone()
    }

    /// Waits until the known peers are saved, or saving has failed.
    pub async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        self.order(Order::Flush(done)).await;
        // An agent that has ended has nothing left to save.
        let _ended = flushed.await;
    }

    /// The stream of events; `None` if somebody has taken it already.
    pub fn take_events(&mut self) -> Option<mpsc::Receiver<Event>> {
        self.events.take()
    }

    /// Tells which addresses this node's pods have, and which of its leases' it leaves to others.
    pub async fn set_holdings(&self, holdings: Holdings) {
        self.order(Order::Holdings(holdings)).await;
    }

    /// Takes up another lease configuration, without a restart.
    pub async fn configure(&self, lease: LeaseConfig) {
        self.order(Order::Configure(lease)).await;
    }

    async fn order(&self, order: Order) {
        // An agent that has ended is noticed by whoever reads its map.
        let _ended = self.orders.send(order).await;
    }

    /// Says goodbye to the cluster and ends the agent: within about a second, and within two whatever
    /// happens.
    pub async fn leave(self) {
        let Self { leave, mut task, .. } = self;
        let goodbye = async {
            let (done, finished) = oneshot::channel();
            if leave.send(done).await.is_ok() {
                // An agent that ended without an answer has ended, too.
                let _ended = finished.await;
            }
            let _ended = (&mut task).await;
        };
        if tokio::time::timeout(END_MAX, goodbye).await.is_err() {
            tracing::warn!("gossip did not end in time, perhaps without a goodbye");
            task.abort();
        }
    }

    /// Ends the agent as if the machine had failed: nobody is told.
    pub fn abort(self) {
        self.task.abort();
    }
}
