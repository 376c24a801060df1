//! UDP flows that are older than a pod's first policy.
//!
//! # Limits
//!
//! - Pods without policies are not tracked, so Weft treats the side of an older TCP connection that listens as the
//!   server.
//! - Weft records the direction of up to 65,536 UDP flows per node. For other flows, such as TCP behind a
//!   `weft port add` device, the sender of the first allowed packet counts as the client.

#![allow(clippy::unwrap_used, reason = "only tests are in here")]

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use lab::LabConfig;
use vswitch::verdict::Reason;

use crate::common::place::pod;
use crate::common::service::udp_socket_from;
use crate::common::{TestLab, eventually, require_fast_path, require_labs};

const CLIENT: &str = "n1-p1";
const SERVER: &str = "n2-p1";

/// The ports of the flows that the policy allows and denies.
const ALLOWED: u16 = 5001;
const DENIED: u16 = 5002;

/// The server may open flows from any port, but none to the client's end of the allowed one.
const POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server, namespace: lab}
spec:
  podSelector: {matchLabels: {lab/pod: n2-p1}}
  ingress: [{ports: [{protocol: UDP, port: 5001}]}]
  egress: [{ports: [{protocol: UDP, port: 5002}]}]
";

struct Flow {
    client: UdpSocket,
    server: UdpSocket,
}

impl Flow {
    /// Both ends have the same port and the same kind of socket, so only the first datagram distinguishes them.
    fn open(lab: &TestLab, port: u16, family: usize) -> Self {
        let socket = |from, to| {
            let to = SocketAddr::new(pod(lab, to).addresses[family], port);
            let socket = udp_socket_from(&lab.namespace(from).unwrap(), port, to);
            socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            socket
        };

        let flow = Self { client: socket(CLIENT, SERVER), server: socket(SERVER, CLIENT) };
        eventually("the request arrives", || passes(&flow.client, &flow.server));
        flow
    }
}

fn passes(from: &UdpSocket, to: &UdpSocket) -> bool {
    from.send(b"x").is_ok() && to.recv(&mut [0]).is_ok()
}

fn flows_keep_their_direction(name: &str, mode: &str, family: usize) {
    require_labs();
    let extra = format!("[fast_path]\nmode = '{mode}'\n");
    let mut lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new(name) });
    let allowed = Flow::open(&lab, ALLOWED, family);
    let denied = Flow::open(&lab, DENIED, family);

    lab.stop("n2").unwrap();
    fs::write(lab.manifests().join("policy.yaml"), POLICY).unwrap();
    lab.start("n2").unwrap();

    // The server is the first to send.
    eventually("its stream goes on", || passes(&allowed.server, &allowed.client));
    eventually("the other flow is denied", || {
        denied.server.send(b"x").unwrap();
        lab.dropped("n2", Reason::PolicyDeniedIngress) > 0
    });
    lab.finish();
}

#[test]
fn flows_keep_their_direction_in_userspace() {
    flows_keep_their_direction("older-user", "off", 0);
}

#[test]
fn flows_keep_their_direction_in_the_kernel() {
    require_fast_path();
    flows_keep_their_direction("older-v4", "required", 0);
    flows_keep_their_direction("older-v6", "required", 1);
}
