//! Detection of host firewalls that drop Weft's traffic, from the counters of the [`PATHS`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use plan::outputs::ruleset::counted_paths::PATHS;
use serde::Deserialize;

use super::nft;

/// Number of packets in a row that must be dropped before a path counts as blocked.
const DROPS_MIN: u64 = 3;

/// How long after the last drop a change of the ruleset counts as the fix.
const QUIET: Duration = Duration::from_secs(5);

/// How long after the last drop a report expires. The drops may have been intentional.
const EXPIRY: Duration = Duration::from_secs(60);

/// Maximum number of chains that a report names.
const CHAINS_NAMED: usize = 4;

/// The state of all paths, in the order of [`PATHS`].
#[derive(Debug, Default)]
pub(super) struct FirewallDrops([PathState; PATHS.len()]);

#[derive(Debug, Default)]
struct PathState {
    seen: u64,
    passed: u64,
    /// Packets dropped since the last one that passed.
    dropped: u64,
    last_drop: Option<Instant>,
    ruleset_changed: bool,
}

impl FirewallDrops {
    /// Applies new counter readings. Returns whether the set of blocked paths changed.
    pub(super) fn update(
        &mut self,
        counters: &BTreeMap<String, u64>,
        ruleset_changed: bool,
        now: Instant,
    ) -> bool {
        let mut changed = false;
        for (path, state) in PATHS.iter().zip(&mut self.0) {
            let read =
                |stage| counters.get(&format!("{}_{stage}", path.name)).copied().unwrap_or(0);
            let was_blocked = state.is_blocked();
            let seen = read("seen").saturating_sub(read("rejected"));
            state.update(seen, read("passed"), ruleset_changed, now);
            changed |= was_blocked != state.is_blocked();
        }
        changed
    }

    /// Records that the table was replaced, which resets its counters.
    pub(super) fn reset_counters(&mut self) {
        self.0.iter_mut().for_each(|state| (state.seen, state.passed) = (0, 0));
    }

    /// Describes the blocked traffic and the chains that may cause it. Runs `nft`.
    pub(super) fn describe(&self, interface: &str) -> Option<String> {
        let blocked = PATHS.iter().zip(&self.0).filter(|(_, state)| state.is_blocked());
        let (hooks, traffic): (Vec<_>, Vec<_>) =
            blocked.map(|(path, _)| (path.hook.to_string(), path.description)).unzip();
        if hooks.is_empty() {
            return None;
        }

        let listed = nft::list_chains().map_err(|error| error.to_string());
        let chains = match listed
            .and_then(|json| suspects(&json, &hooks).map_err(|error| error.to_string()))
        {
            Ok(chains) if chains.is_empty() => "see `iptables-legacy -S`".to_owned(),
            Ok(chains) => format!("see chain {}", chains.join(", ")),
            Err(error) => format!("cannot list its chains: {error}"),
        };
        Some(format!(
            "a host firewall drops {} ({chains}). Unless that is intended, accept traffic from and to {interface}; with firewalld, give \
             {interface} a zone of its own, add policies that accept from that zone to ANY and from ANY to it, open the host's ports for pods \
             in that zone, and set IPv6_rpfilter=no",
            traffic.join(" and ")
        ))
    }
}

impl PathState {
    fn update(&mut self, seen: u64, passed: u64, ruleset_changed: bool, now: Instant) {
        self.ruleset_changed |= ruleset_changed;
        if passed > self.passed {
            self.dropped = 0;
        } else if seen > self.seen {
            self.dropped += seen - self.seen;
            self.last_drop = Some(now);
            self.ruleset_changed = ruleset_changed;
        } else {
            let quiet = if self.ruleset_changed { QUIET } else { EXPIRY };
            if self.last_drop.is_none_or(|at| now >= at + quiet) {
                self.dropped = 0;
            }
        }
        (self.seen, self.passed) = (seen, passed);
    }

    fn is_blocked(&self) -> bool {
        self.dropped >= DROPS_MIN
    }
}

/// Returns the other tables' filter chains on `hooks`: those with a drop policy, or else all.
fn suspects(json: &[u8], hooks: &[String]) -> serde_json::Result<Vec<String>> {
    #[derive(Deserialize)]
    struct Listing {
        nftables: Vec<Entry>,
    }
    #[derive(Deserialize)]
    struct Entry {
        chain: Option<Chain>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Chain {
        family: String,
        table: String,
        name: String,
        r#type: String,
        hook: String,
        policy: String,
    }
    let listing: Listing = serde_json::from_slice(json)?;
    let mut chains: Vec<Chain> =
        listing.nftables.into_iter().filter_map(|entry| entry.chain).collect();
    chains.retain(|chain| {
        chain.r#type == "filter"
            && hooks.contains(&chain.hook)
            && chain.table.split('.').next() != Some(nft::TABLE)
    });
    if chains.iter().any(|chain| chain.policy == "drop") {
        chains.retain(|chain| chain.policy == "drop");
    }
    let name = |chain: &Chain| format!("`{} {} {}`", chain.family, chain.table, chain.name);
    Ok(chains.iter().take(CHAINS_NAMED).map(name).collect())
}

#[cfg(test)]
mod tests {
    use plan::outputs::ruleset::counted_paths::LOCAL_REJECTED;

    use super::*;

    #[test]
    fn path_is_blocked_while_no_packet_passes() {
        let (mut state, now) = (PathState::default(), Instant::now());
        state.update(10, 1, false, now);
        assert!(!state.is_blocked(), "a firewall may filter some of the traffic");
        state.update(13, 1, false, now);
        state.update(13, 1, false, now + 2 * QUIET);
        assert!(state.is_blocked(), "a short silence does not clear it");
        state.update(14, 2, false, now);
        assert!(!state.is_blocked());
    }

    #[test]
    fn what_weft_rejects_is_not_blamed_on_a_firewall() {
        let is_blamed = |rejected| {
            let counters = [("local_seen".to_owned(), 5), (LOCAL_REJECTED.to_owned(), rejected)];
            FirewallDrops::default().update(&counters.into(), false, Instant::now())
        };
        assert!(is_blamed(0));
        assert!(!is_blamed(5));
    }

    #[test]
    fn report_expires_when_the_drops_stop() {
        let (mut state, now) = (PathState::default(), Instant::now());
        state.update(5, 0, false, now);
        state.update(5, 0, false, now + EXPIRY);
        assert!(!state.is_blocked());
    }

    #[test]
    fn ruleset_change_clears_a_path_once_the_drops_stop() {
        let (mut state, now) = (PathState::default(), Instant::now());
        state.update(5, 0, false, now);
        state.update(5, 0, true, now + QUIET / 2);
        assert!(state.is_blocked());
        state.update(5, 0, false, now + QUIET);
        assert!(!state.is_blocked());
    }
}
