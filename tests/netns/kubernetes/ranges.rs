//! Cluster IP ranges from ServiceCIDR objects.

use std::net::SocketAddr;

use lab::probe::{EchoServer, tcp_seen_as};
use serde_json::json;
use vswitch::verdict::Reason;

use super::{Cluster, service, slice};
use crate::common::place::{self, pod};
use crate::common::{NFT, eventually, require_labs, require_programs, unexpected_problems};

#[test]
fn nodes_route_service_cidrs() {
    require_labs();
    require_programs(&[NFT]);
    let mut cluster = Cluster::new("ranges", 1, "");
    // This address is outside the configured range.
    let address = "10.43.0.20";
    cluster.store.set("services", &service("web", "ClusterIP", address));
    cluster.lab.add_nodes(1).unwrap();
    let name = cluster.lab.add_pod("n1").unwrap();
    let server = pod(&cluster.lab, &name);
    let echo = EchoServer::start(&server.namespace, server.addresses[0]).unwrap();
    cluster.store.set("endpointslices", &slice(server.addresses[0], echo.port()));
    let name = cluster.lab.add_pod("n1").unwrap();
    let client = pod(&cluster.lab, &name);
    let node = place::node(&cluster.lab, "n1");
    let at: SocketAddr = format!("{address}:80").parse().unwrap();
    let is_served = |from: &crate::common::traffic::End| tcp_seen_as(&from.namespace, at).is_ok();
    eventually("pods reach the Service regardless", || is_served(&client));
    assert!(!is_served(&node), "the node has no route to the Service");

    let cidr = |ranges: &[&str]| {
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": "more", "finalizers": ["networking.k8s.io/service-cidr-finalizer"]},
            "spec": {"cidrs": ranges},
            "status": {"conditions": [{"type": "Ready", "status": "True", "reason": ""}]}
        })
    };
    cluster.store.set("servicecidrs", &cidr(&["10.43.0.0/16"]));
    eventually("the node is served", || is_served(&node));
    // An unallocated address in the range is unreachable.
    let none: SocketAddr = "10.43.9.9:80".parse().unwrap();
    let before = cluster.lab.dropped("n1", Reason::NoSuchService);
    tcp_seen_as(&client.namespace, none).unwrap_err();
    assert!(cluster.lab.dropped("n1", Reason::NoSuchService) > before);

    // A ServiceCIDR that overlaps the pod range is rejected and reported.
    cluster.store.set("servicecidrs", &cidr(&["10.244.0.0/20"]));
    let problems = || unexpected_problems(&cluster.lab, "n1");
    eventually("the invalid range is reported", || {
        problems().iter().any(|problem| problem.text.contains("10.244.0.0/20 overlaps pod range"))
    });
    cluster.store.delete("servicecidrs", "", "more");
    eventually("no problems are reported", || problems().is_empty());
    eventually("the node no longer reaches the Service", || !is_served(&node));
    cluster.lab.finish();
}
