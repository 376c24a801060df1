use conf::cluster::parse::parse;
use conf::cluster::{Change, DAEMON_STOPPED, Delta, Labels, ObjectName, PodFact};
use conf::source::Directory;
use vswitch::service::EndpointState;

use super::*;
use crate::compile::exposure::Exposed;

struct Node {
    state: ClusterState,
    directory: Directory,
    tables: ServiceTables,
    table: Arc<ServiceTable>,
}

impl Node {
    fn new(name: &str) -> Self {
        let place = NodeContext { node: name.into(), ..NodeContext::default() };
        let ranges = ["10.96.0.0/12".parse().unwrap()];
        let pods = ["10.244.0.0/16".parse().unwrap()];
        Self {
            state: ClusterState::default(),
            directory: Directory::new(),
            tables: ServiceTables::new(place, &ranges, &pods, vec![[10, 96, 0, 10].into()]),
            table: Arc::new(ServiceTable::empty()),
        }
    }

    fn set(&mut self, file: &str, text: &str) {
        let changes = self.directory.set_file(file, parse(text));
        let listing = self.directory.listing(&self.state);
        assert_eq!(listing.refused.iter().map(ToString::to_string).collect::<String>(), "");
        self.apply_changes(changes);
    }

    fn remove(&mut self, file: &str) {
        let changes = self.directory.remove_file(file);
        self.apply_changes(changes);
    }

    fn apply_changes(&mut self, changes: Vec<Change>) {
        let Delta { services, .. } = self.state.apply(changes);
        self.table = self.tables.update(&self.state, &services, Vec::new());
    }

    /// Formats each Service's frontends and endpoints. `*` marks local endpoints and `~` near ones.
    fn entries(&self) -> Vec<String> {
        let mut seen: Vec<String> =
            self.table.services().map(|service| show(service.spec())).collect();
        seen.sort();
        seen
    }

    fn problems(&self) -> Vec<String> {
        self.tables.problems().map(|(id, text)| format!("{id}: {text}")).collect()
    }
}

fn show(port: &ServicePort) -> String {
    let frontends = port.frontends.iter().map(|frontend| match frontend {
        Frontend::ClusterIp { address, port } => format!("cluster {address} {port}"),
        Frontend::ExternalIp { address, port } => format!("external {address} {port}"),
        Frontend::LoadBalancer { address, port, source_ranges } => {
            format!("lb {address} {port} from {}", source_ranges.len())
        }
        Frontend::NodePort { port } => format!("node {port}"),
        Frontend::HostPort { address, port } => format!("host {address} {port}"),
    });
    let endpoints = port.endpoints.iter().map(|endpoint| {
        let state = match endpoint.state {
            EndpointState::Ready => "ready",
            EndpointState::Draining => "draining",
            EndpointState::Unavailable => "unavailable",
        };
        let local = if endpoint.is_local { "*" } else { "" };
        let near = if endpoint.is_near { "~" } else { "" };
        format!("{}:{}{local}{near} {state}", endpoint.address, endpoint.port)
    });
    let list = |items: &mut dyn Iterator<Item = String>| items.collect::<Vec<_>>().join(", ");
    format!(
        "{} {} [{}] -> [{}]",
        port.name,
        port.protocol,
        list(&mut { frontends }),
        list(&mut { endpoints })
    )
}

fn service(name: &str, spec: &str) -> String {
    format!("apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n---\n")
}

fn pod(name: &str, address: &str, node: &str, more: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: web}}{more}}}\nspec: {{nodeName: \
         {node}, containers: [{{ports: [{{name: http, containerPort: {}}}]}}]}}\nstatus: {{podIP: {address}}}\n---\n",
        8000 + name.len()
    )
}

#[test]
fn frontends_and_endpoints_are_compiled() {
    let mut node = Node::new("n1");
    let ports = "ports: [{name: http, port: 80, targetPort: http, nodePort: 30080}, {name: dns, port: 53, \
                 protocol: UDP, nodePort: 30053}]";
    node.set(
        "a.yaml",
        &service(
            "web",
            &format!(
                "type: LoadBalancer, selector: {{app: web}}, clusterIP: 10.96.0.7, {ports}, externalIPs: \
                 [192.0.2.1], loadBalancerSourceRanges: [192.0.2.0/24]"
            ),
        ),
    );
    node.set("pods.yaml", &(pod("a", "10.244.1.2", "n1", "") + &pod("bb", "10.244.2.2", "n2", "")));
    assert_eq!(
        node.entries(),
        [
            "default/web:dns UDP [cluster 10.96.0.7 53, external 192.0.2.1 53, node 30053] -> \
             [10.244.1.2:53*~ ready, 10.244.2.2:53~ ready]",
            "default/web:http TCP [cluster 10.96.0.7 80, external 192.0.2.1 80, node 30080] -> \
             [10.244.1.2:8001*~ ready, 10.244.2.2:8002~ ready]",
        ]
    );
    let deleted = ", deletionTimestamp: 2026-01-01T00:00:00Z";
    node.set("pods.yaml", &pod("a", "10.244.1.2", "n1", deleted));
    assert!(node.entries()[1].ends_with("[10.244.1.2:8001*~ draining]"), "{:?}", node.entries());
    node.remove("pods.yaml");
    assert!(node.entries()[1].ends_with("-> []"), "{:?}", node.entries());
    node.remove("a.yaml");
    assert!(node.entries().is_empty());
}

#[test]
fn unproxied_services_are_skipped() {
    let mut node = Node::new("n1");
    let ports = "ports: [{port: 80}]";
    node.set("a.yaml", &service("headless", &format!("clusterIP: None, {ports}")));
    node.set("b.yaml", &service("name", "type: ExternalName, externalName: example.org"));
    let other = service("other", ports).replace(
        "name: other",
        "name: other, labels: {service.kubernetes.io/service-proxy-name: x}",
    );
    node.set("c.yaml", &other);
    assert!(node.entries().is_empty(), "{:?}", node.entries());
    // A Service can switch between served and unserved types.
    node.set(
        "b.yaml",
        &service(
            "name",
            "type: NodePort, clusterIP: 10.96.0.7, ports: [{port: 80, nodePort: 30080}]",
        ),
    );
    assert_eq!(node.entries(), ["default/name:80 TCP [cluster 10.96.0.7 80, node 30080] -> []"]);
    node.set("b.yaml", &service("name", "type: ExternalName, externalName: example.org"));
    assert!(node.entries().is_empty(), "{:?}", node.entries());
}

#[test]
fn topology_hints_select_near_endpoints() {
    let mut node = Node::new("n1");
    node.set(
        "nodes.yaml",
        "apiVersion: v1\nkind: Node\nmetadata: {name: n1, labels: {topology.kubernetes.io/zone: a}}\n---\n\
         apiVersion: v1\nkind: Node\nmetadata: {name: n2, labels: {topology.kubernetes.io/zone: a}}\n---\n\
         apiVersion: v1\nkind: Node\nmetadata: {name: n3, labels: {topology.kubernetes.io/zone: b}}\n",
    );
    let pods = pod("a", "10.244.1.2", "n1", "")
        + &pod("b", "10.244.2.2", "n2", "")
        + &pod("c", "10.244.3.2", "n3", "");
    node.set("pods.yaml", &pods);
    let near = |node: &Node| {
        let service = node.table.services().next().unwrap();
        let near = service.spec().endpoints.iter().filter(|endpoint| endpoint.is_near);
        near.map(|endpoint| endpoint.address.to_string()).collect::<Vec<_>>()
    };
    let web = |more: &str| {
        service(
            "web",
            &format!("clusterIP: 10.96.0.7, selector: {{app: web}}, ports: [{{port: 80}}]{more}"),
        )
    };
    node.set("web.yaml", &web(""));
    assert_eq!(near(&node).len(), 3);
    node.set("web.yaml", &web(", trafficDistribution: PreferSameZone"));
    assert_eq!(near(&node), ["10.244.1.2", "10.244.2.2"]);
    node.set("web.yaml", &web(", trafficDistribution: PreferSameNode"));
    assert_eq!(near(&node), ["10.244.1.2"]);
    // Without local endpoints, fall back to the zone and then to all endpoints.
    node.set("pods.yaml", &pods.replace("nodeName: n1", "nodeName: n2"));
    assert_eq!(near(&node), ["10.244.1.2", "10.244.2.2"]);
    node.set(
        "pods.yaml",
        &pods.replace("nodeName: n1", "nodeName: n3").replace("nodeName: n2", "nodeName: n3"),
    );
    assert_eq!(near(&node).len(), 3);
    // A node without a zone ignores topology hints.
    node.set("pods.yaml", &pods);
    node.set("web.yaml", &web(", trafficDistribution: PreferClose"));
    node.set("nodes.yaml", "apiVersion: v1\nkind: Node\nmetadata: {name: n2}\n");
    assert_eq!(near(&node).len(), 3);
}

#[test]
fn frontend_conflict_is_won_by_first_name() {
    let external = |name: &str, port: u16| {
        service(name, &format!("externalIPs: [192.0.2.1], ports: [{{port: {port}}}]"))
    };
    let mut node = Node::new("n1");
    let has = |node: &Node, name: &str| {
        node.entries()
            .iter()
            .any(|line| line.starts_with(&format!("default/{name}:")) && line.contains("external"))
    };
    node.set("b.yaml", &external("b", 80));
    assert!(has(&node, "b"));
    node.set("a.yaml", &external("a", 80));
    assert!(has(&node, "a") && !has(&node, "b"));
    assert_eq!(
        node.problems(),
        ["default/b: TCP port 80 on 192.0.2.1 is used by Service default/a; choose another"]
    );
    node.set("a.yaml", &external("a", 81));
    assert!(has(&node, "a") && has(&node, "b") && node.problems().is_empty());
    node.set("a.yaml", &external("a", 80));
    node.remove("a.yaml");
    assert!(has(&node, "b") && node.problems().is_empty());
    // The outcome does not depend on creation order.
    let mut other = Node::new("n1");
    for file in ["c", "b"] {
        node.set(&format!("{file}.yaml"), &external(file, 80));
    }
    for file in ["b", "c"] {
        other.set(&format!("{file}.yaml"), &external(file, 80));
    }
    assert_eq!((node.entries(), node.problems()), (other.entries(), other.problems()));
}

#[test]
fn new_range_invalidates_external_ips() {
    let mut node = Node::new("n1");
    node.set("a.yaml", &service("a", "externalIPs: [10.245.0.9], ports: [{port: 80}]"));
    assert!(node.problems().is_empty());
    let services: Vec<IpNetwork> = vec!["10.96.0.0/12".parse().unwrap()];
    let pods = ["10.244.0.0/16", "10.245.0.0/16"].map(|range| range.parse().unwrap());
    let set = |node: &mut Node, pods: &[IpNetwork]| {
        node.tables.set_ranges(&node.state, services.clone(), pods).is_some()
    };
    assert!(!set(&mut node, &pods[..1]), "ranges are unchanged");
    assert!(set(&mut node, &pods));
    assert_eq!(
        node.problems(),
        ["default/a: spec.externalIPs: 10.245.0.9 is in the cluster range 10.245.0.0/16; choose \
             an address outside it"]
    );
    assert!(set(&mut node, &pods[..1]));
    assert!(node.problems().is_empty());
}

#[test]
fn host_ports_coexist_with_services() {
    let mut node = Node::new("n1");
    let here: Vec<IpAddr> = vec![[192, 0, 2, 1].into()];
    let port = |number| HostPort {
        address: None,
        protocol: Protocol::Tcp,
        port: number,
        target: ([10, 244, 1, 2].into(), 80),
    };
    let set = |node: &mut Node, name: &str, ports: Vec<HostPort>| {
        let owner = Owner { id: format!("id of {name}"), name: name.to_owned() };
        node.table = node.tables.set_host_ports(&node.state, &owner, ports)?;
        Ok::<_, HostPortError>(())
    };
    // The node's addresses may become known later.
    set(&mut node, "default/a", vec![port(8080)]).unwrap();
    assert!(node.entries().is_empty());
    node.table = node.tables.update(&node.state, &BTreeSet::new(), here.clone());
    let served = "default/a:host-TCP-8080 TCP [host 192.0.2.1 8080] -> [10.244.1.2:80*~ ready]";
    assert_eq!(node.entries(), [served]);

    let exposed = |node: &mut Node| node.tables.exposure().iter().collect::<Vec<_>>();
    let at = |number| Exposed::Port([192, 0, 2, 1].into(), Protocol::Tcp, number);
    assert_eq!(exposed(&mut node), [at(8080)]);
    let external = service("web", "externalIPs: [192.0.2.1], ports: [{port: 8080}]");
    let changes = node.directory.set_file("a.yaml", parse(&external));
    let delta = node.state.apply(changes);
    node.table = node.tables.update(&node.state, &delta.services, here);
    assert_eq!(
        node.problems(),
        [
            "default/web: TCP port 8080 on 192.0.2.1 is used by default/a:host-TCP-8080; choose another"
        ]
    );
    set(&mut node, "default/a", vec![port(8081)]).unwrap();
    assert!(node.problems().is_empty(), "the Service gets the released port");
    assert_eq!(
        set(&mut node, "default/b", vec![port(8080)]).unwrap_err().to_string(),
        "TCP port 8080 on 192.0.2.1 is already used by default/web:8080; choose another hostPort"
    );
    set(&mut node, "default/b", vec![port(8082)]).unwrap();
    set(&mut node, "default/a", Vec::new()).unwrap();
    assert_eq!(node.entries().iter().filter(|line| line.contains("host ")).count(), 1);
    assert_eq!(exposed(&mut node), [at(8080), at(8082)]);
    node.tables.exposure().take_changed();
    // A host port restored after a restart waits until the Service releases it.
    let (owner, late) =
        (Owner { id: "late".into(), name: "default/late".into() }, vec![port(8080)]);
    node.table = node.tables.restore_host_ports(&node.state, &owner, late.clone());
    let unserved = node.tables.unserved_host_ports("late");
    assert_eq!(unserved.len(), 1);
    assert_eq!(unserved[0].0, late[0]);
    assert!(unserved[0].1.contains("already used by default/web:8080"), "{unserved:?}");
    let changes = node.directory.remove_file("a.yaml");
    let delta = node.state.apply(changes);
    let addresses = node.tables.node_addresses().to_vec();
    node.table = node.tables.update(&node.state, &delta.services, addresses);
    assert_eq!(node.tables.unserved_host_ports("late"), []);
    assert_eq!(exposed(&mut node), [at(8080), at(8082)]);
    node.table = node.tables.restore_host_ports(&node.state, &owner, Vec::new());
    node.apply_changes(Vec::new());
    assert_eq!(exposed(&mut node), []);
    assert_eq!(node.tables.exposure().take_changed(), [at(8080), at(8082)].into());
}

#[test]
fn new_host_port_cannot_take_node_port() {
    let mut node = Node::new("n1");
    let here: Vec<IpAddr> = vec![[192, 0, 2, 1].into()];
    node.table = node.tables.update(&node.state, &BTreeSet::new(), here.clone());
    let port = |address: Option<IpAddr>, port| HostPort {
        address,
        protocol: Protocol::Tcp,
        port,
        target: ([10, 244, 1, 2].into(), 80),
    };
    let owner = Owner { id: "1".into(), name: "default/a".into() };
    let early = vec![port(None, 30081)];
    node.table = node.tables.set_host_ports(&node.state, &owner, early.clone()).unwrap();
    let web = service(
        "web",
        "type: NodePort, ports: [{name: a, port: 80, nodePort: 30080}, {name: b, port: 81, nodePort: 30081}]",
    );
    let changes = node.directory.set_file("a.yaml", parse(&web));
    let delta = node.state.apply(changes);
    node.table = node.tables.update(&node.state, &delta.services, here);
    assert!(node.tables.hidden_node_port().unwrap().contains("NodePort 30081 of default/web:b"));

    let check = |port: HostPort| node.tables.check_host_ports(&owner, &[port, early[0]]);
    assert_eq!(
        check(port(None, 30080)).unwrap_err().to_string(),
        "TCP port 30080 on every node is already used by default/web:a; choose another hostPort"
    );
    // Node ports are not served on the node's other addresses.
    assert_eq!(check(port(Some([192, 0, 2, 77].into()), 30080)), Ok(()));
    assert_eq!(check(port(None, 30082)), Ok(()), "the existing host port is kept");
    assert_eq!(
        check(port(Some([10, 244, 7, 7].into()), 80)).unwrap_err().to_string(),
        "hostIP 10.244.7.7 is in the cluster range 10.244.0.0/16; use a node address or omit it"
    );
}

#[test]
fn dns_address_overrides_service() {
    let mut node = Node::new("n1");
    node.set(
        "dns.yaml",
        &service("kube-dns", "clusterIP: 10.96.0.10, ports: [{port: 53, protocol: UDP}]"),
    );
    assert!(node.entries().is_empty());
    assert_eq!(
        node.problems(),
        ["default/kube-dns: 10.96.0.10 is served by the node-local DNS server; endpoints are \
             not used (see [dns])"]
    );
}

#[test]
fn kube_dns_service_reports_no_problem() {
    let mut node = Node::new("n1");
    let spec = "clusterIP: 10.96.0.10, ports: [{port: 53, protocol: UDP, name: dns}, \
                {port: 53, protocol: TCP, name: dns-tcp}]";
    let text = service("kube-dns", spec).replace("kube-dns", "kube-dns, namespace: kube-system");
    node.set("dns.yaml", &text);
    assert!(node.entries().is_empty());
    assert_eq!(node.problems(), Vec::<String>::new());
}

#[test]
fn external_ips_in_cluster_ranges_are_rejected() {
    let mut node = Node::new("n1");
    node.set("b.yaml", &service("b", "clusterIP: 10.96.0.7, ports: [{port: 80}]"));
    node.set("a.yaml", &service("a", "externalIPs: [10.96.0.7, 10.244.1.1], ports: [{port: 80}]"));
    assert!(node.entries().iter().all(|line| !line.contains("external")), "{:?}", node.entries());
    assert_eq!(
        node.problems(),
        [
            "default/a: spec.externalIPs: 10.96.0.7 is in the cluster range 10.96.0.0/12; choose \
             an address outside it",
            "default/a: spec.externalIPs: 10.244.1.1 is in the cluster range 10.244.0.0/16; choose \
             an address outside it",
        ]
    );
    assert!(
        node.entries()
            .iter()
            .any(|line| line.starts_with("default/b:80 TCP [cluster 10.96.0.7 80]"))
    );
}

/// A node that knows a peer and an API server, and whose pool includes the peer's address.
fn guarded_node() -> Node {
    let mut node = Node::new("n1");
    let load_balancer_pool = vec!["192.0.2.0/28".parse().unwrap()];
    node.state = ClusterState::new(conf::cluster::ServiceConfig {
        load_balancer_pool,
        ..Default::default()
    });
    let own = vec![(Protocol::Udp, 4789, "tunnel"), (Protocol::Tcp, 30_144, "metrics")];
    node.tables = node.tables.with_reserved(own);
    node
}

fn dependencies() -> Dependencies {
    Dependencies {
        nodes: [([192, 0, 2, 2].into(), [8472, 7946])].into(),
        api_servers: [reserved::api_server_address("https://198.51.100.1:6443").unwrap()].into(),
    }
}

fn balancer(address: &str, port: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: lb}}, \
         spec: {{type: LoadBalancer, allocateLoadBalancerNodePorts: false, ports: [{{port: {port}}}]}}, \
         status: {{loadBalancer: {{ingress: [{{ip: {address}}}]}}}}}}"
    )
}

#[test]
fn only_unused_pool_addresses_are_routed_as_a_whole() {
    for (address, is_whole) in
        [("192.0.2.3", true), ("192.0.2.2", false), ("198.51.100.254", false)]
    {
        let mut node = guarded_node();
        node.set("lb.yaml", &balancer(address, "443"));
        node.tables.set_dependencies(&node.state, dependencies());
        let address = address.parse().unwrap();
        let expected = if is_whole {
            Exposed::Address(address)
        } else {
            Exposed::Port(address, Protocol::Tcp, 443)
        };
        assert_eq!(node.tables.exposure().iter().collect::<Vec<_>>(), [expected]);
        node.remove("lb.yaml");
        assert_eq!(node.tables.exposure().iter().count(), 0);
    }
}

#[test]
fn no_frontend_captures_what_weft_uses() {
    let plain = |spec: &str| {
        format!("{{apiVersion: v1, kind: Service, metadata: {{name: lb}}, spec: {{{spec}}}}}")
    };
    for (service, reason) in [
        (balancer("203.0.113.9", "4789, protocol: UDP"), "Weft's tunnel"),
        (balancer("192.0.2.2", "8472, protocol: UDP"), "Weft's tunnel"),
        (balancer("192.0.2.2", "30144"), "Weft's metrics"),
        (balancer("198.51.100.1", "6443"), "Weft's API server connection"),
        (balancer("10.244.1.2", "80"), "cluster range 10.244.0.0/16"),
        (plain("externalIPs: [192.0.2.2], ports: [{port: 7946, protocol: UDP}]"), "Weft's gossip"),
        (plain("type: NodePort, ports: [{port: 80, nodePort: 30144}]"), "Weft's metrics"),
    ] {
        let mut node = guarded_node();
        node.set("lb.yaml", &service);
        node.table =
            node.tables.set_dependencies(&node.state, dependencies()).unwrap_or(node.table);
        assert_eq!(node.tables.exposure().iter().count(), 0, "{service}");
        assert!(node.problems().concat().contains(reason), "{:?}", node.problems());
        assert_eq!(node.entries().len(), 1, "the cluster IP is still served");
    }
}

/// k3s's ServiceLB runs a pod with host ports and then publishes the node's address.
#[test]
fn host_port_costs_a_service_only_the_conflicting_frontend() {
    let mut node = guarded_node();
    let owner = Owner { id: "1".to_owned(), name: "kube-system/svclb".to_owned() };
    let (address, target) = (Some([198, 51, 100, 7].into()), ([10, 244, 1, 2].into(), 80));
    let port = HostPort { address, protocol: Protocol::Tcp, port: 80, target };
    node.tables.set_host_ports(&node.state, &owner, vec![port]).unwrap();
    node.set("lb.yaml", &balancer("198.51.100.7", "80"));
    assert!(node.table.service("default/lb:80", Family::V4).is_some());
    assert!(node.problems().concat().contains("svclb"), "{:?}", node.problems());
}

#[test]
fn a_pod_keeps_its_flows_while_its_nodes_daemon_restarts() {
    let mut node = Node::new("n1");
    node.set(
        "a.yaml",
        "{apiVersion: v1, kind: Service, metadata: {name: web}, \
         spec: {clusterIP: 10.96.0.7, selector: {app: web}, ports: [{port: 80, protocol: UDP}]}}",
    );
    let pods = [2, 3].map(|number| PodFact {
        id: ObjectName::new("default", format!("web-{number}")),
        node: format!("n{number}").into(),
        addresses: [[10, 244, number, 2].into()].into(),
        labels: Labels::from_iter([("app", "web")]),
        host_network: false,
        since_ms: 0,
    });
    node.apply_changes(pods.map(Change::SetPod).into());

    for (reason, expected) in [(DAEMON_STOPPED, "draining"), ("its probe fails", "unavailable")] {
        let delta = node.state.set_unready([([10, 244, 2, 2].into(), reason.to_owned())].into());
        node.table = node.tables.update(&node.state, &delta.services, Vec::new());

        let entries = node.entries().concat();
        assert!(
            entries.contains(&format!("[10.244.2.2:80~ {expected}, 10.244.3.2:80~ ready]")),
            "{entries}"
        );
    }
}
