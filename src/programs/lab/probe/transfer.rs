//! Bulk TCP transfer with optional payload verification.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use super::SILENCE_MAX;
use crate::namespace::Namespace;

/// How long a stream may stall. On a busy machine, repeated losses double TCP's retransmission
/// timeout to several seconds.
const STALL_MAX: Duration = Duration::from_secs(20);

/// Bytes per read and write.
const CHUNK_LEN: usize = 256 * 1024;

/// Length of the repeating pattern. It is prime, so that losing or duplicating a block of any
/// common size (a segment, page or GSO frame) misaligns the rest of the stream.
const PATTERN_LEN: usize = 1_000_003;

/// When a transfer ends.
#[derive(Debug, Clone, Copy)]
pub enum Amount {
    /// After this many bytes.
    Bytes(u64),
    /// After this duration.
    For(Duration),
}

/// A transfer over one TCP connection.
#[derive(Debug, Clone, Copy)]
pub struct Transfer {
    /// When it ends.
    pub amount: Amount,
    /// Whether the receiver compares every byte with what was sent. Costs a little speed.
    pub verify: bool,
}

/// Measurements taken at the receiver.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TransferReport {
    /// Bytes received.
    pub bytes: u64,
    /// From the first byte to the last.
    pub elapsed: Duration,
}

impl TransferReport {
    /// Bits per second.
    pub fn bits_per_s(&self) -> f64 {
        // Exact up to 2⁵³ bytes.
        #[allow(clippy::cast_precision_loss)]
        let bits = self.bytes as f64 * 8.0;
        bits / self.elapsed.as_secs_f64().max(1e-9)
    }
}

impl Transfer {
    /// Sends from `source` to `address` in `target`.
    ///
    /// # Errors
    /// Fails if the connection fails or stalls, or if the content differs.
    pub fn run(
        &self,
        source: &Namespace,
        target: &Namespace,
        address: IpAddr,
    ) -> io::Result<TransferReport> {
        let listener = target.run(|| TcpListener::bind((address, 0)))??;
        let server = listener.local_addr()?;
        let pattern = pattern();
        std::thread::scope(|scope| {
            let receiver = scope.spawn(|| receive(&listener, self.verify.then_some(&pattern[..])));
            let sent = self.send(source, server, &pattern);
            if sent.is_err() {
                // Unblock the receiver in case it is still in `accept`.
                drop(target.run(|| TcpStream::connect_timeout(&server, SILENCE_MAX)));
            }
            let received = receiver.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));

            // A receiver that gives up closes the connection, which then also fails the sender.
            if let (Err(sending), Err(receiving)) = (&sent, &received) {
                let text = format!("{sending}; the receiver: {receiving}");
                return Err(io::Error::new(sending.kind(), text));
            }

            let (sent, received) = (sent?, received?);
            if sent != received.bytes {
                let text = format!("sent {sent} bytes, received {}", received.bytes);
                return Err(io::Error::other(text));
            }
            Ok(received)
        })
    }

    fn send(&self, source: &Namespace, server: SocketAddr, pattern: &[u8]) -> io::Result<u64> {
        let mut stream = source.run(|| TcpStream::connect_timeout(&server, SILENCE_MAX))??;
        stream.set_write_timeout(Some(STALL_MAX))?;
        let start = Instant::now();
        let mut sent: u64 = 0;
        loop {
            let left = match self.amount {
                Amount::Bytes(bytes) => bytes - sent,
                Amount::For(time) if start.elapsed() < time => u64::MAX,
                Amount::For(_) => 0,
            };
            if left == 0 {
                return Ok(sent);
            }
            let chunk = chunk_at(pattern, sent);
            let len = chunk.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            stream.write_all(&chunk[..len])?;
            sent += len as u64;
        }
    }
}

fn receive(listener: &TcpListener, expected: Option<&[u8]>) -> io::Result<TransferReport> {
    let (mut stream, _) = listener.accept()?;
    stream.set_read_timeout(Some(STALL_MAX))?;
    let mut buffer = vec![0; CHUNK_LEN];
    let mut bytes: u64 = 0;
    let mut first = None;
    loop {
        let len = match stream.read(&mut buffer) {
            Ok(len) => len,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        let start = *first.get_or_insert_with(Instant::now);
        if len == 0 {
            return Ok(TransferReport { bytes, elapsed: start.elapsed() });
        }
        if let Some(pattern) = expected {
            compare(pattern, bytes, &buffer[..len])?;
        }
        bytes += len as u64;
    }
}

fn compare(pattern: &[u8], offset: u64, received: &[u8]) -> io::Result<()> {
    let mut done = 0;
    while done < received.len() {
        let expected = chunk_at(pattern, offset + done as u64);
        let len = expected.len().min(received.len() - done);
        if expected[..len] != received[done..done + len] {
            let text = format!("content differs near byte {}", offset + done as u64);
            return Err(io::Error::other(text));
        }
        done += len;
    }
    Ok(())
}

/// The next bytes of the endless repetition of `pattern`, from `offset`.
fn chunk_at(pattern: &[u8], offset: u64) -> &[u8] {
    let start = usize::try_from(offset % pattern.len() as u64).unwrap_or(0);
    &pattern[start..pattern.len().min(start + CHUNK_LEN)]
}

/// Generates a pseudorandom pattern with Marsaglia's generator ("Xorshift RNGs", 2003).
fn pattern() -> Vec<u8> {
    let mut state: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut pattern = Vec::with_capacity(PATTERN_LEN + size_of_val(&state));
    // An unoptimized build is much slower with iterators over single bytes.
    while pattern.len() < PATTERN_LEN {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        pattern.extend_from_slice(&state.to_le_bytes());
    }
    pattern.truncate(PATTERN_LEN);
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_corrupted_lost_or_duplicated_data() {
        let pattern = pattern();
        let stream: Vec<u8> = pattern.iter().chain(&pattern).copied().collect();
        assert!(compare(&pattern, 0, &stream).is_ok());
        assert!(compare(&pattern, 777, &stream[777..]).is_ok());

        let mut changed = stream.clone();
        changed[PATTERN_LEN + 5] ^= 1;
        assert!(compare(&pattern, 0, &changed).is_err());
        let mut lost = stream.clone();
        lost.drain(5000..6448);
        assert!(compare(&pattern, 0, &lost).is_err());
        let mut doubled = stream;
        doubled.splice(0..0, pattern[..1448].to_vec());
        assert!(compare(&pattern, 0, &doubled).is_err());
    }
}
