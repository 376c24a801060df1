//! Probe for kernel support of BIG TCP: GSO frames longer than the IP length field can express.
//! A kernel without support drops them silently, so the probe sends one.
//!
//! ```text
//!  temporary network namespace
//!  ┌───────────────────────────────────┐
//!  │  TCP stack without a listener     │
//!  │       TAP, 192.0.2.1, 2001:db8::1 │
//!  └────────▲──────────────│───────────┘
//!           │ a chain      │ RST
//!           │ a byte       ▼ RST
//! ```
//!
//! A segment without ACK to a closed port triggers a reset that acknowledges its full length (RFC
//! 9293 §3.10.7.1), which shows how much arrived. The probe sends a single byte after the long
//! frame. Resets come in order, so a reset for that byte alone proves that the frame was dropped,
//! without waiting for a timeout.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use anyhow::{Context as _, anyhow};
use cni::link::Netlink;
use cni::netns::{Netns, NetnsError};
use ipnetwork::IpNetwork;
use rustix::event::{PollFd, PollFlags, Timespec};
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{
    EthernetAddress, EthernetFrame, EthernetProtocol, EthernetRepr, IpProtocol, IpRepr, TcpControl,
    TcpPacket, TcpRepr, TcpSeqNumber,
};
use vswitch::counters::WorkerCounters;
use vswitch::device::tap::Tap;
use vswitch::frame::{Batch, Checksum, Frame, Gso, GsoKind, Pool};
use vswitch::mac::Mac;
use vswitch::offload::{CHAIN_MAX, LongFrames};
use vswitch::port::{Context, PortIx, Sink, Source};
use vswitch::tables::{Node, Tables, TablesBuilder};
use vswitch::wire::tcp::flag::RST;
use vswitch::wire::{self, ETHERNET_LEN, Network, checksum, tcp};

/// The TAP's name in the namespace.
const INTERFACE: &str = "probe";

/// Timeout for a reset, which normally arrives immediately on any kernel.
const REPLY_TIMEOUT: Duration = Duration::from_millis(250);

/// Timeout for the whole probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Retry interval until the interface first responds.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Segment size and segment count of one GSO frame.
const SIZE: u16 = 1448;
const SEGMENTS: u16 = 45;

/// Payload of one GSO frame, and of the longest chain of them that a port may write.
const GSO_LEN: usize = SIZE as usize * SEGMENTS as usize;
const CHAIN_LEN: usize = CHAIN_MAX * GSO_LEN;

/// Sequence numbers of the single bytes sent before and after the chain, which starts at 0.
const FIRST: u32 = 0x4000_0000;
const BEHIND: u32 = 0x5000_0000;

/// The probe result for each IP family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probed {
    /// TCP over IPv4.
    pub tcp4: Result<(), NotTaken>,
    /// TCP over IPv6.
    pub tcp6: Result<(), NotTaken>,
}

/// The reason that BIG TCP is unavailable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    /// The TAP device rejected the write.
    #[error(
        "the kernel rejected a TAP write of a {kilobytes} kB TCP packet over {over} \
         (EINVAL, EMSGSIZE or ENOBUFS)"
    )]
    Refused {
        /// IPv4 or IPv6.
        over: Family,
        /// The packet size.
        kilobytes: usize,
    },
    /// The network stack dropped the packet.
    #[error(
        "the kernel dropped a TCP packet of {kilobytes} kB over {over}; Linux {release} or later is required for BIG TCP"
    )]
    Dropped {
        /// IPv4 or IPv6.
        over: Family,
        /// The packet size.
        kilobytes: usize,
        /// The first Linux release with support.
        release: &'static str,
    },
    /// The network stack truncated the packet.
    #[error(
        "the kernel accepted only {taken} of {whole} bytes of a TCP packet over {over}; Linux 6.6 accepts all of it"
    )]
    CutShort {
        /// IPv4 or IPv6.
        over: Family,
        /// How many bytes were acknowledged.
        taken: u32,
        /// How many were written.
        whole: usize,
    },
    /// The probe could not run.
    #[error("cannot probe for BIG TCP over {over}: {why}")]
    Untried {
        /// IPv4 or IPv6.
        over: Family,
        /// What failed.
        why: String,
    },
}

/// A version of the Internet Protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Returns the first Linux release that supports BIG TCP for this family.
    fn release(self) -> &'static str {
        match self {
            Self::V4 => "6.3",
            Self::V6 => "5.19",
        }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

impl Probed {
    /// Returns the families for which ports may use BIG TCP.
    pub fn allowed(&self) -> LongFrames {
        LongFrames { tcp4: self.tcp4.is_ok(), tcp6: self.tcp6.is_ok() }
    }

    fn untried(why: &str) -> Self {
        let untried = |over| Err(NotTaken::Untried { over, why: why.to_owned() });
        Self { tcp4: untried(Family::V4), tcp6: untried(Family::V6) }
    }
}

/// Runs the probe in a temporary network namespace.
pub fn probe() -> Probed {
    probe_on_own_thread(Netns::create)
}

/// Runs the probe in `netns`, which must be otherwise unused.
pub fn probe_in(netns: Netns) -> Probed {
    probe_on_own_thread(|| Ok(netns))
}

/// Does not join the thread, because the kernel needs tens of milliseconds to remove the interface
/// after the result is known.
fn probe_on_own_thread(
    netns: impl FnOnce() -> Result<Netns, NetnsError> + Send + 'static,
) -> Probed {
    let began = Instant::now();
    let (sender, receiver) = mpsc::channel();
    let work = move || {
        let failed = match netns().and_then(|netns| netns.run(|| try_both(&sender))) {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(error) => error.into(),
        };
        send(&sender, Err(failed));
    };
    let tried = match thread::Builder::new().name("long-frames".into()).spawn(work) {
        Ok(_) => receiver.recv_timeout(PROBE_TIMEOUT).unwrap_or_else(|error| {
            Err(match error {
                RecvTimeoutError::Timeout => anyhow!("timed out after {PROBE_TIMEOUT:?}"),
                RecvTimeoutError::Disconnected => anyhow!("the probe thread panicked"),
            })
        }),
        Err(error) => Err(anyhow!("cannot start the probe thread: {error}")),
    };
    let probed = tried.unwrap_or_else(|error| Probed::untried(&format!("{error:#}")));
    tracing::debug!(?probed, took = ?began.elapsed(), "probed BIG TCP support");
    probed
}

fn try_both(sender: &Sender<anyhow::Result<Probed>>) -> anyhow::Result<()> {
    let tap = Tap::open(INTERFACE)?;
    send(sender, try_over(&tap));
    if let Err(error) = tap.delete() {
        tracing::debug!(%error, "cannot delete the probe interface; it is removed with its namespace");
    }
    Ok(())
}

fn send(sender: &Sender<anyhow::Result<Probed>>, tried: anyhow::Result<Probed>) {
    if sender.send(tried).is_err() {
        tracing::debug!("the BIG TCP probe finished after its timeout");
    }
}

fn try_over(tap: &Tap) -> anyhow::Result<Probed> {
    let mut netlink = Netlink::open()?;
    let link = netlink.link(INTERFACE)?;
    netlink.set_no_arp(link.index)?;
    netlink.set_up(link.index)?;
    let mac = link.mac.context("the interface has no MAC address")?;
    let mut try_one = |over| {
        let ends = Ends::new(over, Mac(mac));
        let try_it = || {
            let address = IpNetwork::new(ends.kernel, ends.prefix)?;
            netlink.add_address(link.index, address)?;
            Wire::new(tap, ends).try_long(tap)
        };
        let tried = try_it();
        tried.unwrap_or_else(|error| Err(NotTaken::Untried { over, why: format!("{error:#}") }))
    };
    Ok(Probed { tcp4: try_one(Family::V4), tcp6: try_one(Family::V6) })
}

/// The probe's endpoints, which use documentation addresses (RFC 5737, RFC 3849).
struct Ends {
    family: Family,
    mac: Mac,
    ours: IpAddr,
    kernel: IpAddr,
    prefix: u8,
}

impl Ends {
    fn new(family: Family, mac: Mac) -> Self {
        let address = |host: u8| match family {
            Family::V4 => IpAddr::from(Ipv4Addr::new(192, 0, 2, host)),
            Family::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, host.into()).into(),
        };
        let prefix = match family {
            Family::V4 => 24,
            Family::V6 => 64,
        };
        Self { family, mac, ours: address(2), kernel: address(1), prefix }
    }

    /// Writes a TCP segment without ACK into `frame`, as the switch would pass it to a port.
    fn fill(&self, frame: &mut Frame, sequence: u32, payload: &[u8]) {
        let tcp = TcpRepr {
            src_port: 40_000,
            dst_port: 9,
            control: TcpControl::None,
            seq_number: TcpSeqNumber(sequence.cast_signed()),
            ack_number: None,
            window_len: 1000,
            window_scale: None,
            max_seg_size: None,
            sack_permitted: false,
            sack_ranges: [None; 3],
            timestamp: None,
            payload,
        };
        let (source, destination) = (self.ours.into(), self.kernel.into());
        let len = tcp.buffer_len();
        let ip = IpRepr::new(source, destination, IpProtocol::Tcp, len, 64);
        let ethernet = EthernetRepr {
            src_addr: EthernetAddress(Mac::ROUTER.0),
            dst_addr: EthernetAddress(self.mac.0),
            ethertype: match self.family {
                Family::V4 => EthernetProtocol::Ipv4,
                Family::V6 => EthernetProtocol::Ipv6,
            },
        };
        let transport = ETHERNET_LEN + ip.header_len();
        let bytes = &mut frame.spare_mut(0)[..transport + len];
        ethernet.emit(&mut EthernetFrame::new_unchecked(&mut bytes[..]));
        ip.emit(&mut bytes[ETHERNET_LEN..], &ChecksumCapabilities::default());
        let segment = &mut bytes[transport..];
        let mut packet = TcpPacket::new_unchecked(&mut *segment);
        tcp.emit(&mut packet, &source, &destination, &ChecksumCapabilities::ignored());
        let sum = checksum::pseudo_header(self.ours, self.kernel, tcp::PROTOCOL, len).fold();
        packet.set_checksum(sum);
        frame.set_len(transport + len);
        frame.meta.checksum = Checksum::Partial {
            start: u16::try_from(transport).unwrap_or(u16::MAX),
            offset: u16::try_from(tcp::CHECKSUM_OFFSET).unwrap_or(u16::MAX),
        };
        let kind = match self.family {
            Family::V4 => GsoKind::Tcp4,
            Family::V6 => GsoKind::Tcp6,
        };
        let is_gso = payload.len() > usize::from(SIZE);
        frame.meta.gso = is_gso.then_some(Gso { kind, size: SIZE, segments: SEGMENTS });
    }

    /// Returns the acknowledgment number if `frame` is a reset from the kernel.
    fn answer(&self, frame: &Frame) -> Option<u32> {
        let Network::Ip(ip) = wire::parse(frame.data()).ok()?.network else {
            return None;
        };
        let segment = frame.data().get(ip.transport_offset..)?;
        let is_answer = ip.source == self.kernel && ip.protocol == tcp::PROTOCOL;
        let header = tcp::read(segment).filter(|_| is_answer)?;
        (header.flags & RST != 0).then(|| header.acknowledgment.get())
    }
}

/// The TAP device wrapped as a switch port, with the probe's endpoints.
struct Wire {
    ends: Ends,
    source: Box<dyn Source>,
    sink: Box<dyn Sink>,
    tables: Tables,
    pool: Pool,
    counters: WorkerCounters,
    /// Acknowledgment numbers of received resets that are not yet processed.
    answers: VecDeque<u32>,
}

impl Wire {
    fn new(tap: &Tap, ends: Ends) -> Self {
        let node = Node {
            vtep_mac: Mac::HOST,
            gateway_v4: None,
            gateway_v6: None,
            underlay: None,
            vxlan_port: 0,
            gossip_port: 0,
        };
        Self {
            ends,
            source: Box::new(tap.source(PortIx::HOST)),
            sink: Box::new(tap.sink(PortIx::HOST, LongFrames { tcp4: true, tcp6: true })),
            tables: TablesBuilder::new(0, node, &[]).build(),
            pool: Pool::new(2 * CHAIN_MAX),
            counters: WorkerCounters::new(1),
            answers: VecDeque::new(),
        }
    }

    /// Sends the longest chain. The outer error means that the probe was inconclusive.
    fn try_long(&mut self, tap: &Tap) -> anyhow::Result<Result<(), NotTaken>> {
        self.await_first()?;
        let (over, kilobytes) = (self.ends.family, CHAIN_LEN / 1000);
        self.send(0, &vec![0; CHAIN_LEN])?;
        if !tap.chain_fallbacks().is_empty() {
            return Ok(Err(NotTaken::Refused { over, kilobytes }));
        }
        self.send(BEHIND, &[0])?;
        let deadline = Instant::now() + REPLY_TIMEOUT;
        let answer = loop {
            match self.await_answer(deadline)? {
                // A late reset for a retry of the first byte.
                Some(answer) if answer == FIRST + 1 => {}
                other => break other,
            }
        };
        let answer = answer.context("the kernel stopped answering")?;
        Ok(if usize::try_from(answer) == Ok(CHAIN_LEN) {
            Ok(())
        } else if answer == BEHIND + 1 {
            Err(NotTaken::Dropped { over, kilobytes, release: over.release() })
        } else {
            Err(NotTaken::CutShort { over, taken: answer, whole: CHAIN_LEN })
        })
    }

    /// Waits for the interface's first response.
    fn await_first(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while Instant::now() < deadline {
            self.send(FIRST, &[0])?;
            let until = deadline.min(Instant::now() + RETRY_INTERVAL);
            if self.await_answer(until)?.is_some() {
                return Ok(());
            }
        }
        anyhow::bail!("the kernel did not answer one byte within {} ms", REPLY_TIMEOUT.as_millis())
    }

    /// Sends `bytes` in as few frames, and as few writes, as the port can.
    fn send(&mut self, mut sequence: u32, bytes: &[u8]) -> anyhow::Result<()> {
        let before = self.counters.delivered.get();
        let mut packets = 0;
        let mut context =
            Context { tables: &self.tables, pool: &mut self.pool, counters: &self.counters };
        for part in bytes.chunks(GSO_LEN) {
            let mut frame = context.pool.take().context("no buffer is free")?;
            self.ends.fill(&mut frame, sequence, part);
            packets += frame.packets();
            sequence += u32::try_from(part.len())?;
            self.sink.send(&mut context, frame);
        }
        self.sink.flush(&mut context);
        let taken = self.counters.delivered.get() - before;
        anyhow::ensure!(taken == packets, "the interface accepted {taken} of {packets} packets");
        Ok(())
    }

    /// Returns the next reset's acknowledgment number, or `None` if none arrives before `until`.
    fn await_answer(&mut self, until: Instant) -> anyhow::Result<Option<u32>> {
        loop {
            // Always receive once more after the deadline: this thread may have been descheduled.
            let left = until.saturating_duration_since(Instant::now());
            self.receive()?;
            if !self.answers.is_empty() || left.is_zero() {
                return Ok(self.answers.pop_front());
            }
            let mut poll = [PollFd::from_borrowed_fd(self.source.fd(), PollFlags::IN)];
            let timeout = Timespec::try_from(left)?;
            match rustix::event::poll(&mut poll, Some(&timeout)) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(errno) => return Err(io::Error::from(errno).into()),
            }
        }
    }

    fn receive(&mut self) -> anyhow::Result<()> {
        let mut context =
            Context { tables: &self.tables, pool: &mut self.pool, counters: &self.counters };
        let mut batch = Batch::new();
        self.source.receive(&mut context, &mut batch).context("reading from the interface")?;
        for frame in batch {
            self.answers.extend(self.ends.answer(&frame));
            self.pool.put(frame);
        }
        Ok(())
    }
}
