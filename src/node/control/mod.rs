//! The node's control plane.
//!
//! [`Control`] has four main parts, none of which has access to it:
//!
//! | part | state |
//! | --- | --- |
//! | `NodeState` | lease, underlay, tunnel |
//! | `ClusterView` | objects, and the DNS records, policies and Services compiled from them |
//! | `LocalPods` | addresses, devices and switch ports of the local pods |
//! | `HostNetwork` | `weft0`, routes, sysctls, nftables |
//!
//! A method that changes something updates one part and calls `reconcile`. That gathers the inputs
//! from all parts, calls [`plan::plan`] and applies the differences. Periodic maintenance also repairs
//! the host and the fast path.
//!
//! A feature, such as BGP or `weft apply`, is a struct that borrows the parts it needs.
//!
//! Methods sync files and call the kernel, so they must run on threads that may block.

mod allocations;
mod applied;
mod apply;
mod attach;
mod attributes;
mod bgp;
mod check;
mod cluster;
mod cni_verbs;
mod containers;
mod context;
mod data_path;
mod departures;
mod diagnostics;
mod egress;
mod encryption;
mod faults;
mod flow_log;
mod foreign;
mod gather;
mod handovers;
mod host;
mod host_guard;
mod link_routes;
mod links;
mod lookups;
mod node;
mod observe;
mod own_lookups;
mod pod_routes;
mod pods;
mod ports;
mod readiness;
mod reconcile;
mod report;
mod saved_flows;
mod shared;
mod sites;
mod startup;
mod stored;
mod stranded;
#[cfg(test)]
mod test_parts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::events::EventLog;
use api::fast_path::FastPathStatus;
use api::ipam::IpamReport;
use api::policy::PolicyStatus;
use api::{
    CountersReport, LeasePhase, LeasesReport, NodeStatus, PodStatus, PoliciesReport, ProblemTopic,
    Status,
};
use conf::NodeConfig;
use conf::source::kubernetes::SharedObjects;
use conf::source::kubernetes::snapshot::Snapshot;
use conf::source::{Listing, SharedDirectory, Update};
use dns::report::DnsStatus;
use dns::resolver::Resolver;
use ipnetwork::IpNetwork;
use overlay::agent::Sharing;
use overlay::entries::Replica;
use overlay::gossip::{Ages, Holdings, UnauthenticatedPeer};
use overlay::node_id::NodeId;
use overlay::path::probe::PathEvent;
use overlay::pods::{LocalPod, PodMap};
use overlay::subnet::SubnetMap;
use overlay::underlay::Underlay;
use plan::announcements::election;
use plan::announcements::health_checks::HealthChecks;
// Paths of release 0.1.0.
pub use plan::compile::{self, endpoints, exposure, facts, host_ports, policies, ranges, services};
use plan::explain::onward::{Arrival, Onward};
use plan::explain::{Explained, Query, Resolved};
use plan::inputs::Run;
pub use plan::inputs::{HeldLease, Identity};
use plan::outputs::kernel::KernelRoutes;
use tokio::sync::watch;
use vswitch::flows::Lookups;
use vswitch::runtime::engine::Engine;
use vswitch::service::ServiceTable;

pub(crate) use self::bgp::TABLE_FILE as KERNEL_TABLE_FILE;
use self::cluster::ClusterView;
pub use self::cluster::{SharedCluster, WriteBack};
pub(crate) use self::containers::{
    BRIDGE_LABEL, Candidates, DnsPorts, DockerEndpoint, HEALTH_FILE, HostsFile, Interception,
    Joined, PortRequest, Preparations, docker_peer,
};
use self::context::Context;
pub(crate) use self::context::now_unix_s;
pub(crate) use self::departures::FILE as DEPARTED_PODS_FILE;
pub(crate) use self::diagnostics::Subject;
pub use self::diagnostics::Topic;
pub(crate) use self::encryption::KEY_FILE as TUNNEL_KEY_FILE;
pub(crate) use self::flow_log::FlowLog;
pub(crate) use self::handovers::follow_handovers;
use self::host::HostNetwork;
pub(crate) use self::host_guard::{FILE as HOST_GUARD_FILE, guard_host};
pub(crate) use self::links::{Wanted as WantedImports, resolve_gateway, save_catalogs};
pub(crate) use self::lookups::LookupRecorder;
use self::node::NodeState;
pub(crate) use self::node::{ForeignPeer, is_up};
pub(crate) use self::observe::{Names, Probe};
pub(crate) use self::own_lookups::OwnLookup;
use self::pods::LocalPods;
pub use self::pods::{AttachError, MapPods, PodNumbers, ReleaseError, device};
pub(crate) use self::ports::remove_all as remove_ports;
pub(crate) use self::readiness::Target;
use self::report::View;
pub use self::report::{Report, ServiceViews};
pub use self::saved_flows::SavedFlows;
pub use self::shared::SharedControl;
use self::startup::Stage;
pub(crate) use self::stored::had_encrypted_tunnels;

pub mod ipam_report {
    pub use super::ReleaseError;
}

/// The control plane of one node.
#[derive(Debug)]
pub struct Control {
    cx: Context,
    engine: Engine,
    node: NodeState,
    cluster: ClusterView,
    pods: LocalPods,
    host: HostNetwork,
    ports: ports::Ports,
    observers: observe::Observers,
    applied: applied::Applied,
    readiness: readiness::Readiness,
    docker: containers::DockerState,
    /// Signals that a pod on any node has changed.
    pod_changes: watch::Sender<()>,
    speaker: announce::bgp::Speaker,
    foreign: foreign::ForeignPeers,
    departures: departures::Departures,
    egress: egress::EgressState,
    /// The pods that reach other nodes beside the tunnel.
    unencrypted_pods: pod_routes::Bypasses,
    unrestricted_pods: pod_routes::Bypasses,
    sites: sites::SitesState,
    links: links::LinksState,
    flow_log: Option<Arc<FlowLog>>,
    check: Option<check::Session>,
    lookups: Arc<LookupRecorder>,
    link_routes: link_routes::LinkRoutes,
    /// When expired lookups are next removed.
    next_lookup_tidy: Instant,
    stage: Stage,
    /// Whether the previous run's flows and pods are restored. Until then packets wait in `weft0`:
    /// the switch would treat those of existing connections as new ones.
    is_reattached: bool,
    started: Instant,
    run: Run,
    /// What the fast path has last been given besides the tables.
    kernel_routes: Option<KernelRoutes>,
    /// When socket buffers that are too small are next resized.
    next_growth: Instant,
}

/// Inputs.
impl Control {
    /// Applies a new view of the nodes and their subnets.
    pub fn set_map(&mut self, map: Arc<SubnetMap>) {
        self.departures.set_nodes(self.cx.identity.id, &self.foreign.gossip, &map, Instant::now());
        self.foreign.gossip = map;
        self.pass_on_absent_containers();
        self.reconcile();
    }

    /// Applies gossip's view of the replicated table.
    pub(crate) fn set_replica(&mut self, replica: &Replica) {
        self.cx.attributes.update(&replica.entries);
        self.cx.dirty.peers = true;
        self.links().receive(&replica.entries);
        self.update(|control| control.applied().receive(replica));
        self.applied().flush();
    }

    /// Handles another node's direct message.
    pub(crate) fn receive_message(&mut self, from: NodeId, text: &str) {
        if self.links().receive_message(from, text) {
            return;
        }
        if let Some(response) =
            self.update(|control| control.observation().receive_message(from, text))
        {
            self.observation().send_message(from, &response);
        }
    }

    /// Applies a lease that this node holds. Pods keep addresses from an earlier lease.
    pub fn set_lease(&mut self, lease: HeldLease) {
        let changed = self.node.set_lease(&mut self.cx, lease, self.pods.ipam_mut());
        self.pods.report_free_addresses(&mut self.cx);
        if changed {
            self.pods.schedule_all(&self.node);
            self.configure_due();
        }
        self.devices().maintain();
        self.reconcile();
    }

    /// Records that the node holds no lease, and why. The previous lease keeps serving existing
    /// pods, but no new addresses are allocated.
    ///
    /// In [`LeasePhase::Returning`] and [`LeasePhase::Suspended`] the node exchanges no traffic with
    /// its peers. In the latter, its pods are also disconnected.
    pub fn set_no_lease(&mut self, phase: LeasePhase, problem: Option<String>) {
        self.node.set_no_lease(&mut self.cx, phase, self.pods.ipam());
        self.set_problem(Topic::Node(ProblemTopic::Lease), problem);
        self.reconcile();
    }

    /// Applies a configuration with a changed `[lease]` section.
    pub fn set_lease_config(&mut self, config: Arc<NodeConfig>) {
        Arc::make_mut(&mut self.cx.config).node = Arc::unwrap_or_clone(config);
        self.cluster.check_ranges();
        self.reconcile();
    }

    /// Allows this node to take the subnets of an absent node at once. `node` is its name or ID.
    pub(crate) fn reclaim(&mut self, node: &str) -> Result<Vec<IpNetwork>, String> {
        self.node.reclaim(node)
    }

    /// Returns the node that [`Control::reclaim`] has named since the last call.
    pub(crate) fn take_reclaim(&mut self) -> Option<NodeId> {
        self.node.take_reclaim()
    }

    /// Restricts the tunnel that [`Control::set_underlay`] opens next to one device.
    pub(crate) fn set_tunnel_device(&mut self, device: Option<String>) {
        self.node.set_tunnel_device(device);
    }

    /// Saves allocation changes that were deferred at startup. Returns the problem if that fails.
    pub(crate) fn flush_allocations(&mut self) -> Option<String> {
        let error = self.pods.flush_allocations().err()?;
        Some(format!(
            "{error}. Pods cannot be added or deleted until that directory is writable and has space"
        ))
    }

    /// Opens the tunnel on `underlay` and applies its MTU to all interfaces.
    ///
    /// # Errors
    /// Fails if the tunnel's sockets cannot be opened.
    pub fn set_underlay(&mut self, underlay: Underlay) -> anyhow::Result<()> {
        self.host.read_addresses(&mut self.cx);
        let opened = self.node.set_underlay(&mut self.cx, &self.engine, underlay);
        self.pods.schedule_all(&self.node);
        self.configure_due();
        self.reconcile();
        opened
    }

    /// Applies an event of the path monitor.
    pub fn apply_path_event(&mut self, id: NodeId, event: PathEvent) {
        self.node.log_path_event(&self.cx, id, event);
        // The first contact with each node is frequent at startup, and changes no plan.
        if event != (PathEvent::Up { after: None }) {
            self.reconcile();
        }
    }

    pub fn take_up_finding(&mut self, id: NodeId, event: PathEvent) {
        self.apply_path_event(id, event);
    }

    /// Returns the pod addresses and address grants for gossip to advertise. Call this after the
    /// map or the lease changes, and periodically.
    pub fn holdings(&mut self) -> Holdings {
        self.node.holdings(&mut self.cx, self.pods.ipam_mut())
    }

    /// Replaces the Service table. Its generation must differ from that of every earlier one.
    pub fn set_services(&mut self, services: Arc<ServiceTable>) {
        self.cluster.set_services(services);
        self.reconcile();
    }

    /// Sets a manifest directory as the source of objects and applies its initial contents.
    pub fn set_directory(&mut self, directory: SharedDirectory, first: Update) {
        self.cluster.set_directory(&mut self.cx, directory, first, self.applied.files());
        self.reconcile();
    }

    /// Applies changes in the manifest directory.
    pub fn update_objects(&mut self, update: Update) {
        self.cluster.update_objects(&mut self.cx, update);
        self.reconcile();
    }

    /// Sets the Kubernetes API server as the source of objects.
    pub fn set_kubernetes(&mut self, objects: SharedObjects) {
        self.cluster.set_kubernetes(objects);
    }

    /// Applies changes in the Kubernetes objects or in the API server's health.
    pub fn update_kubernetes(&mut self, update: Update) {
        self.cluster.update_kubernetes(&mut self.cx, update);
        self.reconcile();
    }

    /// Applies the objects that the previous run cached on disk, until the API server lists them.
    pub fn restore_kubernetes(&mut self, snapshot: Snapshot) {
        self.cluster.restore_kubernetes(&mut self.cx, snapshot, self.pods.ipam());
        self.reconcile();
    }

    /// Applies the pods of all nodes, and keeps them for [`Control::map_pods`].
    pub fn set_pods(&mut self, pods: Arc<PodMap>) {
        self.departures.set_pods(pods, self.node.map());
        self.update(Self::pass_on_all_pods);
        self.pass_on_absent_containers();
        self.save_departures();
    }

    /// Applies the pods of all nodes to DNS, policies and Services.
    pub fn set_pod_map(&mut self, pods: Arc<PodMap>) {
        self.cluster.set_pod_map(&mut self.cx, pods);
        self.reconcile();
    }

    /// Applies the local pods to DNS, policies and Services, and passes them to gossip.
    pub fn advertise_pods(&mut self) {
        self.cx.dirty.pods = true;
        self.reconcile();
    }

    pub fn tell_pods(&mut self) {
        self.advertise_pods();
    }

    /// Records how long new pods took to propagate by gossip.
    pub fn set_pods_learned(&mut self, learned: Ages) {
        self.pods.set_pods_learned(learned);
    }

    /// Records the rejected gossip messages by reason, and their unauthenticated senders.
    pub fn set_gossip_refused(
        &mut self,
        refused: BTreeMap<String, u64>,
        unauthenticated: Vec<UnauthenticatedPeer>,
    ) {
        self.cx.diagnostics.refused.gossip = refused;
        self.cx.diagnostics.refused.unauthenticated = unauthenticated;
    }

    /// Records which node announces each LoadBalancer IP and egress address.
    pub fn set_announced(&mut self, report: announce::Report) {
        self.cluster.set_announced(&mut self.cx, self.node.map(), report);
        self.reconcile();
    }

    /// Records a problem and logs it once.
    pub fn raise(&mut self, topic: Topic, problem: String) {
        self.cx.diagnostics.raise(topic, problem);
    }

    /// Closes the problem with this topic, if there is one.
    pub fn clear(&mut self, topic: &Topic) {
        self.cx.diagnostics.clear(topic.clone());
    }

    /// Like [`Control::set_problem`], for any subject.
    pub(crate) fn report_problem(&mut self, subject: Subject, problem: Option<String>) {
        self.cx.diagnostics.set_problem(subject, problem);
    }

    /// Raises `problem`, or clears the topic if it is `None`.
    pub fn set_problem(&mut self, topic: Topic, problem: Option<String>) {
        self.cx.diagnostics.set_problem(topic, problem);
    }
}

/// Features. Change one inside [`Control::update`].
impl Control {
    /// Runs `change`, and then does the work that it has recorded.
    pub(crate) fn update<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let result = change(self);
        self.reconcile();
        result
    }

    pub(crate) fn applied(&mut self) -> applied::AppliedObjects<'_> {
        applied::AppliedObjects {
            applied: &mut self.applied,
            cx: &mut self.cx,
            cluster: &mut self.cluster,
            node: &self.node,
            gossip: &self.foreign.gossip,
        }
    }

    pub(crate) fn lookup_recorder(&self) -> Arc<LookupRecorder> {
        Arc::clone(&self.lookups)
    }

    /// The active configuration.
    pub(crate) fn settings(&self) -> Arc<conf::Settings> {
        Arc::clone(&self.cx.config)
    }

    pub(crate) fn faults(&self) -> faults::Faults<'_> {
        faults::Faults { cx: &self.cx }
    }

    /// The cluster's pods and nodes that faults can name, as far as this node knows them.
    pub(crate) fn places(&self) -> ::faults::Places {
        faults::places(&self.cx.config, self.nodes(), self.map_pods().list())
    }

    /// The flow log, if it is on.
    pub(crate) fn flow_log(&self) -> Option<Arc<FlowLog>> {
        self.flow_log.clone()
    }

    pub(crate) fn established_connections(&self) -> Vec<vswitch::flows::Tuple> {
        self.pods.established()
    }

    /// This node's part in `weft check`.
    pub(crate) fn self_test(&mut self) -> check::SelfTest<'_> {
        check::SelfTest { host: self }
    }

    /// The repairs of the last minutes, each with its age.
    pub(crate) fn recent_repairs(&self) -> Vec<(Duration, String)> {
        self.cx.diagnostics.repairs.recent(Instant::now())
    }

    pub(crate) fn egress(&mut self) -> egress::Egress<'_> {
        egress::Egress {
            state: &mut self.egress,
            cx: &mut self.cx,
            node: &self.node,
            cluster: &self.cluster,
            host: &self.host,
            ipam: self.pods.ipam(),
            speaker: &self.speaker,
        }
    }

    pub(crate) fn bgp(&mut self) -> bgp::Bgp<'_> {
        bgp::Bgp {
            speaker: &self.speaker,
            cx: &mut self.cx,
            node: &self.node,
            cluster: &self.cluster,
        }
    }

    pub(crate) fn probes(&mut self) -> readiness::Probes<'_> {
        readiness::Probes {
            readiness: &mut self.readiness,
            cx: &mut self.cx,
            cluster: &self.cluster,
            node: &self.node,
            pods: &self.pods,
            departures: &self.departures,
        }
    }

    pub(crate) fn encryption(&self) -> encryption::Encryption<'_> {
        encryption::Encryption { cx: &self.cx, node: &self.node }
    }

    pub(crate) fn sites(&mut self) -> sites::Sites<'_> {
        sites::Sites {
            state: &mut self.sites,
            cx: &mut self.cx,
            node: &self.node,
            host: &self.host,
        }
    }

    pub(crate) fn links(&mut self) -> links::Links<'_> {
        links::Links {
            state: &mut self.links,
            cx: &mut self.cx,
            node: &self.node,
            cluster: &mut self.cluster,
            host: &self.host,
            pods: &mut self.pods,
            engine: &self.engine,
        }
    }

    pub(crate) fn data_path(&mut self) -> data_path::DataPath<'_> {
        data_path::DataPath {
            cx: &mut self.cx,
            node: &mut self.node,
            pods: &self.pods,
            engine: &self.engine,
        }
    }

    pub(crate) fn foreign(&mut self) -> foreign::Foreign<'_> {
        foreign::Foreign {
            foreign: &mut self.foreign,
            cx: &self.cx,
            cluster: &self.cluster,
            host: &self.host,
        }
    }

    pub(crate) fn observation(&mut self) -> observe::Observation<'_> {
        observe::Observation {
            observers: &mut self.observers,
            cx: &mut self.cx,
            node: &self.node,
            pods: &self.pods,
        }
    }

    pub(crate) fn ports(&mut self) -> ports::PortTable<'_> {
        ports::PortTable {
            ports: &mut self.ports,
            cx: &mut self.cx,
            node: &self.node,
            cluster: &self.cluster,
            pods: &self.pods,
        }
    }

    pub(crate) fn devices(&mut self) -> ports::HostDevices<'_> {
        ports::HostDevices { host: self }
    }

    pub(crate) fn containers(&mut self) -> containers::Containers<'_> {
        containers::Containers {
            docker: &mut self.docker,
            health: &mut self.readiness.health,
            cx: &mut self.cx,
            pods: &mut self.pods,
            cluster: &mut self.cluster,
            node: &self.node,
        }
    }

    pub(crate) fn docker(&mut self) -> containers::Docker<'_> {
        containers::Docker(self.containers())
    }

    /// Describes a firewall rule that would restrict a bridge with this `name`.
    pub(crate) fn rule_for_bridge(&self, name: &str) -> Option<String> {
        containers::missed_rule(name, self.host.docker_user_rules())
    }

    pub(crate) fn endpoints(&mut self) -> containers::Endpoints<'_> {
        containers::Endpoints { host: self }
    }
}

/// Queries.
impl Control {
    /// Returns the identity of this node.
    pub fn identity(&self) -> &Identity {
        &self.cx.identity
    }

    /// Returns the channels for the gossip agent.
    pub(crate) fn sharing(&self) -> Sharing {
        self.cx.attributes.channels.clone()
    }

    /// Returns the state of the kernel fast path.
    pub fn fast_path_status(&self) -> FastPathStatus {
        self.cx.fast_path_status()
    }

    /// Resolves the ends of a trace, and the nodes that its probe may reach.
    pub(crate) fn plan_probe(&self, query: &Query, id: u64) -> Result<Probe, String> {
        self.view().plan_probe(query, id)
    }

    /// Subscribes to the changes of pods on any node.
    pub(crate) fn pod_changes(&self) -> watch::Receiver<()> {
        self.pod_changes.subscribe()
    }

    /// Returns the event log.
    pub fn events(&self) -> &EventLog {
        &self.cx.diagnostics.events
    }

    /// Returns a handle to the cluster state.
    pub fn cluster(&self) -> SharedCluster {
        self.cluster.shared().clone()
    }

    /// Returns the DNS resolver, unless cluster DNS is disabled.
    pub fn dns(&self) -> Option<&Arc<Resolver>> {
        self.cluster.resolver()
    }

    /// Subscribes to the addresses on which the DNS server has to listen.
    pub fn dns_addresses(&self) -> watch::Receiver<Vec<IpAddr>> {
        self.cluster.dns_addresses()
    }

    /// Subscribes to whether the DNS server has to listen on port 53 itself.
    pub(crate) fn dns_on_port_53(&self) -> watch::Receiver<bool> {
        self.host.dns_on_port_53()
    }

    /// Returns the number of host repairs since startup, by part.
    pub(crate) fn host_repairs(&self) -> BTreeMap<&'static str, u64> {
        self.cx.diagnostics.repairs.counts().clone()
    }

    /// Subscribes to the addresses to announce on each interface.
    pub(crate) fn all_plans(
        &self,
    ) -> (watch::Receiver<election::Plans>, watch::Receiver<election::Incumbents>) {
        self.cluster.announcer().plans()
    }

    /// Subscribes to the addresses to announce on the underlay or, if it has none, on the first
    /// interface that has.
    pub fn plans(&self) -> watch::Receiver<Arc<election::Plan>> {
        self.cluster.announcer().main_plan()
    }

    /// Subscribes to the Service health checks to serve.
    pub fn health_checks(&self) -> watch::Receiver<HealthChecks> {
        self.cluster.announcer().health_checks()
    }

    /// Subscribes to the local pods that gossip has to advertise.
    pub fn advertised_pods(&self) -> watch::Receiver<Vec<LocalPod>> {
        self.pods.advertised()
    }

    pub fn told_pods(&self) -> watch::Receiver<Vec<LocalPod>> {
        self.advertised_pods()
    }

    /// Returns the number of pods that are attached to this node.
    pub fn pod_count(&self) -> usize {
        self.pods.attached().len()
    }

    /// Returns a snapshot of the pods of all nodes.
    pub fn map_pods(&self) -> MapPods {
        self.pods.map_pods(self.node.map())
    }

    /// Returns statistics of the pods of all nodes.
    pub fn pod_numbers(&self) -> PodNumbers {
        self.pods.pod_numbers()
    }

    /// Returns all objects, and whether each was accepted.
    pub fn objects(&self) -> Listing {
        self.cluster.listing(&self.cx, self.node.map())
    }

    /// Returns all policies with the pods that they select and their counters.
    pub fn policy_list(&self) -> Vec<PolicyStatus> {
        self.cluster.policy_tables().list(&self.cluster.shared().read())
    }

    /// Returns the statuses and Events to write to the API server.
    pub fn write_back(&self) -> WriteBack {
        self.cluster.write_back(&self.cx, self.node.map(), self.is_ready())
    }

    /// Traces a connection without sending a packet. Uses the active tables for this node, and
    /// tables compiled from the cluster state for other nodes.
    ///
    /// # Errors
    /// Fails if the query is invalid.
    pub fn explain(&self, query: &Query) -> Result<Explained, String> {
        self.explain_resolved(query, None)
    }

    /// Like [`Control::explain`], with the addresses of the domain name that is the destination.
    pub(crate) fn explain_resolved(
        &self,
        query: &Query,
        resolved: Option<Resolved>,
    ) -> Result<Explained, String> {
        self.view().explain(query, resolved)
    }

    /// Returns the other node at which an explanation may continue.
    pub(crate) fn onward(&self, explained: &Explained) -> Option<Onward> {
        self.view().onward(explained)
    }

    /// Continues another node's explanation.
    pub(crate) fn explain_arrival(&self, arrival: &Arrival) -> Result<Option<Explained>, String> {
        self.view().explain_arrival(arrival)
    }

    /// Returns the names that the local pods have looked up.
    pub(crate) fn lookups(&self) -> &Lookups {
        self.engine.flows().lookups()
    }

    /// Returns the status of this node.
    pub fn status(&self) -> Status {
        self.view().status()
    }

    /// Returns whether new pods can be attached.
    pub fn is_ready(&self) -> bool {
        self.view().is_ready()
    }

    pub(crate) fn lease_phase(&self) -> LeasePhase {
        self.node.phase()
    }

    pub(crate) fn foreign_peers(&self) -> Vec<ForeignPeer> {
        self.node.foreign_peers()
    }

    pub(crate) fn set_dead_foreign_peers(&mut self, addresses: BTreeSet<IpAddr>) {
        self.node.dead_foreign_peers = addresses;
    }

    /// Returns all known nodes.
    pub fn nodes(&self) -> Vec<NodeStatus> {
        self.view().nodes()
    }

    /// Returns the local pods.
    pub fn pods(&self) -> Vec<PodStatus> {
        self.view().pods()
    }

    /// Returns the packet counters.
    pub fn counters(&self) -> CountersReport {
        self.view().counters()
    }

    /// Returns all leases in address order, and their conflicts.
    pub fn leases_report(&self) -> LeasesReport {
        self.view().leases_report()
    }

    /// Returns the pod addresses that are not free.
    pub fn ipam(&self) -> IpamReport {
        self.view().ipam()
    }

    /// Returns the active policies and their counters.
    pub fn policies(&self) -> PoliciesReport {
        self.view().policies()
    }

    /// Returns the status of the DNS server, unless it is disabled.
    pub fn dns_status(&self) -> Option<DnsStatus> {
        self.view().dns_status()
    }

    /// Returns a handle for listing Services, endpoints and flows without the control lock.
    pub fn service_views(&self) -> ServiceViews {
        self.view().service_views()
    }

    /// Returns the inputs of the metrics.
    pub fn report(&self) -> Report {
        self.view().report()
    }

    fn view(&self) -> View<'_> {
        let Self { cx, engine, node, cluster, pods, host, foreign, links, .. } = self;
        let Self { started, next_growth, .. } = *self;
        View { cx, node, cluster, pods, host, foreign, links, engine, started, next_growth }
    }
}
