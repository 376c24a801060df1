//! Latency and memory of Service updates at scale, from the changed object to the workers' tables.
//! To print the measurements:
//!
//! `cargo test --release -p weft --test scale -- --nocapture`

// This test prints its measurements.
#![allow(clippy::print_stdout)]
// Clippy's test exemption covers only `#[test]` functions, not their helpers.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use conf::cluster::parse::parse;
use conf::cluster::{Change, ClusterState, Delta, ObjectName, PodFact};
use cpu_time::CpuTime;
use dns::directory::Directory;
use dns::names;
use plan::compile::endpoints::NodeContext;
use plan::compile::services::ServiceTables;
use plan::compile::{self, Inputs};
use test_support::cpu_time;
use vswitch::mac::Mac;
use vswitch::policy::{Established, PolicyTable};
use vswitch::service::{Family, ServiceTable};
use vswitch::tables::{Awaited, Node, Tables};

const ENDPOINTS: u32 = 5;

/// Number of Services. Debug builds use fewer to stay fast.
const SERVICES: u32 = if cfg!(debug_assertions) { 2_000 } else { 50_000 };

/// Number of measured changes of each kind.
const CHANGES: u32 = 500;

/// Time limit for one change. The specified limit applies to optimised builds.
const CHANGE_MAX: Duration = Duration::from_millis(if cfg!(debug_assertions) { 500 } else { 10 });

fn manifest(services: impl Iterator<Item = u32>, affinity: &str) -> String {
    let mut text = String::new();
    for number in services {
        write!(
            text,
            "apiVersion: v1\nkind: Service\nmetadata: {{name: s{number}, namespace: n{}}}\n\
             spec: {{selector: {{app: s{number}}}, sessionAffinity: {affinity}, \
             ports: [{{name: http, port: 80, targetPort: 8080}}]}}\n---\n",
            number % 100
        )
        .unwrap();
    }
    text
}

fn pod(service: u32, endpoint: u32, address: u32) -> PodFact {
    PodFact {
        id: ObjectName::new(format!("n{}", service % 100), format!("s{service}-{endpoint}")),
        node: format!("node{}", service % 1000).into(),
        addresses: Box::new([IpAddr::V4(Ipv4Addr::from_bits(0x0b00_0000 + address))]),
        labels: [("app".to_owned(), format!("s{service}"))].into_iter().collect(),
        host_network: false,
        since_ms: 0,
    }
}

/// A node's cluster state and the tables built from it.
struct ControlPlane {
    state: ClusterState,
    names: Directory,
    services: ServiceTables,
    table: Arc<ServiceTable>,
    tables: Arc<Tables>,
}

impl ControlPlane {
    fn new() -> Self {
        let place = NodeContext { node: "node0".into(), ..NodeContext::default() };
        let ranges = ["10.96.0.0/12".parse().unwrap()];
        let pods = ["11.0.0.0/8".parse().unwrap()];
        let table = Arc::new(ServiceTable::empty());
        Self {
            state: ClusterState::default(),
            names: Directory::default(),
            services: ServiceTables::new(place, &ranges, &pods, Vec::new()),
            tables: Arc::new(compile_tables(&table)),
            table,
        }
    }

    /// Applies changes as the control plane does, up to the table swap.
    fn change(&mut self, changes: impl IntoIterator<Item = Change>) -> Delta {
        let delta = self.state.apply(changes);
        names::update(&mut self.names, &self.state, &delta);
        self.table = self.services.update(&self.state, &delta.services, Vec::new());
        self.tables = Arc::new(compile_tables(&self.table));
        delta
    }
}

fn compile_tables(services: &Arc<ServiceTable>) -> Tables {
    let inputs = Inputs {
        generation: 1,
        node: Node {
            vtep_mac: Mac::HOST,
            gateway_v4: Some([11, 0, 0, 1].into()),
            gateway_v6: None,
            underlay: Some([192, 0, 2, 1].into()),
            vxlan_port: 4789,
            gossip_port: 7946,
        },
        ranges: vec!["11.0.0.0/8".parse().unwrap()],
        awaited: Awaited::Nobody,
        host_mtu: Some(1450),
        pods: Vec::new(),
        peers: Vec::new(),
        services: Arc::clone(services),
        policies: Arc::new(PolicyTable::off()),
        established: Established::default(),
    };
    compile::compile(inputs).0
}

fn resident_mb() -> u64 {
    let text = fs::read_to_string("/proc/self/statm").unwrap();
    text.split(' ').nth(1).unwrap().parse::<u64>().unwrap() * 4096 / 1_000_000
}

fn time(run: impl FnOnce()) -> Duration {
    let start = CpuTime::now();
    run();
    start.elapsed()
}

fn report(what: &str, mut times: Vec<Duration>) {
    times.sort();
    let at = |percent: usize| times[times.len() * percent / 100];
    println!("{what}: median {:?}, p99 {:?}, most {:?}", at(50), at(99), times[times.len() - 1]);
    assert!(at(99) < CHANGE_MAX, "{what}: {:?}", at(99));
}

#[test]
fn service_changes_apply_quickly_at_scale() {
    let before = resident_mb();
    let mut control = ControlPlane::new();
    let loading = time(|| {
        let files = parse(&manifest(0..SERVICES, "None"));
        let services = files.accepted.into_iter().map(|found| Change::Set(found.object));
        let pods = (0..SERVICES).flat_map(|service| {
            (0..ENDPOINTS).map(move |ix| Change::SetPod(pod(service, ix, service * ENDPOINTS + ix)))
        });
        control.change(services.chain(pods));
    });
    assert_eq!(control.table.services().count(), SERVICES as usize);
    println!(
        "{SERVICES} Services x {ENDPOINTS} endpoints: loaded in {loading:?}; objects, names and the switch's table \
         take {} MB",
        resident_mb() - before
    );
    let of_switch: usize = control.table.services().map(vswitch::service::Service::size).sum();
    println!("of these, Services in the switch's table: {} MB", of_switch / 1_000_000);

    let some =
        |turn: u32| (0..CHANGES).map(move |ix| (ix * (SERVICES / CHANGES) + turn) % SERVICES);
    let mut times = Vec::new();
    for service in some(0) {
        let moved = pod(service, 0, 5_000_000 + service);
        let address = moved.addresses[0];
        times.push(time(|| drop(control.change([Change::SetPod(moved)]))));
        let name = format!("n{}/s{service}:http", service % 100);
        let found = control.tables.services().service(&name, Family::V4).unwrap();
        assert!(found.endpoint(address, 8080).is_some());
    }
    report("pod address changed", times);

    let mut times = Vec::new();
    for service in some(1) {
        let object = parse(&manifest(service..=service, "ClientIP")).accepted.remove(0).object;
        times.push(time(|| drop(control.change([Change::Set(object)]))));
    }
    report("Service field changed", times);

    let mut times = Vec::new();
    for service in some(2) {
        let object = parse(&manifest(service..=service, "None")).accepted.remove(0).object;
        let key = object.key();
        times.push(time(|| drop(control.change([Change::Remove(key)]))));
        times.push(time(|| drop(control.change([Change::Set(object)]))));
    }
    report("Service removed or added", times);
    let all: BTreeSet<_> =
        control.table.services().map(|service| service.name().to_owned()).collect();
    assert_eq!(all.len(), SERVICES as usize);
}
