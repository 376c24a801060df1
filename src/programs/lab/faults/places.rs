//! The places of a lab as the ends of faults.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use api::faults::End;
use faults::{NodePlace, Places};
use ipnetwork::IpNetwork;

use crate::config::{Family, Plan};
use crate::names::WORLD;
use crate::plugin;
use crate::sites::Sites;
use crate::state::LabState;

/// `subnets` has those of each node.
pub(super) fn of_lab(
    dir: &Path,
    state: &LabState,
    subnets: &BTreeMap<String, Vec<IpNetwork>>,
) -> Result<Places> {
    let sites = Sites::read(dir)?;
    let mut nodes = Vec::new();
    for node in &state.nodes {
        let mut pods = Vec::new();
        for pod in &node.pods {
            pods.push(End {
                name: pod.name.clone(),
                ranges: pod.addresses.iter().copied().map(IpNetwork::from).collect(),
                members: plugin::members(dir, &node.name, &pod.name)?,
                ..End::default()
            });
        }

        let site = sites.of(&node.name).map(|site| site.name.clone());
        let mut ranges = subnets.get(&node.name).cloned().unwrap_or_default();
        // All sites use the same private addresses.
        if site.is_none() {
            let own = Family::ALL.map(|family| Plan::node(family, node.number).ip());
            ranges.extend(own.map(IpNetwork::from));
        }

        let end = End { name: node.name.clone(), ranges, ..End::default() };
        nodes.push(NodePlace { end, site, pods });
    }

    let ranges = Family::ALL.map(|family| [Plan::world(family), Plan::router(family).ip().into()]);
    let world = End { name: WORLD.to_owned(), ranges: ranges.concat(), ..End::default() };
    Ok(Places { nodes, world })
}
