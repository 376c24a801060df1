//! The choice of gateways, and the replacement of those that are gone.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clusterset::link::{GATEWAYS_MAX, Gateway, Link};
use overlay::alias::is_alias;
use overlay::subnet::Member;
use plan::inputs::peer_capabilities::PeerCapabilities;

use super::Links;

/// How long a gateway that Weft has chosen may be down. A reboot takes less.
const ABSENCE_MAX: Duration = Duration::from_secs(300);

/// The number of running gateways that a link should have.
const PRESENT_MIN: usize = 2;

/// How long a gateway may be down before it no longer counts as running.
const OUTAGE_MAX: Duration = Duration::from_secs(10);

/// Since when each gateway's node is not alive.
pub(super) type Absences = BTreeMap<String, Instant>;

impl Links<'_> {
    /// Returns the live nodes that can be gateways.
    pub(super) fn able_nodes(&self) -> Vec<&Member> {
        let members = self.node.map().members.values();
        members
            .filter(|member| member.state.is_active() && PeerCapabilities::of(member).has_links)
            .collect()
    }

    /// Returns those as gateways. Reachable nodes come first, and of those the existing gateways, whose port is already open.
    pub(super) fn candidates(&self) -> Vec<Gateway> {
        let existing = self.state.table.links().values().flat_map(|link| &link.own.gateways);
        let existing =
            |member: &Member| existing.clone().find(|gateway| gateway.node == member.name);

        let mut able = self.able_nodes();
        able.sort_by_key(|member| {
            (
                is_alias(member.underlay),
                existing(member).is_none(),
                member.id != self.cx.identity.id,
                &member.name,
            )
        });

        let gateway = |member: &Member| {
            let new = || Gateway { node: member.name.clone(), endpoint: None };
            existing(member).cloned().unwrap_or_else(new)
        };
        able.into_iter().map(gateway).collect()
    }

    /// Gives the place of each gateway that is gone to another node. One node does this for the cluster.
    pub(super) fn replace_lost_gateways(&mut self, now: Instant) {
        let gateways = self.state.table.links().values().flat_map(|link| &link.own.gateways);
        let absent = gateways.filter(|gateway| self.gateways().member(gateway).is_none());
        let since = |node: &String| self.state.absences.get(node).copied().unwrap_or(now);
        self.state.absences =
            absent.map(|gateway| (gateway.node.clone(), since(&gateway.node))).collect();

        let first = self.able_nodes().into_iter().map(|member| member.id).min();
        if first != Some(self.cx.identity.id) {
            return;
        }

        // In a partition, the other side may still use them.
        let sees_most =
            2 * (self.node.map().reachable(self.cx.identity.id).count() + 1) > self.members();
        let mut links = Vec::from_iter(self.state.table.links().values().cloned());
        links.retain(|link| link.has_automatic_gateways && sees_most);

        for link in links {
            let repaired = self.repaired(&link, now);
            self.change(&link, &repaired);
        }
    }

    fn repaired(&self, link: &Link, now: Instant) -> Link {
        let is_absent_for = |gateway: &Gateway, time: Duration| {
            self.state.absences.get(&gateway.node).is_some_and(|since| *since + time <= now)
        };
        let is_new = |new: &Gateway| link.own.gateways.iter().all(|old| old.node != new.node);
        let mut spare = self.candidates().into_iter().filter(is_new);

        let mut repaired = link.clone();
        let gateways = &mut repaired.own.gateways;
        let lost = gateways
            .iter_mut()
            .filter(|old| old.endpoint.is_none() && is_absent_for(old, ABSENCE_MAX));
        for (old, new) in lost.zip(&mut spare) {
            tracing::info!(
                cluster = link.title(),
                "{} replaces the gateway {}",
                new.node,
                old.node
            );
            *old = new;
        }

        // A cluster behind NAT learns of a new gateway only through an old one, so this cannot wait
        // for the last. The others stay, because a firewall may admit only them.
        let present = gateways.iter().filter(|old| !is_absent_for(old, OUTAGE_MAX)).count();
        if present < PRESENT_MIN
            && let Some(new) = spare.next()
        {
            tracing::info!(cluster = link.title(), "{} becomes a further gateway", new.node);
            let absent = gateways.iter().position(|old| is_absent_for(old, OUTAGE_MAX));
            if let Some(ix) = absent.filter(|_| gateways.len() >= GATEWAYS_MAX) {
                gateways.remove(ix);
            }
            gateways.push(new);
        }
        repaired
    }
}
