//! A bounded capture of the last frames in a namespace, which needs no program.

use std::collections::VecDeque;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use lab::Namespace;
use rustix::net::{RecvFlags, recv};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use super::capture::{Record, pcap};

const FRAMES_MAX: usize = 8192;
const FRAME_LEN_MAX: usize = 512;

/// How often the socket is read, which is also the resolution of the timestamps. The kernel discards
/// what overflows the socket in between, so bulk traffic is only sampled and costs little.
const READ_INTERVAL: Duration = Duration::from_millis(50);
const FRAMES_PER_READ_MAX: usize = 256;

/// include/uapi/linux/if_ether.h.
const ETH_P_ALL: u16 = 3;

/// Omits outgoing frames, so that a forwarded frame is recorded once (include/uapi/linux/filter.h).
const ONLY_INCOMING: [SockFilter; 4] = [
    // Load SKF_AD_OFF + SKF_AD_PKTTYPE.
    SockFilter::new(0x20, 0, 0, 0xffff_f004),
    // Compare with PACKET_OUTGOING.
    SockFilter::new(0x15, 0, 1, 4),
    // Return the number of bytes to keep.
    SockFilter::new(0x06, 0, 0, 0),
    SockFilter::new(0x06, 0, 0, u32::MAX),
];

/// Records what arrives on any device of a namespace, until it is dropped.
pub(super) struct Recorder {
    history: Arc<History>,
    stop: Sender<()>,
    reader: Option<JoinHandle<()>>,
}

struct History {
    socket: Socket,
    frames: Mutex<VecDeque<Frame>>,
}

struct Frame {
    time: Duration,
    original_len: usize,
    bytes: Vec<u8>,
}

impl Recorder {
    #[track_caller]
    pub(super) fn start(namespace: &Namespace) -> Self {
        let protocol = Protocol::from(i32::from(ETH_P_ALL.to_be()));
        let socket = namespace.run(|| Socket::new(Domain::PACKET, Type::RAW, Some(protocol)));
        let socket = socket.unwrap().unwrap();
        socket.attach_filter(&ONLY_INCOMING).unwrap();

        let history = Arc::new(History { socket, frames: Mutex::default() });
        let shared = Arc::clone(&history);
        let (stop, stopped) = mpsc::channel();
        let reader = thread::spawn(move || {
            while stopped.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                shared.read();
            }
        });
        Self { history, stop, reader: Some(reader) }
    }

    /// Returns the frames as the content of a pcap file.
    pub(super) fn pcap(&self) -> Vec<u8> {
        self.history.read();
        let frames = self.history.frames.lock().unwrap_or_else(PoisonError::into_inner);
        pcap(frames.iter().map(|frame| Record {
            time: frame.time,
            original_len: frame.original_len,
            bytes: &frame.bytes,
        }))
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        // The socket keeps the namespace alive until the reader has ended.
        if self.stop.send(()).is_ok()
            && let Some(reader) = self.reader.take()
        {
            reader.join().unwrap();
        }
    }
}

impl History {
    fn read(&self) {
        let mut frames = self.frames.lock().unwrap_or_else(PoisonError::into_inner);
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut buffer = [0; FRAME_LEN_MAX];
        for _ in 0..FRAMES_PER_READ_MAX {
            let flags = RecvFlags::DONTWAIT | RecvFlags::TRUNC;
            let Ok((len, original_len)) = recv(&self.socket, &mut buffer, flags) else { return };
            if frames.len() == FRAMES_MAX {
                frames.pop_front();
            }
            frames.push_back(Frame { time, original_len, bytes: buffer[..len].to_vec() });
        }
    }
}
