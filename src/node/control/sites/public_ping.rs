//! Pings for a site's public IPv4 address. A router that ignores datagrams usually still answers those.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, Socket, Type};
use vswitch::wire::checksum;

/// The types of RFC 792.
const REQUEST: u8 = 8;
const REPLY: u8 = 0;

const PAYLOAD: &[u8] = b"weft: does this address lead here?";

/// Maximum number of messages that one poll reads.
const READS_MAX: usize = 256;

/// What has become of the pings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Echo {
    /// One has come back to this host.
    Returned,
    /// Another machine has answered.
    Answered,
}

#[derive(Debug)]
pub(super) struct PublicPing {
    /// A raw socket sends and receives as this type does.
    socket: UdpSocket,
    public: IpAddr,
}

impl PublicPing {
    pub(super) fn open(public: IpAddr, private: IpAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?;
        socket.bind(&SocketAddr::new(private, 0).into())?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket: socket.into(), public })
    }

    pub(super) fn send(&self) -> io::Result<()> {
        let mut request = [&[REQUEST, 0, 0, 0, 0, 1, 0, 1], PAYLOAD].concat();
        let sum = checksum::internet(&request);
        request[2..4].copy_from_slice(&sum.to_be_bytes());

        self.socket.send_to(&request, (self.public, 0)).map(drop)
    }

    /// Returns the first outcome. A request that this host answers arrives before its reply.
    pub(super) fn poll(&self) -> io::Result<Option<Echo>> {
        let mut buffer = [0; 128];
        for _ in 0..READS_MAX {
            let (len, from) = match self.socket.recv_from(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                received => received?,
            };

            let header_len = usize::from(buffer[0] & 0x0f) * 4;
            match buffer[..len].ends_with(PAYLOAD).then_some(buffer[header_len]) {
                Some(REQUEST) => return Ok(Some(Echo::Returned)),
                Some(REPLY) if from.ip() == self.public => return Ok(Some(Echo::Answered)),
                Some(_) | None => {}
            }
        }
        Ok(None)
    }
}
