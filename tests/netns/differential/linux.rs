//! The reference: a bridge, a kernel `vxlan` device and masquerading as under flannel, and the real kube-proxy.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Command;

use harness::Program;
use ipnetwork::IpNetwork;
use lab::{Family, LabConfig};
use serde_json::json;

use super::exchange::Host;
use super::testbed::{POD_RANGES, SERVICE_RANGES, Testbed, nth, set_sysctl};
use crate::apiserver::{ApiServer, Store};
use crate::common::{Missing, TestLab, nft, run, skip};
use crate::group::Group;

pub(super) const KUBE_PROXY: Program = ("kube-proxy", "kubernetes-node of conda-forge");

const MTU: u16 = 1450;

pub(super) struct Reference {
    _proxies: Vec<Proxy>,
    pub(super) testbed: Testbed,
}

/// A node's kube-proxy, with an API server of its own.
struct Proxy {
    _process: Group,
    _server: ApiServer,
}

impl Reference {
    pub(super) fn start() -> Self {
        if !fs::exists("/proc/sys/net/bridge").unwrap() {
            skip(Missing::KernelFeature, "the module br_netfilter is not loaded");
        }

        let mut lab = TestLab::up(LabConfig { nodes: 0, ..LabConfig::new("linux") });
        for _ in Host::NODES {
            lab.add_idle_node().unwrap();
        }

        let mut testbed = Testbed::around(lab);
        add_overlay(&mut testbed, Host::Node1, Host::Node2);
        add_overlay(&mut testbed, Host::Node2, Host::Node1);
        for (pod, index) in Host::PODS.into_iter().zip(2..) {
            add_pod(&mut testbed, pod, index);
        }

        let proxies = Host::NODES.map(|node| Proxy::start(&testbed, node));
        Self { _proxies: proxies.into(), testbed }
    }
}

fn number_of(node: Host) -> u8 {
    if node == Host::Node1 { 1 } else { 2 }
}

fn subnets_of(node: Host) -> [IpNetwork; 2] {
    let number = number_of(node);
    [format!("10.244.{number}.0/24"), format!("fd00:10:244:{number}::/64")]
        .map(|subnet| subnet.parse().unwrap())
}

fn add_overlay(testbed: &mut Testbed, node: Host, peer: Host) {
    let host = testbed.namespace(node).clone();
    let mac_of = |node| format!("02:00:00:00:00:0{}", number_of(node));
    let local = testbed.address(node, Family::V4);
    let remote = testbed.address(peer, Family::V4);

    for name in [
        "ipv4/ip_forward",
        "ipv6/conf/all/forwarding",
        "bridge/bridge-nf-call-iptables",
        "bridge/bridge-nf-call-ip6tables",
    ] {
        set_sysctl(&host, name, "1");
    }
    run(&host, &format!("ip link add cni0 mtu {MTU} up type bridge"));
    run(
        &host,
        &format!(
            "ip link add overlay address {} mtu {MTU} up type vxlan id 1 local {local} remote {remote} dstport 8472",
            mac_of(node)
        ),
    );

    for (index, range) in POD_RANGES.into_iter().enumerate() {
        let own = subnets_of(node)[index];
        let other = subnets_of(peer)[index];
        let ip = if own.is_ipv4() { "ip" } else { "ip6" };
        let nodad = if own.is_ipv4() { "" } else { "nodad" };

        run(&host, &format!("ip address add {}/{} dev cni0 {nodad}", nth(own, 1), own.prefix()));
        run(&host, &format!("ip address add {} dev overlay {nodad}", own.network()));
        run(
            &host,
            &format!("ip neighbor add {} lladdr {} dev overlay", other.network(), mac_of(peer)),
        );
        run(&host, &format!("ip route add {other} via {} dev overlay onlink", other.network()));
        nft(
            &host,
            &format!(
                "table {ip} overlay {{\nchain leaving {{\ntype nat hook postrouting priority srcnat + 1\n\
             {ip} saddr {range} {ip} daddr != {range} masquerade fully-random\n\
             {ip} saddr != {range} {ip} daddr {other} masquerade fully-random\n}}\n}}"
            ),
        );
    }
    testbed.machines.get_mut(&node).unwrap().subnets.extend(subnets_of(node));
}

fn add_pod(testbed: &mut Testbed, pod: Host, index: usize) {
    let node = pod.node().unwrap();
    let host = testbed.namespace(node);
    let namespace = testbed.create_namespace(pod);
    let port = pod.name();

    run(
        host,
        &format!(
            "ip link add {port} mtu {MTU} master cni0 up type veth peer name eth0 mtu {MTU} netns {}",
            namespace.path().display()
        ),
    );
    run(host, &format!("ip link set {port} type bridge_slave hairpin on"));
    run(&namespace, "ip link set eth0 up");
    for subnet in subnets_of(node) {
        run(
            &namespace,
            &format!("ip address add {}/{} dev eth0", nth(subnet, index), subnet.prefix()),
        );
        run(&namespace, &format!("ip route add default via {}", nth(subnet, 1)));
    }

    testbed.add(pod, namespace, subnets_of(node).map(|subnet| nth(subnet, index)).into());
}

impl Proxy {
    fn start(testbed: &Testbed, node: Host) -> Self {
        let host = testbed.namespace(node);
        let listener = host.run(|| TcpListener::bind("127.0.0.1:0")).unwrap().unwrap();
        let server = ApiServer::serve(objects_for(testbed, node), listener).unwrap();

        let dir = testbed.lab.dir();
        let kubeconfig = dir.join(format!("{}.kubeconfig", node.name()));
        fs::write(&kubeconfig, server.kubeconfig()).unwrap();
        let log = File::create(dir.join(format!("{}-kube-proxy.log", node.name()))).unwrap();

        let mut command = Command::new(KUBE_PROXY.0);
        command.arg("--kubeconfig").arg(kubeconfig);
        command.args(["--hostname-override", node.name(), "--proxy-mode", "nftables"]);
        command.args(["--cluster-cidr", &POD_RANGES.join(",")]);
        // These would apply to the whole machine.
        command.args(["--conntrack-max-per-core", "0", "--oom-score-adj", "0"]);
        host.start_inside(&mut command, true).unwrap();

        Self { _process: Group::start_logging(&mut command, log), _server: server }
    }
}

fn objects_for(testbed: &Testbed, node: Host) -> Store {
    let store = Store::new(1);
    for object in testbed.objects() {
        store.set(if object["kind"] == "Service" { "services" } else { "endpointslices" }, &object);
    }

    store.set("nodes", &testbed.node_object(node));
    store.set(
        "servicecidrs",
        &json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "ServiceCIDR",
            "metadata": {"name": "kubernetes"},
            "spec": {"cidrs": SERVICE_RANGES},
        }),
    );
    store
}
