//! A manifest directory whose objects are kept up to date.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::history::History;
use super::manifests::Directory;
use super::scan::Found;
use super::scan_loop::{Scan, ScanLoop, ScanThread};
use crate::cluster::Change;
use crate::cluster::parse::export::exports;
use crate::cluster::parse::probe::probes;
use crate::cluster::parse::{FieldProblem, Manifests, Refused, Title, parse};
use crate::text::fnv;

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
    _thread: ScanThread,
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
        Self::start_with(root.into(), SharedDirectory::default(), None, deliver)
    }

    /// Like [`Watcher::start`], into the empty `directory`. With a `history`, the last valid version of an
    /// object outlives the process.
    pub fn start_with(
        root: PathBuf,
        directory: SharedDirectory,
        mut history: Option<History>,
        mut deliver: impl FnMut(Update) + Send + 'static,
    ) -> std::io::Result<(Self, Update)> {
        let shared = directory.clone();
        let mut follow = move |mut scan: Scan, deliver: &mut dyn FnMut(Update)| {
            let edits = history.as_mut().map(|history| history.replay(&mut scan));
            if let Some(update) = shared.apply(scan, |_, text| parse(text)) {
                deliver(update);
            }

            if let Some((history, edits)) = history.as_ref().zip(edits) {
                history.save(edits, |file, _| shared.lock().is_valid(file));
            }
        };

        let mut scans = ScanLoop::new(root);
        let mut first = None;
        follow(scans.scan(), &mut |update| first = Some(update));
        let thread = scans.spawn(move |scan| follow(scan, &mut deliver))?;

        let first = first.unwrap_or(Update { changes: Vec::new(), files: 0 });
        Ok((Self { directory, _thread: thread }, first))
    }

    /// Returns a handle to the files and their errors.
    pub fn directory(&self) -> SharedDirectory {
        self.directory.clone()
    }
}

/// A [`Directory`] shared behind a mutex.
#[derive(Debug, Clone, Default)]
pub struct SharedDirectory {
    directory: Arc<Mutex<Directory>>,
    is_whole: Arc<AtomicBool>,
    keeps_emptied_files: bool,
}

impl SharedDirectory {
    /// Creates a directory in which a file that becomes empty keeps its objects, because a failed
    /// command or a full disk leaves it so.
    pub fn keeping_emptied_files() -> Self {
        Self { keeps_emptied_files: true, ..Self::default() }
    }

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

    /// Applies a scan. `parse` gets the name and text of each changed file. Returns `None` if
    /// nothing changed.
    pub fn apply(&self, scan: Scan, parse: impl FnMut(&str, &str) -> Manifests) -> Option<Update> {
        let update = match scan {
            Scan::Found(found) => self.apply_files(found, parse),
            Scan::Failed(problem) => self.set_problem(problem, false),
            Scan::Missing(problem) => self.set_problem(problem, true),
        };
        self.is_whole.store(self.lock().read_error().is_none(), Ordering::Release);
        update
    }

    fn set_problem(&self, problem: String, is_missing: bool) -> Option<Update> {
        let mut directory = self.lock();
        let is_new = directory.problem() != Some(problem.as_str());
        directory.set_problem(Some(problem));
        if is_missing {
            directory.set_missing();
        }
        is_new.then_some(Update { changes: Vec::new(), files: 0 })
    }

    fn apply_files(
        &self,
        found: Vec<Found>,
        parse: impl FnMut(&str, &str) -> Manifests,
    ) -> Option<Update> {
        let differs = self.lock().problem().is_some() || !found.is_empty();
        self.lock().set_problem(None);
        differs.then_some(self.set_files(found, parse))
    }

    /// Changes files without affecting the state of the scan. This is also how
    /// [applied objects](super::manifests::APPLIED) are added.
    pub fn set_files(
        &self,
        found: Vec<Found>,
        mut parse: impl FnMut(&str, &str) -> Manifests,
    ) -> Update {
        let mut update = Update { changes: Vec::new(), files: 0 };
        for found in found {
            match found {
                Found::Text { file, text } => {
                    // Parse outside the lock, since a large file takes a while.
                    let (mut manifests, probes, hash) =
                        (parse(&file, &text), probes(&text), fnv(&text));
                    let exports = exports(&text);
                    let damage = self.damage(&text, &manifests);
                    let mut directory = self.lock();
                    manifests.refused.extend(damage.filter(|_| directory.has_objects(&file)));
                    update.changes.extend(directory.set_file(&file, manifests));
                    directory.set_text(&file, probes, hash);
                    directory.set_service_exports(&file, exports);
                    update.files += 1;
                }
                Found::Unreadable { file, reason } => self.lock().set_unreadable(&file, reason),
                Found::Gone { file } => update.changes.extend(self.lock().remove_file(&file)),
            }
        }
        update
    }

    /// Returns the error for a file that has only what a failed command leaves behind, unless it has one.
    pub fn damage(&self, text: &str, manifests: &Manifests) -> Option<Refused> {
        if !manifests.refused.is_empty() {
            return None;
        }

        if self.keeps_emptied_files && text.trim().is_empty() {
            return Some(no_objects(
                "the file has become empty; to remove its objects, delete it or leave a comment in it",
            ));
        }

        let is_status = matches!(&manifests.ignored[..], [only] if only.title.kind == "Status");
        let is_api_error =
            is_status && manifests.accepted.is_empty() && manifests.delegated.is_empty();
        is_api_error
            .then(|| no_objects("the file has an API server's error instead of its objects"))
    }
}

/// The error for such a file. It names no object, so all of the previous ones stay.
fn no_objects(reason: &str) -> Refused {
    let problem = FieldProblem { line: 1, field: String::new(), reason: reason.to_owned() };
    Refused { title: Title::default(), problems: vec![problem], closed: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMESPACE: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}";

    /// Returns the number of changed objects, and whether the file is valid.
    fn write(directory: &SharedDirectory, text: &str) -> (usize, bool) {
        let found = Found::Text { file: "a.yaml".to_owned(), text: text.to_owned() };
        let update = directory.set_files(vec![found], |_, text| parse(text));
        (update.changes.len(), directory.lock().is_valid("a.yaml"))
    }

    #[test]
    fn a_file_keeps_its_objects_if_an_api_error_overwrites_it() {
        let error = r#"{"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 401}"#;
        let directory = SharedDirectory::default();

        assert_eq!(write(&directory, NAMESPACE), (1, true));
        assert_eq!(write(&directory, error), (0, false));
        assert_eq!(write(&directory, ""), (1, true), "an empty file deletes its objects");
    }

    #[test]
    fn an_emptied_file_can_keep_its_objects_until_it_has_a_comment() {
        let directory = SharedDirectory::keeping_emptied_files();

        assert_eq!(write(&directory, ""), (0, true));
        assert_eq!(write(&directory, NAMESPACE), (1, true));
        assert_eq!(write(&directory, ""), (0, false));
        assert_eq!(write(&directory, "\n"), (0, false));
        assert_eq!(write(&directory, "# Disabled.\n"), (1, true));
    }
}
