//! The choice of gateways, and the replacement of those that are gone.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clusterset::link::{Gateway, Link};
use overlay::alias::is_alias;
use overlay::subnet::Member;
use plan::inputs::peer_capabilities::PeerCapabilities;

use super::Links;
use super::replacement::{self, Candidate};

/// Since when each gateway's node is not alive.
pub(super) type Absences = BTreeMap<String, Instant>;

impl Links<'_> {
    /// Returns the live nodes that can be gateways.
    pub(super) fn able_nodes(&self) -> Vec<&Member> {
        let members = self.node.map().members.values();
        members
            .filter(|member| member.state.is_active() && PeerCapabilities::of(member).runs_weft)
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
        let is_new = |new: &Gateway| link.own.gateways.iter().all(|old| old.node != new.node);
        let describe = |gateway| self.candidate(gateway, now);
        let gateways = link.own.gateways.iter().cloned().map(describe).collect();
        let spare = self.candidates().into_iter().filter(is_new).map(describe).collect();

        let mut repaired = link.clone();
        repaired.own.gateways = replacement::replaced(gateways, spare);
        if repaired.own.gateways != link.own.gateways {
            let names = repaired.own.gateways.iter().map(|gateway| gateway.node.as_str());
            let names = Vec::from_iter(names).join(", ");
            tracing::info!(cluster = link.title(), "the link's gateways are now {names}");
        }
        repaired
    }

    fn candidate(&self, gateway: Gateway, now: Instant) -> Candidate {
        let since = self.state.absences.get(&gateway.node);
        let absence = since.map_or(Duration::ZERO, |since| now.duration_since(*since));

        let namesakes = self.node.map().members.values().filter(|it| it.name == gateway.node);
        let member = namesakes.max_by_key(|member| member.state.is_active());
        let has_alias = member.is_some_and(|member| is_alias(member.underlay));
        Candidate { is_behind_nat: has_alias && gateway.endpoint.is_none(), absence, gateway }
    }
}
