//! Sites that use the same private range.

use std::fs;
use std::time::{Duration, Instant};

use lab::{LabConfig, Nat};

use crate::common::place::pod;
use crate::common::service::{serve_in, tcp};
use crate::common::sites::wait_for_path;
use crate::common::{
    IP, NFT, daemon, eventually, require_labs, require_programs, run, wait_for_problem, within,
};
use crate::sites::{PATIENCE, cluster};

#[test(costly)]
fn only_one_site_announces_the_addresses_of_a_pool() {
    require_labs();
    require_programs(&[IP, NFT]);
    let extra = "[services]\nload_balancer_pool = ['192.168.1.240/28']\n".to_owned();
    let config = LabConfig { nodes: 2, extra, ..LabConfig::new("two-lans") };
    let sites: [(_, _, &[_]); 2] =
        [("home", Nat::Masquerade, &["n2"]), ("cafe", Nat::Masquerade, &["n3"])];
    let mut lab = cluster(config, &sites);

    // Nodes count their age in seconds.
    let settled = Instant::now();
    eventually("the first site is older", || settled.elapsed() > Duration::from_secs(1));
    lab.add_node().unwrap();
    wait_for_path(&lab, "n3", "n1", "direct");

    let hosts = 241..=254;
    let service = |host| {
        format!(
            "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{host}, namespace: lab}}, spec: {{type: LoadBalancer, \
             loadBalancerIP: 192.168.1.{host}, selector: {{lab/pod: n2-p1}}, ports: [{{port: 80}}]}}}}\n"
        )
    };
    fs::write(lab.manifests().join("all.yaml"), String::from_iter(hosts.clone().map(service)))
        .unwrap();

    wait_for_problem(&lab, "n3", "so it is announced only at that of n2");
    let home = lab.namespace("home").unwrap();
    for host in hosts {
        within(PATIENCE, || tcp(&home, ([192, 168, 1, host], 80).into()));
    }

    fs::remove_file(lab.manifests().join("all.yaml")).unwrap();
    lab.finish();
}

#[test]
fn a_servers_private_address_does_not_capture_a_machine_at_another_provider() {
    check_two_providers("providers", &["address add 10.0.0.3/24 dev eth0"]);
}

#[test]
fn nor_does_it_capture_a_machine_that_is_not_in_the_hosts_subnets() {
    let commands =
        ["address add 10.0.0.3/32 dev eth0", "route add 10.0.0.0/16 dev eth0 src 10.0.0.3"];
    check_two_providers("routed", &commands);
}

/// The `ip` commands connect n1 to its provider's private network.
fn check_two_providers(name: &str, commands: &[&str]) {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = cluster(LabConfig { nodes: 1, ..LabConfig::new(name) }, &[]);
    let name = lab.add_idle_node().unwrap();
    let machine = lab.add_idle_node().unwrap();

    let local = lab.namespace("n1").unwrap();
    let database = lab.namespace(&machine).unwrap();
    for command in commands {
        run(&local, &format!("ip {command}"));
    }
    run(&local, "ip route add 198.51.100.2 dev eth0");
    run(&database, "ip address add 10.0.0.2/24 dev eth0");

    let server = lab.namespace(&name).unwrap();
    server.run(|| fs::write("/proc/sys/net/ipv4/conf/eth0/arp_ignore", "1")).unwrap().unwrap();
    for command in [
        "address flush dev eth0",
        "address add 198.51.100.2/32 dev eth0",
        "route add 192.168.77.1 dev eth0",
        "link add eth1 up type veth peer name provider",
        "link set provider up",
        "address add 10.0.0.2/24 dev eth1",
    ] {
        run(&server, &format!("ip {command}"));
    }
    serve_in(&server, "server", 5432);

    // The first start writes the configuration.
    lab.launch(&name).unwrap();
    lab.kill(&name).unwrap();
    let running =
        daemon::start(&lab, &name, &[], |text| text.replace("192.168.77.2", "198.51.100.2"));
    daemon::wait_until_ready(&lab, &name);

    wait_for_problem(&lab, "n1", "pods cannot reach the machine 10.0.0.2");
    let client = pod(&lab, "n1-p1").namespace;
    eventually("the server no longer answers", || {
        tcp(&client, ([10, 0, 0, 2], 5432).into()).is_err()
    });

    // The server joins that network in the machine's place, and is not taken for it.
    run(&database, "ip address delete 10.0.0.2/24 dev eth0");
    server.run(|| fs::write("/proc/sys/net/ipv4/conf/eth0/arp_ignore", "0")).unwrap().unwrap();
    run(&server, "ip route add 10.0.0.3 dev eth0");
    run(&local, "ip neighbor flush to 10.0.0.2");
    within(PATIENCE, || tcp(&client, ([10, 0, 0, 2], 5432).into()).map_err(|why| why.to_string()));

    daemon::stop(running);
}
