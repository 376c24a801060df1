//! The gateway of another cluster, written from the wire format.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use lab::{Interrupt, Lab};
use overlay::wireguard::{Key, Links, Scratch, Sealed};

use crate::bytes::{endpoint, option, varint};
use crate::common::within;
use crate::support::DEADLINE;

/// The port of the daemon's gateway.
const DAEMON: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 168, 77, 1), 4787);

/// This gateway is the second of its cluster, so that its place in the header is not zero.
pub(super) const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 168, 77, 2), 4787);
const SLOT: u32 = 1;

/// The kinds of datagram that follow WireGuard's.
pub(super) const OFFER: u8 = 5;
pub(super) const REFUSAL: u8 = 6;

/// The first two bytes of each kind of message.
pub(super) const HEARTBEAT: [u8; 2] = [0, 0];
pub(super) const PROBE: [u8; 2] = [0, 1];
pub(super) const WANT: [u8; 2] = [0, 2];
pub(super) const PART: [u8; 2] = [0, 3];
pub(super) const QUESTION: [u8; 2] = [0, 4];
pub(super) const VERDICT: [u8; 2] = [0, 5];

const ENROLMENT_LEN: usize = 640;
const BEAT: Duration = Duration::from_millis(100);

/// The time after which a request is repeated.
const RETRY: Duration = Duration::from_millis(500);

/// One link's use of a UDP socket.
pub(super) struct Port {
    socket: UdpSocket,
    link: u32,
    secret: LessSafeKey,
}

impl Port {
    pub(super) fn open(lab: &Lab, address: SocketAddrV4, link: u32, secret: Key) -> Self {
        let socket = lab.namespace("n2").unwrap().run(|| UdpSocket::bind(address));
        let socket = socket.unwrap().unwrap();
        socket.set_read_timeout(Some(BEAT)).unwrap();
        let secret = LessSafeKey::new(UnboundKey::new(&AES_256_GCM_SIV, &secret).unwrap());
        Self { socket, link, secret }
    }

    fn send(&self, datagram: &[u8]) {
        let [_, tag @ ..] = (self.link << 2 | SLOT).to_be_bytes();
        self.socket.send_to(&[&datagram[..1], &tag, &datagram[4..]].concat(), DAEMON).unwrap();
    }

    /// Returns the next datagram with WireGuard's header, unless none arrives within a beat.
    fn receive(&self) -> Option<Vec<u8>> {
        let mut datagram = vec![0; 2048];
        let len = self.socket.recv(&mut datagram).ok()?;
        datagram.truncate(len);
        let [_, tag @ ..] = (self.link << 2).to_be_bytes();
        assert_eq!(datagram[1..4], tag, "the header names the link and the first gateway");
        datagram[1..4].fill(0);
        Some(datagram)
    }

    /// Sends an offer or a refusal.
    pub(super) fn send_enrolment(&self, kind: u8, mut body: Vec<u8>) {
        body.resize(ENROLMENT_LEN, 0);
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        self.secret.seal_in_place_append_tag(nonce, Aad::from([kind]), &mut body).unwrap();
        self.send(&[vec![kind, 0, 0, 0], body].concat());
    }

    /// Returns the body of the next datagram, if that is of this kind.
    pub(super) fn receive_enrolment(&self, kind: u8) -> Result<Vec<u8>, &'static str> {
        let datagram = self.receive().filter(|datagram| datagram[0] == kind);
        let mut datagram = datagram.ok_or("no such datagram has arrived")?;
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let body = self.secret.open_in_place(nonce, Aad::from([kind]), &mut datagram[4..]).unwrap();
        assert_eq!(body.len(), ENROLMENT_LEN);
        Ok(body.to_vec())
    }
}

/// A gateway that keeps its session with the daemon alive until it is dropped.
pub(super) struct Gateway {
    session: Arc<Session>,
    payloads: Receiver<Vec<u8>>,
    thread: Option<JoinHandle<()>>,
}

struct Session {
    port: Port,
    tunnel: Links,
    /// The digest of the catalog's index.
    root: Mutex<Option<u64>>,
    stop: Interrupt,
}

impl Gateway {
    pub(super) fn start(port: Port, private_key: Key, daemon_key: Key) -> Self {
        let session = Arc::new(Session {
            port,
            tunnel: Links::new(private_key, true),
            root: Mutex::default(),
            stop: Interrupt::default(),
        });
        let (sender, payloads) = mpsc::channel();
        let running = Arc::clone(&session);
        let thread = thread::spawn(move || running.run(daemon_key, &sender));
        Self { session, payloads, thread: Some(thread) }
    }

    pub(super) fn announce_catalog(&self, root: u64) {
        *self.session.root.lock().unwrap() = Some(root);
    }

    pub(super) fn send(&self, payload: &[u8]) {
        self.session.send(payload);
    }

    /// Returns the rest of the next payload that begins with `start`, unless none arrives soon.
    pub(super) fn receive(&self, start: &[u8]) -> Result<Vec<u8>, String> {
        let end = Instant::now() + RETRY;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let payload = self.payloads.recv_timeout(left);
            let payload =
                payload.map_err(|_timeout| format!("no payload begins with {start:?}"))?;
            if let Some(rest) = payload.strip_prefix(start) {
                return Ok(rest.to_vec());
            }
        }
    }

    /// Repeats `request` until there is a response that begins with `start`, and returns its rest.
    #[track_caller]
    pub(super) fn ask(&self, request: &[u8], start: &[u8]) -> Vec<u8> {
        within(DEADLINE, || {
            self.send(request);
            self.receive(start)
        })
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.session.stop.set();
        let ended = self.thread.take().unwrap().join();
        assert!(ended.is_ok() || thread::panicking(), "the gateway's thread has failed");
    }
}

impl Session {
    fn run(&self, daemon_key: Key, payloads: &Sender<Vec<u8>>) {
        let daemon = SocketAddr::from(DAEMON);
        let (output, handshakes) = mpsc::channel();
        self.tunnel.set_output(move |_, message| output.send(message.to_vec()).unwrap());
        self.tunnel.set_peers([(daemon, Some(daemon_key))].into_iter(), Instant::now());

        let mut next_beat = Instant::now();
        while !self.stop.is_set() {
            self.tunnel.tick(Instant::now());
            handshakes.try_iter().for_each(|message| self.port.send(&message));
            if Instant::now() >= next_beat {
                next_beat = Instant::now() + BEAT;
                self.beat();
            }
            if let Some(mut datagram) = self.port.receive() {
                let run = (datagram.len(), &mut datagram[..]);
                let deliver = |payload: &mut [u8]| payloads.send(payload.to_vec()).unwrap();
                self.tunnel.open(daemon, run, &mut Scratch::default(), deliver);
            }
        }
    }

    /// Sends a heartbeat, and a probe for a path MTU of 1400.
    fn beat(&self) {
        let hears = vec![1];
        let reach = varint(3);
        let served = varint(u16::MAX.into());
        let mtu = option(Some(varint(1420)));
        let root = option(self.root.lock().unwrap().map(varint));
        let endpoints = [varint(2), option(None), option(Some(endpoint(ADDRESS)))].concat();
        self.send(&[HEARTBEAT.to_vec(), hears, reach, served, mtu, root, endpoints].concat());

        // The IP and UDP headers have 28 bytes, and WireGuard adds 32.
        let mut probe = [PROBE.to_vec(), varint(1400)].concat();
        probe.resize(1400 - 28 - 32, 0);
        self.send(&probe);
    }

    /// Drops the payload if there is no session yet.
    fn send(&self, payload: &[u8]) {
        let mut scratch = Scratch::default();
        let sealed =
            self.tunnel.seal((*DAEMON.ip()).into(), (payload.len(), payload), &mut scratch);
        if let Sealed::Encrypted(datagram) = sealed {
            self.port.send(datagram);
        }
    }
}
