//! TCP connections that their process has closed, but that the kernel still retransmits for.
//!
//! Constants and layouts are from `linux/sock_diag.h` and `linux/inet_diag.h`.

use std::io;
use std::ops::Range;

use netlink_packet_core::NLM_F_DUMP;
use rustix::net::netlink::SOCK_DIAG;

use super::netlink::Socket;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;

/// FIN_WAIT1, LAST_ACK and CLOSING, in which a FIN awaits its acknowledgement.
const STATES: u32 = 1 << 4 | 1 << 9 | 1 << 11;

/// Fields of `struct inet_diag_msg`.
const ID: Range<usize> = 4..52;
const INODE: Range<usize> = 68..72;

/// Aborts those of the calling thread's network namespace.
///
/// # Errors
/// Fails with [`io::ErrorKind::Unsupported`] if the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub fn abort() -> io::Result<()> {
    let mut socket = Socket::open(Some(SOCK_DIAG), &[])?;

    for family in [AF_INET, AF_INET6] {
        let request =
            |id: &[u8]| [&[family, IPPROTO_TCP, 0, 0], &STATES.to_ne_bytes(), id].concat();
        let mut closed = Vec::new();
        let any = request(&[0; ID.end - ID.start]);
        let listed = socket.exchange_raw(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, &any, |found| {
            if found.get(INODE) == Some(&[0; 4]) {
                closed.push(request(&found[ID]));
            }
        });
        unless_absent(listed)?;

        for request in closed {
            unless_absent(socket.exchange_raw(SOCK_DESTROY, 0, &request, |_| {}))?;
        }
    }
    Ok(())
}

/// A connection may have ended meanwhile, and the kernel may lack a family.
fn unless_absent(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
