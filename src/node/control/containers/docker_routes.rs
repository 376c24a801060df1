//! The choice among the networks of a Docker container for its default route and its ports.

use anyhow::Result;
use ipam::Allocation;
use plan::inputs::membership;

use super::Containers;
use super::docker::Docker;
use crate::control::pods::{LocalPods, gateways_of};

impl Docker<'_> {
    /// Gives the default route and the ports to an endpoint, if another of Weft's has them.
    pub(crate) fn route_through(&mut self, endpoint: &str) -> Result<()> {
        let Some(chosen) = self.find(endpoint) else { return Ok(()) };
        let mut others = self.beside(&chosen);
        others.retain(|other| other.attachment != chosen.attachment);
        if others.is_empty() {
            return Ok(());
        }

        let Containers { cx, node, cluster, .. } = &self.0;
        LocalPods::move_default_route(cx, node, cluster, &chosen, &others)?;
        self.move_ports(chosen)
    }

    /// Chooses for an endpoint's container as Docker before version 28 would, if it knew all gateways.
    pub(crate) fn route_by_name(&mut self, endpoint: &str) -> Result<()> {
        let all = self.find(endpoint).map(|held| self.beside(&held)).unwrap_or_default();
        let first = first_by_name(&all);
        first.map_or(Ok(()), |first| self.route_through(&first.attachment.container_id))
    }

    /// Replaces the default route of a detached endpoint. If that had none, the container may have deleted its own.
    pub(super) fn pass_on_default_route(&self, detached: &Allocation) -> Result<()> {
        let others = self.beside(detached);
        let first = first_by_name(others.iter().chain([detached]));
        if first.is_some_and(|first| first.attachment != detached.attachment) {
            return Ok(());
        }
        self.give_default_route(&others)
    }

    /// Replaces the default route of the last bridge that an endpoint's container has left.
    pub(crate) fn route_without_bridge(&self, endpoint: &str) -> Result<()> {
        self.find(endpoint).map_or(Ok(()), |held| self.give_default_route(&self.beside(&held)))
    }

    /// Docker sets no route through the endpoints that have joined without a gateway.
    fn give_default_route(&self, all: &[Allocation]) -> Result<()> {
        let Some(heir) = first_by_name(all).or_else(|| all.first()) else { return Ok(()) };
        let Some(mut interface) = LocalPods::running_interface(heir)? else { return Ok(()) };
        Ok(interface.inherit_default_route(&gateways_of(self.0.node, heir))?)
    }

    /// Deletes such a route of an endpoint, if Docker has set its own since.
    pub(crate) fn drop_spare_default_route(&self, endpoint: &str) -> Result<()> {
        let Some(held) = self.find(endpoint) else { return Ok(()) };
        let Some(mut interface) = LocalPods::running_interface(&held)? else { return Ok(()) };
        Ok(interface.drop_spare_default_route()?)
    }
}

/// Returns the endpoint that Docker prefers, unless all are internal.
fn first_by_name<'a>(all: impl IntoIterator<Item = &'a Allocation>) -> Option<&'a Allocation> {
    all.into_iter()
        .filter(|held| membership::network_of(held).is_some() && !membership::is_internal(held))
        .min_by_key(|held| (!membership::is_dual_stack(held), membership::network_of(held)))
}
