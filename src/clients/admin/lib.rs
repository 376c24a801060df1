//! A blocking client for the daemon's admin socket.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use api::applied::{self, AppliedList, ApplyRequest, DeleteRequest, Outcome, Replication};
use api::bgp::BgpStatus;
use api::check::{CheckRequest, Finding};
use api::containers::{Container, HEALTH_PATH, HealthReport, IDENTIFY_PATH};
use api::egress::EgressStatus;
use api::encryption::EncryptionStatus;
use api::events::EventRecord;
use api::fast_path::{self, FastPathStatus};
use api::fault_rules::{self, ChangedFaults, ClusterFaults, FaultChange};
use api::faults::{self, FaultStatus, FaultsRequest};
use api::ipam::{IpamReport, ReclaimRequest, ReleaseRequest, Released};
use api::links::{self, ImportStatus, LinkCommand, LinksStatus};
use api::observe::{CaptureLine, CaptureQuery, Trace};
use api::policy::PolicyStatus;
use api::ports::{AddedPort, PortSpec, SegmentStatus};
use api::services::{EndpointStatus, FlowsQuery, FlowsReport, ServiceStatus};
use api::{
    CountersReport, LeasesReport, MapPod, NodeStatus, PodStatus, PoliciesReport, PortRequest,
    Status, flow_log,
};
use cni::rpc::{Client, ClientError};
use conf::source::Listing;
use dns::report::{DnsAnswer, DnsStatus};
use dns::stats::LogLine;
use ipnetwork::IpNetwork;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use plan::explain::{Explained, Query};
use plan::policy::matrix::{Matrix, Probe};
use plumbing::activity::Activity;
use serde_json::{Value, json};

/// Response timeout for a daemon that is stopped or hangs. Short, because the CLI should not hang too.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Response timeout for a daemon whose control plane is busy, as it is while `nft` runs or a disk is
/// slow. The daemon's watchdog allows the same time.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval for checking that a daemon without a response is only busy.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);

/// A route that does not need the control plane.
const LIVENESS_PATH: &str = "/v1/network";

/// Response timeout for requests that validate and store up to 10,000 objects.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// The limit for requests that involve all nodes.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(120);

/// A client for a daemon's admin socket.
#[derive(Debug, Clone)]
pub struct Admin {
    client: Client,
}

impl Admin {
    /// Creates a client for the daemon that listens on `socket`.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { client: Client::new(socket).with_answer_timeout(BUSY_TIMEOUT) }
    }

    /// Returns the socket path.
    pub fn socket(&self) -> &Path {
        self.client.socket()
    }

    /// Returns the node's status.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn status(&self) -> Result<Status> {
        self.ask(self.client.get("/v1/status"))
    }

    /// Returns the state of the kernel fast path. A daemon of release 0.1.0 has it off.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn fast_path(&self) -> Result<FastPathStatus> {
        self.get_or_default(fast_path::PATH)
    }

    /// Lists the EgressAddresses with their holders. A daemon before release 0.1.2 has none.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn egress_addresses(&self) -> Result<Vec<EgressStatus>> {
        self.get_or_default(api::egress::PATH)
    }

    /// Returns the paths to nodes behind NAT. A daemon before release 0.1.2 has none.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn sites(&self) -> Result<api::sites::SitesStatus> {
        self.get_or_default(api::sites::PATH)
    }

    /// Returns the links to other clusters. A daemon before release 0.1.2 has none.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn links(&self) -> Result<LinksStatus> {
        self.get_or_default(links::PATH)
    }

    /// Lists the Services of the cluster set.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn imports(&self) -> Result<Vec<ImportStatus>> {
        self.get_or_default(links::SERVICES_PATH)
    }

    pub fn faults(&self) -> Result<Vec<FaultStatus>> {
        self.get_or_default(faults::PATH)
    }

    pub fn set_faults(&self, request: &FaultsRequest) -> Result<Vec<FaultStatus>> {
        self.ask(self.client.post(faults::PATH, request))
    }

    pub fn cluster_faults(&self) -> Result<ClusterFaults> {
        wait(self.for_cluster().get(fault_rules::PATH))
    }

    pub fn change_cluster_faults(&self, change: &FaultChange) -> Result<ChangedFaults> {
        wait(self.for_cluster().post(fault_rules::PATH, change))
    }

    pub fn import_objects(&self) -> Result<links::ImportObjects> {
        self.get_or_default(links::OBJECTS_PATH)
    }

    pub fn change_links(&self, command: &LinkCommand) -> Result<String> {
        self.ask(self.client.post(links::PATH, command))
    }

    /// Passes the Engine's socket to the Docker driver, as the creation of a network does.
    pub fn set_docker_engine(&self, socket: &str) -> Result<()> {
        let request = json!({ "Options": { "com.docker.network.generic": { "engine": socket } } });
        let response: Value =
            self.ask(self.client.post("/NetworkDriver.CreateNetwork", &request))?;
        response["Err"].as_str().map_or(Ok(()), |why| Err(anyhow::anyhow!("{why}")))
    }

    /// Queries the flow log of this node, or those `of_cluster`.
    ///
    /// # Errors
    /// Fails if the daemon does not answer. Other nodes that do not are listed in the report.
    pub fn flow_log(&self, query: &flowlog::Query, of_cluster: bool) -> Result<flowlog::Report> {
        let path = if of_cluster { flow_log::CLUSTER_PATH } else { flow_log::PATH };
        wait(self.for_cluster().post(path, query))
    }

    pub fn workloads(&self) -> Result<Vec<flowlog::Party>> {
        self.ask(self.client.get(flow_log::WORKLOADS_PATH))
    }

    pub fn workloads_of_pods(&self) -> Result<Vec<flowlog::directory::PodEntry>> {
        self.ask(self.client.get(flow_log::PODS_PATH))
    }

    pub fn workloads_of_services(&self) -> Result<Vec<flowlog::directory::ServiceEntry>> {
        self.ask(self.client.get(flow_log::SERVICES_PATH))
    }

    pub fn node_reports(&self) -> Result<Vec<flow_log::NodeReport>> {
        wait(self.for_cluster().get(flow_log::NODES_PATH))
    }

    /// Tests the cluster with temporary pods.
    ///
    /// # Errors
    /// Fails if the daemon does not answer, or a requested node is unknown.
    pub fn check(&self, request: &CheckRequest) -> Result<Vec<Finding>> {
        wait(self.for_cluster().post(api::check::PATH, request))
    }

    /// Returns the response of any route as it is.
    pub fn get(&self, path: &str) -> Result<Value> {
        self.ask(self.client.get(path))
    }

    /// Waits for the `answer` to a request for as long as the daemon shows that it is alive.
    fn ask<T>(&self, answer: impl Future<Output = Result<T, ClientError>>) -> Result<T> {
        wait(async {
            tokio::select! {
                biased;
                answer = answer => answer,
                timeout = self.silence() => Err(timeout),
            }
        })
    }

    /// Completes once the daemon has stopped responding altogether.
    async fn silence(&self) -> ClientError {
        let client = self.client.clone().with_answer_timeout(RESPONSE_TIMEOUT);
        loop {
            tokio::time::sleep(LIVENESS_INTERVAL).await;
            // A daemon that is stopping accepts no connection, but still answers the pending request.
            if let Err(timeout @ ClientError::Timeout { .. }) =
                client.get::<serde::de::IgnoredAny>(LIVENESS_PATH).await
                && !self.is_working().await
            {
                return timeout;
            }
        }
    }

    /// Whether the daemon is only short of CPU time. One in another PID namespace cannot be seen.
    async fn is_working(&self) -> bool {
        let stream = tokio::net::UnixStream::connect(self.socket()).await;
        let pid = stream.and_then(|stream| stream.peer_cred()).ok().and_then(|peer| peer.pid());
        let pid = pid.and_then(|pid| u32::try_from(pid).ok());
        pid.is_some_and(|pid| Activity::of(pid) != Activity::Idle)
    }

    fn for_cluster(&self) -> Client {
        self.client.clone().with_answer_timeout(CLUSTER_TIMEOUT)
    }

    /// Requests a route that older daemons lack.
    fn get_or_default<T: serde::de::DeserializeOwned + Default>(&self, path: &str) -> Result<T> {
        self.ask(async {
            match self.client.get(path).await {
                Err(ClientError::Refused { status: 404, .. }) => Ok(T::default()),
                answer => answer,
            }
        })
    }

    /// Lists the cluster members.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn nodes(&self) -> Result<Vec<NodeStatus>> {
        self.ask(self.client.get("/v1/nodes"))
    }

    /// Lists the subnet leases.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn leases(&self) -> Result<LeasesReport> {
        self.ask(self.client.get("/v1/leases"))
    }

    /// Lets a node without a subnet take one of the absent `node`. Returns that node's subnets.
    pub fn reclaim(&self, node: &str) -> Result<Vec<IpNetwork>> {
        self.ask(self.client.post("/v1/leases/reclaim", &ReclaimRequest { node: node.to_owned() }))
    }

    /// Streams events to `each` until it breaks or the daemon exits. Calls `begun` once subscribed.
    ///
    /// # Errors
    /// When the daemon does not answer, or the connection breaks.
    pub fn watch(
        &self,
        begun: impl FnOnce(),
        each: impl FnMut(EventRecord) -> ControlFlow<()>,
    ) -> Result<()> {
        wait(self.client.lines("/v1/watch", begun, each))
    }

    /// Lists the local pods.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn pods(&self) -> Result<Vec<PodStatus>> {
        self.ask(self.client.get("/v1/pods"))
    }

    /// Lists the pods of all nodes.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn map_pods(&self) -> Result<Vec<MapPod>> {
        self.ask(self.client.get("/v1/map/pods"))
    }

    /// Returns the node's address pools and allocations.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn ipam(&self) -> Result<IpamReport> {
        self.ask(self.client.get("/v1/ipam"))
    }

    /// Releases an address whose container is gone, or ends its reuse delay.
    ///
    /// # Errors
    /// When the daemon does not answer or refuses.
    pub fn release_address(&self, request: &ReleaseRequest) -> Result<Released> {
        self.ask(self.client.post("/v1/ipam/release", request))
    }

    /// Returns the node's packet counters.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn counters(&self) -> Result<CountersReport> {
        self.ask(self.client.get("/v1/counters"))
    }

    /// Returns the DNS server's status, or `None` if DNS is disabled.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn dns(&self) -> Result<Option<DnsStatus>> {
        self.ask(self.client.get("/v1/dns"))
    }

    /// Streams DNS query log lines to `each` until it breaks or the daemon exits. `client` filters
    /// by pod or address. Calls `begun` once subscribed.
    ///
    /// # Errors
    /// When the daemon does not answer, DNS is disabled, or the connection breaks.
    pub fn dns_log(
        &self,
        client: Option<&str>,
        begun: impl FnOnce(),
        each: impl FnMut(LogLine) -> ControlFlow<()>,
    ) -> Result<()> {
        let path = with_query("/v1/dns/log", &[("client", client)]);
        wait(self.client.lines(&path, begun, each))
    }

    /// Resolves a name as if the pod or address `from` had sent the query.
    ///
    /// # Errors
    /// When the daemon does not answer or refuses.
    pub fn dns_query(&self, name: &str, kind: &str, from: Option<&str>) -> Result<DnsAnswer> {
        let fields = [("name", Some(name)), ("type", Some(kind)), ("from", from)];
        let path = with_query("/v1/dns/query", &fields);
        self.ask(self.client.get(&path))
    }

    /// Explains how a connection would be handled.
    ///
    /// # Errors
    /// When the daemon does not answer or the query is invalid.
    pub fn explain(&self, query: &Query) -> Result<Explained> {
        self.ask(self.client.get(&with_query("/v1/explain", query)))
    }

    /// Lists the Services.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn services(&self) -> Result<Vec<ServiceStatus>> {
        self.ask(self.client.get("/v1/services"))
    }

    /// Lists the endpoints of all Services.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn endpoints(&self) -> Result<Vec<EndpointStatus>> {
        self.ask(self.client.get("/v1/endpoints"))
    }

    /// Lists the node's tracked connections.
    ///
    /// # Errors
    /// When the daemon does not answer or the client in the query is unknown.
    pub fn flows(&self, query: &FlowsQuery) -> Result<FlowsReport> {
        self.ask(self.client.get(&with_query("/v1/flows", query)))
    }

    /// Lists the accepted, refused and ignored objects.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn objects(&self) -> Result<Listing> {
        self.ask(self.client.get("/v1/objects"))
    }

    /// Lists all policies with their counters on this node.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn policy_list(&self) -> Result<Vec<PolicyStatus>> {
        self.ask(self.client.get("/v1/policy/list"))
    }

    /// Returns the pod reachability matrix.
    ///
    /// # Errors
    /// When the daemon does not answer or refuses.
    pub fn policy_matrix(&self, probe: &Probe) -> Result<Matrix> {
        let protocol = probe.protocol.map_or("ICMP", vswitch::service::Protocol::as_str);
        let fields = [("protocol", protocol), ("port", &probe.port.to_string())];
        self.ask(self.client.get(&with_query("/v1/policy/matrix", &fields)))
    }

    /// Returns the enforced policies and their counters.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn policies(&self) -> Result<PoliciesReport> {
        self.ask(self.client.get("/v1/policies"))
    }

    /// Attaches a host interface as a port.
    ///
    /// # Errors
    /// When the daemon does not answer or refuses.
    pub fn add_port(&self, request: &PortRequest) -> Result<PodStatus> {
        self.ask(self.client.post("/v1/ports", request))
    }

    /// Like [`Admin::add_port`], with all settings.
    ///
    /// # Errors
    /// When the daemon does not answer or refuses.
    pub fn add_port_with(&self, spec: &PortSpec) -> Result<AddedPort> {
        self.ask(self.client.post("/v1/ports", spec))
    }

    /// Returns the state of tunnel encryption, which is off in release 0.1.0.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn encryption(&self) -> Result<EncryptionStatus> {
        self.get_or_default(api::encryption::PATH)
    }

    /// Returns the BGP sessions and routes.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn bgp(&self) -> Result<BgpStatus> {
        self.ask(self.client.get(api::bgp::PATH))
    }

    /// Lists the L2 segments that have members on the node.
    ///
    /// # Errors
    /// When the daemon does not answer.
    pub fn segments(&self) -> Result<Vec<SegmentStatus>> {
        self.ask(self.client.get("/v1/segments"))
    }

    /// Streams captured packets to `each` until it breaks or the daemon exits. There are at least
    /// two lines per second.
    ///
    /// # Errors
    /// When the daemon does not answer or refuses, or the connection breaks.
    pub fn capture(
        &self,
        query: &CaptureQuery,
        each: impl FnMut(CaptureLine) -> ControlFlow<()>,
    ) -> Result<()> {
        wait(self.client.lines(&with_query("/v1/capture", query), || (), each))
    }

    /// Sends a probe from a local pod and reports its way.
    ///
    /// # Errors
    /// When the daemon does not answer or the query is invalid.
    pub fn trace(&self, query: &Query) -> Result<Trace> {
        self.ask(self.client.post("/v1/trace", query))
    }

    /// Applies objects, all or none.
    pub fn apply(&self, request: &ApplyRequest) -> Result<Vec<Outcome>> {
        self.write_objects(applied::PATH, request)
    }

    /// Deletes applied objects, all or none.
    pub fn delete(&self, request: &DeleteRequest) -> Result<Vec<Outcome>> {
        self.write_objects(applied::DELETE_PATH, request)
    }

    fn write_objects(
        &self,
        path: &str,
        request: &(impl serde::Serialize + Sync),
    ) -> Result<Vec<Outcome>> {
        let client = self.client.clone().with_answer_timeout(WRITE_TIMEOUT);
        wait(client.post(path, request)).map_err(|error| match error.downcast_ref() {
            Some(ClientError::Refused { status: 400 | 409, message, .. }) => {
                anyhow::anyhow!("nothing was changed:\n{message}")
            }
            _ => error,
        })
    }

    /// Lists the applied objects, with the values of Secrets if `secrets` is set.
    pub fn applied(&self, secrets: bool) -> Result<AppliedList> {
        self.ask(self.client.get(&format!("{}?secrets={secrets}", applied::PATH)))
    }

    /// Returns whether each node has stored this node's applied objects.
    pub fn replication(&self) -> Result<BTreeMap<String, Replication>> {
        self.ask(self.client.get(applied::NODES_PATH))
    }

    /// Supplies the labels of a container that was attached without them.
    pub fn identify(&self, container: &Container) -> Result<()> {
        self.ask(self.client.post(IDENTIFY_PATH, container))
    }

    /// Reports a container's health. Returns whether it is attached.
    pub fn report_health(&self, report: &HealthReport) -> Result<bool> {
        self.ask(self.client.post(HEALTH_PATH, report))
    }

    /// Detaches a host interface.
    ///
    /// # Errors
    /// When the daemon does not answer or refuses.
    pub fn remove_port(&self, device: &str) -> Result<()> {
        let path = format!("/v1/ports/{}", utf8_percent_encode(device, NON_ALPHANUMERIC));
        self.ask(self.client.delete::<Value>(&path)).map(drop)
    }
}

/// Appends a query string with the `fields` that have a value.
fn with_query(path: &str, fields: &impl serde::Serialize) -> String {
    let query = serde_urlencoded::to_string(fields).expect("the fields are text, numbers or flags");
    format!("{path}?{query}")
}

fn wait<T>(answer: impl Future<Output = Result<T, ClientError>>) -> Result<T> {
    Ok(share::tasks::block_on(answer)??)
}
