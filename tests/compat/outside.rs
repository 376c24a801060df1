//! The features that lead out of the cluster, and the flow log that records them.
//!
//! The node n4 is the linked cluster `west`, and stays on the release. The gateways of `east` are n1
//! and n2, and n1 holds the egress address.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use api::links::LinkPhase;
use flowlog::Query;
use lab::{Cluster, Lab, WORLD};

use crate::traffic::{
    ALLOWED_PORT, NODES, apply, eventually, serve, udp_exchange, udp_socket, weft,
};

const WEST: &str = "n4";

const EXTERNAL: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 10);
const EGRESS_ADDRESS: &str = "192.168.77.250";

/// The port of one datagram that each node records before its first upgrade.
const EARLY_PORT: u16 = 7002;

const EAST_OBJECTS: &str = "\
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: web}
---
apiVersion: weft.io/v1alpha1
kind: EgressAddress
metadata: {name: billing}
spec:
  addresses: [192.168.77.250]
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: billing}}
  nodeSelector: {matchLabels: {kubernetes.io/hostname: n1}}
";

const WEST_OBJECTS: &str = "\
apiVersion: v1
kind: Service
metadata: {name: far}
spec:
  selector: {app: far}
  ports: [{name: tcp, port: 7000}, {name: udp, port: 7000, protocol: UDP}]
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: far}
";

/// A client and its server.
pub(crate) struct Connection {
    pub(crate) client: String,
    pub(crate) server: SocketAddr,
    /// A part of the server's replies.
    reply: String,
}

/// Adds a pod `nN-p3` with the egress address to each node, and links the other cluster.
pub(crate) fn set_up(lab: &mut Lab, released: &Path) -> Result<()> {
    serve(&lab.namespace(WORLD)?, WORLD, ALLOWED_PORT)?;
    for node in NODES {
        lab.add_pod_as(node, "billing", [].into())?;
    }
    apply(lab, "n1", released, EAST_OBJECTS)?;

    // Both clusters have the same pod ranges, so each reaches the other at aliases.
    let manifests = lab.dir().join("west");
    fs::create_dir(&manifests)?;
    fs::write(manifests.join("far.yaml"), WEST_OBJECTS)?;
    let mut west = Cluster::of(&[WEST]);
    west.objects = Some(format!("dir = '{}'", manifests.display()));
    lab.add_cluster("west", west)?;
    lab.add_node()?;
    let server = lab.add_pod_as(WEST, "default", [("app".into(), "far".into())].into())?;
    serve(&lab.namespace(&server)?, &server, ALLOWED_PORT)?;
    let invitation = weft(lab, WEST, released, &["link", "invite", "--name", "west"])?;
    let gateways = ["--gateway", "n1", "--gateway", "n2"];
    let accept = ["link", "accept", "--name", "east", invitation.trim()];
    weft(lab, "n1", released, &[&accept[..], &gateways].concat())?;

    for node in NODES {
        let client = lab.namespace(&format!("{node}-p2"))?;
        udp_socket(&client, (EXTERNAL, EARLY_PORT).into())?.send(b"early")?;
    }
    eventually(|| check(lab))
}

/// The connections across the link and through the egress address.
pub(crate) fn connections(lab: &Lab) -> Result<Vec<Connection>> {
    let imported = |node: &str, name: &str| -> Result<SocketAddr> {
        let imports = lab.admin(node)?.imports()?;
        let import = imports.iter().find(|import| import.name == name);
        let address = import.and_then(|import| import.addresses.first());
        Ok((*address.with_context(|| format!("{node} does not import {name}"))?, ALLOWED_PORT)
            .into())
    };
    let mut all = vec![Connection {
        client: format!("{WEST}-p1"),
        server: imported(WEST, "default/web")?,
        reply: "-p1 saw".to_owned(),
    }];
    for node in NODES {
        all.push(Connection {
            client: format!("{node}-p2"),
            server: imported(node, "default/far")?,
            reply: format!("{WEST}-p1 saw"),
        });
        all.push(Connection {
            client: format!("{node}-p3"),
            server: (EXTERNAL, ALLOWED_PORT).into(),
            reply: format!("{EGRESS_ADDRESS}]"),
        });
    }
    Ok(all)
}

/// Checks that all nodes use the features, whichever version they run, and that new flows pass.
pub(crate) fn check(lab: &Lab) -> Result<()> {
    for Connection { client, server, reply } in connections(lab)? {
        let socket = udp_socket(&lab.namespace(&client)?, server)?;
        let received = udp_exchange(&socket, 0).with_context(|| format!("{client} to {server}"))?;
        ensure!(received.contains(&reply), "{client} to {server}: {received}");
    }
    for node in NODES {
        let admin = lab.admin(node)?;
        let link = admin.links()?.links.pop().context("there is no link")?;
        let is_carried = link.gateways.iter().all(|gateway| gateway.mtu.is_some());
        ensure!(link.state == LinkPhase::Up && is_carried, "{node} has the link {link:?}");

        let report = admin.flow_log(&edges_to(EARLY_PORT), true)?;
        ensure!(report.missing.is_empty(), "{node} lacks flow logs: {:?}", report.missing);
        let early: u64 = report.edges.iter().map(|total| total.counts.connections).sum();
        ensure!(early == NODES.len() as u64, "{node} finds the early flows {:?}", report.edges);
    }
    Ok(())
}

fn edges_to(port: u16) -> Query {
    Query { edges: true, port: Some(port), ..Query::default() }
}

/// What a change of daemon must preserve. The daemon must also have read all of its files.
pub(crate) fn state(lab: &Lab, node: &str) -> Result<String> {
    let log = fs::read_to_string(lab.log_path(node))?;
    let is_complaint = |line: &&str| line.contains("ignoring") || line.contains("cannot read");
    let complaints = Vec::from_iter(log.lines().filter(is_complaint));
    ensure!(complaints.is_empty(), "{node} has rejected state: {complaints:?}");

    let admin = lab.admin(node)?;
    let links = admin.links()?.links.into_iter();
    let links = Vec::from_iter(links.map(|link| (link.id, link.ranges, link.exports)));
    let imports = admin.imports()?;
    let holders = admin.egress_addresses()?.pop().map(|object| object.addresses);
    let alias = admin.sites()?.alias;
    let log_start = admin.flow_log(&edges_to(EARLY_PORT), false)?.nodes.remove(node);
    let log_start = log_start.context("there is no flow log")?.since;

    // A holder that has lost its claim takes a new term.
    let file = lab.dir().join("nodes").join(node).join("state/egress.json");
    let claims = file.exists().then(|| fs::read(&file)).transpose()?;
    let claims =
        claims.map(|json| serde_json::from_slice::<serde_json::Value>(&json)).transpose()?;
    let claims = claims.map(|mut saved| saved["claims"].take());
    Ok(format!("{links:?} {imports:?} {holders:?} {claims:?} {alias:?} {log_start}"))
}
