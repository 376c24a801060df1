//! The cost of domain policies and egress addresses, beside the same cluster without them.
//!
//! ```console
//! # cargo bench --bench egress
//! # cargo bench --bench egress -- --fast-path required --only lookup --rounds 15
//! ```
//!
//! Both clusters run at once and are measured in turn. Needs root.

// A benchmark stops at the first failure and prints its table.
#![allow(clippy::unwrap_used, clippy::print_stdout)]
#![allow(clippy::disallowed_methods, reason = "it measures over fixed periods")]

use std::cell::Cell;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use lab::probe::{Amount, Transfer};
use lab::{Lab, LabConfig, Labs, Namespace, WORLD, sandbox};
use socket2::SockRef;
use test_support::common::service::{ask_at_length, serve, udp, udp_socket};
use test_support::common::{eventually, spread};

const EXTERNAL: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 10));
const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 77, 250));
const ROUND: Duration = Duration::from_millis(700);

const OBJECTS: &str = "\
{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: names}, spec: {tier: Admin, priority: 1, \
subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: named}}}, \
egress: [{action: Accept, to: [{domainNames: ['*.bench.test']}]}, {action: Deny, to: [{networks: [0.0.0.0/0]}]}]}}\n---\n\
{apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {name: billing}, spec: {addresses: [192.168.77.250], \
namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: billing}}, \
nodeSelector: {matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [n1]}]}}}";

/// Benchmark domain policies and egress addresses.
#[derive(Debug, Parser)]
struct Options {
    /// The values of `[fast_path] mode` to measure
    #[arg(long, value_delimiter = ',', default_value = "required,off")]
    fast_path: Vec<String>,
    /// Run only the measurements whose name contains this text
    #[arg(long, default_value = "")]
    only: String,
    /// Number of rounds
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Passed by cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

struct Cluster {
    lab: Lab,
    has_features: bool,
    /// Pods on n1: one under the domain policy, one with the egress address, and one with neither.
    named: Namespace,
    selected: Namespace,
    other: Namespace,
    /// A pod on the holder that is not selected.
    beside_address: Namespace,
    /// The number of names that have been looked up.
    names: Cell<u32>,
}

/// A name, its unit, and a function that returns the value.
type Measurement = (&'static str, &'static str, fn(&Cluster) -> f64);

const MEASUREMENTS: [Measurement; 6] = [
    ("lookup, cached", "us", |cluster| cluster.lookup_us(|number| number % 100)),
    ("lookup, new name", "us", |cluster| cluster.lookup_us(|number| number)),
    ("other pod, TCP out", "Gbit/s", |cluster| cluster.gbit_per_s(&cluster.other)),
    ("other pod on the holder, TCP out", "Gbit/s", |cluster| {
        cluster.gbit_per_s(&cluster.beside_address)
    }),
    ("other pod, connections out", "1000/s", Cluster::connection_rate),
    ("TCP through the holder", "Gbit/s", |cluster| {
        cluster.gbit_per_s(if cluster.has_features {
            &cluster.selected
        } else {
            &cluster.beside_address
        })
    }),
];

fn main() {
    let options = Options::parse();
    if !sandbox::is_privileged() {
        return println!("not run: this needs root");
    }
    let place = tempfile::Builder::new().prefix("weft-bench-").tempdir_in("/tmp").unwrap();
    for mode in &options.fast_path {
        println!("fast path {mode}: without the features, with them, and the median ratio [range]");
        let mut clusters = [false, true]
            .map(|has_features| Cluster::up(&Labs::under(place.path()), mode, has_features));
        for (name, unit, measure) in
            MEASUREMENTS.iter().filter(|(name, ..)| name.contains(&options.only))
        {
            let rounds = Vec::from_iter((0..options.rounds).map(|round| {
                let mut values = [0.0; 2];
                for ix in [round % 2, 1 - round % 2] {
                    values[ix] = measure(&clusters[ix]);
                }
                values
            }));
            let [without, with] =
                [0, 1].map(|ix| spread(rounds.iter().map(|values| values[ix]))[1]);
            let [min, ratio, max] = spread(rounds.iter().map(|[without, with]| with / without));
            println!(
                "  {name:<34}{without:>7.1}{with:>7.1} {unit:<7}{ratio:>5.2} [{min:.2}, {max:.2}]"
            );
        }
        if "failover".contains(&options.only) {
            let [min, median, max] = spread((0..5).map(|_| clusters[1].failover_s()));
            println!("  failover after a crash {median:.2} s [{min:.2}, {max:.2}]");
        }
        clusters.into_iter().for_each(|cluster| cluster.lab.down().unwrap());
    }
}

impl Cluster {
    fn up(labs: &Labs, mode: &str, has_features: bool) -> Self {
        let config = LabConfig {
            extra: format!(
                "[fast_path]\nmode = '{mode}'\n[dns]\nupstreams = ['{EXTERNAL}:5353']\nresolv_conf = '/dev/null'\n"
            ),
            pods_per_node: 0,
            program: Some(PathBuf::from(env!("CARGO_BIN_EXE_weft"))),
            ..LabConfig::new(if has_features { "with" } else { "without" })
        };
        let mut lab = Lab::up(labs, config).unwrap();
        let world = lab.namespace(WORLD).unwrap();
        serve(&lab, WORLD, 80);
        start_upstream(&world);
        let listener = world.run(|| TcpListener::bind((EXTERNAL, 81))).unwrap().unwrap();
        thread::spawn(move || listener.incoming().for_each(drop));
        if has_features {
            fs::write(lab.manifests().join("objects.yaml"), OBJECTS).unwrap();
            eventually("the address has a holder", || holder(&lab).is_some());
        }
        let holder = holder(&lab).unwrap_or_else(|| "n2".to_owned());
        let [named, selected, other, beside_address] =
            [("n1", "named"), ("n1", "billing"), ("n1", "lab"), (&holder, "lab")].map(
                |(node, namespace)| {
                    let pod = lab.add_pod_as(node, namespace, [].into()).unwrap();
                    lab.namespace(&pod).unwrap()
                },
            );
        let is_ready = || {
            udp(&selected, (EXTERNAL, 80).into())
                .is_ok_and(|answer| (answer.seen == ADDRESS) == has_features)
        };
        eventually("the selected pod has its address", is_ready);
        Self { lab, has_features, named, selected, other, beside_address, names: Cell::new(0) }
    }

    /// Returns the median time of a lookup. Like a resolver library, each uses a new socket.
    fn lookup_us(&self, name_of: fn(u32) -> u32) -> f64 {
        let first = self.names.get();
        let look_up = move |number: u32| {
            let mut message = Message::query();
            message.metadata.recursion_desired = true;
            let name = Name::from_ascii(format!("{}.bench.test.", name_of(number))).unwrap();
            let query = message.add_query(Query::query(name, RecordType::A)).to_vec().unwrap();
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
            let started = Instant::now();
            socket.send_to(&query, "10.96.0.10:53").unwrap();
            assert!(socket.recv(&mut [0; 512]).unwrap() > query.len());
            started.elapsed().as_secs_f64() * 1e6
        };
        self.names.set(first + 2000);
        self.named.run(|| spread((first..first + 2000).map(look_up))[1]).unwrap()
    }

    fn gbit_per_s(&self, from: &Namespace) -> f64 {
        let transfer = Transfer { amount: Amount::For(ROUND), verify: false };
        transfer.run(from, &self.lab.namespace(WORLD).unwrap(), EXTERNAL).unwrap().bits_per_s()
            / 1e9
    }

    fn connection_rate(&self) -> f64 {
        let connect = || {
            let started = Instant::now();
            let stream = TcpStream::connect(SocketAddr::new(EXTERNAL, 81)).unwrap();
            // A reset frees the ports at once.
            SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
            drop(stream);
            started.elapsed().as_secs_f64()
        };
        self.other.run(|| 1e-3 / spread((0..3000).map(|_| connect()))[1]).unwrap()
    }

    /// Returns the time from the crash of the holder to the first reply through its successor.
    fn failover_s(&mut self) -> f64 {
        let (node, socket) = (
            holder(&self.lab).unwrap(),
            udp_socket(&self.selected, (EXTERNAL, 80).into()).unwrap(),
        );
        socket.set_read_timeout(Some(Duration::from_millis(10))).unwrap();
        let crashed = Instant::now();
        self.lab.cut(&node).unwrap();
        self.lab.kill(&node).unwrap();
        while ask_at_length(&socket, 3).is_err() {
            assert!(crashed.elapsed() < Duration::from_secs(20), "no node took over");
        }
        let outage = crashed.elapsed().as_secs_f64();
        self.lab.heal(&node).unwrap();
        self.lab.start(&node).unwrap();
        // A starting node defers to the others for five seconds.
        thread::sleep(Duration::from_secs(6));
        outage
    }
}

fn holder(lab: &Lab) -> Option<String> {
    lab.admin("n1").unwrap().egress_addresses().unwrap().pop()?.addresses.pop()?.holder
}

/// Answers each query for `NUMBER.bench.test` with an address of its own.
fn start_upstream(world: &Namespace) {
    let socket = world.run(|| UdpSocket::bind((EXTERNAL, 5353))).unwrap().unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 1500];
        while let Ok((len, client)) = socket.recv_from(&mut buffer) {
            let mut message = Message::from_vec(&buffer[..len]).unwrap().into_response();
            let name = message.queries[0].name().clone();
            let number = name.to_ascii().split('.').next().unwrap().parse::<u32>();
            let address = number.map(|number| Ipv4Addr::from_bits(0x6440_0000 + number));
            message.add_answers(
                address.map(|address| Record::from_rdata(name, 3600, RData::A(address.into()))),
            );
            socket.send_to(&message.to_vec().unwrap(), client).unwrap();
        }
    });
}
