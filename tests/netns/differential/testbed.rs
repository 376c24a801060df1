//! What both sides have in common: the machines around the cluster, its Services and their addresses.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;
use lab::{Family, LabConfig, Namespace, Plan, UNDERLAY};
use serde_json::{Value, json};

use super::exchange::{Frontend, Host, SERVICES, Service, Target};
use crate::common::place::{leases, pod, skip_duplicate_detection};
use crate::common::service::address;
use crate::common::{Missing, TestLab, nft, run, skip};

pub(super) const POD_RANGES: [&str; 2] = ["10.244.0.0/16", "fd00:10:244::/56"];
pub(super) const SERVICE_RANGES: [&str; 2] = ["10.96.0.0/12", "fd00:10:96::/112"];
const EXTERNAL_RANGES: [&str; 2] = ["198.51.100.0/24", "2001:db8:100::/64"];

/// The second uplink, on which the node has the first address and the branch the second.
const UPLINK: [&str; 2] = ["192.168.88.0/24", "fd00:88::/64"];
const BRANCH: [&str; 2] = ["198.18.0.10", "2001:db8:18::a"];

/// A server's port, and the ports under which a Service offers it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Port {
    pub(super) of_server: u16,
    of_service: u16,
    first_node_port: u16,
}

pub(super) const ECHO: Port = Port { of_server: 8080, of_service: 80, first_node_port: 30_000 };
pub(super) const TFTP: Port = Port { of_server: 69, of_service: 69, first_node_port: 30_100 };

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) namespace: Namespace,
    pub(super) addresses: Vec<IpAddr>,
    /// A node's subnets and uplinks, in which it has further addresses.
    pub(super) subnets: Vec<IpNetwork>,
}

/// Two nodes, their pods and two external hosts.
pub(super) struct Testbed {
    pub(super) lab: TestLab,
    pub(super) machines: BTreeMap<Host, Machine>,
}

impl Testbed {
    pub(super) fn with_weft() -> Self {
        let extra = format!("[services]\nranges = {SERVICE_RANGES:?}\n");
        let mut lab =
            TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new("weft") });
        lab.add_pod(Host::Node1.name()).unwrap();

        let mut testbed = Self::around(lab);
        for node in Host::NODES {
            let subnets = leases(&testbed.lab, node.name());
            testbed.machines.get_mut(&node).unwrap().subnets.extend(subnets);
        }
        for host in Host::PODS {
            let pod = pod(&testbed.lab, host.name());
            testbed.add(host, pod.namespace, pod.addresses);
        }

        let mut objects = testbed.objects();
        objects.extend(Host::NODES.map(|node| testbed.node_object(node)));
        let documents = Vec::from_iter(objects.iter().map(Value::to_string));
        fs::write(testbed.lab.manifests().join("services.yaml"), documents.join("\n---\n"))
            .unwrap();
        testbed
    }

    /// Adds the external hosts and their routes to a lab with two nodes.
    pub(super) fn around(lab: TestLab) -> Self {
        let mut testbed = Self { lab, machines: BTreeMap::new() };
        for (host, number) in Host::NODES.into_iter().zip(1..) {
            let addresses = Family::ALL.map(|family| Plan::node(family, number).ip());
            testbed.add(host, testbed.lab.namespace(host.name()).unwrap(), addresses.into());
        }
        let world = Family::ALL.map(|family| Plan::world(family).ip());
        testbed.add(Host::World, testbed.lab.namespace(Host::World.name()).unwrap(), world.into());

        let router = testbed.lab.namespace(UNDERLAY).unwrap();
        answer_every_error(&router);
        for ranges in [POD_RANGES, SERVICE_RANGES, EXTERNAL_RANGES] {
            for (range, family) in ranges.into_iter().zip(Family::ALL) {
                let gateway = Plan::world_router(family).ip();
                run(&router, &format!("ip route add {range} via {}", Plan::node(family, 1).ip()));
                run(testbed.namespace(Host::World), &format!("ip route add {range} via {gateway}"));
            }
        }

        testbed.add_branch();
        testbed.add_tftp_helper();
        testbed
    }

    fn add_branch(&mut self) {
        let branch = self.create_namespace(Host::Branch);
        let node = self.namespace(Host::Node1).clone();
        skip_duplicate_detection(&node);
        run(
            &node,
            &format!(
                "ip link add eth1 up type veth peer name eth0 netns {}",
                branch.path().display()
            ),
        );
        run(&branch, "ip link set eth0 up");

        for (uplink, own) in UPLINK.into_iter().zip(BRANCH) {
            let uplink: IpNetwork = uplink.parse().unwrap();
            let near = nth(uplink, 1);
            let far = nth(uplink, 2);
            let ip = if uplink.is_ipv4() { "ip -4" } else { "ip -6" };

            run(&node, &format!("{ip} address add {near}/{} dev eth1", uplink.prefix()));
            run(&node, &format!("{ip} route add default via {far} table 7"));
            run(&node, &format!("{ip} rule add fwmark 7 table 7"));
            run(&branch, &format!("{ip} address add {far}/{} dev eth0", uplink.prefix()));
            run(&branch, &format!("{ip} address add {own} dev lo"));
            run(&branch, &format!("{ip} route add default via {near} src {own}"));
            self.machines.get_mut(&Host::Node1).unwrap().subnets.push(uplink);
        }

        let restore = "ct direction reply ct mark 7 meta mark set 7";
        nft(
            &node,
            &format!(
                "table inet uplinks {{\n\
             chain arriving {{ type filter hook prerouting priority mangle; iifname eth1 ct mark set 7; {restore}; }}\n\
             chain own {{ type route hook output priority mangle; {restore}; }}\n}}"
            ),
        );
        self.add(Host::Branch, branch, BRANCH.map(|own| own.parse().unwrap()).into());
    }

    fn add_tftp_helper(&self) {
        let rules = "table inet helpers {\nct helper tftp { type \"tftp\" protocol udp; }\n\
                     chain arriving { type filter hook prerouting priority mangle; udp dport 69 ct helper set \"tftp\"; }\n}";
        let output =
            self.lab.command(Host::Node1.name(), "nft").unwrap().arg(rules).output().unwrap();
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            skip(Missing::KernelFeature, &format!("the kernel has no TFTP helper: {error}"));
        }
    }

    pub(super) fn create_namespace(&self, host: Host) -> Namespace {
        let namespace = Namespace::create(self.lab.dir().join("ns").join(host.name())).unwrap();
        skip_duplicate_detection(&namespace);
        run(&namespace, "ip link set lo up");
        namespace
    }

    pub(super) fn add(&mut self, host: Host, namespace: Namespace, addresses: Vec<IpAddr>) {
        answer_every_error(&namespace);
        self.machines.insert(host, Machine { namespace, addresses, subnets: Vec::new() });
    }

    /// What one exchange has taught the hosts must not change the next.
    pub(super) fn forget_path_mtus(&self, family: Family) {
        let command = if family == Family::V4 {
            "ip -4 route flush cache"
        } else {
            "ip -6 route flush cache"
        };
        for machine in self.machines.values() {
            run(&machine.namespace, command);
        }
    }

    pub(super) fn namespace(&self, host: Host) -> &Namespace {
        &self.machines[&host].namespace
    }

    pub(super) fn address(&self, host: Host, family: Family) -> IpAddr {
        address(&self.machines[&host].addresses, family == Family::V4)
    }

    /// Returns the host that has an address. The two sides' addresses differ, and can be compared only so.
    pub(super) fn owner(&self, address: IpAddr) -> Option<Host> {
        let find = |has: &dyn Fn(&Machine) -> bool| {
            self.machines.iter().find(|(_, machine)| has(machine)).map(|(host, _)| *host)
        };
        find(&|machine| machine.addresses.contains(&address)).or_else(|| {
            find(&|machine| machine.subnets.iter().any(|subnet| subnet.contains(address)))
        })
    }

    pub(super) fn destination(&self, target: Target, family: Family, port: Port) -> SocketAddr {
        match target {
            Target::Direct(host) => SocketAddr::new(self.address(host, family), port.of_server),
            Target::Service(service, Frontend::ClusterIp) => {
                SocketAddr::new(in_ranges(SERVICE_RANGES, service, family), port.of_service)
            }
            Target::Service(service, Frontend::ExternalIp) => {
                SocketAddr::new(in_ranges(EXTERNAL_RANGES, service, family), port.of_service)
            }
            Target::Service(service, Frontend::NodePort(node)) => {
                SocketAddr::new(self.address(node, family), port.node_port(service))
            }
        }
    }

    /// Returns the Services and their EndpointSlices.
    pub(super) fn objects(&self) -> Vec<Value> {
        let mut objects = Vec::from_iter(SERVICES.map(service_object));
        for service in SERVICES {
            objects.extend(Family::ALL.map(|family| self.slice(service, family)));
        }
        objects
    }

    pub(super) fn node_object(&self, node: Host) -> Value {
        let addresses = Family::ALL
            .map(|family| json!({"type": "InternalIP", "address": self.address(node, family)}));
        json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": node.name()},
            "status": {"addresses": addresses},
        })
    }

    fn slice(&self, service: Service, family: Family) -> Value {
        let name = name_of(service);
        let address_type = if family == Family::V4 { "IPv4" } else { "IPv6" };
        let ports = PORTS.map(|NamedPort { name, protocol, port }| {
            json!({"name": name, "protocol": protocol, "port": port.of_server})
        });
        let endpoints = Vec::from_iter(service.endpoint.map(|host| {
            json!({
                "addresses": [self.address(host, family)],
                "nodeName": host.node().map(Host::name),
                "conditions": {"ready": true},
            })
        }));

        json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": format!("{name}-{}", address_type.to_lowercase()),
                "namespace": "default",
                "labels": {"kubernetes.io/service-name": name},
            },
            "addressType": address_type,
            "ports": ports,
            "endpoints": endpoints,
        })
    }
}

impl Port {
    fn node_port(self, service: Service) -> u16 {
        self.first_node_port + u16::from(service.number)
    }
}

struct NamedPort {
    name: &'static str,
    protocol: &'static str,
    port: Port,
}

const PORTS: [NamedPort; 3] = [
    NamedPort { name: "tcp", protocol: "TCP", port: ECHO },
    NamedPort { name: "udp", protocol: "UDP", port: ECHO },
    NamedPort { name: "tftp", protocol: "UDP", port: TFTP },
];

fn service_object(service: Service) -> Value {
    let cluster_ips = Family::ALL.map(|family| in_ranges(SERVICE_RANGES, service, family));
    let external_ips = Family::ALL.map(|family| in_ranges(EXTERNAL_RANGES, service, family));
    let ports = PORTS.map(|NamedPort { name, protocol, port }| {
        json!({"name": name, "protocol": protocol, "port": port.of_service, "nodePort": port.node_port(service)})
    });

    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name_of(service), "namespace": "default"},
        "spec": {
            "type": "NodePort",
            "ipFamilyPolicy": "RequireDualStack",
            "ipFamilies": ["IPv4", "IPv6"],
            "clusterIP": cluster_ips[0],
            "clusterIPs": cluster_ips,
            "externalIPs": external_ips,
            "externalTrafficPolicy": if service.is_local { "Local" } else { "Cluster" },
            "ports": ports,
        },
    })
}

fn name_of(service: Service) -> String {
    format!("service-{}", service.number)
}

fn in_ranges(ranges: [&str; 2], service: Service, family: Family) -> IpAddr {
    let range = ranges[usize::from(family == Family::V6)];
    nth(range.parse().unwrap(), 80 + usize::from(service.number))
}

pub(super) fn nth(range: IpNetwork, index: usize) -> IpAddr {
    range.iter().nth(index).unwrap()
}

/// Turns off the rate limits for ICMP errors, which would make results depend on the timing.
fn answer_every_error(namespace: &Namespace) {
    set_sysctl(namespace, "ipv4/icmp_ratemask", "0");
    set_sysctl(namespace, "ipv6/icmp/ratemask", "\n");
}

pub(super) fn set_sysctl(namespace: &Namespace, name: &str, value: &str) {
    let result = namespace.run(|| fs::write(format!("/proc/sys/net/{name}"), value)).unwrap();
    result.unwrap_or_else(|error| panic!("{name}: {error}"));
}
