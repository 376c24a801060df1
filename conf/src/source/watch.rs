//! A background thread that watches a manifest directory.
//!
//! inotify events only trigger a scan; the [`Scanner`] determines what changed. Scans run after a
//! short debounce delay and every few seconds regardless. A lost event or a file system without
//! inotify therefore only delays an update.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use notify::event::{AccessKind, AccessMode, ModifyKind};
use notify::{EventKind, RecommendedWatcher, RecursiveMode, Watcher as _};

use super::manifests::Directory;
use super::scan::{Found, Scanner};
use crate::cluster::Change;
use crate::cluster::parse::parse;

/// Debounce delay before a scan, so that a file written in pieces can be completed.
const QUIET: Duration = Duration::from_millis(100);

/// Shorter debounce delay after a file is closed, renamed or removed. It batches changes to several
/// files.
const QUIET_WHOLE: Duration = Duration::from_millis(20);

/// Maximum debounce delay when events keep arriving.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// Interval between scans when there are no events.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// In a large directory, that interval is this multiple of a scan's duration.
const IDLE_FACTOR: u32 = 50;

/// A batch of changes from a source.
#[derive(Debug)]
pub struct Update {
    /// Added, changed and removed objects. Empty if only the errors changed.
    pub changes: Vec<Change>,
    /// The number of files read for this update.
    pub files: usize,
}

/// Watches a directory until dropped.
#[derive(Debug)]
pub struct Watcher {
    directory: SharedDirectory,
    stop: Sender<Notice>,
    thread: Option<thread::JoinHandle<()>>,
}

enum Notice {
    /// A file system event occurred. Scan once no event has arrived for this long.
    Scan(Duration),
    Stop,
}

impl Watcher {
    /// Reads a directory and returns its initial contents, then calls `deliver` from a background
    /// thread for each later change. A missing directory is reported through [`Directory`] and
    /// watched once it exists.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(
        root: impl Into<PathBuf>,
        deliver: impl FnMut(Update) + Send + 'static,
    ) -> std::io::Result<(Self, Update)> {
        let directory = SharedDirectory::default();
        let (stop, notices) = mpsc::channel();
        let mut scan_loop = ScanLoop {
            scanner: Scanner::new(root),
            directory: directory.clone(),
            watch: None,
            notice: stop.clone(),
        };
        // Start watching before the first scan so that no change is missed.
        scan_loop.refresh_watch();
        let first = scan_loop.scan().unwrap_or(Update { changes: Vec::new(), files: 0 });
        let thread = thread::Builder::new()
            .name("weft-manifests".into())
            .spawn(move || scan_loop.run(&notices, deliver))?;
        Ok((Self { directory, stop, thread: Some(thread) }, first))
    }

    /// Returns a handle to the files and their errors.
    pub fn directory(&self) -> SharedDirectory {
        self.directory.clone()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // Sending fails only if the thread has already exited.
        let _ = self.stop.send(Notice::Stop);
        if let Some(thread) = self.thread.take()
            && thread.thread().id() != thread::current().id()
        {
            // A panic in the thread has already been reported.
            let _ = thread.join();
        }
    }
}

/// A [`Directory`] shared behind a mutex.
#[derive(Debug, Clone, Default)]
pub struct SharedDirectory {
    directory: Arc<Mutex<Directory>>,
    is_whole: Arc<AtomicBool>,
}

impl SharedDirectory {
    /// Whether the updates up to the one that is being delivered cover every file. Only the receiver
    /// of the updates can rely on this.
    pub fn is_delivered_whole(&self) -> bool {
        self.is_whole.load(Ordering::Acquire)
    }

    /// Locks the directory.
    ///
    /// Poisoning is ignored: files affected by a panic are reloaded when they next change.
    pub fn lock(&self) -> MutexGuard<'_, Directory> {
        self.directory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct ScanLoop {
    scanner: Scanner,
    directory: SharedDirectory,
    /// The device and inode of the watched directory, and its inotify watcher.
    watch: Option<((u64, u64), RecommendedWatcher)>,
    notice: Sender<Notice>,
}

impl ScanLoop {
    fn run(mut self, notices: &Receiver<Notice>, mut deliver: impl FnMut(Update)) {
        let mut interval = SCAN_INTERVAL;
        loop {
            match notices.recv_timeout(interval) {
                Ok(Notice::Scan(quiet)) => {
                    if !wait_for_quiet(notices, quiet) {
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Notice::Stop) | Err(RecvTimeoutError::Disconnected) => return,
            }
            self.refresh_watch();
            let started = Instant::now();
            match self.scan() {
                Some(update) => deliver(update),
                None => interval = SCAN_INTERVAL.max(started.elapsed() * IDLE_FACTOR),
            }
        }
    }

    /// Watches the directory now at the root path, which may have been replaced.
    fn refresh_watch(&mut self) {
        let root = self.scanner.root();
        let Some(identity) = identity(root) else {
            self.watch = None;
            return;
        };
        if self.watch.as_ref().is_some_and(|(watched, _)| *watched == identity) {
            return;
        }
        let notice = self.notice.clone();
        let on_event = move |event: notify::Result<notify::Event>| {
            // An error means that events were lost.
            if let Some(quiet) = event.map_or(Some(QUIET), |event| quiet_after(event.kind)) {
                // Sending fails only if the thread has exited.
                let _ = notice.send(Notice::Scan(quiet));
            }
        };
        let watcher = notify::recommended_watcher(on_event).and_then(|mut watcher| {
            watcher.watch(root, RecursiveMode::Recursive)?;
            Ok(watcher)
        });
        // If inotify is unavailable, rely on periodic scans.
        self.watch = watcher.ok().map(|watcher| (identity, watcher));
    }

    /// Scans the directory. Returns `None` if nothing changed.
    fn scan(&mut self) -> Option<Update> {
        let update = self.read_changes();
        let is_whole = self.directory.lock().read_error().is_none();
        self.directory.is_whole.store(is_whole, Ordering::Release);
        update
    }

    fn read_changes(&mut self) -> Option<Update> {
        let found = self.scanner.scan();
        let mut update = Update { changes: Vec::new(), files: 0 };
        let found = match found {
            Ok(found) => found,
            Err(problem) => {
                let mut directory = self.directory.lock();
                let is_new = directory.problem() != Some(problem.as_str());
                directory.set_problem(Some(problem));
                let root = fs::symlink_metadata(self.scanner.root());
                if root.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                    directory.set_missing();
                }
                return is_new.then_some(update);
            }
        };
        let had_problem = self.directory.lock().problem().is_some();
        let differs = had_problem || !found.is_empty();
        if had_problem {
            self.directory.lock().set_problem(None);
        }
        for found in found {
            match found {
                Found::Text { file, text } => {
                    // Parse outside the lock, since a large file takes a while.
                    let manifests = parse(&text);
                    update.changes.extend(self.directory.lock().set_file(&file, manifests));
                    update.files += 1;
                }
                Found::Unreadable { file, reason } => {
                    self.directory.lock().set_unreadable(&file, reason);
                }
                Found::Gone { file } => {
                    update.changes.extend(self.directory.lock().remove_file(&file));
                }
            }
        }
        differs.then_some(update)
    }
}

/// Returns the debounce delay for an event, or `None` for reads, which scans cause themselves.
fn quiet_after(kind: EventKind) -> Option<Duration> {
    match kind {
        EventKind::Access(AccessKind::Close(AccessMode::Write))
        | EventKind::Modify(ModifyKind::Name(_))
        | EventKind::Remove(_) => Some(QUIET_WHOLE),
        EventKind::Access(_) => None,
        EventKind::Any | EventKind::Create(_) | EventKind::Modify(_) | EventKind::Other => {
            Some(QUIET)
        }
    }
}

fn identity(root: &Path) -> Option<(u64, u64)> {
    let metadata = fs::metadata(root).ok()?;
    Some((metadata.dev(), metadata.ino()))
}

/// Waits until events stop for the delay set by the latest one. Returns false on shutdown.
fn wait_for_quiet(notices: &Receiver<Notice>, mut quiet: Duration) -> bool {
    let deadline = Instant::now() + QUIET_MAX;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        match notices.recv_timeout(quiet.min(left)) {
            Ok(Notice::Scan(_)) if left.is_zero() => return true,
            Ok(Notice::Scan(longer)) => quiet = longer,
            Err(RecvTimeoutError::Timeout) => return true,
            Ok(Notice::Stop) | Err(RecvTimeoutError::Disconnected) => return false,
        }
    }
}
