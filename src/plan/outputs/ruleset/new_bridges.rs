//! The nftables chain that closes a new Docker bridge to pods until the accept rules in iptables cover it.
//!
//! Those follow a few seconds later, and a container with a restart policy starts sooner than that.

use super::syntax::any_interface;
use super::{Builder, Edge, stage, when};

/// The bridge of Docker's default network.
pub const DEFAULT_BRIDGE: &str = "docker0";

/// How the names of its other bridges begin.
pub const BRIDGE_PREFIX: &str = "br-";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Some(guard) = &edge.host.bridge_guard else { return };

    rules.stage(stage::FORWARD_SEEN).push(when!("ct state new").jump("to_bridges"));
    rules.chain("to_bridges").extend([
        when!("oifname \"{DEFAULT_BRIDGE}\"").goto("new_bridge"),
        when!("oifname \"{BRIDGE_PREFIX}*\"").goto("new_bridge"),
    ]);

    let chain = rules.chain("new_bridge");
    chain.extend(any_interface(&guard.covered).map(|covered| when!("oifname {covered}").leave()));
    chain.push(when!("ct status dnat").leave());
    chain.push(when!("iifname {}", edge.weft).drop());
}
