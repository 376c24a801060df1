//! A container on a bridge whose rules Docker 29 has written with nftables.

use std::net::{IpAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use lab::Namespace;

use super::{assert_no_problems, cluster, on_node};
use crate::common::{TestLab, eventually, nft};

/// The rules for a published port 80, with the effect of those in Docker's documentation.
const TABLE: &str = "table ip docker-bridges {
    chain filter-FORWARD { type filter hook forward priority filter; oifname docker0 jump to-bridge; }
    chain to-bridge { ct state established,related accept; tcp dport 80 accept; drop; }
    chain raw-PREROUTING { type filter hook prerouting priority raw; }
}
";
const PROTECTION: &str = "flush chain ip docker-bridges raw-PREROUTING
    add rule ip docker-bridges raw-PREROUTING ip daddr 172.17.0.2 iifname != docker0 counter drop";

fn connects(from: &Namespace, to: IpAddr) -> bool {
    let timeout = Duration::from_secs(1);
    from.run(|| TcpStream::connect_timeout(&(to, 80).into(), timeout)).unwrap().is_ok()
}

fn add_container(lab: &TestLab) -> Namespace {
    let container = Namespace::create(lab.dir().join("ns/container")).unwrap();
    let path = container.path().display();
    on_node(
        lab,
        &format!(
            "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0; \
             ip link add outer up master docker0 type veth peer name eth0 netns {path}"
        ),
    );

    let mut command = Command::new("sh");
    command.arg("-ec").arg(
        "ip address add 172.17.0.2/16 dev eth0; ip link set eth0 up; ip route add default via 172.17.0.1",
    );
    container.start_inside(&mut command, false).unwrap();
    assert!(command.status().unwrap().success());
    container
}

#[test]
fn a_bridge_container_reaches_pods_but_they_do_not_reach_it() {
    let mut lab = cluster("docker-nft", "");
    let container = add_container(&lab);
    let node = lab.namespace("n1").unwrap();
    let pod = lab.namespace("n1-p1").unwrap();
    let pod_address = lab.state().pod("n1-p1").unwrap().1.addresses[0];
    let container_address = [172, 17, 0, 2].into();
    let _listeners = [&pod, &container]
        .map(|place| place.run(|| TcpListener::bind("0.0.0.0:80")).unwrap().unwrap());

    nft(&node, TABLE);
    eventually("nothing protects the container yet", || connects(&pod, container_address));

    // Docker rewrites the chain for each container.
    for _ in 0..2 {
        nft(&node, PROTECTION);
        eventually("the pod's replies arrive", || connects(&container, pod_address));
        assert!(!connects(&pod, container_address));
    }
    assert_no_problems(&lab);

    lab.stop("n1").unwrap();
    let weftd = lab.dir().join("bin/weftd");
    let config = lab.config_file("n1");
    on_node(&lab, &format!("{} --uninstall --config {}", weftd.display(), config.display()));
    let left = on_node(&lab, "nft list table ip docker-bridges");
    assert!(!left.contains("weft") && left.contains("172.17.0.2"), "{left}");

    container.remove().unwrap();
    lab.finish();
}
