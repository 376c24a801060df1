//! What the two drivers of the model-based test share. `tests/netns_model` runs real daemons, and this
//! crate's test `virtual_model` runs their plans and switches in virtual time.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "only tests use this crate"
)]

pub mod addresses;
mod driver;
pub mod explain;
pub mod manifests;
mod run;
pub mod search;
pub mod settings;

pub use self::driver::Driver;
