//! The rules of Gateway API routes, and their lookup within a host.

use std::cmp::Reverse;
use std::hash::BuildHasher as _;
use std::net::SocketAddr;
use std::sync::Arc;

use foldhash::fast::FixedState;

use super::class::Forwarding;
use super::conditions::Conditions;
use super::filters::{Filters, Step};
use super::reply::Reply;
use super::request::Request;
use super::route::{Matcher, Route};

/// One match of a rule.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) selector: Arc<Selector>,
    pub(crate) rule: Arc<Rule>,
}

#[derive(Debug)]
pub(crate) struct Selector {
    pub(crate) path: Matcher,
    pub(crate) conditions: Conditions,
    pub(crate) rank: Rank,
}

/// The precedence of a match within a host. The lowest wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) kind: MatchKind,
    /// The lengths of the path or gRPC service and of the method, then the numbers of header and
    /// query conditions.
    pub(crate) sizes: Reverse<[usize; 4]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MatchKind {
    Exact,
    Regex,
    Prefix,
}

#[derive(Debug)]
pub(crate) struct Rule {
    /// Its name, or else its index.
    pub(crate) name: Arc<str>,
    /// A route for each backend, with its weight. There is at least one, and no weight is zero.
    pub(crate) shares: Box<[(u32, Route)]>,
}

impl Rule {
    pub(crate) fn total_weight(&self) -> u32 {
        self.shares.iter().map(|(weight, _)| weight).sum()
    }

    pub(crate) fn has_endpoint(&self, address: SocketAddr) -> bool {
        let usable = self.shares.iter().filter(|(_, route)| route.fault.is_none());
        usable
            .flat_map(|(_, route)| route.backend.endpoints())
            .any(|endpoint| endpoint.address == address)
    }

    /// Returns those of the ALPN protocols that a client has `offered` which all backends declare, or `None`
    /// for the versions of HTTP. Clients of gRPC and PostgreSQL insist on ALPN, even if they are only relayed.
    pub(crate) fn relayed_protocols<'o>(
        &self,
        offered: impl Iterator<Item = &'o [u8]>,
    ) -> Option<Vec<Vec<u8>>> {
        let backends = || self.shares.iter().map(|(_, route)| &route.backend);
        if backends().all(|backend| backend.protocol.is_http2) {
            return None;
        }

        let is_declared = |name: &&[u8]| {
            backends()
                .all(|backend| backend.app_protocol.as_deref().map(str::as_bytes) == Some(name))
        };
        Some(offered.filter(is_declared).map(Vec::from).collect())
    }

    /// Whether it authenticates or rejects any of its requests.
    pub(super) fn is_protected(&self) -> bool {
        let has_auth =
            |filters: &Filters| filters.steps.iter().any(|step| matches!(step, Step::Auth(..)));
        self.shares
            .iter()
            .any(|(_, route)| route.fault.is_some() || route.filters().is_some_and(has_auth))
    }

    /// Chooses a backend by weight. `roll` returns a random number.
    pub(crate) fn pick(&self, roll: impl FnOnce() -> u64) -> &Route {
        if let [(_, only)] = &*self.shares {
            return only;
        }
        let (point, mut end) = (roll() % u64::from(self.total_weight()), 0);
        let found = self.shares.iter().find(|(weight, _)| {
            end += u64::from(*weight);
            point < end
        });
        &found.expect("the point is below the total weight").1
    }
}

/// The matches of one host.
#[derive(Debug)]
pub(crate) struct HostRules {
    /// In order of precedence.
    pub(crate) entries: Box<[Entry]>,
    /// The hash of each entry's [`stem`] with the entry's index, sorted.
    by_stem: Box<[(u64, usize)]>,
    stem_len_max: usize,
}

impl HostRules {
    pub(crate) fn new(entries: Box<[Entry]>) -> Self {
        let mut stem_len_max = 0;
        let stems = entries
            .iter()
            .map(|entry| stem(&entry.selector.path))
            .inspect(|stem| stem_len_max = stem_len_max.max(stem.len()));
        let mut by_stem: Box<[_]> = stems.map(hash).zip(0..).collect();
        by_stem.sort_unstable();
        Self { entries, by_stem, stem_len_max }
    }

    /// Finds the first match for a request, given the match key of its path.
    pub(super) fn find(
        &self,
        request: &Request<'_>,
        forwarding: &Forwarding,
        key: &str,
    ) -> Result<Option<&Entry>, Reply> {
        let mut first = self.entries.len();
        let ends = (0..=key.len().min(self.stem_len_max)).rev();
        for end in ends.filter(|end| key.as_bytes().get(*end).is_none_or(|byte| *byte == b'/')) {
            let stem = hash(&key[..end]);
            let [start, stop] =
                [0, first].map(|ix| self.by_stem.partition_point(|found| *found < (stem, ix)));
            for &(_, ix) in &self.by_stem[start..stop] {
                let Selector { path, conditions, .. } = &*self.entries[ix].selector;
                if path.matches(key)? && conditions.hold(request, forwarding)? {
                    first = ix;
                    break;
                }
            }
        }
        Ok(self.entries.get(first))
    }
}

/// Returns the whole path elements that all matching paths start with.
fn stem(matcher: &Matcher) -> &str {
    if let Matcher::Exact(path) | Matcher::Elements(path) = matcher {
        path.trim_end_matches('/')
    } else {
        ""
    }
}

fn hash(stem: &str) -> u64 {
    FixedState::default().hash_one(stem)
}
