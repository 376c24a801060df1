//! A journal of DELs received while the daemon is down, written by the plugin and replayed by the
//! daemon.
//!
//! A runtime may or may not retry a failed DEL, and the container is gone either way. The plugin
//! therefore records the deletion in a directory next to the daemon's socket and reports success.
//! The daemon replays the journal at startup, before it serves requests, and again before each
//! request.
//!
//! 1. the plugin writes `.ID@IFNAME.PID.new` and syncs it
//! 2. it renames it to `ID@IFNAME` and syncs the directory: the DEL is accepted
//! 3. the daemon removes port, device and addresses, and persists its state
//! 4. it removes the entry
//!
//! A crash between any two steps is safe: before step 2 the runtime has no response, after it the
//! entry exists, and replay is idempotent. A reboot may clear the directory along with the socket,
//! but it also ends all pods, and the daemon releases allocations from earlier boots.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Name of the directory beside the socket.
const DIRECTORY: &str = "deletions";

/// Maximum number of entries, equal to the daemon's attachment limit (`ipam::ALLOCATIONS_MAX`).
const ENTRIES_MAX: usize = 16_384;

/// Maximum length of an entry's file name, in bytes. The longer temporary name must fit in 255.
const NAME_LEN_MAX: usize = 200;

/// Maximum size of an entry, in bytes.
const ENTRY_LEN_MAX: u64 = 4096;

/// A container interface to remove.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deletion {
    /// The container's id.
    pub container_id: String,
    /// The interface's name inside the container.
    pub ifname: String,
}

/// The journal directory.
#[derive(Debug, Clone)]
pub struct Journal {
    directory: PathBuf,
}

/// An error writing or reading the journal.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// A system call failed.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        cause: io::Error,
    },
    /// The journal is full.
    #[error("{} is full ({ENTRIES_MAX} pending deletions): start weftd to process them", .0.display())]
    Full(PathBuf),
    /// The container ID is too long for a file name.
    #[error("the container ID and interface name together exceed {NAME_LEN_MAX} bytes")]
    TooLong,
    /// An entry cannot be parsed or does not match its file name.
    #[error("{} is not a valid deletion record ({why}): remove the file", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
}

impl Journal {
    /// Returns the journal of the daemon that listens on `socket`.
    pub fn beside(socket: &Path) -> Self {
        Self { directory: socket.with_file_name(DIRECTORY) }
    }

    /// The directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Records a deletion durably.
    ///
    /// # Errors
    /// When the entry cannot be written; the deletion is then not recorded.
    pub fn note(&self, deletion: &Deletion) -> Result<(), JournalError> {
        let name = name_of(deletion);
        if name.len() > NAME_LEN_MAX {
            return Err(JournalError::TooLong);
        }
        let directory = &self.directory;
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700);
        builder.create(directory).map_err(during("create", directory))?;
        let path = directory.join(&name);
        if !path.exists() && self.paths()?.len() >= ENTRIES_MAX {
            return Err(JournalError::Full(directory.clone()));
        }
        let new = directory.join(format!(".{name}.{}.new", std::process::id()));
        let text =
            serde_json::to_vec(deletion).map_err(|error| during("write", &new)(error.into()))?;
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&new)
            .map_err(during("create", &new))?;
        file.write_all(&text).map_err(during("write", &new))?;
        file.sync_all().map_err(during("sync", &new))?;
        fs::rename(&new, &path).map_err(during("rename to", &path))?;
        self.sync()
    }

    /// Returns the entries in name order, and an error for each unreadable one, which is left in
    /// place.
    ///
    /// # Errors
    /// When the directory cannot be read. A missing directory is not an error.
    pub fn read(&self) -> Result<(Vec<Deletion>, Vec<JournalError>), JournalError> {
        let (mut deletions, mut faults) = (Vec::new(), Vec::new());
        for path in self.paths()? {
            match read_entry(&path) {
                Ok(deletion) => deletions.push(deletion),
                Err(fault) => faults.push(fault),
            }
        }
        Ok((deletions, faults))
    }

    /// Removes a completed entry. A missing entry is not an error.
    ///
    /// # Errors
    /// When the entry cannot be removed.
    pub fn done(&self, deletion: &Deletion) -> Result<(), JournalError> {
        let path = self.directory.join(name_of(deletion));
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(during("remove", &path)(error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Lists the entry files, excluding temporary ones.
    fn paths(&self) -> Result<Vec<PathBuf>, JournalError> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(during("read", &self.directory))?,
        };
        let mut paths = Vec::new();
        for entry in entries {
            let entry = entry.map_err(during("read", &self.directory))?;
            if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                paths.push(entry.path());
            }
        }
        paths.sort_unstable();
        Ok(paths)
    }

    fn sync(&self) -> Result<(), JournalError> {
        let synced = File::open(&self.directory).and_then(|directory| directory.sync_all());
        synced.map_err(during("sync", &self.directory))
    }
}

/// Returns an entry's file name. It is unambiguous because a container ID cannot contain `@`.
fn name_of(deletion: &Deletion) -> String {
    format!("{}@{}", deletion.container_id, deletion.ifname)
}

fn read_entry(path: &Path) -> Result<Deletion, JournalError> {
    let mut text = Vec::new();
    let file = File::open(path).map_err(during("open", path))?;
    file.take(ENTRY_LEN_MAX).read_to_end(&mut text).map_err(during("read", path))?;
    let damaged = |why: String| JournalError::Damaged { path: path.to_owned(), why };
    let deletion: Deletion =
        serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
    let name = name_of(&deletion);
    if path.file_name().is_some_and(|file| file == name.as_str()) {
        Ok(deletion)
    } else {
        Err(damaged(format!("its content refers to {name:.100}")))
    }
}

fn during(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> JournalError {
    let path = path.to_owned();
    move |cause| JournalError::Io { action, path, cause }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn deletion(id: &str) -> Deletion {
        Deletion { container_id: id.into(), ifname: "eth0".into() }
    }

    fn journal(directory: &tempfile::TempDir) -> Journal {
        Journal::beside(&directory.path().join("run/weftd.sock"))
    }

    #[test]
    fn entry_is_listed_until_done() {
        let directory = tempfile::tempdir().unwrap();
        let journal = journal(&directory);
        assert_eq!(journal.read().unwrap().0, []);
        journal.done(&deletion("never")).unwrap();
        for id in ["b", "a", "b"] {
            journal.note(&deletion(id)).unwrap();
        }
        let (noted, faults) = journal.read().unwrap();
        assert_eq!((noted, faults.len()), (vec![deletion("a"), deletion("b")], 0));
        let mode = fs::metadata(journal.directory()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        journal.done(&deletion("a")).unwrap();
        assert_eq!(journal.read().unwrap().0, [deletion("b")]);
    }

    #[test]
    fn partial_write_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let journal = journal(&directory);
        journal.note(&deletion("a")).unwrap();
        let whole = fs::read(journal.directory().join("a@eth0")).unwrap();
        for len in 0..=whole.len() {
            // The plugin was killed while writing, or before the rename.
            fs::write(journal.directory().join(".b@eth0.77.new"), &whole[..len]).unwrap();
            assert_eq!(journal.read().unwrap().0, [deletion("a")]);
            // A retry succeeds.
            journal.note(&deletion("b")).unwrap();
            assert_eq!(journal.read().unwrap().0, [deletion("a"), deletion("b")]);
            journal.done(&deletion("b")).unwrap();
        }
    }

    #[test]
    fn damaged_entry_is_reported_and_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let journal = journal(&directory);
        journal.note(&deletion("a")).unwrap();
        let whole = fs::read(journal.directory().join("a@eth0")).unwrap();
        fs::write(journal.directory().join("c@eth0"), &whole).unwrap();
        fs::write(journal.directory().join("d@eth0"), "{").unwrap();
        let (noted, faults) = journal.read().unwrap();
        assert_eq!(noted, [deletion("a")]);
        assert_eq!(faults.len(), 2);
        assert!(faults[0].to_string().contains("refers to a@eth0"), "{}", faults[0]);
    }

    #[test]
    fn limits_are_enforced() {
        let directory = tempfile::tempdir().unwrap();
        let journal = journal(&directory);
        let long = journal.note(&deletion(&"x".repeat(NAME_LEN_MAX)));
        assert!(matches!(long, Err(JournalError::TooLong)));
        journal.note(&deletion("a")).unwrap();
        for n in 1..ENTRIES_MAX {
            File::create(journal.directory().join(format!("n{n}@eth0"))).unwrap();
        }
        assert!(matches!(journal.note(&deletion("b")), Err(JournalError::Full(_))));
        journal.note(&deletion("a")).unwrap();
    }
}
