//! The flow log, and the commands that read it.
//!
//! # Limits
//!
//! - A node keeps 2,000 edges and 5,000 connections that are unanswered or denied. One client has up to 1,000
//!   answered edges and 100 others, and as many again for allowed UDP. Private external addresses count as one
//!   client. Further edges are summed as `(other)`, and edges that were idle for a day make room.
//! - About 8,000 connections can have traffic in each 100 ms. Further packets pass unrecorded, which queries and
//!   `weft_flow_log_lost_packets_total` report.
//! - An edge's counts may reach back beyond `--since`: by a minute for periods up to 5 minutes, by 10 minutes up to
//!   an hour, by 4 hours up to a day, and otherwise by a day.
//! - What the fast path forwards without a daemon is recorded when the daemon returns. For `weft policy suggest`,
//!   two nodes collect the cluster's answered edges every minute.
//! - An external client's connection has the first Service that leads to its endpoint, because the switch does not
//!   see the port that it has used.
//! - Drops are recorded only for policies, and for the connections that the switch refuses for a Service without
//!   endpoints. `weft counters` has the others.
//! - The service map also leaves out Services above 7 columns. It draws at most 90 arrows, denials first, and lists
//!   up to 32 links of a node, the worst first.

mod browser;
mod records;
mod suggest;
mod ui;

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use flowlog::{Query, Report};
use lab::{Lab, LabConfig, WORLD};

use crate::common::manual::{follow, script};
use crate::common::place::pod;
use crate::common::service::{Connection, address, serve};
use crate::common::{TestLab, eventually, require_labs, require_programs, run, within};

const PATIENCE: Duration = Duration::from_secs(30);

/// The pods of the workloads `shop/web`, `shop/job` and `shop/db`. Each serves [`PORTS`].
const WEB: &str = "n1-p1";
const JOB: &str = "n1-p2";
const DB: &str = "n2-p1";
const PORTS: [u16; 2] = [8080, 9090];
const SERVICE: &str = "10.96.0.80:80";

const OBJECTS: &str = "
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec:
  type: NodePort
  clusterIP: 10.96.0.80
  selector: {app: db}
  ports: [{name: sql, port: 80, targetPort: 8080, nodePort: 30080}, {name: udp, port: 80, targetPort: 8080, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: idle, namespace: shop}
spec: {type: NodePort, clusterIP: 10.96.0.82, selector: {app: idle}, ports: [{port: 81, nodePort: 30081}]}
";

const ONLY_WEB: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-web, namespace: shop}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]
";

/// Creates two nodes with the flow log and the shop, without any traffic.
#[track_caller]
fn shop(name: &str, extra: &str) -> TestLab {
    require_labs();
    let extra = format!("[flow_log]\nenabled = true\n{extra}");
    let mut lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, extra, ..LabConfig::new(name) });
    for (node, app) in [("n1", "web"), ("n1", "job"), ("n2", "db")] {
        lab.add_pod_as(node, "shop", [("app".to_owned(), app.to_owned())].into()).unwrap();
    }
    for place in [WEB, JOB, DB, WORLD] {
        PORTS.into_iter().for_each(|port| serve(&lab, place, port));
    }
    fs::write(lab.manifests().join("shop.yaml"), OBJECTS).unwrap();
    for admin in ["n1", "n2"].map(|node| lab.admin(node).unwrap()) {
        eventually("the shop is known", || {
            admin.map_pods().unwrap().len() == 3 && !admin.endpoints().unwrap().is_empty()
        });
    }
    lab
}

/// Returns the shop's NodePort once n1 serves it, which is after the API lists the Service.
#[track_caller]
fn node_port(lab: &Lab) -> SocketAddr {
    let node = lab.namespace("n1").unwrap();
    eventually("the NodePort is open", || run(&node, "nft list table inet weft").contains("30080"));
    "192.168.77.1:30080".parse().unwrap()
}

/// Replaces the policies, and waits until both nodes have them.
#[track_caller]
fn set_policies(lab: &Lab, text: &str) {
    fs::write(lab.manifests().join("policies.yaml"), text).unwrap();
    for admin in ["n1", "n2"].map(|node| lab.admin(node).unwrap()) {
        eventually("the policies apply", || {
            admin.policy_list().unwrap().len() == text.matches("NetworkPolicy\n").count()
        });
    }
}

fn at(lab: &Lab, name: &str, port: u16) -> SocketAddr {
    (address(&pod(lab, name).addresses, true), port).into()
}

#[track_caller]
fn connect(lab: &Lab, from: &str, to: SocketAddr) -> Connection {
    Connection::open_within(&lab.namespace(from).unwrap(), to, PATIENCE).unwrap()
}

fn is_denied(lab: &Lab, from: &str, to: SocketAddr) -> bool {
    Connection::open_within(&lab.namespace(from).unwrap(), to, Duration::from_millis(300)).is_err()
}

/// Asks n2, so that the records of the usual clients cross the network.
fn report(lab: &Lab, edges: bool) -> Report {
    let query = Query { edges, ..Query::default() };
    lab.admin("n2").unwrap().flow_log(&query, true).unwrap()
}

/// Waits until the cluster has exactly these edges, apart from those to the DNS server.
#[track_caller]
fn wait_for_edges(lab: &Lab, expected: &[&str]) {
    within(PATIENCE, || {
        let edges = report(lab, true).edges.into_iter().filter(|total| total.edge.port != 53).map(
            |total| {
                let (edge, count) = (&total.edge, total.counts.connections);
                let service =
                    edge.service.as_deref().map(|name| format!(" via {name}")).unwrap_or_default();
                let (port, verdict, rule) =
                    (edge.port_text(), edge.verdict.as_str(), edge.rule_text());
                format!(
                    "{count} {} > {}{service} {port} {verdict} {rule}",
                    edge.client, edge.server
                )
                .trim()
                .to_owned()
            },
        );
        let edges = Vec::from_iter(edges);
        (edges == expected).then_some(()).ok_or_else(|| format!("{edges:#?}"))
    });
}

#[test]
fn the_manual_works() {
    require_labs();
    require_programs(&[("curl", "curl"), ("python3", "python3")]);
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let script = format!("trap 'weft lab down --all' ERR\n{}", script("flow-log.md"));
    let output = follow(&script, dir.path(), &dir.path().join("labs"));
    assert!(output.contains("no egress rule of lab/observed-default-deny"), "{output}");
}
