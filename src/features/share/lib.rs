//! Fair sharing of a bounded resource among clients: when it is full, the heaviest client loses.
//!
//! [`Ledger`] is the mechanism and serves directly as a queue or as the index of a cache.
//! [`Limiter`] applies it to concurrent tasks, and [`LimitedListener`] to HTTP connections. The data
//! path, which may not allocate, has its own approximation in `vswitch`.

mod ledger;
mod limiter;
mod listener;
pub mod tasks;

pub use self::ledger::{Ledger, Ticket};
pub use self::limiter::{Limiter, Limits, Permit, Revocation};
pub use self::listener::{Connection, LimitedListener};
