//! Where the proxy's objects come from.

pub(super) mod kubernetes;
pub(super) mod manifests;
mod write_back;
