//! `weft services` and `weft endpoints`.

use std::io::Write;

use anyhow::Result;
use api::services::{EndpointStatus, ServiceStatus};
use clap::Args;
use conf::cluster::ServiceType;

use super::args::{OutputArgs, TargetArgs};
use super::table::Table;
use super::text::join;

/// List Services with their addresses, ports and endpoints
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft services
  sudo weft services --namespace default
  weft services --node n1             as seen by node n1 of the lab `lab`
  sudo weft services -o json | jq -r '.[] | select(.refused) | .name'")]
pub(super) struct ServicesArgs {
    /// Show only Services in this Kubernetes namespace
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    namespace: Option<String>,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

/// List Service endpoints with their state, pod and flow count
///
/// Flow counts cover the queried node only. A terminating endpoint is drained when its count is
/// zero on every node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft endpoints
  sudo weft endpoints default/web
  sudo weft endpoints -o json | jq -r '.[] | select(.terminating) | [.address, .flows] | @tsv'")]
pub(super) struct EndpointsArgs {
    /// Show only endpoints of this Service, NAMESPACE/NAME or NAMESPACE/NAME:PORT
    service: Option<String>,

    /// Show only endpoints in this Kubernetes namespace
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    namespace: Option<String>,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn services(arguments: &ServicesArgs, out: &mut impl Write) -> Result<()> {
    let mut services = arguments.target.admin()?.services()?;
    if let Some(namespace) = &arguments.namespace {
        services.retain(|service| service.namespace == *namespace);
    }
    arguments.output.print(&services, out, |out| write!(out, "{}", services_table(&services)))
}

pub(super) fn endpoints(arguments: &EndpointsArgs, out: &mut impl Write) -> Result<()> {
    let mut endpoints = arguments.target.admin()?.endpoints()?;
    if let Some(service) = &arguments.service {
        let port = format!("{service}:");
        endpoints.retain(|end| end.service == *service || end.service.starts_with(&port));
    }
    if let Some(namespace) = &arguments.namespace {
        let own = format!("{namespace}/");
        endpoints.retain(|end| end.service.starts_with(&own));
    }
    arguments.output.print(&endpoints, out, |out| write!(out, "{}", endpoints_table(&endpoints)))
}

fn services_table(services: &[ServiceStatus]) -> Table {
    let mut table = Table::new([
        "NAMESPACE",
        "SERVICE",
        "TYPE",
        "CLUSTER IP",
        "EXTERNAL",
        "PORTS",
        "READY",
        "NOTE",
    ]);
    for service in services {
        let ports = service.ports.iter().map(|port| match port.node_port {
            Some(node_port) => format!("{}:{node_port}/{}", port.port, port.protocol),
            None => format!("{}/{}", port.port, port.protocol),
        });
        let cluster_ip =
            if service.headless { "None".to_owned() } else { join(&service.cluster_ips) };
        let external = match &service.external_name {
            Some(name) => name.clone(),
            None => join(&service.external_ips),
        };
        let ready = match service.kind {
            ServiceType::ExternalName => String::new(),
            ServiceType::ClusterIp | ServiceType::NodePort | ServiceType::LoadBalancer => {
                format!("{}/{}", service.ready, service.endpoints)
            }
        };
        let refused = service.refused.iter().map(|why| format!("REFUSED: {why}"));
        let note: Vec<String> = refused.chain(service.problems.iter().cloned()).collect();
        table.row([
            service.namespace.clone(),
            service.name.clone(),
            service.kind.as_str().to_owned(),
            cluster_ip,
            external,
            join(&ports.collect::<Vec<_>>()),
            ready,
            note.join("; "),
        ]);
    }
    table
}

fn endpoints_table(endpoints: &[EndpointStatus]) -> Table {
    let mut table =
        Table::new(["SERVICE", "ENDPOINT", "POD", "NODE", "STATE", "FLOWS HERE"]).right([5]);
    for end in endpoints {
        let address = match (end.port, end.protocol) {
            (Some(port), Some(protocol)) => {
                format!("{}/{protocol}", std::net::SocketAddr::new(end.address, port))
            }
            (Some(_) | None, Some(_) | None) => end.address.to_string(),
        };
        let state = match (end.ready, end.serving, end.terminating) {
            (true, _, false) => "ready",
            (true, _, true) => "ready, terminating",
            (false, true, true) => "terminating, serving",
            (false, false, true) => "terminating",
            (false, _, false) => "not ready",
        };
        table.row([
            end.service.clone(),
            address,
            end.pod.clone().unwrap_or_default(),
            end.node.clone().unwrap_or_default(),
            state.to_owned(),
            end.flows.to_string(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use api::services::ServicePortStatus;
    use conf::cluster::Protocol;

    use super::*;

    #[test]
    fn services_table_has_one_row_per_service() {
        let web = ServiceStatus {
            namespace: "default".to_owned(),
            name: "web".to_owned(),
            kind: ServiceType::NodePort,
            headless: false,
            cluster_ips: vec!["10.96.0.7".parse().unwrap(), "fd00:10:96::7".parse().unwrap()],
            external_ips: vec!["198.51.100.9".parse().unwrap()],
            external_name: None,
            ports: vec![ServicePortStatus {
                name: "http".to_owned(),
                protocol: Protocol::Tcp,
                port: 80,
                node_port: Some(30080),
            }],
            ready: 1,
            endpoints: 2,
            refused: None,
            problems: Vec::new(),
        };
        let docs = ServiceStatus {
            name: "docs".to_owned(),
            kind: ServiceType::ExternalName,
            cluster_ips: Vec::new(),
            external_ips: Vec::new(),
            external_name: Some("docs.example.org".to_owned()),
            ports: Vec::new(),
            ..web.clone()
        };
        let db = ServiceStatus {
            name: "db".to_owned(),
            kind: ServiceType::ClusterIp,
            headless: true,
            cluster_ips: Vec::new(),
            external_ips: Vec::new(),
            refused: Some("spec.clusterIP: no".to_owned()),
            ports: Vec::new(),
            ..web.clone()
        };
        assert_eq!(
            services_table(&[web, docs, db]).to_string(),
            "\
NAMESPACE  SERVICE  TYPE          CLUSTER IP                EXTERNAL          PORTS         READY  NOTE
default    web      NodePort      10.96.0.7, fd00:10:96::7  198.51.100.9      80:30080/TCP  1/2    -
default    docs     ExternalName  -                         docs.example.org  -             -      -
default    db       ClusterIP     None                      -                 -             1/2    REFUSED: spec.clusterIP: no
"
        );
    }

    #[test]
    fn endpoints_table_shows_state_and_flow_count() {
        let ready = EndpointStatus {
            service: "default/web:http".to_owned(),
            protocol: Some(Protocol::Tcp),
            address: "10.244.1.5".parse().unwrap(),
            port: Some(8080),
            pod: Some("default/web-0".to_owned()),
            node: Some("n1".to_owned()),
            zone: None,
            ready: true,
            serving: true,
            terminating: false,
            flows: 12,
        };
        let ending = EndpointStatus {
            address: "fd00::5".parse().unwrap(),
            pod: None,
            node: None,
            ready: false,
            terminating: true,
            flows: 3,
            ..ready.clone()
        };
        assert_eq!(
            endpoints_table(&[ready, ending]).to_string(),
            "\
SERVICE           ENDPOINT             POD            NODE  STATE                 FLOWS HERE
default/web:http  10.244.1.5:8080/TCP  default/web-0  n1    ready                         12
default/web:http  [fd00::5]:8080/TCP   -              -     terminating, serving           3
"
        );
    }
}
