//! Multiple networks on the same nodes, each with its own daemon, and pods attached to two of them.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cni::link::{Netlink, Route};
use lab::Admin;
use lab::probe::{EchoServer, Ping};
use lab::{Lab, LabConfig, Namespace, UNDERLAY};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use socket2::{Domain, SockAddr, Socket, Type};
use vswitch::verdict::Reason;

use crate::common::capture::{self, Capture};
use crate::common::container::{Container, addresses, text};
use crate::common::place::leases;
use crate::common::{
    IP, NFT, TestLab, eventually, is_expected, require_labs, require_programs, run,
};

const BLUE: &str = "blue";

/// The tunnel port of VNI 2.
const BLUE_PORT: u16 = 20_004;

#[test]
fn networks_with_the_same_range_are_isolated() {
    require_labs();
    require_programs(&[NFT]);
    let config = LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new("nets") };
    let mut lab = TestLab::up(config);
    let mut blue = [Daemon::start(&lab, "n1"), Daemon::start(&lab, "n2")];
    blue.iter().for_each(Daemon::wait_until_ready);

    let pods = ["n1", "n2"].map(|node| Pod::attach(&lab, node));
    let [one, other] = &pods;
    leaves_the_rest_of_the_pod_alone(one);
    both_networks_forward(&pods);
    networks_are_isolated(one, other);
    let problems = Admin::new(&blue[0].socket).status().unwrap().problems;
    assert!(
        problems.iter().any(|problem| problem.text.contains("overlaps another network")),
        "{problems:?}"
    );
    pod_can_join_only_the_second_network(&lab, one);

    // The networks fail independently.
    blue[0].kill();
    assert!(reaches(one, other, Own::Eth0), "without the daemon of the second network");
    assert!(!reaches(one, other, Own::Net1));
    blue[0] = Daemon::start(&lab, "n1");
    eventually("the second network recovers", || reaches(one, other, Own::Net1));
    lab.kill("n1").unwrap();
    assert!(reaches(one, other, Own::Net1), "without the daemon of the primary network");
    lab.start("n1").unwrap();
    eventually("the primary network recovers", || reaches(one, other, Own::Eth0));
    both_networks_forward(&pods);

    release_affects_only_one_network(&lab, &blue, &pods);
    for (daemon, node) in blue.into_iter().zip(["n1", "n2"]) {
        let admin = Admin::new(&daemon.socket);
        let what = format!("{node} has accounted for every packet of the second network");
        eventually(&what, || admin.counters().unwrap().queued == 0);
        daemon.stop();
    }
    lab.finish();
}

#[test]
fn conflicting_networks_are_rejected_at_startup() {
    require_labs();
    let config = LabConfig { nodes: 1, pods_per_node: 0, ..LabConfig::new("shared") };
    let lab = TestLab::up(config);
    for (before, after, reasons) in [
        ("secondary = true\n", "", &["are primary networks", "secondary = true"][..]),
        ("vni = 2\n", "vni = 1\nvxlan_port = 4789\n", &["VNI 1", "UDP port 4789"]),
    ] {
        let file = write_file(&lab, "n1", |text| text.replace(before, after));
        let refused = weftd(&lab, "n1", &file).output().unwrap();
        let said = String::from_utf8_lossy(&refused.stderr);
        // The exit status marks the failure as permanent.
        assert_eq!(refused.status.code(), Some(2), "{said}");
        for part in ["\"blue\"", "\"lab-shared\"", "blue.toml"].iter().chain(reasons) {
            assert!(said.contains(part), "{part} is not in: {said}");
        }
    }

    // As in two DaemonSets, neither daemon sees the other's socket.
    let file = write_file(&lab, "n1", |text| {
        text.replace("run-blue", "apart/run-blue")
            .replace("vni = 2\n", "vni = 2\nvxlan_port = 4789\n")
    });
    let refused = weftd(&lab, "n1", &file).output().unwrap();
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && said.contains("4789"), "{said}");
    lab.finish();
}

/// A pod's packet to the tunnel port of a node in another network must not be masqueraded, or that
/// node would trust its contents.
#[test]
fn pods_cannot_inject_into_another_networks_tunnel() {
    require_labs();
    require_programs(&[NFT]);
    let config = LabConfig { nodes: 1, pods_per_node: 1, ..LabConfig::new("forge") };
    let mut lab = TestLab::up(config);
    let far = lab.add_idle_node().unwrap();
    let blue = [Daemon::start(&lab, "n1"), Daemon::start(&lab, &far)];
    blue.iter().for_each(Daemon::wait_until_ready);
    let admin = Admin::new(&blue[1].socket);
    eventually("the far node knows the near one", || admin.nodes().unwrap().len() == 2);

    let to = SocketAddr::new(lab.state().node(&far).unwrap().underlay, BLUE_PORT);
    let dropped = |reason: Reason| {
        admin.counters().unwrap().dropped.get(reason.as_str()).copied().unwrap_or(0)
    };
    let pod = lab.namespace("n1-p1").unwrap();
    let socket = pod.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    eventually("the packet arrives with the pod's source address", || {
        socket.send_to(b"forged", to).unwrap();
        dropped(Reason::VxlanNotMember) > 0
    });
    assert_eq!(dropped(Reason::VxlanTruncated), 0, "the packet was accepted as the node's");
    blue.into_iter().for_each(Daemon::stop);
    lab.finish();
}

/// Holds even when both networks use the same range and node subnet.
fn leaves_the_rest_of_the_pod_alone(pod: &Pod) {
    let mut netlink = Netlink::open_in(pod.eth0.namespace.path()).unwrap();
    let eth0 = netlink.link("eth0").unwrap().index;
    let routes = netlink.routes().unwrap();
    let defaults: Vec<&Route> = routes.iter().filter(|to| to.destination.prefix() == 0).collect();
    assert_eq!(defaults.len(), 2, "{defaults:?}");
    assert!(defaults.iter().all(|route| route.index == eth0), "{defaults:?}");
    for address in &pod.net1_addresses {
        assert!(!pod.eth0_addresses.contains(address), "{address} on both interfaces");
    }
    pod.eth0.check(&pod.eth0_result).unwrap();
    check_blue(&pod.net1, &pod.net1_result).unwrap();
    assert_eq!(pod.net1.call("ADD", &blue_config(&pod.net1)).unwrap(), pod.net1_result);
}

fn both_networks_forward([one, other]: &[Pod; 2]) {
    for (from, to) in [(one, other), (other, one)] {
        for own in [Own::Eth0, Own::Net1] {
            assert!(reaches(from, to, own), "from {} by {own:?}", from.eth0.id);
            for (source, target) in pairs(from.of(own), to.of(own)) {
                let server = EchoServer::start(&to.eth0.namespace, target).unwrap();
                let server = SocketAddr::new(target, server.port());
                let seen = connect(&from.eth0.namespace, source, server);
                let seen = seen.unwrap_or_else(|error| panic!("{source} to {target}: {error}"));
                assert_eq!(seen, source, "to {target}");
            }
        }
    }
}

fn networks_are_isolated(one: &Pod, other: &Pod) {
    for (own, theirs) in [(Own::Eth0, Own::Net1), (Own::Net1, Own::Eth0)] {
        for (source, target) in pairs(one.of(own), other.of(theirs)) {
            // The address may exist in the source network, but it must not reach this server.
            let server = EchoServer::start(&other.eth0.namespace, target).unwrap();
            let server = SocketAddr::new(target, server.port());
            let seen = connect(&one.eth0.namespace, source, server);
            assert!(seen.is_err(), "{source} reaches {target}: {seen:?}");
        }
    }
}

/// Runs `check` with two pods on different nodes that are attached to both networks.
fn with_two_networks(name: &str, check: impl FnOnce(&Lab, &[Pod; 2])) {
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new(name) });
    let blue = [Daemon::start(&lab, "n1"), Daemon::start(&lab, "n2")];
    blue.iter().for_each(Daemon::wait_until_ready);
    let pods = ["n1", "n2"].map(|node| Pod::attach(&lab, node));
    both_networks_forward(&pods);
    check(&lab, &pods);
    blue.into_iter().for_each(Daemon::stop);
    lab.finish();
}

#[test(costly)]
fn each_network_uses_its_own_port_and_vni() {
    require_programs(&[NFT]);
    capture::require_capture();
    with_two_networks("wires", |lab, [one, other]| {
        for (own, port, vni) in [(Own::Eth0, 4789, 1), (Own::Net1, BLUE_PORT, 2)] {
            let path = lab.dir().join(format!("vni-{vni}.pcap"));
            let wire = Capture::start(&lab.namespace(UNDERLAY).unwrap(), "n2", path, 200);
            assert!(reaches(one, other, own));
            let rows = capture::read(&wire.finish(), &["udp.dstport", "vxlan.vni", "icmp.type"]);
            let echoes: Vec<_> = rows.into_iter().filter(|row| row[2] == "8").collect();
            assert!(!echoes.is_empty(), "no ping by {own:?} was captured");
            for row in echoes {
                assert_eq!(row[..2], [port.to_string(), vni.to_string()], "{own:?}");
            }
        }
    });
}

#[test]
fn del_removes_the_routing_rules_of_a_second_network() {
    require_labs();
    require_programs(&[IP]);
    with_two_networks("rules", |_, [pod, _]| {
        let has_rules = || {
            let rules = |family| run(&pod.eth0.namespace, &format!("ip {family} rule"));
            ["-4", "-6"].map(|family| rules(family).contains("4096:"))
        };
        assert_eq!(has_rules(), [true; 2]);
        pod.net1.call("DEL", &blue_config(&pod.net1)).unwrap();
        assert_eq!(has_rules(), [false; 2]);
    });
}

fn pod_can_join_only_the_second_network(lab: &Lab, other: &Pod) {
    let alone = Container::new(lab, "n2", "alone").with_interface("net1");
    let alone = Container { socket: socket(lab, "n2"), ..alone };
    // Call the plugin as Multus does for a NetworkAttachmentDefinition with `"ips"` in the pod
    // annotation.
    let subnet = leases(lab, "n2")[0];
    let IpAddr::V4(first) = subnet.network() else { panic!("{subnet}") };
    let wanted = IpAddr::from((first.to_bits() + 77).to_be_bytes());
    let mut config = blue_config(&alone);
    config["name"] = json!("blue-net");
    config["network"] = json!(BLUE);
    config["args"] = json!({ "cni": { "ips": [format!("{wanted}/24")] } });
    let arguments = "IgnoreUnknown=true;K8S_POD_NAMESPACE=default;K8S_POD_NAME=alone;\
                     K8S_POD_INFRA_CONTAINER_ID=alone;K8S_POD_UID=7";
    let mut command = alone.command("ADD");
    command.env("CNI_ARGS", arguments);
    let result = crate::common::container::call(command, &config).unwrap();
    assert_eq!(addresses(&result)[0], wanted);
    let routes: Vec<_> = result["routes"].as_array().unwrap().iter().map(|to| &to["dst"]).collect();
    assert_eq!(routes, [&json!("10.244.0.0/16"), &json!("fd00:10:244::/56")]);

    for address in &other.net1_addresses {
        let report = Ping::new(*address).run(&alone.namespace).unwrap();
        assert!(report.is_ok(), "to {address}: {report:?}");
    }
    // The node and external hosts are unreachable too.
    for outside in [lab.state().node("n2").unwrap().underlay, [203, 0, 113, 10].into()] {
        let ping = Ping { count: 1, source: Some(wanted), ..Ping::new(outside) };
        assert_eq!(ping.run(&alone.namespace).unwrap().received, 0, "{outside}");
    }

    let mut ports = config.clone();
    ports["runtimeConfig"] = json!({ "portMappings": [{ "hostPort": 80, "containerPort": 80 }] });
    let error = alone.call("ADD", &ports).unwrap_err();
    assert!(error["code"] == 7 && text(&error).contains("secondary network"), "{error}");
    alone.call("DEL", &config).unwrap();
}

fn release_affects_only_one_network(lab: &Lab, blue: &[Daemon; 2], pods: &[Pod; 2]) {
    let [one, other] = pods;
    let held = |admin: &Admin, id: &str| {
        admin.pods().unwrap().iter().filter(|pod| pod.container_id == id).count()
    };
    let (own, second) = (lab.admin("n1").unwrap(), Admin::new(&blue[0].socket));
    one.net1.call("DEL", &blue_config(&one.net1)).unwrap();
    assert!(one.eth0.has_interface("eth0") && !one.eth0.has_interface("net1"));
    assert_eq!((held(&own, &one.eth0.id), held(&second, &one.eth0.id)), (1, 0));
    one.eth0.check(&one.eth0_result).unwrap();
    assert!(reaches(one, other, Own::Eth0));

    one.net1.call("ADD", &blue_config(&one.net1)).unwrap();
    let mut nothing = blue_config(&one.net1);
    nothing["cni.dev/valid-attachments"] = json!([]);
    one.net1.call("GC", &nothing).unwrap();
    assert_eq!((held(&own, &one.eth0.id), held(&second, &one.eth0.id)), (1, 0));
    assert!(reaches(one, other, Own::Eth0));
    // A release in the primary network does not affect the second.
    one.net1.call("ADD", &blue_config(&one.net1)).unwrap();
    one.eth0.del();
    assert_eq!((held(&own, &one.eth0.id), held(&second, &one.eth0.id)), (0, 1));
    let given = addresses(&one.net1.call("ADD", &blue_config(&one.net1)).unwrap());
    let ping = Ping { source: Some(given[0]), ..Ping::new(other.net1_addresses[0]) };
    assert!(ping.run(&one.eth0.namespace).unwrap().is_ok());
    one.net1.call("DEL", &blue_config(&one.net1)).unwrap();
    other.net1.call("DEL", &blue_config(&other.net1)).unwrap();
    other.eth0.del();
}

/// One of a pod's interfaces.
#[derive(Debug, Clone, Copy)]
enum Own {
    Eth0,
    Net1,
}

/// A pod with `eth0` in the primary network and `net1` in the second.
struct Pod {
    eth0: Container,
    eth0_result: Value,
    eth0_addresses: Vec<IpAddr>,
    net1: Container,
    net1_result: Value,
    net1_addresses: Vec<IpAddr>,
}

impl Pod {
    #[track_caller]
    fn attach(lab: &Lab, node: &str) -> Self {
        let eth0 = Container::new(lab, node, &format!("both-{node}"));
        let eth0_result = eth0.add();
        let net1 = Container { socket: socket(lab, node), ..eth0.clone() }.with_interface("net1");
        let net1_result = net1.call("ADD", &blue_config(&net1)).unwrap();
        let [eth0_addresses, net1_addresses] = [&eth0_result, &net1_result].map(addresses);
        Self { eth0, eth0_result, eth0_addresses, net1, net1_result, net1_addresses }
    }

    fn of(&self, own: Own) -> &[IpAddr] {
        match own {
            Own::Eth0 => &self.eth0_addresses,
            Own::Net1 => &self.net1_addresses,
        }
    }
}

/// The addresses of two interfaces that can talk to each other.
fn pairs<'a>(from: &'a [IpAddr], to: &'a [IpAddr]) -> impl Iterator<Item = (IpAddr, IpAddr)> + 'a {
    from.iter().flat_map(|source| {
        let same = to.iter().filter(|target| target.is_ipv4() == source.is_ipv4());
        same.map(|target| (*source, *target))
    })
}

/// Whether the other pod answers at all of its addresses in this network.
fn reaches(from: &Pod, to: &Pod, own: Own) -> bool {
    pairs(from.of(own), to.of(own)).all(|(source, target)| {
        let ping = Ping { source: Some(source), count: 3, ..Ping::new(target) };
        ping.run(&from.eth0.namespace).unwrap().is_ok()
    })
}

/// Connects from `source` and returns the client address that the server saw.
fn connect(namespace: &Namespace, source: IpAddr, server: SocketAddr) -> io::Result<IpAddr> {
    const PATIENCE: Duration = Duration::from_secs(2);
    let socket =
        namespace.run(|| Socket::new(Domain::for_address(server), Type::STREAM, None))??;
    socket.bind(&SockAddr::from(SocketAddr::new(source, 0)))?;
    socket.connect_timeout(&SockAddr::from(server), PATIENCE)?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(PATIENCE))?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let seen: SocketAddr = text.trim().parse().map_err(io::Error::other)?;
    Ok(seen.ip())
}

fn blue_config(container: &Container) -> Value {
    let mut config = container.config();
    config["name"] = json!(BLUE);
    config
}

fn check_blue(container: &Container, promised: &Value) -> Result<Value, Value> {
    let mut config = blue_config(container);
    config["prevResult"] = promised.clone();
    container.call("CHECK", &config)
}

/// The daemon of the second network on a node.
struct Daemon {
    child: Child,
    socket: PathBuf,
    log: PathBuf,
}

impl Daemon {
    #[track_caller]
    fn start(lab: &Lab, node: &str) -> Self {
        let file = write_file(lab, node, |text| text);
        let log = file.with_extension("log");
        let mut command = weftd(lab, node, &file);
        let child = command.stderr(File::create(&log).unwrap()).spawn().unwrap();
        Self { child, socket: socket(lab, node), log }
    }

    #[track_caller]
    fn wait_until_ready(&self) {
        let admin = Admin::new(&self.socket);
        let what = format!("a second network is ready: {}", self.log.display());
        eventually(&what, || {
            admin.status().is_ok_and(|status| {
                assert!(status.secondary);
                status.ready && status.problems.iter().all(is_expected)
            })
        });
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    #[track_caller]
    fn stop(mut self) {
        let pid = Pid::from_raw(i32::try_from(self.child.id()).unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        assert!(self.child.wait().unwrap().success());
    }
}

fn weftd(lab: &Lab, node: &str, file: &Path) -> Command {
    let program = lab.dir().join("bin/weftd");
    let mut command = lab.command(node, &program.to_string_lossy()).unwrap();
    command.arg("--config").arg(file).stdin(Stdio::null()).stdout(Stdio::null());
    command
}

fn socket(lab: &Lab, node: &str) -> PathBuf {
    lab.dir().join("nodes").join(node).join("run-blue/weftd.sock")
}

/// Returns a node's configuration for the second network, with the same subnet as its primary
/// lease, if any.
#[track_caller]
fn write_file(lab: &Lab, node: &str, change: impl FnOnce(String) -> String) -> PathBuf {
    let dir = lab.dir().join("nodes").join(node);
    fs::create_dir_all(&dir).unwrap();
    let own = lab.state().node(node).unwrap();
    let fixed = match own.daemon {
        Some(_) => leases(lab, node).iter().map(ToString::to_string).collect(),
        None => Vec::new(),
    };
    let seeds: Vec<String> = lab.nodes().iter().map(|node| node.underlay.to_string()).collect();
    let manifests = dir.join("manifests-blue");
    fs::create_dir_all(&manifests).unwrap();

    let text = format!(
        "network = \"blue\"\n\
         secondary = true\n\
         name = {node:?}\n\
         seeds = {seeds:?}\n\
         underlay.address = \"{}\"\n\
         lease.ranges = [\"10.244.0.0/16\", \"fd00:10:244::/56\"]\n\
         lease.fixed = {fixed:?}\n\
         fast_path.mode = \"off\"\n\
         objects.dir = {manifests:?}\n\
         paths.state = {:?}\n\
         paths.run = {:?}\n\
         [overlay]\n\
         vni = 2\n\
         key_file = {:?}\n",
        own.underlay,
        dir.join("state-blue"),
        dir.join("run-blue"),
        lab.dir().join("keys"),
    );
    let file = dir.join("blue.toml");
    fs::write(&file, change(text)).unwrap();
    file
}
