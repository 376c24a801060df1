//! Atomic, crash-safe file replacement.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::error::Error;

/// Replaces the file at `path`: writes and syncs a temporary file, renames it, and syncs the
/// directory.
///
/// # Errors
/// Fails on an I/O error. The old file remains, unless only the final directory sync failed.
pub fn write(path: &Path, content: &[u8]) -> Result<(), Error> {
    write_with_mode(path, content, 0o666)
}

/// Like [`write()`], with permissions `mode`, which apply before any content is written.
///
/// # Errors
/// See [`write()`].
pub fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> Result<(), Error> {
    replace(path, content, mode, File::sync_all)
        .map_err(|cause| Error::WriteState { path: path.to_owned(), cause })
}

/// Like [`write()`] without waiting for the disk, for a file that means nothing after a boot.
///
/// # Errors
/// Fails on an I/O error. The old file remains.
pub fn write_volatile(path: &Path, content: &[u8]) -> Result<(), Error> {
    replace(path, content, 0o666, |_| Ok(()))
        .map_err(|cause| Error::WriteState { path: path.to_owned(), cause })
}

fn replace(
    path: &Path,
    content: &[u8],
    mode: u32,
    sync: fn(&File) -> io::Result<()>,
) -> io::Result<()> {
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    fs::create_dir_all(directory)?;
    let beside = beside(path);
    // A leftover from an interrupted write may have other permissions.
    match fs::remove_file(&beside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&beside)?;
    file.write_all(content)?;
    sync(&file)?;
    fs::rename(&beside, path)?;
    sync(&File::open(directory)?)
}

fn beside(path: &Path) -> PathBuf {
    let mut name = path.file_name().map_or_else(OsString::new, OsString::from);
    name.push(".new");
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/state");
        write(&path, b"one").unwrap();
        write(&path, b"two").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn failure_names_the_file() {
        let error = write(Path::new("/proc/nowhere/state"), b"x").unwrap_err();
        assert!(error.to_string().contains("/proc/nowhere/state"), "{error}");
    }
}
