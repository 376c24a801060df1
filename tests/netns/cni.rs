//! CNI plugin tests with the real binary, daemons and namespaces.
//!
//! # Limits
//!
//! - CHECK in `portmap` 1.1.1 expects rules for both address families, even for a single-stack container.
//! - As with any plugin, `sbr` on a pod's only interface leaves unbound sockets without a route.
//! - After a daemon restart, a guest behind a pod's bridge that has been silent for five minutes must send before
//!   it is reachable.
//! - The daemon checks one pod's interface per second. As on Docker's own bridge, a Docker container whose
//!   interface was down does not get its default route back.
//! - A node has up to 512 pod addresses outside its subnet. Further pods lose connectivity.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::common::container::{Container, addresses, call, text};
use crate::common::{IP, TestLab, eventually, require_labs, require_programs, run, within};
use api::{LeasePhase, ProblemTopic};
use cni::link::{Netlink, Route};
use lab::probe::Ping;
use lab::{Lab, LabConfig, Namespace, socket};
use serde_json::{Value, json};
use vswitch::mac::Mac;

const NODE: &str = "n1";
/// A pod on the other node, used to check reachability.
const FAR_POD: &str = "n2-p1";

/// Lease settings with short timeouts.
const QUICK_LEASES: &str = "claim_wait_ms = 300\nclaim_confirm_ms = 300";

#[test]
fn cni_verbs_follow_the_specification() {
    require_labs();
    let mut lab = TestLab::up(dual_stack("verbs", 2));
    let forgotten = Container::new(&lab, NODE, "forgotten");
    forgotten.add();
    forgotten.remove();
    repeated_calls_are_idempotent(&lab);
    del_needs_no_namespace(&lab);
    check_reports_missing_state(&lab);
    interface_names_are_validated(&lab);
    second_interface_keeps_default_route(&lab);
    prev_result_is_passed_on(&lab);
    result_format_matches_cni_version(&lab);
    missing_parameters_fail_fast(&lab);
    status_reports_readiness(&lab);
    conflist_for_another_network_is_rejected(&lab);
    switch_mac_addresses_are_reserved(&lab);
    address_is_released_manually(&lab);
    eventually("a pod whose runtime never calls DEL is released", || {
        pods_called(&lab, &forgotten.id) == 0
    });
    calls_are_retryable_without_daemon(&mut lab);
    lab.finish();
}

#[test(costly)]
fn concurrent_adds_succeed() {
    require_labs();
    const PODS: usize = 100;
    let lab = TestLab::up(dual_stack("burst", 2));
    let pods: Vec<_> =
        (0..PODS).map(|n| Container::new(&lab, NODE, &format!("burst{n}"))).collect();
    let answers: Vec<Value> = std::thread::scope(|scope| {
        let calls: Vec<_> = pods.iter().map(|pod| scope.spawn(|| pod.add())).collect();
        calls.into_iter().map(|call| call.join().unwrap()).collect()
    });
    let all: Vec<IpAddr> = answers.iter().flat_map(addresses).collect();
    assert_eq!(all.len(), 2 * PODS);
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "{all:?}");
    for address in &all {
        assert_reaches(&lab, FAR_POD, *address);
    }
    std::thread::scope(|scope| {
        for pod in &pods {
            scope.spawn(|| pod.del());
        }
    });
    let left = lab.admin(NODE).unwrap().pods().unwrap();
    assert_eq!(left.len(), 1, "{left:?}");
    lab.finish();
}

#[test]
fn exhausted_subnet_rejects_only_the_new_pod() {
    require_labs();
    // Four addresses: the network's, the node's, one pod's and the broadcast address.
    let mut lab = TestLab::up(ipv4_only("full", "10.244.0.0/24", 2));
    let error = format!("{:#}", lab.add_pod(NODE).unwrap_err());
    assert!(error.contains("(code 101)") && error.contains("/30"), "{error}");
    assert!(!error.contains("DEL after that failed"), "{error}");
    let runtime = Container::new(&lab, NODE, "status");
    let status = || runtime.call("STATUS", &runtime.config());
    let full = status().unwrap_err();
    assert_eq!(full["code"], 50, "{full}");
    assert!(full["details"].as_str().unwrap().contains("no address of 10.244.0."), "{full}");
    let held = lab.state().pod("n1-p1").unwrap().1.addresses[0];
    assert_reaches(&lab, FAR_POD, held);
    lab.check_pod("n1-p1").unwrap();

    lab.remove_pod("n1-p1").unwrap();
    assert_eq!(status(), Ok(Value::Null), "an address is free again");
    let forgotten = Container::new(&lab, NODE, "forgotten");
    forgotten.add();
    // The runtime never calls DEL.
    forgotten.remove();
    let next = lab.add_pod(NODE).unwrap();
    let given = lab.state().pod(&next).unwrap().1.addresses[0];
    assert_eq!(given, held, "the only address is reused");
    assert_reaches(&lab, FAR_POD, given);
    lab.finish();
}

#[test]
fn low_address_warning_precedes_exhaustion() {
    require_labs();
    // Eight addresses, five of them for pods.
    let lease = Some("ranges = [\"10.244.0.0/24\"]\nprefix_len_v4 = 29".to_owned());
    let config = LabConfig { pods_per_node: 0, lease, ..ipv4_only("few", "", 1) };
    let lab = TestLab::up(config);
    let problem = || {
        let problems = lab.admin(NODE).unwrap().status().unwrap().problems.into_iter();
        let text = |topic| problems.clone().find(|one| one.topic == topic).map(|one| one.text);
        text(ProblemTopic::Addresses).unwrap_or_default()
    };
    let pods: Vec<_> = (1..=5).map(|n| Container::new(&lab, NODE, &format!("few{n}"))).collect();
    for (pod, expected) in pods.iter().zip(["", "", "few addresses", "few addresses", "no address"])
    {
        pod.add();
        let text = problem();
        assert_eq!(text.get(..expected.len()), Some(expected), "{}: {text}", pod.id);
        assert_eq!(text.is_empty(), expected.is_empty(), "{}: {text}", pod.id);
    }
    pods.iter().for_each(Container::del);
    assert_eq!(problem(), "");
    lab.finish();
}

#[test]
fn check_reports_missing_port() {
    require_labs();
    let extra = "[switch]\nports_max = 3".to_owned();
    let mut lab = TestLab::up(LabConfig { pods_per_node: 0, extra, ..dual_stack("portless", 1) });
    let pods = ["first", "second"].map(|id| Container::new(&lab, NODE, id));
    let results = pods.each_ref().map(Container::add);
    // Restart the daemon with capacity for only one of the pods.
    lab.stop(NODE).unwrap();
    let file = lab.dir().join("nodes").join(NODE).join("weft.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let smaller = file.with_file_name("smaller.toml");
    std::fs::write(&smaller, text.replace("ports_max = 3", "ports_max = 2")).unwrap();
    let program = lab.dir().join("bin/weftd");
    let mut command = lab.command(NODE, &program.to_string_lossy()).unwrap();
    let mut daemon = command.arg("--config").arg(&smaller).stderr(Stdio::null()).spawn().unwrap();
    let admin = lab.admin(NODE).unwrap();
    eventually("the daemon is ready", || admin.status().is_ok_and(|status| status.ready));
    pods[0].check(&results[0]).unwrap();
    let error = pods[1].check(&results[1]).unwrap_err();
    assert_eq!(error["code"], 103, "{error}");
    assert_eq!(error["details"], "port: expected in the switch, found none");
    daemon.kill().unwrap();
    daemon.wait().unwrap();

    lab.start(NODE).unwrap();
    pods.iter().zip(&results).for_each(|(pod, result)| drop(pod.check(result).unwrap()));
    pods.iter().for_each(Container::del);
    lab.finish();
}

#[test]
fn ipam_only_add_needs_no_free_port() {
    require_labs();
    // The host port and one pod port.
    let extra = "[switch]\nports_max = 2".to_owned();
    let config = LabConfig { pods_per_node: 0, extra, ..dual_stack("ports", 1) };
    let lab = TestLab::up(config);
    let pod = Container::new(&lab, NODE, "other");
    // A conflist with its own name, in which another plugin creates the interface.
    let ipam = json!({ "type": "weft-cni", "socket": pod.socket });
    let bridge = json!({ "cniVersion": "1.1.0", "name": "mynet", "type": "bridge", "ipam": ipam });
    let last = Container::new(&lab, NODE, "last");
    last.add();
    let error = pod.call("ADD", &pod.config()).unwrap_err();
    assert_eq!(error["code"], 101, "{error}");
    assert!(text(&error).contains("ports_max"), "{error}");
    for list in [&pod.config(), &bridge] {
        assert_eq!(pod.call("STATUS", list), Ok(Value::Null), "the node is ready");
    }
    pod.call("ADD", &bridge).unwrap();
    pod.call("DEL", &bridge).unwrap();
    last.del();
    pod.add();
    pod.del();
    lab.finish();
}

#[test]
fn node_reports_exhausted_cluster_range() {
    require_labs();
    let mut lab = TestLab::up(ipv4_only("range", "10.244.0.0/29", 2));
    let third = lab.add_idle_node().unwrap();
    lab.launch(&third).unwrap();
    let admin = lab.admin(&third).unwrap();
    eventually("the third node finds no lease", || {
        admin.status().is_ok_and(|status| status.lease_state == LeasePhase::Exhausted)
    });
    let status = admin.status().unwrap();
    let problem = status.problems.iter().find(|problem| problem.topic == ProblemTopic::Lease);
    let text = &problem.unwrap_or_else(|| panic!("{:?}", status.problems)).text;
    assert!(text.contains("10.244.0.0/29") && text.contains("[lease]"), "{text}");
    assert!(!status.ready && status.leases.is_empty(), "{status:?}");
    let shown = weft(&lab, &third, &["status"]);
    assert!(shown.contains("lease") && shown.contains("10.244.0.0/29"), "{shown}");

    let error = format!("{:#}", lab.add_pod(&third).unwrap_err());
    assert!(error.contains("10.244.0.0/29") && error.contains("(code 101)"), "{error}");
    let runtime = Container::new(&lab, &third, "status");
    let error = runtime.call("STATUS", &runtime.config()).unwrap_err();
    assert_eq!(error["code"], 50, "{error}");
    assert!(error["details"].as_str().unwrap().contains("10.244.0.0/29"), "{error}");
    let held = lab.state().pod("n1-p1").unwrap().1.addresses[0];
    assert_reaches(&lab, FAR_POD, held);
    lab.finish();
}

#[test]
fn duplicate_node_id_suspends_one_node() {
    require_labs();
    let mut lab = TestLab::up(LabConfig { pods_per_node: 0, ..dual_stack("clone", 1) });
    let clone = lab.add_idle_node().unwrap();
    let node_id = |lab: &Lab, node: &str| lab.dir().join("nodes").join(node).join("state/node-id");
    // The node already has a pod when it becomes a clone.
    lab.start(&clone).unwrap();
    lab.add_pod(&clone).unwrap();
    lab.stop(&clone).unwrap();
    std::fs::copy(node_id(&lab, NODE), node_id(&lab, &clone)).unwrap();
    lab.launch(&clone).unwrap();
    for node in [NODE, clone.as_str()] {
        let admin = lab.admin(node).unwrap();
        eventually(&format!("{node} sees the conflict"), || {
            let problems = admin.status().map(|status| status.problems).unwrap_or_default();
            problems.iter().any(|problem| problem.topic == ProblemTopic::Conflict)
        });
    }
    let phase = |lab: &Lab, node: &str| lab.admin(node).unwrap().status().unwrap().lease_state;
    eventually("exactly one of them is suspended", || {
        let phases = [phase(&lab, NODE), phase(&lab, &clone)];
        phases.iter().filter(|phase| **phase == LeasePhase::Suspended).count() == 1
            && phases.contains(&LeasePhase::Held)
    });
    assert_eq!(phase(&lab, &clone), LeasePhase::Suspended, "the one with the higher address");
    let error = format!("{:#}", lab.add_pod(&clone).unwrap_err());
    assert!(error.contains("node-id") && error.contains("(code 11)"), "{error}");
    let runtime = Container::new(&lab, &clone, "status");
    let error = runtime.call("STATUS", &runtime.config()).unwrap_err();
    assert_eq!(error["code"], 51, "its pod is cut off: {error}");
    assert!(text(&error).contains("node-id"), "{error}");

    // Apply the fix that the problem message suggests.
    lab.stop(&clone).unwrap();
    std::fs::remove_file(node_id(&lab, &clone)).unwrap();
    lab.start(&clone).unwrap();
    lab.wait_for_map(&[NODE, &clone], Duration::from_secs(20)).unwrap();
    for node in [NODE, clone.as_str()] {
        lab.add_pod(node).unwrap();
    }
    let there = lab.state().nodes[1].pods.last().unwrap().addresses.clone();
    for address in there {
        assert_reaches(&lab, &lab.state().nodes[0].pods[0].name, address);
    }
    lab.finish();
}

fn repeated_calls_are_idempotent(lab: &TestLab) {
    let pod = Container::new(lab, NODE, "twice");
    let first = pod.add();
    assert_eq!(pod.add(), first);
    let [v4, v6] = addresses(&first)[..] else { panic!("{first}") };
    assert!(v4.is_ipv4() && v6.is_ipv6(), "{first}");
    assert_eq!(first["interfaces"][0]["sandbox"], pod.netns());
    assert_eq!(pods_called(lab, "twice"), 1);
    for address in [v4, v6] {
        assert_reaches(lab, FAR_POD, address);
    }
    pod.del();
    pod.del();
    assert_eq!(pods_called(lab, "twice"), 0);
    assert!(!pod.has_interface("eth0"));
}

fn del_needs_no_namespace(lab: &TestLab) {
    for (name, tell_path) in [("gone", true), ("gone-too", false)] {
        let pod = Container::new(lab, NODE, name);
        let given = addresses(&pod.add());
        pod.namespace.remove().unwrap();
        let mut command = pod.command("DEL");
        if !tell_path {
            command.env_remove("CNI_NETNS");
        }
        call(command, &pod.config()).unwrap();
        assert_eq!(pods_called(lab, name), 0);
        let next = Container::new(lab, NODE, &format!("after-{name}"));
        assert_ne!(addresses(&next.add()), given, "the address is in its reuse delay");
        next.del();
    }
    let never = Container::new(lab, NODE, "never-added");
    never.del();
}

fn check_reports_missing_state(lab: &TestLab) {
    let pod = Container::new(lab, NODE, "checked");
    let result = pod.add();
    pod.check(&result).unwrap();
    let address = addresses(&result)[0];
    let mut netlink = Netlink::open_in(pod.namespace.path()).unwrap();
    let index = netlink.link("eth0").unwrap().index;
    netlink.delete_address(index, address.into()).unwrap();
    let error = pod.check(&result).unwrap_err();
    assert_eq!(error["code"], 103, "{error}");
    let details = error["details"].as_str().unwrap();
    assert!(details.contains(&address.to_string()), "{error}");
    assert!(!details.contains(&addresses(&result)[1].to_string()), "only what is missing: {error}");

    // Repeating ADD repairs it.
    assert_eq!(pod.add(), result);
    pod.check(&result).unwrap();
    assert_reaches(lab, FAR_POD, address);

    let mut other = result.clone();
    other["ips"][0]["address"] = json!("10.244.99.99/32");
    let error = pod.check(&other).unwrap_err();
    assert_eq!(error["code"], 103, "{error}");
    assert!(error["details"].as_str().unwrap().contains("10.244.99.99"), "{error}");
    pod.del();
    let error = pod.check(&result).unwrap_err();
    assert_eq!(error["code"], 3, "{error}");
}

/// systemd's `sysctl.d/50-default.conf` has udev do this for each new device.
#[test]
fn check_accepts_the_reverse_path_filter_that_udev_sets() {
    require_labs();
    let extra = "[fast_path]\nmode = \"auto\"".to_owned();
    let lab = TestLab::up(LabConfig { pods_per_node: 0, extra, ..dual_stack("udev", 1) });
    let pod = Container::new(&lab, NODE, "loose");
    let result = pod.add();

    let loosen = || {
        for device in std::fs::read_dir("/proc/sys/net/ipv4/conf").unwrap() {
            std::fs::write(device.unwrap().path().join("rp_filter"), "2").unwrap();
        }
    };
    lab.namespace(NODE).unwrap().run(loosen).unwrap();

    pod.check(&result).unwrap();
    lab.finish();
}

#[test]
fn add_reports_an_address_that_receives_no_packets() {
    require_labs();
    require_programs(&[IP]);
    let lab = TestLab::up(dual_stack("deaf", 1));
    let pod = Container::new(&lab, NODE, "deaf");
    let address = addresses(&pod.add())[1];
    run(&pod.namespace, &format!("ip -6 route del local {address} table local"));
    let error = pod.call("ADD", &pod.config()).unwrap_err();
    assert_eq!(error["code"], 102, "{error}");
    assert!(text(&error).contains(&format!("eth0 has the address {address}")), "{error}");
    pod.del();
    lab.finish();
}

fn interface_names_are_validated(lab: &TestLab) {
    // A dot is a separator in sysctl keys, and 15 bytes is the maximum length.
    for name in ["net0.7", "abcdefghijklmno"] {
        let pod = Container::new(lab, NODE, "named").with_interface(name);
        let result = pod.add();
        assert_eq!(result["interfaces"][0]["name"], name);
        pod.check(&result).unwrap();
        for address in addresses(&result) {
            assert_reaches(lab, FAR_POD, address);
        }
        pod.del();
        assert!(!pod.has_interface(name));
        pod.namespace.remove().unwrap();
    }
    for name in ["abcdefghijklmnop", "a/b", "a:b", "a b", "eth%d", ".."] {
        let pod = Container::new(lab, NODE, "misnamed").with_interface(name);
        let error = pod.call("ADD", &pod.config()).unwrap_err();
        assert_eq!(error["code"], 4, "{error}");
        assert!(text(&error).contains("CNI_IFNAME"), "{error}");
        pod.namespace.remove().unwrap();
    }
    assert_eq!(pods_called(lab, "misnamed"), 0);
}

fn second_interface_keeps_default_route(lab: &TestLab) {
    let first = Container::new(lab, NODE, "double");
    let given = first.add();
    let second = Container { ifname: "net1".to_owned(), ..first.clone() };
    let more = second.add();
    assert_eq!(second.add(), more);
    assert_eq!(more.get("routes").and_then(Value::as_array).map_or(0, Vec::len), 0, "{more}");
    let [one, other] = [addresses(&given), addresses(&more)];
    assert!(one.iter().all(|address| !other.contains(address)));
    let mut netlink = Netlink::open_in(first.namespace.path()).unwrap();
    let index = netlink.link("eth0").unwrap().index;
    let routes = netlink.routes().unwrap();
    let defaults: Vec<&Route> =
        routes.iter().filter(|route| route.destination.prefix() == 0).collect();
    assert_eq!(defaults.len(), 2, "{defaults:?}");
    assert!(defaults.iter().all(|route| route.index == index), "{defaults:?}");
    first.check(&given).unwrap();
    second.check(&more).unwrap();
    for address in &one {
        assert_reaches(lab, FAR_POD, *address);
    }
    for address in &lab.state().pod(FAR_POD).unwrap().1.addresses {
        assert!(Ping::new(*address).run(&first.namespace).unwrap().is_ok(), "to {address}");
    }
    second.del();
    assert!(first.has_interface("eth0") && !first.has_interface("net1"));
    first.check(&given).unwrap();
    first.del();
}

fn prev_result_is_passed_on(lab: &TestLab) {
    let pod = Container::new(lab, NODE, "chained");
    let mut config = pod.config();
    let loopback = json!({ "name": "lo", "mac": "00:00:00:00:00:00", "sandbox": pod.netns() });
    config["prevResult"] = json!({
        "cniVersion": "1.1.0",
        "interfaces": [loopback],
        "ips": [{ "address": "127.0.0.1/8", "interface": 0 }],
        "dns": { "nameservers": ["10.1.0.1"] },
    });
    let result = pod.call("ADD", &config).unwrap();
    assert_eq!(result["interfaces"][0]["name"], "lo", "{result}");
    assert_eq!(result["ips"][0]["address"], "127.0.0.1/8", "{result}");
    assert_eq!(result["dns"], json!({ "nameservers": ["10.1.0.1"] }), "{result}");
    assert_eq!(result["interfaces"][1]["name"], "eth0", "{result}");
    assert!(result["ips"].as_array().unwrap()[1..].iter().all(|ip| ip["interface"] == 1));
    pod.check(&result).unwrap();
    assert_reaches(lab, FAR_POD, addresses(&result)[1]);
    pod.del();
}

fn result_format_matches_cni_version(lab: &TestLab) {
    let pod = Container::new(lab, NODE, "versions");
    for version in ["0.2.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"] {
        let mut config = pod.config();
        config["cniVersion"] = json!(version);
        let result = pod.call("ADD", &config).unwrap();
        assert_eq!(result["cniVersion"], version);
        // Before 0.3.0, there was one address per family, and no list.
        let is_old = version == "0.2.0";
        assert_eq!((result["ip4"].is_object(), result["ips"].is_array()), (is_old, !is_old));
        pod.call("DEL", &config).unwrap();
    }
    let mut config = pod.config();
    config["cniVersion"] = json!("2.0.0");
    let error = pod.call("ADD", &config).unwrap_err();
    assert_eq!(error["code"], 1, "{error}");
}

fn missing_parameters_fail_fast(lab: &TestLab) {
    let pod = Container::new(lab, NODE, "missing");
    let mut command = pod.command("ADD");
    for name in ["CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"] {
        command.env_remove(name);
    }
    let error = call(command, &pod.config()).unwrap_err();
    assert_eq!(error["code"], 4, "{error}");
    for name in ["CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"] {
        assert!(text(&error).contains(name), "{error}");
    }
    let nowhere = Namespace::at(lab.dir().join("ns/nowhere"));
    let nowhere = Container { namespace: nowhere, ..pod };
    let error = nowhere.call("ADD", &nowhere.config()).unwrap_err();
    assert!(text(&error).contains("ns/nowhere"), "{error}");
    assert_eq!(pods_called(lab, "missing"), 0);
}

fn status_reports_readiness(lab: &TestLab) {
    let pod = Container::new(lab, NODE, "status");
    assert_eq!(pod.call("STATUS", &pod.config()).unwrap(), Value::Null);
}

fn conflist_for_another_network_is_rejected(lab: &TestLab) {
    let pod = Container::new(lab, NODE, "other-list");
    let network = lab.admin(NODE).unwrap().status().unwrap().network;
    let mut config = pod.config();
    config["name"] = json!("blue");
    config["cni.dev/valid-attachments"] = json!([]);
    for verb in ["ADD", "STATUS"] {
        let error = pod.call(verb, &config).unwrap_err();
        assert_eq!(error["code"], 7, "{verb}: {error}");
        assert!(text(&error).contains("`name` is \"blue\""), "{error}");
        assert!(text(&error).contains(&format!("\"network\": {network:?}")), "{error}");
    }
    assert!(!pod.has_interface("eth0"));
    // This conflist selects the network explicitly. Its GC affects only its own containers.
    config["network"] = json!(network);
    assert_eq!(pod.call("STATUS", &config).unwrap(), Value::Null);
    pod.call("ADD", &config).unwrap();
    let mut others = pod.config();
    others["name"] = json!("green");
    others["cni.dev/valid-attachments"] = json!([]);
    pod.call("GC", &others).unwrap();
    assert_eq!(pods_called(lab, "other-list"), 1);
    pod.call("GC", &config).unwrap();
    assert_eq!(pods_called(lab, "other-list"), 0);
    // DEL succeeds even with an invalid configuration.
    config["network"] = json!("red");
    pod.call("DEL", &config).unwrap();
}

fn switch_mac_addresses_are_reserved(lab: &TestLab) {
    let pod = Container::new(lab, NODE, "impostor");
    for mac in [Mac::ROUTER, Mac::HOST] {
        let mut config = pod.config();
        config["runtimeConfig"] = json!({ "mac": mac });
        let error = pod.call("ADD", &config).unwrap_err();
        assert_eq!(error["code"], 104, "{error}");
        assert!(text(&error).contains(&mac.to_string()), "{error}");
    }
    assert_eq!(pods_called(lab, "impostor"), 0);
}

fn address_is_released_manually(lab: &TestLab) {
    let release = |address: IpAddr, more: &[&str]| {
        let address = address.to_string();
        try_weft(lab, NODE, &[&["ipam", "release", &address], more].concat())
    };
    let pod = Container::new(lab, NODE, "stuck");
    let held = addresses(&pod.add())[0];
    let error = release(held, &[]).unwrap_err();
    assert!(error.contains("stuck/eth0") && error.contains("--force"), "{error}");
    assert_eq!(pods_called(lab, "stuck"), 1);
    let taken_back = format!("released {held} from stuck/eth0\n");
    assert_eq!(release(held, &["--force"]), Ok(taken_back));
    assert!(!pod.has_interface("eth0"));
    // The address enters its reuse delay, and a second release frees it.
    assert_eq!(release(held, &[]), Ok(format!("ended the reuse delay of {held}\n")));
    let error = release(held, &[]).unwrap_err();
    assert!(error.contains(&held.to_string()), "{error}");

    pod.remove();

    // The daemon's periodic scan also releases the address of a pod that is gone, and may come first.
    within(Duration::from_secs(20), || {
        let pod = Container::new(lab, NODE, "stuck");
        let given = addresses(&pod.add())[0];
        pod.remove();

        let answer = release(given, &[]).unwrap();
        if answer == format!("ended the reuse delay of {given}\n") {
            return Err("the address was already released");
        }
        assert_eq!(answer, format!("released {given} from stuck/eth0\n"));
        Ok(())
    });
    assert_eq!(pods_called(lab, "stuck"), 0);
}

fn calls_are_retryable_without_daemon(lab: &mut TestLab) {
    let pod = Container::new(lab, NODE, "patient");
    let running = Container::new(lab, NODE, "running");
    let result = running.add();
    lab.stop(NODE).unwrap();

    running.check(&result).unwrap();
    assert_eq!(pod.check(&result).unwrap_err()["code"], 11);
    running.call("DEL", &running.config()).unwrap();
    assert_eq!(running.check(&result).unwrap_err()["code"], 11);

    for (verb, code) in [("ADD", 11), ("GC", 11), ("STATUS", 51)] {
        let mut config = pod.config();
        config["cni.dev/valid-attachments"] = json!([]);
        let error = pod.call(verb, &config).unwrap_err();
        assert_eq!(error["code"], code, "{verb}: {error}");
        assert!(text(&error).contains("weftd is not available"), "{error}");
        assert!(text(&error).contains("weftd.sock"), "{error}");
    }
    assert_eq!(version_without_input(&pod), json!("1.1.0"));
    // STATUS must report the node as not ready.
    let place = lab.dir().join("installed");
    let (bin, lists) = (place.join("bin"), place.join("net.d"));
    let places = ["--bin-dir", bin.to_str().unwrap(), "--conf-dir", lists.to_str().unwrap()];
    let error = try_weft(lab, NODE, &[&["cni", "install"], &places[..]].concat()).unwrap_err();
    assert!(error.contains("nothing was written") && error.contains("weftd.sock"), "{error}");
    assert!(!place.exists());
    lab.start(NODE).unwrap();
    let result = pod.add();
    pod.check(&result).unwrap();
    for address in addresses(&result) {
        assert_reaches(lab, FAR_POD, address);
    }
    pod.del();
}

/// Calls VERSION with stdin open and empty.
fn version_without_input(pod: &Container) -> Value {
    let mut command = pod.command("VERSION");
    for name in ["CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"] {
        command.env_remove(name);
    }
    let mut child = command.spawn().unwrap();
    let input = child.stdin.take();
    let output = child.wait_with_output().unwrap();
    drop(input);
    assert!(output.status.success());
    serde_json::from_slice::<Value>(&output.stdout).unwrap()["cniVersion"].clone()
}

/// Counts the daemon's attachments for this container.
#[track_caller]
fn pods_called(lab: &Lab, id: &str) -> usize {
    let pods = lab.admin(NODE).unwrap().pods().unwrap();
    pods.iter().filter(|pod| pod.container_id == id).count()
}

/// Asserts that the very first packet after ADD is delivered.
#[track_caller]
fn assert_reaches(lab: &Lab, pod: &str, address: IpAddr) {
    let namespace = lab.namespace(pod).unwrap();
    let ping = Ping { count: 1, patience: Duration::from_secs(5), ..Ping::new(address) };
    let report = ping.run(&namespace).unwrap();
    assert!(report.is_ok(), "{pod} to {address}: {report:?}");
}

/// Runs the CLI and returns its output.
#[track_caller]
fn weft(lab: &Lab, node: &str, arguments: &[&str]) -> String {
    try_weft(lab, node, arguments).unwrap_or_else(|error| panic!("{error}"))
}

/// Runs the CLI and returns its output or error message.
#[track_caller]
fn try_weft(lab: &Lab, node: &str, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(lab.dir().join("bin/weft"));
    command.args(arguments).arg("--socket").arg(socket(lab.dir(), node));
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if !output.status.success() {
        return Err(stderr);
    }
    assert_eq!(stderr, "");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn dual_stack(name: &str, nodes: u8) -> LabConfig {
    let ranges = r#"ranges = ["10.244.0.0/16", "fd00:10:244::/56"]"#;
    let lease = Some(format!("{ranges}\n{QUICK_LEASES}"));
    LabConfig { nodes, pods_per_node: 1, lease, ..LabConfig::new(name) }
}

/// Leases of four addresses each.
fn ipv4_only(name: &str, range: &str, nodes: u8) -> LabConfig {
    let lease = Some(format!("ranges = [{range:?}]\nprefix_len_v4 = 30\n{QUICK_LEASES}"));
    LabConfig { nodes, pods_per_node: 1, ipv6: false, lease, ..LabConfig::new(name) }
}
