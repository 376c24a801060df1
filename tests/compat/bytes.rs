//! The postcard encoding of the wire formats, written independently of the code under test.

use std::net::{Ipv4Addr, SocketAddrV4};

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Encodes an integer of more than 8 bits, a length or the number of a variant.
pub(crate) fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
    bytes
}

/// Encodes a string or a byte sequence.
pub(crate) fn counted(bytes: &[u8]) -> Vec<u8> {
    [&varint(bytes.len() as u64), bytes].concat()
}

/// Encodes an `IpAddr`.
pub(crate) fn address(address: Ipv4Addr) -> Vec<u8> {
    [&[0], &address.octets()[..]].concat()
}

/// Encodes a `SocketAddr`.
pub(crate) fn endpoint(endpoint: SocketAddrV4) -> Vec<u8> {
    [address(*endpoint.ip()), varint(endpoint.port().into())].concat()
}

pub(crate) fn option(value: Option<Vec<u8>>) -> Vec<u8> {
    value.map_or_else(|| vec![0], |value| [vec![1], value].concat())
}

/// The unread part of a message.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, len: usize) -> &'a [u8] {
        self.0.split_off(..len).expect("the message is complete")
    }

    pub(crate) fn byte(&mut self) -> u8 {
        self.take(1)[0]
    }

    pub(crate) fn varint(&mut self) -> u64 {
        let len = self.0.iter().position(|byte| *byte < 0x80).unwrap() + 1;
        self.take(len).iter().rev().fold(0, |value, digit| value << 7 | u64::from(digit & 0x7f))
    }

    pub(crate) fn counted(&mut self) -> &'a [u8] {
        let len = self.varint().try_into().unwrap();
        self.take(len)
    }

    pub(crate) fn text(&mut self) -> &'a str {
        str::from_utf8(self.counted()).unwrap()
    }

    pub(crate) fn address(&mut self) -> Ipv4Addr {
        assert_eq!(self.byte(), 0, "the address is not IPv4");
        <[u8; 4]>::try_from(self.take(4)).unwrap().into()
    }

    pub(crate) fn endpoint(&mut self) -> SocketAddrV4 {
        let address = self.address();
        SocketAddrV4::new(address, self.varint().try_into().unwrap())
    }

    pub(crate) fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        match self.byte() {
            0 => None,
            1 => Some(read(self)),
            other => panic!("{other} is not the tag of an option"),
        }
    }

    pub(crate) fn list<T>(&mut self, read: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.varint()).map(|_| read(self)).collect()
    }
}
