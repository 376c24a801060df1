//! A Service with one endpoint, implemented by Weft or by the rules of kube-proxy's nftables mode.
//!
//! The traffic generator listens on an ephemeral port, so the Service covers the pod's whole
//! ephemeral range. It exists only during its measurement, because the kernel would otherwise
//! evaluate its rules for the other measurements' connections too.

use std::fmt::Write as _;
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};
use lab::{Family, Interrupt, Namespace, Wait};

use super::super::tools;
use super::{Contestant, Pod, Stage};

/// The Service's address.
const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 96, 0, 7));

/// The pod's ephemeral ports, which are also the Service's ports and NodePorts.
const PORTS: std::ops::RangeInclusive<u16> = 30_000..=30_063;

/// The protocols of each port.
const PROTOCOLS: [&str; 2] = ["tcp", "udp"];

/// Timeout for the Service to become active.
const LIMIT: Duration = Duration::from_secs(10);

/// How clients address a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Frontend {
    ClusterIp,
    NodePort,
}

/// A Service that exists until this is dropped.
#[derive(Debug)]
pub(crate) struct Service<'s> {
    stage: &'s Stage,
    target: &'s Pod,
    frontend: Frontend,
    /// The pod's previous ephemeral port range.
    ports_before: String,
}

impl<'s> Service<'s> {
    /// Creates a Service for the first pod of `node`, which clients reach through the first node.
    pub(crate) fn make(stage: &'s Stage, node: usize, frontend: Frontend) -> Result<Self> {
        let target = &stage.pods(node)[0];
        let ports = format!("{} {}", PORTS.start(), PORTS.end());
        let ports_before = set_local_ports(&target.namespace, &ports)?;
        let service = Self { stage, target, frontend, ports_before };
        let address = target.address(Family::V4)?;
        if stage.contestant.is_weft() {
            service.declare(node, address)?;
        } else {
            service.translate(address)?;
        }
        Ok(service)
    }

    /// Waits until the pod's server is reachable through the Service, and returns that address.
    pub(crate) fn wait_for(
        &self,
        client: &Pod,
        server: SocketAddr,
        interrupt: &Interrupt,
    ) -> Result<SocketAddr> {
        let address = match self.frontend {
            Frontend::ClusterIp => ADDRESS,
            Frontend::NodePort => self.stage.lab().nodes()[0].underlay,
        };
        let at = SocketAddr::new(address, server.port());
        interrupt.wait_for(LIMIT, || {
            let connect = || TcpStream::connect_timeout(&at, Duration::from_millis(200));
            Ok(match client.namespace.run(connect)? {
                Ok(_) => Wait::Done(()),
                Err(error) => Wait::NotYet(format!("{at} is not forwarded to {server}: {error}")),
            })
        })?;
        Ok(at)
    }

    /// Creates kube-proxy's rules: a map from address and port to the Service's chain, a chain per
    /// endpoint, masquerade marks, and the filter check of new connections.
    fn translate(&self, address: IpAddr) -> Result<()> {
        let (mut elements, mut chains) = (Vec::new(), String::new());
        for (protocol, port) in
            PROTOCOLS.iter().flat_map(|protocol| PORTS.map(move |port| (protocol, port)))
        {
            elements
                .push(format!("{ADDRESS} . {protocol} . {port} : goto service-{protocol}-{port}"));
            // Writing to a string cannot fail.
            let _ = write!(
                chains,
                "chain endpoint-{protocol}-{port} {{\n\
                 ip saddr {address} jump mark-for-masquerade\n\
                 meta l4proto {protocol} dnat to {address}:{port}\n\
                 }}\n\
                 chain service-{protocol}-{port} {{\n\
                 ip daddr {ADDRESS} {protocol} dport {port} ip saddr != 10.244.0.0/16 jump mark-for-masquerade\n\
                 numgen random mod 1 vmap {{ 0 : goto endpoint-{protocol}-{port} }}\n\
                 }}\n"
            );
        }
        let elements = elements.join(", ");
        let rules = format!(
            "table ip kube-proxy {{\n\
             chain mark-for-masquerade {{ meta mark set meta mark or 0x4000; }}\n\
             {chains}\
             map service-ips {{\n\
             type ipv4_addr . inet_proto . inet_service : verdict\n\
             elements = {{ {elements} }}\n\
             }}\n\
             map no-endpoint-services {{ type ipv4_addr . inet_proto . inet_service : verdict; }}\n\
             chain services {{ ip daddr . meta l4proto . th dport vmap @service-ips; }}\n\
             chain service-endpoints-check {{ ip daddr . meta l4proto . th dport vmap @no-endpoint-services; }}\n\
             chain filter-forward {{\n\
             type filter hook forward priority -110;\n\
             ct state new jump service-endpoints-check\n\
             }}\n\
             chain nat-prerouting {{ type nat hook prerouting priority dstnat; jump services; }}\n\
             chain nat-output {{ type nat hook output priority -100; jump services; }}\n\
             chain nat-postrouting {{\n\
             type nat hook postrouting priority srcnat;\n\
             meta mark & 0x4000 == 0 return\n\
             meta mark set meta mark ^ 0x4000\n\
             masquerade fully-random\n\
             }}\n\
             }}\n"
        );
        let rules = if self.frontend == Frontend::NodePort {
            rules + &self.node_port_rules()
        } else {
            rules
        };
        tools::run_with_input(&self.stage.node(0)?, tools::NFT.0, &["-f", "-"], &rules).map(drop)
    }

    fn node_port_rules(&self) -> String {
        let node = self.stage.lab().nodes()[0].underlay;
        let chains = String::from_iter(PORTS.map(|port| {
            format!(
                "chain external-{port} {{ jump mark-for-masquerade; goto service-tcp-{port}; }}\n"
            )
        }));
        let ports =
            Vec::from_iter(PORTS.map(|port| format!("{port} : goto external-{port}"))).join(", ");
        format!(
            "table ip kube-proxy {{\n{chains}chain services {{ ip daddr {node} tcp dport vmap {{ {ports} }}; }}\n}}\n"
        )
    }

    fn declare(&self, node: usize, address: IpAddr) -> Result<()> {
        let lab = self.stage.lab();
        let node = lab.nodes().get(node).context("there is no such node")?;
        let kind = if self.frontend == Frontend::NodePort { "NodePort" } else { "ClusterIP" };
        let list = |has_node_ports: bool| {
            let ports =
                PROTOCOLS.iter().flat_map(|protocol| {
                    let named = protocol.to_uppercase();
                    PORTS.map(move |port| {
let node_port = if has_node_ports { format!(", nodePort: {port}") } else { String::new() };
format!("{{name: {protocol}-{port}, port: {port}, protocol: {named}{node_port}}}") })
                });
            ports.collect::<Vec<_>>().join(", ")
        };
        let (frontends, ports) = (list(self.frontend == Frontend::NodePort), list(false));
        let manifest = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: bench, namespace: lab}}\n\
             spec: {{type: {kind}, clusterIP: {ADDRESS}, ports: [{frontends}]}}\n---\n\
             apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\n\
             metadata: {{name: bench, namespace: lab, labels: {{kubernetes.io/service-name: bench}}}}\n\
             addressType: IPv4\nports: [{ports}]\n\
             endpoints: [{{addresses: [{address}], nodeName: {}}}]\n",
            node.name
        );
        let file = lab.manifests().join("bench.yaml");
        fs::write(&file, manifest).with_context(|| format!("writing {}", file.display()))
    }

    fn remove(&self) -> Result<()> {
        set_local_ports(&self.target.namespace, &self.ports_before)?;
        if self.stage.contestant == Contestant::Kernel {
            let node = self.stage.node(0)?;
            return tools::run(&node, tools::NFT.0, &["delete", "table", "ip", "kube-proxy"])
                .map(drop);
        }
        let file = self.stage.lab().manifests().join("bench.yaml");
        fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))
    }
}

impl Drop for Service<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("cannot remove the Service of {}: {error:#}", self.stage.contestant);
        }
    }
}

/// Sets a namespace's ephemeral port range and returns the previous one.
fn set_local_ports(namespace: &Namespace, ports: &str) -> Result<String> {
    const PATH: &str = "/proc/sys/net/ipv4/ip_local_port_range";
    let set = || {
        let before = fs::read_to_string(PATH)?;
        fs::write(PATH, ports).map(|()| before)
    };
    namespace.run(set)?.with_context(|| format!("setting {PATH}"))
}

/// Adds 10,000 Services that each have three endpoints of their own.
pub(crate) fn add_many_services(stage: &Stage, interrupt: &Interrupt) -> Result<()> {
    let service = |number: u32| {
        format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: s{number}}}, spec: {{ports: [{{port: 80}}]}}}}\n---\n\
         {{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, \
         metadata: {{name: s{number}, labels: {{kubernetes.io/service-name: s{number}}}}}, ports: [{{port: {number}}}], \
         endpoints: [{{addresses: [10.9.0.1]}}, {{addresses: [10.9.0.2]}}, {{addresses: [10.9.0.3]}}]}}\n---\n"
        )
    };
    for file in 0..100 {
        let text = String::from_iter((1..=100).map(|number| service(100 * file + number)));
        fs::write(stage.lab().manifests().join(format!("{file}.yaml")), text)?;
    }
    let (last, client) = ("s10000.default.svc.cluster.local", &stage.pods(0)[0].namespace);
    interrupt.wait_for(3 * LIMIT, || {
        Ok(match tools::run(client, "dig", &["+short", "@10.96.0.10", last]) {
            Ok(answer) if !answer.trim().is_empty() => Wait::Done(()),
            other => Wait::NotYet(format!("{last} does not resolve: {other:?}")),
        })
    })
}
