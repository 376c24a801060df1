//! Atomics and locks shared by workers. These are the standard library's types, or loom's when
//! model checking thread interleavings (`cargo test -p vswitch --lib --features loom loom::`).

#[cfg(not(feature = "loom"))]
pub(crate) use std::sync::{
    Mutex, MutexGuard,
    atomic::{AtomicU32, AtomicU64, Ordering, fence},
};

#[cfg(feature = "loom")]
pub(crate) use loom::sync::{
    Mutex, MutexGuard,
    atomic::{AtomicU32, AtomicU64, Ordering, fence},
};
