//! The life of a daemon: every part is started, kept going, and stopped in reverse order.
//!
//! Start: state → switch → underlay → objects → pods of the last run → gossip, which brings the lease → admin socket.
//! So pods that were there before talk to each other before any other node is asked for anything.
//! The state is opened when it is this daemon's turn, see [`succession`].

use std::fs;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use conf::source::{Update, Watcher};
use conf::{NodeConfig, ObjectSource, Settings};
use ipam::Ipam;
use overlay::node_id::NodeId;
use overlay::path::probe::PathEvent;
use overlay::seal::KeyFile;
use sd_notify::NotifyState;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

use super::STOP_TIMEOUT;
use super::gossip::{Gossip, next_news};
use super::health_file::{Health, HealthFile};
use super::names::Names;
use super::servers::Servers;
use super::services;
use super::succession::{self, Handover};
use super::underlay::UnderlayAddress;
use super::watchdog::Watchdog;
use crate::api::{self, ProblemTopic};
use crate::control::{Control, Identity, SavedFlows, SharedControl, Topic};
use crate::daemon::cluster::{Cluster, Place};
use crate::daemon::writer;
use crate::events::{Code, EventLog};
use crate::networks;
use crate::reload::{Origin, Reload};

/// How often the daemon looks at its own health, takes up reports, and tells the watchdog.
const TICK: Duration = Duration::from_secs(1);

/// How often the underlay is looked at, or looked for.
const LOOK: Duration = Duration::from_secs(2);

/// How long pods of the last run wait for the underlay's MTU.
const UNDERLAY_WAIT: Duration = Duration::from_millis(200);

/// Runs a daemon until it is told to stop. `config` is what it begins with, and `origin` where that is read again.
pub(super) async fn run(
    config: Settings,
    origin: Origin,
    succession: Handover,
    health_file: Option<PathBuf>,
) -> Result<()> {
    let health = match succession {
        Handover::StandBy => Health::Standby,
        Handover::TakeOver | Handover::Refuse => Health::NotReady,
    };
    // Before anything else: a process that crashed may have left another.
    let told = Arc::new(HealthFile::new(health_file.clone(), health)?);
    check_seal(&config)?;
    networks::check(&config)
        .await
        .with_context(|| format!("{} cannot be used", origin.file.display()))?;
    // Before anything that takes time, so that a stop is always a clean one.
    let mut signals = Signals::listen()?;
    let ipam = tokio::select! {
        ipam = succession.open(&config) => ipam?,
        () = signals.stop.recv() => return Ok(()),
    };
    let watchdog = Watchdog::start(Arc::clone(&told)).context("cannot start the watchdog")?;
    let mut daemon = Daemon::start(config, origin, ipam).await?;
    match daemon.keep_going(&mut signals, &watchdog, &told).await? {
        End::Stop => daemon.stop().await,
        End::HandOver => daemon.hand_over(health_file.as_deref()).await,
    }
}

/// Why a daemon ends that is well.
enum End {
    /// It was told to stop.
    Stop,
    /// Another one is to take its place.
    HandOver,
}

/// Nothing is started without the keys that gossip needs, nor is it silent where none are wanted.
fn check_seal(config: &NodeConfig) -> Result<()> {
    if config.overlay.insecure {
        tracing::warn!("{}", api::INSECURE);
        return Ok(());
    }
    let file = KeyFile::load(&config.overlay.key_file)
        .map_err(|error| overlay::error::Error::Keys(Box::new(error)))?;
    let keys = file.ring().map(|ring| ring.ids()).unwrap_or_default();
    tracing::info!(?keys, "gossip is sealed; the first key is in use");
    Ok(())
}

/// A daemon that runs.
struct Daemon {
    origin: Arc<Origin>,
    /// What it says, as far as it is in force.
    settings: Settings,
    control: SharedControl,
    events: EventLog,
    /// Who follows the manifests, where objects come from files.
    watcher: Option<Watcher>,
    /// Who follows the API server, where they come from there.
    cluster: Option<Cluster>,
    /// What gossip and tunnel run with. In a Kubernetes cluster, the Node objects say where this node is; or what they
    /// said before.
    placed: Option<Arc<NodeConfig>>,
    underlay: UnderlayAddress,
    /// Runs at the underlay address, once there is one.
    gossip: Option<Gossip>,
    /// What the paths' monitor finds out.
    findings: mpsc::Receiver<(NodeId, PathEvent)>,
    /// What runs beside all this, for as long as the daemon does.
    parts: JoinSet<Result<()>>,
    flows: SavedFlows,
    names: Option<Names>,
    servers: Servers,
}

impl Daemon {
    async fn start(settings: Settings, origin: Origin, ipam: Ipam) -> Result<Self> {
        let config = Arc::new(settings.node.clone());
        let control = SharedControl::new(build(&settings, ipam)?);
        let mut cluster = match config.objects.source {
            ObjectSource::Manifests => None,
            ObjectSource::Kubernetes => Some(Cluster::open(&config, &control).await?),
        };
        let placed = match &cluster {
            Some(cluster) => cluster.config(),
            None => Some(Arc::clone(&config)),
        };
        let mut underlay = UnderlayAddress::new(&settings);
        if let Some(placed) = &placed {
            underlay.choose(placed, &control);
        }
        // Known at once, unless the name of a seed is to be resolved. Nothing waits for that: not the pods
        // that are there, and not the service manager.
        if let Ok(chosen) = timeout(UNDERLAY_WAIT, underlay.chosen()).await {
            chosen?;
        }
        control.with(Control::recover_allocations).await??;
        // Pods that are there come to ports for which there are policies already, and their flows go on.
        let watcher = match &mut cluster {
            None => Some(watch_objects(&config, &control).await?),
            Some(cluster) => {
                cluster.start(&control).await?;
                None
            }
        };
        control.with(|control| control.resume_flows()).await?;
        let names = Names::start(&config.dns, &control).await?;
        control.with(Control::reattach).await?;

        let mut parts = JoinSet::new();
        let (monitor, findings) = control
            .with(Control::take_paths)
            .await?
            .context("the paths of a new control side are there")?;
        parts.spawn(endless("looks after the paths to other nodes", monitor.run()));
        // Before anybody is told that the daemon runs: what it remembers may be damaged.
        let gossip = match (underlay.known(), &placed) {
            (Some(underlay), Some(placed)) => {
                Some(Gossip::start(placed, &control, underlay).await?)
            }
            (Some(_) | None, _) => None,
        };
        services::start(&control, &mut parts).await?;
        let flows = control.with(|control| control.saved_flows()).await?;
        parts.spawn(endless("writes the flows down", flows.clone().run()));
        let servers = Servers::start(&config, &control).await?;
        sd_notify::notify(&[NotifyState::Ready])
            .context("cannot tell systemd that weftd is ready")?;
        let events = control.with(|control| control.events().clone()).await?;
        let version = env!("CARGO_PKG_VERSION");
        let about: [(&str, &dyn ToString); 2] =
            [("network", &config.network), ("version", &version)];
        events.emit(Code::DaemonStarted, "weftd runs", &about);
        if let Some(cluster) = &cluster {
            let name = control.with(|control| control.identity().name.clone()).await?;
            let writer = writer::run(cluster.api().clone(), control.clone(), name);
            parts.spawn(endless("writes to the API server", writer));
        }
        Ok(Self {
            origin: Arc::new(origin),
            settings,
            control,
            events,
            watcher,
            cluster,
            placed,
            underlay,
            gossip,
            findings,
            parts,
            flows,
            names,
            servers,
        })
    }

    /// Takes up what happens, until somebody says that it is to end.
    async fn keep_going(
        &mut self,
        signals: &mut Signals,
        watchdog: &Watchdog,
        told: &HealthFile,
    ) -> Result<End> {
        let mut tick = interval(TICK);
        let mut look = interval(LOOK);
        loop {
            if let (None, Some(underlay), Some(placed)) =
                (&self.gossip, self.underlay.known(), &self.placed)
            {
                self.gossip = Some(Gossip::start(placed, &self.control, underlay).await?);
            }
            tokio::select! {
                () = signals.stop.recv() => return Ok(End::Stop),
                () = self.servers.hand_over() => return Ok(End::HandOver),
                _ = signals.hangup.recv() => self.reload().await?,
                _ = tick.tick() => {
                    told.say(self.look_after_itself().await?);
                    self.report_problems(told).await?;
                    self.look_for_place().await?;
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
                    self.leave().await;
                },
                news = next_news(&mut self.gossip) => if let Some(gossip) = &mut self.gossip {
                    gossip.take_up(news, &self.control).await?;
                    if !self.underlay.is_pinned() && gossip.has_peers() {
                        self.underlay.pin();
                    }
                },
                Some((id, finding)) = self.findings.recv() => {
                    self.control.with(move |control| control.apply_path_event(id, finding)).await?;
                }
                Some(ended) = self.parts.join_next() => {
                    ended.context("a part of the daemon panicked")??;
                }
            }
        }
    }

    /// Reads the file again, and takes up what it says of leases.
    async fn reload(&mut self) -> Result<()> {
        let (origin, current) = (Arc::clone(&self.origin), self.settings.clone());
        let changed = self.control.with(move |control| reload(control, &origin, &current)).await?;
        let Some(config) = changed else { return Ok(()) };
        self.placed = match &mut self.cluster {
            None => Some(Arc::clone(&config)),
            Some(cluster) => cluster.set_config(&config),
        };
        self.settings.node = NodeConfig::clone(&config);
        if let (Some(gossip), Some(placed)) = (&self.gossip, &self.placed) {
            gossip.configure(placed.lease.clone()).await;
        }
        Ok(())
    }

    /// Once a second: reports of the workers, totals of the gossip, repairs, health.
    async fn look_after_itself(&mut self) -> Result<Health> {
        if let Some(gossip) = &mut self.gossip {
            gossip.exchange(&self.control).await?;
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
            // Whoever started the daemon starts it again.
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
        ];
        let mut contact = gossip.map(Gossip::contact_problems).unwrap_or_default();
        contact.extend(self.underlay.route_problem());
        let report = move |control: &mut Control| {
            let storage = storage.into_iter().chain([control.flush_allocations()]).flatten();
            let all = [(ProblemTopic::Storage, storage.collect()), (ProblemTopic::Gossip, contact)];
            for (topic, texts) in all {
                let problem = (!texts.is_empty()).then(|| texts.join("; "));
                control.set_problem(Topic::Node(topic), problem);
            }
        };
        self.control.with(report).await
    }

    /// Looks where this node is in the cluster, and follows when that is elsewhere.
    async fn look_for_place(&mut self) -> Result<()> {
        let Some(mut cluster) = self.cluster.take() else { return Ok(()) };
        let control = self.control.clone();
        let looked = tokio::task::spawn_blocking(move || {
            let place = cluster.look(&control, Instant::now());
            (cluster, place)
        });
        let (cluster, place) = looked.await.context("the control side panicked")?;
        match place {
            Place::Same => {}
            Place::New(config) => {
                self.underlay.choose(&config, &self.control);
                self.placed = Some(config);
            }
            Place::Changed => {
                self.placed = cluster.config();
                if let (Some(gossip), Some(placed)) = (&self.gossip, &self.placed) {
                    gossip.configure(placed.lease.clone()).await;
                }
            }
        }
        self.cluster = Some(cluster);
        Ok(())
    }

    /// Ends the gossip, with a goodbye. It begins anew where the underlay address is now: the node keeps its id and its
    /// lease, and tells the others by a new record.
    async fn leave(&mut self) {
        if let Some(gossip) = self.gossip.take() {
            gossip.leave().await;
        }
    }

    /// Leaves the node to another daemon, and becomes one that stands by. Nobody is told goodbye: the other one goes on
    /// as this node.
    async fn hand_over(mut self, health_file: Option<&Path>) -> Result<()> {
        self.events.emit(Code::DaemonHandsOver, "another daemon takes over", &[]);
        // The one who asks gets its answer while pods still have a network.
        self.servers.stop().await;
        keep_objects(self.cluster).await;
        if let Some(gossip) = &self.gossip {
            gossip.flush().await;
        }
        self.underlay.flush().await;
        self.parts.abort_all();
        let flows = self.flows;
        tokio::task::spawn_blocking(move || flows.finish())
            .await
            .context("who writes the flows down panicked")?;
        succession::stand_by(&self.settings, &self.origin, health_file)
            .context("cannot stand by for the next daemon")
    }

    async fn stop(mut self) -> Result<()> {
        let text = "stopping: pods keep their interfaces and addresses";
        self.events.emit(Code::DaemonStopping, text, &[]);
        sd_notify::notify(&[NotifyState::Stopping])
            .context("cannot tell systemd that weftd stops")?;
        keep_objects(self.cluster.take()).await;
        self.parts.shutdown().await;
        self.leave().await;
        self.underlay.flush().await;
        self.servers.stop().await;
        // Its thread may be handing over a change just now.
        let watcher = self.watcher;
        tokio::task::spawn_blocking(move || drop(watcher)).await.context("the watcher panicked")?;
        let dns = match self.names {
            Some(names) => Some(names.detach().await?),
            None => None,
        };
        // If an answer is still being made, the end of the process stops the workers.
        let _lock = self.control.into_inner().map(Control::stop).transpose()?;
        if let Some(dns) = dns {
            dns.stopped().await;
        }
        let flows = self.flows;
        tokio::task::spawn_blocking(move || flows.finish())
            .await
            .context("who writes the flows down panicked")
    }
}

/// Writes down the cluster's objects for the next daemon, unless the disk hangs.
async fn keep_objects(cluster: Option<Cluster>) {
    let Some(cluster) = cluster else { return };
    let why = match timeout(STOP_TIMEOUT, tokio::task::spawn_blocking(|| cluster.finish())).await {
        Ok(Ok(Ok(()))) => return,
        Ok(Ok(Err(why))) => why,
        Ok(Err(panic)) => panic.to_string(),
        Err(_late) => "the disk takes too long".to_owned(),
    };
    tracing::warn!("the next daemon begins with older objects, as these are not written: {why}");
}

/// What the daemon is told from outside.
struct Signals {
    stop: StopSignals,
    /// Read the file again.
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

/// What is to run for as long as the daemon does: it ends with an error.
pub(super) async fn endless(does: &str, part: impl Future<Output = ()>) -> Result<()> {
    part.await;
    bail!("nobody {does} any more")
}

/// Opens the rest of the last run's state and starts the switch.
fn build(config: &Settings, ipam: Ipam) -> Result<Control> {
    let paths = &config.paths;
    fs::create_dir_all(&paths.run)
        .with_context(|| format!("cannot make the directory {}", paths.run.display()))?;
    let identity = Identity {
        id: NodeId::load_or_create(&paths.state.join("node-id"))?,
        name: config.node_name().map_err(anyhow::Error::msg)?.to_string(),
        boot_id: boot_id()?,
    };
    tracing::info!(version = env!("CARGO_PKG_VERSION"), name = identity.name, id = %identity.id, "weftd starts");
    Control::with_settings(config.clone(), identity, ipam)
}

fn boot_id() -> Result<String> {
    let path = "/proc/sys/kernel/random/boot_id";
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    Ok(text.trim().to_owned())
}

/// Reads the manifests, and takes up what changes in them from now on.
async fn watch_objects(config: &NodeConfig, control: &SharedControl) -> Result<Watcher> {
    let (dir, shared) = (config.objects.dir.clone(), control.clone());
    tokio::task::spawn_blocking(move || {
        let changed = shared.clone();
        let deliver = move |update| changed.lock().update_objects(update);
        let (watcher, first) = Watcher::start(&dir, deliver)
            .with_context(|| format!("cannot watch {}", dir.display()))?;
        shared.lock().set_directory(watcher.directory(), first);
        Ok(watcher)
    })
    .await
    .context("the watcher panicked")?
}

/// Waits for what changes in the cluster; for ever where objects come from files.
async fn next_update(cluster: &mut Option<Cluster>) -> Update {
    match cluster {
        Some(cluster) => cluster.next().await,
        None => std::future::pending().await,
    }
}

/// Reads the file again. What it says of leases is taken up here, and returned if it is new.
fn reload(control: &mut Control, origin: &Origin, current: &Settings) -> Option<Arc<NodeConfig>> {
    let read = match origin.load_settings() {
        Ok(read) => read,
        Err(errors) => {
            let text = format!(
                "the file is not taken up, and what was read before stays in force: {errors}"
            );
            control.events().emit(Code::ConfigRefused, text, &[]);
            return None;
        }
    };
    let reload = Reload::of_settings(current, &read);
    control.events().emit(Code::ConfigRead, reload.describe(), &[]);
    reload.is_new.then(|| {
        let config = Arc::new(reload.config);
        control.set_lease_config(Arc::clone(&config));
        config
    })
}
