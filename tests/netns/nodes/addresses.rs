//! Seeds given by name, and nodes that swap their addresses.

use std::fs;
use std::net::IpAddr;
use std::process::Child;
use std::time::Duration;

use lab::{Family, Lab, LabConfig, UNDERLAY};

use super::{cluster, problems, state_file, wait_for_traffic};
use crate::common::{
    IP, NFT, TestLab, daemon, eventually, nft, require_labs, require_programs, run, within,
};

/// Restarts a node as a Vagrant guest: with a NAT interface for the default route, the seed
/// `seed.test`, and `hosts` as its only source of names.
fn start_as_guest(lab: &mut Lab, node: &str, hosts: &str) -> Child {
    lab.stop(node).unwrap();
    fs::remove_file(state_file(lab, node, "underlay.json")).unwrap();
    fs::remove_file(state_file(lab, node, "gossip.json")).unwrap();
    let namespace = lab.namespace(node).unwrap();
    run(&namespace, "ip link add nat0 up type veth peer name nat1");
    run(&namespace, "ip link set nat1 up");
    run(&namespace, "ip address add 10.0.2.15/24 dev nat0");
    run(&namespace, "ip route replace default via 10.0.2.2");
    let config = lab.config_file(node);
    let text = fs::read_to_string(&config).unwrap();
    let lines =
        text.lines().filter(|line| !line.starts_with("seeds") && !line.starts_with("address"));
    let text = lines.fold("seeds = [\"seed.test\"]".to_owned(), |text, line| text + "\n" + line);
    fs::write(&config, text).unwrap();
    let file = config.with_file_name("hosts");
    fs::write(&file, hosts).unwrap();
    daemon::start_with_hosts(lab, node, &file)
}

#[test]
fn seed_names_may_resolve_to_loopback_or_late() {
    require_programs(&[IP, ("unshare", "util-linux"), ("mount", "mount")]);
    let mut lab = cluster("seed-names", 2);
    wait_for_traffic(&lab, "n1-p1", "n2-p1");
    let other = start_as_guest(&mut lab, "n2", "");
    let seed = start_as_guest(&mut lab, "n1", "127.0.1.1 seed.test\n");
    eventually("n2 reports the name", || problems(&lab, "n2").contains("no seed name resolves"));
    eventually("n1 reports its guess", || problems(&lab, "n1").contains("192.168.77.1 on eth0"));
    let underlay = || lab.admin("n2").unwrap().status().unwrap().underlay;
    assert_eq!(underlay(), Some(IpAddr::from([10, 0, 2, 15])));

    fs::write(lab.config_file("n2").with_file_name("hosts"), "192.168.77.1 seed.test\n").unwrap();
    for node in ["n1", "n2"] {
        let admin = lab.admin(node).unwrap();
        eventually("the nodes meet", || admin.status().unwrap().nodes_alive == 2);
        eventually("the problem is cleared", || !problems(&lab, node).contains("seed"));
    }
    assert_eq!(underlay(), Some(IpAddr::from([192, 168, 77, 2])));
    [seed, other].into_iter().for_each(daemon::stop);
    lab.finish();
}

#[test]
fn a_node_joins_in_the_family_in_which_its_seed_answers() {
    require_programs(&[IP, ("unshare", "util-linux"), ("mount", "mount")]);
    let config = LabConfig { nodes: 2, underlay: Family::V6, ..LabConfig::new("seed-families") };
    require_labs();
    let mut lab = TestLab::up(config);
    let [seed, own] = ["n1", "n2"].map(|node| lab.state().node(node).unwrap().underlay);

    let guest = start_as_guest(&mut lab, "n2", &format!("10.0.2.99 seed.test\n{seed} seed.test\n"));
    let admin = lab.admin("n2").unwrap();
    within(Duration::from_secs(60), || match admin.status() {
        Ok(status) if status.nodes_alive == 2 => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(admin.status().unwrap().underlay, Some(own));
    daemon::stop(guest);
    lab.finish();
}

#[test]
fn the_name_of_a_silent_seed_is_resolved_again_at_once() {
    require_programs(&[IP, ("unshare", "util-linux"), ("mount", "mount")]);
    let mut lab = cluster("seed-moves", 2);
    lab.stop("n1").unwrap();
    let guest = start_as_guest(&mut lab, "n2", "192.168.77.91 seed.test\n");

    // The regular lookups are 30 s apart, so the second change would take that long.
    for address in ["192.168.77.91", "192.168.77.92", "192.168.77.93"] {
        let hosts = lab.config_file("n2").with_file_name("hosts");
        fs::write(hosts, format!("{address} seed.test\n")).unwrap();
        within(Duration::from_secs(25), || {
            let problems = problems(&lab, "n2");
            problems.contains(address).then_some(()).ok_or(problems)
        });
    }
    daemon::stop(guest);
    lab.finish();
}

#[test(costly)]
fn a_path_problem_ends_when_another_node_takes_the_address() {
    require_programs(&[IP, NFT]);
    let mut lab = cluster("swapped", 3);
    let daemons = [("n2", 2), ("n3", 3)].map(|(node, number)| {
        lab.stop(node).unwrap();
        let fixed = format!("address = \"192.168.77.{number}\"");
        daemon::start(&lab, node, &[], |text| text.replace(&fixed, "address = \"eth0\""))
    });
    wait_for_traffic(&lab, "n1-p1", "n3-p1");
    let (wire, n1) = (lab.namespace(UNDERLAY).unwrap(), lab.namespace("n1").unwrap());
    let block = "table ip t { chain c { type filter hook output priority 0; \
                 ip daddr 192.168.77.3 udp dport 4789 drop; }; }";
    nft(&n1, block);
    eventually("the path is down", || problems(&lab, "n1").contains("n3 (192.168.77.3) is down"));

    for (node, number) in [("n2", 3), ("n3", 2)] {
        let namespace = lab.namespace(node).unwrap();
        run(&namespace, "ip -4 address flush dev eth0");
        run(&namespace, &format!("ip address add 192.168.77.{number}/24 dev eth0"));
    }
    nft(&n1, "delete table ip t");
    for namespace in [&wire, &n1] {
        run(namespace, "ip neighbor flush all");
    }
    for node in ["n2", "n3"] {
        wait_for_traffic(&lab, "n1-p1", &format!("{node}-p1"));
    }
    within(Duration::from_secs(40), || {
        let all = ["n1", "n2", "n3"].map(|node| problems(&lab, node)).concat();
        if all.is_empty() { Ok(()) } else { Err(all) }
    });
    daemons.into_iter().for_each(daemon::stop);
    lab.finish();
}
