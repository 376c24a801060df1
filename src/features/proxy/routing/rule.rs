//! The rules of Gateway API routes, and their lookup within a host.

use std::cmp::Reverse;
use std::hash::{BuildHasher as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;

use foldhash::fast::FixedState;
use objects::cluster::ObjectName;
use objects::cluster::gateway::ExternalAuth;

use super::class::Forwarding;
use super::conditions::Conditions;
use super::filters::Step;
use super::reply::Reply;
use super::request::Request;
use super::route::{Matcher, Route};
use super::spellings::{Guarded, IsLoose};

/// One match of a rule.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) selector: Arc<Selector>,
    pub(crate) rule: Arc<Rule>,
}

impl Guarded for Entry {
    fn path(&self) -> &str {
        self.selector.path.text()
    }

    fn is_protected(&self) -> bool {
        self.rule.routes().any(|route| route.fault.is_some() || logins(route).next().is_some())
    }

    fn covers(&self, other: &Self) -> bool {
        let has_login = |login: &ExternalAuth| {
            self.rule.routes().all(|route| logins(route).any(|own| own == login))
        };
        let is_covered = |route: &Route| route.fault.is_none() && logins(route).all(has_login);
        Arc::ptr_eq(&self.rule, &other.rule) || other.rule.routes().all(is_covered)
    }
}

fn logins(route: &Route) -> impl Iterator<Item = &ExternalAuth> {
    let steps = route.filters().into_iter().flat_map(|filters| &filters.steps);
    steps.filter_map(|step| if let Step::Auth(auth, _) = step { Some(&**auth) } else { None })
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
    /// The stand-in for an invalid match, whose own rank is unknown.
    Invalid,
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

    fn routes(&self) -> impl Iterator<Item = &Route> {
        self.shares.iter().map(|(_, route)| route)
    }

    fn services(&self) -> impl Iterator<Item = &ObjectName> {
        self.routes().filter_map(|route| route.resources.target.as_ref())
    }

    pub(super) fn shares_service(&self, other: &Self) -> bool {
        self.services().any(|own| other.services().any(|service| service == own))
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
    /// Whether any entry is protected.
    pub(super) is_protected: bool,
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
        let is_protected = entries.iter().any(Entry::is_protected);
        Self { entries, by_stem, stem_len_max, is_protected }
    }

    /// Finds the first match for a request, given the match key of its path.
    pub(super) fn find(
        &self,
        request: &Request<'_>,
        forwarding: &Forwarding,
        key: &str,
        is_loose: IsLoose<'_, Entry>,
    ) -> Result<Option<&Entry>, Reply> {
        let mut first = self.entries.len();
        let ends = (0..=key.len().min(self.stem_len_max)).rev();
        for end in ends.filter(|end| key.as_bytes().get(*end).is_none_or(|byte| *byte == b'/')) {
            let stem = hash(&key[..end]);
            let [start, stop] =
                [0, first].map(|ix| self.by_stem.partition_point(|found| *found < (stem, ix)));
            for &(_, ix) in &self.by_stem[start..stop] {
                let entry = &self.entries[ix];
                let Selector { path, conditions, .. } = &*entry.selector;
                let has_path =
                    path.matches(key)? || (is_loose(entry) && path.matches_loosely(key)?);
                if has_path && conditions.hold(request, forwarding)? {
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

/// It ignores letter case, so that the index serves loose comparisons too.
fn hash(stem: &str) -> u64 {
    let state = FixedState::default();
    let mut hasher = state.build_hasher();
    stem.bytes().for_each(|byte| hasher.write_u8(byte.to_ascii_lowercase()));
    hasher.finish()
}
