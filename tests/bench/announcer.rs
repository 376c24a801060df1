//! The CPU time of idle daemons that announce many LoadBalancer IPs, and the time to fail over.
//!
//! ```console
//! # cargo bench --bench announcer
//! # cargo bench --bench announcer -- --ipv6 --fast-path
//! # cargo bench --bench announcer -- --kubernetes
//! ```
//!
//! Three nodes share the addresses, each of which has its own Service. Needs root.

// A benchmark stops at the first failure and prints its table.
#![allow(clippy::unwrap_used, clippy::print_stdout)]
#![allow(clippy::disallowed_methods, reason = "it measures over fixed periods")]

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use lab::{Lab, LabConfig, Labs, UNDERLAY, sandbox};
use serde_json::{Value, json};
use test_support::apiserver::{ApiServer, Store};

const COUNTS: [usize; 2] = [0, 2000];
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The time for the startup period and the repeated announcements to end.
const SETTLE: Duration = Duration::from_secs(15);
const WINDOW: Duration = Duration::from_secs(60);

const CONFIG: &str = "[services]\nranges = ['10.96.0.0/12', 'fd00:10:96::/112']\n\
                      [pools.bench]\naddresses = ['198.18.0.0/20', '2001:db8:18::/112']\n";

fn main() -> ExitCode {
    if !sandbox::is_privileged() {
        println!("not run: this needs root");
        return ExitCode::SUCCESS;
    }
    let has_flag = |name: &str| std::env::args().any(|flag| flag == name);
    let family = if has_flag("--ipv6") { "IPv6" } else { "IPv4" };
    let mode = if has_flag("--fast-path") { "required" } else { "off" };
    let place = tempfile::Builder::new().prefix("weft-bench-").tempdir_in("/tmp").unwrap();
    let kubeconfig = has_flag("--kubernetes").then(|| place.path().join("kubeconfig"));
    let config = LabConfig {
        extra: format!("{CONFIG}[fast_path]\nmode = '{mode}'\n"),
        nodes: 0,
        pods_per_node: 0,
        ipv6: kubeconfig.is_none(),
        objects: (kubeconfig.as_ref())
            .map(|path| format!("source = 'kubernetes'\nkubeconfig = '{}'", path.display())),
        program: Some(PathBuf::from(env!("CARGO_BIN_EXE_weft"))),
        ..LabConfig::new("announcer")
    };
    let mut lab = Lab::up(&Labs::under(place.path()), config).unwrap();
    let api = kubeconfig.map(|path| start_api_server(&lab, &path));
    lab.add_nodes(3).unwrap();
    lab.add_pod("n1").unwrap();
    for count in COUNTS {
        let services = (0..count).map(|ix| service(ix, family));
        match &api {
            Some((store, _)) => services.for_each(|service| store.set("services", &service)),
            None => {
                let text = String::from_iter(services.map(|service| format!("---\n{service}\n")));
                fs::write(lab.manifests().join("services.yaml"), text).unwrap();
            }
        }
        wait_until(|| NODES.iter().all(|node| announced(&lab, node, "n") == Some(count)));
        thread::sleep(SETTLE);
        let before = NODES.map(|node| cpu_time(&lab, node));
        thread::sleep(WINDOW);
        for (node, before) in NODES.into_iter().zip(before) {
            let share = (cpu_time(&lab, node) - before).div_duration_f64(WINDOW) * 100.0;
            let held = announced(&lab, node, node).unwrap();
            println!(
                "{count:>5} {family} addresses: {node} holds {held:>4} and uses {share:.2}% of a core"
            );
        }
    }
    lab.kill("n3").unwrap();
    let killed = Instant::now();
    wait_until(|| NODES[..2].iter().all(|node| announced(&lab, node, "n3") == Some(0)));
    println!("n3's addresses were seen to have moved after {:.1?}", killed.elapsed());
    lab.down().unwrap();
    ExitCode::SUCCESS
}

/// Returns a Service that already has its addresses.
fn service(ix: usize, family: &str) -> Value {
    let (high, low) = (ix / 250 + 1, ix % 250 + 1);
    let [cluster_ip, address] = match family {
        "IPv4" => ["10.96", "198.18"].map(|start| format!("{start}.{high}.{low}")),
        _ => ["fd00:10:96", "2001:db8:18"].map(|start| format!("{start}::{:x}", ix + 256)),
    };
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("s{ix}"), "namespace": "lab"},
        "spec": {"type": "LoadBalancer", "clusterIP": cluster_ip, "allocateLoadBalancerNodePorts": false,
                 "selector": {"lab/pod": "n1-p1"}, "ports": [{"port": 80}]},
        "status": {"loadBalancer": {"ingress": [{"ip": address}]}}
    })
}

/// Starts the mock API server on the lab's router, with the Node objects.
fn start_api_server(lab: &Lab, kubeconfig: &Path) -> (Store, ApiServer) {
    let store = Store::new(1);
    for (number, name) in (1..).zip(NODES) {
        let address = json!({"type": "InternalIP", "address": format!("192.168.77.{number}")});
        let node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
            "spec": {"podCIDRs": [format!("10.244.{number}.0/24")]}, "status": {"addresses": [address]}
        });
        store.set("nodes", &node);
    }
    let bind = || TcpListener::bind("192.168.77.254:6443");
    let listener = lab.namespace(UNDERLAY).unwrap().run(bind).unwrap().unwrap();
    let server = ApiServer::serve(store.clone(), listener).unwrap();
    fs::write(kubeconfig, server.kubeconfig()).unwrap();
    (store, server)
}

/// Counts the addresses that, according to `node`, are held by a node whose name starts with `holder`.
/// Returns `None` while the daemon is too busy to answer.
fn announced(lab: &Lab, node: &str, holder: &str) -> Option<usize> {
    let listing = lab.admin(node).unwrap().objects().ok()?;
    let (notes, text) = (
        listing.accepted.iter().flat_map(|object| &object.notes),
        format!("announced by {holder}"),
    );
    Some(notes.filter(|note| note.contains(&text)).count())
}

fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !condition() {
        assert!(Instant::now() < deadline, "the nodes did not agree in time");
        thread::sleep(Duration::from_millis(100));
    }
}

/// Returns the time for which the threads of a node's daemon have run.
fn cpu_time(lab: &Lab, node: &str) -> Duration {
    let pid = lab.state().node(node).unwrap().daemon.as_ref().unwrap().pid;
    // Fields 14 and 15, in ticks of 10 ms (proc_pid_stat(5)). They include threads that have ended.
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let ticks = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
    Duration::from_millis(10 * ticks.map(|count| count.parse::<u64>().unwrap()).sum::<u64>())
}
