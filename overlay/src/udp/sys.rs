//! Socket options, addresses and control messages in the layouts of the kernel.

// Neither std nor rustix covers control messages.
#![allow(unsafe_code)]

use libc::{c_int, c_void};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::ptr;

/// The control messages of a send: at most the traffic class and the segment size.
pub(super) struct Control {
    words: [u64; CONTROL_WORDS],
    /// Number of words in use.
    len: usize,
}

impl Control {
    /// Sets the traffic class. The default of 0 needs no message.
    #[inline]
    pub(super) fn new(to: &SockAddr, traffic_class: u8) -> Self {
        let mut control = Self { words: [0; CONTROL_WORDS], len: 0 };
        if traffic_class != 0 {
            let (level, kind) = match to.is_ipv4() {
                true => (libc::IPPROTO_IP, libc::IP_TOS),
                false => (libc::IPPROTO_IPV6, libc::IPV6_TCLASS),
            };
            control.push(level, kind, c_int::from(traffic_class).to_ne_bytes());
        }
        control
    }

    /// Sets the TTL or hop limit.
    pub(super) fn with_hops(to: &SockAddr, hops: u8) -> Self {
        let mut control = Self::new(to, 0);
        let (level, kind) = match to.is_ipv4() {
            true => (libc::IPPROTO_IP, libc::IP_TTL),
            false => (libc::IPPROTO_IPV6, libc::IPV6_HOPLIMIT),
        };
        control.push(level, kind, c_int::from(hops).to_ne_bytes());
        control
    }

    #[inline]
    pub(super) fn push<const N: usize>(&mut self, level: c_int, kind: c_int, data: [u8; N]) {
        const { assert!(N <= INT_LEN as usize) };
        let header = self.words[self.len..][..MESSAGE_WORDS].as_mut_ptr().cast::<libc::cmsghdr>();
        // SAFETY: the words are aligned for `cmsghdr` and have the space for one header and an
        // `int`, which is at least as long as `data`.
        unsafe {
            (*header).cmsg_level = level;
            (*header).cmsg_type = kind;
            (*header).cmsg_len = libc::CMSG_LEN(0) as usize + N;
            libc::CMSG_DATA(header).cast::<[u8; N]>().write(data);
        }
        self.len += MESSAGE_WORDS;
    }

    /// Points `message` to the control messages, which the kernel only reads.
    #[inline]
    pub(super) fn attach(&self, message: &mut libc::msghdr) {
        message.msg_control = self.words.as_ptr().cast_mut().cast();
        message.msg_controllen = self.len * size_of::<u64>();
    }
}

/// Returns the segment size of a coalesced message (`UDP_GRO`, `linux/udp.h`) and its traffic
/// class. GRO only coalesces datagrams of the same class.
pub(super) fn read_control(header: &libc::msghdr) -> (Option<usize>, u8) {
    let (mut size, mut traffic_class) = (None, 0);
    // SAFETY: the kernel has filled `msg_control` with well-formed messages up to `msg_controllen`, and
    // both still describe the buffer that the header was set up with. `IP_TOS` has one byte of data,
    // and the other two have an `int`.
    unsafe {
        let mut control = libc::CMSG_FIRSTHDR(header);
        while let Some(message) = control.as_ref() {
            let data = libc::CMSG_DATA(control);
            let int = || data.cast::<c_int>().read_unaligned();
            match (message.cmsg_level, message.cmsg_type) {
                (libc::SOL_UDP, libc::UDP_GRO) => size = usize::try_from(int()).ok(),
                (libc::IPPROTO_IP, libc::IP_TOS) => traffic_class = data.read(),
                (libc::IPPROTO_IPV6, libc::IPV6_TCLASS) => {
                    traffic_class = u8::try_from(int()).unwrap_or(0);
                }
                _ => {}
            }
            control = libc::CMSG_NXTHDR(header, control);
        }
    }
    (size.filter(|size| *size > 0), traffic_class)
}

pub(super) fn socket_address(storage: &libc::sockaddr_storage) -> Option<SocketAddr> {
    match c_int::from(storage.ss_family) {
        libc::AF_INET => {
            // SAFETY: the family says what the storage holds; it is large and aligned enough for every
            // family, and all bytes are valid for `sockaddr_in`.
            let v4 = unsafe { &*ptr::from_ref(storage).cast::<libc::sockaddr_in>() };
            let address = Ipv4Addr::from(u32::from_be(v4.sin_addr.s_addr));
            Some(SocketAddrV4::new(address, u16::from_be(v4.sin_port)).into())
        }
        libc::AF_INET6 => {
            // SAFETY: as above, for `sockaddr_in6`.
            let v6 = unsafe { &*ptr::from_ref(storage).cast::<libc::sockaddr_in6>() };
            let address = Ipv6Addr::from(v6.sin6_addr.s6_addr);
            Some(SocketAddrV6::new(address, u16::from_be(v6.sin6_port), 0, v6.sin6_scope_id).into())
        }
        _ => None,
    }
}

/// Opens a socket that never fragments and never blocks.
pub(super) fn open(address: IpAddr) -> io::Result<Socket> {
    let domain = if address.is_ipv4() { Domain::IPV4 } else { Domain::IPV6 };
    let socket = Socket::new(domain, Type::DGRAM.nonblocking().cloexec(), Some(Protocol::UDP))?;
    if address.is_ipv4() {
        let discover = libc::IP_PMTUDISC_PROBE;
        set_option(&socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, discover)?;
    } else {
        socket.set_only_v6(true)?;
        let discover = libc::IPV6_PMTUDISC_PROBE;
        set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, discover)?;
    }
    Ok(socket)
}

pub(super) fn set_option(
    socket: &Socket,
    level: c_int,
    name: c_int,
    value: c_int,
) -> io::Result<()> {
    let value_ptr = (&raw const value).cast::<c_void>();
    // SAFETY: the value is a live `c_int` whose length is given; the kernel only reads it.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value_ptr, INT_LEN) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns whether a receive error is permanent. Other errors concern the network or memory, and
/// are either consumed by the call or temporary.
pub(super) fn is_broken(error: &io::Error) -> bool {
    let broken = [libc::EBADF, libc::ENOTSOCK, libc::EINVAL, libc::EFAULT, libc::EOPNOTSUPP];
    error.raw_os_error().is_none_or(|error| broken.contains(&error))
}

/// Returns whether to retry: the call was interrupted, or it consumed a pending ICMP error for an
/// earlier datagram.
pub(super) fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::ECONNREFUSED))
}

/// `u64`s that hold the control messages for the segment size and the traffic class.
pub(super) const CONTROL_WORDS: usize = 2 * MESSAGE_WORDS;

/// `u64`s that hold one control message with an `int`, aligned as `cmsghdr` must be.
const MESSAGE_WORDS: usize = {
    // SAFETY: plain arithmetic; the function is unsafe only because all of libc's are.
    let space = unsafe { libc::CMSG_SPACE(INT_LEN) as usize };
    space.div_ceil(size_of::<u64>())
};

pub(super) const EMPTY_VECTOR: libc::iovec = libc::iovec { iov_base: ptr::null_mut(), iov_len: 0 };

// Lengths as the kernel's `socklen_t`.
const INT_LEN: libc::socklen_t = 4;

pub(super) const NAME_LEN: libc::socklen_t = 128;
const _: () = assert!(size_of::<c_int>() == INT_LEN as usize);
const _: () = assert!(size_of::<libc::sockaddr_storage>() == NAME_LEN as usize);
