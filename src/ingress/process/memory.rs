//! Returning free memory to the kernel.

#![allow(unsafe_code)]

/// Releases the memory that loading all objects has left free. glibc would keep it.
pub(super) fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the function has no preconditions, and takes the allocator's locks itself.
    unsafe {
        libc::malloc_trim(0);
    }
}
