//! The workers' interface to the tunnel: [`Source`]s of frames from other nodes, and one [`Uplink`]
//! per worker for sending.
//!
//! This module connects [`Encapsulator`] and [`Decapsulator`] to the [`crate::udp`] sockets.

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Instant;

use crossbeam::queue::ArrayQueue;
use foldhash::fast::FixedState;
use vswitch::frame::{BATCH_MAX, Batch, Frame};
use vswitch::port::{Context, NodeIx, Source, Uplink};
use vswitch::tables::Tables;
use vswitch::verdict::Reason;
use vswitch::wire::{self, Fragment, Headers, Ip, Network};

use crate::buffers::Buffers;
use crate::decap::{Decapsulator, OFFENCES_MAX, RejectedDatagram};
use crate::encap::{Encapsulator, Transmit};
use crate::path::activity::Activity;
use crate::path::monitor::ProbePort;
use crate::send_offload::{Fallbacks, SendOffload};
use crate::sites::{ListeningPort, Sites};
use crate::udp::{self, Capabilities, ProbeSocket, ReceiveSocket, SendSocket, Sent};
use crate::vxlan::Vni;
use crate::wireguard::{self, Links, Scratch};

/// Source sockets per worker: enough that flows rarely share a network queue, and few enough that
/// runs of small datagrams stay long.
const SOURCES: usize = 8;

/// Number of address pairs whose later fragments follow their first one.
const FRAGMENT_SOURCES: usize = 64;

/// Number of receive sockets. More sockets reduce head-of-line blocking behind large flows, but
/// each needs its own system calls.
const RECEIVERS: usize = 8;

/// Maximum bytes per batch, like the corresponding limit for ports.
const BATCH_BYTES_MAX: usize = 56 << 10;

/// Capacity of the queue of path MTU errors for the control plane. Further reports are dropped.
const NARROW_MAX: usize = 64;

/// Tunnel configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelConfig {
    /// This node's address on the underlay.
    pub underlay: IpAddr,
    /// The UDP port that VXLAN is received on.
    pub port: u16,
    /// The VXLAN network identifier.
    pub vni: Vni,
    /// How many workers send.
    pub workers: usize,
    /// Longest IP packet that pods send.
    pub mtu: u16,
}

/// Why a tunnel could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    /// The kernel could not be probed on this address.
    #[error("cannot use {underlay} as the underlay address: {source}{}", address_hint(source))]
    Probe {
        /// The address.
        underlay: IpAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The receive socket could not be bound.
    #[error("cannot receive VXLAN on {address}: {source}{}", port_hint(source))]
    Bind {
        /// The address and port.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A send socket could not be bound.
    #[error("cannot open a socket to send VXLAN from {underlay}: {source}{}", address_hint(source))]
    BindSource {
        /// The address.
        underlay: IpAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
}

fn address_hint(source: &io::Error) -> &'static str {
    if source.kind() == io::ErrorKind::AddrNotAvailable {
        " (no interface of this network namespace has it)"
    } else {
        ""
    }
}

fn port_hint(source: &io::Error) -> &'static str {
    if source.kind() == io::ErrorKind::AddrInUse {
        " (another program, or a kernel vxlan device, has this UDP port: find it with `ss -ulnp` \
         or `ip -d link show type vxlan` and remove it, or set another `vxlan_port` on this node)"
    } else {
        address_hint(source)
    }
}

/// How VXLAN datagrams travel.
#[derive(Debug)]
pub enum Transport {
    /// In plaintext, through this process's sockets.
    Plain,
    /// The kernel owns the UDP port. This source yields the inner frames of members, each with its
    /// sender's VTEP address as the destination MAC address.
    Kernel(Box<dyn Source>),
    /// The same, except for the peers that have a link. The caller has the kernel pass their datagrams to
    /// [`Tunnel::sockets`].
    Mixed(Box<dyn Source>, Arc<Links>),
    /// Inside WireGuard messages.
    Encrypted(Arc<Links>),
    /// The same, and also to nodes behind NAT. The links must require encryption.
    Sites(Arc<Links>, Arc<Sites>),
}

/// The parts of an open tunnel.
#[derive(Debug)]
pub struct Tunnel {
    /// The receiving halves.
    pub sources: Vec<TunnelSource>,
    /// The sending halves, one per worker.
    pub uplinks: Vec<TunnelUplink>,
    /// Status for the control plane.
    pub status: TunnelStatus,
}

/// Tunnel status for the control plane. Cheap to clone.
#[derive(Debug, Clone)]
pub struct TunnelStatus {
    opened: Instant,
    capabilities: Arc<Capabilities>,
    fallbacks: Arc<[Arc<Fallbacks>]>,
    buffers: Arc<Buffers>,
    offences: Arc<ArrayQueue<RejectedDatagram>>,
    probes: ProbePort,
    lan_addresses: BTreeSet<IpAddr>,
    source_ports: BTreeSet<u16>,
}

impl Tunnel {
    /// The sockets that receive.
    pub fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        let sockets = self.sources.iter().filter(|source| matches!(source.input, Input::Socket(_)));
        sockets.map(Source::fd).collect()
    }

    /// Opens the sockets in the network namespace of the calling thread.
    ///
    /// # Errors
    /// Returns a [`TunnelError`], which includes advice for known causes.
    pub fn open(config: &TunnelConfig) -> Result<Self, TunnelError> {
        Self::open_on(config, None)
    }

    /// Like [`Tunnel::open`], but sends and receives only through `device` if one is given. The tunnel must be
    /// reopened after that device is recreated.
    ///
    /// # Errors
    /// As [`Tunnel::open`].
    pub fn open_on(config: &TunnelConfig, device: Option<&str>) -> Result<Self, TunnelError> {
        Self::open_as(config, device, Transport::Plain)
    }

    /// Like [`Tunnel::open_on`], with another transport.
    ///
    /// # Errors
    /// As [`Tunnel::open`].
    pub fn open_as(
        config: &TunnelConfig,
        device: Option<&str>,
        transport: Transport,
    ) -> Result<Self, TunnelError> {
        let underlay = config.underlay;
        let capabilities =
            udp::probe(underlay).map_err(|source| TunnelError::Probe { underlay, source })?;
        Self::open_sockets(config, capabilities, device, transport)
    }

    /// Like [`Tunnel::open`], but uses `capabilities` instead of probing the kernel.
    ///
    /// # Errors
    /// As [`Tunnel::open`].
    pub fn open_with(
        config: &TunnelConfig,
        capabilities: Capabilities,
    ) -> Result<Self, TunnelError> {
        Self::open_sockets(config, capabilities, None, Transport::Plain)
    }

    fn open_sockets(
        config: &TunnelConfig,
        capabilities: Capabilities,
        device: Option<&str>,
        transport: Transport,
    ) -> Result<Self, TunnelError> {
        let TunnelConfig { underlay, port, vni, workers, mtu } = *config;
        let (decapsulated, links, sites) = match transport {
            Transport::Plain => (None, None, None),
            Transport::Kernel(source) => (Some(source), None, None),
            Transport::Mixed(source, links) => (Some(source), Some(links), None),
            Transport::Encrypted(links) => (None, Some(links), None),
            Transport::Sites(links, sites) => (None, Some(links), Some(sites)),
        };
        let address = SocketAddr::new(underlay, port);
        let sockets = match (&decapsulated, &links) {
            (Some(_), None) => Ok(Vec::new()),
            // No other host or pod can address a socket that is bound to the loopback device.
            (Some(_), Some(_)) => bind_receivers(SocketAddr::new(underlay, 0), Some("lo")),
            (None, _) => bind_receivers(address, device),
        };
        let sockets = sockets.map_err(|source| TunnelError::Bind { address, source })?;
        if let Some(sites) = &sites {
            sites.set_underlay(underlay);
        }
        let lan_addresses = sites.as_ref().map(|sites| sites.lan_addresses()).unwrap_or_default();
        let lans = bind_lans(&lan_addresses, port);
        // Each user of the listening port sends through the next of its sockets.
        let mut listening = sockets.iter().cycle();
        let mut cipher = || {
            let Some(links) = links.clone() else { return Ok(None) };
            let port = (sites.clone().zip(listening.next()))
                .map(|(sites, receiver)| ListeningPort::new(sites, (receiver, &lans), port));
            let port = port.transpose().map_err(|source| TunnelError::Bind { address, source })?;
            Ok(Some(Box::new(Cipher { links, scratch: Scratch::default(), port })))
        };
        let all = sockets.iter().chain(lans.iter().map(|(_, socket)| socket));
        let ciphers = all.clone().map(|_| cipher()).collect::<Result<Vec<_>, _>>()?;
        let receivers = all.map(ReceiveSocket::watch).collect();
        let offences = Arc::new(ArrayQueue::new(OFFENCES_MAX));
        let decapsulator = Decapsulator::new(vni, mtu, Arc::clone(&offences));

        let narrow = Arc::new(ArrayQueue::new(NARROW_MAX));
        let activity = Arc::new(Activity::default());
        let mut senders = Vec::new();
        let mut source_ports = BTreeSet::new();
        if let Some(steered) = sockets.first().filter(|_| decapsulated.is_some()) {
            let bound = steered.port().map_err(|source| TunnelError::Bind { address, source })?;
            source_ports.insert(bound);
        }
        let mut probe_sockets = Vec::new();
        let mut fallbacks = Vec::with_capacity(workers);
        let mut uplinks = Vec::with_capacity(workers);
        for _ in 0..workers {
            let mut sockets = Vec::with_capacity(SOURCES);
            for _ in 0..SOURCES {
                let socket = SendSocket::bind(underlay)
                    .map_err(|source| TunnelError::BindSource { underlay, source })?;
                if let Some(device) = device {
                    socket
                        .bind_device(device)
                        .map_err(|source| TunnelError::BindSource { underlay, source })?;
                }
                senders.push(socket.watch());
                source_ports.insert(socket.source_port());
                probe_sockets.push(
                    socket.probe_socket().with_links(links.as_ref()).with_detour(sites.as_ref()),
                );
                sockets.push(socket);
            }
            let mut encapsulator = Encapsulator::new(vni, capabilities.segments_max);
            if let (Some(links), Some(socket)) = (&links, sockets.first()) {
                let overhead = wireguard::OVERHEAD.into();
                encapsulator =
                    Encapsulator::with_overhead(vni, capabilities.segments_max, overhead);
                // A cookie is valid for one source port. A lost handshake is retried.
                let socket = socket.probe_socket().with_detour(sites.as_ref());
                links.set_output(move |to, message| _ = socket.send(to, message));
            }
            let offload = SendOffload::new(&capabilities);
            fallbacks.push(offload.fallbacks());
            let sender =
                Sender { sockets, offload, narrow: Arc::clone(&narrow), cipher: cipher()? };
            uplinks.push(TunnelUplink {
                encapsulator,
                sender,
                activity: Arc::clone(&activity),
                fragment_sources: [0; FRAGMENT_SOURCES],
            });
        }
        let probes = ProbePort {
            underlay,
            vni,
            sockets: probe_sockets.into(),
            replies: Arc::clone(decapsulator.replies()),
            narrow,
            activity,
        };
        let source = |input| TunnelSource {
            input,
            decapsulator: decapsulator.another(),
            sockets: Arc::clone(&probes.sockets),
            next_socket: 0,
        };
        let all = sockets.into_iter().chain(lans.into_iter().map(|(_, socket)| socket));
        let inputs = all.zip(ciphers).map(|(socket, cipher)| {
            Input::Socket(Box::new(Receiver {
                socket,
                cipher,
                offload: SendOffload::new(&capabilities),
            }))
        });
        let sources = inputs.chain(decapsulated.map(Input::Kernel)).map(source).collect();
        let granted = (capabilities.receive_buffer, capabilities.send_buffer);
        let status = TunnelStatus {
            opened: Instant::now(),
            capabilities: Arc::new(capabilities),
            fallbacks: fallbacks.into(),
            buffers: Arc::new(Buffers::new(receivers, senders, granted)),
            offences,
            probes,
            lan_addresses,
            source_ports,
        };
        Ok(Self { sources, uplinks, status })
    }
}

fn bind_receivers(address: SocketAddr, device: Option<&str>) -> io::Result<Vec<ReceiveSocket>> {
    let sockets = ReceiveSocket::bind_group(address, RECEIVERS)?;
    if let Some(device) = device {
        sockets.iter().try_for_each(|socket| socket.bind_device(device))?;
    }
    Ok(sockets)
}

/// Listens on the host's further networks. The peers on one that fails keep their other paths.
fn bind_lans(addresses: &BTreeSet<IpAddr>, port: u16) -> Vec<(IpAddr, ReceiveSocket)> {
    let bind = |lan: &IpAddr| {
        let address = SocketAddr::new(*lan, port);
        let bound = ReceiveSocket::bind(address).map_err(|source| {
            let error = TunnelError::Bind { address, source };
            tracing::warn!("there is no direct path on that network: {error}");
        });
        Some((*lan, bound.ok()?))
    };
    addresses.iter().filter_map(bind).collect()
}

impl TunnelStatus {
    /// The [`Sites::lan_addresses`] that it was opened with.
    pub fn lan_addresses(&self) -> &BTreeSet<IpAddr> {
        &self.lan_addresses
    }

    /// The UDP ports that it has bound, and that no peer sends to.
    pub fn source_ports(&self) -> &BTreeSet<u16> {
        &self.source_ports
    }

    /// Returns the kernel capabilities probed when the tunnel was opened.
    pub fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    /// When it was opened.
    pub fn opened(&self) -> Instant {
        self.opened
    }

    /// Returns each worker's UDP GSO fallbacks.
    pub fn fallbacks(&self) -> &[Arc<Fallbacks>] {
        &self.fallbacks
    }

    /// The sockets' buffers.
    pub fn buffers(&self) -> &Buffers {
        &self.buffers
    }

    /// Returns the resources used for path probing.
    pub fn probes(&self) -> &ProbePort {
        &self.probes
    }

    /// Takes the next report of a rejected datagram.
    pub fn take_offence(&self) -> Option<RejectedDatagram> {
        self.offences.pop()
    }
}

/// A receiving half of a tunnel.
#[derive(Debug)]
pub struct TunnelSource {
    input: Input,
    decapsulator: Decapsulator,
    /// Sockets for probe replies, used round-robin.
    sockets: Arc<[ProbeSocket]>,
    next_socket: usize,
}

#[derive(Debug)]
struct Cipher {
    links: Arc<Links>,
    scratch: Scratch,
    port: Option<ListeningPort>,
}

#[derive(Debug)]
struct Receiver {
    socket: ReceiveSocket,
    cipher: Option<Box<Cipher>>,
    /// The GSO state for what it relays.
    offload: SendOffload,
}

#[derive(Debug)]
enum Input {
    Socket(Box<Receiver>),
    /// Frames that the kernel has decapsulated.
    Kernel(Box<dyn Source>),
}

impl Source for TunnelSource {
    fn fd(&self) -> BorrowedFd<'_> {
        match &self.input {
            Input::Socket(receiver) => receiver.socket.fd(),
            Input::Kernel(source) => source.fd(),
        }
    }

    fn receive(&mut self, context: &mut Context<'_>, batch: &mut Batch) -> io::Result<()> {
        // Frames received before an error must still be finished and counted.
        let received = match &mut self.input {
            Input::Socket(receiver) => {
                let received = receive_batch(receiver, &mut self.decapsulator, context, batch);
                self.decapsulator.finish(context, batch);
                received
            }
            Input::Kernel(source) => {
                let received = source.receive(context, batch);
                self.decapsulator.adopt(context, batch);
                received
            }
        };
        if self.decapsulator.has_probes() {
            self.answer_probes(context);
        }
        received
    }

    fn pending(&self) -> bool {
        matches!(&self.input, Input::Socket(receiver) if receiver.socket.pending())
    }

    fn note_foreign(&mut self, tables: &Tables, node: NodeIx, reason: Reason) {
        self.decapsulator.note_foreign(tables, node, reason);
    }
}

impl TunnelSource {
    #[cold]
    fn answer_probes(&mut self, context: &Context<'_>) {
        let Self { decapsulator, sockets, next_socket, .. } = self;
        decapsulator.answer_probes(Instant::now(), context, |to, datagram| {
            *next_socket = next_socket.wrapping_add(1);
            let socket = sockets.get(*next_socket % sockets.len().max(1));
            // The workers' sockets are gone only while the tunnel is closing.
            let refused = Sent { refused: 1, ..Sent::default() };
            socket.and_then(|socket| socket.send(to, datagram)).unwrap_or(refused)
        });
    }
}

/// One message can add as many frames as it holds datagrams, so the batch may end up longer than
/// [`BATCH_MAX`]; a message for which the buffers may not suffice is left for the next batch.
fn receive_batch(
    Receiver { socket, cipher, offload }: &mut Receiver,
    decapsulator: &mut Decapsulator,
    context: &mut Context<'_>,
    batch: &mut Batch,
) -> io::Result<()> {
    let mut taken = 0;
    while batch.len() < BATCH_MAX && taken < BATCH_BYTES_MAX {
        if !batch.is_empty() && context.pool.available() < udp::MESSAGE_DATAGRAMS_MAX {
            break;
        }
        let Some(message) = socket.receive_marked()? else { break };
        let udp::Marked { from, traffic_class, stride, .. } = message;
        taken += message.bytes.len();
        if let Some(Cipher { links, scratch, port }) = cipher.as_deref_mut() {
            let mut open = |from, bytes: &mut [u8]| {
                links.open(from, (stride, bytes), scratch, |datagram| {
                    let len = datagram.len();
                    decapsulator.push_marked((from, traffic_class), len, datagram, context, batch);
                });
            };
            match port {
                Some(port) => port.receive(offload, message, open),
                None => open(from, message.bytes),
            }
        } else {
            decapsulator.push_marked((from, traffic_class), stride, message.bytes, context, batch);
        }
        if socket.is_drained() {
            break;
        }
    }
    Ok(())
}

/// The sending half of a tunnel, of one worker.
#[derive(Debug)]
pub struct TunnelUplink {
    encapsulator: Encapsulator,
    sender: Sender,
    activity: Arc<Activity>,
    /// The socket of the last first fragment, by a hash of its addresses.
    fragment_sources: [usize; FRAGMENT_SOURCES],
}

/// One worker's send sockets and GSO state.
#[derive(Debug)]
struct Sender {
    sockets: Vec<SendSocket>,
    offload: SendOffload,
    narrow: Arc<ArrayQueue<SocketAddr>>,
    cipher: Option<Box<Cipher>>,
}

impl Uplink for TunnelUplink {
    fn send(&mut self, context: &mut Context<'_>, node: NodeIx, frame: Frame) {
        if let Err(reason) = self.encapsulate(context, node, &frame) {
            context.counters.count_drop(reason, frame.packets());
        }
        context.pool.put(frame);
    }

    fn flush(&mut self, context: &mut Context<'_>) {
        let Self { encapsulator, sender, .. } = self;
        encapsulator.flush(&mut |transmit| sender.send(context, transmit));
    }
}

impl TunnelUplink {
    fn encapsulate(
        &mut self,
        context: &Context<'_>,
        node: NodeIx,
        frame: &Frame,
    ) -> Result<(), Reason> {
        let peer = context.tables.peer(node).ok_or(Reason::NodeGone)?;
        let headers = wire::parse(frame.data())?;
        let socket_ix = self.source(&headers);

        let Self { encapsulator, sender, activity, .. } = self;
        activity.mark(node);
        encapsulator.push(peer, socket_ix, frame, &headers, &mut |transmit| {
            sender.send(context, transmit);
        })
    }

    /// Like [`source_of`], but fragments take the socket of their flow, so that no other datagram overtakes them.
    fn source(&mut self, headers: &Headers) -> usize {
        let sockets = self.sender.sockets.len();
        let ip = match headers.network {
            Network::Ip(ip) if ip.fragment != Fragment::Whole => ip,
            Network::Ip(_) | Network::Arp => return source_of(headers, sockets),
        };

        let remembered = &mut self.fragment_sources[source_of(headers, FRAGMENT_SOURCES)];
        if ip.fragment != Fragment::Later {
            let network = Network::Ip(Ip { fragment: Fragment::Whole, ..ip });
            *remembered = source_of(&Headers { network, ..*headers }, sockets);
        }
        *remembered
    }
}

impl Sender {
    fn send(&mut self, context: &Context<'_>, transmit: Transmit<'_>) {
        let Transmit { to, socket_ix, segment_len, bytes, .. } = transmit;
        let Self { sockets, offload, narrow, cipher } = self;
        let (socket, marked) = (&sockets[socket_ix], (to, transmit.traffic_class()));
        let sent = match cipher.as_deref_mut() {
            None => socket.send_marked(offload, marked, segment_len, bytes, Instant::now),
            Some(Cipher { links, scratch, port }) => {
                let (run, peer) = ((segment_len, bytes), (to.ip(), marked.1));
                let detoured =
                    port.as_ref().and_then(|port| port.send(offload, (links, scratch), peer, run));
                detoured.unwrap_or_else(|| {
                    udp::send_sealed(links, to.ip(), run, scratch, |len, bytes| {
                        socket.send_marked(offload, marked, len, bytes, Instant::now)
                    })
                })
            }
        };
        sent.count(context.counters);
        if sent.too_long > 0 {
            // If the queue is full, the next oversized send reports the path again.
            let _queue_full = narrow.push(to);
        }
    }
}

/// Selects the source socket by flow hash, so that a flow's packets take one path and stay in
/// order. Only the first fragment has ports, so fragments are hashed without them.
pub fn source_of(headers: &Headers, sockets: usize) -> usize {
    let Network::Ip(ip) = headers.network else {
        return 0;
    };
    let Ip { source, destination, protocol, .. } = ip;
    let ports = match (ip.fragment, ip.transport) {
        (
            Fragment::Whole,
            wire::Transport::Tcp { source, destination, .. }
            | wire::Transport::Udp { source, destination },
        ) => (source, destination),
        _ => (0, 0),
    };
    let hash = FixedState::with_seed(0).hash_one((source, destination, protocol, ports));
    usize::try_from(hash % sockets.max(1) as u64).unwrap_or(0)
}
