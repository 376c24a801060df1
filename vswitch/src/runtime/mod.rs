//! Worker threads: polling, scheduling and publication of new tables.

pub mod engine;
pub mod load;
mod poll_set;
mod published;
pub mod queue;
pub mod slice;
pub mod spin;
mod traffic;
pub mod worker;
