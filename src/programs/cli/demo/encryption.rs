//! The encryption step: switch two running nodes to an encrypted link, and use it.

use anyhow::{Context, Result};
use api::encryption::LinkState;
use lab::{Family, Interrupt, Lab, Wait};

use super::DEADLINE;
use super::measure::{self, Endpoint};

/// Returns a description of the link.
pub(super) fn show(lab: &mut Lab, endpoints: &[Endpoint], interrupt: &Interrupt) -> Result<String> {
    let pods = || endpoints.iter().filter(|endpoint| endpoint.is_pod);
    let near = pods().next().context("the lab has no pods")?;
    let far = pods().find(|pod| pod.node != near.node).context("the lab has only one node")?;
    for node in [&near.node, &far.node] {
        lab.restart_with(node, "[encryption]\nmode = \"prefer\"\n")?;
    }
    let (admin, peer) = (lab.admin(&near.node)?, lab.admin(&far.node)?.status()?.node_id);
    interrupt.wait_for(DEADLINE, || {
        Ok(match admin.encryption()?.links.get(&peer).map(|link| link.state) {
            Some(LinkState::Encrypted) => Wait::Done(()),
            state => {
                Wait::NotYet(format!("the link is {}", state.map_or("absent", LinkState::name)))
            }
        })
    })?;
    measure::first_reply(near, far, Family::V4, interrupt)?;
    Ok(format!("{} reaches {} over WireGuard", near.name, far.name))
}
