//! The network interfaces of the calling thread's network namespace.
//!
//! `/sys/class/net` shows the namespace in which it was mounted, so system calls are used instead.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

use crate::error::Error;

/// An address of an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceAddress {
    /// The interface's name.
    pub interface: String,
    /// One of its addresses.
    pub address: IpAddr,
    /// The interface's MTU, capped at 65 535.
    pub mtu: u16,
    /// Whether it is up.
    pub is_up: bool,
}

/// All addresses of all interfaces, in the kernel's order.
///
/// # Errors
///
/// Fails if the interfaces cannot be listed.
pub fn interfaces() -> Result<Vec<InterfaceAddress>, Error> {
    read().map_err(|cause| Error::ReadInterfaces { cause })
}

fn read() -> io::Result<Vec<InterfaceAddress>> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
        .or_else(|_| UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)))?;
    let found = getifaddrs()?.filter_map(|entry| {
        let address = ip_address(&entry.address?)?;
        // The interface may have been removed since the list was read.
        let mtu = mtu(&socket, &entry.interface_name).ok()?;
        let is_up = entry.flags.contains(InterfaceFlags::IFF_UP);
        Some(InterfaceAddress { interface: entry.interface_name, address, mtu, is_up })
    });
    Ok(found.collect())
}

fn ip_address(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| v4.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
}

/// netdevice(7), `SIOCGIFMTU`. No dependency has a safe wrapper for it.
#[allow(unsafe_code)]
fn mtu(socket: &UdpSocket, name: &str) -> io::Result<u16> {
    // SAFETY: all zero bytes are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    let name = name.as_bytes();
    if name.len() >= request.ifr_name.len() {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name) {
        // The signedness of `c_char` depends on the architecture.
        *to = libc::c_char::from_ne_bytes([*from]);
    }
    // SAFETY: the descriptor is open, and `request` is an `ifreq` with a terminated name, which is what
    // this request reads and writes.
    if unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFMTU, &raw mut request) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: on success the kernel has filled in `ifru_mtu`.
    let mtu = unsafe { request.ifr_ifru.ifru_mtu };
    Ok(u16::try_from(mtu).unwrap_or(if mtu > 0 { u16::MAX } else { 0 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_listed_with_mtu() {
        let all = interfaces().unwrap();
        let loopback = all.iter().find(|found| found.address == IpAddr::V4(Ipv4Addr::LOCALHOST));
        let loopback = loopback.expect("every machine has 127.0.0.1");
        assert_eq!(loopback.interface, "lo");
        assert!(loopback.is_up);
        assert!(loopback.mtu > 1000, "{}", loopback.mtu);
    }
}
