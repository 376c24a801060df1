//! Subnet changes in the Node object, which must not take addresses from running pods.

use std::net::IpAddr;

use super::{Cluster, node};
use crate::common::container::Container;
use crate::common::place::{leases, pod};
use crate::common::{NFT, eventually, require_labs, require_programs, unexpected_problems};
use ipnetwork::IpNetwork;
use serde_json::{Value, json};

#[test]
fn subnet_change_waits_for_pods_to_leave() {
    require_labs();
    require_programs(&[NFT]);
    let mut cluster = Cluster::new("subnets", 1, "");
    cluster.lab.add_nodes(1).unwrap();
    let has_subnet = |cluster: &Cluster, subnet: &str| {
        leases(&cluster.lab, "n1") == [subnet.parse::<IpNetwork>().unwrap()]
    };
    assert!(has_subnet(&cluster, "10.244.101.0/24"));
    let first = cluster.lab.add_pod("n1").unwrap();

    // Simulates deletion of the Node object and its recreation by the kubelet.
    let mut moved = node(1);
    moved["spec"] = json!({"podCIDR": "10.244.150.0/30", "podCIDRs": ["10.244.150.0/30"]});
    cluster.store.set("nodes", &moved);
    let problems = |cluster: &Cluster| unexpected_problems(&cluster.lab, "n1");
    eventually("the problem is reported with a fix", || {
        problems(&cluster).iter().any(|problem| problem.text.contains("drain the node"))
    });
    let second = cluster.lab.add_pod("n1").unwrap();
    for name in [&first, &second] {
        let IpAddr::V4(address) = pod(&cluster.lab, name).addresses[0] else { panic!("{name}") };
        assert_eq!(address.octets()[..3], [10, 244, 101], "{name}");
    }
    assert!(has_subnet(&cluster, "10.244.101.0/24"));

    for name in [&first, &second] {
        cluster.lab.remove_pod(name).unwrap();
    }
    eventually("the node has the new subnet", || has_subnet(&cluster, "10.244.150.0/30"));
    eventually("no problems are reported", || problems(&cluster).is_empty());
    let name = cluster.lab.add_pod("n1").unwrap();
    let IpAddr::V4(address) = pod(&cluster.lab, &name).addresses[0] else { panic!("{name}") };
    assert_eq!(address.octets()[..3], [10, 244, 150]);

    let refused = format!("{:#}", cluster.lab.add_pod("n1").unwrap_err());
    assert!(refused.contains("(code 101)"), "{refused}");
    let runtime = Container::new(&cluster.lab, "n1", "status");
    let status = runtime.call("STATUS", &runtime.config());
    assert_eq!(
        status,
        Ok(Value::Null),
        "STATUS must succeed, or the kubelet would abandon the running pod"
    );
    cluster.lab.finish();
}
