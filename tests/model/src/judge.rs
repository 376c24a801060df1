//! The comparison of each probe with the model.
//!
//! While operations run, a probe may have any fate that some belief of the [`Round`] allows. Anything else
//! is a violation at once. At the end of the round, each route must also confirm the new state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::{mem, slice};

use crate::affinity::{has_affinity, stays_eligible};
use crate::arrival::Arrival;
use crate::cluster::{Cluster, TargetKind};
use crate::operation::{Operation, Outage};
use crate::round::{Round, beliefs};
use crate::route::{Host, Route, Transport};
use crate::survival::Connection;
use crate::unannounced::{may_be_unannounced, may_get_snat, may_lack_rules};
use crate::violation::{Source, Symptom, Violation};
use crate::world::World;

/// The number in a probe's payload.
pub type ProbeId = usize;

/// How a probe ended for its client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Answered,
    /// There is no answer yet.
    Silent,
    /// The socket has reported this error.
    Failed(String),
}

#[derive(Debug)]
struct Probe {
    route: Route,
    /// The index of the round in which it was sent.
    round: usize,
    /// The server of its TCP connection, if that is older than the round.
    established: Option<Host>,
    /// The server that its client had by session affinity when the round began.
    pinned: Option<Host>,
    /// Where it has arrived.
    server: Option<Host>,
    /// What about it contradicts the latest state.
    contradiction: Option<Violation>,
}

#[derive(Debug)]
struct Broken {
    connection: Connection,
    error: String,
}

/// A pass in which every route has to confirm the latest state.
#[derive(Debug)]
struct Check {
    first_probe: ProbeId,
    /// The result of each route's latest probe: its server, if any, or what was wrong.
    results: BTreeMap<Route, Result<Option<Host>, Violation>>,
}

#[derive(Debug)]
pub struct Judge {
    world: World,
    /// The same state as a round without doubt, and its routes. Every probe needs them.
    latest: Round,
    routes: BTreeSet<Route>,
    operations: usize,
    /// Empty during the set-up, which has no earlier state to compare with.
    rounds: Vec<Round>,
    probes: Vec<Probe>,
    /// The TCP connections that were open when the round began, and their servers.
    open: BTreeMap<Route, Host>,
    /// Those that have failed since. A failover that excuses them may be noticed a moment later.
    broken: Vec<Broken>,
    has_failed_over: bool,
    /// The servers of the routes with session affinity when the round began.
    pinned: BTreeMap<Route, Host>,
    check: Option<Check>,
    violations: Vec<Violation>,
}

/// Operations.
impl Judge {
    pub fn new(cluster: Cluster) -> Self {
        let world = World::new(cluster);
        Self {
            latest: Round::new(world.clone()),
            routes: world.routes(),
            world,
            operations: 0,
            rounds: Vec::new(),
            probes: Vec::new(),
            open: BTreeMap::new(),
            broken: Vec::new(),
            has_failed_over: false,
            pinned: BTreeMap::new(),
            check: None,
            violations: Vec::new(),
        }
    }

    /// Leaves out the routes on which the last release differs on purpose, if any node runs it.
    #[must_use]
    pub fn with_release(mut self, has_release: bool) -> Self {
        self.world.has_release = has_release;
        self
    }

    pub fn world(&self) -> &World {
        &self.world
    }

    pub fn routes(&self) -> &BTreeSet<Route> {
        &self.routes
    }

    /// Call this before the operation can have any effect.
    pub fn begin(&mut self, operation: Operation) {
        self.operations += 1;
        self.check = None;
        self.world.apply(operation, self.operations);
        self.latest = Round::new(self.world.clone());
        self.routes = self.world.routes();

        if let Some(round) = self.rounds.last_mut() {
            round.apply(operation, self.operations);
        }
    }

    /// Requires every route to confirm the latest state with a probe that is sent from now on.
    pub fn start_check(&mut self) {
        self.check = Some(Check { first_probe: self.probes.len(), results: BTreeMap::new() });
    }

    /// Returns what keeps the check from passing.
    pub fn unconfirmed(&self) -> Vec<Violation> {
        let routes = self.routes.iter().copied();
        let pending = routes.filter_map(|route| match self.result(route) {
            Some(result) => result.clone().err(),
            None => Some(Violation::on(route, Symptom::Unreachable, "no probe has ended")),
        });
        pending.collect()
    }

    /// Returns the allowed routes that do not work, for which some node has to report a problem.
    pub fn outages(&self) -> Vec<Violation> {
        // Weft does not watch a network that it does not use.
        let is_second_down = self.world.outages.contains(&Outage::SecondNetwork);
        let is_foreign =
            |route: Route| is_second_down && route.target.kind() == TargetKind::SecondAddress;

        let mut broken = self.unconfirmed();
        broken.retain(|violation| violation.symptom == Symptom::Unreachable);
        broken.retain(|violation| !violation.route.is_some_and(is_foreign));
        broken.iter_mut().for_each(|violation| violation.symptom = Symptom::SilentFault);
        broken
    }

    /// Begins the next round, after a check has passed.
    pub fn settle(&mut self) {
        for Broken { connection, error } in mem::take(&mut self.broken) {
            let violation = Violation::on(connection.route, Symptom::BrokenConnection, error);
            self.report(self.must_survive(connection).then_some(violation));
        }

        let results = self.check.take().into_iter().flat_map(|check| check.results);
        let served = results.filter_map(|(route, result)| Some((route, result.ok()??)));
        self.open.clear();
        self.pinned.clear();
        for (route, server) in served {
            if route.transport == Transport::OpenTcp {
                self.open.insert(route, server);
            }
            if route.transport == Transport::Udp && has_affinity(route) {
                self.pinned.insert(route, server);
            }
        }

        self.has_failed_over = false;
        self.rounds.push(Round::new(self.world.clone()));
    }

    /// Returns the violations since the last call that no later convergence can make good.
    pub fn take_violations(&mut self) -> Vec<Violation> {
        mem::take(&mut self.violations)
    }

    fn result(&self, route: Route) -> Option<&Result<Option<Host>, Violation>> {
        self.check.as_ref()?.results.get(&route)
    }
}

/// Observations.
impl Judge {
    /// Registers a probe, unless the route needs none now.
    pub fn send(&mut self, route: Route) -> Option<ProbeId> {
        let is_setting_up = self.rounds.is_empty() && self.check.is_none();
        if is_setting_up || matches!(self.result(route), Some(Ok(_))) {
            return None;
        }

        self.probes.push(Probe {
            route,
            round: self.rounds.len().saturating_sub(1),
            established: self.open.get(&route).copied(),
            pinned: self.pinned.get(&route).copied(),
            server: None,
            contradiction: None,
        });
        Some(self.probes.len() - 1)
    }

    /// Whether an answer is worth waiting for.
    pub fn expects_answer(&self, route: Route) -> bool {
        !self.world.allowed_endpoints(route).is_empty()
    }

    /// Whether the routes have to confirm the latest state now.
    pub fn is_checking(&self) -> bool {
        self.check.is_some()
    }

    /// Notes that `server` has received a probe from `address`, which belongs to `owners`.
    pub fn arrived(&mut self, id: ProbeId, server: Host, address: impl Display, owners: &[Source]) {
        self.probes[id].server = Some(server);

        let probe = &self.probes[id];
        let is_established = probe.established == Some(server);
        let arrival = Arrival { route: probe.route, server, owners, is_established };
        let detail = || format!("it arrived at {server} from {address}");
        let fault_in = |rounds: &[Round]| {
            let symptom = arrival.fault(rounds)?;
            Some(Violation::on(probe.route, symptom, detail()))
        };

        let contradiction = fault_in(slice::from_ref(&self.latest));
        let violation = contradiction.as_ref().and_then(|_| fault_in(self.rounds_since(probe)));
        let violation = violation.filter(|violation| {
            let rounds = self.rounds_since(probe);
            let is_hidden =
                violation.symptom == Symptom::DeniedArrival && may_get_snat(probe.route, rounds);
            !is_hidden && !may_be_unannounced(probe.route, rounds)
        });
        let violation = violation.or_else(|| self.lost_affinity(probe, server));
        self.contradict(id, contradiction);
        self.report(violation);
    }

    /// Notes that a probe's payload was readable on a wire, possibly inside a tunnel packet.
    pub fn readable(&mut self, id: ProbeId, is_in_tunnel: bool, place: impl Display) {
        let probe = &self.probes[id];
        let route = probe.route;
        let is_secret = |world: &World| world.is_secret(route, is_in_tunnel);
        if !is_secret(&self.world) {
            return;
        }

        let violation =
            Violation::on(route, Symptom::Plaintext, format!("it was readable {place}"));
        let rounds = self.rounds_since(probe);
        let was_always_secret = beliefs(rounds).all(is_secret);
        let is_exempt =
            !is_in_tunnel && (may_be_unannounced(route, rounds) || may_lack_rules(route, rounds));
        self.report((was_always_secret && !is_exempt).then(|| violation.clone()));
        self.contradict(id, Some(violation));
    }

    /// Notes that a packet on a wire has a source address from the pod or Service ranges.
    pub fn leaked(&mut self, packet: String) {
        self.report(Some(Violation::new(Symptom::LeakedAddress, packet)));
    }

    /// Notes that another node has begun to announce a LoadBalancer IP or the egress address.
    pub fn failed_over(&mut self) {
        self.has_failed_over = true;

        // A connection that the check has opened may have just ended.
        if self.is_checking() {
            self.start_check();
        }
    }

    /// Notes how a probe ended. Returns whether the client has to keep its TCP connection.
    pub fn finish(&mut self, id: ProbeId, outcome: &Outcome) -> bool {
        let route = self.probes[id].route;
        let open = self.open.get(&route).map(|&server| Connection { route, server });

        if let Outcome::Failed(error) = outcome
            && let Some(connection) = open
        {
            self.broken.push(Broken { connection, error: error.clone() });
        }

        let is_stalled =
            *outcome == Outcome::Silent && open.is_some_and(|it| self.must_survive(it));
        if *outcome != Outcome::Answered && !is_stalled {
            self.open.remove(&route);
        }

        let result = match is_stalled {
            true => Err(Violation::on(route, Symptom::BrokenConnection, "it hangs")),
            false => self.verify(&self.probes[id], outcome),
        };
        let is_usable = result.is_ok() && *outcome == Outcome::Answered;
        let is_counted = self.record(id, result, is_stalled);

        // A connection that opens before the cluster has settled may have taken a temporary path.
        let opens =
            route.transport == Transport::OpenTcp && is_counted && is_usable && self.is_settling();
        opens || self.open.contains_key(&route)
    }

    fn verify(&self, probe: &Probe, outcome: &Outcome) -> Result<Option<Host>, Violation> {
        if let Some(contradiction) = &probe.contradiction {
            return Err(contradiction.clone());
        }
        if *outcome == Outcome::Answered {
            return Ok(probe.server);
        }

        if !self.world.must_connect(probe.route) {
            return Ok(None);
        }

        let detail = match probe.server {
            Some(server) => format!("{outcome:?}, although it arrived at {server}"),
            None => format!("{outcome:?}"),
        };
        Err(Violation::on(probe.route, Symptom::Unreachable, detail))
    }

    fn lost_affinity(&self, probe: &Probe, server: Host) -> Option<Violation> {
        let pinned = probe.pinned.filter(|pinned| *pinned != server)?;
        let detail = format!("it arrived at {server} instead of {pinned}");
        stays_eligible(probe.route, pinned, self.rounds_since(probe))
            .then(|| Violation::on(probe.route, Symptom::LostAffinity, detail))
    }

    /// Returns whether the result counts for the current check.
    fn record(
        &mut self,
        id: ProbeId,
        result: Result<Option<Host>, Violation>,
        is_lasting: bool,
    ) -> bool {
        let Some(check) = &mut self.check else { return false };
        if id < check.first_probe && !is_lasting {
            return false;
        }

        check.results.insert(self.probes[id].route, result);
        true
    }

    fn contradict(&mut self, id: ProbeId, contradiction: Option<Violation>) {
        if let Some(contradiction) = contradiction {
            self.probes[id].contradiction = Some(contradiction.clone());
            self.record(id, Err(contradiction), false);
        }
    }

    fn report(&mut self, violation: Option<Violation>) {
        let Some(violation) = violation.filter(|_| !self.rounds.is_empty()) else { return };
        let is_repeated = |known: &Violation| {
            known.symptom == violation.symptom && known.route == violation.route
        };
        if !self.violations.iter().any(is_repeated) {
            self.violations.push(violation);
        }
    }

    fn must_survive(&self, connection: Connection) -> bool {
        let round = self.rounds.last();
        round.is_some_and(|round| connection.ending(round, self.has_failed_over).is_none())
    }

    fn is_settling(&self) -> bool {
        self.rounds.last().is_none_or(|round| round.operations.last() == Some(&Operation::Settle))
    }

    fn rounds_since(&self, probe: &Probe) -> &[Round] {
        &self.rounds[probe.round..]
    }
}

#[cfg(test)]
mod tests;
