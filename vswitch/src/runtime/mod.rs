//! Worker threads: polling, scheduling and publication of new tables.

pub mod engine;
#[doc(hidden)]
pub mod load;
mod poll_set;
mod published;
#[doc(hidden)]
pub mod queue;
pub mod slice;
#[doc(hidden)]
pub mod spin;
mod traffic;
#[doc(hidden)]
pub mod worker;
