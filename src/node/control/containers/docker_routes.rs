//! The choice among the networks of a Docker container for its default route and its ports.

use anyhow::Result;
use plan::inputs::membership;

use super::Containers;
use super::docker::Docker;
use crate::control::pods::LocalPods;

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
        let mut all = self.find(endpoint).map(|held| self.beside(&held)).unwrap_or_default();
        all.retain(|held| membership::network_of(held).is_some() && !membership::is_internal(held));

        let first = all
            .iter()
            .min_by_key(|held| (!membership::is_dual_stack(held), membership::network_of(held)));
        first.map_or(Ok(()), |first| self.route_through(&first.attachment.container_id))
    }
}
