//! System calls that the standard library, rustix and socket2 do not wrap.

#![allow(unsafe_code)]

use std::io;
use std::mem::{self, MaybeUninit};
use std::net::{TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::ptr;

/// TCP counters over the lifetime of a set of connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TcpCounts {
    /// Retransmitted segments (`tcpi_total_retrans`).
    pub(crate) retransmits: u64,
    /// Segments received out of order (`tcpi_rcv_ooopack`, Linux 5.4; 0 before).
    pub(crate) out_of_order: u64,
}

/// Sums the counters of `streams`.
pub(crate) fn tcp_counts<'a>(
    streams: impl IntoIterator<Item = &'a TcpStream>,
) -> io::Result<TcpCounts> {
    let mut sum = TcpCounts::default();
    for stream in streams {
        let info = tcp_info(stream)?;
        sum.retransmits += u64::from(info.tcpi_total_retrans);
        sum.out_of_order += u64::from(info.tcpi_rcv_ooopack);
    }
    Ok(sum)
}

fn tcp_info(stream: &TcpStream) -> io::Result<libc::tcp_info> {
    let mut info = MaybeUninit::<libc::tcp_info>::zeroed();
    let mut len =
        libc::socklen_t::try_from(size_of::<libc::tcp_info>()).map_err(io::Error::other)?;
    // SAFETY: `info` is `len` bytes long, and the kernel writes at most `len` bytes.
    let result = unsafe {
        libc::getsockopt(
            stream.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut len,
        )
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: all fields are integers, so fields that an older kernel leaves zeroed are valid.
    Ok(unsafe { info.assume_init() })
}

/// Datagrams per system call: enough to amortize the call, but few enough to be sent before the
/// receiver could have read them.
const BURST: libc::c_uint = 64;

/// A batch of equally sized datagrams with arbitrary content, for one system call.
pub(crate) struct Burst {
    headers: Vec<libc::mmsghdr>,
    /// The iovec shared by all headers. Moving a `Vec` does not move its elements.
    _iovec: Vec<libc::iovec>,
    /// The buffer that the iovec points to.
    _buffer: Vec<u8>,
}

impl Burst {
    pub(crate) fn new(len: usize) -> Self {
        let mut buffer = vec![0x5a; len];
        let mut iovec =
            vec![libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() }];
        let header = || {
            // SAFETY: all fields are integers or pointers; zero means no address or control data.
            let mut header: libc::mmsghdr = unsafe { mem::zeroed() };
            header.msg_hdr.msg_iov = iovec.as_mut_ptr();
            header.msg_hdr.msg_iovlen = 1;
            header
        };
        let headers = std::iter::repeat_with(header).take(BURST as usize).collect();
        Self { headers, _iovec: iovec, _buffer: buffer }
    }

    /// Sends the batch on a connected socket and returns how many datagrams the kernel accepted.
    pub(crate) fn send(&mut self, socket: &UdpSocket) -> io::Result<u64> {
        // SAFETY: `headers` has `BURST` elements, and what they point to lives in `self`. The
        // kernel only reads that data and writes the headers.
        let sent =
            unsafe { libc::sendmmsg(socket.as_raw_fd(), self.headers.as_mut_ptr(), BURST, 0) };
        count(sent)
    }

    /// Waits for a datagram, reads all available ones into the same buffer and returns their count.
    pub(crate) fn receive(&mut self, socket: &UdpSocket) -> io::Result<u64> {
        // SAFETY: as in `send`. The kernel writes at most `iov_len` bytes to the buffer, to which
        // no reference exists.
        let received = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                self.headers.as_mut_ptr(),
                BURST,
                libc::MSG_WAITFORONE,
                ptr::null_mut(),
            )
        };
        count(received)
    }
}

fn count(result: libc::c_int) -> io::Result<u64> {
    u64::try_from(result).map_err(|_| io::Error::last_os_error())
}
