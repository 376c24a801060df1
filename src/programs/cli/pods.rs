//! `weft pods`: the pods of the cluster, or the local pods with their interfaces.

use std::io::Write;
use std::net::SocketAddr;

use anyhow::{Result, bail};
use api::{HostPortStatus, MapPod, PodStatus};
use clap::Args;

use super::args::{OutputArgs, TargetArgs};
use super::table::Table;
use super::text::{duration, join};

/// List the pods of all nodes
///
/// Every node learns the pods of all live nodes through gossip, within about a second. With
/// --local, lists only this node's pods, with their interfaces and traffic counters.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft pods
  sudo weft pods --on worker-2 --namespace default
  sudo weft pods --local              local pods with traffic counters
  weft pods --node n1                 as seen by node n1 of the lab `lab`
  sudo weft pods -o json | jq '.[] | {name, node, addresses, labels}'")]
pub(super) struct PodsArgs {
    /// Show only pods on this node
    #[arg(long, value_name = "NODE", conflicts_with = "local")]
    on: Option<String>,

    /// Show only pods in this Kubernetes namespace
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    namespace: Option<String>,

    /// Show the pods of the queried node, with interfaces and traffic counters
    #[arg(long)]
    local: bool,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(arguments: &PodsArgs, out: &mut impl Write) -> Result<()> {
    let PodsArgs { on, namespace, local, target, output } = arguments;
    let in_namespace = |found: &Option<String>| namespace.is_none() || found == namespace;
    let admin = target.admin()?;
    if *local {
        let mut pods = admin.pods()?;
        pods.retain(|pod| in_namespace(&pod.namespace));
        return output.print(&pods, out, |out| write!(out, "{}", pods_table(&pods)));
    }
    let mut pods = admin.map_pods()?;
    if let Some(on) = on {
        let nodes = admin.nodes()?;
        if !nodes.iter().any(|node| node.name == *on) {
            let names: Vec<_> = nodes.into_iter().map(|node| node.name).collect();
            bail!("node {on:?} not found; known nodes: {}", names.join(", "));
        }
        pods.retain(|pod| pod.node.as_ref() == Some(on));
    }
    pods.retain(|pod| in_namespace(&pod.namespace));
    output.print(&pods, out, |out| write!(out, "{}", map_pods_table(&pods)))
}

fn map_pods_table(pods: &[MapPod]) -> Table {
    let mut table = Table::new(["NAMESPACE", "POD", "ADDRESSES", "NODE", "AGE"]);
    for pod in pods {
        let dash = || "-".to_owned();
        table.row([
            pod.namespace.clone().unwrap_or_else(dash),
            pod.name.clone(),
            join(&pod.addresses),
            pod.node.clone().unwrap_or_else(dash),
            duration(pod.age_s),
        ]);
    }
    table
}

fn pods_table(pods: &[PodStatus]) -> Table {
    let heading = [
        "POD",
        "INTERFACE",
        "ADDRESSES",
        "MAC",
        "MTU",
        "SENT",
        "RECEIVED",
        "DROPPED",
        "HOST PORTS",
    ];
    let mut table = Table::new(heading).right(4..8);
    for pod in pods {
        let name = pod.title();
        let detached = if pod.port.is_none() { " (detached)" } else { "" };
        table.row([
            format!("{name}{detached}"),
            pod.ifname.clone(),
            join(&pod.addresses),
            pod.mac.to_string(),
            pod.mtu.to_string(),
            pod.traffic.received.to_string(),
            pod.traffic.delivered.to_string(),
            pod.traffic.dropped.to_string(),
            join(&pod.host_ports.iter().map(host_port).collect::<Vec<_>>()),
        ]);
    }
    table
}

/// Formats a host port, such as `192.0.2.1:8080->80/TCP`.
fn host_port(port: &HostPortStatus) -> String {
    let HostPortStatus { protocol, host_ip, host_port, container_port, problem } = port;
    let from = match host_ip {
        Some(ip) => SocketAddr::new(*ip, *host_port).to_string(),
        None => host_port.to_string(),
    };
    let problem = problem.as_ref().map(|why| format!(" (NOT SERVED: {why})")).unwrap_or_default();
    format!("{from}->{container_port}/{protocol}{problem}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use vswitch::mac::Mac;

    use super::*;

    #[test]
    fn pods_are_listed_with_their_node() {
        let web = MapPod {
            namespace: Some("default".to_owned()),
            name: "web-0".to_owned(),
            uid: None,
            addresses: vec!["10.244.1.2".parse().unwrap(), "fd00::2".parse().unwrap()],
            labels: BTreeMap::new(),
            host_network: false,
            node: Some("host1".to_owned()),
            node_id: "00ff".to_owned(),
            age_s: 61,
        };
        let tap = MapPod { namespace: None, name: "vnet0".to_owned(), node: None, ..web.clone() };
        assert_eq!(
            map_pods_table(&[tap, web]).to_string(),
            "\
NAMESPACE  POD    ADDRESSES            NODE   AGE
-          vnet0  10.244.1.2, fd00::2  -      1 min 1 s
default    web-0  10.244.1.2, fd00::2  host1  1 min 1 s
"
        );
    }

    #[test]
    fn host_device_is_listed_by_interface_name() {
        let device = PodStatus {
            namespace: None,
            name: None,
            container_id: "host-device".to_owned(),
            ifname: "vnet0".to_owned(),
            netns: None,
            mac: Mac([2, 0, 0, 0, 0, 9]),
            addresses: Vec::new(),
            gateways: Vec::new(),
            mtu: 1450,
            port: Some(3),
            traffic: vswitch::counters::PortTotals::default(),
            kernel_dropped: 0,
            host_ports: Vec::new(),
        };
        let container = PodStatus {
            container_id: "0123456789abcdef0123".to_owned(),
            ifname: "eth0".to_owned(),
            netns: Some("/run/netns/x".to_owned()),
            host_ports: vec![HostPortStatus {
                protocol: conf::cluster::Protocol::Udp,
                host_ip: Some([192, 0, 2, 1].into()),
                host_port: 53,
                container_port: 5353,
                problem: None,
            }],
            ..device.clone()
        };
        let text = pods_table(&[device, container]).to_string();
        let names: Vec<_> = text.lines().map(|line| line.split(' ').next().unwrap()).collect();
        assert_eq!(names, ["POD", "vnet0", "0123456789abcdef"]);
        assert!(text.ends_with("  192.0.2.1:53->5353/UDP\n"), "{text}");
    }
}
