//! What a test leaves behind in the kernel of a pod or the external host.

use std::fs;
use std::io::{self, ErrorKind};

use anyhow::{Context, Result};
use cni::link::Netlink;
use kernel::host::closing_sockets;

use super::namespace::Namespace;

/// Forgets learned path MTUs and redirects, and aborts closed connections that still retransmit.
pub(super) fn clear(namespace: &Namespace) -> Result<()> {
    namespace.run(|| {
        fs::write("/proc/sys/net/ipv4/route/flush", "1").context("flushing the route cache")?;
        Netlink::open()?.flush_ipv6_cache()?;

        abort_closed().context("aborting closed connections")
    })?
}

fn abort_closed() -> io::Result<()> {
    // Listing a namespace's sockets takes a millisecond. This count is that of the whole machine.
    if fs::read_to_string("/proc/thread-self/net/sockstat")?.contains(" orphan 0 ") {
        return Ok(());
    }

    match closing_sockets::abort() {
        // On such a kernel, they end when their next retransmission is answered.
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(()),
        aborted => aborted,
    }
}
