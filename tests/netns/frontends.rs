//! The host's DNAT for external clients, while endpoints and daemons change.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use api::services::FlowsQuery;
use lab::{LabConfig, WORLD};

use crate::common::place::leases;
use crate::common::service::{Connection, ask, serve, tcp, udp_socket};
use crate::common::{NFT, TestLab, eventually, require_labs, require_programs, run, within};

const PATIENCE: Duration = Duration::from_secs(20);
const NODE_PORT: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(192, 168, 77, 1), 30_080));

/// Starts two nodes with a Service, whose spec also has `fields`.
fn cluster(name: &str, fields: &str) -> TestLab {
    require_labs();
    require_programs(&[NFT]);
    let config = LabConfig { nodes: 2, pods_per_node: 0, ipv6: false, ..LabConfig::new(name) };
    let lab = TestLab::up(config);

    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: lab}}, spec: {{{fields} \
         type: NodePort, selector: {{app: web}}, ports: [{{name: tcp, port: 80, nodePort: 30080}}, \
         {{name: udp, port: 80, nodePort: 30080, protocol: UDP}}]}}}}"
    );
    fs::write(lab.manifests().join("web.yaml"), service).unwrap();
    lab
}

/// Returns the name of a new endpoint, once the rules of `n1` have it.
fn add_endpoint(lab: &mut TestLab, node: &str) -> String {
    let name = lab.add_pod_as(node, "lab", [("app".into(), "web".into())].into()).unwrap();
    serve(lab, &name, 80);

    let element = format!(": {} . 80", lab.state().pod(&name).unwrap().1.addresses[0]);
    let host = lab.namespace("n1").unwrap();
    eventually("the host has the endpoint", || run(&host, "nft list ruleset").contains(&element));
    name
}

#[test]
fn a_client_keeps_its_endpoint_through_new_ones_and_a_restart() {
    let mut lab = cluster("host-sticky", "sessionAffinity: ClientIP,");
    let first = add_endpoint(&mut lab, "n2");
    let world = lab.namespace(WORLD).unwrap();
    let servers =
        || BTreeSet::from_iter((0..10).map(|_| within(PATIENCE, || tcp(&world, NODE_PORT)).server));
    assert_eq!(servers(), [first.clone()].into());

    for _ in 0..4 {
        add_endpoint(&mut lab, "n1");
        assert_eq!(servers(), [first.clone()].into());
    }

    lab.kill("n1").unwrap();
    lab.start("n1").unwrap();
    assert_eq!(servers(), [first.clone()].into());

    lab.remove_pod(&first).unwrap();
    eventually("the client has moved", || tcp(&world, NODE_PORT).is_ok());
    assert_eq!(servers().len(), 1);
    lab.finish();
}

#[test]
fn a_udp_flow_follows_the_endpoints_of_another_node() {
    let mut lab = cluster("host-stale", "");
    let socket = udp_socket(&lab.namespace(WORLD).unwrap(), NODE_PORT).unwrap();
    let is_served_by = |pod: &str| ask(&socket).is_ok_and(|answer| answer.server == pod);
    assert!(ask(&socket).is_err());

    let first = add_endpoint(&mut lab, "n2");
    eventually("the first endpoint answers", || is_served_by(&first));

    let second = add_endpoint(&mut lab, "n2");
    assert!(is_served_by(&first));

    lab.remove_pod(&first).unwrap();
    eventually("the second endpoint answers", || is_served_by(&second));
    lab.finish();
}

#[test]
fn a_connection_to_another_host_outlives_the_last_such_endpoint_and_a_restart() {
    let mut lab = cluster("host-former", "");
    let [host, world] = ["n1", WORLD].map(|name| lab.namespace(name).unwrap());
    let frontend = SocketAddr::new(NODE_PORT.ip(), 30_081);

    let select = |lab: &TestLab, node: &str, address: &str| {
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: hosts}}, \
             spec: {{type: NodePort, ports: [{{port: 80, nodePort: 30081}}]}}}}\n---\n\
             {{apiVersion: v1, kind: Endpoints, metadata: {{name: hosts}}, \
             subsets: [{{addresses: [{{ip: {address}}}], ports: [{{port: 8080}}]}}]}}"
        );
        fs::write(lab.manifests().join("hosts.yaml"), service).unwrap();
        serve(lab, node, 8080);
        eventually("the endpoint answers", || {
            tcp(&world, frontend).is_ok_and(|answer| answer.server == node)
        });
    };

    select(&lab, "n2", "192.168.77.2");
    let mut connections = [&host, &world].map(|from| Connection::open(from, frontend).unwrap());
    let mut assert_alive = || {
        for connection in &mut connections {
            assert_eq!(connection.again().unwrap().server, "n2");
        }
    };

    select(&lab, "n1", "192.168.77.1");
    assert_alive();

    lab.kill("n1").unwrap();
    lab.start("n1").unwrap();
    add_endpoint(&mut lab, "n1");
    assert_alive();
    lab.finish();
}

#[test]
fn a_node_reaches_its_own_udp_server_at_a_load_balancer_and_at_loopback() {
    let lab = cluster("host-own", "");
    let service = "{apiVersion: v1, kind: Service, metadata: {name: own}, \
        spec: {type: LoadBalancer, ports: [{port: 80, nodePort: 30081, protocol: UDP}]}, \
        status: {loadBalancer: {ingress: [{ip: 198.51.100.9}]}}}\n---\n\
        {apiVersion: v1, kind: Endpoints, metadata: {name: own}, \
        subsets: [{addresses: [{ip: 192.168.77.1}], ports: [{port: 8080, protocol: UDP}]}]}";
    fs::write(lab.manifests().join("own.yaml"), service).unwrap();
    serve(&lab, "n1", 8080);

    let host = lab.namespace("n1").unwrap();
    eventually("the host has the port", || run(&host, "nft list ruleset").contains("198.51.100.9"));

    // The route to an address from a pool gives a client the gateway's address.
    let gateway = leases(&lab, "n1")[0].iter().nth(1).unwrap();
    let loopback = Ipv4Addr::LOCALHOST.into();

    for (source, frontend) in [(gateway, "198.51.100.9:80"), (loopback, "127.0.0.1:30081")] {
        let answer = within(PATIENCE, || {
            let socket = host.run(|| UdpSocket::bind((source, 0))).unwrap()?;
            socket.connect(frontend)?;
            ask(&socket)
        });
        assert_eq!(answer.server, "n1");
    }
    lab.finish();
}

#[test]
fn each_connection_is_listed_once_with_its_service() {
    let mut lab = cluster("host-flows", "");
    let pods = BTreeSet::from(["n1", "n2"].map(|node| add_endpoint(&mut lab, node)));
    let world = lab.namespace(WORLD).unwrap();

    let mut open = Vec::new();
    eventually("both endpoints have a connection", || {
        open.push(Connection::open(&world, NODE_PORT).unwrap());
        BTreeSet::from_iter(open.iter().map(|it| it.first.server.clone())) == pods
    });

    let query = FlowsQuery { service: Some("lab/web".to_owned()), ..FlowsQuery::default() };
    let flows = lab.admin("n1").unwrap().flows(&query).unwrap().flows;
    assert_eq!(flows.len(), open.len(), "{flows:#?}");
    assert!(flows.iter().all(|flow| flow.frontend == NODE_PORT), "{flows:#?}");
    lab.finish();
}
