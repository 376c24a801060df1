//! Worker threads: polling, scheduling and publication of new tables.

pub mod engine;
mod home;
#[doc(hidden)]
pub mod load;
mod published;
#[doc(hidden)]
pub mod queue;
pub mod slice;
#[doc(hidden)]
pub mod spin;
#[doc(hidden)]
pub mod worker;
