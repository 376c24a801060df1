//! Comparison of the host with its desired state, and repair of the differences.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use cni::link::{self, HostInterface, LinkError, Netlink, Pair};
use ipnetwork::IpNetwork;
use overlay::config::overlaps;
use plan::outputs::host_guard::HostGuard;
use plan::outputs::ruleset::frontends::Frontends;
use plan::outputs::ruleset::transit::Transit;
use plan::outputs::ruleset::{Contents, Edit, input_gate};
use plan::paths::egress::EgressRules;
use vswitch::counters::Totals;
use vswitch::mac::Mac;

use super::conflicts::{Claim, Conflicts};
use super::desired::{DesiredHost, is_needed};
use super::dns_device::{self, DnsDevice};
use super::firewall_drops::FirewallDrops;
use super::iptables::{self, AcceptRules, UserRules};
use super::netlink::{LinkChange, RouteMonitor};
use super::new_bridges::{self, Bridges};
use super::refused_clients::RefusedClients;
use super::refused_connections::RefusedConnections;
use super::table::TableState;
use super::{Host, HostError, conntrack_usage, forwarding, nft, sysctl};

/// Interval of the comparison of links and routes in the absence of notifications.
const RESYNC: Duration = Duration::from_secs(30);

/// Minimum interval between retries of a failed step, and between runs of `iptables`.
const RETRY: Duration = Duration::from_secs(3);

/// A repeated step waits this many times its own duration, up to `WAIT_MAX`, so that a huge
/// routing table or a hanging program cannot monopolize the control plane.
const IDLE_FACTOR: u32 = 4;
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A part of the host's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The interface's attributes, addresses and range routes.
    Interface,
    /// The device that has the cluster DNS address. Without it, the interface has that.
    DnsDevice,
    /// The routes to LoadBalancer IPs.
    Routes,
    /// Routes and rules of other programs. Reported, never changed.
    Conflicts,
    /// The kernel settings.
    Sysctls,
    /// Weft's nftables table.
    Table,
    /// The rules in other programs' firewalls that accept Weft's traffic.
    AcceptRules,
    /// Rules of other programs that drop Weft's traffic. Reported, never changed.
    Firewall,
    /// The drops of the guard for the new addresses of nodes.
    Neighbors,
    /// The rules that the kernel or `nft` does not accept.
    Support,
    /// Clients that a setting keeps out. Reported, never changed.
    RefusedClients,
    /// The room in the conntrack table. Reported, never changed.
    Conntrack,
}

/// The result of one pass.
#[derive(Debug, Default)]
pub struct Outcome {
    /// For each part that was examined, what is still wrong with it.
    pub problems: BTreeMap<Part, Option<String>>,
    /// The changes by other programs that were reverted.
    pub repairs: Vec<(Part, String)>,
    /// The interface no longer exists under its name and has to be recreated.
    pub interface_lost: bool,
    /// Links and routes were compared, so the pods' host devices should be checked too.
    pub links_checked: bool,
}

impl Outcome {
    /// Records the result of applying a part. `drift` is what another program had changed.
    fn record(&mut self, part: Part, problem: Option<String>, drift: Option<String>) {
        self.repairs.extend(drift.filter(|_| problem.is_none()).map(|text| (part, text)));
        self.problems.insert(part, problem);
    }
}

/// When a step may run again, and whether it has to.
#[derive(Debug)]
struct Pacing {
    not_before: Instant,
    pending: bool,
    failed: bool,
}

impl Pacing {
    fn new(now: Instant) -> Self {
        Self { not_before: now, pending: true, failed: false }
    }

    fn is_due(&self) -> bool {
        (self.pending || self.failed) && Instant::now() >= self.not_before
    }

    fn finish(&mut self, started: Instant, interval: Duration, failed: bool) {
        let wait = (started.elapsed() * IDLE_FACTOR).clamp(interval, WAIT_MAX);
        *self = Self { not_before: Instant::now() + wait, pending: false, failed };
    }
}

/// Keeps the kernel equal to a [`DesiredHost`].
#[derive(Debug)]
pub struct Reconciler {
    route_monitor: Option<RouteMonitor>,
    links: Pacing,
    /// The index of the interface and what it was last configured with.
    configured: Option<(u32, HostInterface)>,
    conflicts: Conflicts,
    dns_device: DnsDevice,
    next_resync: Instant,
    sysctls_failed: bool,
    /// What the host must not route, as last read from the sysctls.
    transit: Transit,
    /// Why the last attempt to read that has failed.
    transit_error: Option<String>,
    /// The value of `transit` for which forwarding may be enabled, because the table drops that.
    guarded_transit: Option<Transit>,
    table: TableState,
    table_pacing: Pacing,
    /// Whether the last attempt to load the table failed.
    table_failed: bool,
    accept_rules: Option<AcceptRules>,
    accept_pacing: Pacing,
    /// Why the last update of the accept rules has failed.
    accept_error: Option<String>,
    /// The `accept_error` that the firewall's problem was last written with.
    reported_accept_error: Option<String>,
    /// What is known about the operator's own firewall rules.
    pub user_rules: UserRules,
    bridges: Bridges,
    firewall: FirewallDrops,
    refused_clients: RefusedClients,
    refused_connections: RefusedConnections,
    /// The subnets in which other CNI plugins may have routes.
    shared_subnets: Vec<IpNetwork>,
}

impl Reconciler {
    /// Subscribes to the kernel's notifications. `table` names the nftables table.
    pub fn new(table: String, now: Instant) -> Self {
        let route_monitor = RouteMonitor::open().inspect_err(|error| {
            tracing::warn!("cannot subscribe to netlink notifications, polling instead: {error}");
        });
        Self {
            route_monitor: route_monitor.ok(),
            links: Pacing::new(now),
            configured: None,
            conflicts: Conflicts::default(),
            dns_device: DnsDevice::default(),
            next_resync: now,
            sysctls_failed: false,
            transit: Transit::default(),
            transit_error: None,
            guarded_transit: None,
            table: TableState::new(table),
            table_pacing: Pacing::new(now),
            table_failed: false,
            accept_rules: None,
            accept_error: None,
            reported_accept_error: None,
            user_rules: UserRules::default(),
            bridges: Bridges::default(),
            accept_pacing: Pacing::new(now),
            firewall: FirewallDrops::default(),
            refused_clients: RefusedClients::default(),
            refused_connections: RefusedConnections::default(),
            shared_subnets: Vec::new(),
        }
    }

    /// Applies a change of `desired.accept_rules`.
    pub fn apply_accept_rules(&mut self, desired: &DesiredHost) -> Outcome {
        let mut outcome = Outcome::default();
        if self.accept_rules != desired.accept_rules {
            self.sync_accept_rules(desired, &mut outcome);
        }
        outcome
    }

    /// Returns the bridges of Docker that those rules take care of.
    pub fn covered_bridges(&self) -> &BTreeSet<String> {
        self.bridges.covered()
    }

    /// Applies a change of the other parts. Differences do not count as drift.
    pub fn apply(&mut self, desired: &DesiredHost, host: Option<&Host>) -> Outcome {
        let mut outcome = Outcome::default();
        self.read_transit(desired);

        // The table precedes the routes, because it checks the packets that they lead to the switch.
        self.sync_table(desired, &mut outcome);
        self.sync_links(desired, host, false, &mut outcome);
        self.sync_sysctls(desired, false, &mut outcome);
        outcome
    }

    /// Applies a change of `desired.frontends`, and of the LoadBalancer IPs that were added and removed.
    pub fn apply_frontends(
        &mut self,
        desired: &DesiredHost,
        host: Option<&Host>,
        before: &Frontends,
        [added, removed]: [&[IpAddr]; 2],
    ) -> Outcome {
        let mut outcome = Outcome::default();
        self.read_transit(desired);
        self.table.update_frontends(desired.table.as_ref(), before, &desired.frontends);
        self.sync_table(desired, &mut outcome);
        if let (Some(host), Some(interface)) = (host, &desired.interface)
            && !(added.is_empty() && removed.is_empty())
            && let Some(problem) =
                unrouted(&host.change_routes(added, removed, &interface.gateways))
        {
            self.links.failed = true;
            outcome.record(Part::Routes, Some(problem), None);
        }
        outcome
    }

    /// Runs `queries` against the table.
    ///
    /// # Errors
    /// Fails if an element is absent, or if `nft` is missing or fails.
    pub fn look(&self, queries: &[Edit]) -> Result<(), nft::Error> {
        nft::change(&self.table.script(queries))
    }

    /// Applies a change of `desired.egress`.
    pub fn apply_egress(&mut self, desired: &DesiredHost, before: &EgressRules) -> Outcome {
        let mut outcome = Outcome::default();
        self.table.update_egress(before, &desired.egress);
        self.sync_table(desired, &mut outcome);
        outcome
    }

    /// Repairs what other programs changed and retries what failed. Call this once a second. Changes of the
    /// routes that overlap the `watched_subnets` count as changes of the links.
    pub fn check(
        &mut self,
        desired: &DesiredHost,
        host: Option<&Host>,
        shared_subnets: Vec<IpNetwork>,
        watched_subnets: &BTreeSet<IpNetwork>,
    ) -> Outcome {
        let mut outcome = Outcome::default();
        let now = Instant::now();
        self.shared_subnets = shared_subnets;
        self.read_transit(desired);

        let changes = self.table.poll();
        if let Some(table) = desired.table.as_ref().filter(|table| self.table.matches(table))
            && let Some(host) = table.host.as_ref().filter(|_| changes.foreign)
        {
            self.table.update(&input_gate::forgetting(&host.gated_ports));
        }
        self.sync_table(desired, &mut outcome);
        if changes.own && !self.table_failed {
            outcome
                .repairs
                .push((Part::Table, "the nftables table was modified or deleted".to_owned()));
        }

        let change = self.poll_links(desired, watched_subnets);
        if change == LinkChange::ForeignRoutes {
            self.conflicts.forget_routes();
        }
        self.links.pending |= change != LinkChange::None || now >= self.next_resync;

        if self.links.is_due() {
            self.next_resync = now + RESYNC;
            self.sync_links(desired, host, !self.links.failed, &mut outcome);
            outcome.links_checked = true;
        }
        self.sync_sysctls(desired, !self.sysctls_failed, &mut outcome);

        self.accept_pacing.pending |=
            changes.foreign || (outcome.links_checked && self.has_new_bridge());
        if now >= self.accept_pacing.not_before
            && (self.accept_pacing.is_due() || iptables::uses_legacy())
        {
            self.sync_accept_rules(desired, &mut outcome);
        }
        if let Some(host) = host {
            self.watch_counters(host, changes.foreign, &mut outcome);
            outcome.record(Part::Conntrack, conntrack_usage::problem(), None);
        }

        let problem = self
            .table
            .guard_problem(now)
            .unwrap_or_else(|error| Some(format!("cannot read the nftables counters: {error}")));
        outcome.record(Part::Neighbors, problem, None);
        outcome
    }

    fn poll_links(&mut self, desired: &DesiredHost, subnets: &BTreeSet<IpNetwork>) -> LinkChange {
        let own = self.configured.as_ref().map(|(index, _)| *index);
        let is_watched = |destination: IpNetwork| {
            let Some((_, interface)) = &self.configured else { return true };
            let mut claimed = interface.ranges.iter().chain(&interface.ways).chain(subnets);

            claimed.any(|range| overlaps(*range, destination))
                || interface.routers.contains(&destination.ip())
                || desired.balancers.as_ref().is_some_and(|all| all.contains(&destination.ip()))
        };

        // A monitor that fails is treated like one that reports a change.
        let polled = self.route_monitor.as_mut().map(|it| it.poll_watched(own, is_watched));
        polled.and_then(Result::ok).unwrap_or(LinkChange::ForeignRoutes)
    }

    /// Returns whether the table exists, possibly from the previous run.
    pub fn has_table(&self) -> bool {
        self.table.existed()
    }

    /// Returns whether the last attempt to load the table failed.
    pub fn table_failed(&self) -> bool {
        self.table_failed
    }

    /// Returns whether the table is loaded without its rules that rewrite headers.
    pub fn lacks_rewrites(&self) -> bool {
        self.table.lacks_rewrites()
    }

    /// Whether the host keeps refusing pods at the public address of its site.
    pub fn refuses_at_site(&self) -> bool {
        self.refused_clients.at_site
    }

    /// Adds the packets that the table has refused for a frontend to `totals`.
    pub fn add_refusals(&self, totals: &mut Totals) {
        self.refused_connections.add_to(totals);
    }

    /// Returns whether the host drops spoofed cluster addresses, as far as is known.
    pub fn validates_sources(&self) -> bool {
        !self.table.lacks_source_validation()
    }

    fn read_transit(&mut self, desired: &DesiredHost) {
        let Some(sysctls) = &desired.sysctls else { return };
        let result = forwarding::transit(sysctls);
        self.transit_error = result.as_ref().err().map(ToString::to_string);

        if let Ok(transit) = result
            && transit != self.transit
        {
            self.transit = transit;

            // Docker sets its DROP policy together with the sysctl. That is no drift, and pods wait for the accept rules.
            self.accept_rules = None;
            self.accept_pacing = Pacing::new(Instant::now());
        }
    }

    fn is_transit_guarded(&self) -> bool {
        self.guarded_transit.as_ref() == Some(&self.transit)
    }

    fn sync_table(&mut self, desired: &DesiredHost, outcome: &mut Outcome) {
        self.sync_main_table(desired, outcome);
        self.apply_guard(desired);
    }

    /// Applies a change of `desired.neighbor_guard`.
    pub fn apply_guard(&mut self, desired: &DesiredHost) {
        if let Some(guard) = &desired.neighbor_guard {
            self.table.set_guard(guard);
        }
    }

    /// Loads the table that covers the host while the main one is missing.
    pub fn apply_host_guard(&mut self, guard: &HostGuard) -> anyhow::Result<()> {
        self.table.set_host_guard(guard)
    }

    fn sync_main_table(&mut self, desired: &DesiredHost, outcome: &mut Outcome) {
        let Some(table) = &desired.table else { return };
        if self.table.matches(table) && self.is_transit_guarded() {
            return;
        }
        if self.table_pacing.failed && !self.table_pacing.is_due() {
            return;
        }
        let started = Instant::now();
        let contents = Contents {
            frontends: &desired.frontends,
            inherits_endpoints: self.table.inherits_endpoints(),
            egress: &desired.egress,
            transit: &self.transit,
            veth_prefix: Pair::VETH_PREFIX,
        };
        let result = self.table.replace(table, desired.neighbor_guard.as_ref(), contents);
        self.table_failed = result.is_err();

        // An operator who runs without `nft` and without masquerading has chosen a router.
        let is_router = matches!(result, Err(nft::Error::Missing))
            && table.host.as_ref().is_some_and(|host| host.masqueraded.is_empty());
        self.guarded_transit = (result.is_ok() || is_router).then(|| self.transit.clone());

        // Probing for a missing program is cheap, and Services may start to need it at any time.
        let backs_off = !matches!(result, Ok(()) | Err(nft::Error::Missing));
        self.table_pacing.finish(started, RETRY, backs_off);
        self.firewall.reset_counters();
        if result.is_ok() {
            self.refused_connections.reset_counters();
        }
        let problem = match result {
            Err(nft::Error::Missing) if !is_needed(table, &desired.frontends) => None,
            result => result.err().map(|error| error.to_string()),
        };
        outcome.record(Part::Table, problem, None);
        outcome.record(Part::Support, self.table.support_problem(), None);
    }

    fn sync_links(
        &mut self,
        desired: &DesiredHost,
        host: Option<&Host>,
        is_drift: bool,
        outcome: &mut Outcome,
    ) {
        let started = Instant::now();
        if let Some(host) = host
            && let Err(error) = self.try_sync_links(desired, host, is_drift, outcome)
        {
            outcome.interface_lost = matches!(error, HostError::Link(LinkError::NoSuchLink { .. }));
            outcome.record(Part::Interface, Some(error.to_string()), None);
        }
        let failed = [Part::Interface, Part::Routes]
            .iter()
            .any(|part| matches!(outcome.problems.get(part), Some(Some(_))));
        self.links.finish(started, Duration::ZERO, failed);
    }

    fn try_sync_links(
        &mut self,
        desired: &DesiredHost,
        host: &Host,
        is_drift: bool,
        outcome: &mut Outcome,
    ) -> Result<(), HostError> {
        let Some(interface) = &desired.interface else { return Ok(()) };
        let name = host.tap().name();
        let mut netlink = Netlink::open()?;

        // An address that moves is on its new device before it leaves the old one.
        let mut addresses = interface.gateways.clone();
        let dns_result =
            interface.has_dns_device.then(|| self.dns_device.set(&mut netlink, &interface.dns));
        let has_dns_device = matches!(dns_result, Some(Ok(_)));
        if !has_dns_device {
            addresses.extend(&interface.dns);
        }

        let wanted = Host::interface(&addresses, interface);
        let index = netlink.link(name)?.index;
        let mut routes = netlink.routes_on(index)?;
        let differences = link::check_host(&mut netlink, name, &wanted, &routes)?;
        if self.configured.as_ref() != Some(&(index, wanted.clone())) || !differences.is_empty() {
            self.configured = None;
            host.configure(&wanted)?;
            self.configured = Some((index, wanted.clone()));
            routes = netlink.routes_on(index)?;
        }
        netlink.keep_in_main_table(&[&wanted.ranges[..], &wanted.ways].concat())?;

        // Without the daemon, nothing answers for the routers, and new connections would fail.
        for router in &wanted.routers {
            if addresses.iter().any(|own| own.is_ipv4() == router.is_ipv4()) {
                netlink.pin_neighbor(index, *router, Mac::ROUTER.0)?;
            }
        }
        if !has_dns_device {
            self.dns_device = DnsDevice::default();
        }

        let dns_result = dns_result.transpose().map(Option::flatten);
        let dns_problem = dns_result.as_ref().err().map(|error| {
            format!("the host will resolve no cluster names while the daemon is down: {error}")
        });
        outcome.record(Part::DnsDevice, dns_problem, None);

        let dns_difference = dns_result.ok().flatten();
        let drift = differences.first().map(|first| format!("{name} {first}"));
        let drift = drift.or_else(|| Some(format!("{} {}", dns_device::NAME, dns_difference?)));
        outcome.record(Part::Interface, None, drift.filter(|_| is_drift));

        if let Some(balancers) = &desired.balancers {
            let balancers = Vec::from_iter(balancers.union(&interface.guest_endpoints).copied());
            let installed = Host::single_routes(&interface.gateways).are_installed_as(
                host.precedence,
                &balancers,
                index,
                &routes,
            );
            let errors = if installed {
                Vec::new()
            } else {
                host.route_only(&balancers, &interface.gateways)
            };
            // A repair of the interface accounts for the routes that were lost with it.
            let drift = is_drift && !installed && differences.is_empty();
            let drift = drift.then(|| "routes to LoadBalancer IPs were changed".to_owned());
            outcome.record(Part::Routes, unrouted(&errors), drift);
        }
        if is_drift {
            let claim = Claim {
                index,
                gateways: interface.gateways.clone(),
                ranges: [&interface.ranges[..], &wanted.ways].concat(),
                shared: self.shared_subnets.clone(),
            };
            let conflict = self.conflicts.describe(&mut netlink, &claim, &routes)?;
            outcome.record(Part::Conflicts, conflict, None);
        }
        Ok(())
    }

    fn sync_sysctls(&mut self, desired: &DesiredHost, is_drift: bool, outcome: &mut Outcome) {
        let Some(sysctls) = &desired.sysctls else { return };
        let differences = sysctl::differences(sysctls);
        let may_forward = self.is_transit_guarded() && self.transit_error.is_none();

        let is_current = is_drift && differences.is_empty();
        let errors = if is_current { Vec::new() } else { sysctl::apply(sysctls, may_forward) };
        let is_waiting = !may_forward && !differences.is_empty();
        self.sysctls_failed = is_waiting || !errors.is_empty();

        let drift = differences.into_iter().next().filter(|_| is_drift && !is_waiting);
        outcome.record(
            Part::Sysctls,
            joined(&errors).or_else(|| self.transit_error.clone()),
            drift,
        );
    }

    fn sync_accept_rules(&mut self, desired: &DesiredHost, outcome: &mut Outcome) {
        let Some(rules) = &desired.accept_rules else { return };
        let started = Instant::now();
        let was_failing = self.accept_pacing.failed;
        let is_drift = self.accept_rules == desired.accept_rules && !was_failing;
        let present = new_bridges::candidates();
        let result = rules.apply(self.table.monitor()).map(|(is_repaired, user_rules)| {
            self.user_rules = user_rules;
            is_repaired
        });
        self.accept_rules.clone_from(&desired.accept_rules);
        let interval = if result.is_err() { WAIT_MAX } else { RETRY };
        self.accept_pacing.finish(started, interval, result.is_err());
        let drift = is_drift && matches!(result, Ok(true));
        let drift = drift
            .then(|| "the iptables accept rules did not match the chains' policies".to_owned());
        // Not a problem by itself: if traffic is dropped as a result, the counters show that.
        self.accept_error = result.err().map(|error| error.to_string());
        if let (Some(error), false) = (&self.accept_error, was_failing) {
            tracing::warn!("cannot update the iptables accept rules: {error}");
        }

        let problem =
            present.as_ref().err().map(|error| format!("cannot list the bridges: {error}"));
        outcome.record(Part::AcceptRules, problem, drift);
        if let Ok(present) = present {
            self.bridges.note_update(present);
        }
        self.accept_pacing.pending = self.has_new_bridge();
    }

    /// A failure counts too, so that the next update of the accept rules reports it.
    fn has_new_bridge(&self) -> bool {
        !new_bridges::candidates().is_ok_and(|present| present == *self.bridges.covered())
    }

    fn watch_counters(&mut self, host: &Host, ruleset_changed: bool, outcome: &mut Outcome) {
        let counters = match self.table.counters() {
            Some(Ok(counters)) => counters,
            Some(Err(error)) => {
                tracing::debug!("cannot read the nftables counters: {error}");
                return;
            }
            None => return,
        };
        let now = Instant::now();

        self.refused_connections.update(&counters);
        outcome.record(Part::RefusedClients, self.refused_clients.update(&counters, now), None);

        let has_other_drops = self.firewall.update(&counters, ruleset_changed, now);
        if has_other_drops || self.reported_accept_error != self.accept_error {
            self.reported_accept_error.clone_from(&self.accept_error);
            let drops = self.firewall.describe(host.tap().name());
            let problem = drops.map(|drops| match &self.accept_error {
                Some(error) => format!("{drops}. Weft cannot add its own accept rules: {error}"),
                None => drops,
            });
            outcome.record(Part::Firewall, problem, None);
        }
    }
}

fn unrouted(errors: &[LinkError]) -> Option<String> {
    joined(errors).map(|all| format!("external clients cannot reach some LoadBalancer IPs: {all}"))
}

fn joined<E: ToString>(errors: &[E]) -> Option<String> {
    (!errors.is_empty()).then(|| errors.iter().map(E::to_string).collect::<Vec<_>>().join("; "))
}
