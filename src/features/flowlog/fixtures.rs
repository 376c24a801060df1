//! Records for tests.

use std::sync::Arc;

use jiff::Timestamp;

use crate::model::{Counts, Edge, EdgeTotal, Kind, Party};

pub(crate) const ONE: Counts = Counts { connections: 1, bytes_sent: 10, bytes_received: 20 };

pub(crate) fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Parses `a=b c=d`.
pub(crate) fn labels<T: FromIterator<(Arc<str>, Arc<str>)>>(text: &str) -> T {
    let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(key, value)| (key.into(), value.into())).collect()
}

pub(crate) fn workload(name: &str, text: &str) -> Party {
    Party { namespace: "shop".into(), labels: labels(text), ..Party::new(Kind::Workload, name) }
}

pub(crate) fn edge(client: &str, server: &str, port: u16) -> Edge {
    let [client, server] =
        [client, server].map(|name| Arc::new(workload(name, &format!("app={name}"))));
    Edge { client, server, protocol: "TCP".into(), port, ..Edge::default() }
}

pub(crate) fn total(edge: Edge) -> EdgeTotal {
    EdgeTotal { edge, answered: true, counts: ONE, first: at(0), last: at(0) }
}
