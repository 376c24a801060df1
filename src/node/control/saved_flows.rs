//! Persistence of flows, session affinity and DNS lookups, so that they survive a daemon restart or crash.
//!
//! Without it, a reply that is the first packet after a restart would be evaluated as a request,
//! and UDP flows would move to another endpoint. Connections opened after the last save are
//! recovered from the pods' socket tables where possible.

use std::fs;
use std::io::{self, Write as _};
use std::marker::PhantomData;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use share::tasks::run_blocking;
use vswitch::flows::{FlowTable, Openers, SavedAffinity, SavedFlow, SavedLookup, SavedOpener};
use vswitch::pipeline::cache::Checker;
use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::lookups::LookupRecorder;

/// Minimum interval between saves.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Ratio of the interval to the CPU time of a save, which limits saving to 1% of a CPU.
const SHARE: u32 = 100;

/// A flow table and the files to which it is saved.
#[derive(Debug, Clone)]
pub struct SavedFlows {
    flows: Arc<FlowTable>,
    flow_file: RecordFile<SavedFlow>,
    affinity_file: RecordFile<SavedAffinity>,
    lookup_file: RecordFile<SavedLookup>,
    opener_file: RecordFile<SavedOpener>,
    recorder: Option<Arc<LookupRecorder>>,
}

impl SavedFlows {
    /// Places the files in the runtime directory `run`.
    pub(super) fn new(flows: Arc<FlowTable>, run: &Path, boot_id: &str) -> Self {
        Self {
            flows,
            flow_file: RecordFile::new(run, "flows", boot_id),
            affinity_file: RecordFile::new(run, "affinity", boot_id),
            lookup_file: RecordFile::new(run, "lookups", boot_id),
            opener_file: RecordFile::new(run, "openers", boot_id),
            recorder: None,
        }
    }

    /// Sets the recorder, which has the current tables and is closed before the final save.
    pub(super) fn with_recorder(self, recorder: Arc<LookupRecorder>) -> Self {
        Self { recorder: Some(recorder), ..self }
    }

    /// Saves the flows periodically. Never returns.
    pub async fn run(self) {
        let mut logged = None;
        loop {
            let saved = self.clone();
            let save = move || with_cpu_time(|| saved.write());
            let (written, cost) = match run_blocking(save).await {
                Ok(done) => done,
                Err(panic) => (Err(io::Error::other(panic)), Duration::ZERO),
            };
            let problem = written.err().map(|error| error.to_string());
            if problem != logged {
                self.log(problem.as_deref());
                logged = problem;
            }
            tokio::time::sleep(INTERVAL_MIN.max(cost * SHARE)).await;
        }
    }

    /// Saves the flows a final time.
    pub fn finish(&self) {
        self.recorder.iter().for_each(|recorder| recorder.close());
        if let Err(error) = self.write() {
            self.log(Some(&error.to_string()));
        }
    }

    fn log(&self, problem: Option<&str>) {
        match problem {
            Some(problem) => {
                tracing::warn!("connections may break when weftd is restarted: {problem}");
            }
            None => tracing::info!("{} is writable again", self.flow_file.path.display()),
        }
    }

    fn write(&self) -> io::Result<()> {
        let now = Instant::now();
        let flows = match self.recorder.as_ref().and_then(|recorder| recorder.tables()) {
            Some(tables) => Checker { tables: &tables, flows: &self.flows, now }.flows_to_save(),
            None => self.flows.save(now),
        };

        self.flow_file.write(&flows)?;
        self.lookup_file.write(&self.flows.lookups().save(self.flows.ticks(now)))?;
        let openers = self.flows.openers().map(|openers| openers.save(self.flows.ticks(now)));
        self.opener_file.write(&openers.unwrap_or_default())?;
        self.affinity_file.write(&self.flows.affinity().save(self.flows.ticks(now)))
    }

    /// Restores the previous daemon's flows, affinity and lookups. Returns the number of flows.
    ///
    /// # Errors
    /// Fails if a file is unreadable or has a different header.
    pub(super) fn resume(&self) -> io::Result<usize> {
        let now = Instant::now();
        let openers = self.resume_openers(now);
        let flows = self.flow_file.read().map(|(flows, _)| self.flows.resume(&flows, now));
        let ticks = self.flows.ticks(now);
        let lookups = self.lookup_file.read();
        let lookups =
            lookups.map(|(entries, age)| self.flows.lookups().resume(&entries, age, ticks));
        let (entries, age) = self.affinity_file.read()?;
        self.flows.affinity().resume(&entries, age, ticks);
        openers.and(lookups).and(flows)
    }

    /// Also starts their record, unless the fast path has.
    fn resume_openers(&self, now: Instant) -> io::Result<()> {
        let uptime = clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default();
        if self.flows.openers().is_none() {
            self.flows.start_openers(Openers::memory(), uptime, now);
        }

        let (saved, _) = self.opener_file.read()?;
        self.flows.openers().into_iter().for_each(|openers| openers.resume(&saved));
        Ok(())
    }
}

/// Runs `work` and also returns its CPU time. With elapsed time, one stall of the disk or the
/// scheduler would postpone the next save by minutes.
fn with_cpu_time<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = clock_gettime(ClockId::ThreadCPUTime);
    let result = work();
    let used = clock_gettime(ClockId::ThreadCPUTime) - before;
    (result, used.try_into().unwrap_or_default())
}

/// A file with one header line and records of a fixed size.
#[derive(Debug, Clone)]
struct RecordFile<T> {
    path: PathBuf,
    /// Includes the boot ID, because pods and their connections do not survive a reboot.
    header: String,
    record: PhantomData<T>,
}

impl<T: FromBytes + IntoBytes + Immutable> RecordFile<T> {
    fn new(run: &Path, name: &str, boot_id: &str) -> Self {
        let header = format!("weft {name} 1 of {} bytes, boot {boot_id}\n", size_of::<T>());
        Self { path: run.join(name), header, record: PhantomData }
    }

    fn write(&self, records: &[T]) -> io::Result<()> {
        if records.is_empty() && !self.path.exists() {
            return Ok(());
        }
        // Replace the file atomically. It need not survive a reboot, so there is no fsync.
        let replace = || {
            let new = self.path.with_extension("new");
            let mut options = fs::OpenOptions::new();
            let mut file =
                options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
            file.write_all(self.header.as_bytes())?;
            file.write_all(records.as_bytes())?;
            fs::rename(&new, &self.path)
        };
        replace().map_err(|error| {
            io::Error::new(error.kind(), format!("cannot write {}: {error}", self.path.display()))
        })
    }

    /// Returns the records and the file's age.
    fn read(&self) -> io::Result<(Vec<T>, Duration)> {
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
            Err(error) => return Err(error),
        };
        let Some(records) = bytes.strip_prefix(self.header.as_bytes()) else {
            let path = self.path.display();
            return Err(io::Error::other(format!("{path} is from another version or boot")));
        };
        let records = records.chunks_exact(size_of::<T>());
        let records = records.filter_map(|record| T::read_from_bytes(record).ok()).collect();
        // The clock may have been set back.
        let age = fs::metadata(&self.path)?.modified()?.elapsed().unwrap_or_default();
        Ok((records, age))
    }
}

#[cfg(test)]
mod tests {
    use vswitch::flows::{FlowProtocol, Tuple};

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the sleep is the stall")]
    fn a_stalled_save_does_not_lengthen_the_interval() {
        let stall = Duration::from_millis(100);
        let ((), cost) = with_cpu_time(|| std::thread::sleep(stall));
        assert!(cost < stall / 2, "{cost:?}");
    }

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
        last.adopt(&connection, Instant::now());
        saved(&last, "1").write().unwrap();
        assert_eq!(saved(&next, "1").resume().unwrap(), 1);
        let now = next.ticks(Instant::now());
        let hit = next.find(&connection.inverse(), now).unwrap();
        assert!(hit.is_established() && hit.is_plain() && !hit.was_admitted());

        let error = saved(&table(), "2").resume().unwrap_err();
        assert!(error.to_string().ends_with("/flows is from another version or boot"), "{error}");
    }
}
