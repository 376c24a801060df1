//! The nftables chain that closes the host's UDP ports to linked clusters.
//!
//! A gateway keeps no state, so it recognizes a UDP reply only by its port.

use super::{Builder, Edge, Ip, stage, when};

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    for range in &edge.host.linked {
        let request = when!("{} saddr {range} meta l4proto udp ct state new", Ip::of(*range));
        rules.stage(stage::LINKED).push(request.drop());
    }
}
