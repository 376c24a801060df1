//! `weftd --flannel` beside a node whose kernel vxlan device is configured as flanneld does.

use std::fs;
use std::net::SocketAddr;

use serde_json::{Value, json};
use weft::lab::Namespace;

use super::{Cluster, node, service, slice};
use crate::common::place::pod;
use crate::common::service::{serve, tcp};
use crate::common::{
    IP, NFT, daemon, eventually, nft, require_labs, require_programs, run, unexpected_problems,
};

const PREFIX: &str = "flannel.alpha.coreos.com";

fn mac(number: u8) -> String {
    format!("02:00:00:00:00:0{number}")
}

/// The Node object of a flannel node at the address of the lab's node `at`.
fn annotated(number: u8, at: u8) -> Value {
    let mut object = node(number);
    object["metadata"]["annotations"] = json!({
        format!("{PREFIX}/kube-subnet-manager"): "true",
        format!("{PREFIX}/backend-type"): "vxlan",
        format!("{PREFIX}/backend-data"): json!({"VNI": 1, "VtepMAC": mac(number)}).to_string(),
        format!("{PREFIX}/public-ip"): format!("192.168.77.{at}"),
    });
    object
}

/// Creates what flanneld leaves on the node `own`, with routes to the node `other`.
fn flanneld(host: &Namespace, own: u8, other: u8) {
    let (subnet, to) = (format!("10.244.{}.0", 100 + other), mac(other));
    for command in [
        format!(
            "ip link add flannel.1 address {} mtu 1450 up type vxlan id 1 local 192.168.77.{own} dstport 8472 nolearning",
            mac(own)
        ),
        format!("ip address add 10.244.{}.2/32 dev flannel.1", 100 + own),
        format!("ip route add blackhole 10.244.{}.0/24", 100 + own),
        format!("bridge fdb add {to} dev flannel.1 dst 192.168.77.{other}"),
        format!("ip neighbor add {subnet} lladdr {to} dev flannel.1 nud permanent"),
        format!("ip route add {subnet}/24 via {subnet} dev flannel.1 onlink"),
        "sysctl -qw net.ipv4.conf.all.rp_filter=1".to_owned(),
    ] {
        run(host, &command);
    }
    nft(host, "table ip flannel-ipv4 {}");
}

#[test]
fn a_migrated_node_works_with_flannel_nodes() {
    require_labs();
    require_programs(&[IP, NFT, ("bridge", "iproute2"), ("sysctl", "procps")]);
    let mut cluster = Cluster::new("flannel", 0, "");
    let [n1, n2] = [(1, 2), (2, 1)].map(|(own, other)| {
        let name = cluster.lab.add_idle_node().unwrap();
        let host = cluster.lab.namespace(&name).unwrap();
        if own == 1 {
            // This writes the configuration. Without a Node object, the daemon gets no subnet.
            cluster.lab.launch(&name).unwrap();
            eventually("the daemon runs", || cluster.lab.admin(&name).unwrap().status().is_ok());
            cluster.lab.stop(&name).unwrap();
        }
        flanneld(&host, own, other);
        cluster.store.set("nodes", &annotated(own, own));
        host
    });
    // The Node of a machine that is gone has n2's address, and sorts before it.
    let mut leftover = annotated(0, 2);
    leftover["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    cluster.store.set("nodes", &leftover);
    let net_conf = cluster.folder.path().join("net-conf.json");
    fs::write(&net_conf, r#"{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}"#).unwrap();
    let flag = format!("--flannel={}", net_conf.display());
    let daemon = daemon::start(&cluster.lab, "n1", &[&flag], |text| text);
    let lab = &mut cluster.lab;
    daemon::wait_until_ready(lab, "n1");

    let name = lab.add_pod("n1").unwrap();
    let meta = json!({"name": name, "namespace": "lab"});
    let object =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"nodeName": "n1"}});
    cluster.store.set("pods", &object);
    [&name, "n2"].iter().for_each(|server| serve(lab, server, 80));
    let own = pod(lab, &name);
    let works = |from: &Namespace, to: SocketAddr| {
        eventually(&format!("{to} answers"), || tcp(from, to).is_ok());
    };
    works(&own.namespace, ([10, 244, 102, 2], 80).into());
    works(&n2, (own.addresses[0], 80).into());
    works(&n1, (own.addresses[0], 80).into());
    assert!(!run(&n1, "nft list tables").contains("flannel"));

    // The reply must return beside the tunnel, or the reverse path filter drops it.
    let mut web = service("web", "NodePort", "10.96.0.20");
    web["spec"]["ports"][0]["nodePort"] = json!(30_080);
    cluster.store.set("services", &web);
    cluster.store.set("endpointslices", &slice(own.addresses[0], 80));
    works(&n2, ([192, 168, 77, 1], 30_080).into());

    let names = |text: &str| unexpected_problems(lab, "n1").iter().any(|it| it.text.contains(text));
    eventually("the leftover is reported", || names("flannel node n0 is unreachable"));
    cluster.store.delete("nodes", "", "n0");
    eventually("it no longer is", || !names("flannel"));

    run(&n1, "ip link add other0 up type veth peer name other1");
    run(&n1, "ip link set other1 up");
    run(&n1, "ip address add 172.20.0.1/24 dev other0");
    let mut moved = annotated(2, 2);
    moved["metadata"]["annotations"][format!("{PREFIX}/public-ip")] = json!("172.20.0.2");
    cluster.store.set("nodes", &moved);
    eventually("flannel's other interface is reported", || names("172.20.0.1 on other0"));
    daemon::stop(daemon);
    cluster.lab.finish();
}
