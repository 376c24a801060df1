//! `weft nodes`: cluster members and the state of the paths to them.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::Result;
use api::encryption::{LinkState, LinkStatus};
use api::sites::SitePath;
use api::{NodeStatus, PathStatus};
use clap::Args;
use overlay::path::probe::PathState;
use overlay::seal::KeyId;
use serde::Serialize;

use super::args::ViewArgs;
use super::table::Table;
use super::text::short_duration;

/// List the known nodes and their leases
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft nodes
  weft nodes --node n1                node n1 of the lab `lab`
  sudo weft nodes -o json | jq -r '.[] | select(.state != \"alive\") | .name'")]
pub(super) struct NodesArgs {
    #[command(flatten)]
    view: ViewArgs,
}

pub(super) fn run(arguments: &NodesArgs, out: &mut impl Write) -> Result<()> {
    #[derive(Serialize)]
    struct Row<'a> {
        #[serde(flatten)]
        node: &'a NodeStatus,
        link: Option<&'a LinkStatus>,
        #[serde(skip_serializing_if = "Option::is_none")]
        site_path: Option<&'a SitePath>,
    }
    let admin = arguments.view.target.admin()?;
    let (nodes, links, paths) = (admin.nodes()?, admin.encryption()?.links, admin.sites()?.paths);
    let rows = Vec::from_iter(nodes.iter().map(|node| Row {
        node,
        link: links.get(&node.node_id),
        site_path: paths.get(&node.node_id),
    }));
    arguments
        .view
        .output
        .print(&rows, out, |out| write!(out, "{}", nodes_table(&nodes, &links, &paths)))
}

pub(super) fn nodes_table(
    nodes: &[NodeStatus],
    links: &BTreeMap<String, LinkStatus>,
    paths: &BTreeMap<String, SitePath>,
) -> Table {
    let heading = [
        "NODE", "STATE", "SINCE", "DATA", "RTT", "LOSS", "MTU", "LEASE", "UNDERLAY", "VERSION",
        "KEY",
    ];
    let has_links = links.values().any(|link| link.state != LinkState::Plaintext);
    let mut table = Table::wide(
        heading
            .into_iter()
            .chain(has_links.then_some("LINK"))
            .chain((!paths.is_empty()).then_some("PATH"))
            .map(str::to_owned)
            .collect(),
    )
    .right(4..7);
    for node in nodes {
        let mark = if node.this_node { "*" } else { "" };
        let path = node.path.as_ref();
        let mut leases = node.leases.iter().map(ToString::to_string);
        let link = links.get(&node.node_id).filter(|_| has_links);
        let cells = [
            format!("{}{mark}", node.name),
            node.state.name().to_owned(),
            short_duration(node.since_s),
            path.map_or("", data_state).to_owned(),
            path.and_then(|path| path.rtt_us).map_or_else(String::new, rtt),
            path.and_then(|path| path.loss).map_or_else(String::new, percent),
            path.map_or_else(|| node.underlay_mtu.to_string(), path_mtu),
            leases.next().unwrap_or_default(),
            node.underlay.to_string(),
            // The default mode of encryption is not worth a suffix.
            node.software.strip_prefix("weft/").unwrap_or(&node.software).replace("+auto", ""),
            node.keys.first().map_or_else(|| "NONE".to_owned(), short_key),
        ];
        let site_path = link.and_then(|_| paths.get(&node.node_id)).map(ToString::to_string);
        table.row(
            cells.into_iter().chain(link.map(|link| link.state.name().to_owned())).chain(site_path),
        );
        // One lease per line: two would make the table too wide.
        for lease in leases {
            table.below(7, lease);
        }
    }
    table
}

/// Returns the DATA column. `narrow` is a working path with a reduced MTU.
fn data_state(path: &PathStatus) -> &'static str {
    match path.state {
        PathState::Untested => "untested",
        PathState::Up if path.mtu < path.mtu_max => "narrow",
        PathState::Up => "ok",
        PathState::Down => "dead",
    }
}

fn rtt(us: u64) -> String {
    match us {
        0..1000 => format!("{us} us"),
        1000..100_000 => format!("{}.{} ms", us / 1000, us / 100 % 10),
        _ => format!("{} ms", us / 1000),
    }
}

fn percent(share: f32) -> String {
    format!("{:.0}%", share * 100.0)
}

/// Formats the path MTU, followed by the interface MTU if that is larger.
fn path_mtu(path: &PathStatus) -> String {
    if path.mtu < path.mtu_max {
        format!("{}/{}", path.mtu, path.mtu_max)
    } else {
        path.mtu.to_string()
    }
}

/// Shortens a key ID to enough digits to distinguish a cluster's keys.
fn short_key(key: &KeyId) -> String {
    key.to_string().chars().take(8).collect()
}

#[cfg(test)]
mod tests {
    use overlay::subnet::MemberState;
    use vswitch::mac::Mac;

    use super::*;

    #[test]
    fn table_shows_path_state_within_120_columns() {
        let node = NodeStatus {
            name: "rack-7-host-12".to_owned(),
            node_id: "00ff".to_owned(),
            state: MemberState::Alive,
            this_node: true,
            underlay: [192, 168, 110, 111].into(),
            underlay_mtu: 1500,
            vtep_mac: Mac([2, 0, 0, 0, 0, 1]),
            leases: ["10.244.112.0/24", "fd00:10:244:70::/64"].map(|l| l.parse().unwrap()).to_vec(),
            version: 1,
            since_s: 90_061,
            software: "weft/0.1.0".to_owned(),
            keys: vec![KeyId([0x5f; 8]), KeyId([1; 8])],
            path: None,
        };
        let path = |state, mtu| {
            Some(PathStatus {
                state,
                since_s: 7,
                rtt_us: Some(12_345),
                loss: Some(0.034),
                mtu,
                mtu_max: 1500,
                pod_mtu: mtu - 50,
                pod_mtu_back: None,
            })
        };
        let other = |name: &str, path| NodeStatus {
            name: name.to_owned(),
            this_node: false,
            leases: node.leases[..1].to_vec(),
            path,
            ..node.clone()
        };
        let nodes = [
            node.clone(),
            other("b", path(PathState::Up, 1500)),
            other("c", path(PathState::Up, 1400)),
            NodeStatus {
                software: String::new(),
                keys: vec![],
                ..other("d", path(PathState::Down, 1500))
            },
        ];
        let text = nodes_table(&nodes, &BTreeMap::new(), &BTreeMap::new()).to_string();
        assert_eq!(
            text,
            "\
NODE             STATE  SINCE  DATA        RTT  LOSS        MTU  LEASE                UNDERLAY         VERSION  KEY
rack-7-host-12*  alive  1d01h  -             -     -       1500  10.244.112.0/24      192.168.110.111  0.1.0    5f5f5f5f
                                                                 fd00:10:244:70::/64
b                alive  1d01h  ok      12.3 ms    3%       1500  10.244.112.0/24      192.168.110.111  0.1.0    5f5f5f5f
c                alive  1d01h  narrow  12.3 ms    3%  1400/1500  10.244.112.0/24      192.168.110.111  0.1.0    5f5f5f5f
d                alive  1d01h  dead    12.3 ms    3%       1500  10.244.112.0/24      192.168.110.111  -        NONE
"
        );
        assert!(text.lines().all(|line| line.chars().count() <= 120));
        assert_eq!((rtt(310), rtt(250_000)), ("310 us".to_owned(), "250 ms".to_owned()));
    }
}
