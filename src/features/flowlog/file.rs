//! The saved form of the history: JSON lines, compressed with gzip. The first line has the version.

use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::history::{History, Losses, OPEN_FLOWS_MAX, Record};
use crate::intern::Interner;
use crate::model::{Connection, Edge};
use crate::series::Series;

const VERSION: u32 = 1;
const LINE_LEN_MAX: u64 = 64 << 10;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Version(u32),
    Period { started: Timestamp, saved: Timestamp, losses: Series<Losses> },
    Edge { answered: bool, edge: Arc<Edge>, record: Arc<Record> },
    Connection(Box<Connection>),
    Open(SocketAddr, SocketAddr),
}

/// A copy of the history that can be encoded while the log continues.
#[derive(Debug)]
pub struct Snapshot(Vec<Line>);

impl Snapshot {
    pub(crate) fn of(history: &History, now: Timestamp) -> Self {
        let period =
            Line::Period { started: history.started, saved: now, losses: history.losses.clone() };
        let mut lines = vec![Line::Version(VERSION), period];
        for (answered, part) in [false, true].into_iter().zip(&history.parts) {
            lines.extend(part.edges.iter().map(|(edge, record)| Line::Edge {
                answered,
                edge: Arc::clone(edge),
                record: Arc::clone(record),
            }));
            lines.extend(
                part.connections
                    .iter()
                    .map(|connection| Line::Connection(Box::new(connection.clone()))),
            );
        }
        lines.extend(history.open_flows.iter().map(|&(client, server)| Line::Open(client, server)));
        Self(lines)
    }

    /// Returns the contents of the file.
    ///
    /// # Errors
    /// None in practice, because it writes to memory.
    pub fn encode(self) -> io::Result<Vec<u8>> {
        let mut out = BufWriter::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for line in self.0 {
            serde_json::to_writer(&mut out, &line)?;
            out.write_all(b"\n")?;
        }
        out.into_inner()?.finish()
    }
}

/// Adds the lines of a file to `history`, up to the first one that is damaged.
pub(crate) fn read(
    file: &[u8],
    history: &mut History,
    interner: &mut Interner,
    now: Timestamp,
) -> io::Result<()> {
    read_lines(BufReader::new(GzDecoder::new(file)), history, interner, now)
}

pub(crate) fn read_lines(
    mut lines: impl BufRead,
    history: &mut History,
    interner: &mut Interner,
    now: Timestamp,
) -> io::Result<()> {
    let mut line = String::new();
    while lines.by_ref().take(LINE_LEN_MAX).read_line(&mut line)? > 0 {
        match serde_json::from_str(&line)? {
            Line::Version(VERSION) => {}
            Line::Version(other) => {
                return Err(io::Error::other(format!("it has version {other}, not {VERSION}")));
            }
            Line::Period { started, saved, losses } => {
                (history.started, history.losses) = (started, losses);
                let downtime_s = now.duration_since(saved).as_secs().try_into().unwrap_or(0);
                history.losses.add(Losses { downtime_s, ..Losses::default() }, now.as_second());
            }
            Line::Edge { answered, edge, record } => {
                let mut edge = Arc::unwrap_or_clone(edge);
                interner.edge(&mut edge);
                history.part(answered).restore(edge, Arc::unwrap_or_clone(record));
            }
            Line::Open(client, server) => {
                history.open_flows.push((client, server));
                history.open_flows.truncate(OPEN_FLOWS_MAX);
            }
            Line::Connection(mut connection) => {
                connection.path = interner.path(Arc::unwrap_or_clone(connection.path));
                history.part(connection.answered).push(*connection);
            }
        }
        line.clear();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{ONE, at, edge};

    #[test]
    fn a_truncated_file_gives_its_first_edges_and_a_whole_one_all() {
        let mut history = History::new(at(5));
        (0..1000).for_each(|port| history.part(true).count(&edge("web", "db", port), ONE, at(10)));
        let file = Snapshot::of(&history, at(20)).encode().unwrap();
        for (len, edges) in [(file.len(), 1000..1001), (file.len() / 2, 300..700)] {
            let mut loaded = History::new(at(50));
            let result = read(&file[..len], &mut loaded, &mut Interner::default(), at(50));
            assert_eq!(result.is_ok(), len == file.len());
            assert_eq!((loaded.started, loaded.losses.since(0).downtime_s), (at(5), 30));
            assert!(edges.contains(&loaded.part(true).edges.len()));
        }
        let error =
            read_lines(&br#"{"version":2}"#[..], &mut history, &mut Interner::default(), at(0));
        assert_eq!(error.unwrap_err().to_string(), "it has version 2, not 1");
    }
}
