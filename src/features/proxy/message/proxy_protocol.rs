//! The header of the PROXY protocol, versions 1 and 2, which names a load balancer's client.

use std::net::IpAddr;

use ppp::{PartialResult as _, v1, v2};

const TEXT_START: &[u8] = b"PROXY ";

/// Maximum length of a version 1 header in bytes.
const TEXT_MAX: usize = 107;

const INVALID: &str = "invalid or missing PROXY protocol header";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProxyHeader {
    /// The client's address and the port that it connected to. A health check has none.
    pub(crate) client: Option<(IpAddr, u16)>,
    pub(crate) len: usize,
}

/// Parses the header at the start of `input`, or returns `None` if it is incomplete.
pub(crate) fn parse(input: &[u8]) -> Result<Option<ProxyHeader>, &'static str> {
    if input.iter().zip(TEXT_START).all(|(found, expected)| found == expected) {
        return parse_text(input);
    }
    let header = match v2::Header::try_from(input) {
        Ok(header) => header,
        Err(error) if error.is_incomplete() && input[0] == b'\r' => return Ok(None),
        Err(_) => return Err(INVALID),
    };
    let client = match header.addresses {
        _ if header.command == v2::Command::Local => None,
        v2::Addresses::IPv4(ends) => Some((ends.source_address.into(), ends.destination_port)),
        v2::Addresses::IPv6(ends) => {
            Some((ends.source_address.to_canonical(), ends.destination_port))
        }
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => None,
    };
    Ok(Some(ProxyHeader { client, len: header.len() }))
}

fn parse_text(input: &[u8]) -> Result<Option<ProxyHeader>, &'static str> {
    let Some(end) = input.iter().take(TEXT_MAX).position(|byte| *byte == b'\n') else {
        return if input.len() < TEXT_MAX { Ok(None) } else { Err(INVALID) };
    };
    let line = Some(&input[..=end]).filter(|line| line.is_ascii()).ok_or(INVALID)?;
    let client = match v1::Header::try_from(line).map_err(|_| INVALID)?.addresses {
        v1::Addresses::Tcp4(ends) => Some((ends.source_address.into(), ends.destination_port)),
        v1::Addresses::Tcp6(ends) => {
            Some((ends.source_address.to_canonical(), ends.destination_port))
        }
        v1::Addresses::Unknown => None,
    };
    Ok(Some(ProxyHeader { client, len: line.len() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_are_complete_only_with_their_last_byte() {
        let client = Some((IpAddr::from([203, 0, 113, 9]), 443));
        let binary =
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xcb\0\x71\x09\xc0\0\x02\x01\x12\x34\x01\xbb";
        for (header, client) in [
            (&b"PROXY TCP4 203.0.113.9 192.0.2.1 4660 443\r\n"[..], client),
            (b"PROXY UNKNOWN\r\n", None),
            (binary, client),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", None),
        ] {
            assert!((0..header.len()).all(|len| parse(&header[..len]) == Ok(None)), "{header:?}");
            let parsed = parse(&[header, b"\x16\x03\xff"].concat());
            assert_eq!(parsed, Ok(Some(ProxyHeader { client, len: header.len() })));
        }
        assert!(parse(b"GET /").is_err() && parse(b"PROXY TCP4 x\r\n").is_err());
    }
}
