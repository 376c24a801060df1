//! The kernel fast path with real pods. CI also repeats the traffic, Service and policy tests with it.
//!
//! # Limits
//!
//! - In a full connection table, idle UDP flows make room first. In a full table of verdicts, the pod with the most
//!   loses its oldest. One verdict covers all external addresses that the rules treat alike.
//! - Maglev tables may take 28 MB, and there is room for 65,536 LoadBalancer source ranges. Further Services and
//!   clients start their connections in the switch.
//! - With too many Service addresses and ports, the switch opens all Service connections and forwards the host's
//!   traffic, which `weft status` reports.
//! - The switch sends to peers with another `vxlan_port`, and to IPv6 peers whose route has a smaller MTU than the
//!   path.
//! - The packets of the `vxlan` device belong to no process, so a firewall rule that matches an owner or a cgroup
//!   could drop them. The switch sends instead.
//! - If a pod's egress addresses have several holders, the kernel reaches only the first.
//! - Direct routing stays off where a stateful firewall drops TCP segments of unknown connections, because
//!   connections move to VXLAN and back during a restart.
//! - Running before another program's tc filter needs Linux 6.6. On older kernels, `weft status` reports such a
//!   filter.
//! - If a peer's direct packets arrive from another MAC address, as with some bonding modes, both nodes use VXLAN
//!   for a minute. Each further suspension lasts eight times as long, up to a day.

mod daemon_down;
mod differential;
mod direct;
mod forwarding;
mod handover;
mod host;
mod lifecycle;
mod limits;
mod nested;
mod reconnect;
mod setup;

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use api::fast_path::FastPathStatus;
use aya::maps::{Array, Map, MapData};
use aya::programs::loaded_programs;
use lab::probe::Ping;
use lab::{Lab, LabConfig, UNDERLAY};

use crate::common::place::pod;
use crate::common::service::{Connection, address, serve};
use crate::common::{
    IP, NFT, TestLab, eventually, nft, require_fast_path, require_programs, run, within,
};

const PORT: u16 = 8080;
const TC: (&str, &str) = ("tc", "iproute2");
const REQUIRED: &str = "[fast_path]\nmode = \"required\"\n";
const RANGES: &str = "[services]\nranges = [\"10.96.0.0/12\", \"fd00:10:96::/112\"]\n";
const SERVICE: [&str; 2] = ["10.96.0.80:80", "[fd00:10:96::80]:80"];
const PATIENCE: Duration = Duration::from_secs(20);

/// Two nodes with two pods each, and a Service for `n2-p1`. `extra` is added to every node's file.
fn cluster(name: &str, extra: &str) -> TestLab {
    start(LabConfig {
        nodes: 2,
        extra: format!("{REQUIRED}{RANGES}{extra}"),
        ..LabConfig::new(name)
    })
}

fn start(config: LabConfig) -> TestLab {
    require_fast_path();
    require_programs(&[IP, TC]);
    let lab = TestLab::up(config);
    for (_, pod) in lab.state().pods() {
        serve(&lab, &pod.name, PORT);
    }
    select(&lab, "n2-p1");
    for service in SERVICE {
        connect(&lab, "n1-p1", service.parse().unwrap());
    }
    lab
}

/// Makes `endpoint` the Service's only endpoint.
fn select(lab: &Lab, endpoint: &str) {
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: lab}}, spec: {{\
         ipFamilyPolicy: RequireDualStack, clusterIPs: [10.96.0.80, 'fd00:10:96::80'], \
         selector: {{lab/pod: {endpoint}}}, ports: [{{name: tcp, port: 80, targetPort: {PORT}}}, \
         {{name: udp, port: 80, targetPort: {PORT}, protocol: UDP}}]}}}}"
    );
    write(lab, "service.yaml", &service);
}

/// Writes a Service with session affinity and the NodePort 30081, and returns its address.
fn sticky_service(lab: &Lab, pods: &[&str]) -> SocketAddr {
    let addresses =
        Vec::from_iter(pods.iter().map(|pod| format!("{{ip: {}}}", server(lab, pod, true).ip())))
            .join(", ");
    let ports =
        |port: &str| format!("[{{name: tcp, {port}}}, {{name: udp, protocol: UDP, {port}}}]");
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: sticky, namespace: lab}}, spec: {{type: NodePort, \
         clusterIP: 10.96.0.81, sessionAffinity: ClientIP, ports: {}}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: sticky, namespace: lab}}, \
         subsets: [{{addresses: [{addresses}], ports: {}}}]}}",
        ports("port: 80, nodePort: 30081"),
        ports(&format!("port: {PORT}"))
    );
    write(lab, "sticky.yaml", &service);
    ([10, 96, 0, 81], 80).into()
}

/// Isolates every pod, and allows connections from `client` only.
fn allow_only(lab: &Lab, client: &str) {
    let policy = format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: only, namespace: lab}}, \
         spec: {{podSelector: {{}}, ingress: [{{from: [{{podSelector: {{matchLabels: {{lab/pod: {client}}}}}}}]}}]}}}}"
    );
    let generations = || {
        lab.nodes().iter().map(|node| lab.admin(&node.name).unwrap().policies().unwrap().generation)
    };
    let before: Vec<_> = generations().collect();
    write(lab, "policy.yaml", &policy);
    eventually("the policy applies", || generations().zip(&before).all(|(now, old)| now != *old));
}

fn write(lab: &Lab, name: &str, text: &str) {
    let new = lab.dir().join("new.yaml");
    fs::write(&new, text).unwrap();
    fs::rename(new, lab.manifests().join(name)).unwrap();
}

/// Adds `rule` to the wire, for the frames that `n1` sends.
fn filter_wire(lab: &Lab, rule: &str) {
    require_programs(&[NFT]);
    let chain = format!("chain in {{ type filter hook ingress device n1 priority 0; {rule}; }}");
    nft(&lab.namespace(UNDERLAY).unwrap(), &format!("table netdev wire {{ {chain}; }}"));
}

fn status(lab: &Lab, node: &str) -> FastPathStatus {
    lab.admin(node).unwrap().fast_path().unwrap()
}

/// Opens an array of the programs of `node`, as a successor would find it.
fn array<T: aya::Pod>(lab: &Lab, node: &str, name: &str) -> Array<MapData, T> {
    Map::Array(map(lab, node, name)).try_into().unwrap()
}

/// The same for any kind of map.
fn map(lab: &Lab, node: &str, name: &str) -> MapData {
    require_programs(&[IP, TC]);
    let host = lab.namespace(node).unwrap();
    let links = run(&host, "ip -brief link show type vxlan");
    let vxlan = links.split_whitespace().next().unwrap();
    let filter = run(&host, &format!("tc filter show dev {vxlan} ingress"));
    let id = filter.split_whitespace().skip_while(|word| *word != "id").nth(1).unwrap();
    let program =
        loaded_programs().flatten().find(|program| program.id().to_string() == id).unwrap();
    let mut maps =
        program.map_ids().unwrap().unwrap().into_iter().map(|id| MapData::from_id(id).unwrap());
    maps.find(|map| map.info().unwrap().name() == name.as_bytes()).unwrap()
}

fn server(lab: &Lab, name: &str, is_ipv4: bool) -> SocketAddr {
    SocketAddr::new(address(&pod(lab, name).addresses, is_ipv4), PORT)
}

#[track_caller]
fn connect(lab: &Lab, from: &str, to: SocketAddr) -> Connection {
    within(PATIENCE, || Connection::open(&lab.namespace(from).unwrap(), to))
}

fn reaches(lab: &Lab, from: &str, to: &str) -> bool {
    let ping = |address| Ping::new(address).run(&lab.namespace(from).unwrap()).unwrap().is_ok();
    pod(lab, to).addresses.into_iter().all(ping)
}

/// Repeats `exchange`, a request and its response, until the kernels of `nodes` forward it.
#[track_caller]
fn until_cached(lab: &Lab, nodes: &[&str], mut exchange: impl FnMut()) {
    const ROUNDS: u64 = 20;
    eventually("the kernel forwards the flow", || {
        let before: Vec<_> = nodes.iter().map(|node| status(lab, node).packets).collect();
        (0..ROUNDS).for_each(|_| exchange());
        nodes
            .iter()
            .zip(before)
            .all(|(node, before)| status(lab, node).packets >= before + 2 * ROUNDS)
    });
}

fn is_blocked(lab: &Lab, from: &str, to: SocketAddr) -> bool {
    Connection::open_within(&lab.namespace(from).unwrap(), to, Duration::from_secs(1)).is_err()
}

/// Waits until the kernel of `node` forwards a connection from its first packet.
fn until_opened_in_kernel(lab: &Lab, node: &str, from: &str, to: SocketAddr) {
    let mut open = Vec::new();
    eventually("the kernel opens the connection", || {
        let before = status(lab, node).packets;
        open.push(connect(lab, from, to));
        status(lab, node).packets >= before + 5
    });
}
