//! No Service, pod, local user or LAN host can break the network for the others.
//!
//! # Limits
//!
//! - A client is a source address. The switch counts clients by hash, so two of them occasionally count as one.
//! - A flood with spoofed sources looks like many light clients, so all UDP and unanswered flows also count
//!   together as one client. An established TCP or SCTP flow is evicted only if its client has more than 16 flows,
//!   and more than twice as many as the new flow's client.
//! - The switch keeps `flows_max` / 8 entries for session affinity, and tracks 512 fragmented packets for 60 s
//!   each. 256 fragments wait for their first one for 3 s. A client gets bursts of half of `icmp_errors_per_s`. 10
//!   policy denials are logged per second.
//! - DNS queues 4 MiB of requests over UDP (1 MiB per client), and answers the lightest client first. It keeps 512
//!   TCP connections (32 per client) with 16 MiB of unread responses (4 MiB per client). `weft dns status` counts
//!   the losses as `overload`.
//! - The metrics port takes 128 HTTP connections, and all health check ports together take 512.
//! - The kernel does not share the queues of the tunnel and DNS sockets fairly, nor the map of the UDP clients of
//!   the host's servers.

mod addresses;
mod fail_closed;
mod sharing;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use lab::{LabConfig, Namespace, WORLD};

use crate::common::place::pod;
use crate::common::service::{PATIENCE, address, serve, udp_socket};
use crate::common::{TestLab, eventually, require_labs};

const PORT: u16 = 8080;
const DNS: &str = "10.96.0.10:53";
const WEB: &str = "web.lab.svc.cluster.local.";

/// The pods `QUIET` and `BUSY` run on `n1`. `SERVER` runs on `n2` and backs the Service `web`.
const QUIET: &str = "n1-p1";
const BUSY: &str = "n1-p2";
const SERVER: &str = "n2-p1";

fn cluster(name: &str, extra: &str) -> TestLab {
    require_labs();
    let extra = format!("[dns]\nupstreams = [\"203.0.113.10:5353\"]\n{extra}");
    let mut lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, extra, ..LabConfig::new(name) });
    for (node, app) in [("n1", "quiet"), ("n1", "busy"), ("n2", "web")] {
        let pod = lab.add_pod_as(node, "lab", [("app".to_owned(), app.to_owned())].into()).unwrap();
        serve(&lab, &pod, PORT);
    }
    let service = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: lab}, spec: \
                   {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}";
    fs::write(lab.manifests().join("web.yaml"), service).unwrap();
    let quiet = lab.namespace(QUIET).unwrap();
    eventually("the Service resolves", || lookup(&quiet, WEB) == Some(ResponseCode::NoError));
    lab
}

fn at(lab: &TestLab, name: &str) -> SocketAddr {
    SocketAddr::new(address(&pod(lab, name).addresses, true), PORT)
}

fn problems(lab: &TestLab, node: &str) -> String {
    let problems = lab.admin(node).unwrap().status().unwrap().problems;
    problems.into_iter().map(|problem| problem.text + "\n").collect()
}

fn query(name: &str) -> Vec<u8> {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

/// Returns the response code of cluster DNS, or `None` without a response.
fn lookup(from: &Namespace, name: &str) -> Option<ResponseCode> {
    let (socket, mut buffer) = (udp_socket(from, DNS.parse().unwrap()).unwrap(), [0; 512]);
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let len = socket.send(&query(name)).and_then(|_| socket.recv(&mut buffer)).ok()?;
    Some(Message::from_vec(&buffer[..len]).unwrap().metadata.response_code)
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&u16::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

/// Starts the upstream resolver. Names that start with `large` have 4000 addresses, over TCP.
fn start_upstream(lab: &TestLab) {
    let bind =
        || (UdpSocket::bind("0.0.0.0:5353").unwrap(), TcpListener::bind("0.0.0.0:5353").unwrap());
    let (udp, tcp) = lab.namespace(WORLD).unwrap().run(bind).unwrap();
    let respond = |request: &[u8], count: u16| {
        let mut message = Message::from_vec(request).unwrap();
        let name = message.queries[0].name.clone();
        message.metadata.message_type = MessageType::Response;
        message.metadata.truncation = count == 1 && name.to_ascii().starts_with("large");
        message.edns = None;
        let data = RData::from(IpAddr::from([198, 18, 0, 1]));
        message.answers.push(Record::from_rdata(name, 3600, data));
        // Repeat the encoded record, which is much faster than encoding each one.
        let mut bytes = message.to_vec().unwrap();
        bytes[6..8].copy_from_slice(&count.to_be_bytes());
        let more = bytes[bytes.len() - 16..].repeat(usize::from(count) - 1);
        [bytes, more].concat()
    };
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, client)) = udp.recv_from(&mut buffer) {
            udp.send_to(&respond(&buffer[..len], 1), client).unwrap();
        }
    });
    std::thread::spawn(move || {
        for mut stream in tcp.incoming().map(Result::unwrap) {
            let mut len = [0; 2];
            stream.read_exact(&mut len).unwrap();
            let mut request = vec![0; u16::from_be_bytes(len).into()];
            stream.read_exact(&mut request).unwrap();
            stream.write_all(&framed(&respond(&request, 4000))).unwrap();
        }
    });
}
