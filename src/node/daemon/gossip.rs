//! The link between the gossip agent and the control plane.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use api::events::{Code, log_gossip};
use api::{LeasePhase, ProblemTopic};
use conf::{NodeConfig, ReclaimConfig};
use overlay::agent::{Agent, AgentConfig, AgentHandle, AgentOptions};
use overlay::gossip::{Event, GossipConfig, Holdings, LeaseState, LocalNode, PersistedState};
use overlay::node_id::NodeId;
use overlay::pods::{LocalPod, PodMap};
use overlay::subnet::SubnetMap;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::executor::Executor;
use super::node_names::{self, FullNames};
use super::underlay::Selected;
use crate::control::{Control, HeldLease, SharedControl, Topic};
pub(super) use crate::uninstall::GOSSIP_STATE as STATE_FILE;

/// Timeout for sending the leave message.
const LEAVE_MAX: Duration = Duration::from_secs(3);

/// How long a handover waits for the gossip state to be saved.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The running gossip agent and its channels.
pub(super) struct Gossip {
    id: NodeId,
    agent: AgentHandle,
    map: watch::Receiver<Arc<SubnetMap>>,
    pods: watch::Receiver<Arc<PodMap>>,
    /// The local pods to advertise.
    own_pods: watch::Receiver<Vec<LocalPod>>,
    lease: watch::Receiver<LeaseState>,
    keys: watch::Receiver<Option<String>>,
    events: mpsc::Receiver<Event>,
    /// The most recently advertised addresses and grants.
    advertised: Holdings,
    full_names: FullNames,
    /// The nodes that have moved from flannel, which are further seeds.
    migrated: Vec<IpAddr>,
}

/// An update from the gossip agent.
pub(super) enum GossipUpdate {
    Map(Arc<SubnetMap>),
    Pods(Arc<PodMap>),
    Lease(LeaseState),
    /// A problem with one of the agent's files, or `None` once it is resolved.
    Problem(ProblemTopic, Option<String>),
    Event(Event),
    /// The node has found itself behind NAT, and needs a new agent to advertise its alias.
    BehindNat,
    /// The agent exited unexpectedly.
    Ended,
}

impl Gossip {
    /// Starts the agent on the underlay address. Returns `None` if the host has lost that address, which
    /// the next check of the underlay reports.
    pub(super) async fn start(
        config: &NodeConfig,
        reclaim: &ReclaimConfig,
        control: &SharedControl,
        selected: &Selected,
        executor: &Executor,
    ) -> Result<Option<Self>> {
        let underlay = &selected.underlay;
        let (identity, software) = control
            .with(|control| (control.identity().clone(), control.data_path().software()))
            .await?;
        let mut gossip = GossipConfig::new(&config.network, config.lease.clone());
        gossip.nodes_max = usize::try_from(config.overlay.nodes_max)?;
        gossip.pods_max = usize::try_from(config.overlay.pods_max)?;
        gossip.preset = config.overlay.preset;
        let local = LocalNode {
            id: identity.id,
            name: node_names::advertised(&identity.name),
            underlay: selected.advertised,
            gossip_port: config.overlay.gossip_port,
            vxlan_port: config.overlay.vxlan_port,
            underlay_mtu: underlay.mtu,
            software,
            has_seeds: !config.seeds.is_empty(),
            memory: PersistedState::default(),
        };
        let has_public_address = selected.advertised != underlay.address;
        let sites =
            control.with(move |control| control.sites().gossip_options(has_public_address)).await?;
        let mut options = AgentOptions {
            address: Some(underlay.address),
            device: selected.device(),
            sharing: Some(control.with(|control| control.sharing()).await?),
            sites,
            reclaim_after: Duration::from_secs(reclaim.after_s.into()),
            ..AgentOptions::default()
        };
        let agent_config = AgentConfig {
            gossip,
            local,
            seeds: seeds(config),
            state_file: config.paths.state.join(STATE_FILE),
            key_file: (!config.overlay.insecure).then(|| config.overlay.key_file.clone()),
        };
        let mut own_pods = control
            .with(|control| {
                // Refresh the pods' ages, which the agent counts from now.
                control.advertise_pods();
                control.advertised_pods()
            })
            .await?;
        options.pods = own_pods.borrow_and_update().clone();
        let spawning = async move { Agent::spawn_with(agent_config, &options).await };
        let spawned = executor.handle().spawn(spawning).await.context("cannot start gossip")?;
        let mut agent = match spawned {
            Err(overlay::error::Error::BindGossip { cause, .. })
                if cause.kind() == ErrorKind::AddrNotAvailable
                    || cause.raw_os_error() == Some(libc::ENODEV) =>
            {
                return Ok(None);
            }
            spawned => spawned?,
        };
        let (mut map, mut lease) = (agent.map(), agent.lease());
        let pods = agent.pods();
        map.mark_changed();
        lease.mark_changed();
        let keys = agent.key_trouble();
        let events = agent.take_events().context("the gossip agent's events were already taken")?;
        let advertised = Holdings::default();
        let full_names = FullNames::default();
        let mut gossip = Self {
            id: identity.id,
            agent,
            map,
            pods,
            own_pods,
            lease,
            keys,
            events,
            advertised,
            full_names,
            migrated: Vec::new(),
        };
        gossip.advertise_holdings(control).await?;
        Ok(Some(gossip))
    }

    /// Applies a new lease configuration and new seeds.
    pub(super) async fn configure(&self, config: &NodeConfig) {
        self.agent.configure(config.lease.clone()).await;
        let migrated = self.migrated.iter().map(ToString::to_string);
        self.agent.set_seeds(seeds(config).into_iter().chain(migrated).collect()).await;
    }

    /// Adds the nodes that have moved from flannel to the seeds.
    pub(super) async fn follow_migration(
        &mut self,
        config: &NodeConfig,
        control: &SharedControl,
    ) -> Result<()> {
        let migrated = control.with(|control| control.foreign().migrated_nodes()).await?;
        if migrated != self.migrated {
            self.migrated = migrated;
            self.configure(config).await;
        }
        Ok(())
    }

    /// Whether another node is alive.
    pub(super) fn has_peers(&self) -> bool {
        let map = self.map.borrow();
        map.members.values().filter(|member| member.state.is_active()).nth(1).is_some()
    }

    /// Why the gossip state cannot be saved.
    pub(super) fn storage_problem(&self) -> Option<String> {
        self.agent.storage().borrow().clone()
    }

    /// Why this node or another node cannot join.
    pub(super) fn contact_problems(&self) -> Vec<String> {
        self.agent.contact_problems()
    }

    /// Sends this node's last attributes and saves the known peers, without leaving the cluster.
    pub(super) async fn flush(&self) {
        if timeout(FLUSH_MAX, self.agent.flush()).await.is_err() {
            tracing::warn!("timed out saving the gossip state; the next daemon may lack peers");
        }
    }

    /// Waits for the next update. Meanwhile, advertises changes of the local pods.
    pub(super) async fn update(&mut self) -> GossipUpdate {
        loop {
            return tokio::select! {
                changed = self.map.changed() => match changed {
                    Ok(()) => GossipUpdate::Map(Arc::clone(&self.map.borrow_and_update())),
                    Err(_) => GossipUpdate::Ended,
                },
                changed = self.pods.changed() => match changed {
                    Ok(()) => GossipUpdate::Pods(Arc::clone(&self.pods.borrow_and_update())),
                    Err(_) => GossipUpdate::Ended,
                },
                changed = self.own_pods.changed() => match changed {
                    Ok(()) => {
                        self.advertise_pods();
                        continue;
                    }
                    Err(_) => GossipUpdate::Ended,
                },
                changed = self.lease.changed() => match changed {
                    Ok(()) => GossipUpdate::Lease(self.lease.borrow_and_update().clone()),
                    Err(_) => GossipUpdate::Ended,
                },
                changed = self.keys.changed(), if self.keys.has_changed().is_ok() => match changed {
                    Ok(()) => {
                        let problem = self.keys.borrow_and_update().clone();
                        GossipUpdate::Problem(ProblemTopic::Keys, problem)
                    }
                    Err(_) => std::future::pending().await,
                },
                () = self.agent.wait_for_nat() => GossipUpdate::BehindNat,
                event = self.events.recv() => event.map_or(GossipUpdate::Ended, GossipUpdate::Event),
            };
        }
    }

    /// Applies an update to the control plane.
    pub(super) async fn apply(
        &mut self,
        update: GossipUpdate,
        control: &SharedControl,
    ) -> Result<()> {
        match update {
            GossipUpdate::Map(map) => self.apply_map(map, control).await,
            GossipUpdate::Pods(pods) => {
                // The pods of a node that died must not vanish before the node does: they would
                // count as deleted, which ends their flows.
                if self.map.has_changed().unwrap_or(false) {
                    let map = Arc::clone(&self.map.borrow_and_update());
                    self.apply_map(map, control).await?;
                }
                control.with(|control| control.set_pods(pods)).await
            }
            GossipUpdate::Lease(lease) => {
                // A confirmed lease lets traffic flow, so the nodes and pods must be known.
                let map = Arc::clone(&self.map.borrow_and_update());
                self.apply_map(map, control).await?;
                let pods = Arc::clone(&self.pods.borrow_and_update());
                control.with(|control| control.set_pods(pods)).await?;
                control.with(move |control| set_lease(control, &lease)).await?;
                self.advertise_holdings(control).await
            }
            GossipUpdate::Problem(topic, problem) => {
                control.with(move |control| control.set_problem(Topic::Node(topic), problem)).await
            }
            GossipUpdate::Event(event) => {
                control.with(move |control| log_gossip(control.events(), &event)).await
            }
            GossipUpdate::BehindNat => {
                let text = "this node is behind NAT, and rejoins under an alias address";
                control
                    .with(move |control| control.events().emit(Code::UnderlayChanged, text, &[]))
                    .await
            }
            GossipUpdate::Ended => bail!("the gossip agent exited unexpectedly; see the log above"),
        }
    }

    /// Applies the lease and the pods if they have changed, with the nodes that they depend on.
    pub(super) async fn catch_up(&mut self, control: &SharedControl) -> Result<()> {
        // The main loop reports an agent that has ended.
        if self.lease.has_changed().unwrap_or(false) {
            let lease = self.lease.borrow_and_update().clone();
            self.apply(GossipUpdate::Lease(lease), control).await?;
        }
        if self.pods.has_changed().unwrap_or(false) {
            let pods = Arc::clone(&self.pods.borrow_and_update());
            self.apply(GossipUpdate::Pods(pods), control).await?;
        }
        Ok(())
    }

    async fn apply_map(&mut self, map: Arc<SubnetMap>, control: &SharedControl) -> Result<()> {
        self.learn_names(Arc::clone(&map), control).await?;
        let (map, problem) = node_names::distinguish(self.full_names.restore(map), self.id);
        let apply = |control: &mut Control| {
            control.set_map(map);
            control.set_problem(Topic::Node(ProblemTopic::Conflict), problem);
        };
        control.with(apply).await?;
        self.advertise_holdings(control).await
    }

    /// Looks up the full names of the members of `map`. Returns whether any was newly found.
    async fn learn_names(&mut self, map: Arc<SubnetMap>, control: &SharedControl) -> Result<bool> {
        let mut names = self.full_names.clone();
        let learn = move |control: &mut Control| {
            let cluster = control.cluster();
            let is_new = names.learn(&map, &control.identity().name, &cluster.read());
            (names, is_new)
        };
        let (names, is_new) = control.with(learn).await?;
        self.full_names = names;
        Ok(is_new)
    }

    /// Advertises changed holdings and passes the agent's counters to the control plane.
    pub(super) async fn exchange(&mut self, control: &SharedControl) -> Result<()> {
        // The object with a member's full name may arrive after the member.
        let map = Arc::clone(&self.map.borrow());
        if self.learn_names(map, control).await? {
            self.map.mark_changed();
        }
        self.advertise_holdings(control).await?;
        if let Some(id) = control.with(Control::take_reclaim).await? {
            self.agent.allow_reclaim(id).await;
        }
        let (counters, strangers) = (self.agent.counters(), self.agent.strangers());
        let refused = counters.refused.iter().map(|(reason, n)| (reason.name().to_owned(), *n));
        let refused = refused.collect();
        control
            .with(move |control| {
                control.set_gossip_refused(refused, strangers);
                control.set_pods_learned(counters.pods_learned);
            })
            .await
    }

    /// Advertises the local pod addresses and grants if they have changed.
    async fn advertise_holdings(&mut self, control: &SharedControl) -> Result<()> {
        let holdings = control.with(Control::holdings).await?;
        if holdings != self.advertised {
            self.agent.set_holdings(holdings.clone()).await;
            self.advertised = holdings;
        }
        Ok(())
    }

    /// Advertises the local pods.
    fn advertise_pods(&mut self) {
        let pods = self.own_pods.borrow_and_update().clone();
        if let Err(error) = self.agent.set_pods(pods) {
            tracing::error!("cannot advertise local pods: {error}");
        }
    }

    /// Sends the leave message, with a timeout so that shutdown cannot hang on the network.
    pub(super) async fn leave(self) {
        if timeout(LEAVE_MAX, self.agent.leave()).await.is_err() {
            tracing::warn!("timed out sending the leave message");
        }
    }
}

/// Waits for the next update, or forever if gossip is not running.
pub(super) async fn next_gossip_update(gossip: &mut Option<Gossip>) -> GossipUpdate {
    match gossip {
        Some(gossip) => gossip.update().await,
        None => std::future::pending().await,
    }
}

fn seeds(config: &NodeConfig) -> Vec<String> {
    config.seeds.iter().map(ToString::to_string).collect()
}

fn set_lease(control: &mut Control, state: &LeaseState) {
    let problem = match state {
        LeaseState::Held { prefixes } => return control.set_lease(HeldLease::new(prefixes)),
        LeaseState::Exhausted { ranges, .. } => {
            let ranges: Vec<_> = ranges.iter().map(ToString::to_string).collect();
            Some(format!(
                "every subnet of {} belongs to another node: add a range under [lease]. The subnet \
                 of an absent node is taken after `after_s` under [reclaim], or at once with \
                 `weft leases --reclaim NODE`",
                ranges.join(", ")
            ))
        }
        LeaseState::Blocked { prefix, by, .. } => Some(format!(
            "the subnet {prefix} is fixed for both this node and node {by}, which holds it: \
             change `fixed` under [lease] on one of them (see `weft nodes`)"
        )),
        LeaseState::Suspended { other } => Some(format!(
            "the node at {other} has this node's identity, for example from a cloned disk: \
             stop weftd here, remove the file node-id from its state directory, and restart it"
        )),
        LeaseState::Waiting
        | LeaseState::Claiming { .. }
        | LeaseState::Returning { .. }
        | LeaseState::Left => None,
    };
    control.set_no_lease(LeasePhase::of(state), problem);
}

#[cfg(test)]
mod tests {
    use ipam::Ipam;
    use overlay::underlay::Underlay;

    use super::*;
    use crate::control::Identity;

    #[tokio::test]
    async fn a_lost_underlay_address_does_not_end_the_daemon() {
        let state = tempfile::tempdir().unwrap();
        let mut config = NodeConfig::new("test", Vec::new());
        config.paths.state = state.path().to_owned();
        config.paths.run = state.path().to_owned();
        config.overlay.insecure = true;

        let identity = Identity { id: NodeId([1; 16]), name: "n1".into(), boot_id: "boot".into() };
        let ipam = Ipam::open(&state.path().join("pods.json")).unwrap();
        let control = Control::new(Arc::new(config.clone()), identity, ipam).unwrap();
        let control = SharedControl::new(control);

        let lost = IpAddr::from([203, 0, 113, 77]);
        let underlay = Underlay { address: lost, interface: "lo".into(), mtu: 1500 };
        let selected = Selected::new(underlay, &config, None).unwrap();

        let executor = Executor::new("gossip", 1).unwrap();
        let reclaim = ReclaimConfig::default();
        let gossip = Gossip::start(&config, &reclaim, &control, &selected, &executor).await;
        assert!(gossip.unwrap().is_none());
    }
}
