//! Where the proxy's objects come from.

mod definitions;
mod foreign;
pub(super) mod kubernetes;
pub(super) mod manifests;
mod pending;
mod rejected;
mod settings_copy;
mod unreadable;
mod write_back;
