//! Interfaces for receiving and sending frames.
//!
//! A port has two halves. Its [`Source`] is owned by one worker, so each flow is read by one thread
//! and stays in order. Each worker has its own [`Sink`], so workers never wait for each other. The
//! tunnel works the same way, with an [`Uplink`], which addresses nodes, instead of a sink.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::Instant;

use crate::counters::WorkerCounters;
use crate::frame::{Batch, Frame, GsoKind, Pool};
pub use crate::ix::{NodeIx, PortIx};
use crate::tables::Tables;
use crate::verdict::Reason;

/// Worker state that sources and sinks borrow for one batch.
#[derive(Debug)]
pub struct Context<'a> {
    /// The active tables for this batch.
    pub tables: &'a Tables,
    /// The worker's buffer pool. Consumed frames are returned to it.
    pub pool: &'a mut Pool,
    /// The worker's counters.
    pub counters: &'a WorkerCounters,
}

impl Context<'_> {
    /// Counts a frame received from local `port`.
    pub fn count_received(&self, port: PortIx, frame: &Frame) {
        let (packets, bytes) = (frame.packets(), frame.len() as u64);
        self.counters.received.add(packets);
        self.counters.received_bytes.add(bytes);
        if let Some(port) = self.counters.port(port) {
            port.received.add(packets);
            port.received_bytes.add(bytes);
        }
    }

    /// Counts a frame as delivered to local `port` and releases its buffer.
    pub fn finish_delivered(&mut self, port: PortIx, frame: Frame) {
        self.count_delivered(port, frame.packets(), frame.len() as u64);
        self.pool.put(frame);
    }

    /// Counts packets as delivered to local `port`.
    #[inline]
    pub fn count_delivered(&self, port: PortIx, packets: u64, bytes: u64) {
        self.counters.delivered.add(packets);
        self.counters.delivered_bytes.add(bytes);
        if let Some(port) = self.counters.port(port) {
            port.delivered.add(packets);
            port.delivered_bytes.add(bytes);
        }
    }

    /// Counts a frame as dropped at local `port` and releases its buffer.
    pub fn finish_dropped(&mut self, port: PortIx, reason: Reason, frame: Frame) {
        self.count_dropped(port, reason, frame.packets());
        self.tables.observe_drop(frame.data(), frame.meta.ingress, reason);
        self.pool.put(frame);
    }

    /// Counts packets dropped at local `port`.
    pub fn count_dropped(&self, port: PortIx, reason: Reason, packets: u64) {
        self.counters.count_drop(reason, packets);
        if let Some(port) = self.counters.port(port) {
            port.dropped.add(packets);
        }
    }
}

/// The receiving half of a port, or of the tunnel.
pub trait Source: Send + std::fmt::Debug {
    /// The descriptor that the worker polls. Readable when frames are available.
    fn fd(&self) -> BorrowedFd<'_>;

    /// Appends frames to `batch` until it holds [`crate::frame::BATCH_MAX`] frames, none are
    /// available, or the pool is empty. Counts the frames that it receives and those that it drops.
    /// On error, `batch` keeps the frames already read.
    ///
    /// # Errors
    /// If the device was removed. The worker then stops polling the source.
    fn receive(&mut self, context: &mut Context<'_>, batch: &mut Batch) -> io::Result<()>;

    /// Checks that the device still exists, for devices whose reads do not report removal. The
    /// worker calls this about once a second.
    ///
    /// # Errors
    /// If the device was removed. The worker then stops polling the source.
    fn check(&self) -> io::Result<()> {
        Ok(())
    }

    /// Whether the source has buffered frames, which do not make its descriptor readable. If so,
    /// the worker calls it again without blocking.
    fn pending(&self) -> bool {
        false
    }

    /// Reports that the switch dropped a frame of the last batch because `node` is not allowed to
    /// send it. Only called for the tunnel.
    fn note_foreign(&mut self, _tables: &Tables, _node: NodeIx, _reason: Reason) {}
}

/// The sending half of a local port, one per worker.
pub trait Sink: Send + std::fmt::Debug {
    /// Sends a frame or queues it until [`Sink::flush`]. Counts it as delivered or dropped and
    /// releases its buffer.
    fn send(&mut self, context: &mut Context<'_>, frame: Frame);

    /// Sends all queued frames.
    fn flush(&mut self, context: &mut Context<'_>);
}

/// A GSO type that a device currently rejects, and that is therefore segmented in software.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GsoFallback {
    /// The rejected GSO type.
    pub kind: GsoKind,
    /// Time of the first rejection.
    pub since: Instant,
    /// Earliest time at which a GSO frame is tried again.
    pub next_try: Instant,
}

/// The sending half of the tunnel, one per worker.
pub trait Uplink: Send + std::fmt::Debug {
    /// Sends a frame to a node or queues it until [`Uplink::flush`]. Counts it as delivered or
    /// dropped and releases its buffer.
    fn send(&mut self, context: &mut Context<'_>, node: NodeIx, frame: Frame);

    /// Sends all queued frames.
    fn flush(&mut self, context: &mut Context<'_>);
}
