//! The faults that `[testing]` allows.

use ::faults::{NodePlace, Places, Wire};
use anyhow::{Context as _, Result, anyhow, ensure};
use api::fault_rules::{ClusterFaults, FaultChange, FaultRule};
use api::faults::{End, Fault, FaultStatus, FaultsRequest};
use api::{MapPod, NodeStatus};
use conf::NodeConfig;
use ipnetwork::IpNetwork;

use super::context::Context;

/// Returns the wire with the previous daemon's faults, if the configuration needs one.
pub(super) fn start(config: &NodeConfig) -> Result<Option<Wire>> {
    if !config.testing.is_active() {
        return Ok(None);
    }

    let wire = Wire::start().context("cannot start the thread for faults")?;
    if config.testing.faults
        && let Err(error) = wire.restore(&config.paths.run)
    {
        tracing::warn!("ignoring the previous faults: {error}");
    }
    Ok(Some(wire))
}

/// The faults of this node.
pub(crate) struct Faults<'a> {
    pub(super) cx: &'a Context,
}

impl Faults<'_> {
    pub(crate) fn status(&self) -> Vec<FaultStatus> {
        self.cx.wire.as_ref().map(Wire::status).unwrap_or_default()
    }

    /// Replaces the faults. Returns those that have ended.
    pub(crate) fn replace(&self, request: &FaultsRequest) -> Result<Vec<FaultStatus>> {
        let wire = self.accepting_wire()?;
        let ended = wire.set(request).map_err(|why| anyhow!(why))?;

        wire.save(&self.cx.config.paths.run)?;
        Ok(ended)
    }

    /// Returns this node's part of the cluster's faults.
    pub(crate) fn rules(&self) -> Result<ClusterFaults> {
        let wire = self.accepting_wire()?;
        let rules = wire.faults().into_iter().filter_map(|fault| Some((fault.id, fault.rule?)));
        Ok(ClusterFaults { last_id: wire.last_id(), rules: rules.collect(), status: wire.status() })
    }

    /// Applies a change, whose new fault gets this `id`. Returns the faults that have ended.
    pub(crate) fn change(
        &self,
        id: u64,
        change: FaultChange,
        places: &Places,
    ) -> Result<Vec<FaultStatus>> {
        let wire = self.accepting_wire()?;
        let mut faults = wire.faults();
        faults.retain(|fault| !change.ending.contains(&fault.id));

        if let Some(rule) = change.beginning {
            ensure!(id > wire.last_id(), "another fault has been added meanwhile: try again");
            faults.push(following(places, id, rule)?);
        }
        self.replace(&FaultsRequest { faults, discard: change.discard })
    }

    /// Gives the faults the current addresses of the pods and nodes that they name.
    pub(super) fn follow(&self, places: impl FnOnce() -> Places) -> Result<()> {
        let before = self.cx.wire.as_ref().map(Wire::faults).unwrap_or_default();
        if before.iter().all(|fault| fault.rule.is_none()) {
            return Ok(());
        }

        let places = places();
        let mut faults = before.clone();
        for fault in &mut faults {
            if let Some(rule) = fault.rule.take() {
                *fault = following(&places, fault.id, rule)?;
            }
        }
        if faults != before {
            self.replace(&FaultsRequest { faults, discard: false })?;
        }
        Ok(())
    }

    fn accepting_wire(&self) -> Result<&Wire> {
        let wire = self.cx.wire.as_ref().filter(|_| self.cx.config.testing.faults);
        wire.context("this node accepts no faults: set `faults = true` under [testing]")
    }
}

/// Returns a cluster's nodes and pods as the ends of faults.
pub(super) fn places(
    config: &NodeConfig,
    members: Vec<NodeStatus>,
    mut pods: Vec<MapPod>,
) -> Places {
    pods.retain(|pod| !pod.host_network);

    let mut except = [&config.lease.ranges[..], &config.services.ranges[..]].concat();
    let mut nodes = Vec::new();
    for node in members {
        let pods = pods.iter().filter(|pod| pod.node_id == node.node_id).map(|pod| End {
            name: pod.place(),
            ranges: pod.addresses.iter().copied().map(IpNetwork::from).collect(),
            ..End::default()
        });
        let pods = pods.collect();

        let mut ranges = node.leases;
        ranges.push(node.underlay.into());
        except.push(node.underlay.into());
        let end = End { name: node.name, ranges, ..End::default() };
        nodes.push(NodePlace { end, site: None, pods });
    }

    let ranges = ["0.0.0.0/0", "::/0"].map(|all| all.parse().expect("it is a range")).into();
    Places { nodes, world: End { name: "world".to_owned(), ranges, except, ..End::default() } }
}

fn following(places: &Places, id: u64, rule: FaultRule) -> Result<Fault> {
    let fault = places.fault(id, &rule).map_err(|why| anyhow!(why))?;
    Ok(Fault { rule: Some(rule), ..fault })
}
