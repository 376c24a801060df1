//! The relay's DNS server inside a container, which takes over the daemon's ports while that is down.
//!
//! The fast path brings its queries to another node. They ask for no recursion, so that node answers
//! Weft's names and refuses the rest, which are Docker's. If no node responds, the interception expires.
//! Neither way leads to Docker for a container whose policies restrict its names.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use cni::netns;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::bridge_names::has_bridge;
use super::dns::{HEARTBEAT_INTERVAL, QUERY_TIMEOUT, TASKS_MAX};
use super::exchange::{self, DATAGRAM_LEN_MAX, Listeners, OWN_DATAGRAM, Transport};
use crate::control::Interception;

const BIND_INTERVAL: Duration = Duration::from_secs(1);

struct StandIn {
    of: Interception,
    listeners: Listeners,
}

/// Serves a container for as long as it exists.
pub(super) async fn run(of: Interception) -> Result<()> {
    ensure!(
        !has_bridge(&of.sandbox, of.endpoints).await?,
        "only the daemon knows the names that its bridges have first"
    );

    // A daemon that is stopping, or hangs, still has the ports.
    let listeners = loop {
        match Listeners::bind(&of.sandbox, of.ports).await {
            Err(_) if netns::is_netns(&of.sandbox) => sleep(BIND_INTERVAL).await,
            bound => break bound?,
        }
    };

    let own = Arc::new(StandIn { of, listeners });
    let mut tasks = JoinSet::<Result<()>>::new();
    let mut buffer = vec![0; DATAGRAM_LEN_MAX];
    let mut heartbeat = interval(HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let server = Arc::clone(&own);
        let has_room = tasks.len() < TASKS_MAX;

        tokio::select! {
            _ = heartbeat.tick() => {
                if !netns::is_netns(&own.of.sandbox) {
                    return Ok(());
                }
                tasks.spawn(async move { timeout(HEARTBEAT_INTERVAL, server.renew()).await? });
            }
            received = own.listeners.udp.recv_from(&mut buffer), if has_room => {
                let (len, client) = received?;
                let query = buffer[..len].to_vec();
                if query != OWN_DATAGRAM {
                    tasks.spawn(async move {
                        let response = server.respond(Transport::Udp, &query).await?;
                        server.listeners.udp.send_to(&response, client).await?;
                        Ok(())
                    });
                }
            }
            accepted = own.listeners.tcp.accept(), if has_room => {
                tasks.spawn(server.serve_tcp(accepted?.0));
            }
            Some(ended) = tasks.join_next() => if let Err(why) = ended? {
                tracing::debug!("a container's DNS exchange has ended: {why:#}");
            },
        }
    }
}

impl StandIn {
    /// Keeps the interception active if another node responds.
    async fn renew(&self) -> Result<()> {
        let mut probe = Message::query();
        probe.add_query(Query::query(Name::root(), RecordType::NS));

        self.ask_cluster(Transport::Udp, probe).await?;
        self.listeners.renew_interception().await
    }

    async fn serve_tcp(self: Arc<Self>, mut client: TcpStream) -> Result<()> {
        loop {
            let query = timeout(QUERY_TIMEOUT, exchange::read_message(&mut client)).await??;
            let response = self.respond(Transport::Tcp, &query).await?;
            timeout(QUERY_TIMEOUT, exchange::write_message(&mut client, &response)).await??;
        }
    }

    async fn respond(&self, via: Transport, query: &[u8]) -> Result<Vec<u8>> {
        let responding = async {
            let request = Message::from_vec(query)?;
            match self.ask_cluster(via, request.clone()).await? {
                Some(response) => Ok(response),
                None if self.of.is_restricted => failure(request),
                None => exchange::ask_docker(&self.of.sandbox, via, query).await,
            }
        };
        timeout(QUERY_TIMEOUT, responding).await?
    }

    /// Returns `None` unless the name is Weft's.
    async fn ask_cluster(&self, via: Transport, mut query: Message) -> Result<Option<Vec<u8>>> {
        let Interception { sandbox, cluster_dns, .. } = &self.of;
        let recursion_desired = std::mem::take(&mut query.metadata.recursion_desired);

        let query = query.to_vec()?;
        let response =
            exchange::ask(sandbox, via, Ipv4Addr::UNSPECIFIED, *cluster_dns, &query).await?;

        let mut response = Message::from_vec(&response)?;
        response.metadata.recursion_desired = recursion_desired;
        Ok(response.metadata.authoritative.then(|| response.to_vec()).transpose()?)
    }
}

/// Returns SERVFAIL, because the policies may admit the name once the daemon is back.
fn failure(request: Message) -> Result<Vec<u8>> {
    let mut response = request.into_response();
    response.metadata.response_code = ResponseCode::ServFail;
    Ok(response.to_vec()?)
}
