//! The file in which the state is kept: JSON for people, checksums for machines.
//!
//! A change is on disk before it is acknowledged, and whatever happens the file holds the state before it or after it.
//! Most changes are written behind the state, into room that the file has for them, and take one write to the disk:
//!
//! ```text
//! {                             the state, as it was when the file was written
//!   ...
//! }
//! #crc32 xxxxxxxx room 16384    over every byte before; how many bytes follow
//! {...} #crc32 xxxxxxxx         a change, with a checksum over it and the one before
//!                               blanks
//! ```
//!
//! The first change after a start, and one that there is no room for, writes the file anew:
//!
//! 1. the new text goes to `FILE.new`, mode 0600
//! 2. that file is fsynced
//! 3. it is renamed over `FILE`
//! 4. the directory is fsynced
//!
//! A last change whose checksum is wrong is one that the power went away under: nobody was told of it, and it is left out.
//! Anything else that is wrong is damage, and refused.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Largest file that is read, in bytes. An allocation takes about 600; the limit keeps a wrong path
/// (a device, a disk image) from filling the memory.
const FILE_LEN_MAX: u64 = 64 << 20;

const CHECKSUM_PREFIX: &str = "#crc32 ";

/// Room for changes, in bytes. One takes about 600.
const ROOM: usize = 16 << 10;

/// What can go wrong with the file. Each variant names it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A system call failed. Nothing was acknowledged.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// What was being done.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The kernel's answer.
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
        "{} is damaged ({why}). It says which addresses the pods of this node hold; starting without \
         it could give an address twice. Restore it from a backup; or, when no pod of this node runs \
         any more (for example after a reboot), move it away with `mv {} {}.damaged` and start again",
        path.display(), path.display(), path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
}

/// One file, held by one process.
#[derive(Debug)]
pub struct Store {
    path: PathBuf,
    new_path: PathBuf,
    directory: PathBuf,
    /// Where the next change goes; `None` when the whole has to be written first.
    room: Option<Room>,
    /// Holds the lock as long as the store lives; the kernel lets go of it when the process dies.
    _lock: File,
    #[cfg(test)]
    pub(crate) crash: Option<Crash>,
}

/// The part of the file that is free for changes.
#[derive(Debug)]
struct Room {
    file: File,
    at: u64,
    len: usize,
    /// The checksum before.
    checksum: u32,
}

impl Store {
    /// Takes hold of `path`, which need not exist; its directory is created when missing.
    ///
    /// # Errors
    /// When another process holds it, or the directory cannot be used.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let directory = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
            _ => PathBuf::from("."),
        };
        fs::create_dir_all(&directory).map_err(during("create", &directory))?;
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
        Ok(Self {
            path: path.to_owned(),
            new_path: with_suffix(path, ".new"),
            directory,
            room: None,
            _lock: lock,
            #[cfg(test)]
            crash: None,
        })
    }

    /// The file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the state and what has changed since, in order; `None` when there is no file yet.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] when the file is not what [`Store::write`] and [`Store::update`] left.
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

    /// Writes a change, or the whole state that it leads to. When this returns, it is on disk.
    ///
    /// # Errors
    /// When a step fails. The file then holds the state before the change or after it.
    pub fn update<T: Serialize, C: Serialize>(
        &mut self,
        change: &C,
        state: impl FnOnce() -> T,
    ) -> Result<(), StoreError> {
        // Taken out: behind a change that failed there may be anything.
        let Some(mut room) = self.room.take().filter(|room| self.is_in_place(room)) else {
            return self.write(&state());
        };
        let (line, checksum) =
            encode_change(change, room.checksum).map_err(during("encode", &self.path))?;
        // The last byte ends the blanks.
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

    /// Whether the file that has the room is still the one at the path: a person may have put another one there.
    fn is_in_place(&self, room: &Room) -> bool {
        let identity = |found: fs::Metadata| (found.dev(), found.ino());
        let here = fs::metadata(&self.path).map(identity);
        here.is_ok_and(|here| room.file.metadata().is_ok_and(|open| identity(open) == here))
    }

    /// Writes the whole state. When this returns, it is on disk.
    ///
    /// # Errors
    /// When a step fails. The file is then the old one, or (if only the last step failed) the new one.
    pub fn write<T: Serialize>(&mut self, state: &T) -> Result<(), StoreError> {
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

    /// A place where a test can pull the plug.
    #[cfg(not(test))]
    #[allow(clippy::unused_self, clippy::unnecessary_wraps)]
    fn step(&self, _done: Step, _file: &mut File, _bytes: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    /// The same for a change. What is not synced yet may have reached the disk in part.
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
    /// It has taken the file's place.
    Rename,
}

/// A power cut that a test asks for.
#[cfg(test)]
#[derive(Debug, Clone, Copy)]
pub(crate) struct Crash {
    pub(crate) after: Step,
    /// How much of an unsynced file reached the disk.
    pub(crate) kept_percent: u8,
}

/// The file's text, with its room, and the checksum of the state.
fn encode<T: Serialize>(state: &T) -> io::Result<(Vec<u8>, u32)> {
    let mut bytes = serde_json::to_vec_pretty(state)?;
    bytes.push(b'\n');
    let checksum = crc32fast::hash(&bytes);
    writeln!(bytes, "{CHECKSUM_PREFIX}{checksum:08x} room {ROOM}")?;
    bytes.resize(bytes.len() + ROOM - 1, b' ');
    bytes.push(b'\n');
    Ok((bytes, checksum))
}

/// A change as a line, and its checksum, which goes on from the one before.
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
    let missing = || format!("the checksum line is missing after {} bytes: cut off?", bytes.len());
    let (body, rest) = bytes.split_at(end.ok_or_else(missing)? + 1);
    let line_len = rest.iter().position(|byte| *byte == b'\n').ok_or_else(missing)?;
    let (line, room) = (&rest[CHECKSUM_PREFIX.len()..line_len], &rest[line_len + 1..]);
    let found = crc32fast::hash(body);
    let expected = format!("{found:08x} room {}", room.len());
    // Files had no room for changes once, and are taken up as they are.
    let is_old = room.is_empty() && line == format!("{found:08x}").as_bytes();
    if line != expected.as_bytes() && !is_old {
        let line = String::from_utf8_lossy(line);
        return Err(format!(
            "it should say `{expected}`, and says `{line:.64}`: changed or cut off?"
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
    // The line that ends the blanks, and perhaps one that was being written.
    let lines = rest.iter().filter(|byte| **byte == b'\n').count();
    let prefix = CHECKSUM_PREFIX.as_bytes();
    let checksums = rest.windows(prefix.len()).filter(|window| *window == prefix).count();
    if lines > 2 || checksums > 1 {
        return Err(format!(
            "change {} behind the state is not the last, and wrong",
            changes.len()
        ));
    }
    Ok(changes)
}

/// Goes on from the checksum of what is before `bytes`.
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

    /// A state and the changes behind it, which are numbers here.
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
        assert_eq!(read(&store).unwrap(), Some((state(2), vec![])), "whole after a start");
        let empty = Store::open(&path.with_file_name("other.json")).unwrap();
        assert_eq!(read(&empty).unwrap(), None);
    }

    #[test]
    fn changes_go_on_when_there_is_no_room_left() {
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
    fn a_file_that_a_person_put_there_is_not_written_past() {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut store) = written(&directory);
        let copy = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, copy).unwrap();
        store.update(&9, || state(2)).unwrap();
        assert_eq!(read(&store).unwrap(), Some((state(2), vec![])));
    }

    #[test]
    fn a_second_holder_is_refused_until_the_first_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let first = Store::open(&path).unwrap();
        assert!(matches!(Store::open(&path), Err(StoreError::Locked { .. })));
        drop(first);
        Store::open(&path).unwrap();
    }

    #[test]
    fn every_cut_of_the_file_is_refused_and_says_what_to_do() {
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
    fn a_file_without_room_is_taken_up() {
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
    fn a_file_of_zeros_is_refused() {
        // What some file systems leave after a power cut.
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let store = Store::open(&path).unwrap();
        fs::write(&path, vec![0; 4096]).unwrap();
        assert!(matches!(read(&store), Err(StoreError::Damaged { .. })));
    }

    proptest! {
        #[test]
        fn a_changed_byte_is_refused_or_is_in_the_last_change(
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
        fn a_power_cut_leaves_the_old_or_the_new(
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
        fn a_power_cut_during_a_change_leaves_it_out_or_in(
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
            // Nothing is written behind what may be there.
            store.update(&10, || state(3)).unwrap();
            prop_assert_eq!(read(&store).unwrap(), Some((state(3), vec![])));
        }
    }
}
