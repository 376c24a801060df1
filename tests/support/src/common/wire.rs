//! Lossy link between lab nodes that drops and reorders frames.
//!
//! ```text
//!  n1 eth0 ═══ n1 ─┐                ┌─ n2 ═══ eth0 n2
//!                wire-n1          wire-n2          bridges of two ports each, in the underlay
//!                tap-n1 ── relay ── tap-n2
//! ```
//!
//! The TAPs have no offloads, so the kernel segments GSO frames and fills in checksums before the
//! relay thread reads them. Each drop therefore loses exactly one packet.
// The TAP crate exposes only raw file descriptors.
#![allow(unsafe_code)]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::ErrorKind;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cni::link::Netlink;
use lab::{Interrupt, Lab, Namespace, UNDERLAY};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tun_tap::{Iface, Mode};

use super::run;

/// The bridge that joins all nodes of a lab.
const BRIDGE: &str = "br0";

/// TAP queue length. Overflow causes unplanned loss, so it must hold a few frames for each of
/// several hundred flows.
const QUEUE_LEN: u32 = 20_000;

/// Frame buffer size.
const FRAME_LEN_MAX: usize = 2048;

/// Maximum number of frames read from one node in a row.
const BURST_MAX: usize = 64;

/// How often the relay checks the stop flag.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Fault settings.
#[derive(Debug, Clone, Copy)]
pub struct Faults {
    /// Frames dropped per thousand.
    pub lost_per_mille: u32,
    /// Frames delayed per thousand. Later frames overtake them.
    pub late_per_mille: u32,
    /// Maximum delay.
    pub late_max: Duration,
    /// Random seed.
    pub seed: u64,
}

/// Relay statistics.
#[derive(Debug, Clone, Copy, Default)]
pub struct Carried {
    /// Frames received.
    pub frames: u64,
    /// Frames dropped.
    pub lost: u64,
    /// Frames delayed.
    pub late: u64,
}

/// Replaces the lab's bridge until [`BadWire::finish`].
pub struct BadWire {
    underlay: Namespace,
    nodes: Vec<String>,
    stop: Interrupt,
    relay: JoinHandle<Carried>,
}

impl BadWire {
    /// Inserts the link between the nodes.
    #[track_caller]
    pub fn between_nodes(lab: &Lab, faults: Faults) -> Self {
        let underlay = lab.namespace(UNDERLAY).unwrap();
        let nodes: Vec<String> = lab.nodes().iter().map(|node| node.name.clone()).collect();
        let mut netlink = Netlink::open_in(underlay.path()).unwrap();
        let taps: Vec<Iface> = nodes
            .iter()
            .map(|node| {
                let (bridge, tap) = (format!("wire-{node}"), format!("tap-{node}"));
                let made = underlay.run(|| Iface::without_packet_info(&tap, Mode::Tap)).unwrap();
                run(&underlay, &format!("ip link set dev {tap} txqueuelen {QUEUE_LEN}"));
                netlink.create_bridge(&bridge).unwrap();
                let bridge = netlink.link(&bridge).unwrap().index;
                for port in [&tap, node] {
                    let index = netlink.link(port).unwrap().index;
                    netlink.set_master(index, Some(bridge)).unwrap();
                    netlink.set_up(index).unwrap();
                }
                made.unwrap()
            })
            .collect();
        let stop = Interrupt::default();
        let stopped = stop.clone();
        let relay = std::thread::spawn(move || Relay::new(taps, faults).run(&stopped));
        Self { underlay, nodes, stop, relay }
    }

    /// Restores the lab's bridge and returns the statistics.
    #[track_caller]
    pub fn finish(self) -> Carried {
        self.stop.set();
        let carried = self.relay.join().unwrap();
        let mut netlink = Netlink::open_in(self.underlay.path()).unwrap();
        let own = netlink.link(BRIDGE).unwrap().index;
        for node in &self.nodes {
            let index = netlink.link(node).unwrap().index;
            netlink.set_master(index, Some(own)).unwrap();
            let bridge = netlink.link(&format!("wire-{node}")).unwrap().index;
            netlink.delete_link(bridge).unwrap();
        }
        carried
    }
}

/// A learning switch with one port per node that injects faults.
struct Relay {
    taps: Vec<Iface>,
    faults: Faults,
    chance: StdRng,
    /// The TAP on which each MAC address was learned.
    places: BTreeMap<[u8; 6], usize>,
    late: BinaryHeap<Reverse<Late>>,
    carried: Carried,
}

/// A delayed frame, ordered by due time and then by sequence number.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Late {
    due: Instant,
    number: u64,
    from: usize,
    frame: Vec<u8>,
}

impl Relay {
    fn new(taps: Vec<Iface>, faults: Faults) -> Self {
        Self {
            taps,
            faults,
            chance: StdRng::seed_from_u64(faults.seed),
            places: BTreeMap::new(),
            late: BinaryHeap::new(),
            carried: Carried::default(),
        }
    }

    fn run(mut self, stop: &Interrupt) -> Carried {
        for tap in &self.taps {
            rustix::io::ioctl_fionbio(descriptor(tap), true).unwrap();
        }
        while !stop.is_set() {
            self.wait();
            for from in 0..self.taps.len() {
                self.take(from);
            }
            self.send_due(Instant::now());
        }
        self.carried
    }

    /// Waits until a TAP is readable or a delayed frame is due.
    fn wait(&self) {
        let due = self.late.peek().map(|Reverse(late)| late.due);
        let until_due = due.map(|due| due.saturating_duration_since(Instant::now()));
        let timeout = until_due.unwrap_or(STOP_CHECK_INTERVAL).min(STOP_CHECK_INTERVAL);
        let timeout = Timespec::try_from(timeout).unwrap();
        let descriptors: Vec<_> = self.taps.iter().map(descriptor).collect();
        let mut fds: Vec<_> = descriptors.iter().map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
        match poll(&mut fds, Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => panic!("cannot wait for frames: {error}"),
        }
    }

    fn take(&mut self, from: usize) {
        let mut buffer = [0; FRAME_LEN_MAX];
        for _ in 0..BURST_MAX {
            let frame = match self.taps[from].recv(&mut buffer) {
                Ok(len) => {
                    assert!(len < FRAME_LEN_MAX, "unsegmented frame of {len} bytes or more");
                    &buffer[..len]
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => panic!("cannot read from {}: {error}", self.taps[from].name()),
            };
            self.carried.frames += 1;
            let chance = self.chance.random_range(0..1000);
            if chance < self.faults.lost_per_mille {
                self.carried.lost += 1;
            } else if chance < self.faults.lost_per_mille + self.faults.late_per_mille {
                self.carried.late += 1;
                let due = Instant::now() + self.faults.late_max.mul_f64(self.chance.random());
                let number = self.carried.late;
                self.late.push(Reverse(Late { due, number, from, frame: frame.to_vec() }));
            } else {
                self.send(from, frame);
            }
        }
    }

    fn send_due(&mut self, now: Instant) {
        while self.late.peek().is_some_and(|Reverse(late)| late.due <= now) {
            if let Some(Reverse(late)) = self.late.pop() {
                self.send(late.from, &late.frame);
            }
        }
    }

    fn send(&mut self, from: usize, frame: &[u8]) {
        let mac = |at: usize| <[u8; 6]>::try_from(&frame[at..at + 6]).unwrap();
        self.places.insert(mac(6), from);
        let place = self.places.get(&mac(0)).copied();
        for (ix, tap) in self.taps.iter().enumerate() {
            if ix != from && place.is_none_or(|place| place == ix) {
                let sent = tap.send(frame).unwrap_or_else(|e| panic!("to {}: {e}", tap.name()));
                assert_eq!(sent, frame.len());
            }
        }
    }
}

fn descriptor(tap: &Iface) -> BorrowedFd<'_> {
    // SAFETY: the TAP keeps its descriptor open for as long as it is borrowed here.
    unsafe { BorrowedFd::borrow_raw(tap.as_raw_fd()) }
}
