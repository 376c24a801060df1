//! Bulk transfer over TCP.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use socket2::SockRef;

use super::group::ThreadGroup;

/// Bytes per read and write. Two GSO frames keep TCP supplied with data and still fit in the CPU
/// cache.
const CHUNK_LEN: usize = 128 * 1024;

/// Starts a thread that writes to `stream` continuously.
pub(crate) fn send(group: &mut ThreadGroup, stream: TcpStream) -> io::Result<()> {
    let stream = prepare(stream)?;
    group.start(Some(Arc::clone(&stream)), move |state| {
        let chunk = vec![0x5a; CHUNK_LEN];
        loop {
            let len = retry(|| (&*stream).write(&chunk))?;
            state.done.fetch_add(len as u64, Ordering::Relaxed);
        }
    })
}

/// Starts a thread that reads and discards data from `stream`.
pub(crate) fn receive(group: &mut ThreadGroup, stream: TcpStream) -> io::Result<()> {
    let stream = prepare(stream)?;
    group.start(Some(Arc::clone(&stream)), move |state| {
        let mut chunk = vec![0; CHUNK_LEN];
        loop {
            let len = retry(|| (&*stream).read(&mut chunk))?;
            if len == 0 {
                return Ok(());
            }
            state.done.fetch_add(len as u64, Ordering::Relaxed);
        }
    })
}

/// Makes `stream` blocking with no timeout, since its [`ThreadGroup`] shuts it down. Queued data is
/// discarded on close so that it cannot disturb the next measurement.
pub(crate) fn prepare(stream: TcpStream) -> io::Result<Arc<TcpStream>> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(None)?;
    stream.set_write_timeout(None)?;
    SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    Ok(Arc::new(stream))
}

/// Retries a call that a signal interrupted.
fn retry<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => return other,
        }
    }
}
