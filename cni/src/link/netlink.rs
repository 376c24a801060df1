//! A blocking netlink socket for requests and dumps.
// Only a few variants of the netlink enums are relevant here.
#![allow(clippy::wildcard_enum_match_arm)]

use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{
    ErrorMessage, NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkMessage,
    NetlinkPayload,
};
use rtnetlink::sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};

use super::LinkError;
use super::error::unless;
use crate::netns::Netns;

/// Receive timeout. The kernel responds immediately; this only keeps a bug from hanging a pod.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum attempts for a dump that concurrent changes interrupt.
const DUMP_TRIES_MAX: u32 = 16;

/// Maximum number of links, addresses or routes read from an untrusted namespace. Exceeding it
/// affects only that pod: its interface cannot be configured or checked.
const FOREIGN_LIST_MAX: usize = 16_384;

/// Length of a message's header in bytes (linux/netlink.h, `struct nlmsghdr`).
const HEADER_LEN: usize = 16;

/// A netlink socket (`NETLINK_ROUTE`) of one network namespace.
#[derive(Debug)]
pub struct Netlink {
    socket: Socket,
    sequence: u32,
    /// Maximum number of entries in a dump.
    list_max: usize,
}

impl Netlink {
    /// Opens a socket in the calling thread's namespace.
    ///
    /// # Errors
    /// Fails if the socket cannot be created.
    pub fn open() -> Result<Self, LinkError> {
        Self::open_here().map_err(LinkError::Open)
    }

    /// Opens a socket in the namespace at `path`. The namespace is untrusted, so dumps of more than
    /// 16 384 entries fail.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered or the socket cannot be created.
    pub fn open_in(path: &Path) -> Result<Self, LinkError> {
        Self::open_in_netns(&Netns::open(path)?)
    }

    /// Opens a socket in a namespace that is already open.
    ///
    /// # Errors
    /// As [`Netlink::open_in`].
    pub fn open_in_netns(netns: &Netns) -> Result<Self, LinkError> {
        netns.run(Self::open_here)?.map(Self::with_dump_limit).map_err(LinkError::Open)
    }

    /// Limits the size of dumps, for use in an untrusted namespace.
    pub(super) fn with_dump_limit(self) -> Self {
        Self { list_max: FOREIGN_LIST_MAX, ..self }
    }

    fn open_here() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        // Request extended error messages, without an echo of the request payload.
        socket.set_ext_ack(true)?;
        socket.set_cap_ack(true)?;
        rustix::net::sockopt::set_socket_timeout(
            socket.as_fd(),
            rustix::net::sockopt::Timeout::Recv,
            Some(RESPONSE_TIMEOUT),
        )?;
        Ok(Self { socket, sequence: 0, list_max: usize::MAX })
    }

    /// Sends a request that changes something. `what` completes the sentence "cannot ...".
    pub(super) fn execute(
        &mut self,
        message: RouteNetlinkMessage,
        flags: u16,
        what: impl FnOnce() -> String,
    ) -> Result<(), LinkError> {
        self.send(message, NLM_F_REQUEST | NLM_F_ACK | flags)?;
        loop {
            for answer in self.receive()? {
                if let NetlinkPayload::Error(error) = read(&answer)?.payload {
                    return acknowledge(&error, what);
                }
            }
        }
    }

    /// Requests a single object. Returns `None` on `ENODEV`.
    pub(super) fn ask(
        &mut self,
        message: RouteNetlinkMessage,
        what: impl FnOnce() -> String,
    ) -> Result<Option<RouteNetlinkMessage>, LinkError> {
        self.send(message, NLM_F_REQUEST)?;
        loop {
            for answer in self.receive()? {
                match read(&answer)?.payload {
                    NetlinkPayload::InnerMessage(message) => return Ok(Some(message)),
                    NetlinkPayload::Error(error) => {
                        return unless(acknowledge(&error, what), libc::ENODEV).map(|()| None);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Requests a dump. `what` completes the sentence "cannot ...".
    pub(super) fn dump(
        &mut self,
        message: &RouteNetlinkMessage,
        what: &str,
    ) -> Result<Vec<RouteNetlinkMessage>, LinkError> {
        self.dump_where(message, what, &|_| true)
    }

    /// Like [`Self::dump`], but the kernel lists only what matches the fields of `message`. Of that, only
    /// the entries that are `wanted` are held in memory.
    pub(super) fn dump_matching(
        &mut self,
        message: &RouteNetlinkMessage,
        what: &str,
        wanted: &dyn Fn(&RouteNetlinkMessage) -> bool,
    ) -> Result<Vec<RouteNetlinkMessage>, LinkError> {
        // The option also changes what the kernel accepts in other requests.
        self.socket.set_netlink_get_strict_chk(true).map_err(LinkError::Open)?;
        let list = self.dump_where(message, what, wanted);
        self.socket.set_netlink_get_strict_chk(false).map_err(LinkError::Open)?;
        list
    }

    fn dump_where(
        &mut self,
        message: &RouteNetlinkMessage,
        what: &str,
        wanted: &dyn Fn(&RouteNetlinkMessage) -> bool,
    ) -> Result<Vec<RouteNetlinkMessage>, LinkError> {
        for _ in 0..DUMP_TRIES_MAX {
            self.send(message.clone(), NLM_F_REQUEST | NLM_F_DUMP)?;
            if let Some(list) = self.receive_dump(what, wanted)? {
                return Ok(list);
            }
        }
        Err(LinkError::Socket {
            action: "list",
            why: format!("dump interrupted {DUMP_TRIES_MAX} times by concurrent changes ({what})"),
        })
    }

    /// Returns `None` if a concurrent change interrupted the dump.
    fn receive_dump(
        &mut self,
        what: &str,
        wanted: &dyn Fn(&RouteNetlinkMessage) -> bool,
    ) -> Result<Option<Vec<RouteNetlinkMessage>>, LinkError> {
        let mut list = Vec::new();
        let mut interrupted = false;
        loop {
            for answer in self.receive()? {
                let answer = match read(&answer) {
                    Ok(answer) => answer,
                    Err(error) => {
                        // One exotic device must not hide all others.
                        tracing::warn!(%error, "skipping unparsable netlink dump entry: {what}");
                        continue;
                    }
                };
                interrupted |= answer.header.flags & NLM_F_DUMP_INTR != 0;
                match answer.payload {
                    NetlinkPayload::InnerMessage(message) if !wanted(&message) => {}
                    NetlinkPayload::InnerMessage(_) if list.len() == self.list_max => {
                        // The rest of the list stays unread.
                        let why = format!("there are more than {} ({what})", self.list_max);
                        return Err(broken("list", &why));
                    }
                    NetlinkPayload::InnerMessage(message) => list.push(message),
                    NetlinkPayload::Done(done) if done.code < 0 => {
                        let cause = io::Error::from_raw_os_error(-done.code);
                        let detail = String::new();
                        return Err(LinkError::Refused { what: what.to_owned(), cause, detail });
                    }
                    NetlinkPayload::Done(_) => return Ok((!interrupted).then_some(list)),
                    NetlinkPayload::Error(error) => {
                        acknowledge(&error, || what.to_owned())?;
                    }
                    NetlinkPayload::Overrun(_) => {
                        return Err(broken("list", &"netlink buffer overrun"));
                    }
                    _ => {}
                }
            }
        }
    }

    fn send(&mut self, message: RouteNetlinkMessage, flags: u16) -> Result<(), LinkError> {
        self.sequence = self.sequence.wrapping_add(1);
        let mut request = NetlinkMessage::from(message);
        request.header.flags = flags;
        request.header.sequence_number = self.sequence;
        request.finalize();
        let mut buffer = vec![0; request.buffer_len()];
        request.serialize(&mut buffer);
        self.socket.send(&buffer, 0).map(drop).map_err(|error| broken("send a request", &error))
    }

    /// Receives one datagram and returns the unparsed responses to the last request. Discards
    /// responses to earlier requests that timed out.
    fn receive(&mut self) -> Result<Vec<Vec<u8>>, LinkError> {
        let (datagram, _) =
            self.socket.recv_from_full().map_err(|error| broken("receive a response", &error))?;
        let answers = messages(&datagram)
            .filter(|(sequence, _)| *sequence == self.sequence)
            .map(|(_, message)| message.to_owned())
            .collect();
        Ok(answers)
    }
}

/// Splits a datagram into messages with their sequence numbers (linux/netlink.h, `struct
/// nlmsghdr`). Stops at the first invalid length.
fn messages(datagram: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    const SEQUENCE: usize = 8;
    let mut rest = datagram;
    std::iter::from_fn(move || {
        let len = usize::try_from(u32::from_ne_bytes(*rest.first_chunk()?)).ok()?;
        let message = rest.get(..len).filter(|_| len >= HEADER_LEN)?;
        let sequence = u32::from_ne_bytes(*message.get(SEQUENCE..)?.first_chunk()?);
        // Messages are aligned to four bytes (NLMSG_ALIGN).
        rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some((sequence, message))
    })
}

fn read(message: &[u8]) -> Result<NetlinkMessage<RouteNetlinkMessage>, LinkError> {
    NetlinkMessage::deserialize(message).map_err(|error| broken("parse a response", &error))
}

fn acknowledge(error: &ErrorMessage, what: impl FnOnce() -> String) -> Result<(), LinkError> {
    if error.code.is_none() {
        return Ok(());
    }
    let detail = extended_ack_message(&error.header).unwrap_or_default();
    Err(LinkError::Refused { what: what(), cause: error.to_io(), detail })
}

/// Extracts the message of an extended ACK (linux/netlink.h, `NLMSGERR_ATTR_MSG`), which follows
/// the request header.
fn extended_ack_message(payload: &[u8]) -> Option<String> {
    const ATTRIBUTE_HEADER_LEN: usize = 4;
    const MESSAGE: u16 = 1;
    let mut rest = payload.get(HEADER_LEN..)?;
    loop {
        let len = usize::from(u16::from_ne_bytes(*rest.first_chunk()?));
        let kind = u16::from_ne_bytes(*rest.get(2..)?.first_chunk()?);
        let value = rest.get(ATTRIBUTE_HEADER_LEN..len)?;
        if kind == MESSAGE {
            let text = value.split(|byte| *byte == 0).next()?;
            return Some(String::from_utf8_lossy(text).into_owned());
        }
        rest = rest.get(len.next_multiple_of(4)..)?;
    }
}

/// Returns the netlink address family.
pub(super) fn family(is_ipv4: bool) -> AddressFamily {
    if is_ipv4 { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn broken(action: &'static str, why: &impl ToString) -> LinkError {
    LinkError::Socket { action, why: why.to_string() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn extended_ack_message_is_parsed() {
        let mut payload = vec![0; 16];
        payload.extend([8, 0, 2, 0, 1, 2, 3, 4]);
        payload.extend([7, 0, 1, 0]);
        payload.extend(b"no\0\0");
        assert_eq!(extended_ack_message(&payload).as_deref(), Some("no"));
        assert_eq!(extended_ack_message(&payload[..24]), None);
    }

    #[test]
    fn datagram_splits_into_messages() {
        let message = |len: u32, sequence: u32, body: &[u8]| {
            let mut bytes = len.to_ne_bytes().to_vec();
            bytes.extend([2, 0, 0, 0]);
            bytes.extend(sequence.to_ne_bytes());
            bytes.extend([0; 4]);
            bytes.extend(body);
            bytes
        };
        let mut datagram = message(18, 7, &[1, 2, 0, 0]);
        datagram.extend(message(16, 8, &[]));
        let found: Vec<_> = messages(&datagram).map(|(seq, one)| (seq, one.len())).collect();
        assert_eq!(found, [(7, 18), (8, 16)]);
        for len in [0, 15, 17, u32::MAX] {
            assert_eq!(messages(&message(len, 7, &[])).count(), 0, "length {len}");
        }
    }

    #[test]
    fn current_namespace_can_be_listed() {
        let mut netlink = Netlink::open().unwrap();
        let lo = netlink.link("lo").unwrap();
        assert!(netlink.links().unwrap().contains(&lo));
        assert_eq!(netlink.find_link("no-such-link").unwrap(), None);
        netlink.addresses(None).unwrap();
        netlink.routes().unwrap();
    }

    proptest! {
        #[test]
        fn garbage_never_panics_or_loops(payload in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = extended_ack_message(&payload);
            for (_, message) in messages(&payload) {
                let _ = read(message);
            }
        }
    }
}
