//! The socket tables in `/proc`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, Ipv6Addr};

/// The state of a TCP socket whose connection has ended (`include/net/tcp_states.h`).
const TIME_WAIT: u8 = 6;

/// A connected or listening socket.
#[derive(Debug, PartialEq, Eq)]
pub struct Socket {
    /// Its own address and port.
    pub local: (IpAddr, u16),
    /// Those of its peer, or zeroes.
    pub remote: (IpAddr, u16),
    /// One of the states in `include/net/tcp_states.h`.
    pub state: u8,
}

/// Returns the addresses to which the TCP and UDP sockets of this network namespace are connected.
///
/// # Errors
/// Fails if a table cannot be read.
pub fn peers() -> io::Result<BTreeSet<IpAddr>> {
    let mut peers = BTreeSet::new();
    for table in ["tcp", "udp", "tcp6", "udp6"] {
        let file = match File::open(format!("/proc/thread-self/net/{table}")) {
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound && table.ends_with('6') => break,
            file => file?,
        };

        for line in BufReader::new(file).lines().skip(1) {
            let open = parse(&line?).filter(|socket| socket.state != TIME_WAIT);
            peers.extend(open.map(|socket| socket.remote.0).filter(|ip| !ip.is_unspecified()));
        }
    }
    Ok(peers)
}

/// Reads one line of /proc/net/tcp or tcp6 (proc_pid_net(5)): `0: 0100007F:1F90 00000000:0000 0A ...`.
pub fn parse(line: &str) -> Option<Socket> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (local, remote) = (end(fields.next()?)?, end(fields.next()?)?);
    let state = u8::from_str_radix(fields.next()?, 16).ok()?;
    Some(Socket { local, remote, state })
}

/// Parses an address and port. Addresses consist of native-endian 32-bit words.
fn end(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let word = |ix: usize| {
        let digits = address.get(8 * ix..8 * (ix + 1))?;
        u32::from_str_radix(digits, 16).ok().map(u32::to_ne_bytes)
    };
    let address = match address.len() {
        8 => IpAddr::from(word(0)?),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            let bytes: [u8; 16] = words.concat().try_into().ok()?;
            // Dual-stack sockets list IPv4 peers as mapped addresses.
            Ipv6Addr::from(bytes).to_canonical()
        }
        _ => return None,
    };
    Some((address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_lines_are_skipped() {
        for line in ["", "0:", "0: 0100007F:1F90 00000000:0000", "0: 01:1 02:2 0A", "0: é:1 é:2 0A"]
        {
            assert_eq!(parse(line), None, "{line:?}");
        }
    }
}
