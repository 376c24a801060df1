//! Changes of the underlay link.

use std::fs;

use api::ProblemTopic;
use lab::{LabConfig, UNDERLAY};

use super::{config, on, reports, wait_for_traffic};
use crate::common::{IP, SYSCTL, TestLab, daemon, eventually, require_labs, require_programs, run};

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

#[test]
fn a_node_waits_for_an_address_of_its_peers_family() {
    require_labs();
    require_programs(&[IP]);
    let mut lab = TestLab::up(LabConfig { ipv6: true, ..config("family", 2) });
    lab.stop("n2").unwrap();
    let start =
        || daemon::start(&lab, "n2", &[], |text| text.replace("\"192.168.77.2\"", "\"eth0\""));
    let mut n2 = start();
    daemon::wait_until_ready(&lab, "n2");

    let alive = || lab.admin("n1").unwrap().status().unwrap().nodes_alive;
    for (former, next, restarts) in [(2, 12, false), (12, 22, true)] {
        on(&lab, "n2", &[&format!("ip address del 192.168.77.{former}/24 dev eth0")]);
        if restarts {
            daemon::stop(n2);
            n2 = start();
        }

        // The daemon has looked for another address several times by then.
        eventually("n1 misses n2", || alive() == 1);
        eventually("n2 reports its underlay", || {
            reports(&lab, "n2", ProblemTopic::Underlay, "eth0")
        });

        on(&lab, "n2", &[&format!("ip address add 192.168.77.{next}/24 dev eth0")]);
        eventually("n2 is back", || alive() == 2);
        wait_for_traffic(&lab);
    }
    daemon::stop(n2);
}

#[test]
fn a_daemon_outlives_a_failure_to_move_its_tunnel() {
    require_labs();
    require_programs(&[IP, SYSCTL]);
    let mut lab = TestLab::up(config("move-fails", 2));
    lab.stop("n2").unwrap();
    let edit = |text: String| text.replace("\"192.168.77.2\"", "\"eth0\"");
    let n2 = daemon::start(&lab, "n2", &["--fast-path", "off"], edit);
    daemon::wait_until_ready(&lab, "n2");
    wait_for_traffic(&lab);

    on(&lab, "n2", &["sysctl net.ipv4.ip_nonlocal_bind=1"]);
    let bind = || std::net::UdpSocket::bind("192.168.77.12:4789");
    let obstacle = lab.namespace("n2").unwrap().run(bind).unwrap().unwrap();
    on(
        &lab,
        "n2",
        &["ip address del 192.168.77.2/24 dev eth0", "ip address add 192.168.77.12/24 dev eth0"],
    );
    eventually("n2 reports its tunnel", || {
        reports(&lab, "n2", ProblemTopic::Tunnel, "cannot receive VXLAN")
    });

    drop(obstacle);
    wait_for_traffic(&lab);
    daemon::stop(n2);
}
