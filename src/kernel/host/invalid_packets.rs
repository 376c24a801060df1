//! nftables rules for packets that conntrack marks as invalid, such as TCP segments outside the
//! window. The kernel does not masquerade them in either direction.
//!
//! An outgoing one would leave with the pod's address, so it is dropped. An incoming one is
//! delivered to the node, which has no socket for it and would reset the pod's connection. That
//! reset is invalid too and is dropped instead, so that the node's own sockets miss no packet.
//!
//! Untracked packets are not masqueraded either. That may be intended, so they are only counted.

use std::fmt::Write as _;

use super::firewall_drops::{FORWARD_CHECKS, OUTPUT_CHECKS, UNTRACKED};
use super::nft::{HostRules, family};

/// Returns the chains, as part of a table's body.
pub(super) fn rules(host: &HostRules<'_>) -> String {
    if host.masqueraded.is_empty() {
        return String::new();
    }
    let interface = host.interface;
    let mut forward = String::new();
    // Writing to a string cannot fail.
    for range in host.ranges {
        let _ = writeln!(forward, "{} daddr {range} return", family(range));
    }
    for lease in host.masqueraded {
        let of_pods = format!("{} saddr {lease}", family(lease));
        let _ = writeln!(forward, "{of_pods} ct state invalid counter drop");
        let _ = writeln!(forward, "{of_pods} tcp flags == syn counter name {UNTRACKED}_seen");
    }
    format!(
        "chain unmasqueraded {{\n{forward}}}\n\
         chain {FORWARD_CHECKS} {{\n\
         ct state invalid,untracked oifname != \"{interface}\" jump unmasqueraded\n}}\n\
         chain {OUTPUT_CHECKS} {{\n\
         ct state invalid tcp flags rst oifname != {{ \"lo\", \"{interface}\" }} counter drop\n}}\n"
    )
}
