//! Node readiness, which waits for the initial sync of Services, and what a former kube-proxy leaves.

use std::net::SocketAddr;

use api::LeasePhase;
use conf::source::kubernetes::{Access, Api};
use lab::probe::EchoServer;
use serde_json::json;

use super::{CLUSTER_IP, Cluster, SERVER, SERVER_SERVICE, is_served, service, slice};
use crate::common::container::Container;
use crate::common::place::pod;
use crate::common::{NFT, eventually, require_labs, require_programs, run, unexpected_problems};

#[test]
fn node_accepts_pods_after_services_sync() {
    // The API server is not on a node, so pods reach it as an external host.
    require_labs();
    require_programs(&[NFT]);
    let mut cluster = Cluster::new("ready", 2, "");
    cluster.lab.add_node().unwrap();
    let server = cluster.lab.add_pod("n1").unwrap();
    let server = pod(&cluster.lab, &server);
    let echo = EchoServer::start(&server.namespace, server.addresses[0]).unwrap();
    let store = cluster.store.clone();
    store.set("services", &service("web", "ClusterIP", &CLUSTER_IP.to_string()));
    store.set("endpointslices", &slice(server.addresses[0], echo.port()));
    // The standard `kubernetes` Service.
    let mut kubernetes = service("kubernetes", "ClusterIP", SERVER_SERVICE);
    kubernetes["spec"]["ports"][0]["port"] = 443.into();
    store.set("services", &kubernetes);
    let api_server: SocketAddr = SERVER.parse().unwrap();
    let mut endpoint = slice(api_server.ip(), api_server.port());
    endpoint["metadata"] = json!({"name": "kubernetes", "namespace": "default",
                                  "labels": {"kubernetes.io/service-name": "kubernetes"}});
    store.set("endpointslices", &endpoint);

    // Delay the list of one resource.
    store.hold(&["endpointslices"]);
    let node = cluster.lab.add_idle_node().unwrap();
    cluster.lab.launch(&node).unwrap();
    let admin = cluster.lab.admin(&node).unwrap();
    eventually("the node has its subnet and its tunnel", || {
        let status = admin.status();
        let has_all = |alive, phase| alive == 2 && phase == LeasePhase::Held;
        status.is_ok_and(|status| has_all(status.nodes_alive, status.lease_state))
    });
    assert!(!admin.status().unwrap().ready);
    let refused = format!("{:#}", cluster.lab.add_pod(&node).unwrap_err());
    assert!(refused.contains("not loaded yet") && refused.contains("(code 11)"), "{refused}");
    let runtime = Container::new(&cluster.lab, &node, "status");
    let status = runtime.call("STATUS", &runtime.config()).unwrap_err();
    assert_eq!(status["code"], 50, "{status}");
    assert!(status["details"].as_str().unwrap().contains("not loaded yet"), "{status}");
    drop(runtime);

    store.hold(&[]);
    cluster.lab.wait_until_ready(&node).unwrap();
    let client = cluster.lab.add_pod(&node).unwrap();
    let client = pod(&cluster.lab, &client);
    assert!(is_served(&client), "the first connection succeeds");

    // In-cluster clients reach the API server by cluster IP, without DNS.
    let access = Access {
        kubeconfig: Some(cluster.folder.path().join("kubeconfig")),
        servers: vec![format!("https://{SERVER_SERVICE}:443")],
        ..Access::default()
    };
    let ask = || {
        // Use a single thread, because only this one is in the pod's namespace.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { Api::new(access).await.unwrap().get("/api/v1/nodes").await })
    };
    client.namespace.run(ask).unwrap().unwrap();
    cluster.lab.finish();
}

#[test]
fn the_rules_that_kube_proxy_has_left_are_reported() {
    require_labs();
    require_programs(&[NFT, ("iptables-nft", "iptables")]);
    let mut cluster = Cluster::new("leftover", 1, "");
    cluster.lab.add_node().unwrap();
    let host = cluster.lab.namespace("n1").unwrap();
    let is_reported = || {
        format!("{:?}", unexpected_problems(&cluster.lab, "n1")).contains("kube-proxy --cleanup")
    };

    run(&host, "iptables-nft -N KUBE-PROXY-FIREWALL");
    for (rules, cleanup) in [
        ("nft add table ip kube-proxy", "nft delete table ip kube-proxy"),
        ("iptables-nft -I FORWARD -j KUBE-PROXY-FIREWALL", "iptables-nft -F FORWARD"),
    ] {
        run(&host, rules);
        eventually(rules, is_reported);
        run(&host, cleanup);
        eventually(cleanup, || !is_reported());
    }
    cluster.lab.finish();
}
