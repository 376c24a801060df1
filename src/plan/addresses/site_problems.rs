//! What `weft status` reports about the nodes behind NAT.

use std::time::{Duration, Instant};

use conf::ObjectSource;
use overlay::alias::is_alias;
use overlay::sites::PeerPath;
use overlay::subnet::Member;

use super::Sites;
use plan::inputs::peer_capabilities::PeerCapabilities;

/// How long a path may be missing before that is a problem. Changing the relay takes less.
const PATIENCE: Duration = Duration::from_secs(5);

/// Maximum number of nodes that a problem names.
const NODES_NAMED: usize = 5;

impl Sites<'_> {
    /// Returns the most important problem.
    pub(super) fn problem(&mut self, now: Instant) -> Option<String> {
        (self.old_nodes().or_else(|| self.missing_paths(now)))
            .or_else(|| self.split_segment())
            .or_else(|| self.ambiguous_address())
    }

    fn old_nodes(&self) -> Option<String> {
        let is_in_use = self.alias().is_some() || self.peers().any(|peer| is_alias(peer.underlay));
        let members =
            self.node.map().members.values().filter(|member| is_in_use && member.state.is_active());
        let old = members.filter(|member| !PeerCapabilities::of(member).crosses_nat);
        let names = list(old.map(|member| member.name.clone()))?;
        Some(format!(
            "{names} cannot reach the nodes behind NAT: each needs Weft 0.1.2 or later, and `mode = \"require\"` under [encryption]"
        ))
    }

    fn missing_paths(&mut self, now: Instant) -> Option<String> {
        let report = &self.state.report;
        let has_relay = !report.relays.is_empty();
        // Without a relay, a node may be dead only as seen from here.
        let may_be_cut_off = self.alias().is_some() && !report.is_relay && !has_relay;
        let others =
            self.node.map().members.values().filter(|member| member.id != self.cx.identity.id);
        let missing = Vec::from_iter(others.filter(|member| match member.state.is_active() {
            true => matches!(report.paths.get(&member.underlay), Some(PeerPath::Missing(_))),
            false => may_be_cut_off && !PeerCapabilities::of(member).is_removed,
        }));
        let since = |member: &&Member| {
            (member.id, self.state.missing.get(&member.id).copied().unwrap_or(now))
        };
        self.state.missing = missing.iter().map(since).collect();
        let lasting =
            missing.into_iter().filter(|member| self.state.missing[&member.id] + PATIENCE <= now);
        let names = list(lasting.map(|member| match report.paths.get(&member.underlay) {
            Some(PeerPath::Missing(tried)) if !tried.is_empty() => {
                format!(
                    "{} (no answer from {})",
                    member.name,
                    list(tried.iter().map(ToString::to_string)).unwrap_or_default()
                )
            }
            Some(_) | None => member.name.clone(),
        }))?;
        let port = self.cx.config.overlay.vxlan_port;
        Some(match list(report.relays.iter().map(|relay| self.name_of(*relay))) {
            Some(relays) => format!(
                "there is no path to {names}, neither directly nor through {relays}. Check that those nodes can reach a relay on UDP port {port}"
            ),
            None => format!(
                "there is no direct path to {names}, and this node reaches no relay. A relay is a node whose UDP port {port} \
                 is open to all sites, and whose `relay_mbit_max` under [sites] is not 0"
            ),
        })
    }

    fn split_segment(&self) -> Option<String> {
        let mut peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        peers.find_map(|(peer, attributes)| {
            let segment = attributes.segments.intersection(&self.cx.attributes.own.segments).next()?;
            (self.alias().is_some() || is_alias(peer.underlay)).then(|| {
                format!("the L2 segment {segment} does not reach {}, because segments cannot include a node behind NAT", peer.name)
            })
        })
    }

    fn ambiguous_address(&self) -> Option<String> {
        let is_kubernetes = self.cx.config.objects.source == ObjectSource::Kubernetes;
        let mut private = is_kubernetes.then(|| self.by_private_address()).into_iter().flatten();
        let (address, nodes) =
            private.find(|(address, nodes)| self.is_ambiguous(*address, nodes))?;
        Some(format!(
            "the private address {address} of {} is also in use at another site, so an API server on this host cannot reach \
             its kubelet, as for `kubectl logs`. Give the sites different private ranges",
            list(nodes.iter().map(|member| member.name.clone()))?
        ))
    }
}

/// Lists the first few items, or returns `None` if there are none.
fn list(mut items: impl Iterator<Item = String>) -> Option<String> {
    let first = Vec::from_iter(items.by_ref().take(NODES_NAMED)).join(", ");
    match items.count() {
        0 => Some(first).filter(|first| !first.is_empty()),
        more => Some(format!("{first} and {more} more")),
    }
}
