//! A packet socket that shows an interface's frames as they are on the wire.

#![allow(unsafe_code, reason = "rustix lacks the addresses, options and messages of packet(7)")]

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use cni::link::Netlink;
use socket2::{Domain, Socket, Type};
use vswitch::device::veth::RECEIVE_BUFFER;
use vswitch::mac::Mac;

use super::namespace::Namespace;

const FRAME_LEN_MAX: usize = 1 << 17;

/// A VLAN tag follows both MAC addresses.
const TAG_OFFSET: usize = 12;

/// Sends on an interface, and receives its frames of both directions.
#[derive(Debug)]
pub struct Tap {
    socket: Socket,
    namespace: Namespace,
    mtu: u32,
    /// The families, by whether each is IPv4, in which the namespace is mute because of this tap.
    muted: BTreeSet<bool>,
    /// The interface's MAC address.
    pub mac: Option<Mac>,
    /// Its IP addresses.
    pub addresses: Vec<IpAddr>,
}

/// A frame that a [`Tap`] has seen.
#[derive(Debug)]
pub struct TappedFrame {
    /// Its bytes, with any VLAN tag.
    pub bytes: Vec<u8>,
    /// When it passed the interface, since the Unix epoch.
    pub time: Duration,
}

impl Tap {
    /// Begins to receive.
    pub fn open(namespace: Namespace, interface: &str) -> Result<Self> {
        let mut netlink = Netlink::open_in(namespace.path())?;
        let link = netlink.link(interface)?;
        let addresses = netlink.addresses(Some(link.index))?;
        let addresses = addresses.iter().map(|held| held.address.ip()).collect();

        // Without a protocol, it receives nothing until it is bound.
        let socket = namespace.run(|| Socket::new(Domain::PACKET, Type::RAW, None))??;
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
        enable(&socket, libc::SOL_PACKET, libc::PACKET_AUXDATA)?;
        enable(&socket, libc::SOL_SOCKET, libc::SO_TIMESTAMP)?;
        bind(&socket, link.index)?;

        let mac = link.mac.map(Mac);
        Ok(Self { socket, namespace, mtu: link.mtu, muted: BTreeSet::new(), mac, addresses })
    }

    /// Keeps the namespace's kernel from sending IP packets, such as resets, until this is dropped.
    pub fn mute_kernel(&mut self) -> Result<()> {
        let mut netlink = Netlink::open_in(self.namespace.path())?;
        for is_ipv4 in BTreeSet::from_iter(self.addresses.iter().map(IpAddr::is_ipv4)) {
            netlink.set_mute(is_ipv4, true)?;
            self.muted.insert(is_ipv4);
        }
        Ok(())
    }

    /// Sends a frame, which this tap does not see.
    pub fn send(&self, frame: &[u8]) -> Result<()> {
        let sent = self.socket.send(frame).map(drop);
        sent.with_context(|| {
            format!("cannot send {} bytes with an MTU of {}", frame.len(), self.mtu)
        })
    }

    /// Returns all frames so far. If there are none, waits for one.
    pub fn read(&self, timeout: Duration) -> io::Result<Vec<TappedFrame>> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut flags = libc::MSG_DONTWAIT;
        if !timeout.is_zero() {
            self.socket.set_read_timeout(Some(timeout))?;
            flags = 0;
        }

        let mut frames = Vec::<TappedFrame>::new();
        let mut buffer = vec![0; FRAME_LEN_MAX];
        // A flood must not keep this from returning.
        while frames.last().is_none_or(|last| last.time <= now) {
            match receive(&self.socket, &mut buffer, flags) {
                Ok(frame) => frames.push(frame),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The kernel reports once that the interface has been down.
                Err(error)
                    if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::NetworkDown) => {}
                Err(error) => return Err(error),
            }
            flags = libc::MSG_DONTWAIT;
        }
        Ok(frames)
    }

    /// Returns the number of frames that have found no room since the last call.
    pub fn take_lost(&self) -> io::Result<u32> {
        let mut counts = libc::tpacket_stats { tp_packets: 0, tp_drops: 0 };
        let mut len = length_of(&counts)?;
        let value = (&raw mut counts).cast();
        let fd = self.socket.as_raw_fd();

        // SAFETY: the value has that length, and outlives the call.
        check(unsafe {
            libc::getsockopt(fd, libc::SOL_PACKET, libc::PACKET_STATISTICS, value, &raw mut len)
        })?;
        Ok(counts.tp_drops)
    }

    fn unmute_kernel(&self) -> Result<()> {
        for is_ipv4 in &self.muted {
            Netlink::open_in(self.namespace.path())?.set_mute(*is_ipv4, false)?;
        }
        Ok(())
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        if let Err(error) = self.unmute_kernel() {
            eprintln!("weft: a pod may still be mute after an exclusive tap: {error:#}");
        }
    }
}

fn enable(socket: &Socket, level: i32, option: i32) -> io::Result<()> {
    let on = 1_i32;
    let len = length_of(&on)?;

    // SAFETY: the value has that length, and outlives the call.
    check(unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const on).cast(), len)
    })
}

fn bind(socket: &Socket, index: u32) -> io::Result<()> {
    // SAFETY: `sockaddr_ll` is plain integers, for which all zeroes are valid.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET.try_into().map_err(io::Error::other)?;
    address.sll_protocol = u16::try_from(libc::ETH_P_ALL).map_err(io::Error::other)?.to_be();
    address.sll_ifindex = index.cast_signed();
    let len = length_of(&address)?;

    // SAFETY: the address has that length, and outlives the call.
    check(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), len) })
}

/// The kernel reports the time and the VLAN tag beside the frame.
fn receive(socket: &Socket, buffer: &mut [u8], flags: i32) -> io::Result<TappedFrame> {
    const CONTROL_WORDS: usize = 16;

    let mut control = [0_u64; CONTROL_WORDS];
    let mut data = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    // SAFETY: `msghdr` is plain integers and pointers, for which all zeroes are valid.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = &raw mut data;
    message.msg_iovlen = 1;
    message.msg_control = control.as_mut_ptr().cast();
    message.msg_controllen = (CONTROL_WORDS * 8) as _;

    // SAFETY: both buffers have the given lengths, and outlive the call.
    let len = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, flags) };
    let len = usize::try_from(len).map_err(|_| io::Error::last_os_error())?;
    let mut frame = TappedFrame { bytes: buffer[..len].to_vec(), time: Duration::ZERO };

    // SAFETY: the kernel has written whole messages to `control`, each with the data of its type.
    unsafe {
        let mut next = libc::CMSG_FIRSTHDR(&raw const message);
        while let Some(header) = next.as_ref() {
            let data = libc::CMSG_DATA(next);
            match (header.cmsg_level, header.cmsg_type) {
                (libc::SOL_SOCKET, libc::SO_TIMESTAMP) => {
                    frame.time = duration_of(data.cast::<libc::timeval>().read_unaligned());
                }
                (libc::SOL_PACKET, libc::PACKET_AUXDATA) => {
                    restore_tag(
                        &mut frame.bytes,
                        &data.cast::<libc::tpacket_auxdata>().read_unaligned(),
                    );
                }
                _ => {}
            }
            next = libc::CMSG_NXTHDR(&raw const message, next);
        }
    }
    Ok(frame)
}

fn duration_of(time: libc::timeval) -> Duration {
    Duration::from_secs(time.tv_sec.unsigned_abs())
        + Duration::from_micros(time.tv_usec.unsigned_abs())
}

fn restore_tag(frame: &mut Vec<u8>, details: &libc::tpacket_auxdata) {
    if details.tp_status & libc::TP_STATUS_VLAN_VALID != 0 && frame.len() >= TAG_OFFSET {
        let tag = [details.tp_vlan_tpid.to_be_bytes(), details.tp_vlan_tci.to_be_bytes()];
        frame.splice(TAG_OFFSET..TAG_OFFSET, tag.concat());
    }
}

fn length_of<T>(value: &T) -> io::Result<libc::socklen_t> {
    size_of_val(value).try_into().map_err(io::Error::other)
}

fn check(result: i32) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
