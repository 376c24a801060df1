//! nftables rules for packets that conntrack marks as invalid, such as TCP segments outside the
//! window. The kernel does not translate them in either direction.
//!
//! An outgoing one would leave with the pod's address, so it is dropped. An incoming one is
//! delivered to the node, which has no socket for it and would reset the pod's connection. That
//! reset is invalid too and is dropped instead, so that the node's own sockets miss no packet.
//!
//! Untracked packets are not masqueraded either. That may be intended, so they are only counted.

use super::counted_paths::UNTRACKED;
use super::{Builder, Edge, Ip, masquerade, stage, when};

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;
    let reset = when!("ct state invalid tcp flags rst oifname != {{ \"lo\", {weft} }}");
    rules.stage(stage::OUTPUT_SEEN).push(reset.drop());

    if host.masqueraded.is_empty() {
        return;
    }

    let leaving = when!("ct state invalid,untracked oifname != {weft}");
    rules.stage(stage::FORWARD_SEEN).push(leaving.jump("unmasqueraded"));

    // Without SNAT, replies may take another path, which makes packets invalid for conntrack.
    let unmasqueraded = rules.chain("unmasqueraded");
    unmasqueraded.extend(masquerade::exemptions(edge));
    for lease in &host.masqueraded {
        let of_pods = || when!("{} saddr {lease}", Ip::of(*lease));
        unmasqueraded.extend([
            of_pods().and("ct state invalid").drop(),
            of_pods().and("tcp flags == syn").count_as(format!("{UNTRACKED}_seen")),
        ]);
    }
}
