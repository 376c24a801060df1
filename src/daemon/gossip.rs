//! The daemon's end of the gossip: what other nodes say goes to the control side, and what this node has to them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use conf::NodeConfig;
use overlay::agent::{Agent, AgentConfig, AgentHandle, Binding};
use overlay::config::LeaseConfig;
use overlay::gossip::{Event, GossipConfig, Holdings, LeaseState, LocalNode, PersistedState};
use overlay::pods::{LocalPod, PodMap};
use overlay::subnet::SubnetMap;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::underlay::Selected;
use crate::api::{LeasePhase, ProblemTopic};
use crate::control::{Control, HeldLease, SharedControl, Topic};
use crate::events::log_gossip;

/// How long the goodbye to the other nodes may take.
const LEAVE_MAX: Duration = Duration::from_secs(3);

/// How long a handover waits for the gossip state to be saved.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The running gossip, and what has been taken up of it.
pub(super) struct Gossip {
    agent: AgentHandle,
    map: watch::Receiver<Arc<SubnetMap>>,
    pods: watch::Receiver<Arc<PodMap>>,
    /// This node's own.
    own_pods: watch::Receiver<Vec<LocalPod>>,
    lease: watch::Receiver<LeaseState>,
    keys: watch::Receiver<Option<String>>,
    events: mpsc::Receiver<Event>,
    /// What was told last of pods and their addresses.
    told: Holdings,
}

/// Something new from the gossip.
pub(super) enum News {
    Map(Arc<SubnetMap>),
    Pods(Arc<PodMap>),
    Lease(LeaseState),
    /// What is wrong with a file of its, or that nothing is any more.
    Trouble(ProblemTopic, Option<String>),
    Event(Event),
    /// The gossip ended, which it never does by itself.
    Ended,
}

impl Gossip {
    /// Starts it at the underlay address.
    pub(super) async fn start(
        config: &NodeConfig,
        control: &SharedControl,
        selected: &Selected,
    ) -> Result<Self> {
        let underlay = &selected.underlay;
        let identity = control.with(|control| control.identity().clone()).await?;
        let mut gossip = GossipConfig::new(&config.network, config.lease.clone());
        gossip.nodes_max = usize::try_from(config.overlay.nodes_max)?;
        gossip.pods_max = usize::try_from(config.overlay.pods_max)?;
        gossip.preset = config.overlay.preset;
        let local = LocalNode {
            id: identity.id,
            name: identity.name,
            underlay: selected.advertised,
            gossip_port: config.overlay.gossip_port,
            vxlan_port: config.overlay.vxlan_port,
            underlay_mtu: underlay.mtu,
            software: concat!("weft/", env!("CARGO_PKG_VERSION")).to_owned(),
            has_seeds: !config.seeds.is_empty(),
            memory: PersistedState::default(),
        };
        let mut binding = Binding::default();
        binding.address = Some(underlay.address);
        binding.device = selected.device();
        let agent_config = AgentConfig {
            gossip,
            local,
            seeds: config.seeds.iter().map(ToString::to_string).collect(),
            state_file: config.paths.state.join("gossip.json"),
            key_file: (!config.overlay.insecure).then(|| config.overlay.key_file.clone()),
        };
        let mut agent = Agent::spawn_bound(agent_config, &binding).await?;
        let mut own_pods = control
            .with(|control| {
                // How old pods are counts from now.
                control.advertise_pods();
                control.advertised_pods()
            })
            .await?;
        own_pods.mark_changed();
        let (mut map, mut lease) = (agent.map(), agent.lease());
        let pods = agent.pods();
        map.mark_changed();
        lease.mark_changed();
        let keys = agent.key_trouble();
        let events = agent.take_events().context("the events of a new agent are there")?;
        let told = Holdings::default();
        let mut gossip = Self { agent, map, pods, own_pods, lease, keys, events, told };
        gossip.tell_holdings(control).await?;
        Ok(gossip)
    }

    /// Takes up another lease configuration.
    pub(super) async fn configure(&self, lease: LeaseConfig) {
        self.agent.configure(lease).await;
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

    /// Saves the known peers for the next daemon, without leaving the cluster.
    pub(super) async fn flush(&self) {
        if timeout(FLUSH_MAX, self.agent.flush()).await.is_err() {
            tracing::warn!("timed out saving the gossip state; the next daemon may lack peers");
        }
    }

    /// Waits for news. Changes of this node's pods are passed on meanwhile.
    async fn news(&mut self) -> News {
        loop {
            return tokio::select! {
                changed = self.map.changed() => match changed {
                    Ok(()) => News::Map(Arc::clone(&self.map.borrow_and_update())),
                    Err(_) => News::Ended,
                },
                changed = self.pods.changed() => match changed {
                    Ok(()) => News::Pods(Arc::clone(&self.pods.borrow_and_update())),
                    Err(_) => News::Ended,
                },
                changed = self.own_pods.changed() => match changed {
                    Ok(()) => {
                        self.advertise_pods();
                        continue;
                    }
                    Err(_) => News::Ended,
                },
                changed = self.lease.changed() => match changed {
                    Ok(()) => News::Lease(self.lease.borrow_and_update().clone()),
                    Err(_) => News::Ended,
                },
                changed = self.keys.changed(), if self.keys.has_changed().is_ok() => match changed {
                    Ok(()) => {
                        let problem = self.keys.borrow_and_update().clone();
                        News::Trouble(ProblemTopic::Keys, problem)
                    }
                    Err(_) => std::future::pending().await,
                },
                event = self.events.recv() => event.map_or(News::Ended, News::Event),
            };
        }
    }

    /// Has the control side take up what is new.
    pub(super) async fn take_up(&mut self, news: News, control: &SharedControl) -> Result<()> {
        match news {
            News::Map(map) => {
                control.with(|control| control.set_map(map)).await?;
                self.tell_holdings(control).await
            }
            News::Pods(pods) => control.with(|control| control.set_pods(pods)).await,
            News::Lease(lease) => {
                control.with(move |control| set_lease(control, &lease)).await?;
                self.tell_holdings(control).await
            }
            News::Trouble(topic, problem) => {
                control.with(move |control| control.set_problem(Topic::Node(topic), problem)).await
            }
            News::Event(event) => {
                control.with(move |control| log_gossip(control.events(), &event)).await
            }
            News::Ended => bail!("the gossip ended by itself; the log above says why"),
        }
    }

    /// Tells what has changed here without news, and has the control side take up what was counted.
    pub(super) async fn exchange(&mut self, control: &SharedControl) -> Result<()> {
        self.tell_holdings(control).await?;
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

    /// Tells which addresses the pods here have, and which ones are left to others, if that has changed.
    async fn tell_holdings(&mut self, control: &SharedControl) -> Result<()> {
        let holdings = control.with(Control::holdings).await?;
        if holdings != self.told {
            self.agent.set_holdings(holdings.clone()).await;
            self.told = holdings;
        }
        Ok(())
    }

    /// Passes this node's pods on to the other nodes.
    fn advertise_pods(&mut self) {
        let pods = self.own_pods.borrow_and_update().clone();
        if let Err(error) = self.agent.set_pods(pods) {
            tracing::error!("the control side tells what cannot be told: {error}");
        }
    }

    /// Says goodbye, within bounds: a stop must not hang on the network.
    pub(super) async fn leave(self) {
        if timeout(LEAVE_MAX, self.agent.leave()).await.is_err() {
            tracing::warn!("the goodbye to the other nodes took too long");
        }
    }
}

/// Waits for news; for ever while there is no gossip.
pub(super) async fn next_news(gossip: &mut Option<Gossip>) -> News {
    match gossip {
        Some(gossip) => gossip.news().await,
        None => std::future::pending().await,
    }
}

fn set_lease(control: &mut Control, state: &LeaseState) {
    let (phase, problem) = match state {
        LeaseState::Held { prefixes } => return control.set_lease(HeldLease::new(prefixes)),
        LeaseState::Waiting => (LeasePhase::Waiting, None),
        LeaseState::Claiming { .. } => (LeasePhase::Claiming, None),
        LeaseState::Exhausted { ranges, .. } => {
            let ranges: Vec<_> = ranges.iter().map(ToString::to_string).collect();
            let problem = format!(
                "every subnet of {} belongs to another node: add a range under [lease], or remove nodes that \
                 will not return (`weft nodes`)",
                ranges.join(", ")
            );
            (LeasePhase::Exhausted, Some(problem))
        }
        LeaseState::Returning { .. } => (LeasePhase::Returning, None),
        LeaseState::Blocked { prefix, by, .. } => {
            let problem = format!(
                "the subnet {prefix} is fixed for this node and for node {by}, which has it: change `fixed` under \
                 [lease] in the configuration of one of them (`weft nodes` shows who that is)"
            );
            (LeasePhase::Blocked, Some(problem))
        }
        LeaseState::Suspended { other } => {
            let problem = format!(
                "the node at {other} has this node's identity, as after cloning a disk: stop weftd here, remove \
                 the file node-id in its state directory, and start it"
            );
            (LeasePhase::Suspended, Some(problem))
        }
        LeaseState::Left => (LeasePhase::Left, None),
    };
    control.set_no_lease(phase, problem);
}
