//! Chaining with the reference CNI plugins: before Weft, after it, and as its IPAM delegate. As in
//! CNI specification 1.1, "Execution of Network Configurations", ADD and CHECK run in list order
//! and DEL in reverse, each with the previous result.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::common::container::{Container, addresses, call, text};
use crate::common::service::{serve_in, tcp};
use crate::common::{
    IP, IPTABLES, NFT, SYSCTL, TestLab, eventually, find, place, require_labs, require_programs,
    run,
};
use crate::containers::require_plugins;
use lab::probe::{Amount, Ping, Transfer};
use lab::{LabConfig, WORLD};
use serde_json::{Value, json};

const PLUGINS: &str = "/usr/lib/cni";
const NODE: &str = "n1";
/// The CNI version of Debian 12's reference plugins.
const VERSION: &str = "1.0.0";

#[test]
fn reference_plugins_chain_after_weft() {
    require_labs();
    require_programs(&[IP]);
    require_plugins(&["portmap", "firewall", "tuning"]);
    require_programs(&[IPTABLES, NFT, SYSCTL]);
    let lab = TestLab::up(config("chain"));
    let pod = Container::new(&lab, NODE, "chained");
    serve_in(&pod.namespace, "chained", 80);
    let chain = [
        json!({ "type": "weft-cni", "socket": pod.socket }),
        json!({
            "type": "portmap",
            "snat": true,
            "runtimeConfig": { "portMappings": [{ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" }] },
        }),
        json!({ "type": "firewall", "backend": "iptables" }),
        json!({ "type": "tuning", "mac": "c2:00:00:00:00:77", "mtu": 1300, "sysctl": { "net.ipv4.conf.eth0.arp_announce": "2" } }),
    ];
    let result = add(&pod, &chain).unwrap();
    check(&pod, &chain, &result).unwrap();
    let address = addresses(&result)[0];
    assert!(address.is_ipv4(), "{result}");

    let reaches = |place: &str, to: SocketAddr| {
        let namespace = lab.namespace(place).unwrap();
        eventually(&format!("{place} reaches {to}"), || {
            tcp(&namespace, to).is_ok_and(|answer| answer.server == "chained")
        });
    };
    reaches("n2-p1", SocketAddr::new(address, 80));
    for client in [WORLD, NODE, "n1-p1", "n2", "n2-p1"] {
        reaches(client, "192.168.77.1:8080".parse().unwrap());
    }
    let on = lab.namespace(NODE).unwrap();
    let rules = |table: &str| run(&on, &format!("iptables -t {table} -S"));
    assert!(rules("nat").contains(&format!("--to-destination {address}:80")), "{}", rules("nat"));
    assert!(rules("filter").contains(&format!("-d {address}/32")), "{}", rules("filter"));
    let mtu = run(&pod.namespace, "ip link show dev eth0");
    assert!(mtu.contains("mtu 1300"), "{mtu}");
    let sysctl = run(&pod.namespace, "sysctl -n net.ipv4.conf.eth0.arp_announce");
    assert_eq!(sysctl.trim(), "2");

    // Each plugin's CHECK reports damage to its own state.
    run(&on, "iptables -t nat -F");
    let error = check(&pod, &chain, &result).unwrap_err();
    assert!(text(&error).contains("CNI-"), "portmap reports the failure: {error}");

    del(&pod, &chain, &result).unwrap();
    for table in ["nat", "filter"] {
        let left = rules(table);
        assert!(!left.contains(&address.to_string()), "{left}");
    }
    assert!(!pod.has_interface("eth0"));
    lab.finish();
}

#[test]
fn check_allows_source_based_routing_and_a_larger_mtu() {
    require_labs();
    require_plugins(&["sbr", "tuning"]);
    let lab = TestLab::up(config("chained-routes"));
    for (name, later) in
        [("sbr", json!({ "type": "sbr" })), ("mtu", json!({ "type": "tuning", "mtu": 1500 }))]
    {
        let pod = Container::new(&lab, NODE, name);
        let chain = [json!({ "type": "weft-cni", "socket": pod.socket }), later];
        let result = add(&pod, &chain).unwrap();
        assert_reaches(&lab, "n2-p1", addresses(&result)[0]);
        check(&pod, &chain[..1], &result).unwrap();
        del(&pod, &chain, &result).unwrap();
    }
    lab.finish();
}

#[test]
fn weft_chains_after_a_reference_plugin() {
    require_labs();
    require_programs(&[IP]);
    require_plugins(&["loopback"]);
    let lab = TestLab::up(config("chained-behind"));
    let pod = Container::new(&lab, NODE, "behind");
    // This is the only possible first plugin that leaves the container's interface to Weft.
    let ours = json!({ "type": "weft-cni", "socket": pod.socket });
    let chain = [json!({ "type": "loopback" }), ours];
    let result = add(&pod, &chain).unwrap();
    for (ix, name) in ["lo", "eth0"].into_iter().enumerate() {
        assert_eq!(result["interfaces"][ix]["name"], name, "{result}");
    }
    let (theirs, given): (Vec<_>, Vec<_>) =
        addresses(&result).into_iter().partition(IpAddr::is_loopback);
    assert!(!theirs.is_empty() && given.len() == 1, "{result}");
    assert_reaches(&lab, "n2-p1", given[0]);
    check(&pod, &chain, &result).unwrap();

    run(&pod.namespace, "ip link set lo down");
    let error = check(&pod, &chain, &result).unwrap_err();
    assert!(text(&error).contains("loopback interface is down"), "{error}");
    del(&pod, &chain, &result).unwrap();
    assert!(!pod.has_interface("eth0"));
    lab.finish();
}

#[test]
fn bandwidth_plugin_limits_a_veth_pod() {
    const RATE_BPS: u32 = 4_000_000;
    require_labs();
    require_plugins(&["bandwidth"]);
    let mut lab = TestLab::up(config("chained-rates"));
    let pod = Container::new(&lab, NODE, "limited");
    let before = pod.interfaces_of_node();
    pod.require_veth();
    let rates = json!({ "type": "bandwidth", "runtimeConfig": { "bandwidth": {
        "ingressRate": RATE_BPS, "ingressBurst": 200_000, "egressRate": RATE_BPS, "egressBurst": 200_000,
    } } });
    let mut chain = [json!({ "type": "weft-cni", "socket": pod.socket }), rates];
    let error = add(&pod, &chain).unwrap_err();
    assert!(text(&error).contains("eth0 has no veth peer"), "docs/cni.md says so: {error}");
    del(&pod, &chain, &Value::Null).unwrap();

    chain[0]["device"] = json!("veth");
    let result = add(&pod, &chain).unwrap();
    // A restarted daemon must preserve the other plugin's settings.
    lab.kill(NODE).unwrap();
    lab.start(NODE).unwrap();
    check(&pod, &chain, &result).unwrap();
    let (near, limited) = (place::pod(&lab, "n1-p1"), pod.end(&result));
    for (from, to) in [(&near, &limited), (&limited, &near)] {
        let two_seconds = Amount::Bytes((RATE_BPS / 4).into());
        let transfer = Transfer { amount: two_seconds, verify: true };
        let start = Instant::now();
        transfer.run(&from.namespace, &to.namespace, to.addresses[0]).unwrap();
        // Load can only slow the transfer, so a lower bound is safe.
        let took = start.elapsed();
        assert!(took > Duration::from_millis(1900), "{} to {}: {took:?}", from.name, to.name);
    }
    del(&pod, &chain, &result).unwrap();
    assert_eq!(pod.interfaces_of_node(), before);
    lab.finish();
}

#[test]
fn delegated_ipam_allocates_from_the_node_subnet() {
    require_labs();
    require_plugins(&["host-local", "static", "dhcp"]);
    let lab = TestLab::up(config("delegated"));
    let status = lab.admin(NODE).unwrap().status().unwrap();
    let leases = status.leases.iter().filter_map(|lease| match lease {
        ipnetwork::IpNetwork::V4(v4) => Some(*v4),
        ipnetwork::IpNetwork::V6(_) => None,
    });
    let lease = leases.into_iter().next().unwrap();
    let nth = |n: u32| lease.nth(n).unwrap();
    let store = lab.dir().join("host-local");
    let host_local = json!({
        "type": "host-local",
        "dataDir": store,
        "ranges": [[{ "subnet": lease, "rangeStart": nth(100), "rangeEnd": nth(101) }]],
    });
    let list = |pod: &Container, ipam: &Value| {
        [json!({ "type": "weft-cni", "socket": pod.socket, "ipam": ipam })]
    };
    let pods: Vec<_> = ["first", "second", "third"].map(|id| Container::new(&lab, NODE, id)).into();
    let results: Vec<_> = pods.iter().map(|pod| add(pod, &list(pod, &host_local))).collect();
    for (result, n) in results[..2].iter().zip([100, 101]) {
        let result = result.as_ref().unwrap();
        assert_eq!(addresses(result), [IpAddr::from(nth(n))], "{result}");
        assert_reaches(&lab, "n2-p1", addresses(result)[0]);
    }
    // The delegate's error is passed on when its pool is exhausted.
    let error = results[2].as_ref().unwrap_err();
    assert!(text(error).contains("no IP addresses available in range"), "{error}");
    assert!(!pods[2].has_interface("eth0"));
    let first = results[0].as_ref().unwrap();
    check(&pods[0], &list(&pods[0], &host_local), first).unwrap();
    // The delegate's CHECK runs first.
    let reserved = files(&store).into_iter().find(|file| file.ends_with(&nth(100).to_string()));
    let reserved = reserved.expect("the delegate stores one file per address");
    let content = fs::read(&reserved).unwrap();
    fs::remove_file(&reserved).unwrap();
    let error = check(&pods[0], &list(&pods[0], &host_local), first).unwrap_err();
    assert_eq!(error["code"], 105, "{error}");
    fs::write(&reserved, content).unwrap();
    for (pod, result) in pods.iter().zip(&results) {
        let promised = result.as_ref().unwrap_or(&Value::Null);
        del(pod, &list(pod, &host_local), promised).unwrap();
        assert!(!pod.has_interface("eth0"));
    }
    let addresses_of = |store: &Path| {
        let in_use = |file: &String| file.rsplit('/').next().unwrap().starts_with("10.");
        files(store).into_iter().filter(in_use).count()
    };
    assert_eq!(addresses_of(&store), 0, "all addresses are released: {:?}", files(&store));

    // An address that other nodes cannot reach is rejected and released.
    let elsewhere = json!({ "type": "host-local", "dataDir": store, "subnet": "10.99.0.0/24" });
    let pod = &pods[2];
    let error = add(pod, &list(pod, &elsewhere)).unwrap_err();
    assert_eq!(error["code"], 7, "{error}");
    assert!(text(&error).contains("10.99.0."), "{error}");
    assert_eq!(addresses_of(&store), 0, "{:?}", files(&store));

    let fixed =
        json!({ "type": "static", "addresses": [{ "address": format!("{}/24", nth(77)) }] });
    let result = add(pod, &list(pod, &fixed)).unwrap();
    assert_eq!(addresses(&result), [IpAddr::from(nth(77))]);
    assert_reaches(&lab, "n2-p1", nth(77).into());
    check(pod, &list(pod, &fixed), &result).unwrap();
    let error = add(&pods[1], &list(&pods[1], &fixed)).unwrap_err();
    assert_eq!(error["code"], 104, "{error}");
    del(pod, &list(pod, &fixed), &result).unwrap();

    dhcp_client_gets_the_interface_address(&lab, pod);
    lab.finish();
}

#[test]
fn weft_serves_as_ipam_for_other_plugins() {
    require_labs();
    require_plugins(&["ptp", "bridge", "macvlan"]);
    let lab = TestLab::up(config("addresses"));
    let pod = Container::new(&lab, NODE, "theirs");
    let held = || {
        let held = lab.admin(NODE).unwrap().ipam().unwrap().held.into_iter();
        held.filter(|held| held.container_id == pod.id).map(|held| held.address).collect::<Vec<_>>()
    };
    for mut plugin in [
        json!({ "type": "ptp" }),
        json!({ "type": "bridge" }),
        json!({ "type": "macvlan", "master": "eth0" }),
    ] {
        plugin["ipam"] = json!({ "type": "weft-cni", "socket": pod.socket });
        let list = [plugin];
        let result = add(&pod, &list).unwrap();
        assert_eq!(addresses(&result), held(), "{result}");
        assert!(pod.has_interface("eth0"));
        check(&pod, &list, &result).unwrap();
        del(&pod, &list, &result).unwrap();
        assert_eq!(held(), [] as [IpAddr; 0], "{result}");
    }
    lab.finish();
}

/// The reference `dhcp` plugin runs a daemon that requests and renews a lease on the interface.
fn dhcp_client_gets_the_interface_address(lab: &TestLab, pod: &Container) {
    let socket = lab.dir().join("dhcp.sock");
    let ipam = json!({ "type": "dhcp", "daemonSocketPath": socket });
    let list = [json!({ "type": "weft-cni", "socket": pod.socket, "ipam": ipam })];
    let error = add(pod, &list).unwrap_err();
    assert!(text(&error).contains("dhcp.sock"), "its daemon does not run: {error}");
    assert!(!pod.has_interface("eth0"), "nothing is left");

    let mut daemon = Command::new(Path::new(PLUGINS).join("dhcp"));
    daemon.arg("daemon").arg("-socketpath").arg(&socket).stderr(Stdio::null());
    let mut daemon = daemon.spawn().unwrap();
    eventually("the DHCP daemon listens", || socket.exists());
    let added = add(pod, &list);
    let deleted = added.as_ref().map(|result| {
        let held = lab.admin(NODE).unwrap().pods().unwrap();
        let held = held.iter().find(|held| held.container_id == pod.id).unwrap();
        assert_eq!(addresses(result), held.addresses);
        assert_reaches(lab, "n2-p1", held.addresses[0]);
        del(pod, &list, result)
    });
    daemon.kill().unwrap();
    daemon.wait().unwrap();
    deleted.unwrap().unwrap();
    assert!(!pod.has_interface("eth0"));
}

/// Runs ADD for a whole conflist and returns the last plugin's result.
fn add(pod: &Container, chain: &[Value]) -> Result<Value, Value> {
    let mut result = Value::Null;
    for plugin in chain {
        result = call_one(pod, "ADD", plugin, &result)?;
    }
    Ok(result)
}

fn check(pod: &Container, chain: &[Value], result: &Value) -> Result<(), Value> {
    chain.iter().try_for_each(|plugin| call_one(pod, "CHECK", plugin, result).map(drop))
}

fn del(pod: &Container, chain: &[Value], result: &Value) -> Result<(), Value> {
    chain.iter().rev().try_for_each(|plugin| call_one(pod, "DEL", plugin, result).map(drop))
}

fn call_one(pod: &Container, verb: &str, plugin: &Value, previous: &Value) -> Result<Value, Value> {
    let mut config = plugin.clone();
    config["cniVersion"] = json!(VERSION);
    config["name"] = json!("weft");
    if !previous.is_null() {
        config["prevResult"] = previous.clone();
    }
    let kind = plugin["type"].as_str().unwrap();
    let program = match kind {
        "weft-cni" => pod.program.clone(),
        other => Path::new(PLUGINS).join(other),
    };
    let mut command = Container { program, ..pod.clone() }.command(verb);
    let path = match kind {
        // The plugin's CHECK expects rules in both families if it finds the binaries for both.
        "portmap" => only_iptables(pod),
        _ => std::env::var_os("PATH").unwrap().into(),
    };
    let ours = pod.program.parent().unwrap();
    command.env("CNI_PATH", format!("{PLUGINS}:{}", ours.display())).env("PATH", path);
    if kind == "sbr" {
        // It logs every step.
        command.stderr(Stdio::null());
    }
    call(command, &config)
}

/// Creates a `PATH` directory that contains only iptables.
fn only_iptables(pod: &Container) -> PathBuf {
    let programs = pod.socket.with_file_name("iptables");
    if fs::create_dir(&programs).is_ok() {
        symlink(find("iptables").unwrap(), programs.join("iptables")).unwrap();
    }
    programs
}

#[track_caller]
fn assert_reaches(lab: &TestLab, pod: &str, address: IpAddr) {
    let report = Ping::new(address).run(&lab.namespace(pod).unwrap()).unwrap();
    assert!(report.is_ok(), "{pod} to {address}: {report:?}");
}

/// All files in and below a directory.
fn files(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.file_type().unwrap().is_dir() {
            true => found.extend(files(&entry.path())),
            false => found.push(entry.path().to_string_lossy().into_owned()),
        }
    }
    found
}

fn config(name: &str) -> LabConfig {
    LabConfig { nodes: 2, pods_per_node: 1, ipv6: false, ..LabConfig::new(name) }
}
