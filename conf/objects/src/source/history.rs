//! The earlier texts of manifest files, on disk.
//!
//! An invalid edit leaves an object's previous version active. A new process gets that version by
//! reading the file's last valid text and the invalid ones after it, in their order.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::scan::{Found, is_mount_point, lost_mount};
use super::scan_loop::Scan;
use crate::text::fnv;

const VERSION: u32 = 1;

/// Maximum number of texts of one file. The oldest is dropped first.
const TEXTS_MAX: usize = 16;

/// The file that exists if the manifest directory was a mount point when it last had files.
const MOUNT_MARKER: &str = "mounted";

/// A directory with one record for each file of a manifest directory.
#[derive(Debug)]
pub struct History {
    dir: PathBuf,
    manifests: PathBuf,
    /// The records of an earlier process whose files no scan has delivered yet.
    unread: BTreeSet<PathBuf>,
}

/// The changes of a scan that have yet to be saved.
#[derive(Debug)]
#[must_use]
pub struct Edits(Vec<Found>);

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    version: u32,
    manifest: String,
    /// Oldest first.
    texts: Vec<String>,
}

impl History {
    /// Opens the history in `dir`, which need not exist yet.
    pub fn open(dir: PathBuf, manifests: &Path) -> Self {
        let entries = fs::read_dir(&dir)
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>());
        let mut unread: BTreeSet<_> = unless_missing(entries, "list", &dir).unwrap_or_default();
        unread.remove(&dir.join(MOUNT_MARKER));

        Self { dir, manifests: manifests.to_owned(), unread }
    }

    /// Inserts the earlier texts of each file that `scan` delivers for the first time. A missing
    /// or unmounted directory that had files counts as unreadable, as it does for a running process.
    pub fn replay(&mut self, scan: &mut Scan) -> Edits {
        if let Scan::Missing(problem) = scan
            && self.had_files()
        {
            *scan = Scan::Failed(std::mem::take(problem));
        }

        if matches!(scan, Scan::Found(all) if all.is_empty()) && self.has_lost_mount() {
            *scan = Scan::Failed(lost_mount(&self.manifests));
        }

        let mut edits = Vec::new();
        let Scan::Found(all) = scan else { return Edits(edits) };
        if !all.is_empty() {
            self.note_mount();
        }

        let mut earlier = Vec::new();
        for found in all.iter() {
            let Found::Text { file, text } = found else {
                edits.push(found.clone());
                continue;
            };

            let is_first = self.unread.remove(&self.path_of(file));
            let mut texts = if is_first { self.read(file) } else { Vec::new() };
            if texts.pop_if(|last| last == text).is_none() {
                edits.push(found.clone());
            }
            earlier.extend(texts.into_iter().map(|text| Found::Text { file: file.clone(), text }));
        }

        // The other records are those of deleted files.
        if !all.iter().any(|found| matches!(found, Found::Unreadable { .. })) {
            std::mem::take(&mut self.unread).iter().for_each(|path| remove(path));
        }

        all.splice(..0, earlier);
        Edits(edits)
    }

    /// Saves the edits. `is_valid` gets the name and the text of a file.
    pub fn save(&self, Edits(edits): Edits, is_valid: impl Fn(&str, &str) -> bool) {
        for found in edits {
            match found {
                Found::Text { file, text } => self.append(&file, text, &is_valid),
                Found::Gone { file } => remove(&self.path_of(&file)),
                Found::Unreadable { .. } => {}
            }
        }
    }

    fn append(&self, file: &str, text: String, is_valid: impl Fn(&str, &str) -> bool) {
        let mut texts = self.read(file);
        if texts.last() == Some(&text) {
            return;
        }

        let kept = if is_valid(file, &text) { 0 } else { TEXTS_MAX - 1 };
        texts.drain(..texts.len().saturating_sub(kept));
        texts.push(text);

        let path = self.path_of(file);
        let record = Record { version: VERSION, manifest: self.manifest(file), texts };
        if let Err(error) = self.write(&path, &record) {
            tracing::warn!(
                "cannot write {}: {error}; a restart after an invalid edit would forget the objects of {file:?}",
                path.display()
            );
        }
    }

    fn has_lost_mount(&self) -> bool {
        self.had_files() && self.dir.join(MOUNT_MARKER).exists() && !is_mount_point(&self.manifests)
    }

    fn note_mount(&self) {
        let marker = self.dir.join(MOUNT_MARKER);
        if !is_mount_point(&self.manifests) {
            remove(&marker);
        } else if !marker.exists() {
            let created = self.create_dir().and_then(|()| File::create(&marker));
            unless_missing(created, "write", &marker);
        }
    }

    /// Manifests may contain Secrets.
    fn create_dir(&self) -> io::Result<()> {
        self.dir.parent().map_or(Ok(()), fs::create_dir_all)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)
    }

    /// The records of another directory do not count.
    fn had_files(&self) -> bool {
        let mut records = self.unread.iter().filter_map(|path| read_record(path));
        records.any(|record| Path::new(&record.manifest).starts_with(&self.manifests))
    }

    fn read(&self, file: &str) -> Vec<String> {
        read_record(&self.path_of(file))
            .filter(|record| record.version == VERSION && record.manifest == self.manifest(file))
            .map(|record| record.texts)
            .unwrap_or_default()
    }

    fn write(&self, path: &Path, record: &Record) -> io::Result<()> {
        // During an upgrade, two writers share the directory.
        static WRITES: AtomicU64 = AtomicU64::new(0);
        let number = WRITES.fetch_add(1, Ordering::Relaxed);
        let temporary = self.dir.join(format!("{}-{number}.new", process::id()));

        self.create_dir()?;
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(record)?)?;

        // A single text is also in the manifest itself.
        if record.texts.len() == 1 {
            return fs::rename(&temporary, path);
        }

        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(&self.dir)?.sync_all()
    }

    fn manifest(&self, file: &str) -> String {
        self.manifests.join(file).display().to_string()
    }

    fn path_of(&self, file: &str) -> PathBuf {
        self.dir.join(format!("{:016x}.json", fnv(&self.manifest(file))))
    }
}

fn read_record(path: &Path) -> Option<Record> {
    let record = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    unless_missing(record, "read", path)
}

fn remove(path: &Path) {
    unless_missing(fs::remove_file(path), "remove", path);
}

/// Logs any error but that of a missing file.
fn unless_missing<T>(result: io::Result<T>, operation: &str, path: &Path) -> Option<T> {
    if let Err(error) = &result
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!("cannot {operation} {}: {error}", path.display());
    }
    result.ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn text(text: &str) -> Found {
        Found::Text { file: "a.yaml".to_owned(), text: text.to_owned() }
    }

    /// Runs a process that makes these scans, and returns what the first one delivers.
    fn run(state: &Path, scans: &[&[Found]]) -> Vec<Found> {
        let mut history = History::open(state.join("history"), "/manifests".as_ref());
        let mut delivered = Vec::new();
        for found in scans {
            let mut scan = Scan::Found(found.to_vec());
            let edits = history.replay(&mut scan);
            history.save(edits, |_, text| text.starts_with("good"));
            delivered.push(scan);
        }

        let Scan::Found(first) = delivered.remove(0) else { unreachable!() };
        first
    }

    #[test]
    fn a_new_process_gets_the_texts_since_the_last_valid_one() {
        let state = tempfile::tempdir().unwrap();
        let [old, good, bad, worse] = ["good 1", "good 2", "bad", "worse"].map(|it| [text(it)]);
        run(state.path(), &[&old, &good, &bad, &bad]);

        assert_eq!(run(state.path(), &[&bad]), ["good 2", "bad"].map(text));
        assert_eq!(run(state.path(), &[&worse, &old]), ["good 2", "bad", "worse"].map(text));
        assert_eq!(run(state.path(), &[&old]), old);
    }

    #[test]
    fn a_deleted_file_has_no_history() {
        let state = tempfile::tempdir().unwrap();
        let [good, bad] = ["good", "bad"].map(|it| [text(it)]);

        run(state.path(), &[&good, &[Found::Gone { file: "a.yaml".to_owned() }]]);
        assert_eq!(run(state.path(), &[&bad, &good]), bad);

        run(state.path(), &[&[]]);
        assert_eq!(run(state.path(), &[&bad]), bad);
    }

    #[test]
    fn an_unreadable_file_keeps_its_history() {
        let state = tempfile::tempdir().unwrap();
        run(state.path(), &[&[text("good")]]);

        let unreadable = Found::Unreadable { file: "a.yaml".to_owned(), reason: String::new() };
        run(state.path(), &[&[unreadable]]);
        assert_eq!(run(state.path(), &[&[text("bad")]]), ["good", "bad"].map(text));
    }

    #[test]
    fn a_directory_that_had_files_is_not_empty_when_it_is_missing() {
        let state = tempfile::tempdir().unwrap();
        let is_unreadable = |manifests: &str| {
            let mut scan = Scan::Missing(String::new());
            _ = History::open(state.path().join("history"), manifests.as_ref()).replay(&mut scan);
            matches!(scan, Scan::Failed(_))
        };
        assert!(!is_unreadable("/manifests"));

        run(state.path(), &[&[text("good")]]);
        assert!(is_unreadable("/manifests"));
        assert!(!is_unreadable("/other"));
    }

    #[test]
    fn the_oldest_text_is_dropped_at_the_limit() {
        let state = tempfile::tempdir().unwrap();
        let texts = Vec::from_iter((0..=TEXTS_MAX).map(|number| text(&number.to_string())));
        run(state.path(), &Vec::from_iter(texts.chunks(1)));

        assert_eq!(run(state.path(), &[&texts[TEXTS_MAX..]]), texts[1..]);
    }

    #[test]
    fn the_history_is_private_and_a_damaged_record_is_replaced() {
        let state = tempfile::tempdir().unwrap();
        run(state.path(), &[&[text("good 1")]]);

        let dir = state.path().join("history");
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        for entry in fs::read_dir(dir).unwrap() {
            fs::write(entry.unwrap().path(), "{").unwrap();
        }

        assert_eq!(run(state.path(), &[&[text("good 2")]]), [text("good 2")]);
        assert_eq!(run(state.path(), &[&[text("bad")]]), ["good 2", "bad"].map(text));
    }
}
