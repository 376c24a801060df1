//! The commands that create, change and remove links.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use api::links::{GatewaySpec, LinkRequest};
use clusterset::gateway_names::GatewayName;
use clusterset::link::{
    Endpoints, GATEWAYS_MAX, Gateway, Invitation, LINKS_MAX, Link, LinkId, Removed, Side, Taken,
};
use clusterset::ranges::overlaps;
use cni::link::Netlink;
use ipnetwork::IpNetwork;
use overlay::alias::is_alias;
use overlay::entries::Entry;
use plan::outputs::ruleset::detour;

use super::Links;
use crate::control::context::now_unix_s;

/// The number of gateways that a link gets unless they are named.
const DEFAULT_GATEWAYS: usize = 2;

/// Shorter routes are default routes, which VPN clients split in halves.
const ROUTE_PREFIX_MIN: u8 = 8;

impl Links<'_> {
    /// Creates an invitation, and returns its text.
    pub(crate) fn invite(&mut self, request: &LinkRequest) -> Result<String> {
        let side = self.side(request)?;
        let endpoints = self.endpoints(&side.gateways);
        ensure!(
            endpoints.iter().any(Option::is_some),
            "the gateways are behind NAT: invite from the other cluster, or pass --gateway NODE=ADDRESS with a forwarded port"
        );
        let (mut link, invitation) =
            Link::invite(side, endpoints, now_unix_s()).map_err(anyhow::Error::msg)?;
        ensure!(
            !self.state.table.links().contains_key(&link.id),
            "the link's random number is in use: try again"
        );
        self.note_choice(&mut link, &request.gateways);
        self.write(link.id, Some(&link))?;
        Ok(invitation.with_names_of(&link).to_string())
    }

    /// Accepts an invitation, and returns the number of its link.
    pub(crate) fn accept(&mut self, request: &LinkRequest, invitation: &str) -> Result<String> {
        let invitation: Invitation = invitation.parse().map_err(anyhow::Error::msg)?;
        if let Some(link) = self.state.table.links().get(&invitation.id()) {
            bail!(
                "this cluster has made or already accepted the invitation: see {} in `weft link list`",
                link.title()
            );
        }
        let taken = self.closed_to(invitation.name())?;
        let link = Link::accept(self.side(request)?, &invitation, &taken, now_unix_s());
        let mut link = link.map_err(anyhow::Error::msg)?;
        self.note_choice(&mut link, &request.gateways);
        self.write(invitation.id(), Some(&link))?;
        Ok(invitation.id().to_string())
    }

    pub(crate) fn remove(&mut self, name: &str) -> Result<()> {
        let link = self.find(name)?;
        if link.peer.is_none() || link.is_unconfirmed() {
            return self.write(link.id, None);
        }
        let removed = Removed::of(link, now_unix_s());
        self.store(&self.state.table.removal_entry(link.id, &removed, self.writer()))
    }

    pub(crate) fn set_gateways(&mut self, name: &str, specs: &[GatewaySpec]) -> Result<()> {
        let mut link = self.find(name)?.clone();
        let mut gateways = self.select_gateways(specs)?;
        // A gateway that stays keeps its place, and with it its sessions.
        for (place, old) in link.own.gateways.iter().enumerate().take(gateways.len()) {
            if let Some(new) = gateways.iter().position(|new| new.node == old.node) {
                gateways.swap(place, new);
            }
        }
        // A cluster that lies wholly behind one router does not know that, and announces private addresses.
        let announced =
            Vec::from_iter(link.peer.iter().flat_map(|peer| peer.endpoints.iter().flatten()));
        let is_translated = |via| !announced.contains(&&via);
        let is_hidden = (link.peer.is_some() && announced.is_empty())
            || self
                .gateways()
                .live(&link)
                .any(|(_, state)| state.and_then(|state| state.via).is_some_and(is_translated));
        let (before, after) = (self.endpoints(&link.own.gateways), self.endpoints(&gateways));
        let former_names = link.own_names.clone();
        link.own.gateways = gateways;
        self.note_choice(&mut link, specs);

        let keeps_a_name =
            link.own_names.values().any(|new| former_names.values().any(|old| old == new));
        ensure!(
            !is_hidden
                || keeps_a_name
                || before.iter().zip(&after).any(|(old, new)| old.is_some() && old == new),
            "{name} is behind NAT, and learns of new gateways only through an old one: keep one in its place at first"
        );
        self.write(link.id, Some(&link))
    }

    /// Records what the operator has said about the gateways of `link`.
    fn note_choice(&self, link: &mut Link, specs: &[GatewaySpec]) {
        let mut names = BTreeMap::new();
        for spec in specs {
            let port = spec.port.unwrap_or(self.cx.config.links.port);
            names.extend(
                spec.host.clone().map(|host| (spec.node.clone(), GatewayName { host, port })),
            );
        }

        // Those that were not named have the endpoints of their other links.
        if specs.is_empty() {
            let others =
                self.state.table.links().values().flat_map(|other| other.own_names.clone());
            names.extend(
                others.filter(|(node, _)| link.own.gateways.iter().any(|own| own.node == *node)),
            );
        }
        link.own_names = names;
        link.has_automatic_gateways = specs.is_empty();
    }

    pub(super) fn remove_expired(&mut self) {
        let expired =
            self.state.table.links().values().filter(|link| link.has_expired(now_unix_s()));
        let entries = Vec::from_iter(
            expired.map(|link| self.state.table.link_entry(link.id, None, self.writer())),
        );
        self.state.table.merge(entries.iter());
    }

    fn find(&self, name: &str) -> Result<&Link> {
        let mut links = self.state.table.links().values();
        let found = links.rfind(|link| link.title() == name || link.id.to_string() == name);
        found.with_context(|| format!("there is no link {name}: see `weft link list`"))
    }

    pub(super) fn write(&mut self, id: LinkId, link: Option<&Link>) -> Result<()> {
        self.store(&self.state.table.link_entry(id, link, self.writer()))
    }

    fn store(&mut self, entry: &Arc<Entry>) -> Result<()> {
        self.save_records(Some(entry))?;
        self.state.table.merge([entry].into_iter());
        self.share();
        Ok(())
    }

    fn side(&self, request: &LinkRequest) -> Result<Side> {
        ensure!(
            !self.cx.config.secondary,
            "a secondary network has no links: use the primary network's daemon"
        );
        ensure!(
            self.cluster.is_synced(),
            "this node has not loaded the cluster's objects yet: see `weft status`"
        );
        let links = self.state.table.links();
        ensure!(
            links.len() < LINKS_MAX,
            "a cluster has at most {LINKS_MAX} links, including open invitations"
        );
        let name = match (links.values().next().map(|link| &link.own.name), &request.name) {
            (Some(known), Some(given)) if known != given => {
                bail!("this cluster is named {known} in its other links")
            }
            (Some(name), _) | (None, Some(name)) => name.clone(),
            (None, None) => {
                self.former_name().context("this cluster has no name yet: pass --name")?
            }
        };
        let taken = self.taken()?.prefixes;
        for pool in &request.aliases {
            let mut own = taken.iter().filter(|other| {
                !links.values().flat_map(Link::local_ranges).any(|range| range == **other)
            });
            if let Some(other) = own.find(|other| overlaps(**other, *pool)) {
                bail!("the alias {pool} overlaps {other}, which is in use here");
            }
        }
        Ok(Side {
            name,
            ranges: self.cx.config.lease.ranges.clone(),
            gateways: self.select_gateways(&request.gateways)?,
            alias_pools: request.aliases.clone(),
        })
    }

    fn select_gateways(&self, named: &[GatewaySpec]) -> Result<Vec<Gateway>> {
        let able = self.able_nodes();
        ensure!(!able.is_empty(), "this node has not joined its cluster yet: see `weft status`");
        if named.is_empty() {
            return Ok(self.candidates().into_iter().take(DEFAULT_GATEWAYS).collect());
        }
        ensure!(
            named.len() <= GATEWAYS_MAX,
            "a link has at most {GATEWAYS_MAX} gateways in each cluster"
        );
        let mut seen = BTreeSet::new();
        let gateway = |GatewaySpec { node, address, port, .. }: &GatewaySpec| {
            let member = able.iter().find(|member| member.name == *node);
            let member = member.ok_or_else(|| {
                anyhow!("{node} is not a live node that runs Weft: see `weft nodes`")
            })?;
            ensure!(seen.insert(node.clone()), "the gateway {node} is named twice");
            ensure!(
                address.is_none_or(|address| address.is_ipv4() == member.underlay.is_ipv4()),
                "the address of {node} must be of the IP family of its underlay"
            );
            let endpoint = address
                .map(|address| SocketAddr::new(address, port.unwrap_or(self.cx.config.links.port)));
            Ok(Gateway { node: node.clone(), endpoint })
        };
        named.iter().map(gateway).collect()
    }

    /// Returns where the other cluster can reach each gateway.
    pub(super) fn endpoints(&self, gateways: &[Gateway]) -> Endpoints {
        let of_node = |gateway: &Gateway| {
            let members =
                self.node.map().members.values().filter(|member| member.name == gateway.node);
            let address = members.max_by_key(|member| member.state.is_active())?.underlay;
            (!is_alias(address)).then(|| SocketAddr::new(address, self.cx.config.links.port))
        };
        gateways.iter().map(|gateway| gateway.endpoint.or_else(|| of_node(gateway))).collect()
    }

    /// Returns what a new link to the cluster `name` must not take.
    pub(super) fn closed_to(&self, name: &str) -> Result<Taken> {
        let mut taken = self.taken()?;
        for (_, removed) in self.state.table.removed() {
            taken.prefixes.extend(removed.ranges_closed_to(name, now_unix_s()));
        }
        Ok(taken)
    }

    fn taken(&self) -> Result<Taken> {
        let mut netlink = Netlink::open()?;
        let own =
            netlink.links()?.into_iter().find(|link| link.name == self.cx.config.host.interface);
        let routes = netlink.routes().context("cannot read the host's routes")?.into_iter();
        let routes = routes.filter(|route| own.as_ref().is_none_or(|own| own.index != route.index));
        let routed =
            routes.map(|route| route.destination).filter(|to| to.prefix() >= ROUTE_PREFIX_MIN);
        let (config, attributes, links) =
            (&self.cx.config, &self.cx.attributes, self.state.table.links().values());
        let state = self.cluster.shared().read();
        let nodes = attributes.others.values().chain([&attributes.own]);
        let hosts = self.cx.plan.addresses.all().chain(self.host.addresses().iter().copied());
        let prefixes = (config.lease.ranges.iter().chain(self.cluster.service_tables().ranges()))
            .chain(&state.config().load_balancer_pool)
            .chain(config.peers.vxlan.iter().map(|peer| &peer.subnet))
            .chain(nodes.flat_map(|node| &node.prefixes))
            .chain(self.host.subnets().iter().map(|subnet| &subnet.address))
            .copied()
            .chain(routed)
            .chain(detour::substitutes())
            .chain(links.clone().flat_map(Link::local_ranges))
            .chain(hosts.map(IpNetwork::from));
        Ok(Taken {
            prefixes: prefixes.collect(),
            names: links.filter_map(|link| Some(link.peer.as_ref()?.name.clone())).collect(),
        })
    }
}
