//! One daemon with the features of release 0.1.2 in use. The test plays its peers.
//!
//! The daemon must send and store what the release did, understand what the release sent, and
//! then start on the release's files. The parts share one lab, because starting one is their main
//! cost.

mod calls;
mod containers;
mod files;
mod gateway;
mod links;

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::{fs, thread};

use cni::link::Netlink;
use lab::WORLD;
use serde_json::{Value, json};

use crate::common::service::{Connection, ask, serve, udp_socket};
use crate::common::{NFT, eventually, require_labs, require_programs, within};
use crate::frozen;
use crate::member::{self, Member};
use crate::node::Node;
use crate::support::{self, DEADLINE, json_fields, mask};

const SETTINGS: &str = "
[dns]
resolv_conf = '/dev/null'
upstreams = ['203.0.113.10']
[encryption]
mode = 'require'
[flow_log]
enabled = true
[node_ports]
addresses = ['192.168.77.0/24']
";

/// The pods of the workloads `shop/web` and `shop/job`.
const WEB: &str = "n1-p1";
const JOB: &str = "n1-p2";

const EGRESS_ADDRESS: &str = "192.168.77.250";

/// A query for the IPv4 address of `bank.test`.
const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x04bank\x04test\0\0\x01\0\x01";

#[test]
fn a_node_sends_stores_and_loads_what_the_release_did() {
    require_labs();
    require_programs(&[NFT]);
    let mut node = start();
    containers::attach(&node);
    let _open = make_traffic(&node);
    let west = links::accept_invitation(&node);
    links::compare_catalog(&west);
    links::invite_others(&node);

    let member = Member::join(&node.lab, "n2", "weft/0.1.2+wg.only");
    links::offer_catalog(&node, &west, &member);
    links::exchange_packets(&west);
    exchange_attributes(&node, &member);
    containers::exchange_records(&node, &member);
    links::exchange_questions(&west, &member);
    calls::call_the_daemon(&member);
    calls::answer_the_daemon(&node, &member);
    frozen::assert_lines("response-fields.txt", &response_fields(&node));
    frozen::assert_additions("metrics.txt", &node.metrics());

    containers::report_unhealthy(&node);
    files::stop_and_compare(&mut node, member);
    drop(west);
    files::start_on_those_of_the_release(&mut node);
}

fn start() -> Node {
    let mut node = Node::new(SETTINGS);
    node.lab.add_idle_node().unwrap();
    fs::create_dir_all(node.path("state")).unwrap();
    support::copy("0.1.1/node-id", &node.path("state"));

    // A further address.
    let host = node.lab.namespace("n1").unwrap();
    let mut netlink = Netlink::open_in(host.path()).unwrap();
    let underlay = netlink.link("eth0").unwrap().index;
    netlink.add_address(underlay, "192.168.77.101/24".parse().unwrap()).unwrap();
    node.lab.start("n1").unwrap();

    let objects = frozen::text("objects.yaml");
    let request =
        json!({"files": [["objects.yaml", objects]], "namespace": null, "dry_run": false});
    node.call("POST /v1/applied", Some(request));
    for app in ["web", "job"] {
        node.lab.add_pod_as("n1", "shop", [("app".into(), app.into())].into()).unwrap();
    }
    node
}

/// Fills the flow log and the lookups. Returns a connection that is still open.
fn make_traffic(node: &Node) -> Connection {
    serve(&node.lab, WEB, 8080);
    serve(&node.lab, WORLD, 443);
    serve_upstream_dns(node);
    let client = node.lab.namespace(JOB).unwrap();
    let socket_to = |server: &str| udp_socket(&client, server.parse().unwrap()).unwrap();

    let resolver = socket_to("10.96.0.10:53");
    resolver.set_read_timeout(Some(DEADLINE)).unwrap();
    resolver.send(QUERY).unwrap();
    resolver.recv(&mut [0; 512]).unwrap();
    let bank = socket_to("203.0.113.10:443");
    eventually("the pod leaves with its egress address", || {
        ask(&bank).is_ok_and(|answer| answer.seen.to_string() == EGRESS_ADDRESS)
    });

    socket_to("10.244.1.2:9090").send(b"denied").unwrap();
    within(DEADLINE, || Connection::open(&client, "10.96.0.80:80".parse().unwrap()))
}

/// Answers every query with the external host's address, which is valid for an hour.
fn serve_upstream_dns(node: &Node) {
    const HEADER: &[u8] = b"\x81\x80\0\x01\0\x01\0\0\0\0";
    const ANSWER: &[u8] = b"\xc0\x0c\0\x01\0\x01\0\0\x0e\x10\0\x04\xcb\0\x71\x0a";
    let world = node.lab.namespace(WORLD).unwrap();
    let socket = world.run(|| UdpSocket::bind("203.0.113.10:53")).unwrap().unwrap();
    thread::spawn(move || {
        let mut query = [0; 512];
        loop {
            let (_, client) = socket.recv_from(&mut query).unwrap();
            // The name ends with a zero, and is followed by the type and the class.
            let question_len = query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
            let response = [&query[..2], HEADER, &query[12..][..question_len], ANSWER].concat();
            socket.send_to(&response, client).unwrap();
        }
    });
}

fn exchange_attributes(node: &Node, member: &Member) {
    let is_complete = |attributes: &Value| {
        let has_link = attributes["links"][links::id().to_string()]["mtu"].is_number();
        has_link && attributes["egress"][EGRESS_ADDRESS].is_number()
    };
    let mut attributes = member.attributes(member::id_of(&node.lab, "n1"), is_complete);
    // The other links have random numbers.
    attributes["links"].as_object_mut().unwrap().retain(|id, _| *id == links::id().to_string());
    // A random key, times, digests that include times, and what depends on the path probes.
    let variable = ["/tunnel_key", "/egress/192.168.77.250", "/objects"];
    mask(&mut attributes, &variable);
    mask(&mut attributes, &["/unreachable", "/is_isolated", "/egress_obstacles"]);
    frozen::assert_json("attributes.json", &attributes);

    // One unreadable field would make the daemon ignore all of them.
    member.set_attributes(&frozen::json("peer-attributes.json"));
    eventually("the daemon knows the peer's egress address", || {
        node.call("GET /v1/egress", None)[1]["addresses"][0]["holder"] == "n2"
    });
}

/// Lists the fields in the responses of the routes that release 0.1.2 has added.
fn response_fields(node: &Node) -> BTreeSet<String> {
    let requests = [
        ("GET /v1/egress", None),
        ("GET /v1/links", None),
        ("GET /v1/links/services", None),
        ("GET /v1/workloads", None),
        ("POST /v1/flow-log", Some(json!({"service": "web"}))),
        ("POST /v1/flow-log", Some(json!({"edges": true}))),
    ];
    let fields = requests.into_iter().flat_map(|(request, body)| {
        json_fields(request, &node.call(request, body), &["kind", "verdict", "protocol"])
    });
    // Whether an optional field has a value may depend on timers.
    fields.filter(|field| !field.ends_with(" null") && !field.contains(".problem ")).collect()
}
