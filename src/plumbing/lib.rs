//! What the long-running programs share, so that the Ingress proxy does not depend on the daemon.

pub mod activity;
pub mod heap;
pub mod logging;
pub mod metrics;
pub mod socket;

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit of open files. Each port needs a descriptor, and the usual limit of 1024
/// exists only for select(2).
pub fn raise_file_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, ..limit };

    Ok(setrlimit(Resource::Nofile, raised)?)
}
