//! The rules that let the host's routing rules for a frontend's address apply to its replies.
//!
//! The kernel restores that address only after routing. On a host with two uplinks, the reply would then
//! leave by the wrong one, whose router drops it.

use crate::outputs::ruleset::{Builder, Edge, Ip, Set, stage, when};

use super::translated;

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Some(translated) = translated(edge) else { return };

    for ip in Ip::ALL {
        let sources = ip.among(&edge.host.routed_sources);
        if sources.is_empty() {
            continue;
        }

        let set = format!("routed_sources_{ip}");
        rules.declare(Set::new(&set, ip.address_type()).with_prefixes(sources));

        let source = &format!("{ip} saddr");
        let frontend = format!("ct original {ip} daddr");
        let reply = translated.clone().and(format!("ct direction reply {frontend} @{set}"));

        // A rule for the endpoint's own address takes precedence.
        let show = when!("{source} != @{set}").rewrite(source, &frontend);
        rules.stage(stage::PREROUTING_PASSED).push(reply.clone().then(&show));
        rules.stage(stage::FORWARD_SEEN).push(reply.rewrite(source, format!("ct reply {source}")));
    }
}
