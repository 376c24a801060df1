//! LoadBalancer announcements while the underlay link changes.

use std::fs;

use weft::lab::{LabConfig, UNDERLAY};

use super::{config, on};
use crate::common::{IP, TestLab, eventually, require_labs, require_programs, run};

const SERVICE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, ports: [{port: 80}]}
";

#[test]
fn announcements_follow_a_new_mac_address_and_a_recreated_link() {
    require_labs();
    require_programs(&[IP]);
    let extra = "[services]\nload_balancer_pool = [\"192.168.77.240/32\"]".to_owned();
    let lab = TestLab::up(LabConfig { extra, ..config("link", 1) });
    fs::write(lab.manifests().join("web.yaml"), SERVICE).unwrap();
    let router = lab.namespace(UNDERLAY).unwrap();
    let resolves_to = |mac: &str| {
        eventually(&format!("the LoadBalancer IP resolves to {mac}"), || {
            run(&router, "ip neighbor flush all");
            let send = || std::net::UdpSocket::bind("0.0.0.0:0")?.send_to(b"x", "192.168.77.240:9");
            router.run(send).unwrap().unwrap();
            run(&router, "ip neighbor show 192.168.77.240").contains(mac)
        });
    };
    resolves_to("lladdr");

    on(&lab, "n1", &["ip link set eth0 address 02:00:00:00:fb:01"]);
    resolves_to("02:00:00:00:fb:01");

    let node = lab.namespace("n1").unwrap();
    let peer = format!("eth0 address 02:00:00:00:fb:02 netns {}", node.path().display());
    let create = format!("ip link add n1 up master br0 type veth peer name {peer}");
    on(&lab, UNDERLAY, &["ip link del n1", &create]);
    on(&lab, "n1", &["ip address add 192.168.77.1/24 dev eth0", "ip link set eth0 up"]);
    resolves_to("02:00:00:00:fb:02");
}
