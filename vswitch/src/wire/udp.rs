//! UDP datagrams (RFC 768).

use zerocopy::byteorder::network_endian::U16;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::wire::Transport;

/// The IP protocol number.
pub const PROTOCOL: u8 = 17;
/// Length of a header.
pub const HEADER_LEN: usize = 8;
/// Offset of the length in the header.
pub const LENGTH_OFFSET: usize = 4;
/// Offset of the checksum in the header.
pub const CHECKSUM_OFFSET: usize = 6;
/// The port of TFTP requests (RFC 1350).
pub const TFTP_PORT: u16 = 69;

/// A UDP header.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct Header {
    /// Source port.
    pub source: U16,
    /// Destination port.
    pub destination: U16,
    /// Length of header and payload.
    pub length: U16,
    /// Checksum over pseudo-header, header and payload; zero for none, over IPv4 only.
    pub checksum: U16,
}

impl Header {
    /// The value of the length field, in bytes.
    #[inline]
    pub fn datagram_len(&self) -> usize {
        usize::from(self.length.get())
    }

    /// Extracts the fields that later stages need.
    #[inline(always)]
    pub(super) fn transport(&self) -> Transport {
        Transport::Udp { source: self.source.get(), destination: self.destination.get() }
    }
}

/// Parses a header. Returns `None` if it is truncated or its length field is too small. The payload
/// may be truncated, as in a first fragment.
#[inline]
pub fn read(bytes: &[u8]) -> Option<&Header> {
    let (header, _) = Header::ref_from_prefix(bytes).ok()?;
    (header.datagram_len() >= HEADER_LEN).then_some(header)
}

/// Returns the length field of the datagram at the start of `bytes`.
pub fn len(bytes: &[u8]) -> Option<usize> {
    read(bytes).map(Header::datagram_len)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: [u8; 10] = [0xd4, 0x31, 0, 53, 0, 10, 0xab, 0xcd, 1, 2];

    #[test]
    fn parses_datagram() {
        let header = read(&QUERY).unwrap();
        assert_eq!(header.source.get(), 54_321);
        assert_eq!(header.destination.get(), 53);
        assert_eq!(header.checksum.get(), 0xabcd);
        assert_eq!(len(&QUERY), Some(10));
    }

    #[test]
    fn rejects_invalid_lengths() {
        assert!(read(&QUERY[..7]).is_none());
        let mut datagram = QUERY;
        datagram[5] = 7;
        assert!(read(&datagram).is_none());
    }
}
