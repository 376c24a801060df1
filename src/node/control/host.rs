//! The host's network: what is observed there, the application of its planned state, and its problems.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use api::ProblemTopic;
use cni::link::Netlink;
use ipam::Attachment;
use ipnetwork::IpNetwork;
use kernel::host::conntrack::{self, Cleaner, Stale, StaleEgress};
use kernel::host::desired::DesiredHost;
use kernel::host::iptables::{self, AcceptRules};
use kernel::host::reconciler::{Outcome, Part, Reconciler};
use kernel::host::{self, Host, forwarding, link_local, nft, subnets};
use plan::addresses;
use plan::compile::exposure::Exposed;
use plan::inputs::host::{Firewall, Host as Observed, Subnet, Subnets};
use plan::outputs::host::{Floating, HostState};
use plan::outputs::host_guard::HostGuard;
use plan::outputs::ruleset::frontends::{self, Frontends};
use plan::outputs::stale_flows::Change;
use plan::paths::egress::EgressRules;
use tokio::sync::watch;
use vswitch::counters::Totals;
use vswitch::runtime::engine::Port;
use vswitch::service::{Protocol, ServiceTable};
use vswitch::tables::{LinkLocal, PortKind};

use super::cluster::ClusterView;
use super::context::Context;
use super::diagnostics::{Repaired, Subject};
use super::host_guard::Keeper;
use super::node::NodeState;

/// The problem that `weft0` is unusable. It makes the node not ready.
const INTERFACE: Subject = Subject::Node(ProblemTopic::Host);

/// The host network.
#[derive(Debug)]
pub(super) struct HostNetwork {
    device: Option<Host>,
    /// Whether the engine lacks the port of `device`.
    needs_port: bool,
    /// The last planned state, unless `device` has changed since.
    planned: Option<HostState>,
    desired: DesiredHost,
    reconciler: Reconciler,
    guard: Keeper,
    conntrack: Cleaner,
    /// The egress rules that this daemon has last brought conntrack in line with.
    cleaned_egress: Option<Arc<EgressRules>>,
    /// Likewise for the frontends.
    cleaned_services: Option<Arc<ServiceTable>>,
    /// Likewise for the sockets of gossip and the tunnel.
    cleaned_floating: Option<Floating>,
    /// Whether the DNS server has to listen on port 53, because nftables does not redirect it.
    dns_on_port_53: watch::Sender<bool>,
    /// The link-local addresses that pods may reach.
    link_local: LinkLocal,
    addresses: BTreeSet<IpAddr>,
    subnets: Subnets,
    /// The sources that the operator's routing rules name.
    rule_sources: Vec<IpNetwork>,
    /// The last call of [`HostNetwork::routed_among`]. A router may have very many routes to read.
    routed: RefCell<RoutedSubnets>,
    /// Whether the nftables table drops spoofed cluster addresses.
    validates_sources: bool,
    inherited_endpoints: BTreeSet<IpAddr>,
    kernel_drops: u64,
    /// GSO fallbacks of devices that have been closed.
    past_fallbacks: u64,
}

/// The subnets of containers, and those of them that the host may route elsewhere.
#[derive(Debug, Default)]
struct RoutedSubnets {
    all: BTreeSet<IpNetwork>,
    /// `None` if the routes have to be read again.
    routed: Option<BTreeSet<IpNetwork>>,
}

impl HostNetwork {
    pub(super) fn new(cx: &mut Context, now: Instant) -> Self {
        let reconciler = Reconciler::new(nft::table_of(&cx.config), now);
        let guard = Keeper::start(&cx.config, &reconciler);
        let mut host = Self {
            device: None,
            needs_port: false,
            planned: None,
            desired: DesiredHost::default(),
            validates_sources: reconciler.has_table(),
            inherited_endpoints: inherited_endpoints(cx, &reconciler),
            reconciler,
            guard,
            conntrack: Cleaner::default(),
            cleaned_egress: None,
            cleaned_services: None,
            cleaned_floating: None,
            dns_on_port_53: watch::Sender::new(false),
            link_local: LinkLocal::None,
            addresses: BTreeSet::new(),
            subnets: Subnets::default(),
            rule_sources: Vec::new(),
            routed: RefCell::default(),
            kernel_drops: 0,
            past_fallbacks: 0,
        };
        // The first Service table must have all NodePort addresses, or the host would reset their connections.
        host.read_addresses(cx);
        host
    }

    /// Opens `weft0` if it is needed and not open.
    pub(super) fn open(&mut self, cx: &mut Context, node: &NodeState) {
        if self.is_open(cx) || node.gateways().is_empty() {
            return;
        }
        match Host::open(&cx.config.host.interface) {
            Ok(mut host) => {
                if cx.config.bgp.kernel_table.is_some() {
                    host.precedence = cni::link::Precedence::Last;
                }
                self.device = Some(host);
            }
            Err(error) => return raise_unusable(cx, &error),
        }
        self.needs_port = true;
        self.planned = None;
    }

    /// Returns the switch port of a newly opened `weft0`. The tables must be published first.
    pub(super) fn take_port(&mut self, workers: usize) -> Option<Port> {
        let host = self.device.as_ref()?;
        mem::take(&mut self.needs_port).then(|| host.port(workers))
    }

    /// Deletes `weft0` after the engine has dropped its port. The next `reconcile` recreates it.
    pub(super) fn close(&mut self, cx: &Context) {
        let Some(host) = self.device.take() else { return };
        self.past_fallbacks += host.tap().gso_refused();
        if let Err(error) = host.delete() {
            tracing::debug!("{} is already deleted: {error}", cx.config.host.interface);
        }
    }

    pub(super) fn observed(&self) -> Observed {
        Observed {
            has_interface: self.device.is_some(),
            addresses: self.addresses.clone(),
            subnets: self.subnets.clone(),
            link_local: self.link_local.clone(),
            has_table: self.reconciler.has_table(),
            has_rules: self.has_rules(),
            validates_sources: self.validates_sources,
            inherited_endpoints: self.inherited_endpoints.clone(),
            firewall: self.firewall(),
            ..Observed::default()
        }
    }

    fn firewall(&self) -> Firewall {
        Firewall {
            covered_bridges: self.reconciler.covered_bridges().clone(),
            forwarded_ports: self.reconciler.user_rules.forwarded_ports.clone(),
            restrictions: self.reconciler.user_rules.restrictions.clone(),
            has_kube_proxy: self.reconciler.user_rules.has_kube_proxy,
            with_input_chain: self.reconciler.user_rules.with_input_chain.clone(),
            rule_sources: self.rule_sources.clone(),
        }
    }

    /// Applies the plan's iptables rules, and thereby reads those of other programs. Returns whether
    /// that has changed what is known about them.
    pub(super) fn apply_accept_rules(&mut self, cx: &mut Context) -> bool {
        let planned = &cx.plan.host;
        let is_new = self.planned.as_ref() != Some(planned);
        let Some(interface) = planned.interface.as_ref().filter(|_| is_new) else { return false };
        let before = self.firewall();

        let name = &cx.config.host.interface;
        let to_machines = if planned.has_foreign_endpoints { &interface.gateways[..] } else { &[] };
        self.desired.accept_rules = planned.has_accept_rules.map(|has_any| match has_any {
            true => AcceptRules::new(name, &interface.gateways, &interface.dns)
                .with_foreign_endpoints(to_machines)
                .protecting(planned.proxied.clone()),
            false => AcceptRules::default(),
        });

        let outcome = self.reconciler.apply_accept_rules(&self.desired);
        self.report(cx, &outcome);
        self.firewall() != before
    }

    /// Applies what has changed in the plan and in the Services' ports. Returns whether the plan has.
    pub(super) fn apply(&mut self, cx: &mut Context, cluster: &mut ClusterView) -> bool {
        let is_new = self.planned.as_ref() != Some(&cx.plan.host);

        let subnets_before = self.container_subnets();
        if is_new {
            self.update_desired(cx);
            if let Some(sysctls) = &self.desired.sysctls
                && let Err(error) = forwarding::take_over(&cx.config.paths.run, sysctls)
            {
                tracing::warn!("cannot take over the forwarding of release 0.1.3: {error}");
            }
        }

        let frontends = Frontends {
            services: Arc::clone(&cluster.compiled().services),
            is_incomplete: cx.plan.tables().is_incomplete(),
        };
        let is_current = Arc::ptr_eq(&frontends.services, &self.desired.frontends.services)
            && frontends.is_incomplete == self.desired.frontends.is_incomplete;
        let has_new_frontends = !is_current && cluster.is_synced() && !cx.config.secondary;
        if has_new_frontends {
            self.update_frontends(cx, cluster, frontends, !is_new);
        }

        if is_new {
            let outcome = self.reconciler.apply(&self.desired, self.device.as_ref());
            self.report(cx, &outcome);
            self.forget_former_underlay();

            let subnets = &self.container_subnets() - &subnets_before;
            self.conntrack.remove(Stale { subnets, ..Stale::default() });
        }

        self.forget_former_endpoints();

        let table = self.desired.table.as_ref().filter(|_| is_new || has_new_frontends);
        if let Some(host) = table.and_then(|table| table.host.as_ref()) {
            self.guard.set(HostGuard::of(host, cluster.exposure().iter()), &mut self.reconciler);
        }
        is_new
    }

    fn container_subnets(&self) -> BTreeSet<IpNetwork> {
        let interface = self.desired.interface.iter();
        interface.flat_map(|interface| interface.container_subnets.clone()).collect()
    }

    /// Ends the flows that NAT still leads to a former underlay address. The peers' retries would keep them.
    fn forget_former_underlay(&mut self) {
        let host = self.desired.table.as_ref().and_then(|table| table.host.as_ref());
        let floating = host.and_then(|host| host.floating.clone());

        if floating != self.cleaned_floating {
            self.cleaned_floating.clone_from(&floating);
            self.conntrack.remove(Stale { floating, ..Stale::default() });
        }
    }

    /// Repairs drift and retries failed steps. `shared_subnets` may contain other plugins' routes.
    pub(super) fn check(&mut self, cx: &mut Context, shared_subnets: Vec<IpNetwork>) -> Outcome {
        let watched = &self.routed.get_mut().all;
        let outcome =
            self.reconciler.check(&self.desired, self.device.as_ref(), shared_subnets, watched);
        self.report(cx, &outcome);

        // Flows may have begun without the table.
        if outcome.repairs.iter().any(|(part, _)| *part == Part::Table) {
            self.cleaned_services = None;
        }
        self.forget_former_endpoints();

        let problem = self.guard.complete(&mut self.reconciler).err();
        cx.diagnostics.set_problem(Subject::HostGuard, problem.map(|error| format!("{error:#}")));

        if outcome.links_checked || self.link_local == LinkLocal::None {
            self.read_addresses(cx);
        }
        outcome
    }

    pub(super) fn read_addresses(&mut self, cx: &mut Context) {
        let was_reachable = self.reachable_addresses();
        if cx.config.secondary {
            return;
        }
        self.forget_routes();

        let found = host::addresses().and_then(|mut all| {
            let local = match addresses::include_local_routes(&cx.config) {
                true => subnets::local_routes()?,
                false => subnets::LocalRoutes::default(),
            };
            let routed = &local.addresses - &all;
            self.rule_sources = Netlink::open()?.rule_sources()?;

            self.subnets = subnets::read(&routed, |address| {
                let was_shared =
                    self.addresses.contains(&address) && !self.subnets.private.contains(&address);
                was_shared || cx.stored.ledger.has_advertised(address)
            })?;
            self.subnets.local_ranges = local.ranges;
            all.extend(routed);
            Ok(all)
        });
        let problem = found.as_ref().err().map(|error| {
            format!("pods cannot reach this node's link-local addresses: {error}. Retrying")
        });
        cx.diagnostics.set_problem(Subject::LinkLocal, problem);
        self.link_local = match (&found, cx.config.link_local.forward) {
            (_, true) => LinkLocal::All,
            (Ok(addresses), false) => LinkLocal::Assigned(link_local::assigned(addresses)),
            (Err(_), false) => LinkLocal::None,
        };
        // The switch never forwards IPv6 link-local addresses, and every veth pod adds one.
        let mut addresses = found.unwrap_or_default();
        addresses.retain(|ip| !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local()));
        self.addresses = addresses;

        // The labels of a container depend on them.
        cx.dirty.pods |= self.reachable_addresses() != was_reachable;
    }

    /// Returns the addresses at which other hosts can reach this one.
    pub(super) fn reachable_addresses(&self) -> BTreeSet<IpAddr> {
        let shared = self.addresses.difference(&self.subnets.private);
        shared.copied().filter(|address| !address.is_loopback()).collect()
    }

    /// Makes [`HostNetwork::routed_among`] read the routes again.
    pub(super) fn forget_routes(&mut self) {
        self.routed.get_mut().routed = None;
    }

    /// Returns those of `all` subnets that a route of the host may overlap.
    pub(super) fn routed_among(
        &self,
        cx: &Context,
        all: BTreeSet<IpNetwork>,
    ) -> BTreeSet<IpNetwork> {
        let mut last = self.routed.borrow_mut();
        if let Some(routed) = last.routed.as_ref().filter(|_| last.all == all) {
            return routed.clone();
        }

        let routed = subnets::routed_beside(&cx.config.host.interface, &all);
        let routed = routed.unwrap_or_else(|error| {
            tracing::warn!("cannot read the host's routes: {error}");
            all.clone()
        });
        *last = RoutedSubnets { all, routed: Some(routed.clone()) };
        routed
    }

    pub(super) fn addresses(&self) -> &BTreeSet<IpAddr> {
        &self.addresses
    }

    pub(super) fn links(&self) -> &Subnets {
        &self.subnets
    }

    pub(super) fn subnets(&self) -> &[Subnet] {
        &self.subnets.shared
    }

    pub(super) fn docker_user_rules(&self) -> &iptables::UserRules {
        &self.reconciler.user_rules
    }

    /// `routes` is false if all routes are compared next anyway, as at startup, when adding each one would
    /// find it present.
    fn update_frontends(
        &mut self,
        cx: &mut Context,
        cluster: &mut ClusterView,
        frontends: Frontends,
        routes: bool,
    ) {
        let exposure = cluster.exposure();
        let balancers = self.desired.balancers.get_or_insert_default();
        let mut added = Vec::new();
        let mut removed = Vec::new();

        for item in exposure.take_changed() {
            let Exposed::Address(address) = item else { continue };
            if exposure.holds(item) {
                balancers.insert(address);
                added.push(address);
            } else {
                balancers.remove(&address);
                removed.push(address);
            }
        }

        let before = mem::replace(&mut self.desired.frontends, frontends);
        let host = self.device.as_ref().filter(|_| routes);
        let outcome =
            self.reconciler.apply_frontends(&self.desired, host, &before, [&added, &removed]);
        self.report(cx, &outcome);
    }

    /// Brings conntrack in line with the frontends, once the table has them all.
    fn forget_former_endpoints(&mut self) {
        let Frontends { services, is_incomplete } = &self.desired.frontends;
        if *is_incomplete || self.has_rules() != Some(true) {
            return;
        }

        let before = self.cleaned_services.replace(Arc::clone(services));
        let before = before.unwrap_or_else(|| Arc::new(ServiceTable::empty()));
        if Arc::ptr_eq(&before, services) {
            return;
        }

        let change = Change { before, after: Arc::clone(services) };
        if [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().any(|it| change.concerns(it))
        {
            self.conntrack.remove(Stale { frontends: vec![change], ..Stale::default() });
        }
    }

    /// Adds the packets that the host has refused for a frontend to `totals`.
    pub(super) fn add_refusals(&self, totals: &mut Totals) {
        self.reconciler.add_refusals(totals);
    }

    /// Guards the addresses that the switch is about to take for external ones. Those that it learns stay
    /// guarded until [`HostNetwork::apply`].
    pub(super) fn tighten_guard(&mut self, planned: &HostState) {
        let Some(planned) = &planned.neighbor_guard else { return };
        let Some(guard) = &mut self.desired.neighbor_guard else { return };

        guard.known.retain(|address| planned.known.contains(address));
        self.reconciler.apply_guard(&self.desired);
    }

    /// Loads the planned table early if the switch is about to release an address, because only the table
    /// keeps the connections that began encrypted from leaving in plaintext.
    pub(super) fn guard_released(&mut self, cx: &mut Context) {
        let Some(planned) = &cx.plan.host.table else { return };
        let Some(loaded) = &mut self.desired.table else { return };
        if !planned.releases_more_than(loaded) {
            return;
        }

        loaded.clone_from(planned);
        let outcome = self.reconciler.apply(&self.desired, self.device.as_ref());
        self.report(cx, &outcome);
    }

    /// Applies the rules for egress addresses at once, so that they precede the switch's tables.
    pub(super) fn set_egress(
        &mut self,
        cx: &mut Context,
        rules: &Arc<EgressRules>,
        subnets: &[IpNetwork],
    ) {
        let before = mem::replace(&mut self.desired.egress, Arc::clone(rules));
        if before != *rules {
            let outcome = self.reconciler.apply_egress(&self.desired, &before);
            self.report(cx, &outcome);
        }
        if self.has_rules() != Some(true) || self.cleaned_egress.as_ref() == Some(rules) {
            return;
        }

        let before = self.cleaned_egress.replace(Arc::clone(rules));
        let mut pods = rules.pods_to_clean(&before.clone().unwrap_or_default(), subnets);
        let former = match before {
            Some(before) => before.addresses().collect(),
            // The objects may have changed while no daemon ran.
            None => {
                let ports = cx.plan.tables().ports().filter(|(_, port)| port.kind == PortKind::Pod);
                let local = ports.flat_map(|(_, port)| &port.addresses);
                pods.extend(local.filter(|_| !cx.stored.egress_claims.is_empty()));
                cx.stored.egress_claims.keys().copied().collect()
            }
        };

        let egress = StaleEgress { pods, former, rules: Arc::clone(rules) };
        self.conntrack.remove(Stale { egress, ..Stale::default() });
    }

    /// Returns whether this daemon's nftables table is loaded, or `None` before the first attempt.
    fn has_rules(&self) -> Option<bool> {
        self.desired.table.as_ref().map(|_| !self.reconciler.table_failed())
    }

    /// Whether its table has the rules of [`plan::outputs::ruleset::floating`].
    pub(super) fn ignores_probes(&self) -> bool {
        self.cleaned_floating.is_some() && self.has_rules() == Some(true)
    }

    /// Removes the kernel's conntrack entries of released pod addresses.
    pub(super) fn forget(&mut self, cx: &Context, addresses: impl Iterator<Item = IpAddr>) {
        // A secondary network's addresses may also be in use on the host's network.
        if !cx.config.secondary && self.reconciler.has_table() {
            self.conntrack.remove(Stale { addresses: addresses.collect(), ..Stale::default() });
        }
    }

    /// Completes [`HostNetwork::forget`] for addresses that a pod is about to use.
    pub(super) fn prepare_for(&mut self, addresses: impl Iterator<Item = IpAddr>) {
        self.conntrack.remove(Stale { assigned: addresses.collect(), ..Stale::default() });
    }

    /// Takes over the parts that the plan knows.
    fn update_desired(&mut self, cx: &Context) {
        let planned = self.planned.insert(cx.plan.host.clone());
        let desired = &mut self.desired;
        desired.interface = planned.interface.clone().or_else(|| desired.interface.take());
        desired.sysctls = planned.sysctls.clone().or_else(|| desired.sysctls.take());
        desired.neighbor_guard =
            planned.neighbor_guard.clone().or_else(|| desired.neighbor_guard.take());
        desired.table = planned.table.clone().or_else(|| desired.table.take());
    }

    fn report(&mut self, cx: &mut Context, outcome: &Outcome) {
        for (part, problem) in &outcome.problems {
            let topic = match (part, problem) {
                // The caller recreates the interface at once.
                (Part::Interface, _) if outcome.interface_lost => continue,
                (Part::Interface, Some(error)) => {
                    raise_unusable(cx, error);
                    continue;
                }
                (Part::Interface, None) => INTERFACE,
                (Part::Routes, _) => Subject::BalancerRoutes,
                (Part::Sysctls, _) => Subject::Sysctl("host"),
                (Part::Table, _) => Subject::Node(ProblemTopic::Masquerade),
                (
                    Part::DnsDevice
                    | Part::Conflicts
                    | Part::AcceptRules
                    | Part::Firewall
                    | Part::Neighbors
                    | Part::Support
                    | Part::RefusedClients
                    | Part::Conntrack,
                    _,
                ) => Subject::Part(*part),
            };
            cx.diagnostics.set_problem(topic, problem.clone());
        }
        for (part, drift) in &outcome.repairs {
            cx.diagnostics.repaired(Repaired::Part(*part), drift, Instant::now());
        }
        self.validates_sources = self.reconciler.validates_sources();
        let on_53 = self.reconciler.table_failed() || self.reconciler.lacks_rewrites();
        self.dns_on_port_53.send_if_modified(|old| mem::replace(old, on_53) != on_53);
    }

    pub(super) fn refuses_at_site(&self) -> bool {
        self.reconciler.refuses_at_site()
    }

    pub(super) fn dns_on_port_53(&self) -> watch::Receiver<bool> {
        self.dns_on_port_53.subscribe()
    }

    /// Returns whether new pods would reach the host.
    pub(super) fn is_ready(&self, cx: &Context) -> bool {
        self.is_open(cx) && !cx.diagnostics.is_open(INTERFACE)
    }

    /// Returns whether `weft0` is open, or not needed.
    fn is_open(&self, cx: &Context) -> bool {
        self.device.is_some() || cx.config.secondary
    }

    pub(super) fn collect_kernel_drops(&mut self) {
        self.kernel_drops += self.device.as_mut().map_or(0, Host::take_kernel_drops);
    }

    pub(super) fn device(&self) -> Option<&Host> {
        self.device.as_ref()
    }

    pub(super) fn kernel_drops(&self) -> u64 {
        self.kernel_drops
    }

    pub(super) fn gso_fallbacks(&self) -> u64 {
        self.past_fallbacks + self.device.as_ref().map_or(0, |host| host.tap().gso_refused())
    }

    /// Describes the host ports of an attachment that the nftables table lacks.
    pub(super) fn missing_host_ports(
        &self,
        cluster: &ClusterView,
        attachment: &Attachment,
    ) -> Option<String> {
        let exposed = cluster.service_tables().exposed_host_ports(&attachment.to_string());
        let query = frontends::query(&exposed);
        // A table that cannot be loaded is a problem of the node, not of the pod.
        if query.is_empty() || self.device.is_none() || self.has_rules() != Some(true) {
            return None;
        }
        self.reconciler
            .look(&query)
            .err()
            .map(|error| format!("host ports: missing from the nftables table: {error}"))
    }
}

/// Returns the endpoints outside the pod ranges to which the previous daemon's table has led open connections.
fn inherited_endpoints(cx: &Context, reconciler: &Reconciler) -> BTreeSet<IpAddr> {
    if cx.config.secondary || !reconciler.has_table() {
        return BTreeSet::new();
    }

    let mut endpoints = conntrack::frontends::endpoints_in_use().unwrap_or_else(|error| {
        tracing::warn!(
            "cannot read conntrack, so connections to former endpoints may end: {error}"
        );
        BTreeSet::new()
    });
    endpoints.retain(|address| !cx.config.lease.ranges.iter().any(|pods| pods.contains(*address)));
    endpoints
}

fn raise_unusable(cx: &mut Context, error: &dyn Display) {
    let interface = &cx.config.host.interface;
    let problem = format!(
        "cannot configure {interface}, so pods cannot reach this node, DNS or external hosts: {error}"
    );
    cx.diagnostics.raise(INTERFACE, problem);
}
