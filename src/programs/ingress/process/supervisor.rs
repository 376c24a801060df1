//! The process that keeps the privileges. It reads no network traffic.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use cni::netns::Netns;
use conf::NodeConfig;
use conf::cluster::parse::parse_for_proxy;
use conf::source::SharedDirectory;
use conf::source::history::History;
use conf::source::scan_loop::ScanLoop;
use rustix::process::{Pid, Signal, kill_process};
use sd_notify::NotifyState;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::attach::{Attachment, Network};
use super::binder::OnNode;
use super::feed::{self, Hello, Message};
use super::listeners::{self, Listeners};
use super::options::ServeArgs;

/// Delay before a child that has exited is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The supervisor's hold on a child. Dropping it makes the child finish its requests and exit.
struct Child {
    /// Completes when the child serves, and fails if it exits before that.
    ready: oneshot::Receiver<()>,
    /// Closes when the child exits. A message terminates the child, which then accepts connections until its last moment.
    alive: oneshot::Sender<()>,
}

/// Where a child's objects come from.
struct Sources {
    scans: ScanLoop,
    history: History,
    network: watch::Receiver<Option<Network>>,
}

struct Supervisor<'a> {
    /// The path at which an upgrade replaces the binary.
    program: PathBuf,
    directory: &'a Path,
    /// The directory with the earlier texts of its files.
    history: PathBuf,
    listeners: Listeners,
    ports: Arc<OnNode>,
    network: watch::Receiver<Option<Network>>,
    children: JoinSet<()>,
}

pub(super) async fn run(arguments: &ServeArgs, config: &NodeConfig) -> Result<()> {
    let termination = super::termination()?;
    let mut listeners = listeners::open(arguments)?;
    let node = arguments.attach.then(Netns::current).transpose()?;
    let attachment = arguments.attach.then(|| Attachment::enter(config)).transpose()?;
    let (sender, network) = watch::channel(None);
    let maintenance =
        attachment.clone().map(|attachment| tokio::spawn(attachment.maintain(sender)));
    if attachment.is_some() {
        listeners.extend(listeners::open_in_pod(arguments).context("cannot listen in the pod")?);
    }
    let program = std::env::current_exe().context("cannot find the program's path")?;
    let mut supervisor = Supervisor {
        program,
        directory: &config.objects.dir,
        history: arguments.state_directory().join("manifest-history"),
        listeners,
        network,
        ports: Arc::new(OnNode::new(arguments.gateway_address(), node)),
        children: JoinSet::new(),
    };
    let withdrawn = async {
        termination.await;
        if let Some(attachment) = &attachment
            && let Err(error) = attachment.withdraw().await
        {
            tracing::warn!("cannot leave the proxy's Services before draining: {error:#}");
        }
    };
    let result = supervisor.supervise(withdrawn).await;
    supervisor.listeners.clear();
    while supervisor.children.join_next().await.is_some() {}
    maintenance.inspect(|task| task.abort());
    if let Some(attachment) = attachment
        && let Err(error) = attachment.detach().await
    {
        tracing::warn!("cannot detach; the next start will: {error:#}");
    }
    result
}

impl Supervisor<'_> {
    /// Keeps a child serving until `stop` completes.
    async fn supervise(&mut self, stop: impl Future<Output = ()>) -> Result<()> {
        let mut stop = pin!(stop);
        let mut hangup = signal(SignalKind::hangup())?;
        let mut current = tokio::select! {
            () = &mut stop => return Ok(()),
            first = self.start_first() => first?,
        };
        if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
            tracing::warn!(%error, "cannot notify systemd");
        }
        let mut next: Option<Child> = None;
        loop {
            tokio::select! {
                _ = hangup.recv() => next = self.start().inspect_err(|error| tracing::error!("cannot upgrade: {error:#}")).ok(),
                Some(ready) = async { Some((&mut next.as_mut()?.ready).await) } => match (ready, next.take()) {
                    (Ok(()), Some(child)) => current = child,
                    _ => tracing::error!("the new proxy process failed to start; the previous one continues"),
                },
                () = current.alive.closed() => {
                    tokio::time::sleep(RESTART_DELAY).await;
                    current = self.start()?;
                }
                Some(_) = self.children.join_next() => {}
                () = &mut stop => break,
            }
        }

        // systemd starts the next proxy only after this one has exited.
        if std::env::var_os("NOTIFY_SOCKET").is_some() && current.alive.send(()).is_err() {
            tracing::debug!("the proxy process has exited already");
        }
        Ok(())
    }

    async fn start_first(&mut self) -> Result<Child> {
        // Without an attachment the channel is closed, and there is nothing to wait for.
        drop(self.network.wait_for(Option::is_some).await);
        let mut first = self.start()?;
        if (&mut first.ready).await.is_err() {
            bail!("the proxy process failed to start");
        }
        Ok(first)
    }

    fn start(&mut self) -> Result<Child> {
        let (socket, theirs) = StdStream::pair()?;
        let (requests, binder) = StdStream::pair()?;
        feed::send_listeners(&socket, &self.listeners, &binder)?;
        let ports = Arc::clone(&self.ports);
        std::thread::Builder::new().name("weft-ports".into()).spawn(move || {
            if let Err(error) = ports.serve(&requests) {
                tracing::warn!(%error, "cannot pass a port to the proxy process");
            }
        })?;
        socket.set_nonblocking(true)?;
        let socket = UnixStream::from_std(socket)?;
        let mut command = Command::new(&self.program);
        // In its own group, a terminal's signals reach only the supervisor.
        command
            .args(std::env::args_os().skip(1))
            .arg("--child")
            .stdin(OwnedFd::from(theirs))
            .process_group(0);
        let mut process =
            command.spawn().with_context(|| format!("cannot run {}", self.program.display()))?;
        let resolver = self
            .network
            .borrow()
            .as_ref()
            .map(|network| network.resolver.clone())
            .unwrap_or_default();
        let hello =
            Hello { roles: self.listeners.iter().map(|(role, _)| *role).collect(), resolver };
        let sources = Sources {
            scans: ScanLoop::new(self.directory),
            history: History::open(self.history.clone(), self.directory),
            network: self.network.clone(),
        };
        let ((is_ready, ready), (alive, dismissed)) = (oneshot::channel(), oneshot::channel());
        self.children.spawn(async move {
            let mut feeding = Box::pin(feed(socket, hello, sources, is_ready));
            tokio::select! {
                Err(error) = &mut feeding => tracing::warn!("lost the proxy process: {error:#}"),
                message = dismissed => if message.is_ok() {
                    terminate(&process);
                    // It needs the objects as long as it accepts. Its exit ends the feed.
                    drop((&mut feeding).await);
                },
            }
            drop(feeding);

            match process.wait().await {
                Ok(status) if status.success() => {}
                Ok(status) => tracing::error!("the proxy process ended with {status}"),
                Err(error) => tracing::error!(%error, "cannot wait for the proxy process"),
            }
        });
        Ok(Child { ready, alive })
    }
}

fn terminate(process: &tokio::process::Child) {
    let pid = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    if let Some(Err(error)) = pid.map(|pid| kill_process(pid, Signal::TERM)) {
        tracing::error!(%error, "cannot stop the proxy process");
    }
}

fn is_valid(_file: &str, text: &str) -> bool {
    let (manifests, _) = parse_for_proxy(text);
    let damage = SharedDirectory::keeping_emptied_files().damage(text, &manifests);
    manifests.refused.is_empty() && damage.is_none()
}

/// Sends a child its objects. Ends only with an error.
async fn feed(
    mut socket: UnixStream,
    hello: Hello,
    Sources { mut scans, mut history, mut network }: Sources,
    is_ready: oneshot::Sender<()>,
) -> Result<()> {
    socket.write_all(&feed::line(&hello)?).await?;
    let (mut sent, mut has_unready) = (None, false);
    let mut changes = |network: &mut watch::Receiver<Option<Network>>| {
        let Some(network) = network.borrow_and_update().clone() else { return Vec::new() };
        let applied = network.files_since(sent.replace(network.clone()).as_ref());
        let applied = (!applied.is_empty()).then_some(Message::Applied(applied));
        let had_unready = std::mem::replace(&mut has_unready, !network.unready.is_empty());
        let unready = (had_unready || has_unready).then_some(Message::Unready(network.unready));
        Vec::from_iter([Some(Message::Pods(network.pods)), applied, unready].into_iter().flatten())
    };
    let mut scan = scans.scan();
    let edits = history.replay(&mut scan);
    for message in changes(&mut network).into_iter().chain([Message::Scan(scan)]) {
        socket.write_all(&feed::line(&message)?).await?;
    }
    history.save(edits, is_valid);
    plumbing::heap::release_free();
    // Declared first, so that the thread is joined after the channel has closed.
    let _thread;
    let (sender, mut found) = mpsc::channel(4);
    _thread = scans.spawn(move |mut scan| {
        let edits = history.replay(&mut scan);
        // Sending fails only when this function has ended.
        drop(sender.blocking_send(scan));
        history.save(edits, is_valid);
    })?;
    let mut is_ready = Some(is_ready);
    loop {
        let messages = tokio::select! {
            Some(scan) = found.recv() => vec![Message::Scan(scan)],
            Ok(()) = network.changed() => changes(&mut network),
            byte = socket.read_u8() => {
                byte.context("it has exited")?;
                // The supervisor waits only for the first child and for upgrades.
                let _ = is_ready.take().map(|sender| sender.send(()));
                Vec::new()
            }
        };
        for message in messages {
            socket.write_all(&feed::line(&message)?).await?;
        }
    }
}
