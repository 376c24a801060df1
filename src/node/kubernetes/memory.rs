//! The on-disk [`Snapshot`] of the active objects, which lets a node start without the API server.
//!
//! The file is rewritten after changes, at a limited rate and on a separate thread because the disk
//! may hang. It is replaced atomically, so a crash never leaves a partial file. A journal has the
//! changes between two writes.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use conf::source::kubernetes::SharedObjects;
use conf::source::kubernetes::snapshot::{LEN_MAX, Snapshot};
use overlay::state_file;

use super::journal::Journal;

/// Name of the file in the state directory.
pub const FILE: &str = "kubernetes-objects.json";

/// File mode: owner only, because pod labels and policies may be sensitive.
const MODE: u32 = 0o600;

/// Minimum interval between writes.
const INTERVAL_MIN: Duration = Duration::from_secs(30);

/// Limit on the average write rate. A large cluster changes constantly.
const BYTES_PER_S: u64 = 64 << 10;

/// Interval between writes when nothing changes.
const RENEWAL: Duration = Duration::from_secs(3600);

/// Maximum length of the file's first line in bytes.
const FIRST_LINE_LEN_MAX: u64 = 4096;

/// Loads the snapshot, or returns `None` if there is none.
///
/// # Errors
/// Describes why the file is unusable.
pub fn load(state: &Path, network: &str, now_unix_s: u64) -> Result<Option<Snapshot>, String> {
    let file = match File::open(state.join(FILE)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.to_string()),
    };
    let mut bytes = Vec::new();
    let len_max = LEN_MAX as u64 + FIRST_LINE_LEN_MAX;
    let mut limited = file.take(len_max + 1);
    limited.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > len_max {
        return Err(format!("the file is larger than {} MB", len_max >> 20));
    }
    let snapshot = Snapshot::decode(&bytes)?;
    snapshot.check(network, now_unix_s)?;
    Ok(Some(snapshot))
}

/// The schedule of writes.
#[derive(Debug, Default)]
struct Schedule {
    /// Whether objects have changed since the last write began.
    changed: bool,
    started_at: Option<Instant>,
    interval: Duration,
}

impl Schedule {
    fn is_due(&self, now: Instant) -> bool {
        let Some(at) = self.started_at else { return true };
        let passed = now.saturating_duration_since(at);
        passed >= RENEWAL.max(self.interval) || (self.changed && passed >= self.interval)
    }

    /// Records the start of a write.
    fn begin(&mut self, now: Instant) {
        self.changed = false;
        self.started_at = Some(now);
        self.interval = INTERVAL_MIN;
    }

    /// Records a successful write of `len` bytes.
    fn end(&mut self, len: usize) {
        let seconds = (len as u64).div_ceil(BYTES_PER_S);
        self.interval = INTERVAL_MIN.max(Duration::from_secs(seconds));
    }

    /// Records a failed write.
    fn fail(&mut self) {
        self.changed = true;
    }
}

/// The writer of the snapshot file.
#[derive(Debug)]
pub struct SnapshotWriter {
    path: PathBuf,
    journal: Journal,
    network: String,
    schedule: Schedule,
    writing: Option<JoinHandle<Result<usize, String>>>,
}

impl SnapshotWriter {
    /// Creates a writer for `network` in the state directory `state`.
    pub fn new(state: &Path, network: &str) -> Self {
        let (path, network) = (state.join(FILE), network.to_owned());
        Self {
            path,
            journal: Journal::new(state),
            network,
            schedule: Schedule::default(),
            writing: None,
        }
    }

    /// Records that objects have changed.
    pub fn note_change(&mut self) {
        self.schedule.changed = true;
    }

    /// Starts a write if one is due, and returns the result of a write that has finished, if any.
    /// Call this about once a second while `objects` is in sync with the server.
    pub fn keep(
        &mut self,
        objects: &SharedObjects,
        now: Instant,
        now_unix_s: u64,
    ) -> Option<Result<(), String>> {
        let mut outcome = None;
        if let Some(writing) = self.writing.take_if(|writing| writing.is_finished()) {
            outcome = Some(self.join_write(writing));
        }
        if self.writing.is_some() || !self.schedule.is_due(now) {
            return outcome;
        }
        self.schedule.begin(now);
        if let Err(error) = self.journal.rotate() {
            self.schedule.fail();
            return Some(Err(error.to_string()));
        }

        let journal = self.journal.clone();
        let (objects, path, network) = (objects.clone(), self.path.clone(), self.network.clone());
        let write = move || {
            let len = write(&path, network, &objects, now_unix_s)?;
            journal.discard_previous().map_err(|error| error.to_string())?;
            Ok(len)
        };
        match std::thread::Builder::new().name("objects".to_owned()).spawn(write) {
            Ok(writing) => self.writing = Some(writing),
            Err(error) => {
                self.schedule.fail();
                outcome = Some(Err(format!("cannot spawn a thread: {error}")));
            }
        }
        outcome
    }

    /// Writes the file a final time, even if no write is due. Blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn finish(self, objects: &SharedObjects, taken_unix_s: u64) -> Result<(), String> {
        // Wait for the previous write, so that it cannot overwrite this one.
        drop(self.writing.map(JoinHandle::join));
        write(&self.path, self.network, objects, taken_unix_s)?;
        self.journal.discard().map_err(|error| error.to_string())
    }

    fn join_write(&mut self, writing: JoinHandle<Result<usize, String>>) -> Result<(), String> {
        let written =
            writing.join().unwrap_or_else(|_| Err("the writer thread panicked".to_owned()));
        match written {
            Ok(len) => {
                self.schedule.end(len);
                Ok(())
            }
            Err(error) => {
                self.schedule.fail();
                Err(error)
            }
        }
    }
}

/// Returns the file's length in bytes.
fn write(
    path: &Path,
    network: String,
    objects: &SharedObjects,
    taken_unix_s: u64,
) -> Result<usize, String> {
    let bytes = Snapshot { network, taken_unix_s, objects: objects.in_force() }.encode()?;
    state_file::write_with_mode(path, &bytes, MODE).map_err(|error| error.to_string())?;
    Ok(bytes.len())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use conf::cluster::parse::parse;

    use super::*;

    #[test]
    fn writes_are_rate_limited() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        assert!(schedule.is_due(start), "due immediately");
        schedule.begin(start);
        schedule.end(1000);
        assert!(!schedule.is_due(start + INTERVAL_MIN), "nothing has changed");
        schedule.changed = true;
        assert!(!schedule.is_due(start + INTERVAL_MIN - Duration::from_secs(1)));
        assert!(schedule.is_due(start + INTERVAL_MIN));
        // A large file delays the next write for longer.
        schedule.begin(start);
        schedule.end(30 << 20);
        schedule.changed = true;
        assert!(!schedule.is_due(start + Duration::from_secs(479)));
        assert!(schedule.is_due(start + Duration::from_secs(480)));
    }

    #[test]
    fn unchanged_and_failed_snapshots_are_rewritten() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        schedule.begin(start);
        schedule.end(1000);
        assert!(schedule.is_due(start + RENEWAL));
        schedule.begin(start);
        schedule.fail();
        assert!(
            !schedule.is_due(start + Duration::from_secs(1))
                && schedule.is_due(start + INTERVAL_MIN)
        );
    }

    #[test]
    fn snapshot_round_trips_and_invalid_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let now = 1_800_000_000;
        assert_eq!(load(dir.path(), "prod", now), Ok(None));
        let text = "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n";
        let objects = parse(text).accepted.into_iter().map(|found| found.object).collect();
        let snapshot = Snapshot { network: "prod".into(), taken_unix_s: now, objects };
        let path = dir.path().join(FILE);
        state_file::write_with_mode(&path, &snapshot.encode().unwrap(), MODE).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(load(dir.path(), "prod", now), Ok(Some(snapshot)));
        assert!(load(dir.path(), "test", now).is_err());
        fs::write(&path, b"{").unwrap();
        assert!(load(dir.path(), "prod", now).is_err());
    }
}
