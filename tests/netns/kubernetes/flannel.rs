//! `weftd --flannel` beside a node whose kernel vxlan device is configured as flanneld does.

use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Child;

use lab::Namespace;
use serde_json::{Value, json};

use super::{Cluster, node, service, slice};
use crate::common::place::pod;
use crate::common::service::{ask, serve, tcp, udp};
use crate::common::traffic::End;
use crate::common::{
    IP, NFT, counted, daemon, eventually, fast_path_obstacle, nft, require_labs, require_programs,
    run, unexpected_problems,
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
        // Releases before 0.20 have no chain of their own.
        "iptables-nft -t nat -A POSTROUTING -s 10.244.0.0/16 ! -d 224.0.0.0/4 -j MASQUERADE"
            .to_owned(),
        "sysctl -qw net.ipv4.conf.all.rp_filter=1".to_owned(),
    ] {
        run(host, &command);
    }
    nft(host, "table ip flannel-ipv4 {}");
}

/// Migrates `n1` and gives it a pod, while `n2` stays with flannel. Returns the daemon and the pod.
fn half_migrated(name: &str, extra: &str) -> (Cluster, Child, End) {
    require_labs();
    require_programs(&[
        IP,
        NFT,
        ("bridge", "iproute2"),
        ("sysctl", "procps"),
        ("iptables-nft", "iptables"),
    ]);
    let mut cluster = Cluster::new(name, 0, extra);
    for (own, other) in [(1, 2), (2, 1)] {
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
    }
    // The Node of a machine that is gone has n2's address, and sorts before it.
    let mut leftover = annotated(0, 2);
    leftover["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    cluster.store.set("nodes", &leftover);
    let net_conf = cluster.folder.path().join("net-conf.json");
    fs::write(&net_conf, r#"{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}"#).unwrap();
    let flag = format!("--flannel={}", net_conf.display());
    let daemon = daemon::start(&cluster.lab, "n1", &[&flag, "--fast-path=auto"], |text| {
        text.replace("address = \"192.168.77.1\"\n", "")
    });
    let lab = &mut cluster.lab;
    daemon::wait_until_ready(lab, "n1");

    let name = lab.add_pod("n1").unwrap();
    let meta = json!({"name": name, "namespace": "lab"});
    let object =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"nodeName": "n1"}});
    cluster.store.set("pods", &object);
    [&name, "n2"].iter().for_each(|server| serve(lab, server, 80));
    let own = pod(lab, &name);
    (cluster, daemon, own)
}

#[test(costly)]
fn a_migrated_node_works_with_flannel_nodes() {
    let (cluster, daemon, own) = half_migrated("flannel", "");
    let lab = &cluster.lab;
    let [n1, n2] = ["n1", "n2"].map(|name| lab.namespace(name).unwrap());
    let works = |from: &Namespace, to: SocketAddr| {
        eventually(&format!("{to} answers"), || tcp(from, to).is_ok());
    };
    works(&own.namespace, ([10, 244, 102, 2], 80).into());
    works(&n2, (own.addresses[0], 80).into());
    works(&n1, (own.addresses[0], 80).into());
    assert!(!run(&n1, "nft list tables").contains("flannel"));
    assert!(!run(&n1, "iptables-nft -t nat -S POSTROUTING").contains("MASQUERADE"));
    let fast_path = lab.admin("n1").unwrap().fast_path().unwrap();
    assert_eq!(fast_path.active, fast_path_obstacle().is_none(), "{fast_path:?}");

    // As under flannel, a pod's traffic to another host is masqueraded.
    for request in [tcp, udp] {
        let answer = request(&own.namespace, ([192, 168, 77, 2], 80).into()).unwrap();
        assert_eq!(answer.seen.to_canonical(), IpAddr::from([192, 168, 77, 1]));
    }
    let bound = n2.run(|| UdpSocket::bind("192.168.77.2:0")).unwrap().unwrap();
    bound.connect((own.addresses[0], 80)).unwrap();
    ask(&bound).unwrap();

    // The reply must return beside the tunnel, or the reverse path filter drops it.
    let mut web = service("web", "NodePort", "10.96.0.20");
    web["spec"]["ports"][0]["nodePort"] = json!(30_080);
    cluster.store.set("services", &web);
    cluster.store.set("endpointslices", &slice(own.addresses[0], 80));
    works(&n2, ([192, 168, 77, 1], 30_080).into());

    cluster.store.set("endpointslices", &slice([10, 244, 102, 2].into(), 80));
    eventually("the node uses its own NodePort", || {
        tcp(&n1, ([192, 168, 77, 1], 30_080).into()).is_ok_and(|reply| reply.server == "n2")
    });

    let mut on_host = slice([192, 168, 77, 2].into(), 80);
    (web["spec"]["ports"][0]["protocol"], on_host["ports"][0]["protocol"]) =
        (json!("UDP"), json!("UDP"));
    cluster.store.set("services", &web);
    cluster.store.set("endpointslices", &on_host);
    for client in [&own.namespace, &n1] {
        eventually("a UDP server on the flannel host answers", || {
            udp(client, ([10, 96, 0, 20], 80).into()).is_ok()
        });
    }

    let names = |text: &str| {
        unexpected_problems(lab, "n1").iter().any(|problem| problem.text.contains(text))
    };
    eventually("the leftover is reported", || names("flannel node n0 is unreachable"));
    cluster.store.delete("nodes", "", "n0");
    eventually("it no longer is", || !names("flannel"));

    let mut bare = node(4);
    bare["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
    cluster.store.set("nodes", &node(2));
    cluster.store.set("nodes", &bare);
    eventually("a Node that never had annotations is reported", || names("n4 is unreachable"));
    works(&own.namespace, ([10, 244, 102, 2], 80).into());
    cluster.store.delete("nodes", "", "n4");

    let annotate = |number, key: &str, value: Value| {
        let mut object = annotated(number, number);
        object["metadata"]["annotations"][format!("{PREFIX}/{key}")] = value;
        cluster.store.set("nodes", &object);
    };
    annotate(3, "backend-data", json!({"VNI": 1, "VtepMAC": mac(2)}).to_string().into());
    eventually("the copied MAC address is reported", || names("has its MAC address"));
    // A node that has moved to Weft becomes a seed.
    run(&n2, "ip address add 192.168.77.103/32 dev eth0");
    nft(
        &n2,
        "table ip seed { chain in { type filter hook input priority 0; ip daddr 192.168.77.103 udp dport 7946 counter; }; }",
    );
    let mut migrated = annotated(3, 103);
    migrated["metadata"]["annotations"][format!("{PREFIX}/backend-data")] =
        json!({"VNI": 1, "VtepMAC": mac(3), "Weft": {}}).to_string().into();
    cluster.store.set("nodes", &migrated);
    eventually("n1 contacts it", || counted(&n2, "ip seed in") > 0);
    cluster.store.delete("nodes", "", "n3");

    let advertised = || {
        let nodes = lab.admin("n1").unwrap().nodes().unwrap();
        nodes.iter().find(|it| it.name == "n1").map(|it| it.underlay.to_string())
    };
    annotate(1, "public-ip-overwrite", json!("203.0.113.7"));
    eventually("flannel's public address is kept", || {
        advertised().is_some_and(|address| address == "203.0.113.7")
    });
    let current = || cluster.store.get("nodes", "", "n1").unwrap();
    eventually("it is published", || {
        current()["metadata"]["annotations"][format!("{PREFIX}/public-ip")] == "203.0.113.7"
    });
    let mut object = current();
    object["metadata"]["annotations"]
        .as_object_mut()
        .unwrap()
        .remove(&format!("{PREFIX}/public-ip-overwrite"));
    cluster.store.set("nodes", &object);
    eventually("it ends with the annotation", || {
        advertised().is_some_and(|address| address == "192.168.77.1")
    });
    annotate(1, "public-ip-overwrite", json!("203.0.113.8"));
    eventually("another is used", || advertised().is_some_and(|address| address == "203.0.113.8"));
    annotate(1, "public-ip", json!("192.168.77.201"));
    eventually("an address that the host has lost is not", || {
        advertised().is_some_and(|address| address == "192.168.77.1")
    });
    run(&n1, "ip address add 192.168.77.101/24 dev eth0");
    let mut labelled = annotated(1, 1);
    labelled["metadata"]["labels"] = json!({"weft.io/address": "192.168.77.101"});
    cluster.store.set("nodes", &labelled);
    eventually("the label selects the underlay", || {
        lab.admin("n1").unwrap().status().unwrap().underlay == Some([192, 168, 77, 101].into())
    });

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

#[test(costly)]
fn what_cannot_work_beside_flannel_nodes_is_reported() {
    let (cluster, daemon, own) =
        half_migrated("flannel-limits", "[services]\nload_balancer_pool = ['192.168.77.240/32']\n");
    let (lab, store) = (&cluster.lab, &cluster.store);
    let names = |text: &str| {
        unexpected_problems(lab, "n1").iter().any(|problem| problem.text.contains(text))
    };
    store.delete("nodes", "", "n0");

    let (mut web, mut remote) =
        (service("web", "LoadBalancer", "10.96.0.20"), slice([10, 244, 102, 2].into(), 80));
    web["spec"]["externalTrafficPolicy"] = json!("Local");
    web["status"]["loadBalancer"]["ingress"] = json!([{"ip": "192.168.77.240"}]);
    remote["endpoints"][0]["nodeName"] = json!("n2");
    store.set("services", &web);
    store.set("endpointslices", &remote);
    eventually("the address is named", || {
        names("192.168.77.240 of the Service default/web is not announced")
    });

    let admit_all_except = |except: &[&str]| {
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": "most", "namespace": "lab"},
            "spec": {"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": except}}]}]}
        });
        store.set("networkpolicies", &policy);
    };
    admit_all_except(&["203.0.113.0/24"]);
    eventually("the policy is named", || names("NetworkPolicy lab/most"));
    admit_all_except(&["203.0.113.0/24", "10.244.0.0/16"]);
    let n2 = lab.namespace("n2").unwrap();
    run(&n2, "iptables-nft -t nat -I POSTROUTING -o flannel.1 -j SNAT --to 10.244.102.0");
    eventually("the denial is named instead", || {
        tcp(&n2, (own.addresses[0], 80).into()).is_err()
            && names("connections from 10.244.102.0")
            && !names("lab/most")
    });

    let saved = lab.config_file("n1").with_file_name("state/flannel-nodes.json");
    eventually("the nodes are saved", || saved.exists());
    daemon::stop(daemon);
    let finished = daemon::start(lab, "n1", &[], |text| text);
    daemon::wait_until_ready(lab, "n1");
    eventually("the node that is left is named", || names("10.244.102.0/24 via 192.168.77.2 mac"));
    store.delete("nodes", "", "n2");
    eventually("it no longer is", || !names("flannel"));
    daemon::stop(finished);
    cluster.lab.finish();
}

#[test]
fn unmasqueraded_flannel_pods_reach_a_migrated_host() {
    let (cluster, daemon, _) =
        half_migrated("flannel-plain", "[routing]\nno_masquerade = ['192.168.77.0/24']\n");
    let hosts = ["n1", "n2"].map(|name| cluster.lab.namespace(name).unwrap());
    hosts.iter().for_each(|host| drop(run(host, "sysctl -qw net.ipv4.conf.all.rp_filter=2")));
    run(&hosts[1], "iptables-nft -t nat -F POSTROUTING");
    run(&hosts[1], "ip route add 192.168.77.1 dev eth0 src 10.244.102.2");
    serve(&cluster.lab, "n1", 80);
    eventually("the host sees the pod's address", || {
        tcp(&hosts[1], ([192, 168, 77, 1], 80).into())
            .is_ok_and(|reply| reply.seen.to_canonical() == IpAddr::from([10, 244, 102, 2]))
    });
    daemon::stop(daemon);
    cluster.lab.finish();
}
