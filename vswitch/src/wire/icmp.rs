//! ICMP (RFC 792) and ICMPv6 (RFC 4443).

use zerocopy::byteorder::network_endian::U16;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Protocol number of ICMP, for IPv4.
pub const PROTOCOL_V4: u8 = 1;
/// Protocol number of ICMPv6.
pub const PROTOCOL_V6: u8 = 58;
/// Offset of the checksum in the header.
pub const CHECKSUM_OFFSET: usize = 2;

/// The header common to ICMP and ICMPv6.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct Header {
    /// Type.
    pub kind: u8,
    /// Code.
    pub code: u8,
    /// Checksum over the message; for ICMPv6 over the pseudo-header, too.
    pub checksum: U16,
}

/// Parses a header. Returns `None` if it is truncated.
pub fn read(bytes: &[u8]) -> Option<&Header> {
    Header::ref_from_prefix(bytes).ok().map(|(header, _)| header)
}

/// An echo message. A reply has the same identifier as its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Echo {
    /// Echo.
    Request,
    /// Echo Reply.
    Reply,
}

/// Returns the kind of echo message for this ICMP type, if any (RFC 792 p. 14, RFC 4443 §4).
pub fn echo(is_ipv4: bool, kind: u8) -> Option<Echo> {
    match (is_ipv4, kind) {
        (true, 8) | (false, 128) => Some(Echo::Request),
        (true, 0) | (false, 129) => Some(Echo::Reply),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_echo_request() {
        let header = read(&[8, 0, 0xf7, 0xfd, 0, 1, 0, 1]).unwrap();
        assert_eq!((header.kind, header.code), (8, 0));
        assert_eq!(header.checksum.get(), 0xf7fd);
        assert!(read(&[8, 0, 0]).is_none());
    }
}
