//! The host's own routing daemon, which announces the routes in `kernel_table`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use lab::{Lab, UNDERLAY, WORLD};
use rustix::process::{Pid, Signal, kill_process};

use super::router::Software;
use super::{BALANCED, PATIENCE, add_server, cluster, wait_for_hops};
use crate::common::place::leases;
use crate::common::service::{Connection, serve, tcp};
use crate::common::{
    daemon, eventually, require_fast_path, require_programs, run, unexpected_problems, within,
};

/// The configurations are those of `docs/bgp.md`.
fn the_hosts_daemon_announces_the_kernel_table(software: Software, language: &str) {
    Software::Bird.require();
    software.require();
    let mut lab =
        cluster("export", "[bgp]\nkernel_table = 100\nannounce_pods = true\nrestart_time_s = 10\n");
    let page = include_str!("../../../docs/bgp.md");
    let config =
        page.split(&format!("```{language}\n")).nth(1).unwrap().split("```").next().unwrap();
    let config = config
        .replace("10.0.1.1", "192.168.77.254")
        .replace("10.0.1.5", "192.168.77.1")
        .replace("64512", "4200000001");
    let daemons = [Software::Bird.route(&lab, None), software.start(&lab, "n1", &config)];
    let server = add_server(&mut lab, "n1");
    wait_for_hops(&lab, &leases(&lab, "n1")[..1], &[1]);
    wait_for_hops(&lab, &BALANCED[..1], &[1]);
    let balanced = SocketAddr::new(BALANCED[0].parse().unwrap(), 80);
    assert_eq!(within(PATIENCE, || tcp(&lab.namespace(WORLD).unwrap(), balanced)).server, server);

    let node = lab.namespace("n1").unwrap();
    let table =
        || run(&node, "ip route show table 100") + &run(&node, "ip -6 route show table 100");
    let exported = table();
    assert_eq!(exported.lines().count(), 4, "{exported}");
    run(&node, "ip route flush table 100");
    eventually("the table is repaired", || table() == exported);
    lab.stop("n1").unwrap();
    assert_eq!(table().lines().count(), 4);
    lab.start("n1").unwrap();

    // Without the fast path, the node serves nothing while its daemon is down.
    let subnets = leases(&lab, "n1");
    lab.kill("n1").unwrap();
    wait_for_hops(&lab, &subnets[..1], &[]);
    eventually("the table is empty", || table().is_empty());
    lab.start("n1").unwrap();
    wait_for_hops(&lab, &[subnets[0].to_string(), BALANCED[0].to_owned()], &[1]);

    lab.remove_pod(&server).unwrap();
    wait_for_hops(&lab, &BALANCED[..1], &[]);
    assert_eq!(unexpected_problems(&lab, "n1"), []);
    lab.stop("n1").unwrap();
    assert!(daemon::start(&lab, "n1", &["--uninstall"], |text| text).wait().unwrap().success());
    wait_for_hops(&lab, &subnets[..1], &[]);
    drop(daemons);
    lab.finish();
}

#[test(costly)]
fn bird_on_the_host_announces_the_kernel_table() {
    the_hosts_daemon_announces_the_kernel_table(Software::Bird, "bird");
}

#[test(costly)]
fn frr_on_the_host_announces_the_kernel_table() {
    the_hosts_daemon_announces_the_kernel_table(Software::Frr, "frr");
}

#[test(costly)]
fn the_kernel_table_stays_through_a_restart_and_while_the_fast_path_forwards() {
    require_fast_path();
    require_programs(&[("pgrep", "procps")]);
    let settings =
        "[fast_path]\nmode = 'required'\n[bgp]\nkernel_table = 100\nrestart_time_s = 600\n";
    let mut lab = cluster("lasting", settings);
    let processes = |lab: &Lab, node: &str| {
        let pattern = format!("{}.* expire ", lab.admin(node).unwrap().socket().display());
        let found = Command::new("pgrep").args(["-f", &pattern]).output().unwrap();
        String::from_utf8(found.stdout).unwrap()
    };
    assert_eq!(processes(&lab, "n1"), "");

    lab.stop("n1").unwrap();
    let start = || {
        let daemon = daemon::start(&lab, "n1", &["--fast-path", "off"], |text| text);
        daemon::wait_until_ready(&lab, "n1");
        daemon
    };
    let first = start();
    eventually("a process waits for the daemon's end", || !processes(&lab, "n1").is_empty());
    let waiting = Pid::from_raw(processes(&lab, "n1").trim().parse().unwrap()).unwrap();
    kill_process(waiting, Signal::KILL).unwrap();
    eventually("its loss is reported", || {
        format!("{:?}", unexpected_problems(&lab, "n1")).contains("would outlast weftd")
    });
    eventually("it is replaced", || unexpected_problems(&lab, "n1").is_empty());
    let earlier = processes(&lab, "n1");
    assert_ne!(earlier, "");

    daemon::stop(first);
    let second = start();
    eventually("the next daemon relieves it", || !processes(&lab, "n1").contains(&earlier));

    daemon::stop(second);
    lab.start("n1").unwrap();
    eventually("so does one with the fast path", || processes(&lab, "n1").is_empty());
    lab.finish();
}

#[test]
fn a_strict_filter_on_the_session_of_the_hosts_daemon_is_reported() {
    let lab = cluster("host-filter", "[bgp]\nkernel_table = 100\n");
    let [node, router] = ["n1", UNDERLAY].map(|name| lab.namespace(name).unwrap());
    run(
        &node,
        &format!(
            "ip link add eth1 up type veth peer name second netns {}",
            router.path().display()
        ),
    );
    run(&node, "ip address add 172.20.0.1/24 dev eth1");
    run(&router, "ip address add 172.20.0.254/24 dev second");
    run(&router, "ip link set second up");
    for name in ["all", "eth1"] {
        node.run(|| fs::write(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"), "1"))
            .unwrap()
            .unwrap();
    }
    serve(&lab, UNDERLAY, 179);
    let _session = within(PATIENCE, || Connection::open(&node, ([172, 20, 0, 254], 179).into()));
    eventually("the filter is reported", || {
        unexpected_problems(&lab, "n1")
            .iter()
            .any(|problem| problem.text.contains("eth1/rp_filter=2"))
    });
    lab.finish();
}
