//! A verified TCP stream that runs beside a test without using up its CPU.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lab::Namespace;

/// One block is written per interval, which is about 25 Mbit/s. It leaves as one GSO frame.
const BLOCK_LEN: usize = 60_000;
const INTERVAL: Duration = Duration::from_millis(20);

/// The period of a block's content. It is prime, so that misplaced segments are noticed.
const PERIOD: u8 = 251;

/// On a busy machine, repeated losses double TCP's retransmission timeout to several seconds.
const STALL_MAX: Duration = Duration::from_secs(20);

/// One connection, which lasts until [`SteadyStream::finish`].
#[derive(Debug)]
pub struct SteadyStream {
    /// Dropping it ends the sender.
    running: Sender<()>,
    sender: JoinHandle<io::Result<usize>>,
    receiver: JoinHandle<io::Result<usize>>,
}

impl SteadyStream {
    /// Connects from `source` to `address` in `target`.
    #[track_caller]
    pub fn start(source: &Namespace, target: &Namespace, address: IpAddr) -> Self {
        let listener = target.run(|| TcpListener::bind((address, 0))).unwrap().unwrap();
        let server = listener.local_addr().unwrap();
        let near = source.run(|| TcpStream::connect_timeout(&server, STALL_MAX)).unwrap().unwrap();
        let (far, _) = listener.accept().unwrap();

        let (running, stopped) = mpsc::channel();
        Self {
            running,
            sender: thread::spawn(move || send(near, &stopped)),
            receiver: thread::spawn(move || receive(far)),
        }
    }

    /// Ends the stream, asserts that all of it has arrived, and returns its length in bytes.
    #[track_caller]
    pub fn finish(self) -> usize {
        drop(self.running);
        let sent = self.sender.join().unwrap().expect("the stream can be sent");
        let received = self.receiver.join().unwrap().expect("the stream can be received");

        assert_eq!(received, sent);
        received
    }
}

fn block() -> Vec<u8> {
    (0..PERIOD).cycle().take(BLOCK_LEN).collect()
}

fn send(mut stream: TcpStream, stopped: &Receiver<()>) -> io::Result<usize> {
    stream.set_write_timeout(Some(STALL_MAX))?;
    let block = block();

    let mut sent = 0;
    while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        stream.write_all(&block)?;
        sent += BLOCK_LEN;
    }
    Ok(sent)
}

fn receive(mut stream: TcpStream) -> io::Result<usize> {
    stream.set_read_timeout(Some(STALL_MAX))?;
    let expected = block();
    let mut block = vec![0; BLOCK_LEN];

    let mut received = 0;
    while stream.peek(&mut [0])? > 0 {
        stream.read_exact(&mut block)?;
        assert!(block == expected, "the content differs after {received} bytes");
        received += BLOCK_LEN;
    }
    Ok(received)
}
