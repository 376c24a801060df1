//! Directory scanning that detects added, changed and removed files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use crate::cluster::parse::FILE_LEN_MAX;

/// Maximum number of manifest files.
const FILES_MAX: usize = 1_000_000;

/// Number of files from which a full scan takes milliseconds.
const LARGE: usize = 512;

/// Maximum depth of subdirectories.
const DEPTH_MAX: usize = 16;

/// A file modified less than this long before a scan may be written again within the same timestamp
/// tick, which would leave its metadata unchanged.
const UNSURE: Duration = Duration::from_secs(2);

/// How long after its last write a file that has not been closed counts as incomplete.
const WRITING_MAX: Duration = Duration::from_secs(30);

/// The files that a program has modified and not yet closed, each with the time of its last write.
#[derive(Debug, Clone, Default)]
pub(super) struct Writes(Arc<Mutex<BTreeMap<PathBuf, Instant>>>);

impl Writes {
    pub(super) fn set(&self, paths: &[PathBuf], is_open: bool) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|path, last| !paths.contains(path) && last.elapsed() < WRITING_MAX);
        all.extend(paths.iter().filter(|_| is_open).map(|path| (path.clone(), Instant::now())));
    }

    fn has(&self, path: &Path) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Events have absolute paths.
        let last = std::path::absolute(path).ok().and_then(|path| all.get(&path).copied());
        last.is_some_and(|last| last.elapsed() < WRITING_MAX)
    }
}

/// Scans a directory and tracks its files between scans.
#[derive(Debug)]
pub struct Scanner {
    root: PathBuf,
    known: BTreeMap<String, Known>,
    /// The files and subdirectories that the last scan could not read.
    unreadable: BTreeSet<String>,
    /// Whether the root was a mount point when it last had files.
    was_mounted: bool,
    pub(super) writes: Writes,
}

#[derive(Debug, Clone, Copy)]
struct Known {
    stamp: Stamp,
    /// Whether the file may have changed with the same metadata and must be read again.
    unsure: bool,
}

/// The file metadata used to detect changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    len: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl Stamp {
    fn of(metadata: &fs::Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            len: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

/// A change detected by a scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// A file was added or changed.
    Text {
        /// The path relative to the directory.
        file: String,
        /// The file's contents.
        text: String,
    },
    /// A file exists but cannot be read.
    Unreadable {
        /// The path relative to the directory.
        file: String,
        /// The read error.
        reason: String,
    },
    /// A file was removed.
    Gone {
        /// The path relative to the directory.
        file: String,
    },
}

impl Scanner {
    /// Creates a scanner for `root` with no known files.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            known: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            was_mounted: false,
            writes: Writes::default(),
        }
    }

    /// Returns the scanned directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Scans recursively for `.yaml`, `.yml` and `.json` files. Names that start with a dot are
    /// skipped, and symlinks to directories are not followed below the root.
    ///
    /// # Errors
    /// Fails if the root cannot be read or has too many files. No files are reported as removed
    /// then.
    pub fn scan(&mut self) -> Result<Vec<Found>, String> {
        let unreadable =
            |error: io::Error| format!("cannot read directory {}: {error}", self.root.display());
        let mut paths = BTreeMap::new();
        let mut problems = Vec::new();
        list(&self.root, "", 0, &mut paths, &mut problems).map_err(unreadable)?;
        if paths.len() > FILES_MAX {
            return Err(format!(
                "directory {} has more than {FILES_MAX} files; combine objects into fewer files",
                self.root.display()
            ));
        }

        if !paths.is_empty() {
            self.was_mounted = is_mount_point(&self.root);
        } else if self.was_mounted && !self.known.is_empty() && !is_mount_point(&self.root) {
            return Err(lost_mount(&self.root));
        }

        let mut found = Vec::new();
        let mut unreadable = std::mem::take(&mut self.unreadable);
        for (file, path) in &paths {
            self.check_file(file, path, &mut found);
        }
        for (directory, reason) in problems {
            // Do not report the files in an unreadable subdirectory as removed.
            let below = format!("{directory}/");
            for file in self.known.keys().filter(|file| file.starts_with(&below)) {
                paths.insert(file.clone(), PathBuf::new());
            }
            self.unreadable.extend(unreadable.extract_if(.., |file| file.starts_with(&below)));
            self.unreadable.insert(directory.clone());
            found.push(Found::Unreadable { file: directory, reason });
        }
        // A subdirectory that is readable again is reported as removed, which clears its error.
        let gone: Vec<String> = (self.known.keys().chain(&unreadable))
            .filter(|file| !paths.contains_key(*file) && !self.unreadable.contains(*file))
            .cloned()
            .collect();
        for file in gone {
            self.known.remove(&file);
            found.push(Found::Gone { file });
        }
        if found.len() >= LARGE {
            // The entries were allocated between the texts, whose pages they would keep in use.
            self.known = self.known.iter().map(|(file, known)| (file.clone(), *known)).collect();
        }
        Ok(found)
    }

    /// Checks only `paths`, which is faster in a large directory. Returns `None` if the directory is
    /// small, or if a path is not a plain manifest file and may thus affect others.
    pub(super) fn scan_only(&mut self, paths: &BTreeSet<PathBuf>) -> Option<Vec<Found>> {
        let name = |path: &PathBuf| {
            let name = path.strip_prefix(&self.root).ok()?.to_str()?;
            let is_plain = fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_file());
            (is_plain && self.is_listed(name)).then(|| name.to_owned())
        };
        let is_worthwhile = self.known.len() >= LARGE && self.unreadable.is_empty();
        let names: Vec<String> =
            is_worthwhile.then(|| paths.iter().map(name).collect::<Option<_>>())??;
        let mut found = Vec::new();
        for (name, path) in names.iter().zip(paths) {
            self.check_file(name, path, &mut found);
        }
        Some(found)
    }

    /// Whether a full scan would list a file of this name.
    fn is_listed(&self, name: &str) -> bool {
        let is_new_at_top = !name.contains('/') && !name.starts_with('.') && is_manifest(name);
        self.known.contains_key(name) || (is_new_at_top && self.known.len() < FILES_MAX)
    }

    fn check_file(&mut self, file: &str, path: &Path, found: &mut Vec<Found>) {
        let outcome = fs::metadata(path).and_then(|metadata| {
            let stamp = Stamp::of(&metadata);
            let same =
                self.known.get(file).is_some_and(|known| known.stamp == stamp && !known.unsure);
            if same { Ok(None) } else { read(path).map(|text| Some((stamp, text))) }
        });
        match outcome {
            Ok(None) => {}
            // Taking part of a file for all of it would delete objects, and expose their pods.
            Ok(Some(_)) if self.known.contains_key(file) && self.writes.has(path) => {}
            Ok(Some((stamp, text))) => {
                let age = u64::try_from(stamp.modified.0.max(stamp.changed.0)).unwrap_or(0);
                let age = SystemTime::now()
                    .duration_since(SystemTime::UNIX_EPOCH + Duration::from_secs(age));
                let unsure = age.is_ok_and(|age| age < UNSURE);
                self.known.insert(file.to_owned(), Known { stamp, unsure });
                found.push(Found::Text { file: file.to_owned(), text });
            }
            // The file or a parent symlink was removed after listing. The next scan settles it.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !is_link(path) => {
                self.known.remove(file);
                found.push(Found::Gone { file: file.to_owned() });
            }
            Err(error) => {
                // Forget the metadata so that every scan retries the file.
                self.known.remove(file);
                self.unreadable.insert(file.to_owned());
                found.push(Found::Unreadable { file: file.to_owned(), reason: error.to_string() });
            }
        }
    }
}

/// Reads a single manifest file.
///
/// # Errors
/// Fails if the file cannot be read.
pub(super) fn read_one(path: &Path) -> Result<Found, String> {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
    match read(path) {
        Ok(text) => Ok(Found::Text { file: name.unwrap_or_default(), text }),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

/// Linux reports this from version 5.8.
pub(super) fn is_mount_point(path: &Path) -> bool {
    statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Describes an empty directory whose files were on a mounted file system.
pub(super) fn lost_mount(root: &Path) -> String {
    format!(
        "directory {} is empty and no longer mounted; mount it, or put any manifest into it",
        root.display()
    )
}

fn is_link(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_symlink())
}

/// Recursively collects manifest files, keyed by their path relative to the root.
fn list(
    directory: &Path,
    name: &str,
    depth: usize,
    files: &mut BTreeMap<String, PathBuf>,
    problems: &mut Vec<(String, String)>,
) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let file_name = entry.file_name();
        let escaped = || file_name.as_encoded_bytes().escape_ascii().to_string();
        let own = &file_name.to_str().map_or_else(escaped, str::to_owned);
        if own.starts_with('.') || files.len() > FILES_MAX {
            continue;
        }
        let (path, full) = (entry.path(), format!("{name}{own}"));
        if entry.file_type()?.is_dir() {
            if depth == DEPTH_MAX {
                problems.push((full, format!("directories are nested deeper than {DEPTH_MAX}")));
            } else if let Err(error) = list(&path, &format!("{full}/"), depth + 1, files, problems)
            {
                problems.push((full, error.to_string()));
            }
        } else if is_manifest(own) {
            // Follow file symlinks: the kubelet updates mounted configuration by swapping them.
            files.insert(full, path);
        }
    }
    Ok(())
}

fn is_manifest(name: &str) -> bool {
    ["yaml", "yml", "json"].iter().any(|end| has_extension(name, end))
}

fn has_extension(name: &str, extension: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, found)| found.eq_ignore_ascii_case(extension))
}

/// Reads a regular text file of at most `FILE_LEN_MAX` bytes.
fn read(path: &Path) -> io::Result<String> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(invalid("not a regular file".into()));
    }
    let max = u64::try_from(FILE_LEN_MAX).unwrap_or(u64::MAX);
    let mut bytes = Vec::new();
    File::open(path)?.take(max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_LEN_MAX {
        return Err(invalid(format!(
            "file exceeds {FILE_LEN_MAX} bytes; split it into smaller files"
        )));
    }
    let text = decode(&bytes);
    // A lone carriage return is also a YAML line break.
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// Decodes text as `kubectl` does: UTF-16 after a byte order mark, and otherwise UTF-8. Invalid
/// sequences become U+FFFD, which is harmless in a comment and invalid in every name.
fn decode(bytes: &[u8]) -> String {
    let (units, unit): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
        _ => return String::from_utf8_lossy(bytes).into_owned(),
    };
    let (units, odd) = units.as_chunks();
    let chars = char::decode_utf16(units.iter().copied().map(unit));
    let chars = chars.map(|found| found.unwrap_or(char::REPLACEMENT_CHARACTER));
    chars.chain(odd.iter().map(|_| char::REPLACEMENT_CHARACTER)).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn names(found: &[Found]) -> Vec<String> {
        let name = |found: &Found| match found {
            Found::Text { file, text } => format!("{file}={text}"),
            Found::Unreadable { file, reason } => format!("{file}!{reason}"),
            Found::Gone { file } => format!("{file} gone"),
        };
        found.iter().map(name).collect()
    }

    /// Treats all files as old enough for their metadata to be trusted.
    fn settle(scanner: &mut Scanner) {
        scanner.known.values_mut().for_each(|known| known.unsure = false);
    }

    #[test]
    fn detects_added_changed_and_removed_files() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let mut scanner = Scanner::new(root);
        assert_eq!(names(&scanner.scan().unwrap()), Vec::<String>::new());
        fs::create_dir_all(root.join("sub/.git")).unwrap();
        for (file, text) in [
            ("a.yaml", "a"),
            ("b.yml", "b"),
            ("c.JSON", "c"),
            ("sub/d.yaml", "d"),
            (".hidden.yaml", "x"),
            ("sub/.git/x.yaml", "x"),
            ("readme.md", "x"),
            ("e.yaml~", "x"),
        ] {
            fs::write(root.join(file), text).unwrap();
        }
        assert_eq!(
            names(&scanner.scan().unwrap()),
            ["a.yaml=a", "b.yml=b", "c.JSON=c", "sub/d.yaml=d"]
        );
        settle(&mut scanner);
        assert_eq!(names(&scanner.scan().unwrap()), Vec::<String>::new());
        // Replace the file by renaming, as editors do.
        fs::write(root.join(".a.tmp"), "A").unwrap();
        fs::rename(root.join(".a.tmp"), root.join("a.yaml")).unwrap();
        fs::remove_dir_all(root.join("sub")).unwrap();
        assert_eq!(names(&scanner.scan().unwrap()), ["a.yaml=A", "sub/d.yaml gone"]);
    }

    #[test]
    fn detects_rewrite_within_one_tick() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.yaml");
        fs::write(&path, "one").unwrap();
        let mut scanner = Scanner::new(folder.path());
        assert_eq!(names(&scanner.scan().unwrap()), ["a.yaml=one"]);
        // Keep the same length and timestamp.
        let stamp = fs::metadata(&path).unwrap();
        fs::write(&path, "two").unwrap();
        File::options()
            .write(true)
            .open(&path)
            .unwrap()
            .set_modified(stamp.modified().unwrap())
            .unwrap();
        let known = scanner.known.get_mut("a.yaml").unwrap();
        known.stamp = Stamp::of(&fs::metadata(&path).unwrap());
        assert_eq!(names(&scanner.scan().unwrap()), ["a.yaml=two"]);
    }

    #[test]
    fn follows_kubelet_symlink_swap() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for (version, text) in [("..1", "one"), ("..2", "two")] {
            fs::create_dir(root.join(version)).unwrap();
            fs::write(root.join(version).join("a.yaml"), text).unwrap();
        }
        symlink("..1", root.join("..data")).unwrap();
        symlink("..data/a.yaml", root.join("a.yaml")).unwrap();
        let mut scanner = Scanner::new(root);
        assert_eq!(names(&scanner.scan().unwrap()), ["a.yaml=one"]);
        settle(&mut scanner);
        symlink("..2", root.join("..new")).unwrap();
        fs::rename(root.join("..new"), root.join("..data")).unwrap();
        assert_eq!(names(&scanner.scan().unwrap()), ["a.yaml=two"]);
        // A dangling symlink is reported as unreadable, not as removed.
        fs::remove_file(root.join("..data")).unwrap();
        assert!(names(&scanner.scan().unwrap())[0].starts_with("a.yaml!No such file"));
    }

    #[test]
    fn reports_removal_of_unreadable_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.yaml");
        fs::write(&path, "one").unwrap();
        let mut scanner = Scanner::new(folder.path());
        assert_eq!(names(&scanner.scan().unwrap()), ["a.yaml=one"]);
        fs::remove_file(&path).unwrap();
        symlink("missing", &path).unwrap();
        assert!(names(&scanner.scan().unwrap())[0].starts_with("a.yaml!"));
        fs::remove_file(&path).unwrap();
        assert_eq!(names(&scanner.scan().unwrap()), ["a.yaml gone"]);
        assert_eq!(scanner.scan().unwrap(), []);
    }

    #[test]
    fn clears_error_of_subdirectory() {
        let folder = tempfile::tempdir().unwrap();
        let deep = ["d"; DEPTH_MAX + 1].join("/");
        fs::create_dir_all(folder.path().join(&deep)).unwrap();
        let mut scanner = Scanner::new(folder.path());
        for _ in 0..2 {
            assert!(matches!(scanner.scan().unwrap()[..], [Found::Unreadable { .. }]));
        }
        fs::remove_dir(folder.path().join(&deep)).unwrap();
        assert_eq!(scanner.scan().unwrap(), [Found::Gone { file: deep }]);
        assert_eq!(scanner.scan().unwrap(), []);
    }

    #[test]
    fn reports_read_errors() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        symlink("b.yaml", root.join("a.yaml")).unwrap();
        fs::create_dir(root.join("b.yaml")).unwrap();
        let mut scanner = Scanner::new(root);
        assert_eq!(names(&scanner.scan().unwrap()), ["a.yaml!not a regular file"]);
        fs::remove_dir_all(root).unwrap();
        assert!(scanner.scan().unwrap_err().contains(": No such file"));
        fs::create_dir(root).unwrap();
    }

    #[test]
    fn partial_scan_is_used_only_for_plain_manifests_in_a_large_directory() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str| {
            fs::write(dir.path().join(name), "x\n").unwrap();
            BTreeSet::from([dir.path().join(name)])
        };
        let mut scanner = Scanner::new(dir.path());
        assert_eq!(scanner.scan_only(&write("small.yaml")), None);
        (0..LARGE).for_each(|ix| drop(write(&format!("{ix}.yaml"))));
        scanner.scan().unwrap();
        let expected = Found::Text { file: "new.yaml".into(), text: "x\n".into() };
        assert_eq!(scanner.scan_only(&write("new.yaml")), Some(vec![expected]));
        for paths in
            [write(".hidden.yaml"), write("notes.txt"), [dir.path().join("gone.yaml")].into()]
        {
            assert_eq!(scanner.scan_only(&paths), None);
        }
    }
}
