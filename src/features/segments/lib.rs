//! L2 segments: Ethernet broadcast domains that span nodes.
//!
//! VM labs need real broadcast domains, which the routed network lacks. One thread bridges all segments, with
//! its own VXLAN socket and a VNI for each segment. It shares nothing with the workers, so segments cannot
//! reach the routed network or slow it down. In exchange, they need another UDP port, and have no policies,
//! Services, captures or fast path. Bridging in the workers would add MAC learning and flooding to the
//! pipeline that carries pod traffic.

mod bridge;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use api::ports::{LearnedMac, SegmentStatus};
use aws_lc_rs::digest::{SHA256, digest};
use faults::Wire;
use overlay::vxlan::{self, HEADER_LEN, Vni};
use overlay::wireguard::{Links, Scratch, Sealed};
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};
use vswitch::device::veth::{PacketBuffers, RECEIVE_BUFFER, Veth};

use self::bridge::{Bridge, Drop, Place, Target};

/// Maximum number of segments with members on one node.
pub const SEGMENTS_MAX: usize = 256;
/// Frames read from one source before the next has its turn.
const BATCH_MAX: usize = 32;

/// Derives a segment's VNI from its name, in the upper half of the range.
pub fn vni_of(name: &str) -> Vni {
    let hash = digest(&SHA256, name.as_bytes());
    let number = hash.as_ref()[..3].iter().fold(0, |all, byte| all << 8 | u32::from(*byte));
    Vni::new(number | 1 << 23).unwrap_or(Vni::WEFT)
}

/// The members of a segment.
#[derive(Debug, Default)]
pub struct Members {
    /// The local interfaces.
    pub devices: Vec<Arc<Veth>>,
    /// The port and the name of each other node, by its underlay address.
    pub nodes: BTreeMap<IpAddr, (u16, String)>,
}

/// The running bridges. The thread ends when this is dropped.
#[derive(Debug)]
pub struct Segments {
    state: Arc<Mutex<State>>,
    wake: Wake,
    thread: JoinHandle<io::Result<()>>,
}

#[derive(Debug)]
struct Wake(Arc<OwnedFd>);

#[derive(Debug, Default)]
struct State {
    socket: Option<Arc<UdpSocket>>,
    /// `None` if encryption is off.
    links: Option<Arc<Links>>,
    wire: Option<Wire>,
    scratch: Scratch,
    /// By VNI.
    segments: BTreeMap<u32, Segment>,
    /// Datagrams that belong to no local segment.
    strays: u64,
}

#[derive(Debug, Default)]
struct Segment {
    name: String,
    header: [u8; HEADER_LEN],
    members: Members,
    wire: Option<Wire>,
    bridge: Bridge,
    forwarded: u64,
    dropped: BTreeMap<Drop, u64>,
}

impl Segments {
    /// Starts the thread. With `links`, frames to other nodes are encrypted.
    pub fn start(links: Option<Arc<Links>>) -> io::Result<Self> {
        let wake = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let state = Arc::new(Mutex::new(State { links, ..State::default() }));
        let (shared, woken) = (Arc::downgrade(&state), Arc::clone(&wake));
        let thread = thread::Builder::new()
            .name("weft-segments".to_owned())
            .spawn(move || run(&shared, &woken))?;
        Ok(Self { state, wake: Wake(wake), thread })
    }

    /// Lets the members that are configured from now on get their frames through `wire`.
    pub fn set_wire(&self, wire: Option<Wire>) {
        lock(&self.state).wire = wire;
    }

    /// Whether the thread has not failed.
    pub fn is_running(&self) -> bool {
        !self.thread.is_finished()
    }

    /// Binds the socket to `address` and optionally to a device, unless it already is.
    pub fn bind(&self, address: SocketAddr, device: Option<&str>) -> io::Result<()> {
        let mut state = lock(&self.state);
        if let Some(socket) = &state.socket
            && socket.local_addr()? == address
        {
            // The device may have been recreated.
            return socket2::SockRef::from(&**socket).bind_device(device.map(str::as_bytes));
        }
        state.socket = None;
        // The kernel fragments the datagrams that exceed the path MTU.
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), None)?;
        socket.bind_device(device.map(str::as_bytes))?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
        socket.set_send_buffer_size(RECEIVE_BUFFER)?;
        socket.bind(&address.into())?;
        state.socket = Some(Arc::new(socket.into()));
        self.wake.signal()
    }

    /// Replaces the members of all segments, and forgets idle addresses.
    pub fn configure(&self, wanted: BTreeMap<String, Members>, now: Instant) -> io::Result<()> {
        let mut state = lock(&self.state);
        let mut old = std::mem::take(&mut state.segments);
        for (name, members) in wanted {
            let vni = vni_of(&name);
            let mut segment = old.remove(&vni.get()).unwrap_or_default();
            segment.bridge.expire(now, |place| members.name_of(place).is_some());
            let wire = state.wire.clone();
            state.segments.insert(
                vni.get(),
                Segment { name, header: vxlan::encode(vni), members, wire, ..segment },
            );
        }
        self.wake.signal()
    }

    /// Describes the segments, by name.
    pub fn status(&self, now: Instant) -> Vec<SegmentStatus> {
        let mut all = Vec::from_iter(
            lock(&self.state).segments.iter().map(|(vni, segment)| segment.status(*vni, now)),
        );
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }

    /// Number of received datagrams that belong to no local segment.
    pub fn strays(&self) -> u64 {
        lock(&self.state).strays
    }
}

impl Wake {
    fn signal(&self) -> io::Result<()> {
        rustix::io::write(&self.0, &1_u64.to_ne_bytes())?;
        Ok(())
    }
}

impl std::ops::Drop for Wake {
    fn drop(&mut self) {
        if let Err(error) = self.signal() {
            tracing::warn!("cannot stop the thread of the L2 segments: {error}");
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn run(shared: &Weak<Mutex<State>>, wake: &OwnedFd) -> io::Result<()> {
    let (mut buffers, mut datagram) = (PacketBuffers::default(), vec![0; 1 << 16]);
    while let Some((socket, devices)) = shared.upgrade().map(|state| lock(&state).sources()) {
        let fds = devices.iter().map(|(_, device)| device.as_fd());
        let fds = fds.chain(socket.as_deref().map(AsFd::as_fd)).chain([wake.as_fd()]);
        let mut fds = Vec::from_iter(fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        let is_ready = |fd: &PollFd<'_>| !fd.revents().is_empty();
        while !fds.last().is_some_and(is_ready) {
            match poll(&mut fds, None) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            let Some(state) = shared.upgrade() else { return Ok(()) };
            let (mut state, now) = (lock(&state), Instant::now());
            for ((vni, device), _) in devices.iter().zip(&fds).filter(|(_, fd)| is_ready(fd)) {
                state.read_member(*vni, device, (&mut buffers, &mut datagram), now);
            }
            if let Some(socket) = socket.as_ref().filter(|_| is_ready(&fds[devices.len()])) {
                state.read_nodes(socket, &mut datagram, now);
            }
        }
        rustix::io::read(wake, &mut [0; 8])?;
    }
    Ok(())
}

type Sources = (Option<Arc<UdpSocket>>, Vec<(u32, Arc<Veth>)>);

impl State {
    fn sources(&self) -> Sources {
        let devices = self.segments.iter().flat_map(|(vni, segment)| {
            segment.members.devices.iter().map(|device| (*vni, Arc::clone(device)))
        });
        (self.socket.clone(), devices.collect())
    }

    fn read_member(
        &mut self,
        vni: u32,
        device: &Veth,
        (buffers, datagram): (&mut PacketBuffers, &mut [u8]),
        now: Instant,
    ) {
        let Some(segment) = self.segments.get_mut(&vni) else { return };
        let Self { socket, links, scratch, .. } = self;
        let mut send = |to: SocketAddr, datagram: &[u8]| {
            let run = (datagram.len(), datagram);
            let datagram = match links.as_ref().map(|links| links.seal(to.ip(), run, scratch)) {
                None | Some(Sealed::Plaintext) => datagram,
                Some(Sealed::Encrypted(sealed)) => sealed,
                Some(Sealed::Dropped) => return false,
            };
            socket.as_ref().is_some_and(|socket| socket.send_to(datagram, to).is_ok())
        };
        let mut forward = |packet: Result<&[u8], _>| {
            let Some((packet, datagram)) = packet
                .ok()
                .and_then(|packet| Some((packet, datagram.get_mut(..HEADER_LEN + packet.len())?)))
            else {
                return segment.count(Drop::Malformed);
            };
            datagram[..HEADER_LEN].copy_from_slice(&segment.header);
            datagram[HEADER_LEN..].copy_from_slice(packet);
            segment.forward(Place::Member(device.index()), datagram, &mut send, now);
        };
        for _ in 0..BATCH_MAX {
            // The control plane notices a device that was removed.
            if !device.read_packets(buffers, &mut forward).unwrap_or(false) {
                break;
            }
        }
    }

    fn read_nodes(&mut self, socket: &UdpSocket, buffer: &mut [u8], now: Instant) {
        let Self { links, scratch, segments, strays, .. } = self;
        for _ in 0..BATCH_MAX {
            let Ok((len, from)) = socket.recv_from(buffer) else { return };
            let mut receive = |datagram: &mut [u8]| {
                let vni = datagram
                    .first_chunk()
                    .map(|[_, _, _, _, a, b, c]| u32::from_be_bytes([0, *a, *b, *c]));
                let is_vxlan = |vni: &u32| {
                    Vni::new(*vni).is_some_and(|vni| vxlan::decode(datagram, vni).is_ok())
                };
                match vni.filter(is_vxlan).and_then(|vni| segments.get_mut(&vni)) {
                    Some(segment) if segment.members.nodes.contains_key(&from.ip()) => {
                        // Split horizon: a frame from a node goes to no other node.
                        segment.forward(Place::Node(from.ip()), datagram, |_, _| false, now);
                    }
                    Some(segment) => segment.count(Drop::NotMember),
                    None => *strays += 1,
                }
            };
            match links {
                Some(links) => links.open(from, (len, &mut buffer[..len]), scratch, receive),
                None => receive(&mut buffer[..len]),
            }
        }
    }
}

impl Segment {
    /// Forwards the frame in a VXLAN datagram.
    fn forward(
        &mut self,
        from: Place,
        datagram: &[u8],
        mut send: impl FnMut(SocketAddr, &[u8]) -> bool,
        now: Instant,
    ) {
        let frame = &datagram[HEADER_LEN..];
        let target = match self.bridge.forward(from, frame, now) {
            Ok(target) => target,
            Err(reason) => return self.count(reason),
        };
        let is_target = |place| match target {
            Target::One(one) => one == place,
            Target::Flood(to_nodes) => {
                place != from && (to_nodes || matches!(place, Place::Member(_)))
            }
        };
        let devices =
            self.members.devices.iter().filter(|device| is_target(Place::Member(device.index())));
        let nodes = self.members.nodes.iter().filter(|(ip, _)| is_target(Place::Node(**ip)));
        let sent = nodes.map(|(ip, (port, _))| send((*ip, *port).into(), datagram));
        let failures = devices
            .map(|device| match &self.wire {
                Some(wire) => wire.send_to_member(device, frame),
                None => device.write(frame).is_ok(),
            })
            .chain(sent)
            .filter(|is_sent| !is_sent)
            .count();
        self.forwarded += 1;
        (0..failures).for_each(|_| self.count(Drop::SendFailed));
    }

    fn count(&mut self, reason: Drop) {
        *self.dropped.entry(reason).or_default() += 1;
    }

    fn status(&self, vni: u32, now: Instant) -> SegmentStatus {
        let macs = self.bridge.macs().map(|((vlan, mac), (place, seen))| LearnedMac {
            mac: *mac,
            vlan: *vlan,
            at: self.members.name_of(*place).unwrap_or_default().to_owned(),
            idle_s: now.saturating_duration_since(*seen).as_secs(),
        });
        let mut macs = Vec::from_iter(macs);
        macs.sort_by_key(|learned| (learned.vlan, learned.mac));
        SegmentStatus {
            name: self.name.clone(),
            vni,
            members: self.members.devices.iter().map(|device| device.name().to_owned()).collect(),
            nodes: self.members.nodes.values().map(|(_, name)| name.clone()).collect(),
            macs,
            forwarded: self.forwarded,
            dropped: self
                .dropped
                .iter()
                .map(|(reason, count)| (reason.name().to_owned(), *count))
                .collect(),
        }
    }
}

impl Members {
    fn name_of(&self, place: Place) -> Option<&str> {
        match place {
            Place::Member(index) => self
                .devices
                .iter()
                .find(|device| device.index() == index)
                .map(|device| device.name()),
            Place::Node(address) => self.nodes.get(&address).map(|(_, name)| name.as_str()),
        }
    }
}
