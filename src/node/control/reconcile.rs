//! The loop that plans and applies, and the periodic repair pass.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{iter, mem};

use api::ProblemTopic;
use conf::ObjectSource;
use kernel::host::reconciler::Part;
use kernel::host::sysctl;
use vswitch::port::PortIx;
use vswitch::verdict::Reason;

use super::cluster::log_denials;
use super::diagnostics::refused::REJECTED_LINES_MAX;
use super::diagnostics::unknown_services::Reading;
use super::diagnostics::{Repaired, Subject};
use super::startup::Stage;
use super::{Control, stored};

/// Interval between attempts to enlarge socket buffers that the kernel limited.
const GROWTH_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of plans in a row whose results change their own inputs. Two are usual.
const ROUNDS_MAX: usize = 4;

impl Control {
    /// Plans and applies the result. If that changes what is known about the host, such as whether it has
    /// its nftables table, it does so again.
    pub(super) fn reconcile(&mut self) {
        let has_new_pods = mem::take(&mut self.cx.dirty.pods);
        if has_new_pods {
            self.host.forget_routes();
            self.pass_on_pods();
            // The objects do not show a container that is not identified yet.
            self.pod_changes.send_replace(());
        }

        // An address is stored before any client can use it.
        if self.stage == Stage::Running {
            self.applied().record_allocations();
        }

        let now = Instant::now();
        if self.plan_and_apply(now) {
            self.plan_and_apply(now);
        }
        if has_new_pods {
            self.docker.update(self.pods.ipam());
        }
    }

    /// Returns whether that has changed what is known about the host.
    fn plan_and_apply(&mut self, now: Instant) -> bool {
        self.replan(now);

        // The first nftables table must already fit the other programs' iptables rules.
        if self.stage == Stage::Running && self.host.apply_accept_rules(&mut self.cx) {
            self.replan(now);
        }

        let problem = self.faults().follow(|| self.places()).err();
        let problem = problem.map(|why| format!("the faults do not apply to new pods: {why:#}"));
        self.cx.diagnostics.set_problem(Subject::Faults, problem);

        self.lookups.set_plan(&self.cx.plan);

        let before = self.gather_host();
        self.apply(now);
        self.gather_host() != before
    }

    /// Passes the local pods to their probes, the objects and gossip. Their readiness comes first.
    fn pass_on_pods(&mut self) {
        self.probes().select();
        if self.readiness.health.failures().next().is_some() {
            self.probes().apply();
        }
        self.containers().pass_on_name_servers();
        self.pods.advertise(&mut self.cx, &mut self.cluster, &self.host.reachable_addresses());
    }

    /// Plans until the compiled objects and the probes agree with the plan.
    fn replan(&mut self, now: Instant) {
        for _ in 0..ROUNDS_MAX {
            self.compile();
            let plan = Arc::new(self.plan(now));
            let previous = mem::replace(&mut self.cx.plan, plan);
            self.egress().log_holders(&previous);
            if !self.feed_back() {
                return;
            }
        }
    }

    /// Brings the inputs up to date that are kept incrementally: readiness, imports, DNS records,
    /// policies and Services.
    fn compile(&mut self) {
        let has_new_peers = mem::take(&mut self.cx.dirty.peers);
        if has_new_peers {
            self.sites().read_report();
            self.ports().configure_segments();
        }
        if mem::take(&mut self.cx.dirty.readiness) || has_new_peers {
            self.probes().apply();
        }
        if mem::take(&mut self.cx.dirty.manifests) {
            self.cluster.read_templates(&mut self.cx);
            self.probes().select();
            self.links().read_exports();
        }
        if !self.cx.dirty.objects.pods.is_empty() || !self.cluster.arriving().is_empty() {
            self.pod_changes.send_replace(());
        }

        self.links().reconcile();
        let underlay = self.node.underlay_address();
        self.cluster.reconcile(&mut self.cx, self.pods.ipam(), underlay, self.host.addresses());

        if self.stage != Stage::Loading {
            self.host.open(&mut self.cx, &self.node);
        }
    }

    /// Passes the plan's nodes and links on to those inputs. Returns whether any has changed.
    fn feed_back(&mut self) -> bool {
        let plan = Arc::clone(&self.cx.plan);

        let has_new_map = !Arc::ptr_eq(&plan.nodes.map, self.node.map());
        let has_restored_pods = self.departures.restore(&plan, Instant::now());
        if has_new_map || has_restored_pods {
            self.cluster
                .set_nodes(&mut self.cx, &self.departures.mark(Arc::clone(&plan.nodes.map)));
        }
        if has_new_map {
            self.node.set_map(&mut self.cx, Arc::clone(&plan.nodes.map), self.pods.ipam());
            self.cx.dirty.peers = true;
        }

        if has_restored_pods {
            self.pass_on_all_pods();
        }

        let has_new_addresses = self.cluster.set_addresses(&mut self.cx, &plan.addresses);
        let has_new_targets = self.node.set_targets(&plan.tunnels.targets);
        let has_new_links = self.links.set_routes(&plan.links.routes);
        has_new_map || has_restored_pods || has_new_addresses || has_new_targets || has_new_links
    }

    /// Passes the pods of the live and the departed nodes to their readiness, DNS, policies and Services.
    pub(super) fn pass_on_all_pods(&mut self) {
        let pods = self.departures.pods();
        self.pods.set_pods(Arc::clone(&pods));
        self.probes().apply();
        self.cluster.set_pod_map(&mut self.cx, pods);
    }

    pub(super) fn pass_on_absent_containers(&mut self) {
        let changed =
            self.departures.take_absent(&self.cx.config, &self.foreign.gossip, Instant::now());
        if let Some(containers) = changed
            && let Some(resolver) = self.dns()
        {
            resolver.set_absent_containers(&containers);
        }
    }

    pub(super) fn save_departures(&mut self) {
        if let Err(why) = self.departures.save(&self.cx.config, self.cx.identity.id, &self.cx.plan)
        {
            tracing::warn!("a restart would forget the pods of nodes without a daemon: {why:#}");
        }
    }

    fn follow_departures(&mut self) {
        if self.departures.expire(&self.cx.plan, Instant::now()) {
            self.update(Self::pass_on_all_pods);
        }

        self.pass_on_absent_containers();
        self.save_departures();
        let unsynced = self.departures.sync(&self.cx.config).err();
        let unsynced = unsynced
            .map(|why| format!("a boot would forget the pods of nodes without a daemon: {why:#}"));

        // An API server has them all.
        let needs_gossip = self.cx.config.objects.source != ObjectSource::Kubernetes;
        let problem = self.departures.problem(&self.cx.plan).or(unsynced).filter(|_| needs_gossip);
        self.cx.diagnostics.set_problem(Subject::UnknownPods, problem);
    }

    /// Retries failed steps and recreates missing devices. Call this once a second.
    pub fn repair(&mut self) {
        if let Some(lease) = self.node.unsaved_lease() {
            self.set_lease(lease);
        }
        self.cx.dirty.kernel |= !mem::replace(&mut self.is_reattached, true);
        self.node.reopen_tunnel(&mut self.cx, &self.engine);
        self.run.caught_up = Instant::now();
        self.follow_departures();
        self.check_host();
        self.follow_udp_timeouts();
        self.egress().maintain(Instant::now());
        if self.cluster.is_synced() && !self.cx.plan.tunnels.is_in_grace {
            self.link_routes.maintain(&mut self.cx, Instant::now());
        }
        super::encryption::check_pod_routes(&self.cx, self.pods.ipam(), &mut self.unencrypted_pods);
        let problem = self
            .unrestricted_pods
            .of_policies(self.pods.ipam(), self.cluster.compiled().policies());
        self.cx.diagnostics.set_problem(Subject::PolicyBypass, problem);
        self.sites().maintain(Instant::now());
        self.links().maintain(Instant::now());
        if self.cx.stored.damage.is_some() {
            stored::load_addresses(&mut self.cx);
        }
        let problem = self.foreign.problem(&self.cx, &self.cluster.shared().read(), Instant::now());
        self.cx.diagnostics.set_problem(Subject::ForeignTraffic, problem);
        self.node.report_loss(&mut self.cx, Instant::now());
        self.node.report_other_network(&mut self.cx, self.host.subnets());
        self.reconcile();
        self.apply_deletions();
        self.scan_for_gone_pods();
        self.devices().maintain();
        let tables = self.engine.tables();
        self.ports().advertise_routers(&tables);
        self.lookups.tidy(&tables, &mut self.next_lookup_tidy, Instant::now());
        self.observation().expire();
        self.self_test().maintain(Instant::now());
        self.applied().maintain();
        let released = self.endpoints().release_stale();
        let rules = self.host.docker_user_rules().clone();
        let of_host = self.host.addresses().clone();
        self.containers().maintain(released, &rules, &of_host);
        // In Kubernetes, the ranges are certain only once the node has its subnet.
        let known = self.pods.ipam().iter().filter(|_| self.lease_phase() == api::LeasePhase::Held);
        let problem = super::stranded::problem(known, &self.cx.config.lease.ranges);
        self.cx.diagnostics.set_problem(Subject::StrandedPods, problem);
        self.plug_missing();

        let counters = self.engine.counters().sum();
        let unexpected = [Reason::Spoofed, Reason::NeighborIgnored, Reason::NotForRouter];
        self.pods.poll_interfaces(unexpected.map(|reason| counters.dropped(reason)).iter().sum());
        self.containers().record_added_addresses();
        self.configure_due();
        let problem = self.pods.down_problem(Instant::now());
        self.cx.diagnostics.set_problem(Subject::DownInterfaces, problem);
        self.cx.diagnostics.set_problem(Subject::NextHops, self.pods.next_hop_problem());

        let stray = counters.dropped(Reason::ForeignSource);
        let problem =
            self.cx.diagnostics.stray_replies.follow(&self.cx.config, stray, Instant::now());
        self.cx.diagnostics.set_problem(Subject::StrayReplies, problem);

        self.report_unknown_services(counters.dropped(Reason::NoSuchService));

        let problem = self.dns().and_then(|resolver| resolver.upstream_problem(Instant::now()));
        self.cx.diagnostics.set_problem(Subject::DnsUpstreams, problem);

        self.reconcile();
        self.cluster.scan_rejected(&mut self.cx);
    }

    fn report_unknown_services(&mut self, dropped: u64) {
        if self.cx.config.objects.source == ObjectSource::Kubernetes || !self.cluster.is_synced() {
            return;
        }

        let services = self.cluster.shared().read().services().count();
        let ranges = self.cluster.service_tables().ranges();
        let unknown = &mut self.cx.diagnostics.unknown_services;
        let reading = Reading { dropped, services, is_restart: self.run.is_restart };
        let problem = unknown.follow(reading, ranges, Instant::now());
        self.cx.diagnostics.set_problem(Subject::UnknownServices, problem);
    }

    /// Configures the pods' interfaces that are due.
    pub(super) fn configure_due(&mut self) {
        if self.stage == Stage::Running {
            self.pods.configure_due(&mut self.cx, &self.node, &self.cluster);
            self.pods.report_overlap(&mut self.cx);
        }
    }

    /// Compares the host with its desired state and repairs the differences.
    pub(super) fn check_host(&mut self) {
        let shared_subnets =
            if self.pods.has_ipam_only() { self.node.leases() } else { Vec::new() };
        let outcome = self.host.check(&mut self.cx, shared_subnets);
        if outcome.interface_lost {
            self.recreate_host_interface();
        }
        self.data_path().maintain(outcome.links_checked);
        self.bgp().maintain(outcome.links_checked);
        if outcome.links_checked {
            self.cluster.set_subnets(self.host.subnets());
            for port in self.pods.ports_without_pair(&mut self.cx) {
                self.lose_port(port, "its veth pair was deleted");
            }
            self.pods.repair_host_devices(&mut self.cx);
        }
    }

    fn follow_udp_timeouts(&self) {
        let single_s = sysctl::conntrack_timeout_s("udp_timeout");
        let stream_s = sysctl::conntrack_timeout_s("udp_timeout_stream");
        self.engine.flows().set_udp_timeouts(single_s, stream_s);
    }

    fn recreate_host_interface(&mut self) {
        if let Err(error) = self.engine.remove_port(PortIx::HOST) {
            tracing::warn!("cannot remove the host's port from the switch: {error}");
        }
        if self.host.device().is_some() {
            let drift = format!("{} was deleted, renamed or moved", self.cx.config.host.interface);
            self.cx.diagnostics.repaired(Repaired::Part(Part::Interface), &drift, Instant::now());
        }
        self.host.close(&self.cx);
    }

    /// Collects the workers' reports (rejected tunnel packets, lost devices, policy denials) and
    /// the kernel's drop counters. Call this once a second.
    pub fn collect_reports(&mut self) {
        let mut lines = REJECTED_LINES_MAX;
        let diagnostics = &mut self.cx.diagnostics;
        for rejected in iter::from_fn(|| self.node.tunnel()?.take_offence()) {
            diagnostics.refused.note(&rejected, &mut lines, &diagnostics.events);
        }
        for lost in self.engine.take_lost_sources() {
            self.lose_source(lost.port, &lost.error);
        }
        let tables = self.engine.tables();
        log_denials(&mut self.cx.diagnostics, &tables, self.engine.flows(), |denial| {
            self.foreign.note_denial(&self.cx.plan.nodes, denial, Instant::now());
            self.lookups.note_denial(denial);
        });
        self.lookups.end_round();
        self.node.collect_kernel_drops();
        self.host.collect_kernel_drops();
        self.pods.collect_kernel_drops();
        let now = Instant::now();
        if now >= self.next_growth {
            self.next_growth = now + GROWTH_INTERVAL;
            self.node.grow_buffers();
            self.pods.grow_buffers();
        }
        self.reconcile();
    }

    /// Closes a port whose device failed, or the tunnel. [`Control::repair`] reopens it.
    fn lose_source(&mut self, port: Option<PortIx>, why: &str) {
        match port {
            None => {
                self.node.forget_tunnel();
                let problem = format!("the tunnel's socket failed: {why}. Reopening it");
                self.raise(Subject::Node(ProblemTopic::Tunnel), problem);
            }
            Some(PortIx::HOST) => self.recreate_host_interface(),
            Some(port) if self.links().lose_port(port) => {}
            Some(port) => self.lose_port(port, why),
        }
    }
}
