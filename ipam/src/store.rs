//! Crash-safe storage: a checksummed JSON snapshot followed by a journal.
//!
//! A change is on disk before it is acknowledged, and after a crash the file holds either the old
//! or the new state. Most changes take one disk write to the preallocated journal space:
//!
//! ```text
//! {                             snapshot
//!   ...
//! }
//! #crc32 xxxxxxxx room 16384    checksum of the snapshot; journal size in bytes
//! {...} #crc32 xxxxxxxx         a change; its checksum is chained to the previous one
//!                               padding (spaces)
//! ```
//!
//! The file is rewritten on the first change after startup and when the journal is full:
//!
//! 1. the new text goes to `FILE.new`, mode 0600
//! 2. that file is fsynced
//! 3. it is renamed over `FILE`
//! 4. the directory is fsynced
//!
//! A bad checksum on the last change indicates a torn write. That change was never acknowledged and
//! is discarded. Any other mismatch is reported as corruption.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum file size to read, in bytes. An allocation takes about 600. The limit keeps a wrong path
/// (a device, a disk image) from exhausting memory.
const FILE_LEN_MAX: u64 = 64 << 20;

const CHECKSUM_PREFIX: &str = "#crc32 ";

/// Journal size in bytes. A change takes about 600.
const ROOM: usize = 16 << 10;

/// A storage error. Each variant includes the path.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A system call failed. Nothing was acknowledged.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        cause: io::Error,
    },
    /// Another process has the file open.
    #[error(
        "{} is in use by another process: a second weftd with the same state directory? \
         Stop it, or give this one a directory of its own",
        path.display()
    )]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The file is torn, was changed by hand, or the disk has failed.
    #[error(
        "{} is damaged ({why}). It records the pod addresses of this node; starting without it could \
         allocate an address twice. Restore it from a backup, or reboot the node; or, if no pods are \
         running on this node, move it away with `mv {} {}.damaged` and start again",
        path.display(), path.display(), path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
}

/// A state file, locked exclusively by this process.
#[derive(Debug)]
pub struct Store {
    path: PathBuf,
    new_path: PathBuf,
    directory: PathBuf,
    /// Free journal space; `None` if the next change must rewrite the file.
    room: Option<Room>,
    /// Holds the lock for the store's lifetime. The kernel releases it when the process exits.
    /// `None` for a read-only store.
    lock: Option<File>,
    #[cfg(test)]
    pub(crate) crash: Option<Crash>,
}

/// The unused part of the journal.
#[derive(Debug)]
struct Room {
    file: File,
    at: u64,
    len: usize,
    /// The checksum of the previous entry.
    checksum: u32,
}

impl Store {
    /// Locks `path`, which need not exist, and creates its directory if missing.
    ///
    /// # Errors
    /// Fails if another process holds the lock or the directory is unusable.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let mut store = Self::read_only(path);
        fs::create_dir_all(&store.directory).map_err(during("create", &store.directory))?;
        let lock_path = with_suffix(path, ".lock");
        let lock = OpenOptions::new()
            .create(true)
            .write(true)
            .truncate(false)
            .mode(0o600)
            .open(&lock_path)
            // flock(2) needs no write access, so the state stays usable on a read-only file system.
            .or_else(|error| match error.kind() == io::ErrorKind::ReadOnlyFilesystem {
                true => File::open(&lock_path).map_err(|_| error),
                false => Err(error),
            })
            .map_err(during("open", &lock_path))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(StoreError::Locked { path: lock_path });
            }
            Err(errno) => return Err(during("lock", &lock_path)(errno.into())),
        }
        store.lock = Some(lock);
        Ok(store)
    }

    /// Opens `path` without its lock. Writes fail with [`StoreError::Locked`].
    pub(crate) fn read_only(path: &Path) -> Self {
        let directory = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
            _ => PathBuf::from("."),
        };
        Self {
            path: path.to_owned(),
            new_path: with_suffix(path, ".new"),
            directory,
            room: None,
            lock: None,
            #[cfg(test)]
            crash: None,
        }
    }

    /// The file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the snapshot and the journaled changes in order; `None` if the file does not exist.
    ///
    /// # Errors
    /// Returns [`StoreError::Damaged`] unless the file is a valid result of [`Store::write`] and
    /// [`Store::update`].
    pub fn read<T: DeserializeOwned, C: DeserializeOwned>(
        &self,
    ) -> Result<Option<(T, Vec<C>)>, StoreError> {
        let file = match File::open(&self.path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(during("open", &self.path)(error)),
        };
        let mut bytes = Vec::new();
        let mut limited = file.take(FILE_LEN_MAX + 1);
        limited.read_to_end(&mut bytes).map_err(during("read", &self.path))?;
        decode(&bytes).map(Some).map_err(|why| StoreError::Damaged { path: self.path.clone(), why })
    }

    /// Durably appends `change`, or rewrites the file with the resulting `state`.
    ///
    /// # Errors
    /// Fails on an I/O error. The file then holds either the old or the new state.
    pub fn update<T: Serialize, C: Serialize>(
        &mut self,
        change: &C,
        state: impl FnOnce() -> T,
    ) -> Result<(), StoreError> {
        // A failed write leaves the journal undefined, so `room` is restored only on success.
        let Some(mut room) = self.room.take().filter(|room| self.is_in_place(room)) else {
            return self.write(&state());
        };
        let (line, checksum) =
            encode_change(change, room.checksum).map_err(during("encode", &self.path))?;
        // The last byte is the newline that ends the padding.
        if line.len() >= room.len {
            return self.write(&state());
        }
        room.file.write_all_at(&line, room.at).map_err(during("write", &self.path))?;
        self.step_in_room(&room, line.len())?;
        room.file.sync_data().map_err(during("sync", &self.path))?;
        room.at += line.len() as u64;
        room.len -= line.len();
        room.checksum = checksum;
        self.room = Some(room);
        Ok(())
    }

    /// Returns whether the open file is still the one at the path. An operator may have replaced
    /// it.
    fn is_in_place(&self, room: &Room) -> bool {
        let identity = |found: fs::Metadata| (found.dev(), found.ino());
        let here = fs::metadata(&self.path).map(identity);
        here.is_ok_and(|here| room.file.metadata().is_ok_and(|open| identity(open) == here))
    }

    /// Durably rewrites the file with a snapshot of `state`.
    ///
    /// # Errors
    /// Fails on an I/O error. The old file remains, unless only the final directory sync failed.
    pub fn write<T: Serialize>(&mut self, state: &T) -> Result<(), StoreError> {
        if self.lock.is_none() {
            return Err(StoreError::Locked { path: with_suffix(&self.path, ".lock") });
        }
        self.room = None;
        let (bytes, checksum) = encode(state).map_err(during("encode", &self.path))?;
        self.remove_leftover()?;
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&self.new_path)
            .map_err(during("create", &self.new_path))?;
        self.step(Step::Create, &mut file, &bytes)?;
        file.write_all(&bytes).map_err(during("write", &self.new_path))?;
        self.step(Step::Write, &mut file, &bytes)?;
        file.sync_all().map_err(during("sync", &self.new_path))?;
        self.step(Step::Sync, &mut file, &bytes)?;
        fs::rename(&self.new_path, &self.path).map_err(during("rename to", &self.path))?;
        self.step(Step::Rename, &mut file, &bytes)?;
        File::open(&self.directory)
            .and_then(|directory| directory.sync_all())
            .map_err(during("sync", &self.directory))?;
        let at = (bytes.len() - ROOM) as u64;
        self.room = Some(Room { file, at, len: ROOM, checksum });
        Ok(())
    }

    /// Removes what an interrupted write left behind.
    fn remove_leftover(&self) -> Result<(), StoreError> {
        match fs::remove_file(&self.new_path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(during("remove", &self.new_path)(error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Fault injection point for tests.
    #[cfg(not(test))]
    #[allow(clippy::unused_self, clippy::unnecessary_wraps)]
    fn step(&self, _done: Step, _file: &mut File, _bytes: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Fault injection point for journal writes, where unsynced data may be partly on disk.
    #[cfg(not(test))]
    #[allow(clippy::unused_self, clippy::unnecessary_wraps)]
    fn step_in_room(&self, _room: &Room, _len: usize) -> Result<(), StoreError> {
        Ok(())
    }

    #[cfg(test)]
    fn step_in_room(&mut self, room: &Room, len: usize) -> Result<(), StoreError> {
        let Some(crash) = self.crash.take() else { return Ok(()) };
        if matches!(crash.after, Step::Create | Step::Write) {
            let kept = len * usize::from(crash.kept_percent.min(100)) / 100;
            room.file.write_all_at(&vec![b' '; len - kept], room.at + kept as u64).unwrap();
        }
        Err(during("crash during the change of", &self.path)(io::Error::other("power cut")))
    }

    #[cfg(test)]
    fn step(&mut self, done: Step, file: &mut File, bytes: &[u8]) -> Result<(), StoreError> {
        let Some(crash) = self.crash.take_if(|crash| crash.after == done) else { return Ok(()) };
        if matches!(done, Step::Create | Step::Write) {
            // Not synced yet: any part of it may have reached the disk.
            let kept = bytes.len() * usize::from(crash.kept_percent.min(100)) / 100;
            file.set_len(0).unwrap();
            rustix::fs::seek(&*file, rustix::fs::SeekFrom::Start(0)).unwrap();
            file.write_all(&bytes[..kept]).unwrap();
        }
        Err(during("crash during the write of", &self.path)(io::Error::other("power cut")))
    }
}

/// The steps of a write, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// `FILE.new` exists.
    Create,
    /// Its text is written.
    Write,
    /// It is synced.
    Sync,
    /// It has been renamed over `FILE`.
    Rename,
}

/// A simulated power failure.
#[cfg(test)]
#[derive(Debug, Clone, Copy)]
pub(crate) struct Crash {
    pub(crate) after: Step,
    /// How much of an unsynced file reached the disk.
    pub(crate) kept_percent: u8,
}

/// Returns the file content, including an empty journal, and the snapshot's checksum.
fn encode<T: Serialize>(state: &T) -> io::Result<(Vec<u8>, u32)> {
    let mut bytes = serde_json::to_vec_pretty(state)?;
    bytes.push(b'\n');
    let checksum = crc32fast::hash(&bytes);
    writeln!(bytes, "{CHECKSUM_PREFIX}{checksum:08x} room {ROOM}")?;
    bytes.resize(bytes.len() + ROOM - 1, b' ');
    bytes.push(b'\n');
    Ok((bytes, checksum))
}

/// Returns the journal line for a change and its checksum, chained to `before`.
fn encode_change<C: Serialize>(change: &C, before: u32) -> io::Result<(Vec<u8>, u32)> {
    let mut line = serde_json::to_vec(change)?;
    let checksum = crc32_append(before, &line);
    writeln!(line, " {CHECKSUM_PREFIX}{checksum:08x}")?;
    Ok((line, checksum))
}

fn decode<T: DeserializeOwned, C: DeserializeOwned>(bytes: &[u8]) -> Result<(T, Vec<C>), String> {
    if u64::try_from(bytes.len()).is_ok_and(|len| len > FILE_LEN_MAX) {
        return Err(format!("larger than {FILE_LEN_MAX} bytes"));
    }
    // No line of the JSON begins like this.
    let prefix = format!("\n{CHECKSUM_PREFIX}").into_bytes();
    let end = bytes.windows(prefix.len()).position(|window| window == prefix);
    let missing =
        || format!("the checksum line is missing after {} bytes: truncated?", bytes.len());
    let (body, rest) = bytes.split_at(end.ok_or_else(missing)? + 1);
    let line_len = rest.iter().position(|byte| *byte == b'\n').ok_or_else(missing)?;
    let (line, room) = (&rest[CHECKSUM_PREFIX.len()..line_len], &rest[line_len + 1..]);
    let found = crc32fast::hash(body);
    let expected = format!("{found:08x} room {}", room.len());
    // Accept the older format, which has no journal.
    let is_old = room.is_empty() && line == format!("{found:08x}").as_bytes();
    if line != expected.as_bytes() && !is_old {
        let line = String::from_utf8_lossy(line);
        return Err(format!(
            "expected checksum line `{expected}`, found `{line:.64}`: modified or truncated?"
        ));
    }
    let state = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    Ok((state, decode_changes(room, found)?))
}

fn decode_changes<C: DeserializeOwned>(room: &[u8], before: u32) -> Result<Vec<C>, String> {
    let (mut changes, mut checksum, mut rest) = (Vec::new(), before, room);
    while let Some(len) = rest.iter().position(|byte| *byte == b'\n') {
        // A space, the checksum's prefix, and the checksum.
        let suffix_at = len.saturating_sub(1 + CHECKSUM_PREFIX.len() + 8);
        let (change, suffix) = rest[..len].split_at(suffix_at);
        let next = crc32_append(checksum, change);
        if suffix != format!(" {CHECKSUM_PREFIX}{next:08x}").as_bytes() {
            break;
        }
        changes.push(serde_json::from_slice(change).map_err(|error| error.to_string())?);
        (checksum, rest) = (next, &rest[len + 1..]);
    }
    // Only the padding line and at most one torn change may remain.
    let lines = rest.iter().filter(|byte| **byte == b'\n').count();
    let prefix = CHECKSUM_PREFIX.as_bytes();
    let checksums = rest.windows(prefix.len()).filter(|window| *window == prefix).count();
    if lines > 2 || checksums > 1 {
        return Err(format!(
            "journal entry {} is corrupt and is not the last entry",
            changes.len()
        ));
    }
    Ok(changes)
}

/// Continues the checksum `before` over `bytes`.
fn crc32_append(before: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(before);
    hasher.update(bytes);
    hasher.finalize()
}

fn during(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_owned();
    move |cause| StoreError::Io { action, path, cause }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::fs::PermissionsExt;

    use proptest::prelude::*;

    use super::*;

    type State = BTreeMap<String, u32>;

    fn state(value: u32) -> State {
        (0..20).map(|key| (format!("key-{key}"), value)).collect()
    }

    /// Reads the snapshot and the changes, which are numbers in these tests.
    fn read(store: &Store) -> Result<Option<(State, Vec<u32>)>, StoreError> {
        store.read()
    }

    /// A file with a state and two changes.
    fn written(directory: &tempfile::TempDir) -> (PathBuf, Store) {
        let path = directory.path().join("deep/state.json");
        let mut store = Store::open(&path).unwrap();
        store.write(&state(1)).unwrap();
        for change in [7, 8] {
            store.update(&change, || -> State { panic!("there is room") }).unwrap();
        }
        (path, store)
    }

    #[test]
    fn round_trip_with_private_mode_and_no_leftover() {
        let directory = tempfile::tempdir().unwrap();
        let (path, store) = written(&directory);
        assert_eq!(read(&store).unwrap(), Some((state(1), vec![7, 8])));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!path.with_file_name("state.json.new").exists());
        drop(store);
        let mut store = Store::open(&path).unwrap();
        store.update(&9, || state(2)).unwrap();
        assert_eq!(read(&store).unwrap(), Some((state(2), vec![])), "rewritten after startup");
        let empty = Store::open(&path.with_file_name("other.json")).unwrap();
        assert_eq!(read(&empty).unwrap(), None);
    }

    #[test]
    fn full_journal_triggers_rewrite() {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut store) = written(&directory);
        let len = fs::metadata(&path).unwrap().len();
        let mut wholes = 0;
        for change in 0..2000 {
            let whole = || {
                wholes += 1;
                state(change)
            };
            store.update(&change, whole).unwrap();
            let (found, changes) = read(&store).unwrap().unwrap();
            assert_eq!(changes.last().copied().unwrap_or_else(|| found["key-0"]), change);
        }
        assert!((1..10).contains(&wholes), "{wholes}");
        assert!(fs::metadata(&path).unwrap().len() < len + 100, "it does not grow");
    }

    #[test]
    fn replaced_file_is_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut store) = written(&directory);
        let copy = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, copy).unwrap();
        store.update(&9, || state(2)).unwrap();
        assert_eq!(read(&store).unwrap(), Some((state(2), vec![])));
    }

    #[test]
    fn lock_is_exclusive_until_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let first = Store::open(&path).unwrap();
        assert!(matches!(Store::open(&path), Err(StoreError::Locked { .. })));
        drop(first);
        Store::open(&path).unwrap();
    }

    #[test]
    fn truncated_file_is_rejected_with_advice() {
        let directory = tempfile::tempdir().unwrap();
        let (path, store) = written(&directory);
        let whole = fs::read(&path).unwrap();
        for len in (0..whole.len() - ROOM + 200).chain([whole.len() - 1]) {
            fs::write(&path, &whole[..len]).unwrap();
            let error = read(&store).unwrap_err();
            assert!(matches!(error, StoreError::Damaged { .. }), "cut at {len}: {error}");
            assert!(error.to_string().contains("mv "), "{error}");
        }
    }

    #[test]
    fn file_without_journal_is_loaded() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let mut store = Store::open(&path).unwrap();
        let body = serde_json::to_string_pretty(&state(1)).unwrap() + "\n";
        let sum = crc32fast::hash(body.as_bytes());
        fs::write(&path, format!("{body}#crc32 {sum:08x}\n")).unwrap();
        assert_eq!(read(&store).unwrap(), Some((state(1), vec![])));
        store.update(&7, || state(2)).unwrap();
        assert_eq!(read(&store).unwrap(), Some((state(2), vec![])));
        fs::write(&path, format!("{body}#crc32 {:08x}\n", sum ^ 1)).unwrap();
        assert!(matches!(read(&store), Err(StoreError::Damaged { .. })));
    }

    #[test]
    fn zeroed_file_is_rejected() {
        // What some file systems leave after a power cut.
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let store = Store::open(&path).unwrap();
        fs::write(&path, vec![0; 4096]).unwrap();
        assert!(matches!(read(&store), Err(StoreError::Damaged { .. })));
    }

    proptest! {
        #[test]
        fn bit_flip_is_rejected_unless_in_last_change(
            at in any::<prop::sample::Index>(),
            bit in 0_u8..8,
        ) {
            let directory = tempfile::tempdir().unwrap();
            let (path, store) = written(&directory);
            let mut bytes = fs::read(&path).unwrap();
            let at = at.index(bytes.len() - ROOM + 100);
            bytes[at] ^= 1 << bit;
            fs::write(&path, bytes).unwrap();
            if let Ok(found) = read(&store) {
                let (found, changes) = found.unwrap();
                prop_assert_eq!(found, state(1));
                prop_assert!([&[7][..], &[7, 8]].contains(&&*changes), "{:?}", changes);
            }
        }

        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(decode::<State, u32>(&bytes).is_err());
            let _ = decode_changes::<u32>(&bytes, 0);
        }

        #[test]
        fn crash_during_rewrite_is_atomic(
            after in prop::sample::select(vec![Step::Create, Step::Write, Step::Sync, Step::Rename]),
            kept_percent in 0_u8..=100,
        ) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("state.json");
            let mut store = Store::open(&path).unwrap();
            store.write(&state(1)).unwrap();
            store.crash = Some(Crash { after, kept_percent });
            prop_assert!(store.write(&state(2)).is_err());
            drop(store);
            let mut store = Store::open(&path).unwrap();
            let expected = if after == Step::Rename { state(2) } else { state(1) };
            prop_assert_eq!(read(&store).unwrap(), Some((expected, vec![])));
            store.write(&state(3)).unwrap();
            prop_assert_eq!(read(&store).unwrap(), Some((state(3), vec![])));
        }

        #[test]
        fn crash_during_append_is_atomic(
            after in prop::sample::select(vec![Step::Write, Step::Sync]),
            kept_percent in 0_u8..=100,
        ) {
            let directory = tempfile::tempdir().unwrap();
            let (_, mut store) = written(&directory);
            store.crash = Some(Crash { after, kept_percent });
            prop_assert!(store.update(&9, || state(2)).is_err());
            let (found, changes) = read(&store).unwrap().unwrap();
            prop_assert_eq!(found, state(1));
            let is_in = after == Step::Sync || kept_percent == 100;
            prop_assert_eq!(changes, if is_in { vec![7, 8, 9] } else { vec![7, 8] });
            // After a failed append, the next change rewrites the file.
            store.update(&10, || state(3)).unwrap();
            prop_assert_eq!(read(&store).unwrap(), Some((state(3), vec![])));
        }
    }
}
