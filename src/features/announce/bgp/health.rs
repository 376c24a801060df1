//! The history of a session, and the problems that follow from it. Performs no I/O.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::bgp::BgpSession;
use conf::BgpRouter;
use ipnetwork::IpNetwork;

use super::session::Progress;

/// How long a session may be down before that is a problem.
const DOWN_MAX: Duration = Duration::from_secs(5);

/// A session that is lost this often within the window is flapping.
const FLAPS_MIN: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(super) struct Health {
    router: BgpRouter,
    /// What the router has, or why the session is down.
    state: Result<Progress, String>,
    /// When it went up or down.
    since: Instant,
    /// The times and causes of the most recent losses, oldest first.
    losses: Vec<(Instant, String)>,
}

impl Health {
    pub(super) fn new(router: &BgpRouter, now: Instant) -> Self {
        Self {
            router: *router,
            state: Err("connecting".to_owned()),
            since: now,
            losses: Vec::new(),
        }
    }

    /// Records the current state. Returns whether the session went up or down.
    pub(super) fn update(&mut self, state: Result<Progress, String>, now: Instant) -> bool {
        let has_changed = state.is_ok() != self.state.is_ok();
        if let (Err(why), true) = (&state, has_changed) {
            self.losses.push((now, why.clone()));
            self.losses.drain(..self.losses.len().saturating_sub(FLAPS_MIN));
        }
        (self.state, self.since) = (state, if has_changed { now } else { self.since });
        has_changed
    }

    /// Records that this node has ended the session on purpose, which is no flapping.
    pub(super) fn restart(&mut self, why: &str, now: Instant) {
        (self.state, self.since) = (Err(why.to_owned()), now);
    }

    pub(super) fn status(&self, now: Instant) -> BgpSession {
        let progress = self.state.clone().unwrap_or_default();
        BgpSession {
            router: self.router.address,
            asn: self.router.asn,
            established: self.state.is_ok(),
            since_s: now.saturating_duration_since(self.since).as_secs(),
            announced: progress.announced,
            graceful_restart: progress.has_graceful_restart,
            error: self.state.clone().err(),
        }
    }

    fn problem(&self, now: Instant) -> Option<String> {
        let router = self.router.address;
        match (&self.state, &self.losses[..]) {
            (_, [(first, _), .., (_, why)])
                if self.losses.len() == FLAPS_MIN && now < *first + FLAP_WINDOW =>
            {
                Some(format!("the BGP session with {router} keeps ending: {why}"))
            }
            (Err(why), _) if now >= self.since + DOWN_MAX => {
                Some(format!("the BGP session with {router} is down: {why}"))
            }
            (Ok(progress), _) => progress.interface_problem.clone(),
            (Err(_), _) => None,
        }
    }
}

/// Describes the sessions that do not work, and the families of `prefixes` that none carries.
pub(super) fn problems(
    all: &[&Health],
    prefixes: &BTreeSet<IpNetwork>,
    now: Instant,
) -> Vec<String> {
    let mut problems = Vec::from_iter(all.iter().filter_map(|health| health.problem(now)));
    // A session that is down may be the one for that family.
    let Ok(established) =
        Result::<Vec<_>, _>::from_iter(all.iter().map(|progress| progress.state.as_ref()))
    else {
        return problems;
    };
    for (is_ipv4, family) in [(true, "IPv4"), (false, "IPv6")] {
        let carries =
            |progress: &&Progress| if is_ipv4 { progress.has_ipv4 } else { progress.has_ipv6 };
        if prefixes.iter().any(|prefix| prefix.is_ipv4() == is_ipv4)
            && !established.is_empty()
            && !established.iter().any(carries)
        {
            problems.push(format!(
                "no BGP session announces the {family} prefixes: enable {family} on the router, and \
                 give this node an {family} address on the session's interface"
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flapping_is_reported_although_each_outage_is_short() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut health = Health::new(&"10.0.0.1 as 1".parse().unwrap(), start);
        let up = Ok(Progress { has_ipv4: true, ..Progress::default() });
        for second in [2, 4, 6] {
            assert_eq!(health.problem(at(second)), None);
            health.update(up.clone(), at(second));
            health.update(Err("too many prefixes".to_owned()), at(second));
        }
        health.update(up, at(7));
        assert!(health.problem(at(7)).unwrap().ends_with("keeps ending: too many prefixes"));
        assert_eq!(health.problem(at(62)), None);

        let of = |prefix: &str| problems(&[&health], &[prefix.parse().unwrap()].into(), at(62));
        assert_eq!(of("10.244.1.0/24"), [""; 0]);
        assert!(of("fd00::/64")[0].contains("IPv6 prefixes"));
    }
}
