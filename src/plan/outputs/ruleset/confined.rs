//! The nftables chain that keeps the containers of internal networks from following the host's DNAT.
//!
//! The switch lets them reach the host's addresses, which may lead on to a bridge or to another machine.

use super::syntax::any_of;
use super::{Builder, Edge, Ip, stage, when};

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    for ip in Ip::ALL {
        let Some(sources) = any_of(ip.among(&edge.host.confined)) else { continue };
        let redirected = when!("ct status dnat ct original {ip} saddr {sources}");
        rules.stage(stage::FORWARD_CHECKS).push(redirected.drop());
    }
}
