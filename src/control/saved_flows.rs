//! Persistence of the flow table, so that flows survive a daemon restart or crash.
//!
//! Without it, a reply that is the first packet after a restart would be evaluated as a request,
//! and UDP flows would move to another endpoint. Connections opened after the last save are
//! recovered from the pods' socket tables where possible.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use vswitch::flows::{FlowTable, SavedFlow};
use zerocopy::{FromBytes as _, IntoBytes as _};

/// Minimum interval between saves.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Ratio of idle time to saving time, which limits saving to 1% of a CPU.
const SHARE: u32 = 100;

/// A flow table and the file to which it is saved.
#[derive(Debug, Clone)]
pub struct SavedFlows {
    flows: Arc<FlowTable>,
    path: PathBuf,
    /// The file's first line. It includes the boot ID, because pods and flows do not survive a
    /// reboot.
    header: String,
}

impl SavedFlows {
    /// Places the file in the runtime directory `run`.
    pub(super) fn new(flows: Arc<FlowTable>, run: &Path, boot_id: &str) -> Self {
        let header = format!("weft flows 1 of {} bytes, boot {boot_id}\n", size_of::<SavedFlow>());
        Self { flows, path: run.join("flows"), header }
    }

    /// Saves the flows periodically. Never returns.
    pub async fn run(self) {
        let mut logged = None;
        loop {
            let (saved, start) = (self.clone(), Instant::now());
            let written = tokio::task::spawn_blocking(move || saved.write()).await;
            let problem = written.ok().and_then(Result::err).map(|error| error.to_string());
            if problem != logged {
                self.log(problem.as_deref());
                logged = problem;
            }
            tokio::time::sleep(INTERVAL_MIN.max(start.elapsed() * SHARE)).await;
        }
    }

    /// Saves the flows a final time.
    pub fn finish(&self) {
        if let Err(error) = self.write() {
            self.log(Some(&error.to_string()));
        }
    }

    fn log(&self, problem: Option<&str>) {
        let path = self.path.display();
        match problem {
            Some(problem) => tracing::warn!(
                "connections may break when weftd is restarted: cannot write {path}: {problem}"
            ),
            None => tracing::info!("{path} is writable again"),
        }
    }

    /// Saves all flows.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    fn write(&self) -> io::Result<()> {
        let flows = self.flows.save(Instant::now());
        if flows.is_empty() && !self.path.exists() {
            return Ok(());
        }
        // Replace the file atomically. It need not survive a reboot, so there is no fsync.
        let new = self.path.with_extension("new");
        let mut options = fs::OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all(self.header.as_bytes())?;
        file.write_all(flows.as_bytes())?;
        fs::rename(&new, &self.path)
    }

    /// Restores the previous daemon's flows. Returns how many.
    ///
    /// # Errors
    /// Fails if the file is unreadable or has a different header.
    pub(super) fn resume(&self) -> io::Result<usize> {
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            Err(error) => return Err(error),
        };
        let Some(flows) = bytes.strip_prefix(self.header.as_bytes()) else {
            return Err(io::Error::other("the file is from another version or boot"));
        };
        let flows = flows.chunks_exact(size_of::<SavedFlow>());
        let flows: Vec<_> =
            flows.filter_map(|flow| SavedFlow::read_from_bytes(flow).ok()).collect();
        Ok(self.flows.resume(&flows, Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use vswitch::flows::{FlowProtocol, Tuple};

    use super::*;

    #[test]
    fn flows_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let table = || Arc::new(FlowTable::new(100, 1, Instant::now()));
        let saved = |table: &Arc<FlowTable>, boot| {
            SavedFlows::new(Arc::clone(table), directory.path(), boot)
        };
        let (last, next) = (table(), table());
        assert_eq!(saved(&next, "1").resume().unwrap(), 0, "no file yet");
        saved(&last, "1").write().unwrap();
        assert!(!directory.path().join("flows").exists(), "an empty table is not saved");

        let connection = Tuple {
            source: ([10, 244, 1, 2].into(), 4000),
            destination: ([10, 244, 1, 3].into(), 80),
            protocol: FlowProtocol::Tcp,
        };
        last.take_up(&connection, Instant::now());
        saved(&last, "1").write().unwrap();
        assert_eq!(saved(&next, "1").resume().unwrap(), 1);
        let now = next.ticks(Instant::now());
        let hit = next.find(&connection.inverse(), now).unwrap();
        assert!(hit.is_established() && hit.is_plain() && !hit.was_admitted());

        let error = saved(&table(), "2").resume().unwrap_err();
        assert_eq!(error.to_string(), "the file is from another version or boot");
    }
}
