//! Storage for a request body: in memory if it is small, otherwise in a temporary file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};

use super::wire::BODY_READ;

/// Maximum number of bytes of one body that are kept in memory.
const MEMORY_MAX: usize = 64 << 10;

/// Maximum number of bytes in all temporary files.
const DISK_MAX: u64 = 1 << 30;

/// The number of bytes in all temporary files.
#[derive(Debug, Clone, Default)]
pub(super) struct DiskUse(Arc<AtomicU64>);

/// The start of a body in a file, and the rest in memory.
#[derive(Debug)]
pub(super) struct Spool {
    file: Option<File>,
    file_len: u64,
    memory: Vec<u8>,
    disk: DiskUse,
}

impl Spool {
    pub(super) fn new(disk: DiskUse) -> Self {
        Self { file: None, file_len: 0, memory: Vec::new(), disk }
    }

    pub(super) fn len(&self) -> u64 {
        self.file_len + self.memory.len() as u64
    }

    /// Adds data. After an error it is stored too, but no more should follow.
    pub(super) fn push(&mut self, data: &[u8]) -> io::Result<()> {
        self.memory.extend_from_slice(data);
        if self.memory.len() <= MEMORY_MAX {
            return Ok(());
        }
        let len = self.memory.len() as u64;
        let is_full = self.disk.0.fetch_add(len, Ordering::Relaxed) + len > DISK_MAX;
        let written = if is_full { Err(io::ErrorKind::QuotaExceeded.into()) } else { self.write() };
        if written.is_ok() {
            self.file_len += len;
            self.memory.clear();
        } else {
            self.disk.0.fetch_sub(len, Ordering::Relaxed);
        }
        written
    }

    fn write(&mut self) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            // It has no name, so it disappears with the request, even after a crash.
            None => self.file.insert(File::from(rustix::fs::open(
                std::env::temp_dir(),
                OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC,
                Mode::RUSR | Mode::WUSR,
            )?)),
        };
        file.write_all_at(&self.memory, self.file_len)
    }

    /// Returns some of the data from `offset`, which must be below the length.
    pub(super) fn read(&self, offset: u64) -> io::Result<Bytes> {
        let Some(file) = self.file.as_ref().filter(|_| offset < self.file_len) else {
            return Ok(Bytes::copy_from_slice(&self.memory));
        };
        let left = usize::try_from(self.file_len - offset).unwrap_or(usize::MAX);
        let mut data = vec![0; left.min(BODY_READ)];
        file.read_exact_at(&mut data, offset).map(|()| data.into())
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.disk.0.fetch_sub(self.file_len, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_stays_whole_when_the_disk_limit_is_reached() {
        let disk = DiskUse(Arc::new(AtomicU64::new(DISK_MAX - 200_000)));
        let (mut spool, mut sent) = (Spool::new(disk.clone()), Vec::new());
        for byte in 0..=u8::MAX {
            sent.extend([byte; 10_000]);
            if spool.push(&[byte; 10_000]).is_err() {
                break;
            }
        }
        assert_eq!((spool.file_len, spool.len()), (140_000, 210_000));
        let mut read = Vec::new();
        while read.len() < sent.len() {
            read.extend(spool.read(read.len() as u64).unwrap());
        }
        assert!(read == sent);
        drop(spool);
        assert_eq!(disk.0.load(Ordering::Relaxed), DISK_MAX - 200_000);
    }
}
