//! `weft flows`: the tracked connections.

use std::io::Write;

use anyhow::Result;
use api::services::{FlowStatus, FlowsQuery};
use clap::Args;

use super::args::{OutputArgs, TargetArgs};
use super::flow_log::LogArgs;
use super::table::Table;
use super::text::{bytes, short_duration};

/// List tracked connections with their client, Service, state, age and byte counts
///
/// The switch tracks connections to Services, and those of pods with policies or an egress address.
/// With --since or another option of the flow log, list recorded connections and denials instead.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft flows
  sudo weft flows --service default/web --client default/client
  sudo weft flows --cluster --since 1h --verdict denied
  sudo weft flows --cluster --since 7d --edges -n shop
  sudo weft flows -o json | jq 'group_by(.endpoint) | map({endpoint: .[0].endpoint, flows: length})'")]
pub(super) struct FlowsArgs {
    /// Show only flows to this Service, NAMESPACE/NAME or NAMESPACE/NAME:PORT
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,

    /// Show only flows from this client, an address or NAMESPACE/POD. The flow log also takes a workload or a node
    #[arg(long, value_name = "WHO")]
    client: Option<String>,

    /// Maximum number of flows to list (up to 50000)
    #[arg(long, value_name = "N", default_value_t = 1000)]
    max: usize,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    log: Option<LogArgs>,
}

pub(super) fn run(arguments: &FlowsArgs, out: &mut impl Write) -> Result<()> {
    if let Some(log) = &arguments.log {
        let mut query = flowlog::Query::default();
        (query.service, query.client, query.max) =
            (arguments.service.clone(), arguments.client.clone(), arguments.max);
        return log.run(&arguments.target.admin()?, query, &arguments.output, out);
    }
    let query = FlowsQuery {
        max: Some(arguments.max),
        service: arguments.service.clone(),
        client: arguments.client.clone(),
    };
    let mut report = arguments.target.admin()?.flows(&query)?;
    // List the most recently active flows first.
    report.flows.sort_by_key(|flow| (flow.idle_ms, flow.client, flow.endpoint));
    if report.more {
        eprintln!("weft: output is limited to {} flows; raise --max to see more", arguments.max);
    }
    let (used, capacity) = (report.used, report.capacity);
    arguments.output.print(&report.flows, out, |out| {
        write!(out, "{}", flows_table(&report.flows))?;
        writeln!(out, "\n{used} entries of {capacity} in use")
    })
}

fn flows_table(flows: &[FlowStatus]) -> Table {
    let mut table = Table::new([
        "PROTO", "CLIENT", "SERVICE", "ENDPOINT", "STATE", "AGE", "IDLE", "SENT", "RECEIVED",
    ])
    .right([5, 6, 7, 8]);
    for flow in flows {
        let named = |address: std::net::SocketAddr, pod: &Option<String>| match pod {
            Some(pod) => format!("{pod}:{}", address.port()),
            None => address.to_string(),
        };
        let is_plain = flow.frontend == flow.endpoint;
        let unnamed = || if is_plain { String::new() } else { flow.frontend.to_string() };
        let service = flow.service.clone().unwrap_or_else(unnamed);
        let mut endpoint = named(flow.endpoint, &flow.endpoint_pod);
        if flow.seen_as.ip() != flow.client.ip() {
            endpoint.push_str(" (SNAT)");
        }
        table.row([
            flow.protocol.clone(),
            named(flow.client, &flow.client_pod),
            service,
            endpoint,
            flow.state.clone(),
            short_duration(flow.age_ms / 1000),
            short_duration(flow.idle_ms / 1000),
            bytes(flow.bytes_sent),
            bytes(flow.bytes_received),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flows_table_shows_client_service_and_endpoint() {
        let flow = FlowStatus {
            protocol: "TCP".to_owned(),
            client: "10.244.1.9:40000".parse().unwrap(),
            client_pod: Some("default/client".to_owned()),
            service: Some("default/web:http".to_owned()),
            frontend: "10.96.0.7:80".parse().unwrap(),
            endpoint: "10.244.2.5:8080".parse().unwrap(),
            endpoint_pod: Some("default/web-1".to_owned()),
            seen_as: "10.244.1.9:40000".parse().unwrap(),
            state: "ESTABLISHED".to_owned(),
            age_ms: 61_000,
            idle_ms: 200,
            expires_ms: 86_400_000,
            packets_sent: 10,
            bytes_sent: 999,
            packets_received: 12,
            bytes_received: 1_250_000,
        };
        let outside = FlowStatus {
            client: "203.0.113.9:50000".parse().unwrap(),
            client_pod: None,
            seen_as: "10.244.1.0:50000".parse().unwrap(),
            service: None,
            ..flow.clone()
        };
        let echo = FlowStatus {
            protocol: "ICMP".to_owned(),
            service: None,
            frontend: flow.endpoint,
            state: "REPLIED".to_owned(),
            ..flow.clone()
        };
        assert_eq!(
            flows_table(&[flow, outside, echo]).to_string(),
            "\
PROTO  CLIENT                SERVICE           ENDPOINT                   STATE          AGE  IDLE   SENT  RECEIVED
TCP    default/client:40000  default/web:http  default/web-1:8080         ESTABLISHED  1m01s    0s  999 B    1.2 MB
TCP    203.0.113.9:50000     10.96.0.7:80      default/web-1:8080 (SNAT)  ESTABLISHED  1m01s    0s  999 B    1.2 MB
ICMP   default/client:40000  -                 default/web-1:8080         REPLIED      1m01s    0s  999 B    1.2 MB
"
        );
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(9_960), "10 kB");
        assert_eq!(bytes(123_456_789), "123 MB");
    }
}
