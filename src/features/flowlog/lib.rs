//! The flow log: connections with the names of their ends, and the policies that follow from them. Performs no I/O.
//!
//! ```text
//!  meter ─► tracker ─────────► history ─► query ─► merge of all nodes ─► suggest
//!  (samples)  │ (connections)   │ (edges and recent connections)
//!           names              file
//! ```

pub mod directory;
mod exposed;
mod file;
#[cfg(test)]
mod fixtures;
mod history;
mod idle;
mod intern;
mod log;
mod model;
mod names;
mod query;
mod series;
pub mod suggest;
mod tracker;
mod workload;

pub use self::file::Snapshot;
pub use self::log::Log;
pub use self::model::{Connection, Counts, Edge, EdgeTotal, Kind, Party, Path, Rule, Verdict};
pub use self::names::{Cluster, TEST_NAMESPACE};
pub use self::query::{Coverage, NodeLog, Query, Report};
pub use self::workload::{pod_of_workload, workloads};

/// Reads `input` as the lines of a saved log, and uses the result in every way.
pub fn fuzz(input: &[u8]) {
    let now = jiff::Timestamp::UNIX_EPOCH;
    let mut log = Log::new(now, []);
    let _invalid = file::read_lines(input, &mut log.history, &mut Default::default(), now);
    log.history.tidy(now);
    for edges in [false, true] {
        let query = Query { edges, ..Query::default() };
        let mut report = Report::default();
        report.add("node", Ok(log.query(&query, now)), &query);
        suggest::suggest(&report, &[], &Default::default())
            .yaml()
            .expect("policies are valid YAML");
    }
}
