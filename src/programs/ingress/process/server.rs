//! The process that serves requests.

use std::io::{self, Write as _};
use std::num::NonZero;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use conf::source::kubernetes::{Access, Api};
use dns::lookup::Resolver;
use futures_util::FutureExt as _;
use futures_util::future::select_all;
use proxy::live::{Live, Publisher};
use proxy::server::{Proxy, Settings};
use rustix::io::Errno;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{self as kernel, CapabilitySet, CapabilitySets};
use share::{LimitedListener, Limiter, Limits};
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::binder::InPod;
use super::feed::Feed;
use super::listeners::{self, Listeners, Role};
use super::options::{Nginx, ServeArgs};
use crate::admin;
use crate::source::kubernetes::{self, Publish};
use crate::source::manifests::Manifests;

/// The conventional unprivileged user and group ID.
const NOBODY: u32 = 65534;

/// How long before its exit a proxy with [`Successor::Waits`] stops accepting.
const LAST_REQUESTS: Duration = Duration::from_secs(1);

/// The process that gets the new connections of one that stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Successor {
    /// It runs already, or can start as soon as the ports are free.
    Independent,
    /// It starts only after this one has exited.
    Waits,
}

/// Gives up root and all capabilities. Must be called before any thread starts.
pub(super) fn drop_privileges() -> rustix::io::Result<()> {
    let (uid, gid) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
    if geteuid().is_root() {
        // The groups come first, because changing them needs root.
        match kernel::set_thread_res_gid(gid, gid, gid) {
            // A user namespace with a single ID, whose root is an ordinary user of the host.
            Err(Errno::INVAL) => {}
            result => {
                result?;
                kernel::set_thread_groups(&[])?;
                kernel::set_thread_res_uid(uid, uid, uid)?;
            }
        }
    }
    let none = CapabilitySet::empty();
    kernel::set_capabilities(
        None,
        CapabilitySets { effective: none, permitted: none, inheritable: none },
    )?;
    kernel::set_no_new_privs(true)
}

/// Serves under a supervisor, which sends the listeners and the manifests on standard input.
pub(super) async fn run_child(arguments: &ServeArgs, config: &conf::NodeConfig) -> Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (feed, listeners, resolver, binder) =
        Feed::open(socket.try_clone()?).context("--child is for internal use")?;
    let live = Arc::<Live>::default();
    let publisher = Publisher::new(arguments.compiler(), Arc::clone(&live), binder);

    let mut manifests = Manifests::new(config);
    if !config.manifests.fail_open {
        manifests.keep_emptied_files();
    }

    let (sender, ended) = oneshot::channel();
    thread::Builder::new()
        .name("weft-routes".into())
        .spawn(move || sender.send(feed.run(manifests, publisher)))?;
    let termination = super::termination()?;
    let stop = async {
        tokio::select! {
            () = termination => Successor::Waits,
            ended = ended => {
                if let Ok(Err(error)) = ended {
                    tracing::error!("lost the supervisor: {error:#}");
                }
                Successor::Independent
            }
        }
    };
    serve(arguments, (live, listeners, resolver), || (&socket).write_all(b"\n"), stop).await
}

/// Serves the objects of the Kubernetes API server.
pub(super) async fn run_in_cluster(arguments: &ServeArgs) -> Result<()> {
    let termination = super::termination()?;
    // There is no supervisor to upgrade, and the default action would end all requests.
    let _ignored = signal(SignalKind::hangup())?;
    let listeners = listeners::open(arguments)?;
    let api =
        Api::new(Access { kubeconfig: arguments.kubeconfig.clone(), ..Access::default() }).await;
    let live = Arc::<Live>::default();
    let publish = Publish {
        fixed: arguments.publish_address.clone(),
        service: arguments.publish_service.clone(),
        balancer: Box::default(),
        uses_nodes: arguments.publish_nodes,
        owns_nginx: arguments.nginx == Nginx::Own,
        gateway_namespace: arguments.gateway_namespace.clone(),
        ignores_ingresses: arguments.gateway_namespace.is_some()
            && arguments.http.0.or(arguments.https.0).is_none(),
    };
    kubernetes::start(
        &api.map_err(anyhow::Error::msg)?,
        &arguments.options(),
        publish,
        Publisher::new(arguments.compiler(), Arc::clone(&live), InPod),
    )?;
    let stop = termination.map(|()| Successor::Independent);
    serve(arguments, (live, listeners, Resolver::default()), || Ok(()), stop).await
}

/// Serves from the first table until `stop` completes, and then drains the connections.
async fn serve(
    arguments: &ServeArgs,
    (live, listeners, resolver): (Arc<Live>, Listeners, Resolver),
    on_ready: impl FnOnce() -> io::Result<()>,
    stop: impl Future<Output = Successor>,
) -> Result<()> {
    let threads = arguments
        .threads
        .map_or_else(|| thread::available_parallelism().map_or(1, NonZero::get), usize::from);
    let settings = Settings {
        threads,
        proxy_protocol: arguments.proxy_protocol.clone(),
        has_access_log: !arguments.no_access_log,
        resolver,
    };
    let proxy = Proxy::start(settings, Arc::clone(&live))?;
    let (mut servers, mut ports, mut stop) = (JoinSet::new(), Vec::new(), pin!(stop));
    let mut generation = live.generation.subscribe();
    let mut loaded = pin!(generation.wait_for(|generation| *generation > 0).map(drop).fuse());
    // A child shares its listeners with its predecessor, which must answer until it is ready.
    if arguments.child {
        tokio::select! {
            () = &mut loaded => {}
            _ = &mut stop => return Ok(()),
        }
    }
    for (role, socket) in listeners {
        match role {
            Role::Http | Role::Https => {
                ports.push((TcpListener::from_std(socket.into())?, role == Role::Https));
            }
            Role::Admin => {
                let router = admin::admin_router(Arc::clone(&live));
                servers.spawn(
                    axum::serve(UnixListener::from_std(socket.into())?, router).into_future(),
                );
            }
            Role::Metrics => {
                let listener = LimitedListener::new(
                    TcpListener::from_std(socket.into())?,
                    Limiter::new(Limits { all: 128, each: 128 }),
                );
                servers.spawn(
                    axum::serve(listener, admin::metrics_router(Arc::clone(&live), proxy.stats()))
                        .into_future(),
                );
            }
        }
    }
    let accept = async {
        // Until the routes are known, clients wait in the backlog instead of getting 404.
        if !arguments.child {
            loaded.await;
        }
        tracing::info!(routes = live.compiled.load().table.route_count(), threads, "serving");
        on_ready()?;
        let loops = ports
            .into_iter()
            .map(|(listener, is_tls)| proxy.acceptor().accept(listener, is_tls).boxed_local());
        select_all(loops.chain([proxy.acceptor().serve_gateways().boxed_local()]))
            .await
            .0
            .map(|never| match never {})
    };
    let stopped = async {
        let successor = stop.await;
        proxy.start_draining();
        // New connections keep arriving until all nodes have removed this endpoint.
        tokio::time::sleep(Duration::from_secs(arguments.shutdown_delay.into())).await;
        drop(servers);

        let drain_timeout = Duration::from_secs(arguments.drain_timeout.into());
        let deadline = Instant::now() + drain_timeout;
        if successor == Successor::Waits {
            tokio::select! {
                () = proxy.outlast_long_connections(LAST_REQUESTS) => {}
                () = tokio::time::sleep(drain_timeout.saturating_sub(LAST_REQUESTS)) => {}
            }
        }
        deadline
    };
    let result: Result<Instant> = tokio::select! {
        failed = accept => failed,
        deadline = stopped => Ok(deadline),
    };

    proxy.close_gateway_ports();
    while result.as_ref().is_ok_and(|deadline| Instant::now() < *deadline) && !proxy.is_drained() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    proxy.stop().await;
    result.map(drop)
}
