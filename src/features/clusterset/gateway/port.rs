//! The switch port through which the workers exchange packets with the linked clusters.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Instant;

use overlay::encap::{Encapsulator, Transmit};
use overlay::send_offload::SendOffload;
use overlay::udp::{self, Marked, ReceiveSocket, SendSocket};
use overlay::vxlan::{self, Vni, marks};
use overlay::wireguard::{OVERHEAD, Scratch, Sealed};
use vswitch::frame::{BATCH_MAX, Batch, Checksum, Frame, Ingress};
use vswitch::mac::Mac;
use vswitch::offload::{Coalescer, Options};
use vswitch::port::{Context, PortIx, Sink, Source};
use vswitch::runtime::engine::Port;
use vswitch::tables::{Peer, Route as Routed, Tables};
use vswitch::verdict::Reason;
use vswitch::wire::{self as frames, Network};

use super::packet::{self, Target};
use super::shared::{DropReason, Shared};
use super::wire;

/// The address of the port's other end.
pub const MAC: Mac = Mac([0x02, 0x77, 0x65, 0x66, 0x74, 0x4c]);

/// Maximum bytes per batch, as for the tunnel.
const BATCH_BYTES_MAX: usize = 64 << 10;

/// Opens the gateway's socket, and returns the port with the number `ix`.
///
/// # Errors
/// Fails if the socket cannot be bound.
pub fn open(
    shared: &Arc<Shared>,
    address: SocketAddr,
    ix: PortIx,
    workers: usize,
) -> io::Result<Port> {
    let (socket, capabilities) = (ReceiveSocket::bind(address)?, udp::probe(address.ip())?);
    let sender = || SendSocket::sharing(&socket, address.port());
    shared.socket.store(Arc::new(Some(sender()?.probe_socket())));
    let sink = |_| {
        let output = Output {
            shared: Arc::clone(shared),
            socket: sender()?,
            offload: SendOffload::new(&capabilities),
            scratch: Scratch::default(),
        };
        let encapsulator =
            Encapsulator::with_overhead(Vni::WEFT, capabilities.segments_max, OVERHEAD.into());
        let peer = Peer {
            name: String::new(),
            underlay: address,
            vtep_mac: MAC,
            mtu: 0,
            leases: Vec::new(),
        };
        Ok(Box::new(LinkSink { ix, encapsulator, peer, output }) as _)
    };
    let sinks = (0..workers).map(sink).collect::<io::Result<_>>()?;
    let coalescer = Coalescer::new(Options { merge_udp: true, mtu: wire::MTU_MAX });
    Ok(Port {
        source: Box::new(LinkSource { ix, shared: Arc::clone(shared), socket, coalescer }),
        sinks,
    })
}

#[derive(Debug)]
struct LinkSource {
    ix: PortIx,
    shared: Arc<Shared>,
    socket: ReceiveSocket,
    coalescer: Coalescer,
}

impl Source for LinkSource {
    fn fd(&self) -> BorrowedFd<'_> {
        self.socket.fd()
    }

    fn receive(&mut self, context: &mut Context<'_>, batch: &mut Batch) -> io::Result<()> {
        // Frames received before an error must still be finished and counted.
        let received = self.fill(context, batch);
        self.coalescer.finish(batch);
        batch.iter().for_each(|frame| context.count_received(self.ix, frame));
        received
    }

    fn pending(&self) -> bool {
        self.socket.pending()
    }
}

impl LinkSource {
    fn fill(&mut self, context: &mut Context<'_>, batch: &mut Batch) -> io::Result<()> {
        let (Self { ix, shared, socket, coalescer }, tables) = (self, context.tables);
        let mut taken = 0;
        while batch.len() < BATCH_MAX
            && taken < BATCH_BYTES_MAX
            && (batch.is_empty() || context.pool.available() >= udp::MESSAGE_DATAGRAMS_MAX)
            && let Some(Marked { from, traffic_class, stride, bytes, .. }) =
                socket.receive_marked()?
        {
            taken += bytes.len().max(1);
            shared.receive(from, (stride, bytes), |route, datagram| {
                let mut accept = || {
                    vxlan::decode(datagram, Vni::WEFT).map_err(|_reason| DropReason::Malformed)?;
                    let frame = &mut datagram[vxlan::HEADER_LEN..];
                    packet::inbound(frame, &route.ranges, |address| target(tables, address))?;
                    if marks::affects_inner(traffic_class)
                        && !marks::decapsulate(frame, traffic_class)
                    {
                        return Err(DropReason::Full);
                    }
                    frames::set_macs(frame, Mac::ROUTER, MAC);
                    let pushed = coalescer.push(frame, Ingress::Port(*ix), context.pool, batch);
                    pushed.map_err(|reason| {
                        if reason == Reason::PoolEmpty {
                            DropReason::Full
                        } else {
                            DropReason::Malformed
                        }
                    })
                };
                accept().unwrap_or_else(|reason| shared.count(reason, 1));
            });
            if socket.is_drained() {
                break;
            }
        }
        Ok(())
    }
}

fn target(tables: &Tables, address: IpAddr) -> Target {
    match tables.route(address) {
        Routed::Outside => Target::Other,
        Routed::Host => Target::Host,
        Routed::Node(_) if tables.is_host_elsewhere(address) => Target::Host,
        Routed::Node(_) | Routed::Port(_) | Routed::Router | Routed::Nobody => Target::Pod,
    }
}

#[derive(Debug)]
struct LinkSink {
    ix: PortIx,
    encapsulator: Encapsulator,
    /// The encapsulator's destination, whose address is the number of a link.
    peer: Peer,
    output: Output,
}

#[derive(Debug)]
struct Output {
    shared: Arc<Shared>,
    socket: SendSocket,
    offload: SendOffload,
    scratch: Scratch,
}

impl Sink for LinkSink {
    fn send(&mut self, context: &mut Context<'_>, mut frame: Frame) {
        if let Err(reason) = self.encapsulate(context, &mut frame) {
            context.count_dropped(self.ix, reason, frame.packets());
        }
        context.pool.put(frame);
    }

    fn flush(&mut self, context: &mut Context<'_>) {
        let Self { encapsulator, output, .. } = self;
        encapsulator.flush(&mut |transmit| output.send(context, transmit));
    }
}

impl LinkSink {
    fn encapsulate(&mut self, context: &Context<'_>, frame: &mut Frame) -> Result<(), Reason> {
        let Self { encapsulator, peer, output, .. } = self;
        let Network::Ip(ip) = frames::parse(frame.data())?.network else {
            return Err(Reason::EtherType);
        };
        let routes = output.shared.routes.load();
        let route = routes.iter().find(|route| route.ranges.to_remote(ip.destination).is_some());
        let route = route.ok_or(Reason::NodeGone)?;
        let is_partial = matches!(frame.meta.checksum, Checksum::Partial { start, .. } if usize::from(start) == ip.transport_offset);
        packet::outbound(frame.data_mut(), &ip, is_partial, &route.ranges)
            .ok_or(Reason::ForeignSource)?;
        peer.underlay.set_ip(route.link.0.to_be_bytes().into());
        let headers = frames::parse(frame.data())?;
        encapsulator.push(peer, 0, frame, &headers, &mut |transmit| output.send(context, transmit))
    }
}

impl Output {
    fn send(&mut self, context: &Context<'_>, transmit: Transmit<'_>) {
        if self.try_send(context, transmit).is_none() {
            context.counters.count_drop(Reason::NodeGone, transmit.datagrams);
        }
    }

    fn try_send(&mut self, context: &Context<'_>, transmit: Transmit<'_>) -> Option<()> {
        let routes = self.shared.routes.load();
        let route = routes
            .iter()
            .find(|route| transmit.to.ip() == IpAddr::from(route.link.0.to_be_bytes()))?;
        let ((slot, endpoint), run) = (route.next?, (transmit.segment_len, transmit.bytes));
        let Sealed::Encrypted(sealed) =
            route.sessions.seal(wire::slot_address(slot), run, &mut self.scratch)
        else {
            return None;
        };
        let (len, stride) = (sealed.len(), transmit.segment_len + usize::from(OVERHEAD));
        let sealed = self.scratch.sealed_mut(len);
        wire::stamp(route.link, route.slot, (stride, sealed));
        let to = (endpoint, transmit.traffic_class());
        let mut sent = self.socket.send_marked(&mut self.offload, to, stride, sealed, Instant::now);
        sent.bytes -= sent.taken * u64::from(OVERHEAD);
        sent.count(context.counters);
        Some(())
    }
}
