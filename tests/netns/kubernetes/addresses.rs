//! Node objects whose addresses are wrong at first, as under Vagrant.

use serde_json::json;

use super::{Cluster, node};
use crate::common::{
    IP, daemon, eventually, require_labs, require_programs, run, unexpected_problems,
};

#[test(costly)]
fn nodes_follow_corrected_node_addresses() {
    require_labs();
    require_programs(&[IP]);
    let mut cluster = Cluster::new("node-ip", 2, "");
    let names = cluster.lab.add_nodes(2).unwrap();
    let daemons = [1, 2].map(|number| {
        let name = format!("n{number}");
        cluster.lab.stop(&name).unwrap();
        std::fs::remove_dir_all(cluster.lab.config_file(&name).with_file_name("state")).unwrap();
        let namespace = cluster.lab.namespace(&name).unwrap();
        run(&namespace, "ip link add nat0 up type veth peer name nat1");
        run(&namespace, "ip link set nat1 up");
        run(&namespace, "ip address add 10.0.2.15/24 dev nat0");
        let mut object = node(number);
        object["status"]["addresses"][0]["address"] = json!("10.0.2.15");
        cluster.store.set("nodes", &object);
        name
    });
    let daemons = daemons.map(|name| {
        daemon::start(&cluster.lab, &name, &[], |text| {
            let lines = text.lines().filter(|line| !line.starts_with("address"));
            let lines =
                lines.map(|line| if line.starts_with("seeds") { "seeds = []" } else { line });
            lines.collect::<Vec<_>>().join("\n")
        })
    });
    let holds = |what: &str, (alive, is_reported): (usize, bool)| {
        for name in &names {
            eventually(&format!("{name} {what}"), || {
                cluster.lab.admin(name).unwrap().status().is_ok_and(|status| {
                    let names_fix =
                        status.problems.iter().any(|problem| problem.text.contains("--node-ip"));
                    status.ready && (status.nodes_alive, names_fix) == (alive, is_reported)
                })
            });
        }
    };
    holds("is alone and reports why", (1, true));
    (1..=2).for_each(|number| cluster.store.set("nodes", &node(number)));
    holds("has met the other node", (2, false));
    daemons.into_iter().for_each(daemon::stop);
    cluster.lab.finish();
}

#[test]
fn a_node_that_tunnels_over_another_network_than_its_peers_is_reported() {
    require_labs();
    require_programs(&[IP]);
    let mut cluster = Cluster::new("other-network", 2, "");
    let lab = &mut cluster.lab;
    let [n1, n2] = [(); 2].map(|()| {
        let name = lab.add_node().unwrap();
        lab.namespace(&name).unwrap()
    });
    lab.stop("n2").unwrap();
    run(&n2, "ip link add eth1 up type veth peer name other");
    run(&n2, "ip link set other up");
    run(&n2, "ip address add 172.20.0.2/24 dev eth1");
    run(&n1, "ip route add 172.20.0.2 via 192.168.77.2");
    let mut moved = node(2);
    moved["status"]["addresses"][0]["address"] = json!("172.20.0.2");
    cluster.store.set("nodes", &moved);
    let n2 = daemon::start(lab, "n2", &[], |text| text.replace("address = \"192.168.77.2\"\n", ""));
    daemon::wait_until_ready(lab, "n2");
    eventually("n2 names the peers' network", || {
        unexpected_problems(lab, "n2")
            .iter()
            .any(|problem| problem.text.contains("over the network of eth0"))
    });
    daemon::stop(n2);
    cluster.lab.finish();
}
