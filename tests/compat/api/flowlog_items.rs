//! Fields, variants and signatures in `flowlog`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod flowlog;
    TEST_NAMESPACE = &str;
    fuzz(&[u8]) -> ();
    pod_of_workload(&ClusterState, &str, &str) -> Option<&Arc<PodView>>;
    workloads(&ClusterState) -> BTreeSet<Party>;
}
api! { flowlog::Cluster<'static>; struct {node: &str, state: &ClusterState, tables: &Tables, flows:
    &FlowTable, now: Instant} }
api! { flowlog::Connection; struct {first: jiff::Timestamp, last: jiff::Timestamp, node: Arc<str>,
    path: Arc<Path>, source: SocketAddr, destination: SocketAddr, answered: bool, open: bool,
    resumed: bool, packets_sent: u64, packets_received: u64, bytes_sent: u64, bytes_received: u64;
    ..} }
api! { flowlog::Counts; struct {connections: u64, bytes_sent: u64, bytes_received: u64; ..} }
api! { Coverage; struct {since: jiff::Timestamp, connections_since: Option<jiff::Timestamp>,
    lost_packets: u64, evicted_edges: u64, downtime_s: u64; ..} }
api! { Edge; struct {client: Arc<Party>, server: Arc<Party>, service: Option<Arc<str>>, protocol:
    Arc<str>, port: u16, verdict: flowlog::Verdict, egress: Option<Arc<flowlog::Rule>>, ingress:
    Option<Arc<flowlog::Rule>>, own_node: bool, at_server: bool; ..}
    port_text(&This) -> String;
    rule_text(&This) -> String;
}
api! { EdgeTotal; struct {edge: Edge, answered: bool, counts: flowlog::Counts, first:
    jiff::Timestamp, last: jiff::Timestamp; ..} }
api! { flowlog::Kind; enum {Workload {}, Node {}, Service {}, Dns {}, Domain {}, Address {},
    Internet {}, Unknown {}, Other {}; _} }
api! { Log;
    new(jiff::Timestamp, Vec<(IpAddr, u16)>) -> This;
    load(&mut This, &[u8], jiff::Timestamp) -> std::io::Result<()>;
    add(&mut This, &[Sample], flowlog::Cluster, jiff::Timestamp) -> ();
    maintain(&mut This, u64, flowlog::Cluster, jiff::Timestamp) -> ();
    snapshot(&mut This, bool, jiff::Timestamp) -> flowlog::Snapshot;
    direct_udp_flows(&This) -> Vec<Tuple>;
    edge_count(&This) -> usize;
    lost_packets(&This) -> u64;
    query(&mut This, &flowlog::Query, jiff::Timestamp) -> NodeLog;
}
api! { Party; struct {kind: flowlog::Kind, namespace: String, name: String, labels:
    BTreeMap<Arc<str>, Arc<str>>, address: Option<IpAddr>, aliases: Vec<String>; ..} }
api! { Path; struct {edge: Edge, client_pod: Option<Arc<str>>, server_pod: Option<Arc<str>>; ..} }
api! { flowlog::Query; struct {since_s: u32, edges: bool, labels: bool, max: usize, namespace:
    Option<String>, client: Option<String>, server: Option<String>, service: Option<String>, port:
    Option<u16>, verdict: Option<flowlog::Verdict>; ..}
    RECORDS_MAX = usize;
}
api! { flowlog::Report; struct {edges: Vec<EdgeTotal>, connections: Vec<flowlog::Connection>, more:
    bool, nodes: BTreeMap<String, Coverage>, missing: BTreeMap<String, String>; ..}
    add(&mut This, &str, Result<NodeLog, String>, &flowlog::Query) -> ();
    finish(&mut This, &flowlog::Query) -> ();
    gaps(&This) -> Vec<String>;
}
api! { flowlog::Rule; struct {policies: Vec<String>, index: Option<u32>, denies: bool; ..} }
api! { flowlog::Snapshot;
    encode(This) -> std::io::Result<Vec<u8>>;
}
api! { flowlog::Verdict; enum {Allowed {}, Audited {}, Denied {}; _}
    ALL = [This; 3];
    as_str(This) -> &str;
}
api! { mod flowlog::suggest;
    suggest(&flowlog::Report, &[Party], &flowlog::suggest::Options) -> Suggestion;
}
api! { flowlog::suggest::Options; struct {namespaces: Vec<String>, portless: bool, existing:
    Vec<(String, String)>; ..} }
api! { Suggestion; struct {policies: Vec<serde_json::Value>, notes: BTreeMap<&str,
    BTreeSet<String>>, is_partial: bool; ..}
    yaml(&This) -> Result<String, String>;
}
