//! Propagation of changes to the switch and the host, and the periodic repair pass.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{iter, mem};

use ipnetwork::IpNetwork;
use overlay::alias::is_alias;
use vswitch::port::PortIx;
use vswitch::verdict::Reason;

use super::cluster::log_denials;
use super::containers::unidentified;
use super::diagnostics::refused::REJECTED_LINES_MAX;
use super::diagnostics::{Repaired, Subject};
use super::node_addresses::{self, is_unmasqueraded};
use super::startup::Stage;
use super::{Control, Topic};
use api::ProblemTopic;
use kernel::host::detour::Detour;
use kernel::host::reconciler::Part;
use plan::compile;

/// Interval between attempts to enlarge socket buffers that the kernel limited.
const GROWTH_INTERVAL: Duration = Duration::from_secs(60);

impl Control {
    /// Does the work that the parts recorded as dirty, in this order: DNS, policies, Services, the
    /// switch's tables, the host, announcements.
    pub(super) fn reconcile(&mut self) {
        if self.cx.dirty.pods {
            // That clears the flag and returns here.
            return self.advertise_pods();
        }
        self.reconcile_features();
        if !self.cx.dirty.objects.pods.is_empty() {
            self.pod_changes.send_replace(());
        }
        self.cluster.select_node_port_addresses(&self.cx, self.host.addresses());
        self.cluster.publish_everywhere(&mut self.cx, self.pods.ipam(), self.host.addresses());
        self.links().reconcile(Instant::now());
        self.cluster.reconcile(&mut self.cx, self.node.underlay_address());
        if self.stage == Stage::Loading {
            return;
        }
        self.host.open(&mut self.cx, &self.node);
        self.cluster.identify_pods(&mut self.cx, self.pods.ipam());
        self.egress().reconcile();
        if mem::take(&mut self.cx.dirty.tables) {
            self.publish();
        }
        if self.is_reattached
            && let Some(port) = self.host.take_port(self.engine.workers())
            && let Err(error) = self.engine.add_port(PortIx::HOST, port)
        {
            self.host.close(&mut self.cx);
            let problem =
                format!("cannot attach {} to the switch: {error}", self.cx.config.host.interface);
            self.raise(Topic::Node(ProblemTopic::Host), problem);
        }
        if self.stage == Stage::Attaching {
            return;
        }
        let configures_host = self.cx.dirty.host;
        self.host.reconcile(&mut self.cx, &self.node, &mut self.cluster);
        if configures_host && self.is_reattached {
            self.data_path().open_host();
        }
        // The host may have lost or gained its nftables table.
        self.egress().reconcile();
        if mem::take(&mut self.cx.dirty.tables) {
            self.publish();
        }
        if mem::take(&mut self.cx.dirty.announcements) {
            self.cluster.reconcile_announcements(
                &mut self.cx,
                &self.node,
                &self.engine.tables(),
                self.host.links(),
                self.host.device().is_some(),
                self.egress.announcements(),
            );
            self.bgp().reconcile();
        }
    }

    /// Passes changes of the peers and the objects to the features that follow them.
    fn reconcile_features(&mut self) {
        if mem::take(&mut self.cx.dirty.map) {
            let map = self.foreign().map_with_foreign_peers();
            self.cluster.set_nodes(&mut self.cx, &self.departures.mark(Arc::clone(&map)));
            self.node.set_map(&mut self.cx, map, self.pods.ipam());
            self.cx.dirty.peers = true;
        }
        if mem::take(&mut self.cx.dirty.peers) {
            self.encryption().update_links();
            self.sites().update();
            let private = self.sites().private_addresses();
            self.cluster.set_private_addresses(&mut self.cx, private);
            self.node_addresses().update();
            let further = node_addresses::further(&self.cx, self.node.map());
            self.cluster.set_further_addresses(&mut self.cx, further);
            self.ports().configure_segments();
            self.cx.dirty.readiness = true;
            self.cx.dirty.egress = true;
            self.cx.dirty.links = true;
        }
        if mem::take(&mut self.cx.dirty.readiness) {
            self.probes().apply();
        }
        if mem::take(&mut self.cx.dirty.probes) {
            self.probes().select();
        }
    }

    /// Compiles the switch's tables and gives them to the workers.
    fn publish(&mut self) {
        self.generation += 1;
        // Which node can serve a LoadBalancer IP depends on the routes to its endpoints.
        self.cx.dirty.announcements |= !self.cluster.announcer().list().is_empty();
        let (peers, awaited) = self.node.peers(&mut self.cx, Instant::now());
        let absent = self.node.absent(Instant::now());
        let mut blocked = self.node.cut_off().clone();
        blocked.extend(unidentified(self.pods.ipam()).flat_map(ipam::Allocation::addresses));
        let of_peers = self.node_addresses().peer_addresses();
        let withheld = [self.node_addresses().withheld(&absent), of_peers.refusing].concat();
        let (tables, left_out) = compile::compile(compile::Inputs {
            generation: self.generation,
            node: self.node.table_entry(&self.cx),
            ranges: [&self.cx.config.lease.ranges[..], &withheld, &self.links.ranges()].concat(),
            awaited,
            host_mtu: self.host.device().map(|_| self.node.pod_mtu()),
            pods: self.pods.table_entries(&blocked, self.cluster.is_synced()),
            peers,
            services: Arc::clone(self.cluster.services()),
            policies: self.cluster.policies_of_known_pods(),
            established: self.cx.config.policy.established,
        });
        let further = node_addresses::of_absent(&self.cx, self.node.map(), &absent, awaited);
        let ranges = &self.cx.config.lease.ranges;
        let unknown = self.node.possibly_absent(ranges, Instant::now());
        let tables = tables.with_absent([absent, further, unknown].concat());
        let hosts = withheld.iter().map(IpNetwork::ip).filter(|address| {
            !address.is_unspecified() && !ranges.iter().any(|range| range.contains(*address))
        });
        let tables = tables.with_withheld_hosts(hosts.collect());
        let tables = tables.with_flannel_nodes(self.foreign.flannel_addresses.clone());
        let is_unmasqueraded = !self.foreign.flannel_addresses.is_empty()
            && self
                .node
                .underlay_address()
                .is_some_and(|own| is_unmasqueraded(&self.cx.config, own));
        self.host.expect_flannel_pods(&mut self.cx, is_unmasqueraded);
        let tables = tables.with_unmasqueraded_underlay(is_unmasqueraded);
        let tables = tables.with_link_local(self.host.link_local().clone());
        let tables = tables.with_source_validation(self.host.validates_sources());
        let tables = tables.with_host_addresses(self.host.addresses().clone());
        let tables = tables.with_foreign_nodes(self.foreign.addresses.clone());
        let tables = tables.with_node_aliases(&self.cx.attributes.own.addresses, of_peers.owners);
        let tables = tables.with_node_port_aliases(of_peers.with_node_ports);
        // An alias must not reach the host, or it would bypass the rules for the host's real addresses.
        let (tables, nat) = match self.node.nat(self.cx.identity.id) {
            Some(nat) if is_alias(nat.public) => (tables.behind_shared_nat(), None),
            nat => (tables.with_nat(nat.map(|nat| nat.public)), nat),
        };
        let detour =
            Detour { hosts: self.sites.tunnelled.clone(), ..self.node_addresses().detour() };
        self.host.set_node_addresses(&mut self.cx, detour, nat);
        let tables = self.links.with_routes(tables).with_shared_subnets(&self.sites.shared_subnets);
        let tables = tables.with_egress(self.egress.table());
        let tables = self.ports().with_ports(tables).with_observers(self.observers.running());
        let adopted = self.pods.adopt_connections(&tables, self.engine.flows());
        if let Some(log) = self.flow_log.as_ref().filter(|_| !adopted.is_empty()) {
            log.adopt_udp_flows(&adopted);
        }
        let tables = Arc::new(tables);
        self.lookups.set_tables(&tables, self.is_reattached);
        self.engine.publish(Arc::clone(&tables));
        if let Some(log) = &self.flow_log {
            log.tables.store(Arc::clone(&tables));
        }
        // The previous daemon's routes stay until its pods are back.
        if self.is_reattached {
            self.data_path().publish_to_kernel(tables);
        }
        let problem =
            (left_out > 0).then(|| format!("{left_out} nodes exceed the tables' limit of 65536"));
        self.set_problem(Topic::Node(ProblemTopic::Tables), problem);
    }

    /// Retries failed steps and recreates missing devices. Call this once a second.
    pub fn repair(&mut self) {
        if let Some(lease) = self.node.unsaved_lease() {
            self.set_lease(lease);
        }
        self.cx.dirty.tables |= !mem::replace(&mut self.is_reattached, true);
        self.node.reopen_tunnel(&mut self.cx, &self.engine);
        self.node.expire_grace(&mut self.cx, Instant::now());
        if self.departures.expire(self.node.unattended.peers().map(|(id, _)| id), Instant::now()) {
            self.apply_pods();
        }
        if self.cx.fast_path.is_some()
            && let Err(why) = self.departures.save(&self.cx.config.paths.run)
        {
            tracing::warn!("a restart would forget the pods of nodes without a daemon: {why:#}");
        }
        self.check_host();
        self.egress().maintain(Instant::now());
        self.sites().maintain(Instant::now());
        self.links().maintain(Instant::now());
        self.node_addresses().update();
        self.node_addresses().check_private_addresses();
        let problem = self.foreign.problem(&self.cx, &self.cluster.shared().read(), Instant::now());
        self.cx.diagnostics.set_problem(Subject::ForeignTraffic, problem);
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
        self.containers().maintain(released, &rules);
        self.plug_missing();
        self.configure_due();
        let spoofed = self.engine.counters().sum().dropped(Reason::Spoofed);
        self.pods.follow_macs(&mut self.cx, spoofed);
        self.reconcile();
        self.cluster.scan_rejected(&mut self.cx);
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
            for port in self.pods.ports_without_pair(&mut self.cx) {
                self.lose_port(port, "its veth pair was deleted");
            }
            self.pods.repair_host_devices(&mut self.cx);
        }
    }

    fn recreate_host_interface(&mut self) {
        if let Err(error) = self.engine.remove_port(PortIx::HOST) {
            tracing::warn!("cannot remove the host's port from the switch: {error}");
        }
        if self.host.device().is_some() {
            let drift = format!("{} was deleted, renamed or moved", self.cx.config.host.interface);
            self.cx.diagnostics.repaired(Repaired::Part(Part::Interface), &drift, Instant::now());
        }
        self.host.close(&mut self.cx);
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
            self.foreign.note_denial(denial, Instant::now());
        });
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
                self.raise(Topic::Node(ProblemTopic::Tunnel), problem);
            }
            Some(PortIx::HOST) => self.recreate_host_interface(),
            Some(port) if self.links().lose_port(port) => {}
            Some(port) => self.lose_port(port, why),
        }
    }
}
