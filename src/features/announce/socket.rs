//! AF_PACKET sockets for ARP and neighbor discovery frames.

// rustix supports neither packet sockets nor socket filters.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use libc::{c_int, c_ushort, socklen_t};
use tokio::io::unix::AsyncFd;
use vswitch::mac::Mac;
use vswitch::wire::ethernet;

/// `linux/if_packet.h`
const PACKET_IGNORE_OUTGOING: c_int = 23;

/// Receive buffer size. Longer frames are truncated and then ignored.
const FRAME_LEN_MAX: usize = 256;

/// Socket buffer size, for the burst of announcements when thousands of addresses move at once.
const BUFFER_LEN: c_int = 4 << 20;

/// A packet socket bound to one interface and EtherType.
#[derive(Debug)]
pub(super) struct PacketSocket {
    fd: AsyncFd<OwnedFd>,
}

impl PacketSocket {
    /// Opens a socket for ARP on the interface `ifindex`.
    ///
    /// # Errors
    /// Fails if the socket cannot be opened, which requires CAP_NET_RAW.
    pub(super) fn arp(ifindex: u32) -> io::Result<Self> {
        Self::open(ifindex, ethernet::ARP, None)
    }

    /// Opens a socket for neighbor solicitations and advertisements, filtered in the kernel.
    ///
    /// # Errors
    /// Fails if the socket cannot be opened, which requires CAP_NET_RAW.
    pub(super) fn discovery(ifindex: u32) -> io::Result<Self> {
        Self::open(ifindex, ethernet::IPV6, Some(&DISCOVERY))
    }

    fn open(
        ifindex: u32,
        ethertype: u16,
        filter: Option<&[libc::sock_filter]>,
    ) -> io::Result<Self> {
        let kind = libc::SOCK_RAW | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
        // SAFETY: no pointer arguments. With protocol 0, nothing is received until `bind` below.
        let fd = unsafe { libc::socket(libc::AF_PACKET, kind, 0) };
        check(fd)?;
        // SAFETY: the descriptor was just created and has no other owner.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        set_option(&fd, libc::SOL_PACKET, PACKET_IGNORE_OUTGOING, &1)?;
        for (forced, limited) in
            [(libc::SO_RCVBUFFORCE, libc::SO_RCVBUF), (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF)]
        {
            // Exceeding the host's limit needs CAP_NET_ADMIN in the initial user namespace.
            set_option(&fd, libc::SOL_SOCKET, forced, &BUFFER_LEN)
                .or_else(|_| set_option(&fd, libc::SOL_SOCKET, limited, &BUFFER_LEN))?;
        }
        if let Some(filter) = filter {
            let program = libc::sock_fprog {
                len: c_ushort::try_from(filter.len()).unwrap_or_default(),
                // The kernel copies it and does not write.
                filter: filter.as_ptr().cast_mut(),
            };
            set_option(&fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &program)?;
        }
        // SAFETY: `sockaddr_ll` is plain integers, for which all zeroes are valid.
        let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        address.sll_family = c_ushort::try_from(libc::AF_PACKET).unwrap_or_default();
        address.sll_protocol = ethertype.to_be();
        address.sll_ifindex = c_int::try_from(ifindex).unwrap_or_default();
        let len = len_of::<libc::sockaddr_ll>();
        // SAFETY: the address is live, and its length is given.
        check(unsafe { libc::bind(fd.as_raw_fd(), (&raw const address).cast(), len) })?;
        // SAFETY: the descriptor is open, and is neither replaced nor closed while `AsyncFd` has
        // it.
        let fd = unsafe { AsyncFd::register(fd)? };
        Ok(Self { fd })
    }

    /// Receives a frame, truncated to [`FRAME_LEN_MAX`] bytes.
    ///
    /// # Errors
    /// When the interface is gone, or down.
    pub(super) async fn receive(&self) -> io::Result<Vec<u8>> {
        self.fd.async_io(tokio::io::Interest::READABLE, read).await
    }

    /// Like [`Self::receive`], but returns `None` instead of waiting.
    pub(super) fn try_receive(&self) -> io::Result<Option<Vec<u8>>> {
        match read(self.fd.get_ref()) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            frame => frame.map(Some),
        }
    }

    /// The current MAC address of the socket's interface; `None` if the interface was removed.
    pub(super) fn mac(&self) -> io::Result<Option<Mac>> {
        // SAFETY: `sockaddr_ll` is plain integers, for which all zeroes are valid.
        let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        let mut len = len_of::<libc::sockaddr_ll>();
        let fd = self.fd.as_raw_fd();
        // SAFETY: the address is live, and the kernel writes at most `len` bytes to it.
        check(unsafe { libc::getsockname(fd, (&raw mut address).cast(), &raw mut len) })?;
        let bytes = address.sll_addr.get(..usize::from(address.sll_halen));
        Ok(bytes.and_then(|bytes| bytes.try_into().ok()).map(Mac))
    }

    /// Sends a frame. The frame is dropped if the interface queue is full.
    ///
    /// # Errors
    /// When the interface is gone, or down.
    pub(super) fn send(&self, frame: &[u8]) -> io::Result<()> {
        match rustix::io::write(self.fd.get_ref(), frame) {
            Ok(_) | Err(rustix::io::Errno::AGAIN | rustix::io::Errno::NOBUFS) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn read(fd: &OwnedFd) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; FRAME_LEN_MAX];
    let len = rustix::io::read(fd, &mut frame[..])?;
    frame.truncate(len);
    Ok(frame)
}

/// BPF filter that accepts ICMPv6 types 135 and 136. The next header is at offset 20 and the type
/// at 54 (`linux/filter.h`, RFC 8200 §3).
const DISCOVERY: [libc::sock_filter; 7] = [
    statement(LOAD_BYTE, 20),
    jump(JUMP_IF_EQUAL, 58, 0, 4),
    statement(LOAD_BYTE, 54),
    jump(JUMP_IF_NOT_LESS, 135, 0, 2),
    jump(JUMP_IF_GREATER, 136, 1, 0),
    statement(RETURN, u32::MAX),
    statement(RETURN, 0),
];

// `linux/bpf_common.h`: class, size and mode; class and operation.
const LOAD_BYTE: u16 = 0x30;
const JUMP_IF_EQUAL: u16 = 0x15;
const JUMP_IF_GREATER: u16 = 0x25;
const JUMP_IF_NOT_LESS: u16 = 0x35;
const RETURN: u16 = 0x06;

const fn statement(code: u16, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt: 0, jf: 0, k }
}

const fn jump(code: u16, k: u32, jt: u8, jf: u8) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

fn set_option<T>(fd: &OwnedFd, level: c_int, name: c_int, value: &T) -> io::Result<()> {
    let pointer = std::ptr::from_ref(value).cast();
    let fd: RawFd = fd.as_raw_fd();
    // SAFETY: the value is live and its length is given, and so is what a `sock_fprog` points to;
    // the kernel only reads both.
    check(unsafe { libc::setsockopt(fd, level, name, pointer, len_of::<T>()) })
}

fn len_of<T>() -> socklen_t {
    socklen_t::try_from(size_of::<T>()).expect("socket structures fit in socklen_t")
}

fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
