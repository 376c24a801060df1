//! What `weft status` reports about the nodes behind NAT.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use overlay::alias::is_alias;
use overlay::node_id::NodeId;
use overlay::sites::PeerPath;
use overlay::subnet::Member;

use super::Addresses;
use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;

/// How long a path may be missing before that is a problem. Changing the relay takes less.
const PATIENCE: Duration = Duration::from_secs(5);

/// Maximum number of nodes that a problem names.
const NODES_NAMED: usize = 5;

/// Returns the most important problem, and updates since when each path is `missing`.
pub(super) fn first(
    draft: &Draft<'_>,
    addresses: &Addresses,
    missing: &mut BTreeMap<NodeId, Instant>,
) -> Option<String> {
    (lenient_nodes(draft).or_else(|| missing_paths(draft, missing)))
        .or_else(|| split_segment(draft))
        .or_else(|| ambiguous_address(draft, addresses))
}

fn lenient_nodes(draft: &Draft<'_>) -> Option<String> {
    let is_in_use = draft.has_alias() || draft.peers().any(|peer| is_alias(peer.underlay));
    let members = draft.map.members.values().filter(|member| is_in_use && member.state.is_active());
    let lenient = members.filter(|member| !PeerCapabilities::of(member).requires_encryption);
    let names = list(lenient.map(|member| member.name.clone()))?;
    Some(format!(
        "{names} cannot reach the nodes behind NAT: each needs Weft with `mode = \"require\"` under [encryption]"
    ))
}

fn missing_paths(draft: &Draft<'_>, since: &mut BTreeMap<NodeId, Instant>) -> Option<String> {
    let report = &draft.probes.sites;
    // Without a relay, a node may be dead only as seen from here.
    let may_be_cut_off = draft.has_alias() && !report.is_relay && report.relays.is_empty();
    let others = draft.map.members.values().filter(|member| member.id != draft.id());
    let missing = Vec::from_iter(others.filter(|member| match member.state.is_active() {
        true => matches!(report.paths.get(&member.underlay), Some(PeerPath::Missing(_))),
        false => may_be_cut_off && !PeerCapabilities::of(member).is_removed,
    }));

    let first_missed = |member: &&Member| (member.id, *since.get(&member.id).unwrap_or(&draft.now));
    *since = missing.iter().map(first_missed).collect();

    let lasting = missing.into_iter().filter(|member| since[&member.id] + PATIENCE <= draft.now);
    let names = list(lasting.map(|member| match report.paths.get(&member.underlay) {
        Some(PeerPath::Missing(tried)) if !tried.is_empty() => {
            let tried = list(tried.iter().map(ToString::to_string)).unwrap_or_default();
            format!("{} (no answer from {tried})", member.name)
        }
        Some(_) | None => member.name.clone(),
    }))?;

    let port = draft.config.overlay.vxlan_port;
    let name_of = |relay: &IpAddr| {
        let member = draft.peers().find(|member| member.underlay == *relay);
        member.map_or_else(|| relay.to_string(), |member| member.name.clone())
    };
    Some(match list(report.relays.iter().map(name_of)) {
        Some(relays) => format!(
            "there is no path to {names}, neither directly nor through {relays}. Check that those nodes can reach a relay on UDP port {port}"
        ),
        None => format!(
            "there is no direct path to {names}, and this node reaches no relay. A relay is a node whose UDP port {port} \
             is open to all sites, and whose `relay_mbit_max` under [sites] is not 0"
        ),
    })
}

fn split_segment(draft: &Draft<'_>) -> Option<String> {
    draft.advertising_peers().find_map(|(peer, attributes)| {
        let segment = attributes.segments.intersection(&draft.own.segments).next()?;
        (draft.has_alias() || is_alias(peer.underlay)).then(|| {
            format!("the L2 segment {segment} does not reach {}, because segments cannot include a node behind NAT", peer.name)
        })
    })
}

fn ambiguous_address(draft: &Draft<'_>, addresses: &Addresses) -> Option<String> {
    let (address, kubelets) =
        addresses.kubelets(draft).into_iter().find(|(_, kubelets)| kubelets.is_ambiguous)?;
    Some(format!(
        "the private address {address} of {} is also in use at another site, so an API server on this host cannot reach \
         its kubelet, as for `kubectl logs`. Give the sites different private ranges",
        list(kubelets.names.into_iter().map(str::to_owned))?
    ))
}

/// Lists the first few items, or returns `None` if there are none.
fn list(mut items: impl Iterator<Item = String>) -> Option<String> {
    let first = Vec::from_iter(items.by_ref().take(NODES_NAMED)).join(", ");
    match items.count() {
        0 => Some(first).filter(|first| !first.is_empty()),
        more => Some(format!("{first} and {more} more")),
    }
}
