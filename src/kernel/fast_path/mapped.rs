//! An eBPF array that is mapped into the daemon's memory.

// mmap has no safe form.
#![allow(unsafe_code)]

use std::ops::Deref;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::AtomicU64;

use anyhow::{Context as _, Result, ensure};
use aya::maps::MapData;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// The words of an array, which programs read and write concurrently.
#[derive(Debug)]
pub(super) struct Mapped {
    first: NonNull<AtomicU64>,
    len: usize,
}

// SAFETY: the mapping is owned, and is only accessed through atomics.
unsafe impl Send for Mapped {}
// SAFETY: as above.
unsafe impl Sync for Mapped {}

impl Mapped {
    /// Maps an array of `len` words.
    pub(super) fn new(map: &MapData, len: usize) -> Result<Self> {
        let (info, bytes) = (map.info()?, len * size_of::<u64>());
        let found = u64::from(info.max_entries()) * u64::from(info.value_size());
        ensure!(found == bytes as u64, "an eBPF array has {found} bytes instead of {bytes}");
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: with a null hint, the kernel picks an unused address range.
        let at = unsafe { mmap(null_mut(), bytes, access, MapFlags::SHARED, map.fd(), 0) };
        let first = NonNull::new(at.context("cannot map an eBPF array")?.cast());
        Ok(Self { first: first.context("an eBPF array was mapped at address 0")?, len })
    }
}

impl Deref for Mapped {
    type Target = [AtomicU64];

    fn deref(&self) -> &[AtomicU64] {
        // SAFETY: `first` is page-aligned, and `len` words stay mapped while `self` lives.
        unsafe { std::slice::from_raw_parts(self.first.as_ptr(), self.len) }
    }
}

impl Drop for Mapped {
    fn drop(&mut self) {
        // SAFETY: the mapping has this length and is no longer borrowed.
        let unmapped = unsafe { munmap(self.first.as_ptr().cast(), self.len * size_of::<u64>()) };
        debug_assert!(unmapped.is_ok(), "{unmapped:?}");
    }
}
