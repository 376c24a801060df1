//! The return of freed memory to the kernel. No safe interface offers it.

/// Releases what a large temporary structure has left behind. glibc would keep it, since a few small
/// allocations between the freed ones are still in use.
pub fn release_free() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "a call into the C library")]
    // SAFETY: `malloc_trim` has no preconditions, and is thread-safe.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Makes each large block return to the kernel when it is freed. By default, glibc raises this
/// threshold after the first one, and then keeps the peak of every thread despite [`release_free`].
pub fn release_large_blocks() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "a call into the C library")]
    // SAFETY: `mallopt` takes the allocator's lock, and the threshold applies only to later calls.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
    }
}
