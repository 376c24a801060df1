//! The virtio-net header in front of every frame that a TAP or packet socket reads or writes
//! (`struct virtio_net_hdr`, `linux/virtio_net.h`; virtio 1.3 §5.1.6).

use zerocopy::byteorder::native_endian::U16;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::frame::{Checksum, Frame, Gso, GsoKind};
use crate::offload::SEGMENTS_MAX;
use crate::verdict::Reason;
use crate::wire::{self, ETHERNET_LEN, Fragment, Ip, Network, Transport, checksum, sctp, tcp, udp};

/// `VIRTIO_NET_HDR_F_NEEDS_CSUM`.
const NEEDS_CSUM: u8 = 1;
/// `VIRTIO_NET_HDR_F_DATA_VALID`.
const DATA_VALID: u8 = 2;
/// `VIRTIO_NET_HDR_GSO_NONE`.
const GSO_NONE: u8 = 0;
/// `VIRTIO_NET_HDR_GSO_TCPV4`.
const GSO_TCPV4: u8 = 1;
/// `VIRTIO_NET_HDR_GSO_TCPV6`.
const GSO_TCPV6: u8 = 4;
/// `VIRTIO_NET_HDR_GSO_UDP_L4`.
const GSO_UDP_L4: u8 = 5;
/// `VIRTIO_NET_HDR_GSO_ECN`, added to a TCP type.
const GSO_ECN: u8 = 0x80;

/// `struct virtio_net_hdr` in native byte order, the default for TAPs and packet sockets.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct VnetHeader {
    /// `VIRTIO_NET_HDR_F_*`.
    pub flags: u8,
    /// `VIRTIO_NET_HDR_GSO_*`.
    pub gso_type: u8,
    /// Length of all headers. Only a hint: Linux writes other values when forwarding.
    pub hdr_len: U16,
    /// Payload bytes in each packet but the last.
    pub gso_size: U16,
    /// Offset in the frame at which checksumming starts.
    pub csum_start: U16,
    /// Offset of the checksum field from `csum_start`.
    pub csum_offset: U16,
}

impl VnetHeader {
    /// Length of the header, which is also the minimum for `TUNSETVNETHDRSZ`.
    pub const LEN: usize = size_of::<Self>();

    /// The header of a packet that needs no offloads.
    pub const NONE: Self = Self {
        flags: 0,
        gso_type: GSO_NONE,
        hdr_len: U16::ZERO,
        gso_size: U16::ZERO,
        csum_start: U16::ZERO,
        csum_offset: U16::ZERO,
    };

    /// Reads the header at the start of `bytes`; `None` if there are fewer than
    /// [`VnetHeader::LEN`].
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        Self::read_from_prefix(bytes).ok().map(|(header, _)| header)
    }

    /// The header's bytes, to be written in front of the frame.
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        zerocopy::transmute!(self)
    }
}

/// Validates the header against the frame and sets the frame's [`crate::frame::Meta`], except for
/// the ingress. Removes the padding from a frame with a partial checksum.
///
/// Neither the header nor the frame is trusted: both may come from a pod.
///
/// # Errors
/// [`Reason::BadOffload`] if the header does not match the frame, or the frame has more than
/// [`SEGMENTS_MAX`] segments. Any error from [`wire::parse`] if offloads are requested for an
/// invalid frame.
pub fn decode(header: &VnetHeader, frame: &mut Frame) -> Result<(), Reason> {
    frame.meta.gso = None;
    frame.meta.checksum =
        if header.flags & DATA_VALID == 0 { Checksum::Filled } else { Checksum::Verified };
    if header.flags & NEEDS_CSUM == 0 {
        // virtio 1.3 §5.1.6.2: segmentation implies a partial checksum.
        return if header.gso_type == GSO_NONE { Ok(()) } else { Err(Reason::BadOffload) };
    }
    let Network::Ip(ip) = wire::parse(frame.data())?.network else {
        return Err(Reason::BadOffload);
    };
    if is_open_sctp(header, &ip) {
        // No device after the switch would compute the CRC.
        frame.set_len(ETHERNET_LEN + ip.len);
        sctp::fill_checksum(&mut frame.data_mut()[ip.transport_offset..]);
        frame.meta.checksum = Checksum::Filled;
        return Ok(());
    }
    let checksum = decode_checksum(header, frame.data(), &ip)?;
    let gso = decode_gso(header, &ip)?;
    frame.set_len(ETHERNET_LEN + ip.len);
    frame.meta.checksum = checksum;
    frame.meta.gso = gso;
    Ok(())
}

/// Whether the sender offloaded the SCTP CRC to its device.
fn is_open_sctp(header: &VnetHeader, ip: &Ip) -> bool {
    matches!(ip.transport, Transport::Sctp { .. })
        && ip.fragment == Fragment::Whole
        && header.gso_type == GSO_NONE
        && usize::from(header.csum_start.get()) == ip.transport_offset
        && usize::from(header.csum_offset.get()) == sctp::CHECKSUM_OFFSET
}

/// Accepts a partial checksum only at the packet's own checksum field or inside its payload, where
/// Linux defers the checksum of an encapsulated packet. Anywhere else, completing it could change
/// an address or port after validation.
fn decode_checksum(header: &VnetHeader, frame: &[u8], ip: &Ip) -> Result<Checksum, Reason> {
    let (start, offset) = (header.csum_start.get(), header.csum_offset.get());
    let end = ETHERNET_LEN + ip.len;
    let is_own = usize::from(start) == ip.transport_offset
        && Some(usize::from(offset)) == checksum::checksum_offset(ip.transport);
    let (carried_from, is_whole_datagram) = match ip.transport {
        Transport::Udp { .. } => {
            let len = udp::len(&frame[ip.transport_offset..]);
            (Some(ip.transport_offset + udp::HEADER_LEN), len == Some(end - ip.transport_offset))
        }
        Transport::Other => (Some(ip.transport_offset), true),
        Transport::Tcp { .. } | Transport::Sctp { .. } | Transport::Icmp { .. } => (None, true),
    };
    let is_carried = header.gso_type == GSO_NONE
        && carried_from.is_some_and(|from| usize::from(start) >= from)
        && usize::from(start) + usize::from(offset) + 2 <= end;
    let is_sound = ip.fragment == Fragment::Whole && is_whole_datagram && (is_own || is_carried);
    if is_sound { Ok(Checksum::Partial { start, offset }) } else { Err(Reason::BadOffload) }
}

fn decode_gso(header: &VnetHeader, ip: &Ip) -> Result<Option<Gso>, Reason> {
    let is_ipv4 = ip.source.is_ipv4();
    let (kind, header_len) = match (header.gso_type & !GSO_ECN, ip.transport) {
        (GSO_NONE, _) if header.gso_type == GSO_NONE => return Ok(None),
        (GSO_TCPV4, Transport::Tcp { header_len, .. }) if is_ipv4 => (GsoKind::Tcp4, header_len),
        (GSO_TCPV6, Transport::Tcp { header_len, .. }) if !is_ipv4 => (GsoKind::Tcp6, header_len),
        (GSO_UDP_L4, Transport::Udp { .. }) if header.gso_type == GSO_UDP_L4 => {
            (GsoKind::Udp, udp::HEADER_LEN)
        }
        _ => return Err(Reason::BadOffload),
    };
    let size = header.gso_size.get();
    let payload_len = ETHERNET_LEN + ip.len - ip.transport_offset - header_len;
    if size == 0 {
        return Err(Reason::BadOffload);
    }
    if payload_len <= usize::from(size) {
        // A single packet, which Linux also treats as non-GSO (`virtio_net_hdr_to_skb`).
        return Ok(None);
    }
    match u16::try_from(payload_len.div_ceil(usize::from(size))) {
        Ok(segments) if segments <= SEGMENTS_MAX => Ok(Some(Gso { kind, size, segments })),
        Ok(_) | Err(_) => Err(Reason::BadOffload),
    }
}

/// The header to write in front of the frame.
///
/// A GSO frame must have a partial checksum, as frames from [`decode`] and [`super::Coalescer`] do.
pub fn encode(frame: &Frame) -> VnetHeader {
    let (start, offset) = match frame.meta.checksum {
        Checksum::Filled => return VnetHeader::NONE,
        Checksum::Verified => return VnetHeader { flags: DATA_VALID, ..VnetHeader::NONE },
        Checksum::Partial { start, offset } => (start, offset),
    };
    let header = VnetHeader {
        flags: NEEDS_CSUM,
        csum_start: U16::new(start),
        csum_offset: U16::new(offset),
        ..VnetHeader::NONE
    };
    let Some(gso) = frame.meta.gso else {
        return header;
    };
    let segment = frame.data().get(usize::from(start)..).unwrap_or_default();
    let (gso_type, header_len) = match gso.kind {
        GsoKind::Tcp4 => encode_tcp(GSO_TCPV4, segment),
        GsoKind::Tcp6 => encode_tcp(GSO_TCPV6, segment),
        GsoKind::Udp => (GSO_UDP_L4, udp::HEADER_LEN),
    };
    let hdr_len = u16::try_from(usize::from(start) + header_len).unwrap_or(u16::MAX);
    VnetHeader { gso_type, hdr_len: U16::new(hdr_len), gso_size: U16::new(gso.size), ..header }
}

fn encode_tcp(gso_type: u8, segment: &[u8]) -> (u8, usize) {
    let Some(header) = tcp::read(segment) else {
        return (gso_type, tcp::HEADER_LEN);
    };
    let has_cwr = header.flags & tcp::flag::CWR != 0;
    (if has_cwr { gso_type | GSO_ECN } else { gso_type }, header.header_len())
}
