//! Services, policies and DNS in the simulator.

use weft::sim::{Cluster, Family};

#[path = "../../../conf/lab/sim.rs"]
mod example;

#[test]
fn the_example_passes() {
    example::main().unwrap();
}

#[test]
fn objects_follow_edits_new_nodes_and_restarts() {
    let mut cluster = Cluster::builder().nodes(1).seed(5).build();
    let service = include_str!("../../../conf/lab/web.yaml").split("---").next().unwrap();
    cluster.set_manifests(include_str!("../../../conf/lab/web.yaml")).unwrap();
    assert!(cluster.set_manifests("{apiVersion: v1, kind: Service, metadata: {name: A}}").is_err());
    let (first, second) = (cluster.nodes()[0], cluster.add_node());
    cluster.settle(std::time::Duration::from_secs(60));
    let web = cluster.add_named_pod(first, "lab/web", &[("app", "web")]);
    let client = cluster.add_named_pod(second, "other", &[]);
    let address = cluster.resolve(client, "web.lab.svc.cluster.local")[0];
    assert_eq!(
        cluster.resolve(client, "web.lab.pod.cluster.local").first().copied(),
        cluster.address(web, Family::V4)
    );
    assert_eq!(cluster.connect(client, (address, 80), 8080), None);
    cluster.set_manifests(service).unwrap();
    cluster.kill(first);
    cluster.start(first);
    cluster.run_for(std::time::Duration::from_secs(5));
    assert_eq!(cluster.connect(client, (address, 80), 8080), Some(web));
    cluster.set_manifests("").unwrap();
    assert!(cluster.resolve(client, "web.lab.svc.cluster.local").is_empty());
}
