//! The Service step: DNS lookup and load balancing over endpoints on two nodes.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::services::FlowsQuery;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use lab::probe::{EchoServer, tcp_seen_as};
use lab::{Family, Interrupt, Lab, Namespace, Wait, address_of};
use serde::Serialize;

use super::DEADLINE;
use super::measure::Endpoint;
use super::progress::Outcome;

/// The Service's namespace, which is also that of the lab's pods.
const NAMESPACE: &str = "lab";
const NAME: &str = "web";
const PORT: u16 = 80;

/// Number of connections to the Service.
const CONNECTIONS: usize = 40;

/// Time after which an unanswered DNS query is retried.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of the Service step.
#[derive(Debug, Clone, Serialize)]
pub(super) struct ServiceShown {
    /// The name that the client looked up.
    pub(super) name: String,
    /// The ClusterIP that the DNS server returned.
    pub(super) address: IpAddr,
    /// The Service's port.
    pub(super) port: u16,
    /// The pod that connected.
    pub(super) client: String,
    /// Number of connections per endpoint pod.
    pub(super) served: BTreeMap<String, usize>,
    /// Number of connections whose source address was rewritten.
    pub(super) rewritten: usize,
}

/// Creates the Service, resolves its name from a pod, and connects to it.
pub(super) fn show(
    lab: &Lab,
    endpoints: &[Endpoint],
    interrupt: &Interrupt,
    outcome: &mut Outcome,
) -> Result<ServiceShown> {
    let pods: Vec<&Endpoint> = endpoints.iter().filter(|endpoint| endpoint.is_pod).collect();
    let first = pods.first().context("the lab has no pods")?;
    let second =
        pods.iter().find(|pod| pod.node != first.node).context("the lab has only one node")?;
    let backends = [*first, *second];
    let is_client = |pod: &&&Endpoint| backends.iter().all(|backend| backend.name != pod.name);
    // Without a third pod the client is also an endpoint, and some connections are hairpinned.
    let client = pods.iter().find(is_client).unwrap_or(first);

    let mut servers = Vec::new();
    let mut manifest = format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: {NAME}, namespace: {NAMESPACE}}}\n\
         spec: {{ports: [{{name: http, port: {PORT}}}]}}\n"
    );
    for backend in backends {
        let address =
            address_of(&backend.addresses, Family::V4).context("the pod has no IPv4 address")?;
        let server = EchoServer::start(backend.namespace(), address)
            .with_context(|| format!("listening in {}", backend.name))?;
        manifest.push_str(&format!(
            "---\napiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata:\n  name: {pod}\n  \
             namespace: {NAMESPACE}\n  labels: {{kubernetes.io/service-name: {NAME}}}\n\
             addressType: IPv4\nports: [{{name: http, port: {port}}}]\nendpoints:\n\
             - {{addresses: [{address}], nodeName: {node}, targetRef: {{kind: Pod, name: {pod}, \
             namespace: {NAMESPACE}}}}}\n",
            pod = backend.name,
            node = backend.node,
            port = server.port(),
        ));
        servers.push(server);
    }
    let file = lab.manifests().join("demo.yaml");
    fs::write(&file, manifest).with_context(|| format!("writing {}", file.display()))?;

    let admin = lab.admin(&client.node)?;
    interrupt.wait_for(DEADLINE, || {
        let known = admin.endpoints()?.into_iter().filter(|end| end.ready).count();
        Ok(match known == backends.len() {
            true => Wait::Done(()),
            false => Wait::NotYet(format!("{} knows {known} endpoints", client.node)),
        })
    })?;
    let status = admin.dns()?.context("the node has no DNS server")?;
    let server = status.addresses.first().copied().context("the DNS server has no address")?;
    let name = format!("{NAME}.{NAMESPACE}.svc.{}", status.domain.trim_end_matches('.'));
    let address = interrupt.wait_for(DEADLINE, || {
        Ok(match look_up(client.namespace(), server, &name)? {
            Some(address) => Wait::Done(address),
            None => Wait::NotYet(format!("{name} has no address yet")),
        })
    })?;

    let mut shown = ServiceShown {
        name,
        address,
        port: PORT,
        client: client.name.clone(),
        served: BTreeMap::new(),
        rewritten: 0,
    };
    for _ in 0..CONNECTIONS {
        interrupt.check()?;
        let seen = tcp_seen_as(client.namespace(), SocketAddr::new(address, PORT))
            .with_context(|| format!("connecting from {} to {}", client.name, shown.name))?;
        // The port may change, if it resembles that of a connection that has just closed.
        shown.rewritten += usize::from(seen.seen.ip() != seen.own.ip());
    }
    let query = FlowsQuery {
        service: Some(format!("{NAMESPACE}/{NAME}")),
        client: Some(format!("{NAMESPACE}/{}", client.name)),
        ..FlowsQuery::default()
    };
    for flow in admin.flows(&query)?.flows {
        let pod = flow.endpoint_pod.unwrap_or_else(|| flow.endpoint.to_string());
        let pod = pod.trim_start_matches("lab/").to_owned();
        *shown.served.entry(pod).or_default() += 1;
    }
    fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
    drop(servers);

    outcome.require(shown.served.len() == backends.len(), || {
        format!("an endpoint received no connections: {:?}", shown.served)
    });
    let is_hairpin = backends.iter().any(|backend| backend.name == client.name);
    outcome.require(shown.rewritten == 0 || is_hairpin, || {
        format!("{} connections had their source address rewritten", shown.rewritten)
    });
    let served: Vec<String> =
        shown.served.iter().map(|(pod, count)| format!("{pod} {count}")).collect();
    outcome.detail = format!("{} is {address}; {}", shown.name, served.join(", "));
    Ok(shown)
}

/// Queries `server` for the A record of `name`. Returns `None` if the query should be retried.
fn look_up(namespace: &Namespace, server: IpAddr, name: &str) -> Result<Option<IpAddr>> {
    let mut request = Message::new(1, MessageType::Query, OpCode::Query);
    request.metadata.recursion_desired = true;
    request.add_query(Query::query(Name::from_ascii(format!("{name}."))?, RecordType::A));
    let request = request.to_vec()?;
    let mut buffer = [0; 1500];
    let answer = namespace.run(|| {
        let socket = UdpSocket::bind(("0.0.0.0", 0))?;
        socket.connect((server, dns::PORT))?;
        socket.set_read_timeout(Some(QUERY_TIMEOUT))?;
        socket.send(&request)?;
        socket.recv(&mut buffer)
    })?;
    if answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
        return Ok(None);
    }
    let len = answer.with_context(|| format!("querying {server} for {name}"))?;
    let answer = Message::from_vec(&buffer[..len])?;
    let code = answer.metadata.response_code;
    if code == ResponseCode::NXDomain || code == ResponseCode::ServFail {
        // The DNS server has not loaded the Service yet.
        return Ok(None);
    }
    if code != ResponseCode::NoError {
        bail!("{server} returned {code} for {name}");
    }
    Ok(answer.answers.iter().find_map(|record| {
        let RData::A(address) = &record.data else { return None };
        Some(IpAddr::V4(address.0))
    }))
}
