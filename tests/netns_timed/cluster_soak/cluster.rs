//! The cluster under test: three nodes, each with a stable pod and a changing one, every kind of
//! frontend, and an Ingress proxy on `n1`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::process::Child;
use std::thread;
use std::time::Instant;

use weft::lab::{Family, LabConfig, Namespace, Plan, UNDERLAY, WORLD};

use super::egress::EgressControl;
use super::exchange::{Dependency, Exchange, Route, Transport, serve_http};
use super::operations::{Mode, Operation, Policy, SecondHost};
use super::router;
use crate::common::place::{add_pod_with_host_port, pod};
use crate::common::service::{address, serve};
use crate::common::{TestLab, daemon, nft, run};
use crate::group::Group;

pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The port of every server, and the host port of the stable pods.
pub(super) const PORT: u16 = 8080;
pub(super) const HOST_PORT: u16 = 18_080;

/// The host port of the changing pods, which also send from it.
pub(super) const PEER_PORT: u16 = 5060;

/// The cluster IPs of the Services: for all stable pods, for the one on `n2`, with session affinity,
/// and for the changing pods.
pub(super) const WEB: [&str; 2] = ["10.96.0.80:80", "[fd00:10:96::80]:80"];
pub(super) const SINGLE: &str = "10.96.0.81:80";
pub(super) const STICKY: &str = "10.96.0.82:80";
pub(super) const CHANGING: &str = "10.96.0.83:80";

/// The other frontends of the stable pods. The second NodePort has `externalTrafficPolicy: Local`.
pub(super) const NODE_PORTS: [u16; 2] = [30_080, 30_082];
pub(super) const LOAD_BALANCER: &str = "192.168.77.240:80";
pub(super) const EXTERNAL_IP: &str = "192.168.77.2:80";
pub(super) const INGRESS: &str = "192.168.77.1:80";

/// The named pools, each with its only address.
pub(super) const POOLS: [(&str, &str); 2] =
    [("near", "192.168.77.241:80"), ("named", "192.168.77.242:80")];

/// Random balancing exposes every loss of flow or affinity state.
const CONFIG: &str = r#"
[flow_log]
enabled = true
[services]
ranges = ["10.96.0.0/12", "fd00:10:96::/112"]
load_balancer_pool = ["192.168.77.240/32"]
balancing = "random"
[pools.near]
addresses = ["192.168.77.241-192.168.77.241"]
auto_assign = false
announce = "layer2"
[pools.named]
addresses = ["192.168.77.242"]
namespaces = ["lab"]
auto_assign = false
announce = "layer2"
interfaces = ["absent0", "eth0"]
"#;

const SERVICES: &str = "
apiVersion: v1
kind: Service
metadata: {name: web, namespace: lab, annotations: {metallb.io/allow-shared-ip: soak}}
spec:
  type: LoadBalancer
  loadBalancerIP: 192.168.77.240
  ipFamilyPolicy: RequireDualStack
  clusterIPs: [10.96.0.80, 'fd00:10:96::80']
  externalIPs: [192.168.77.2]
  selector: {app: web}
  ports:
  - {name: tcp, port: 80, targetPort: 8080, nodePort: 30080}
  - {name: udp, port: 80, targetPort: 8080, nodePort: 30080, protocol: UDP}
  - {name: http, port: 81, targetPort: 8081}
---
apiVersion: v1
kind: Service
metadata: {name: single, namespace: lab}
spec:
  clusterIP: 10.96.0.81
  selector: {lab/pod: n2-p1}
  ports: [{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 80, targetPort: 8080, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: sticky, namespace: lab}
spec:
  type: NodePort
  clusterIP: 10.96.0.82
  sessionAffinity: ClientIP
  externalTrafficPolicy: Local
  selector: {app: web}
  ports:
  - {name: tcp, port: 80, targetPort: 8080, nodePort: 30082}
  - {name: udp, port: 80, targetPort: 8080, nodePort: 30082, protocol: UDP}
";

/// Counts the cluster's source addresses that reach the router.
const LEAKS: &str = "table inet soak { chain leaks { type filter hook prerouting priority raw; \
    ip saddr { 10.244.0.0/16, 10.96.0.0/12 } counter; \
    ip6 saddr { fd00:10:244::/56, fd00:10:96::/112 } counter; }; }";

/// A node's state, as far as operations change it.
pub(super) struct Node {
    pub(super) daemon: Option<Child>,
    pub(super) address: IpAddr,
    pub(super) mtu: u16,
    pub(super) mode: Mode,
    /// The changing pod.
    pub(super) pod: Option<String>,
}

pub(super) struct Cluster {
    pub(super) nodes: BTreeMap<&'static str, Node>,
    pub(super) exchanges: Vec<Exchange>,
    /// What the operations since the last check were allowed to break.
    pub(super) disturbed: Vec<Dependency>,
    /// Until when the LoadBalancer IP may still move back after a failover.
    pub(super) failback: Option<Instant>,
    /// The endpoint of each stable pod for the Service with affinity.
    pub(super) affinity: BTreeMap<String, String>,
    /// The router's count of leaked packets at the last check.
    pub(super) leaks: u64,
    /// When a BGP session was last blocked.
    pub(super) bgp_blocked_at: Option<Instant>,
    pub(super) policy: Policy,
    pub(super) second_host: SecondHost,
    /// The index in [`POOLS`] of the pool that the Service `pooled` names.
    pub(super) pool: usize,
    pub(super) egress: EgressControl,
    /// The external peer of the changing pods.
    pub(super) peer: UdpSocket,
    proxy: Option<Group>,
    pub(super) lab: TestLab,
}

impl Cluster {
    pub(super) fn start() -> Self {
        // The stable pods can use the fast path only if it is on when they are created.
        let mode = Mode::Kernel.or_possible();
        let extra_of_node = NODES.map(|node| (node.to_owned(), mode.config())).into();
        let config = LabConfig {
            pods_per_node: 0,
            extra: [CONFIG, router::CONFIG].concat(),
            extra_of_node,
            ..LabConfig::new("soak")
        };
        let mut lab = TestLab::up(config);
        fs::write(lab.manifests().join("stable.yaml"), SERVICES).unwrap();
        nft(&lab.namespace(UNDERLAY).unwrap(), LEAKS);
        serve(&lab, WORLD, PORT);
        router::start(&lab.namespace(UNDERLAY).unwrap());
        let mut nodes = BTreeMap::new();
        for name in NODES {
            let pod = add_pod_with_host_port(&mut lab, name, "web", (HOST_PORT, PORT));
            serve(&lab, &pod, PORT);
            let bind = || TcpListener::bind("0.0.0.0:8081");
            let listener = lab.namespace(&pod).unwrap().run(bind).unwrap().unwrap();
            let streams = move || listener.accept().ok().map(|(stream, _)| stream);
            thread::spawn(|| {
                std::iter::from_fn(streams).for_each(|it| drop(thread::spawn(|| serve_http(it))));
            });
            run(&lab.namespace(name).unwrap(), "ip link add bystander type bridge");
            let address = lab.state().node(name).unwrap().underlay;
            nodes.insert(name, Node { daemon: None, address, mtu: 1500, mode, pod: None });
        }
        let proxy = Some(start_proxy(&lab));
        let bind = || UdpSocket::bind(("0.0.0.0", PEER_PORT));
        let mut cluster = Self {
            nodes,
            exchanges: Vec::new(),
            disturbed: vec![Dependency::Membership],
            failback: None,
            affinity: BTreeMap::new(),
            leaks: 0,
            bgp_blocked_at: None,
            policy: Policy::None,
            second_host: SecondHost::Absent,
            pool: 0,
            egress: EgressControl::default(),
            peer: lab.namespace(WORLD).unwrap().run(bind).unwrap().unwrap(),
            proxy,
            lab,
        };
        cluster.write_routes();
        cluster.start_egress();
        for name in NODES {
            cluster.lab.stop(name).unwrap();
            // The daemon then follows a change of the address.
            let file = cluster.lab.config_file(name);
            let fixed = format!("address = \"{}\"", cluster.nodes[name].address);
            let text = fs::read_to_string(&file).unwrap().replace(&fixed, "address = \"eth0\"");
            fs::write(file, text).unwrap();
            cluster.launch(name, &[]);
        }
        cluster.apply(Operation::ChangeMode("n2", Mode::Userspace.or_possible()));
        cluster.write_service(false, false);
        cluster.apply(Operation::ChangePool { pool: 1, is_local: false });
        cluster
    }

    /// Starts a daemon, and returns the previous one if that has not been stopped.
    pub(super) fn launch(&mut self, name: &'static str, arguments: &[&str]) -> Option<Child> {
        let program = self.lab.dir().join("bin/weftd");
        let mut command = self.lab.command(name, &program.to_string_lossy()).unwrap();
        let log = File::options().append(true).open(self.lab.log_path(name)).unwrap();
        command.args(arguments).arg("--config").arg(self.lab.config_file(name)).stderr(log);
        self.node(name).daemon.replace(command.spawn().unwrap())
    }

    /// Lets the proxy drain, and starts another.
    pub(super) fn restart_proxy(&mut self) {
        daemon::wait_until_ready(&self.lab, "n1");
        assert!(self.proxy.take().unwrap().stop().success());
        self.proxy = Some(start_proxy(&self.lab));
        self.disturbed.push(Dependency::Proxy);
    }

    pub(super) fn node(&mut self, name: &'static str) -> &mut Node {
        self.nodes.get_mut(name).unwrap()
    }

    pub(super) fn namespace(&self, name: &str) -> Namespace {
        self.lab.namespace(name).unwrap()
    }

    pub(super) fn pod_address(&self, name: &str, is_ipv4: bool, port: u16) -> SocketAddr {
        SocketAddr::new(address(&pod(&self.lab, name).addresses, is_ipv4), port)
    }

    /// Replaces a manifest atomically.
    pub(super) fn write(&self, name: &str, text: &str) {
        let new = self.lab.dir().join("new.yaml");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.lab.manifests().join(name)).unwrap();
    }

    /// Returns the long-lived connections that should exist.
    pub(super) fn routes(&self) -> Vec<Route> {
        use Dependency::{Address, Announcer, Kernel, Membership, Proxy};
        let world = SocketAddr::new(Plan::world(Family::V4).ip(), PORT);
        let world6 = SocketAddr::new(Plan::world(Family::V6).ip(), PORT);
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        // Source, destination, whether the destination has several endpoints, and dependencies.
        let mut all = vec![
            (WORLD.to_owned(), at(EXTERNAL_IP), true, vec![Kernel("n2")]),
            (WORLD.to_owned(), at(LOAD_BALANCER), true, NODES.map(Kernel).into()),
        ];
        all[1].3.push(Announcer);
        for (node, next) in NODES.into_iter().zip(NODES.into_iter().cycle().skip(1)) {
            let (pod, next_pod) = (format!("{node}-p1"), format!("{next}-p1"));
            let on = |name: &str, port| SocketAddr::new(self.nodes[name].address, port);
            let host = || vec![Kernel(node), Address(node)];
            all.extend([
                (pod.clone(), self.pod_address(&next_pod, true, PORT), false, vec![]),
                (pod.clone(), self.pod_address(&next_pod, false, PORT), false, vec![]),
                (pod.clone(), at(WEB[0]), true, vec![]),
                (pod.clone(), at(WEB[1]), true, vec![]),
                (pod.clone(), on(next, HOST_PORT), false, vec![Address(next)]),
                (pod.clone(), world, false, host()),
                (pod, world6, false, vec![Kernel(node)]),
                (node.to_owned(), self.pod_address(&next_pod, true, PORT), false, host()),
                (node.to_owned(), at(WEB[0]), true, host()),
                (WORLD.to_owned(), on(node, NODE_PORTS[0]), true, host()),
                (WORLD.to_owned(), on(node, NODE_PORTS[1]), false, host()),
                (WORLD.to_owned(), on(node, HOST_PORT), false, host()),
            ]);
        }
        let routes = all.into_iter().flat_map(|(from, to, is_balanced, dependencies)| {
            let tcp = Route { from, to, transport: Transport::Tcp, dependencies };
            let mut udp = Route { transport: Transport::Udp, ..tcp.clone() };
            udp.dependencies.extend(is_balanced.then_some(Membership));
            // While a node has no tunnel for long, its pods' datagrams to nodes are masqueraded.
            udp.dependencies.extend((to.port() == HOST_PORT).then_some(Address("n3")));
            [tcp, udp]
        });
        let (from, dependencies) = (WORLD.to_owned(), vec![Kernel("n1"), Proxy]);
        routes
            .chain([Route { from, to: at(INGRESS), transport: Transport::Http, dependencies }])
            .collect()
    }

    pub(super) fn finish(self) {
        let Self { nodes, exchanges, proxy, lab, .. } = self;
        drop(exchanges);
        assert!(proxy.unwrap().stop().success());
        nodes.into_values().filter_map(|node| node.daemon).for_each(daemon::stop);
        lab.finish();
    }
}

fn start_proxy(lab: &TestLab) -> Group {
    let mut proxy = lab.command("n1", env!("CARGO_BIN_EXE_weft")).unwrap();
    proxy.args(["ingress", "serve", "--attach", "--threads=1", "--drain-timeout=1", "--config"]);
    proxy.arg(lab.config_file("n1")).arg("--socket").arg(lab.dir().join("ingress.sock"));
    Group::start(&mut proxy)
}
