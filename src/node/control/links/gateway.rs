//! This node as a gateway: its port in the switch, and the exchange with the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use clusterset::catalog::Published;
use clusterset::gateway::{self, Command, Config, Event, LinkState, Shared};
use clusterset::link::{Endpoints, Link, LinkId};
use conf::source::kubernetes::Health;
use plan::inputs::ports::LinkPort;
use vswitch::port::PortIx;

use super::Links;
use crate::control::context::now_unix_s;

/// The MTU of the port until a probe has passed: that of Ethernet less a link's overhead over IPv6.
const UNPROBED_MTU: u16 = 1398;

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) shared: Option<Arc<Shared>>,
    number: Option<PortIx>,
    bound: Option<SocketAddr>,
    mtu: Option<u16>,
    pub(super) error: Option<String>,
    /// The endpoints that each linked cluster announces.
    announced: BTreeMap<LinkId, Endpoints>,
    published: Option<Arc<Published>>,
    /// The version of the objects from which it is built.
    published_version: Option<u64>,
    /// Whether the last shard had no room in the table.
    pub(super) is_table_full: bool,
    pub(super) commands: Vec<Command>,
}

impl State {
    pub(super) fn port(&self) -> Option<LinkPort> {
        Some(LinkPort { port: self.bound.and(self.number)?, mtu: self.mtu.unwrap_or(UNPROBED_MTU) })
    }

    /// The number of items that this cluster's catalog has no room for.
    pub(super) fn omitted(&self) -> usize {
        self.published.as_ref().map_or(0, |published| published.omitted)
    }
}

impl Links<'_> {
    /// Returns what the agent shares with the workers, once this node is a gateway.
    pub(crate) fn shared(&mut self) -> Option<Arc<Shared>> {
        if self.carried().next().is_some() {
            self.state.gateway.shared.get_or_insert_default();
        }
        self.state.gateway.shared.clone()
    }

    /// Returns the links of which this node is a gateway, each with its place.
    fn carried(&self) -> impl Iterator<Item = (&Link, u8)> {
        let own = self.node.map().members.get(&self.cx.identity.id);
        let name = own.map_or(&self.cx.identity.name, |own| &own.name);
        let links = self.state.table.links().values();
        let links =
            links.filter(|link| link.peer.is_none() || self.state.routes.contains_key(&link.id));
        links.filter_map(move |link| {
            let (_, slot) =
                link.own.gateways.iter().zip(0..).find(|(gateway, _)| gateway.node == *name)?;
            Some((link, slot))
        })
    }

    /// Without them, the other clusters use another gateway's catalog, or keep the last one.
    fn has_current_objects(&self) -> bool {
        let is_watching = |health: Health| health.reason.is_none() && self.state.are_exports_listed;
        self.cluster.is_synced() && self.cluster.api_health().is_none_or(is_watching)
    }

    /// Returns the work of building this cluster's catalog, if that is outdated. It needs no control lock.
    pub(crate) fn publication(&mut self) -> Option<impl FnOnce() -> Published + Send + use<>> {
        // After a restart, missing pods would be withdrawn from the other clusters.
        let is_complete = self.has_current_objects() && !self.engine.tables().is_incomplete();
        let is_needed = is_complete && self.carried().any(|(link, _)| link.peer.is_some());
        let version = Some(self.state.version);
        if !is_needed || mem::replace(&mut self.state.gateway.published_version, version) == version
        {
            return None;
        }
        let (cluster, exports) = (self.cluster.shared().clone(), Arc::clone(&self.state.exports));
        let ranges = self.cx.config.lease.ranges.clone();
        Some(move || Published::of(&cluster.read(), exports.values(), &ranges))
    }

    /// Applies a new catalog and the agent's events, and returns its next commands.
    pub(crate) fn exchange(
        &mut self,
        published: Option<Published>,
        events: Vec<(LinkId, Event)>,
    ) -> Vec<Command> {
        let (is_current, gateway) = (self.has_current_objects(), &mut self.state.gateway);
        let published = published.map(Arc::new).or_else(|| gateway.published.take());
        gateway.published = published.filter(|_| is_current);
        gateway.published_version.take_if(|_| !is_current);
        events.into_iter().for_each(|(id, event)| self.handle(id, event));
        self.confirm_links();
        self.share();
        self.update_port();
        let configs = Vec::from_iter(self.carried().map(|(link, slot)| self.config(link, slot)));
        self.cx.attributes.edit(|own| {
            own.links.retain(|id, _| configs.iter().any(|config| config.link.id == *id));
        });
        let mtu = self.cx.attributes.own.links.values().filter_map(|state| state.mtu).min();
        self.state.gateway.mtu = mtu.or(self.state.gateway.mtu);
        [Command::Configure(configs)]
            .into_iter()
            .chain(self.state.gateway.commands.drain(..))
            .collect()
    }

    /// Whether this node is the one that writes to the table what the other cluster says.
    fn leads(&self, link: &Link) -> bool {
        self.gateways().carriers(link).next().is_some_and(|first| first.id == self.cx.identity.id)
    }

    fn config(&self, link: &Link, slot: u8) -> Config {
        let (own, tables) = (self.cx.identity.id, self.engine.tables());
        let reached =
            self.node.map().reachable(own).count().saturating_sub(self.cx.plan.tunnels.down.len());
        let can_forward = self.node.phase().may_reach_peers() && self.cluster.is_synced();
        let has_port = self.state.gateway.port().is_some_and(|own| tables.port(own.port).is_some());
        let catalog = self.state.table.catalog(link.id).filter(|_| self.leads(link));
        Config {
            link: self.with_current_addresses(link),
            slot,
            endpoints: self.endpoints(&link.own.gateways),
            reach: if can_forward && has_port {
                u16::try_from(reached + 1).unwrap_or(u16::MAX)
            } else {
                0
            },
            reaches_all: reached + 1 >= self.members(),
            published: self.state.gateway.published.clone(),
            stored: catalog.map(|catalog| catalog.digests()),
        }
    }

    fn handle(&mut self, id: LinkId, event: Event) {
        let Some(link) = self.state.table.links().get(&id).cloned() else { return };
        match event {
            Event::State(state, endpoints) => {
                self.log_change(&link, &state);
                self.cx.attributes.edit(|own| drop(own.links.insert(id, state)));
                self.state.gateway.announced.extend(endpoints.map(|endpoints| (id, endpoints)));
            }
            Event::Offer(offer, from) => {
                match self
                    .closed_to(offer.name())
                    .map(|taken| link.enrol(&offer, &taken, now_unix_s()))
                {
                    Ok(Ok(enrolled)) => self.change(&link, &enrolled),
                    Ok(Err(why)) => {
                        self.state.gateway.commands.push(Command::Refuse(id, offer, from, why));
                    }
                    Err(error) => {
                        tracing::warn!("cannot answer a cluster that has an invitation: {error:#}");
                    }
                }
            }
            Event::Shard(index, text) => {
                let writer = self.writer();
                self.state.gateway.is_table_full =
                    !self.state.table.set_shard(id, index, text, writer);
            }
            Event::Question(question) => {
                let verdict = self.judge(&link, question);
                self.state.gateway.commands.push(Command::Answer(id, verdict));
            }
            Event::Verdict(verdict) => self.deliver(verdict),
        }
    }

    fn log_change(&self, link: &Link, state: &LinkState) {
        let (before, cluster) =
            (self.cx.attributes.own.links.get(&link.id).and_then(|state| state.via), link.title());
        match (before, state.via) {
            (before, Some(via)) if before != state.via => {
                tracing::info!(cluster, %via, "the link is up");
            }
            (Some(via), None) => tracing::warn!(cluster, %via, "the link is down"),
            _ => {}
        }
    }

    /// What has caused a change recurs, so a failure needs no retry here.
    pub(super) fn change(&mut self, before: &Link, after: &Link) {
        if before != after
            && let Err(error) = self.write(after.id, Some(after))
        {
            tracing::warn!(cluster = after.title(), "cannot store the link: {error:#}");
        }
    }

    /// Records that the other clusters have answered, and where their gateways are.
    fn confirm_links(&mut self) {
        let links = self.state.table.links();
        self.state.gateway.announced.retain(|id, _| links.contains_key(id));
        let led = Vec::from_iter(links.values().filter(|link| self.leads(link)).cloned());
        for link in led {
            let mut confirmed = link.clone();
            self.state
                .gateway
                .announced
                .get(&link.id)
                .into_iter()
                .for_each(|endpoints| confirmed.confirm(endpoints));

            let shared = self.state.gateway.shared.as_ref();
            let names = shared.and_then(|shared| shared.announced_names(link.id));
            if let Some((peer, names)) = confirmed.peer.as_mut().zip(names) {
                peer.names = names;
            }
            self.change(&link, &confirmed);
        }
    }

    fn update_port(&mut self) {
        // The other cluster may reach this node on another interface than its peers do.
        let any =
            |own: IpAddr| if own.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
        let wanted = self.carried().next().and_then(|_| self.node.underlay_address());
        // A wildcard socket would answer from the host's primary address, which a NAT router drops.
        let announced = self
            .carried()
            .map(|(link, slot)| Some(link.own.gateways[usize::from(slot)].endpoint?.ip()));
        let mut announced = BTreeSet::from_iter(announced);
        let sole = announced
            .pop_first()
            .flatten()
            .filter(|sole| announced.is_empty() && self.host.addresses().contains(sole));
        let wanted = wanted.map(|own| {
            SocketAddr::new(sole.unwrap_or_else(|| any(own)), self.cx.config.links.port)
        });
        let result = if wanted == self.state.gateway.bound { Ok(()) } else { self.bind(wanted) };
        self.state.gateway.error =
            result.err().map(|error| format!("this node cannot be a gateway: {error:#}. Retrying"));
    }

    fn bind(&mut self, address: Option<SocketAddr>) -> Result<()> {
        let state = &mut self.state.gateway;
        if let Some(number) = state.bound.take().and(state.number) {
            self.engine.remove_port(number)?;
        }
        let Some((address, shared)) = address.zip(state.shared.as_ref()) else { return Ok(()) };
        state.number = state.number.or_else(|| self.pods.reserve_port());
        let number =
            state.number.context("the switch has no free port (`ports_max` under [switch])")?;
        let port = gateway::open(shared, address, number, self.engine.workers());
        let port = port.with_context(|| format!("cannot bind {address} (`port` under [links])"))?;
        self.engine.add_port(number, port)?;
        state.bound = Some(address);
        Ok(())
    }

    /// Returns whether a port that has failed is the gateway's, which is then opened again.
    pub(in crate::control) fn lose_port(&mut self, port: PortIx) -> bool {
        let is_own = self.state.gateway.number == Some(port);
        if is_own && let Err(error) = self.bind(None) {
            tracing::warn!("cannot close the port of the links: {error:#}");
        }
        is_own
    }
}
