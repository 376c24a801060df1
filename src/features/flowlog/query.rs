//! Queries, the response of one node, and the sum of all responses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use ipnet::IpNet;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::directory::Backend;
use crate::intern::{self, Interner};
use crate::model::{Connection, Edge, EdgeTotal, Kind, Party, Path, Verdict};

/// Selects records. They must match all of its filters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// The length of the period, which ends now.
    pub since_s: u32,
    /// Whether to return edges instead of connections.
    pub edges: bool,
    /// Whether edges have their workloads' labels, which are most of their size.
    pub labels: bool,
    /// Whether to add the archived edges, which include those of removed nodes. They have no counts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub archived: bool,
    /// The maximum number of records, up to [`Query::RECORDS_MAX`].
    pub max: usize,
    /// The namespace of either end.
    pub namespace: Option<String>,
    /// A workload or a pod, with or without its namespace, a node, an address or a CIDR.
    pub client: Option<String>,
    /// The same, or a domain name, which may begin with `*.`.
    pub server: Option<String>,
    /// A Service, with or without its namespace and its port's name.
    pub service: Option<String>,
    /// The workloads behind that Service, if it is headless.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub headless: Vec<Backend>,
    /// The server's port.
    pub port: Option<u16>,
    /// The verdict.
    pub verdict: Option<Verdict>,
}

impl Default for Query {
    fn default() -> Self {
        let (namespace, client, server, service) = Default::default();
        Self {
            since_s: 3600,
            edges: false,
            labels: true,
            archived: false,
            max: Self::RECORDS_MAX,
            namespace,
            client,
            server,
            service,
            headless: Vec::new(),
            port: None,
            verdict: None,
        }
    }
}

impl Query {
    /// The most that one query returns.
    pub const RECORDS_MAX: usize = 50_000;

    pub(crate) fn limit(&self) -> usize {
        self.max.min(Self::RECORDS_MAX)
    }

    pub(crate) fn has_edge(&self, edge: &Edge) -> bool {
        self.has(edge, [(None, edge.client.address), (None, edge.server.address)])
    }

    pub(crate) fn has_connection(
        &self,
        Connection { path, source, destination, .. }: &Connection,
    ) -> bool {
        let Path { edge, client_pod, server_pod } = &**path;
        self.has(
            edge,
            [
                (client_pod.as_deref(), Some(source.ip())),
                (server_pod.as_deref(), Some(destination.ip())),
            ],
        )
    }

    fn has(&self, edge: &Edge, [client, server]: [(Option<&str>, Option<IpAddr>); 2]) -> bool {
        let is_service = |wanted: &String| {
            let names = edge
                .service
                .iter()
                .flat_map(|name| [Some(&**name), name.split('/').nth(1)])
                .flatten();
            names
                .flat_map(|name| [Some(name), name.split(':').next()])
                .any(|name| name == Some(wanted))
        };
        let is_behind_it = |Backend { server, port }: &Backend| {
            (&server.namespace, &server.name, *port)
                == (&edge.server.namespace, &edge.server.name, edge.port)
        };
        let is_headless = edge.service.is_none() && self.headless.iter().any(is_behind_it);
        self.port.is_none_or(|port| port == edge.port)
            && self.verdict.is_none_or(|verdict| verdict == edge.verdict)
            && self
                .namespace
                .as_ref()
                .is_none_or(|name| [&edge.client.namespace, &edge.server.namespace].contains(&name))
            && (is_headless || self.service.as_ref().is_none_or(is_service))
            && self.client.as_ref().is_none_or(|wanted| is_named(wanted, &edge.client, client))
            && self.server.as_ref().is_none_or(|wanted| is_named(wanted, &edge.server, server))
    }
}

fn is_named(wanted: &str, party: &Party, (pod, address): (Option<&str>, Option<IpAddr>)) -> bool {
    let (namespace, name) = wanted.split_once('/').unwrap_or((&party.namespace, wanted));
    let name = match party.kind == Kind::Domain {
        true => &name.trim_end_matches('.').to_ascii_lowercase(),
        false => name,
    };
    let mut names = party.aliases.iter().chain([&party.name]).map(String::as_str).chain(pod);
    let is_match =
        |own: &str| name.strip_prefix('*').map_or(own == name, |suffix| own.ends_with(suffix));
    let is_within = |address| {
        wanted.parse() == Ok(address)
            || wanted.parse::<IpNet>().is_ok_and(|net| net.contains(&address))
    };
    (namespace == party.namespace && names.any(is_match)) || address.is_some_and(is_within)
}

/// The response of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLog {
    pub(crate) coverage: Coverage,
    #[serde(deserialize_with = "intern::edges")]
    pub(crate) edges: Vec<EdgeTotal>,
    #[serde(deserialize_with = "intern::connections")]
    pub(crate) connections: Vec<Connection>,
}

impl NodeLog {
    /// Adds the edges of an archive's response. What has exceeded its limits may still be in the nodes' own logs.
    pub fn add_archived(&mut self, archived: Self) {
        let is_whole = |total: &EdgeTotal| {
            ![total.edge.client.kind, total.edge.server.kind].contains(&Kind::Other)
        };
        self.edges.extend(archived.edges.into_iter().filter(is_whole));
    }
}

/// How completely a node has recorded a period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coverage {
    /// The start of the period, or of the recording if that is later.
    pub since: Timestamp,
    /// Set if newer connections have replaced some of those before this time.
    pub connections_since: Option<Timestamp>,
    /// The packets that a full table has kept out of the log.
    pub lost_packets: u64,
    /// The idle edges that have made room for new ones.
    pub evicted_edges: u64,
    /// The time in which no daemon was recording.
    pub downtime_s: u64,
}

/// The records of one or more nodes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The edges, ordered by client and server.
    #[serde(deserialize_with = "intern::edges")]
    pub edges: Vec<EdgeTotal>,
    /// The connections, the oldest first.
    #[serde(deserialize_with = "intern::connections")]
    pub connections: Vec<Connection>,
    /// Whether older records match too.
    pub more: bool,
    /// The nodes that have answered.
    pub nodes: BTreeMap<String, Coverage>,
    /// The others, each with the reason.
    pub missing: BTreeMap<String, String>,
    #[serde(skip)]
    interner: Interner,
}

impl Report {
    /// Adds a node's response to `query`. Call [`Report::finish`] after the last one.
    pub fn add(&mut self, node: &str, response: Result<NodeLog, String>, query: &Query) {
        let log = match response {
            Ok(log) => log,
            Err(why) => return drop(self.missing.insert(node.to_owned(), why)),
        };
        self.nodes.insert(node.to_owned(), log.coverage);
        self.edges.extend(log.edges.into_iter().map(|total| self.interner.total(total)));
        let node = Arc::from(node);
        self.connections.extend(log.connections.into_iter().map(|connection| Connection {
            node: Arc::clone(&node),
            ..self.interner.connection(connection)
        }));
        if self.edges.len() + self.connections.len() > 2 * Query::RECORDS_MAX {
            self.finish(query);
        }
    }

    /// Sums the edges of all nodes, and keeps the latest records.
    pub fn finish(&mut self, query: &Query) {
        self.remove_second_records();
        let mut sums = HashMap::<_, EdgeTotal>::default();
        for total in self.edges.drain(..) {
            let add = |sum: &mut EdgeTotal| {
                sum.counts += total.counts;
                (sum.first, sum.last) = (sum.first.min(total.first), sum.last.max(total.last));
            };
            sums.entry((total.edge.clone(), total.answered)).and_modify(add).or_insert(total);
        }
        self.edges.extend(sums.into_values());
        self.more |= self.edges.len().max(self.connections.len()) > query.limit();
        self.edges.sort_unstable_by_key(|total| Reverse(total.last));
        self.edges.truncate(query.limit());
        self.edges.sort_unstable_by(|one, other| {
            (&one.edge, one.answered).cmp(&(&other.edge, other.answered))
        });
        self.connections.sort_unstable_by_key(|connection| Reverse(connection.last));
        self.connections.truncate(query.limit());
        self.connections.sort_unstable_by_key(|connection| (connection.first, connection.source));
        self.interner.tidy();
    }

    /// Keeps the client's record of a denial that both nodes have, because it names the Service.
    fn remove_second_records(&mut self) {
        let is_first = |edge: &Edge| edge.verdict == Verdict::Denied && !edge.at_server;
        let ends = |EdgeTotal { edge, .. }: &EdgeTotal| {
            (edge.client.to_string(), edge.server.to_string(), edge.port_text())
        };
        let known =
            HashSet::from_iter(self.edges.iter().filter(|total| is_first(&total.edge)).map(ends));
        self.edges.retain(|total| !total.edge.at_server || !known.contains(&ends(total)));
        let ends = |connection: &Connection| (connection.source, connection.destination);
        let known = HashSet::from_iter(
            self.connections.iter().filter(|connection| is_first(&connection.path.edge)).map(ends),
        );
        self.connections.retain(|connection| {
            !connection.path.edge.at_server || !known.contains(&ends(connection))
        });
    }

    /// Describes what the records may lack.
    pub fn gaps(&self) -> Vec<String> {
        let mut gaps = Vec::from_iter(
            self.missing
                .iter()
                .map(|(node, why)| format!("the records of {node} are missing: {why}")),
        );
        for (node, Coverage { connections_since, lost_packets, evicted_edges, downtime_s, .. }) in
            &self.nodes
        {
            let losses = [
                (
                    lost_packets,
                    format!(
                        "{node} left {lost_packets} packets unrecorded, because its tables were full"
                    ),
                ),
                (
                    evicted_edges,
                    format!(
                        "{node} removed {evicted_edges} edges that had been idle for a day, to make room"
                    ),
                ),
                (
                    downtime_s,
                    format!(
                        "{node} may lack up to {downtime_s} s of records, because its daemon has restarted"
                    ),
                ),
            ];
            gaps.extend(losses.into_iter().filter(|(count, _)| **count > 0).map(|(_, text)| text));
            gaps.extend(connections_since.map(|since| format!("{node} has dropped connections from before {since:.0}; its edges still count them")));
        }
        let count = self.edges.len() + self.connections.len();
        gaps.extend(self.more.then(|| format!("only the latest {count} records are included")));
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{edge, total};

    #[test]
    fn filters_accept_each_documented_form() {
        let server = Arc::new(Party::new(Kind::Domain, "api.example.org"));
        let edge = Edge { server, service: Some("shop/api:https".into()), ..edge("web", "", 443) };
        for (field, matching, others) in [
            (
                "client",
                "web shop/web web-1 shop/web-1 10.0.0.1 10.0.0.0/24",
                "we other/web 10.0.0.2 10.0.1.0/24",
            ),
            ("server", "api.example.org *.example.org API.example.org.", "example.org web"),
            ("service", "api shop/api shop/api:https", "shop shop/api:http other/api"),
            ("namespace", "shop", "sho"),
            ("verdict", "allowed", "denied audited"),
        ] {
            let has = |value| {
                let query: Query =
                    serde_json::from_value(serde_json::json!({field: value})).unwrap();
                query.has(&edge, [(Some("web-1"), Some([10, 0, 0, 1].into())), (None, None)])
            };
            assert!(matching.split(' ').all(has) && !others.split(' ').any(has), "{field}");
        }
    }

    #[test]
    fn nodes_are_summed_and_a_denial_counts_once() {
        let denied = |port, at_server| Edge {
            verdict: Verdict::Denied,
            at_server,
            ..edge("web", "db", port)
        };
        let (mut report, query) = (Report::default(), Query::default());
        for edges in [
            vec![edge("web", "db", 1), denied(2, false)],
            vec![edge("web", "db", 1), denied(2, true), denied(3, true)],
        ] {
            report.add(
                "n1",
                Ok(NodeLog { edges: edges.into_iter().map(total).collect(), ..NodeLog::default() }),
                &query,
            );
        }
        report.add("n3", Err("no answer".into()), &query);
        report.finish(&query);
        let counts = report.edges.iter().map(|total| (total.edge.port, total.counts.connections));
        assert_eq!(Vec::from_iter(counts), [(1, 2), (2, 1), (3, 1)]);
        assert_eq!(report.gaps(), ["the records of n3 are missing: no answer"]);
    }

    #[test]
    fn the_records_of_a_response_share_their_parties() {
        let edges = [1, 2].map(|port| total(edge("web", "db", port)));
        let log: NodeLog = serde_json::from_value(serde_json::json!({"edges": edges})).unwrap();
        assert_eq!(log.edges, edges);
        assert!(Arc::ptr_eq(&log.edges[0].edge.client, &log.edges[1].edge.client));
    }
}
