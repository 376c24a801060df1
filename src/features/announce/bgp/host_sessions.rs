//! The sessions of the host's own routing daemon, which announces the kernel table.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::Result;

use super::addresses::interface_problem;

/// Port 179 and the TCP state ESTABLISHED, as `/proc/net/tcp` prints them.
const PORT: &str = ":00B3";
const ESTABLISHED: &str = "01";

/// Maximum number of sessions that are checked.
const SESSIONS_MAX: usize = 16;

/// Describes an interface of an IPv4 session that drops the packets of clients.
pub(super) fn problem() -> Result<Option<String>> {
    let sockets = fs::read_to_string("/proc/thread-self/net/tcp")?;
    let mut routers = sockets
        .lines()
        .filter_map(router)
        .filter(|address| !address.is_loopback())
        .take(SESSIONS_MAX);
    routers.find_map(|router| interface_problem(router.into(), None).transpose()).transpose()
}

fn router(line: &str) -> Option<Ipv4Addr> {
    let mut columns = line.split_whitespace().skip(1);
    let (local, remote, state) = (columns.next()?, columns.next()?, columns.next()?);
    let is_session = state == ESTABLISHED && (local.ends_with(PORT) || remote.ends_with(PORT));
    let address = u32::from_str_radix(remote.split(':').next()?, 16).ok()?;
    is_session.then(|| address.to_ne_bytes().into())
}
