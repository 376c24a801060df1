//! Netlink notifications about the host's network, and cheap queries of nftables.
//!
//! Constants are from `linux/rtnetlink.h`, `linux/netfilter/nfnetlink.h` and
//! `linux/netfilter/nf_tables.h`.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use cni::link::RouteChange;
use ipnetwork::IpNetwork;
use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer, NlasIterator,
};
use rustix::io::Errno;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

/// The rtnetlink groups of links, tc, IPv4 and IPv6 addresses, routes, rules and netconf.
const ROUTE_GROUPS: [u32; 10] = [1, 4, 5, 7, 8, 9, 11, 19, 24, 25];
pub(super) const NFNLGRP_NFTABLES: u32 = 7;

/// Message types of nftables: the subsystem in the high byte.
const NFT_MSG_GETTABLE: u16 = 10 << 8 | 1;
pub(super) const NFT_MSG_GETCHAIN: u16 = 10 << 8 | 4;
pub(super) const NFT_MSG_GETRULE: u16 = 10 << 8 | 7;
const NFT_MSG_NEWGEN: u16 = 10 << 8 | 15;
const NFT_MSG_GETGEN: u16 = 10 << 8 | 16;
pub(super) const NFT_MSG_GETOBJ: u16 = 10 << 8 | 19;

/// The attribute that names the table in every kind of object, and holds a generation's ID.
const NFTA_TABLE: u16 = 1;
const NFTA_GEN_ID: u16 = 1;
const NFTA_OBJ_NAME: u16 = 2;
const NFTA_OBJ_DATA: u16 = 4;
const NFTA_COUNTER_PACKETS: u16 = 2;

/// Length of `struct nfgenmsg`, whose first byte is the family.
const NFGENMSG_LEN: usize = 4;

/// Size of the largest datagram that the kernel sends to a reader with a buffer this large.
const DATAGRAM_MAX: usize = 32 << 10;

/// Maximum number of notifications read per poll. The rest counts as an overflow.
pub(super) const NOTIFICATIONS_MAX: usize = 4096;

/// An nftables address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    Inet = 1,
    Ipv4 = 2,
    Netdev = 5,
    Ipv6 = 10,
}

/// How much has to be read again after the notifications of a [`RouteMonitor`]. Each includes the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LinkChange {
    None,
    /// The links, addresses and routing rules, and Weft's own routes.
    Links,
    /// The routes of other programs, which may be very many.
    ForeignRoutes,
}

/// A subscription to changes of links, addresses, routes and routing rules.
#[derive(Debug)]
pub struct RouteMonitor(Socket);

impl RouteMonitor {
    pub(super) fn open() -> io::Result<Self> {
        Socket::open(None, &ROUTE_GROUPS).map(Self)
    }

    /// Returns whether anything changed since the last call.
    pub fn poll(&mut self) -> io::Result<bool> {
        let mut changed = false;
        Ok(!self.0.drain(NOTIFICATIONS_MAX, |_, _| changed = true)? || changed)
    }

    /// Returns what has changed since the last call. The routes of other interfaces than `own` count only
    /// if their destination is `watched`, or if they make an address local.
    pub(super) fn poll_watched(
        &mut self,
        own: Option<u32>,
        watched: impl Fn(IpNetwork) -> bool,
    ) -> io::Result<LinkChange> {
        let mut greatest = LinkChange::None;
        let is_complete = self.0.drain(NOTIFICATIONS_MAX, |kind, payload| {
            let change = match RouteChange::read(kind, payload) {
                Some(route) if route.is_local || (own.is_some() && route.index == own) => {
                    LinkChange::Links
                }
                Some(route) if watched(route.destination) => LinkChange::ForeignRoutes,
                Some(_) => LinkChange::None,
                None => LinkChange::Links,
            };
            greatest = greatest.max(change);
        })?;

        Ok(if is_complete { greatest } else { LinkChange::ForeignRoutes })
    }
}

impl AsRawFd for RouteMonitor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.fd.as_raw_fd()
    }
}

/// The nftables transactions since the last poll.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct NftChanges {
    /// The watched table was modified.
    pub(super) own: bool,
    /// Another table was modified.
    pub(super) foreign: bool,
    /// Notifications were lost, so any table may have been modified.
    pub(super) overflow: bool,
}

/// A subscription to nftables transactions, with a second socket for queries.
#[derive(Debug)]
pub(super) struct NftMonitor {
    events: Socket,
    queries: Socket,
}

impl NftMonitor {
    pub(super) fn open() -> io::Result<Self> {
        let open = |groups| Socket::open(Some(netlink::NETFILTER), groups);
        Ok(Self { events: open(&[NFNLGRP_NFTABLES])?, queries: open(&[])? })
    }

    /// Returns what changed since the last call. `table` names the watched `inet` and `netdev` tables.
    pub(super) fn poll(&mut self, table: &str) -> io::Result<NftChanges> {
        let mut changes = NftChanges::default();
        let complete = self.events.drain(NOTIFICATIONS_MAX, |kind, payload| {
            if kind != NFT_MSG_NEWGEN {
                let is_own = [Family::Inet, Family::Netdev]
                    .iter()
                    .any(|own| payload.first() == Some(&(*own as u8)))
                    && text(attribute(body(payload), NFTA_TABLE)) == Some(table);
                *if is_own { &mut changes.own } else { &mut changes.foreign } = true;
            }
        })?;
        Ok(NftChanges { overflow: !complete, ..changes })
    }

    /// Returns the number that every nftables transaction increments.
    pub(super) fn generation(&mut self) -> io::Result<u32> {
        generation(&mut self.queries)
    }

    pub(super) fn has_table(&mut self, family: Family, table: &str) -> io::Result<bool> {
        match self.queries.request(NFT_MSG_GETTABLE, 0, family, Some(table), |_| {}) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Returns the packet counts of the named counters in a table.
    pub(super) fn counters(
        &mut self,
        family: Family,
        table: &str,
    ) -> io::Result<BTreeMap<String, u64>> {
        let counter = |body: &[u8]| {
            let packets = attribute(attribute(body, NFTA_OBJ_DATA)?, NFTA_COUNTER_PACKETS)?;
            let name = text(attribute(body, NFTA_OBJ_NAME))?;
            Some((name.to_owned(), u64::from_be_bytes(packets.try_into().ok()?)))
        };
        self.list(NFT_MSG_GETOBJ, family, table, counter).map(BTreeMap::from_iter)
    }

    /// Dumps the objects of one kind in a table, and returns those that `decode` accepts.
    pub(super) fn list<T>(
        &mut self,
        kind: u16,
        family: Family,
        table: &str,
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut objects = Vec::new();
        // The kernel cannot filter every kind by table.
        self.queries.request(kind, NLM_F_DUMP, family, None, |body| {
            if text(attribute(body, NFTA_TABLE)) == Some(table) {
                objects.extend(decode(body));
            }
        })?;
        Ok(objects)
    }
}

/// A non-blocking netlink socket. The kernel queues a response before `send` returns.
#[derive(Debug)]
pub(super) struct Socket {
    fd: OwnedFd,
    buffer: Box<[u8]>,
}

impl Socket {
    pub(super) fn open(protocol: Option<Protocol>, groups: &[u32]) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let fd =
            rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
        let mask = groups.iter().fold(0, |mask, group| mask | 1 << (group - 1));
        rustix::net::bind(&fd, &SocketAddrNetlink::new(0, mask))?;
        Ok(Self { fd, buffer: vec![0; DATAGRAM_MAX].into() })
    }

    /// Passes the type and payload of each queued message to `each`, for up to `limit` datagrams.
    /// Returns `false` if any was lost.
    pub(super) fn drain(
        &mut self,
        limit: usize,
        mut each: impl FnMut(u16, &[u8]),
    ) -> io::Result<bool> {
        let mut complete = true;
        for _ in 0..limit {
            let mut rest = match rustix::net::recv(&self.fd, &mut *self.buffer, RecvFlags::empty())
            {
                Ok((len, _)) => &self.buffer[..len],
                Err(Errno::AGAIN) => return Ok(complete),
                Err(Errno::NOBUFS) => {
                    complete = false;
                    continue;
                }
                Err(errno) => return Err(errno.into()),
            };
            while let Ok(message) = NetlinkBuffer::new_checked(rest) {
                each(message.message_type(), message.payload());
                let len = (message.length() as usize).next_multiple_of(4);
                rest = rest.get(len..).unwrap_or_default();
            }
        }
        Ok(false)
    }

    /// Sends an nftables request and passes the attributes of each response to `each`.
    fn request(
        &mut self,
        kind: u16,
        flags: u16,
        family: Family,
        table: Option<&str>,
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let name = table.map(|table| encode(NFTA_TABLE, &[table.as_bytes(), &[0]].concat()));
        let name = name.transpose()?.unwrap_or_default();
        self.exchange(kind, flags, family as u8, &name, |_, body| each(body))
    }

    /// Sends a netfilter request and passes the family and attributes of each response to `each`.
    pub(super) fn exchange(
        &mut self,
        kind: u16,
        flags: u16,
        family: u8,
        attributes: &[u8],
        mut each: impl FnMut(u8, &[u8]),
    ) -> io::Result<()> {
        self.exchange_raw(kind, flags, &[&[family, 0, 0, 0], attributes].concat(), |payload| {
            each(payload.first().copied().unwrap_or_default(), body(payload));
        })
    }

    /// Sends a request and passes the payload of each response to `each`.
    pub(super) fn exchange_raw(
        &mut self,
        kind: u16,
        flags: u16,
        payload: &[u8],
        each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let mut request = vec![0; size_of::<libc::nlmsghdr>()];
        request.extend(payload);
        let len = u32::try_from(request.len()).map_err(io::Error::other)?;
        let mut header = NetlinkBuffer::new(&mut request);
        header.set_length(len);
        header.set_message_type(kind);
        header.set_flags(NLM_F_REQUEST | flags);
        self.send(&request, each)
    }

    /// Sends encoded messages that have no response unless they fail.
    pub(super) fn transact(&mut self, messages: &[u8]) -> io::Result<()> {
        self.send(messages, |_| {})
    }

    /// Passes the payload of each response to `each`, and returns the first error.
    fn send(&mut self, messages: &[u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
        rustix::net::send(&self.fd, messages, SendFlags::empty())?;
        let mut errno = 0;
        let complete = self.drain(usize::MAX, |kind, payload| match kind {
            NLMSG_ERROR | NLMSG_DONE if errno < 0 => {}
            NLMSG_ERROR | NLMSG_DONE => {
                errno = payload.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
            }
            _ => each(payload),
        })?;
        if !complete {
            return Err(Errno::NOBUFS.into());
        }
        if errno < 0 { Err(io::Error::from_raw_os_error(-errno)) } else { Ok(()) }
    }
}

/// Like [`NftMonitor::generation`], on a netfilter socket.
pub(super) fn generation(socket: &mut Socket) -> io::Result<u32> {
    let mut id = None;
    socket.request(NFT_MSG_GETGEN, 0, Family::Inet, None, |body| {
        id = attribute(body, NFTA_GEN_ID).and_then(|id| id.try_into().ok());
    })?;
    id.map(u32::from_be_bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

pub(super) fn body(payload: &[u8]) -> &[u8] {
    payload.get(NFGENMSG_LEN..).unwrap_or_default()
}

/// Encodes an attribute, with padding.
pub(super) fn encode(kind: u16, value: &[u8]) -> io::Result<Vec<u8>> {
    let len = u16::try_from(4 + value.len()).map_err(io::Error::other)?;
    let mut bytes = [&len.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    Ok(bytes)
}

/// Returns the value of the first attribute of a kind.
pub(super) fn attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    let found =
        NlasIterator::new(attributes).map_while(Result::ok).find(|nla| nla.kind() == kind)?;
    let len = usize::from(found.length());
    found.into_inner().get(4..len)
}

pub(super) fn text(attribute: Option<&[u8]>) -> Option<&str> {
    std::ffi::CStr::from_bytes_until_nul(attribute?).ok()?.to_str().ok()
}
