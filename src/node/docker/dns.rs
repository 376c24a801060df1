//! The DNS server inside a Docker container.
//!
//! Docker's embedded resolver knows only the containers of its host, healthy or not. This server
//! takes its queries, answers those for Weft's names and passes the rest back to it. The container's
//! `resolv.conf`, its `dns` settings and the names on its other networks are thus unaffected. If an
//! egress policy applies, Weft's resolver also answers the names that have a dot.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dns::PORT;
use dns::answer::Answer;
use dns::message::{self, Request};
use dns::recursion::{Permission, QueryName};
use dns::resolver::Resolver;
use dns::stats::{self, Part};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Name;
use kernel::host::container_dns::{self, EMBEDDED, Fallback, INTERCEPTION_TIMEOUT};
use kernel::host::docker_config::DockerConfig;
use share::tasks::run_blocking;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, OnceCell, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::bridge_names::{BridgeNames, Client};
use super::engine::{Engine, NameSettings};
use super::exchange::{
    DATAGRAM_LEN_MAX, Listeners, OWN_DATAGRAM, Transport, ask_docker, inside, read_message,
    write_message,
};
use crate::control::{DnsPorts, DockerEndpoint, LookupRecorder, SharedControl};

/// Maximum number of queries and connections in progress per container.
pub(super) const TASKS_MAX: usize = 1024;

/// How many of them may wait for Docker, so that a dead upstream leaves room for Weft's names.
const FORWARDS_MAX: usize = 256;

/// Deadline of a query, and of an idle connection.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Deadline of a lookup for the flow log, so that a dead upstream occupies few tasks.
const NAMING_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) const HEARTBEAT_INTERVAL: Duration =
    INTERCEPTION_TIMEOUT.checked_div(4).expect("the divisor is not 0");

/// How often the fallback is compared with the container's policies.
const POLICY_INTERVAL: Duration = Duration::from_millis(500);

/// Number of lost heartbeats after which the interception is set up again.
const MISSES_MAX: u8 = 2;

pub(super) struct Server {
    control: SharedControl,
    settings: OnceCell<NameSettings>,
    /// The name servers in dockerd's settings.
    engine_servers: OnceCell<Vec<IpAddr>>,
    forwards: Semaphore,
    bridge_names: Mutex<BridgeNames>,
    lookups: Arc<LookupRecorder>,
    listeners: Listeners,
    sandbox: PathBuf,
    resolver: Arc<Resolver>,
    endpoints: watch::Receiver<Vec<DockerEndpoint>>,
}

impl Server {
    pub(super) async fn start(
        control: SharedControl,
        sandbox: &Path,
        resolver: Arc<Resolver>,
        endpoints: watch::Receiver<Vec<DockerEndpoint>>,
    ) -> Result<(Arc<Self>, Fallback)> {
        let listeners = Listeners::bind(sandbox, DnsPorts::default()).await?;
        let server = Arc::new(Self {
            lookups: control.with(|control| control.lookup_recorder()).await?,
            bridge_names: Mutex::default(),
            control,
            settings: OnceCell::new(),
            engine_servers: OnceCell::new(),
            forwards: Semaphore::new(FORWARDS_MAX),
            listeners,
            sandbox: sandbox.to_owned(),
            resolver,
            endpoints,
        });

        let fallback = server.fallback();
        server.intercept(fallback).await?;
        Ok((server, fallback))
    }

    /// Replaces the `applied` fallback whenever the container's policies call for another.
    pub(super) async fn follow_policies(&self, mut applied: Fallback) -> Result<Infallible> {
        loop {
            sleep(POLICY_INTERVAL).await;

            let wanted = self.fallback();
            if wanted != applied {
                self.intercept(wanted).await?;
                applied = wanted;
            }
        }
    }

    fn fallback(&self) -> Fallback {
        let endpoints = self.endpoints.borrow();
        let mut own = endpoints.iter().filter(|endpoint| endpoint.is_in(&self.sandbox));

        let is_restricted = own.any(|endpoint| self.lookups.restricts_names(endpoint));
        if is_restricted { Fallback::None } else { Fallback::Docker }
    }

    async fn intercept(&self, fallback: Fallback) -> Result<()> {
        let DnsPorts { udp, tcp } = self.listeners.ports()?;
        inside(&self.sandbox, move || Ok(container_dns::intercept(udp, tcp, fallback)?)).await
    }

    pub(super) async fn run(self: Arc<Self>) -> Result<Infallible> {
        let (mut tasks, mut buffer) = (JoinSet::<Result<()>>::new(), vec![0; DATAGRAM_LEN_MAX]);
        let (mut heartbeat, mut missed) = (interval(HEARTBEAT_INTERVAL), 0);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        heartbeat.reset();
        loop {
            let (server, has_room) = (Arc::clone(&self), tasks.len() < TASKS_MAX);
            tokio::select! {
                _ = heartbeat.tick() => {
                    ensure!(missed < MISSES_MAX, "its nftables table was removed, or its firewall blocks DNS");
                    missed += 1;
                    self.listeners.renew_interception().await?;
                    // This datagram returns here as long as queries are intercepted.
                    self.listeners.udp.send_to(&[], (EMBEDDED, PORT)).await?;
                }
                received = self.listeners.udp.recv_from(&mut buffer) => {
                    let (len, client) = received?;
                    if buffer[..len] == *OWN_DATAGRAM {
                        continue;
                    }
                    if len == 0 {
                        missed = 0;
                    } else if has_room {
                        let query = buffer[..len].to_vec();
                        tasks.spawn(async move { timeout(QUERY_TIMEOUT, server.serve_udp(&query, client)).await? });
                    } else {
                        stats::count(&self.resolver.stats().overload);
                    }
                }
                accepted = self.listeners.tcp.accept(), if has_room => {
                    let (mut stream, _) = accepted?;
                    tasks.spawn(async move {
                        loop {
                            timeout(QUERY_TIMEOUT, server.serve_tcp(&mut stream)).await??;
                        }
                    });
                }
                Some(ended) = tasks.join_next() => if let Err(why) = ended? {
                    tracing::debug!("a container's DNS exchange has ended: {why:#}");
                },
            }
        }
    }

    /// Returns the ports at which the relay may [stand in](super::stand_in), once that is known. It must not
    /// for a container with `--link`, whose aliases precede Weft's names.
    pub(super) async fn ports_for_relay(&self) -> Result<Option<DnsPorts>> {
        self.client().await?;

        loop {
            match self.settings().await {
                Ok(settings) if settings.links.is_empty() => {
                    return self.listeners.ports().map(Some);
                }
                Ok(_) => return Ok(None),
                Err(why) => tracing::debug!("cannot read a container's links: {why:#}"),
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn serve_udp(&self, query: &[u8], client: SocketAddr) -> Result<()> {
        if let Some((request, answer)) = self.answer(query).await? {
            self.listeners.udp.send_to(&message::respond_udp(&request, &answer), client).await?;
            return Ok(());
        }
        let Ok(_permit) = self.forwards.try_acquire() else {
            stats::count(&self.resolver.stats().overload);
            return Ok(());
        };

        let (forwarded, named) =
            tokio::join!(self.forward_udp(query, client), self.look_up_for_flow_log(query));
        forwarded.and(named)
    }

    async fn forward_udp(&self, query: &[u8], client: SocketAddr) -> Result<()> {
        let response = ask_docker(&self.sandbox, Transport::Udp, query).await?;
        let instead = self.answer_instead(query, &response).await?;
        let response =
            instead.map_or(response, |(request, answer)| message::respond_udp(&request, &answer));
        self.listeners.udp.send_to(&response, client).await?;
        Ok(())
    }

    /// Learns the addresses of a name that Docker answers. The container could forge Docker's
    /// response, so recording that would let it choose what a later rule allows.
    async fn look_up_for_flow_log(&self, query: &[u8]) -> Result<()> {
        if let Ok(request) = message::parse(query)
            && request.kind.is_ip_addr()
            && request.name.num_labels() > 1
            && self.lookups.has_flow_log
        {
            timeout(NAMING_TIMEOUT, self.answer_from_upstream(request)).await??;
        }
        Ok(())
    }

    async fn serve_tcp(&self, client: &mut TcpStream) -> Result<()> {
        let query = read_message(client).await?;
        let response = match self.answer(&query).await? {
            Some((request, answer)) => message::respond_tcp(&request, &answer),
            None => {
                let response = ask_docker(&self.sandbox, Transport::Tcp, &query).await?;
                let instead = self.answer_instead(&query, &response).await?;
                instead
                    .map_or(response, |(request, answer)| message::respond_tcp(&request, &answer))
            }
        };
        write_message(client, &response).await
    }

    /// Returns `None` for a query that is Docker's to answer.
    async fn answer(&self, query: &[u8]) -> Result<Option<(Request, Answer)>> {
        let (Ok(request), Some(client)) = (message::parse(query), self.client().await?) else {
            ensure!(self.fallback() == Fallback::Docker, "policies cannot judge the query");
            return Ok(None);
        };

        let answer = self.resolver.answer_for_docker(&request, client).await;
        // Docker would ask from inside the container, where a policy may deny that, or from the host,
        // where none applies.
        let is_restricted = (request.name.num_labels() > 1
            && self.lookups.has_egress_rules(client))
            || self.lookups.permission(client, QueryName(&request.name)) == Permission::Denied;
        if (answer.is_none() && !is_restricted) || self.is_on_bridge(&request).await {
            return Ok(None);
        }

        if let Some(target) = self.link_target(&request).await {
            return self.answer_for_link(request, target, client).await;
        }
        match answer {
            Some(answer) => self.recorded(request, (answer, Part::Cluster), client).map(Some),
            None => self.answer_from_upstream(request).await,
        }
    }

    /// Returns the container for which the name is an alias of `--link`, which precedes all other names.
    async fn link_target(&self, request: &Request) -> Option<Name> {
        let settings = self.settings().await.inspect_err(|why| {
            tracing::debug!("cannot read a container's links: {why:#}");
        });

        let alias = request.name.to_lowercase().to_ascii();
        let target = settings.ok()?.links.get(alias.trim_end_matches('.'))?;
        Name::from_labels(target.split('.').map(str::as_bytes)).ok()
    }

    /// Returns `None` if only Docker knows the `target`.
    async fn answer_for_link(
        &self,
        request: Request,
        target: Name,
        client: IpAddr,
    ) -> Result<Option<(Request, Answer)>> {
        let for_target = Request { name: target, ..request.clone() };
        let Some(mut answer) = self.resolver.answer_for_docker(&for_target, client).await else {
            return Ok(None);
        };

        for record in &mut answer.answers {
            record.name = request.name.clone();
        }
        self.recorded(request, (answer, Part::Cluster), client).map(Some)
    }

    async fn settings(&self) -> Result<&NameSettings> {
        let inspect = || async {
            let own = self.endpoints.borrow().iter().find(|it| it.is_in(&self.sandbox)).cloned();
            let id = own.and_then(|endpoint| endpoint.container).context("it is unknown")?;
            Engine::of(&self.control).await?.name_settings(&id).await
        };
        self.settings.get_or_try_init(inspect).await
    }

    /// Whether the query is for a neighbor on one of the container's bridges.
    async fn is_on_bridge(&self, request: &Request) -> bool {
        let mut own = Vec::new();
        own.extend(self.endpoints.borrow().iter().filter(|it| it.is_in(&self.sandbox)).cloned());
        let Some(id) = own.first().and_then(|endpoint| endpoint.container.as_ref()) else {
            return false;
        };

        let client = Client { id, sandbox: &self.sandbox, endpoints: own.len() };
        let name = request.name.to_lowercase().to_ascii();
        let mut names = self.bridge_names.lock().await;
        names.contains(&self.control, &client, name.trim_end_matches('.')).await
    }

    /// Returns the endpoint on the first network that is not internal.
    fn first_ordinary(&self) -> Option<DockerEndpoint> {
        let is_ordinary =
            |endpoint: &&DockerEndpoint| endpoint.is_in(&self.sandbox) && !endpoint.is_internal;
        self.endpoints.borrow().iter().find(is_ordinary).cloned()
    }

    /// Answers with dockerd's name servers or else Weft's upstreams, unless the container must not use them.
    async fn answer_from_upstream(&self, request: Request) -> Result<Option<(Request, Answer)>> {
        let ordinary = self.first_ordinary().filter(|endpoint| endpoint.container.is_some());
        let Some(client) = ordinary.and_then(|endpoint| endpoint.addresses.first().copied()) else {
            return Ok(None);
        };
        // Docker still asks a container's own servers, and the host's must not see those queries.
        if self.settings().await?.has_own_servers {
            return Ok(None);
        }

        let read = || run_blocking(read_engine_servers);
        let answer = match &self.engine_servers.get_or_try_init(read).await?[..] {
            [] => self.resolver.answer(&request, client).await,
            servers => self.resolver.answer_from(servers, &request, client).await,
        };
        self.recorded(request, answer, client).map(Some)
    }

    /// Lets policies see the addresses of an answer before the container does.
    fn recorded(
        &self,
        request: Request,
        (answer, part): (Answer, Part),
        client: IpAddr,
    ) -> Result<(Request, Answer)> {
        let may_send = self.resolver.response(&request, &answer, part).record(client);
        ensure!(may_send, "the daemon is stopping");
        Ok((request, answer))
    }

    /// Answers a query that Docker has failed because it takes the container for an internal one.
    /// Since version 26 it does so unless an ordinary network has a gateway.
    async fn answer_instead(
        &self,
        query: &[u8],
        response: &[u8],
    ) -> Result<Option<(Request, Answer)>> {
        let has_failed = || {
            Message::from_vec(response)
                .is_ok_and(|response| response.metadata.response_code == ResponseCode::ServFail)
        };
        let is_mistaken =
            self.first_ordinary().is_some_and(|first| !first.has_gateway) && has_failed();
        match is_mistaken.then(|| message::parse(query)) {
            Some(Ok(request)) => self.answer_from_upstream(request).await,
            Some(Err(_)) | None => Ok(None),
        }
    }

    /// Waits until the container's names and routes work, and returns one of its addresses.
    async fn client(&self) -> Result<Option<IpAddr>> {
        let is_own = |endpoint: &&DockerEndpoint| endpoint.is_in(&self.sandbox);
        let works =
            |endpoint: &DockerEndpoint| endpoint.is_placed && endpoint.unidentified_in.is_none();
        let mut endpoints = self.endpoints.clone();
        let all = endpoints.wait_for(|all| all.iter().filter(is_own).all(works)).await?;
        Ok(all.iter().find(is_own).and_then(|endpoint| endpoint.addresses.first().copied()))
    }
}

fn read_engine_servers() -> Vec<IpAddr> {
    DockerConfig::read().map(|config| config.name_servers).unwrap_or_else(|why| {
        tracing::warn!("a container uses Weft's upstreams, whatever dockerd's settings: {why:#}");
        Vec::new()
    })
}

/// Returns the queries to Docker's resolver.
pub(super) async fn stop(sandbox: &Path) -> Result<()> {
    inside(sandbox, || Ok(container_dns::stop_intercepting()?)).await
}
