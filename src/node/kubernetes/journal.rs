//! The files with the changes since the snapshot of the objects.
//!
//! A change is appended before it takes effect. When a new snapshot begins, the file becomes the previous
//! one, which is deleted once that snapshot is on disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use conf::cluster::Change;
use conf::source::kubernetes::journal;
use conf::source::kubernetes::snapshot::{LEN_MAX, Snapshot};

const CURRENT: &str = "kubernetes-journal";
const PREVIOUS: &str = "kubernetes-journal.old";

/// The journal in a state directory.
#[derive(Debug, Clone)]
pub(crate) struct Journal {
    dir: PathBuf,
}

impl Journal {
    pub(crate) fn new(state: &Path) -> Self {
        Self { dir: state.to_owned() }
    }

    /// Brings a snapshot up to date. Returns the number of changes that are damaged.
    pub(crate) fn replay(&self, snapshot: &mut Snapshot) -> io::Result<usize> {
        let mut bytes = Vec::new();
        for name in [PREVIOUS, CURRENT] {
            if let Some(file) = if_present(File::open(self.dir.join(name)))? {
                file.take(LEN_MAX as u64).read_to_end(&mut bytes)?;
            }
        }
        Ok(journal::replay(snapshot, &bytes))
    }

    pub(crate) fn append(&self, changes: &[Change], unix_s: u64) -> io::Result<()> {
        let bytes = journal::encode(changes, unix_s)?;
        let mut file =
            File::options().append(true).create(true).mode(0o600).open(self.dir.join(CURRENT))?;
        if file.metadata()?.len() + bytes.len() as u64 > LEN_MAX as u64 {
            return Err(io::Error::other(format!("the changes exceed {} MB", LEN_MAX >> 20)));
        }
        file.write_all(&bytes)
    }

    /// Sets aside the changes that the next snapshot will contain, unless the last one has failed.
    pub(super) fn rotate(&self) -> io::Result<()> {
        let previous = self.dir.join(PREVIOUS);
        if !previous.try_exists()? {
            if_present(fs::rename(self.dir.join(CURRENT), previous))?;
        }
        Ok(())
    }

    /// Deletes those changes.
    pub(super) fn discard_previous(&self) -> io::Result<()> {
        if_present(fs::remove_file(self.dir.join(PREVIOUS))).map(drop)
    }

    /// Deletes all changes, after a final snapshot.
    pub(super) fn discard(&self) -> io::Result<()> {
        self.discard_previous()?;
        if_present(fs::remove_file(self.dir.join(CURRENT))).map(drop)
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use conf::cluster::parse::parse;

    use super::*;

    #[test]
    fn a_change_stays_until_a_snapshot_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::new(dir.path());
        let add = |name: &str| {
            let text = format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}");
            journal.append(&[Change::Set(parse(&text).accepted.remove(0).object)], 1).unwrap();
        };
        let names = || {
            let mut snapshot =
                Snapshot { network: String::new(), taken_unix_s: 1, objects: Vec::new() };
            assert_eq!(journal.replay(&mut snapshot).unwrap(), 0);
            String::from_iter(
                snapshot.objects.iter().map(|object| object.key().id.name.to_string()),
            )
        };

        // The first snapshot fails.
        for name in ["a", "b"] {
            add(name);
            journal.rotate().unwrap();
        }
        assert_eq!(names(), "ab");

        journal.discard_previous().unwrap();
        assert_eq!(names(), "b");
        journal.discard().unwrap();
        assert_eq!(names(), "");
    }
}
