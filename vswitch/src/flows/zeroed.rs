//! Arrays that the kernel zeroes lazily on first use. Under loom, boxed slices of its atomics are
//! used instead.

#[cfg(not(feature = "loom"))]
pub(super) use kernel::{Zeroed, buckets, counts, slots, words};
#[cfg(feature = "loom")]
pub(super) use model::{Zeroed, buckets, counts, slots, words};

#[cfg(not(feature = "loom"))]
mod kernel {
    // Uses mmap because a zeroed, cache-aligned `Box` touches all of its memory up front.
    #![allow(unsafe_code)]

    use std::ops::Deref;
    use std::ptr::{NonNull, null_mut};
    use std::slice;

    use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};
    use zerocopy::FromZeros;

    use crate::flows::slot::{Bucket, Slot};
    use crate::sync::{AtomicU32, AtomicU64};

    /// An array in its own anonymous mapping.
    #[derive(Debug)]
    pub(in crate::flows) struct Zeroed<T> {
        first: NonNull<T>,
        len: usize,
    }

    // SAFETY: it owns its elements, as `Box<[T]>` does.
    unsafe impl<T: Send> Send for Zeroed<T> {}
    // SAFETY: as above.
    unsafe impl<T: Sync> Sync for Zeroed<T> {}

    impl<T: FromZeros> Zeroed<T> {
        fn new(len: usize) -> Self {
            const {
                assert!(
                    align_of::<T>() <= 4096 && size_of::<T>() > 0,
                    "T must be nonempty and at most page-aligned"
                );
            };
            assert!(len > 0, "a mapping is not empty");
            let bytes = len.checked_mul(size_of::<T>()).expect("a table fits into memory");
            let access = ProtFlags::READ | ProtFlags::WRITE;
            // SAFETY: with a null hint, the kernel picks an unused address range.
            let at = unsafe { mmap_anonymous(null_mut(), bytes, access, MapFlags::PRIVATE) };
            let first = NonNull::new(at.expect("a table fits into memory").cast());
            Self { first: first.expect("the kernel maps nothing at 0"), len }
        }
    }

    impl<T> Deref for Zeroed<T> {
        type Target = [T];

        #[inline]
        fn deref(&self) -> &[T] {
            // SAFETY: `first` is page-aligned and `len` elements stay mapped while `self` lives.
            // They are valid because `new` requires `FromZeros`.
            unsafe { slice::from_raw_parts(self.first.as_ptr(), self.len) }
        }
    }

    impl<T> Drop for Zeroed<T> {
        fn drop(&mut self) {
            const { assert!(!std::mem::needs_drop::<T>()) };
            // SAFETY: the mapping has this length and is no longer borrowed.
            let unmapped = unsafe { munmap(self.first.as_ptr().cast(), self.len * size_of::<T>()) };
            debug_assert!(unmapped.is_ok(), "{unmapped:?}");
        }
    }

    pub(in crate::flows) fn words(len: usize) -> Zeroed<AtomicU64> {
        Zeroed::new(len)
    }

    pub(in crate::flows) fn counts(len: usize) -> Zeroed<AtomicU32> {
        Zeroed::new(len)
    }

    pub(in crate::flows) fn buckets(len: usize) -> Zeroed<Bucket> {
        Zeroed::new(len)
    }

    pub(in crate::flows) fn slots(len: usize) -> Zeroed<Slot> {
        Zeroed::new(len)
    }
}

#[cfg(feature = "loom")]
mod model {
    use crate::flows::cell::Cell;
    use crate::flows::slot::{Bucket, Slot, Track};
    use crate::sync::{AtomicU32, AtomicU64};

    pub(in crate::flows) type Zeroed<T> = Box<[T]>;

    fn word() -> AtomicU64 {
        AtomicU64::new(0)
    }

    fn track() -> Track {
        Track { packets: word(), bytes: word(), shortcut: word(), last: AtomicU32::new(0) }
    }

    pub(in crate::flows) fn words(len: usize) -> Box<[AtomicU64]> {
        (0..len).map(|_| word()).collect()
    }

    pub(in crate::flows) fn counts(len: usize) -> Box<[AtomicU32]> {
        (0..len).map(|_| AtomicU32::new(0)).collect()
    }

    pub(in crate::flows) fn buckets(len: usize) -> Box<[Bucket]> {
        (0..len).map(|_| Bucket(std::array::from_fn(|_| word()))).collect()
    }

    pub(in crate::flows) fn slots(len: usize) -> Box<[Slot]> {
        let slot = |_| Slot {
            names: Cell::new(),
            state: word(),
            checked: word(),
            admitted: word(),
            created: AtomicU32::new(0),
            original: track(),
            reply: track(),
        };
        (0..len).map(slot).collect()
    }
}
