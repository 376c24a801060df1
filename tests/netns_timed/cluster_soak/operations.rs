//! The operations of the soak. Each records what it is allowed to break.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use weft::api::observe::CaptureQuery;
use weft::lab::{Family, Plan, UNDERLAY, WORLD};

use super::cluster::{Cluster, HOST_PORT, NODE_PORTS, NODES, PEER_PORT, POOLS, PORT, SINGLE};
use super::egress::EgressControl;
use super::exchange::{Dependency, STALL_MAX};
use super::outage::is_outage_possible;
use crate::common::damage::DAMAGES;
use crate::common::manual::shell;
use crate::common::place::add_labelled_pod_with_host_port;
use crate::common::service::{Connection, ask, ask_at_length, serve, udp_socket, udp_socket_from};
use crate::common::{daemon, eventually, fast_path_obstacle, nft, run, within};

/// A pause below this never moves a LoadBalancer IP.
const FAILOVER_MIN: Duration = Duration::from_millis(400);

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    /// Adds or replaces the node's changing pod, which has a host port.
    ReplacePod(&'static str),
    /// The same with a container in this network, whose labels need several gossip records.
    ReplaceWithContainer(&'static str, &'static str),
    RemovePod(&'static str),
    ChangeService {
        is_local: bool,
        is_node_port: bool,
    },
    ChangePolicy(Policy),
    ChangeIngress(SecondHost),
    Restart(&'static str),
    Kill(&'static str),
    /// Kills the daemon and leaves the node to its kernel for over a minute.
    LeaveDown(&'static str),
    HandOver(&'static str),
    /// Moves `n3` to its other address.
    Renumber,
    SetMtu(&'static str, u16),
    /// Connects to a pod and to its Service from one source port.
    ReuseSourcePort(&'static str, u16),
    /// Sends datagrams that exceed the pod MTU to the node's ports.
    SendOversized(&'static str),
    /// Blocks the tunnel to a node until `weft status` reports it.
    BlockTunnel(&'static str),
    Damage(&'static str, &'static str),
    /// Captures on a node, which moves its cached flows to the switch and back.
    Capture(&'static str),
    /// Applies a Service with this port, and waits until all nodes have stored it.
    Apply(&'static str, u16),
    /// Restarts a node with another data path.
    ChangeMode(&'static str, Mode),
    /// Adds or removes a routing rule, which ends the bypass of the host's stack.
    SetRoutingRule(&'static str, bool),
    /// Adds or removes a filter that ends the tc chain of the underlay and the fast path's devices.
    SetFilters(&'static str, bool),
    /// Blocks a node's BGP session until `weft status` reports it.
    BlockBgp(&'static str),
    RestartProxy,
    /// Moves a Service that shares the LoadBalancer IP to this port.
    ShareAddress(u16),
    /// Moves a Service to one of [`POOLS`].
    ChangePool {
        pool: usize,
        is_local: bool,
    },
    ChangeEgress(EgressControl),
    /// Runs `weft check` and reads the flow log from this node.
    Diagnose(&'static str),
}

/// A node's data path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Userspace,
    Kernel,
    /// `prefer`, because the other nodes may not encrypt.
    Encrypted,
    /// On all nodes throughout, with `WEFT_SOAK_ENCRYPTION`.
    AlwaysEncrypted,
}

impl Mode {
    /// Returns the nearest mode that this run allows.
    pub(super) fn or_possible(self) -> Self {
        match self {
            _ if std::env::var_os("WEFT_SOAK_ENCRYPTION").is_some() => Self::AlwaysEncrypted,
            Self::Kernel if fast_path_obstacle().is_some() => Self::Userspace,
            Self::Userspace | Self::Kernel | Self::Encrypted | Self::AlwaysEncrypted => self,
        }
    }

    pub(super) fn config(self) -> String {
        let (section, mode) = match self {
            Self::Userspace => ("fast_path", "off".to_owned()),
            Self::Kernel => ("fast_path", "required".to_owned()),
            Self::Encrypted => ("encryption", "prefer".to_owned()),
            Self::AlwaysEncrypted => ("encryption", std::env::var("WEFT_SOAK_ENCRYPTION").unwrap()),
        };
        let fast_path = if section == "encryption" { "[fast_path]\nmode = \"auto\"\n" } else { "" };
        format!("{fast_path}[{section}]\nmode = \"{mode}\"\n")
    }

    pub(super) fn overhead(self) -> u16 {
        if matches!(self, Self::Userspace | Self::Kernel) {
            0
        } else {
            overlay::wireguard::OVERHEAD
        }
    }
}

/// The policy in effect. None of them denies a long-lived connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    None,
    /// Selects all pods, so that all connections are tracked.
    AllowAll,
    /// The following select the changing pods.
    DenyIngress,
    OnlyFromStablePods,
    DenyEgress,
}

/// What the Ingress proxy does with `second.test`, beside the host that is always served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecondHost {
    Absent,
    /// A rule of the first host's Ingress.
    Rule,
    Alias,
    /// The following have an Ingress for ingress-nginx.
    RedirectedBySnippet,
    DeniedByConfigMap,
    /// The following have an HTTPRoute, on the shared port and on a port that comes and goes.
    WeightedRoute,
    UnresolvedRoute,
}

impl SecondHost {
    const ALL: [Self; 7] = [
        Self::Absent,
        Self::Rule,
        Self::Alias,
        Self::RedirectedBySnippet,
        Self::DeniedByConfigMap,
        Self::WeightedRoute,
        Self::UnresolvedRoute,
    ];

    pub(super) fn has_gateway(self) -> bool {
        matches!(self, Self::WeightedRoute | Self::UnresolvedRoute)
    }

    pub(super) fn status(self) -> u16 {
        match self {
            Self::Absent => 404,
            Self::Rule | Self::Alias | Self::WeightedRoute => 200,
            Self::UnresolvedRoute => 500,
            Self::RedirectedBySnippet => 301,
            Self::DeniedByConfigMap => 403,
        }
    }
}

impl Operation {
    pub(super) fn random(rng: &mut StdRng) -> Self {
        use Policy::{AllowAll, DenyEgress, DenyIngress, OnlyFromStablePods};
        let node = *NODES.choose(rng).unwrap();
        let policies = [Policy::None, AllowAll, DenyIngress, OnlyFromStablePods, DenyEgress];
        match rng.random_range(0..35) {
            0 => Self::ReplacePod(node),
            1 | 2 => Self::ReplaceWithContainer(node, ["front", "back"].choose(rng).unwrap()),
            3 => Self::RemovePod(node),
            4 => Self::ChangeService { is_local: rng.random(), is_node_port: rng.random() },
            5..=7 => Self::ChangePolicy(*policies.choose(rng).unwrap()),
            8 | 20 => Self::ChangeIngress(*SecondHost::ALL.choose(rng).unwrap()),
            9 => Self::Restart(node),
            10 if is_outage_possible() && rng.random() => Self::LeaveDown(node),
            10 => Self::Kill(node),
            11 | 12 => Self::HandOver(node),
            13 => Self::Renumber,
            14 => Self::SetMtu(node, *[1400, 1500].choose(rng).unwrap()),
            15 => Self::ReuseSourcePort(node, rng.random_range(20_000..20_004)),
            16 => Self::SendOversized(node),
            17 => Self::BlockTunnel(node),
            18 => Self::Capture(node),
            19 => Self::Apply(node, rng.random_range(1..1000)),
            22 | 23 => {
                let modes = [Mode::Userspace, Mode::Kernel, Mode::Kernel, Mode::Encrypted];
                Self::ChangeMode(node, modes.choose(rng).unwrap().or_possible())
            }
            24 => Self::SetRoutingRule(node, rng.random()),
            25 | 26 => Self::SetFilters(node, rng.random()),
            28 => Self::RestartProxy,
            29 => Self::ShareAddress(rng.random_range(90..99)),
            30 => {
                Self::ChangePool { pool: rng.random_range(0..POOLS.len()), is_local: rng.random() }
            }
            31 | 32 => Self::ChangeEgress(EgressControl {
                holder: rng.random::<bool>().then_some(node),
                has_domain_policy: rng.random(),
            }),
            33 | 34 => Self::Diagnose(node),
            27 => Self::BlockBgp(node),
            _ => Self::Damage(node, DAMAGES.choose(rng).unwrap().0),
        }
    }
}

impl Cluster {
    pub(super) fn apply(&mut self, operation: Operation) {
        match operation {
            Operation::ReplacePod(node) => self.replace_pod(node, BTreeMap::new()),
            Operation::ReplaceWithContainer(node, network) => {
                let mut labels =
                    BTreeMap::from_iter((0..20).map(|ix| (format!("label-{ix}"), "x".repeat(60))));
                labels.insert("weft.io/container".to_owned(), "true".to_owned());
                labels.insert(format!("network.weft.io/{network}"), "member".to_owned());
                self.replace_pod(node, labels);
            }
            Operation::RemovePod(node) => self.remove_pod(node),
            Operation::ChangeService { is_local, is_node_port } => {
                self.write_service(is_local, is_node_port);
            }
            Operation::ChangePolicy(policy) => self.write_policy(policy),
            Operation::ChangeIngress(second_host) => {
                self.second_host = second_host;
                self.write_routes();
            }
            Operation::Restart(node) => {
                daemon::wait_until_ready(&self.lab, node);
                daemon::stop(self.node(node).daemon.take().unwrap());
                self.launch(node, &[]);
                self.disturbed.push(Dependency::Membership);
            }
            Operation::Kill(node) => {
                self.kill(node);
                self.launch(node, &[]);
            }
            Operation::LeaveDown(node) => self.leave_down(node),
            Operation::HandOver(node) => self.hand_over(node),
            Operation::Renumber => self.renumber(),
            Operation::SetMtu(node, mtu) => {
                self.lab.set_mtu(node, mtu).unwrap();
                self.node(node).mtu = mtu;
                // The node rejoins with its new MTU.
                self.disturbed.push(Dependency::Membership);
            }
            Operation::ReuseSourcePort(node, port) => self.reuse_source_port(node, port),
            Operation::SendOversized(node) => self.send_oversized(node),
            Operation::BlockTunnel(node) => self.block_tunnel(node),
            Operation::Capture(node) => {
                daemon::wait_until_ready(&self.lab, node);
                let mut lines = 0..50;
                let each =
                    |_| lines.next().map_or(ControlFlow::Break(()), |_| ControlFlow::Continue(()));
                self.lab.admin(node).unwrap().capture(&CaptureQuery::default(), each).unwrap();
            }
            Operation::Apply(node, port) => {
                daemon::wait_until_ready(&self.lab, node);
                let service = format!(
                    "{{apiVersion: v1, kind: Service, metadata: {{name: applied}}, spec: {{clusterIP: None, ports: [{{port: {port}}}]}}}}"
                );
                shell(
                    &self.lab,
                    &format!("echo '{service}' | weft apply -f - --wait --node {node}"),
                );
            }
            Operation::Damage(node, damage) => {
                self.try_on(node, damage);
                self.disturbed.push(Dependency::Kernel(node));
            }
            Operation::ChangeMode(node, mode) => {
                daemon::wait_until_ready(&self.lab, node);
                let (file, old) = (self.lab.config_file(node), self.nodes[node].mode.config());
                fs::write(&file, fs::read_to_string(&file).unwrap().replace(&old, &mode.config()))
                    .unwrap();
                self.node(node).mode = mode;
                self.apply(Operation::Restart(node));
            }
            Operation::SetRoutingRule(node, exists) => {
                let verb = if exists { "add" } else { "del" };
                self.try_on(node, &format!("ip rule {verb} iif lo lookup 77 priority 77"));
            }
            Operation::SetFilters(node, exist) => self.set_filters(node, exist),
            Operation::ChangeEgress(control) => self.change_egress(control),
            Operation::Diagnose(node) => self.diagnose(node),
            Operation::BlockBgp(node) => self.block_bgp(node),
            Operation::RestartProxy => {
                within(STALL_MAX, || self.ingress_has_current_routes());
                self.restart_proxy();
            }
            Operation::ShareAddress(port) => self.share_address(port),
            Operation::ChangePool { pool, is_local } => self.change_pool(pool, is_local),
        }
    }

    /// Runs commands that fail if an earlier operation has created or removed their target.
    fn try_on(&self, node: &str, commands: &str) {
        let script = format!("PATH=$PATH:/usr/sbin:/sbin; {commands}; true");
        let mut shell = self.lab.command(node, "sh").unwrap();
        assert!(shell.args(["-c", &script]).output().unwrap().status.success());
    }

    fn set_filters(&self, node: &str, exist: bool) {
        let command = match exist {
            true => "tc filter add dev $device ingress prio 7 u32 match u32 0 0 flowid :1",
            false => "tc filter del dev $device ingress prio 7",
        };
        let devices = "eth0 $(ip -br link | grep -o '^weft[VTXU][0-9a-z]*')";
        self.try_on(
            node,
            &format!("tc qdisc add dev eth0 ingress; for device in {devices}; do {command}; done"),
        );
    }

    fn block_bgp(&mut self, node: &str) {
        // Frequent losses would be reported as flapping for a minute.
        if self.bgp_blocked_at.is_some_and(|at| at.elapsed() < Duration::from_secs(45)) {
            return;
        }
        self.wait_until_converged();
        let (wire, address) = (self.namespace(UNDERLAY), self.nodes[node].address);
        let rule = format!("ip saddr {address} tcp dport 179 reject with tcp reset");
        nft(
            &wire,
            &format!(
                "table ip block {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}"
            ),
        );
        let admin = self.lab.admin(node).unwrap();
        eventually("the status reports the session", || {
            admin
                .status()
                .unwrap()
                .problems
                .iter()
                .any(|problem| problem.text.contains("BGP session"))
        });
        self.assert_check_names(node, "BGP session");
        nft(&wire, "delete table ip block");
        self.bgp_blocked_at = Some(Instant::now());
    }

    fn share_address(&self, port: u16) {
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: sharing, namespace: lab, \
             annotations: {{metallb.io/allow-shared-ip: soak}}}}, spec: {{type: LoadBalancer, \
             loadBalancerIP: 192.168.77.240, selector: {{lab/pod: n2-p1}}, ports: [{{port: {port}, targetPort: 8080}}]}}}}"
        );
        self.write("sharing.yaml", &service);
        let open = || Connection::open(&self.namespace(WORLD), ([192, 168, 77, 240], port).into());
        assert_eq!(within(STALL_MAX, open).first.server, "n2-p1");
    }

    fn change_pool(&mut self, pool: usize, is_local: bool) {
        self.pool = pool;
        let (name, policy) = (POOLS[pool].0, if is_local { "Local" } else { "Cluster" });
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: pooled, namespace: lab, \
             annotations: {{metallb.io/address-pool: {name}}}}}, spec: {{type: LoadBalancer, \
             externalTrafficPolicy: {policy}, selector: {{lab/pod: n2-p1}}, ports: [{{port: 80, targetPort: 8080}}]}}}}"
        );
        self.write("pooled.yaml", &service);
    }

    fn remove_pod(&mut self, node: &'static str) {
        if let Some(pod) = self.node(node).pod.take() {
            self.lab.remove_pod(&pod).unwrap();
        }
    }

    fn replace_pod(&mut self, node: &'static str, mut labels: BTreeMap<String, String>) {
        labels.insert("app".to_owned(), "changing".to_owned());
        self.remove_pod(node);
        daemon::wait_until_ready(&self.lab, node);
        let pod =
            add_labelled_pod_with_host_port(&mut self.lab, node, labels, (PEER_PORT, PEER_PORT));
        // The pod speaks first, so that the kernel masquerades its port to the host port.
        let peer = SocketAddr::new(Plan::world(Family::V4).ip(), PEER_PORT);
        udp_socket_from(&self.namespace(&pod), PEER_PORT, peer).send(b"hello").unwrap();
        for port in [PORT, PEER_PORT] {
            serve(&self.lab, &pod, port);
        }
        self.node(node).pod = Some(pod);
    }

    pub(super) fn write_service(&self, is_local: bool, is_node_port: bool) {
        let policy = if is_local { "Local" } else { "Cluster" };
        let kind = if is_node_port { "NodePort" } else { "ClusterIP" };
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: changing, namespace: lab}}, spec: \
             {{type: {kind}, clusterIP: 10.96.0.83, internalTrafficPolicy: {policy}, \
             selector: {{app: changing}}, ports: [{{name: tcp, port: 80, targetPort: 8080}}, \
             {{name: udp, port: 80, targetPort: 8080, protocol: UDP}}]}}}}"
        );
        self.write("service.yaml", &service);
    }

    fn write_policy(&mut self, policy: Policy) {
        self.policy = policy;
        let changing = "podSelector: {matchLabels: {app: changing}}";
        let spec = match policy {
            Policy::None => return self.write("policy.yaml", ""),
            Policy::AllowAll => "podSelector: {}, ingress: [{}], egress: [{}]".to_owned(),
            Policy::DenyIngress => changing.to_owned(),
            Policy::OnlyFromStablePods => {
                format!(
                    "{changing}, ingress: [{{from: [{{podSelector: {{matchLabels: {{app: web}}}}}}]}}]"
                )
            }
            Policy::DenyEgress => format!("{changing}, policyTypes: [Egress]"),
        };
        let policy = format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, \
             metadata: {{name: soak, namespace: lab}}, spec: {{{spec}}}}}"
        );
        self.write("policy.yaml", &policy);
    }

    pub(super) fn write_routes(&self) {
        let rule = |host| {
            format!(
                "{{host: {host}, http: {{paths: [{{path: /, pathType: Prefix, \
                 backend: {{service: {{name: web, port: {{name: http}}}}}}}}]}}}}"
            )
        };
        let ingress = |name, class, annotation: &str, hosts: &[&'static str]| {
            let annotation = annotation.replacen("nginx/", "nginx.ingress.kubernetes.io/", 1);
            let rules = hosts.iter().copied().map(rule).collect::<Vec<_>>().join(", ");
            format!(
                "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: {name}, \
                 namespace: lab, annotations: {{{annotation}}}}}, \
                 spec: {{ingressClassName: {class}, rules: [{rules}]}}}}"
            )
        };
        let first = |annotation, hosts| ingress("web", "weft", annotation, hosts);
        let with_second = |annotation, data| {
            let (first, second) = (
                first("", &["web.test"]),
                ingress("second", "nginx", annotation, &["second.test"]),
            );
            format!(
                "{first}\n---\n{second}\n---\n{{apiVersion: v1, kind: ConfigMap, \
                 metadata: {{name: ingress-nginx-controller}}, data: {{{data}}}}}"
            )
        };
        let with_gateway = |service| {
            let head = "apiVersion: gateway.networking.k8s.io/v1, metadata: {name: second, namespace: lab}";
            format!(
                "{}\n---\n{{{head}, kind: Gateway, spec: {{gatewayClassName: weft, listeners: [\
                 {{name: shared, port: 80, protocol: HTTP}}, {{name: own, port: 8800, protocol: HTTP}}]}}}}\n---\n\
                 {{{head}, kind: HTTPRoute, spec: {{parentRefs: [{{name: second}}], rules: [{{backendRefs: [\
                 {{name: {service}, port: 81}}, {{name: {service}, port: 81, weight: 2}}]}}]}}}}",
                first("", &["web.test"])
            )
        };
        let manifests = match self.second_host {
            SecondHost::WeightedRoute => with_gateway("web"),
            SecondHost::UnresolvedRoute => with_gateway("missing"),
            SecondHost::Absent => first("", &["web.test"]),
            SecondHost::Rule => first("", &["web.test", "second.test"]),
            SecondHost::Alias => first("nginx/server-alias: second.test", &["web.test"]),
            SecondHost::RedirectedBySnippet => with_second(
                "nginx/server-snippet: 'return 301 /new;'",
                "allow-snippet-annotations: 'true'",
            ),
            SecondHost::DeniedByConfigMap => {
                with_second("", "whitelist-source-range: 192.0.2.0/24")
            }
        };
        self.write("ingress.yaml", &manifests);
    }

    pub(super) fn kill(&mut self, node: &'static str) {
        // A crash loses the flows that are younger than the last save.
        let file = self.lab.config_file(node).with_file_name("run/flows");
        let since = SystemTime::now() + Duration::from_millis(100);
        eventually("the flows are saved", || {
            fs::metadata(&file).is_ok_and(|metadata| metadata.modified().unwrap() > since)
        });
        let mut daemon = self.node(node).daemon.take().unwrap();
        daemon.kill().unwrap();
        daemon.wait().unwrap();
        self.disturbed.push(Dependency::Announcer);
    }

    fn hand_over(&mut self, node: &'static str) {
        daemon::wait_until_ready(&self.lab, node);
        let mut former = self.launch(node, &["--take-over"]).unwrap();
        eventually("the old daemon stands by", || {
            let arguments = fs::read(format!("/proc/{}/cmdline", former.id())).unwrap();
            String::from_utf8_lossy(&arguments).contains("--stand-by")
        });
        let paused = Instant::now();
        daemon::wait_until_ready(&self.lab, node);
        // On a busy machine, the other nodes may detect the pause and fail over.
        self.disturbed.extend((paused.elapsed() > FAILOVER_MIN).then_some(Dependency::Announcer));
        former.kill().unwrap();
        former.wait().unwrap();
    }

    fn renumber(&mut self) {
        let (old, namespace) = (self.nodes["n3"].address, self.namespace("n3"));
        let [first, second] = [3, 13].map(|number| IpAddr::from([192, 168, 77, number]));
        let new = if old == first { second } else { first };
        run(&namespace, &format!("ip address del {old}/24 dev eth0"));
        run(&namespace, &format!("ip address add {new}/24 dev eth0"));
        run(&namespace, "ip route replace default via 192.168.77.254");
        self.node("n3").address = new;
        self.disturbed.extend([Dependency::Address("n3"), Dependency::Membership]);
    }

    fn reuse_source_port(&mut self, node: &str, port: u16) {
        self.wait_until_converged();
        let client = self.namespace(&format!("{node}-p1"));
        let (direct, service) = (self.pod_address("n2-p1", true, PORT), SINGLE.parse().unwrap());
        // The previous connection from this port may still be closing.
        let open = |to| within(STALL_MAX, || Connection::open_from(&client, port, to));
        for targets in [[direct, service], [direct, service], [service, direct]] {
            for mut connection in targets.map(open) {
                assert_eq!(connection.again().unwrap().server, "n2-p1", "{targets:?}");
            }
        }
        let sockets = [service, direct].map(|to| udp_socket_from(&client, port, to));
        for socket in sockets.iter().chain(&sockets) {
            assert_eq!(within(STALL_MAX, || ask(socket)).server, "n2-p1");
        }
    }

    fn send_oversized(&self, node: &str) {
        let other = NODES.into_iter().find(|other| *other != node).unwrap();
        for from in [other, WORLD, &format!("{other}-p1")] {
            for (port, len) in [(NODE_PORTS[0], 1472), (HOST_PORT, 1472), (HOST_PORT, 4000)] {
                let to = SocketAddr::new(self.nodes[node].address, port);
                let socket = udp_socket(&self.namespace(from), to).unwrap();
                socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
                // The first datagram may only teach the sender the path MTU.
                let _answer: io::Result<_> = ask_at_length(&socket, len);
            }
        }
    }

    fn block_tunnel(&mut self, node: &str) {
        self.wait_until_converged();
        let (wire, address) = (self.namespace(UNDERLAY), self.nodes[node].address);
        let block = format!(
            "table netdev block {{ chain in {{ type filter hook ingress device {node} priority 0; \
             ip saddr {address} udp dport 4789 drop; }}; }}"
        );
        nft(&wire, &block);
        let admin = self.lab.admin(node).unwrap();
        eventually("the status reports the blocked tunnel", || {
            admin
                .status()
                .unwrap()
                .problems
                .iter()
                .any(|problem| problem.text.contains("data path"))
        });
        nft(&wire, "delete table netdev block");
    }
}
