//! The containers that have name servers of their own for the names outside the cluster.
//!
//! Those servers are asked from the container's namespace, where its routes and policies apply. Their
//! answers are not cached, because they hold for no other client.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::{Resolver, key, servfail};
use crate::answer::{Answer, Reply};
use crate::cluster::Found;
use crate::message::Request;
use crate::sockets::Sockets;
use crate::stats::{Part, count};
use crate::{PORT, failover};

/// The servers of one container.
#[derive(Debug, Clone)]
pub enum OwnServers {
    /// It may have some, so its queries wait.
    Unknown,
    /// It has some.
    Known {
        /// In the order in which they are asked.
        servers: Vec<IpAddr>,
        /// Opens sockets in its namespace.
        sockets: Sockets,
    },
}

impl Resolver {
    /// Replaces the servers of all such containers, by their addresses.
    pub fn set_own_servers(&self, clients: BTreeMap<IpAddr, OwnServers>) {
        self.own_servers.send_replace(clients);
    }

    pub(super) fn may_have_own_servers(&self, client: IpAddr) -> bool {
        self.own_servers.borrow().contains_key(&client)
    }

    /// Returns `None` if the query is for the upstreams.
    pub(super) async fn reply_for_own_servers(
        self: &Arc<Self>,
        request: &Request,
        client: IpAddr,
    ) -> Option<(Reply, Part)> {
        let mut clients = self.own_servers.subscribe();
        let is_known =
            |all: &BTreeMap<_, _>| !matches!(all.get(&client), Some(OwnServers::Unknown));
        let own = clients.wait_for(is_known).await.ok()?.get(&client).cloned();

        let Some(OwnServers::Known { servers, sockets }) = own else {
            // It may have turned out to be confined.
            return self.is_confined(client).then(|| self.reply_now(request, client)).flatten();
        };
        Some(self.reply_from(&servers, &sockets, request, client).await)
    }

    /// Like [`Self::answer`], with other `servers` in place of the upstreams.
    pub async fn answer_from(
        &self,
        servers: &[IpAddr],
        request: &Request,
        client: IpAddr,
    ) -> (Answer, Part) {
        if matches!(self.look_up(&request.name, request.kind).0, Found::Foreign)
            && let Some(denial) = self.denial(client, &request.name)
        {
            return (denial, Part::Forward);
        }

        let (reply, part) = self.reply_from(servers, &Sockets::Host, request, client).await;
        (reply.answer, part)
    }

    async fn reply_from(
        &self,
        servers: &[IpAddr],
        sockets: &Sockets,
        request: &Request,
        client: IpAddr,
    ) -> (Reply, Part) {
        if !matches!(self.look_up(&request.name, request.kind).0, Found::Foreign) {
            let (answer, part) = self.answer_alone(request, client);
            return (answer.into(), part);
        }
        let Some(_permit) = self.waiting.take(client) else {
            count(&self.stats.overload);
            return (servfail(), Part::Forward);
        };

        let servers = servers.iter().map(|server| SocketAddr::new(*server, PORT)).collect();
        let question = key(&request.name, request);
        let failed = |server, fault| tracing::debug!(%client, %server, ?fault, "no DNS answer");
        let answered = failover::ask(sockets, servers, &question, failed).await;
        (answered.map_or_else(servfail, |(_, reply)| reply), Part::Forward)
    }
}
