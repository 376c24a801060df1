//! The daemon's lifecycle: startup, main loop, and shutdown in reverse order.
//!
//! The startup order is objects, underlay, gossip (which confirms the lease), existing pods, host
//! configuration and admin socket. Existing local pods can communicate before any other node has
//! answered. Only objects are loaded before this daemon holds the lock: see [`succession`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use api::events::{Code, EventLog};
use api::{self, LeasePhase, ProblemTopic};
use conf::NodeConfig;
use conf::source::{Update, Watcher};
use futures_util::FutureExt as _;
use overlay::node_id::NodeId;
use overlay::path::probe::PathEvent;
use overlay::seal::KeyFile;
use sd_notify::NotifyState;
use share::tasks::run_blocking;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout, timeout_at};

use super::executor::{Executor, endless};
use super::gossip::{Gossip, GossipUpdate, next_gossip_update};
use super::health_file::{Health, HealthFile};
use super::names::DnsServer;
use super::objects::Loaded;
use super::servers::Servers;
use super::source::Source;
use super::startup::{self, Startup};
use super::succession::{self, Handover};
use super::underlay::UnderlayAddress;
use super::watchdog::Watchdog;
use super::{STOP_TIMEOUT, fast_path, flannel, recovery, services, sharing};
use crate::control::{Control, SavedFlows, SharedControl, Subject};
use crate::daemon::cluster::{Cluster, Place};
use crate::daemon::writer;
use crate::reload::Reload;
use crate::{docker, networks};

/// Interval for checking health, collecting reports and feeding the watchdog.
const TICK: Duration = Duration::from_secs(1);

/// Interval for the timers of encrypted sessions.
const SESSION_TICK: Duration = Duration::from_millis(250);

/// Interval for checking or selecting the underlay.
const UNDERLAY_INTERVAL: Duration = Duration::from_secs(2);

/// How long configuring the host waits for peers to confirm the lease, which resumes their traffic.
const LEASE_WAIT: Duration = Duration::from_millis(300);

/// Runs the daemon until it is stopped. `source` is used for reloading `config`.
pub(super) async fn run(
    config: NodeConfig,
    source: Source,
    succession: Handover,
    health_file: Option<PathBuf>,
) -> Result<()> {
    let health = match succession {
        Handover::StandBy => Health::Standby,
        Handover::TakeOver | Handover::Refuse => Health::NotReady,
    };
    // Write this first, because a crashed process may have left a stale state.
    let status = Arc::new(HealthFile::new(health_file.clone(), health)?);
    let starting = Startup::begin()?;
    check_keys(&config)?;
    networks::check(&config)
        .await
        .with_context(|| format!("{} cannot be used", source.origin.file.display()))?;
    if source.flannel.is_some() {
        flannel::adopt_mac(&config)?;
    }
    // Install the handlers before any slow step, so that a stop is always clean.
    let mut signals = Signals::listen()?;
    // Loading takes a while, so it precedes a handover. A standby may wait for days, so it loads later.
    let prepared = match succession {
        Handover::StandBy => None,
        Handover::TakeOver | Handover::Refuse => Some(fast_path::prepare(&config).await?),
    };
    let acquired = tokio::select! {
        acquired = succession.acquire(&config) => acquired?,
        () = signals.stop.recv() => return Ok(()),
    };
    let watchdog = Watchdog::start(Arc::clone(&status)).context("cannot start the watchdog")?;
    let programs = match prepared {
        Some(programs) => programs,
        None => fast_path::prepare(&config).await?,
    };
    if source.flannel.is_some() {
        flannel::delete_device(&config)?;
    }
    startup::step("loading the objects");
    let loaded = acquired.activate(&config, programs).await?;
    startup::step("attaching the pods and configuring the host");
    let mut daemon = Daemon::start(config, source, loaded).await?;
    drop(starting);

    let end = daemon.main_loop(&mut signals, &watchdog, &status).await?;
    let is_handover = matches!(end, End::HandOver);
    let expects_successor =
        daemon.control.with(move |control| control.prepare_exit(is_handover)).await?;
    super::flow_log::finish(&daemon.control, STOP_TIMEOUT).await;
    super::names::drain(&daemon.control).await?;
    match end {
        End::Stop => daemon.stop(expects_successor).await,
        End::HandOver => daemon.hand_over(health_file.as_deref()).await,
    }
}

/// The reason for a clean exit from the main loop.
enum End {
    /// A stop signal arrived.
    Stop,
    /// Another daemon requested a handover.
    HandOver,
}

/// Checks that the gossip keys can be loaded, or warns if gossip is configured as plaintext.
fn check_keys(config: &NodeConfig) -> Result<()> {
    if config.overlay.insecure {
        tracing::warn!("{}", api::INSECURE);
        return Ok(());
    }
    let file = KeyFile::load(&config.overlay.key_file)
        .map_err(|error| overlay::error::Error::Keys(Box::new(error)))?;
    let keys = file.ring().map(|ring| ring.ids()).unwrap_or_default();
    tracing::info!(?keys, "gossip is encrypted and authenticated with the first key");
    Ok(())
}

/// A running daemon.
struct Daemon {
    source: Arc<Source>,
    /// The active configuration.
    settings: NodeConfig,
    control: SharedControl,
    events: EventLog,
    /// The manifest watcher, if objects come from files.
    watcher: Option<Watcher>,
    /// The API server connection, if objects come from Kubernetes.
    cluster: Option<Cluster>,
    /// The effective configuration for gossip and the tunnel. In Kubernetes it includes the current
    /// or saved placement, and is `None` until that is known.
    placed: Option<Arc<NodeConfig>>,
    underlay: UnderlayAddress,
    /// The gossip agent, once the underlay address is known.
    gossip: Option<Gossip>,
    /// The thread of the gossip agent and the path monitor. On an overloaded host, their probes and
    /// answers would otherwise wait for seconds behind the other tasks.
    liveness: Executor,
    /// The path monitor's events.
    path_events: mpsc::Receiver<(NodeId, PathEvent)>,
    /// Background tasks that run for the daemon's lifetime. Boxing them shortens the build.
    tasks: JoinSet<Result<()>>,
    flows: SavedFlows,
    dns: Option<DnsServer>,
    servers: Servers,
}

impl Daemon {
    async fn start(settings: NodeConfig, source: Source, loaded: Loaded) -> Result<Self> {
        let Loaded { control, watcher, cluster, dns_sockets } = loaded;
        if source.flannel.is_some() {
            flannel::take_over(&settings, &control).await?;
        } else {
            let former = flannel::saved_nodes(&settings);
            control.with(|control| control.foreign().set_former_flannel_nodes(former)).await?;
        }
        let config = Arc::new(settings.clone());
        let placed = match &cluster {
            Some(cluster) => cluster.config(),
            None => Some(Arc::clone(&config)),
        };
        let mut underlay = UnderlayAddress::new(&settings);
        underlay.follow_node(&control).await?;
        if let Some(placed) = &placed {
            underlay.choose(placed, &control);
            underlay.chosen_unless_resolving().await?;
        }
        let liveness = Executor::urgent("weft-gossip").context("cannot start gossip")?;
        // Start gossip before signalling readiness, because its state file may be corrupt. It
        // contacts the peers while the pods are reattached.
        let mut gossip = match (underlay.known(), &placed) {
            (Some(underlay), Some(placed)) => {
                Gossip::start(placed, &settings.reclaim, &control, underlay, &liveness).await?
            }
            (Some(_) | None, _) => None,
        };
        // Restore flows before existing pods get their ports.
        control.with(|control| control.resume_flows()).await?;
        let dns = DnsServer::start(&config.dns, &control, dns_sockets).await?;
        control.with(Control::reattach).await?;
        if let Some(gossip) = &mut gossip {
            await_lease(gossip, &control).await?;
        }
        control.with(Control::finish_startup).await?;

        let mut tasks = JoinSet::new();
        let (monitor, path_events) = control
            .with(Control::take_paths)
            .await?
            .context("the path monitor was already taken")?;
        tasks.spawn_on(endless("path monitor", monitor.run()).boxed(), liveness.handle());
        tasks.spawn(sharing::run(control.clone()).boxed());
        if let Some(links) = control.with(|control| control.encryption().links()).await? {
            tasks.spawn(
                async move {
                    loop {
                        tokio::time::sleep(SESSION_TICK).await;
                        links.tick(Instant::now());
                    }
                }
                .boxed(),
            );
        }
        tasks.spawn(super::links::run(control.clone()).boxed());
        tasks.spawn(super::own_lookups::run(control.clone()).boxed());
        tasks.spawn(super::flow_log::run(control.clone()).boxed());
        tasks.spawn(crate::peers::answer_other_nodes(control.clone()).boxed());
        tasks.spawn(super::probes::run(control.clone()).boxed());
        tasks.spawn(super::foreign_paths::run(control.clone()).boxed());
        tasks.spawn(super::routed_machines::run(control.clone()).boxed());
        tasks.spawn(docker::relay::supervise(control.clone(), config.paths.socket()).boxed());
        tasks.spawn(docker::sandbox::run(control.clone()).boxed());
        tasks.spawn(super::container_networks::run(control.clone()).boxed());
        tasks.spawn(docker::sync::run(control.clone()).boxed());
        tasks.spawn(docker::restart::run(control.clone(), config.paths.socket()).boxed());
        services::start(&control, &mut tasks).await?;
        services::start_bgp(&settings.bgp, &control, &mut tasks).await?;
        let flows = control.with(|control| control.saved_flows()).await?;
        tasks.spawn(endless("flow saver", flows.clone().run()).boxed());
        let servers = Servers::start(&config, &control).await?;
        sd_notify::notify(&[NotifyState::Ready, NotifyState::Status("running")])
            .context("cannot notify systemd that weftd is ready")?;
        let events = control.with(|control| control.events().clone()).await?;
        let version = env!("CARGO_PKG_VERSION");
        let about: [(&str, &dyn ToString); 2] =
            [("network", &config.network), ("version", &version)];
        events.emit(Code::DaemonStarted, "weftd started", &about);
        if let Some(cluster) = &cluster {
            let name = control.with(|control| control.identity().name.clone()).await?;
            let writer = writer::run(cluster.api().clone(), control.clone(), name);
            tasks.spawn(endless("API server writer", writer).boxed());
            tasks.spawn(super::imports::run(cluster.api().clone(), control.clone()).boxed());
            if source.flannel.is_some() {
                tasks.spawn(
                    flannel::run(settings.clone(), cluster.api().clone(), control.clone()).boxed(),
                );
            }
        }
        Ok(Self {
            source: Arc::new(source),
            settings,
            control,
            events,
            watcher,
            cluster,
            placed,
            underlay,
            gossip,
            liveness,
            path_events,
            tasks,
            flows,
            dns,
            servers,
        })
    }

    /// Handles events until a stop signal or a handover request arrives.
    async fn main_loop(
        &mut self,
        signals: &mut Signals,
        watchdog: &Watchdog,
        health_file: &HealthFile,
    ) -> Result<End> {
        let mut tick = interval(TICK);
        let mut look = interval(UNDERLAY_INTERVAL);
        // On a busy machine, missed repair passes must not run back to back.
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            // `select!` picks any of the ready events, so a stop could wait for several slow ones.
            if signals.stop.recv().now_or_never().is_some() {
                return Ok(End::Stop);
            }
            if let (None, Some(underlay), Some(placed)) =
                (&self.gossip, self.underlay.known(), &self.placed)
            {
                let reclaim = &self.settings.reclaim;
                self.gossip =
                    Gossip::start(placed, reclaim, &self.control, underlay, &self.liveness).await?;
            }
            tokio::select! {
                () = signals.stop.recv() => return Ok(End::Stop),
                () = self.servers.hand_over() => return Ok(End::HandOver),
                _ = signals.hangup.recv() => self.reload().await?,
                _ = tick.tick() => {
                    health_file.set(self.maintain().await?);
                    self.report_problems(health_file).await?;
                    self.check_placement().await?;
                    watchdog.feed();
                }
                update = next_update(&mut self.cluster) => {
                    self.control.with(move |control| control.update_kubernetes(update)).await?;
                }
                _ = look.tick() => if let Some(placed) = &self.placed
                    && self.underlay.look(placed, &self.control).await?
                {
                    self.leave().await;
                },
                is_new = self.underlay.chosen() => if is_new? {
                    if let Some(cluster) = self.cluster.as_ref().filter(|_| self.gossip.is_some()) {
                        cluster.api().reconnect();
                    }
                    self.leave().await;
                },
                update = next_gossip_update(&mut self.gossip) => if let Some(gossip) = &mut self.gossip {
                    let needs_alias = matches!(update, GossipUpdate::BehindNat);
                    gossip.apply(update, &self.control).await?;
                    if !self.underlay.is_pinned() && gossip.has_peers() {
                        self.underlay.pin();
                    }
                    if needs_alias {
                        self.leave().await;
                    }
                },
                Some((id, event)) = self.path_events.recv() => {
                    self.control.with(move |control| control.apply_path_event(id, event)).await?;
                }
                Some(ended) = self.tasks.join_next() => {
                    ended.context("a daemon task panicked")??;
                }
            }
        }
    }

    /// Reloads the configuration file and applies its `[lease]` section.
    async fn reload(&mut self) -> Result<()> {
        let (source, current) = (Arc::clone(&self.source), self.settings.clone());
        let changed = self.control.with(move |control| reload(control, &source, &current)).await?;
        let Some(config) = changed else { return Ok(()) };
        self.placed = match &mut self.cluster {
            None => Some(Arc::clone(&config)),
            Some(cluster) => cluster.set_config(&config),
        };
        self.settings = NodeConfig::clone(&config);
        if let (Some(gossip), Some(placed)) = (&self.gossip, &self.placed) {
            gossip.configure(placed).await;
        }
        Ok(())
    }

    /// Collects worker reports and gossip counters, runs repairs and returns the health.
    async fn maintain(&mut self) -> Result<Health> {
        if let Some(gossip) = &mut self.gossip {
            gossip.exchange(&self.control).await?;
            // The repairs end the waits for peers and their pods, so an answer must not be left unread.
            gossip.catch_up(&self.control).await?;
        }
        let health = self
            .control
            .with(|control| {
                control.collect_reports();
                control.repair();
                control.tidy_flows();
                control.health().map(|()| control.is_ready())
            })
            .await?;
        match health {
            Ok(true) => Ok(Health::Ready),
            Ok(false) => Ok(Health::NotReady),
            // The supervisor restarts the daemon.
            Err(problem) => bail!("{problem}"),
        }
    }

    /// Reports files that cannot be written and nodes that cannot join.
    async fn report_problems(&self, health_file: &HealthFile) -> Result<()> {
        let gossip = self.gossip.as_ref();
        let storage = [
            gossip.and_then(Gossip::storage_problem),
            self.underlay.storage_problem(),
            health_file.problem(),
            recovery::problem(&self.settings.paths.state),
        ];
        let mut contact = gossip.map(Gossip::contact_problems).unwrap_or_default();
        contact.extend(self.underlay.route_problem());
        let report = move |control: &mut Control| {
            let storage = storage.into_iter().chain([control.flush_allocations()]).flatten();
            let all = [(ProblemTopic::Storage, storage.collect()), (ProblemTopic::Gossip, contact)];
            for (topic, texts) in all {
                let problem = (!texts.is_empty()).then(|| texts.join("; "));
                control.set_problem(Subject::Node(topic), problem);
            }
        };
        self.control.with(report).await
    }

    /// Checks this node's placement in Kubernetes and applies changes.
    async fn check_placement(&mut self) -> Result<()> {
        let Some(mut cluster) = self.cluster.take() else { return Ok(()) };
        let control = self.control.clone();
        let checked = run_blocking(move || {
            let place = cluster.look(&control, Instant::now());
            (cluster, place)
        });
        let (cluster, place) = checked.await.context("the control plane panicked")?;
        self.underlay.follow_node(&self.control).await?;
        if let (Some(gossip), Some(placed)) = (&mut self.gossip, &self.placed) {
            gossip.follow_migration(placed, &self.control).await?;
        }
        match place {
            Place::Same => {}
            Place::New(config) => {
                self.underlay.choose(&config, &self.control);
                self.placed = Some(config);
            }
            Place::Changed => {
                self.placed = cluster.config();
                if let (Some(gossip), Some(placed)) = (&self.gossip, &self.placed) {
                    gossip.configure(placed).await;
                }
            }
        }
        self.cluster = Some(cluster);
        Ok(())
    }

    /// Stops gossip with a leave message. The main loop restarts it on the current underlay
    /// address, where the node keeps its ID and lease and advertises a new record.
    async fn leave(&mut self) {
        if let Some(gossip) = self.gossip.take() {
            gossip.leave().await;
        }
    }

    /// Hands the node over to another daemon and enters standby. Sends no leave message, because
    /// the other daemon continues as the same node.
    async fn hand_over(mut self, health_file: Option<&Path>) -> Result<()> {
        self.events.emit(Code::DaemonHandsOver, "another daemon takes over", &[]);
        // Answer the handover request while pods still have a network.
        self.servers.stop().await;
        save_objects(self.cluster).await;
        super::links::finish(&self.control, STOP_TIMEOUT).await;
        if let Some(gossip) = &self.gossip {
            gossip.flush().await;
        }
        self.underlay.flush().await;
        self.tasks.abort_all();
        let flows = self.flows;
        run_blocking(move || flows.finish()).await.context("the flow saver panicked")?;
        succession::stand_by(&self.settings, &self.source, health_file)
            .context("cannot stand by for the next daemon")
    }

    /// Stops the daemon. If it `expects_successor`, other nodes notice only as they would a crash.
    async fn stop(mut self, expects_successor: bool) -> Result<()> {
        let text = "stopping: pods keep their interfaces and addresses";
        self.events.emit(Code::DaemonStopping, text, &[]);
        sd_notify::notify(&[NotifyState::Stopping])
            .context("cannot notify systemd that weftd is stopping")?;
        save_objects(self.cluster.take()).await;
        super::links::finish(&self.control, STOP_TIMEOUT).await;
        if let Some(gossip) = self.gossip.as_ref().filter(|_| expects_successor) {
            gossip.flush().await;
        }
        self.tasks.shutdown().await;
        if expects_successor {
            // Dropping the agent would send a leave message. It ends with the process instead.
            std::mem::forget(self.gossip.take());
        } else {
            self.leave().await;
        }
        self.underlay.flush().await;
        self.servers.stop().await;
        // Dropping joins the watcher's thread, which may be delivering a change.
        let watcher = self.watcher;
        run_blocking(move || drop(watcher)).await.context("the watcher panicked")?;
        let dns = match self.dns {
            Some(server) => Some(server.detach().await?),
            None => None,
        };
        // If a request still holds a handle, the process exit stops the workers.
        let _lock = self.control.into_inner().map(Control::stop).transpose()?;
        if let Some(dns) = dns {
            dns.stopped().await;
        }
        let flows = self.flows;
        run_blocking(move || flows.finish()).await.context("the flow saver panicked")
    }
}

/// Saves the cluster's objects for the next daemon, with a timeout in case the disk hangs.
async fn save_objects(cluster: Option<Cluster>) {
    let Some(cluster) = cluster else { return };
    let why = match timeout(STOP_TIMEOUT, run_blocking(|| cluster.finish())).await {
        Ok(Ok(Ok(()))) => return,
        Ok(Ok(Err(why))) => why,
        Ok(Err(panic)) => panic.to_string(),
        Err(_late) => "timed out".to_owned(),
    };
    tracing::warn!(
        "cannot save the cluster objects, so the next daemon starts with older ones: {why}"
    );
}

/// The signals that the daemon handles.
struct Signals {
    stop: StopSignals,
    /// Requests a configuration reload.
    hangup: Signal,
}

impl Signals {
    fn listen() -> Result<Self> {
        let stop = StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        };
        Ok(Self { stop, hangup: signal(SignalKind::hangup())? })
    }
}

struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Applies gossip updates until the previous run's lease is confirmed or lost, with a timeout.
async fn await_lease(gossip: &mut Gossip, control: &SharedControl) -> Result<()> {
    let deadline = tokio::time::Instant::now() + LEASE_WAIT;
    while control.with(|control| control.lease_phase()).await? == LeasePhase::Returning
        && let Ok(update) = timeout_at(deadline, gossip.update()).await
        // The main loop gets this update again.
        && !matches!(update, GossipUpdate::BehindNat)
    {
        gossip.apply(update, control).await?;
    }
    Ok(())
}

/// Waits for the next Kubernetes update, or forever if objects come from files.
async fn next_update(cluster: &mut Option<Cluster>) -> Update {
    match cluster {
        Some(cluster) => cluster.next().await,
        None => std::future::pending().await,
    }
}

/// Reloads the file and applies `[lease]`. Returns the new configuration if that section changed.
fn reload(control: &mut Control, source: &Source, current: &NodeConfig) -> Option<Arc<NodeConfig>> {
    let read = match source.load() {
        Ok(read) => read,
        Err(errors) => {
            let text = format!(
                "cannot reload the configuration, so the previous one stays active: {errors:#}"
            );
            control.events().emit(Code::ConfigRefused, text, &[]);
            return None;
        }
    };
    let reload = Reload::new(current, &read);
    control.events().emit(Code::ConfigRead, reload.describe(), &[]);
    reload.is_new.then(|| {
        let config = Arc::new(reload.config);
        control.set_lease_config(Arc::clone(&config));
        config
    })
}
