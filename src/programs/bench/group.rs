//! Groups of threads that send or receive traffic until stopped.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::utils::CachePadded;

/// Maximum time a thread may block before checking its stop flag.
pub(crate) const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// State shared between a thread and its owner.
#[derive(Debug, Default)]
pub(crate) struct ThreadState {
    /// Bytes, datagrams or connections so far.
    pub(crate) done: AtomicU64,
    /// Failed operations so far.
    pub(crate) failed: AtomicU64,
    stop: AtomicBool,
}

impl ThreadState {
    /// Returns whether the thread should exit.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// A snapshot of the counters, summed over all threads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) done: u64,
    pub(crate) failed: u64,
}

impl Sample {
    /// Returns the increase since `earlier`.
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self { done: self.done - earlier.done, failed: self.failed - earlier.failed }
    }
}

/// A group of threads with the same role. Dropping it stops them.
#[derive(Debug, Default)]
pub(crate) struct ThreadGroup {
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    state: Arc<CachePadded<ThreadState>>,
    /// The connection on which the thread may be blocked.
    stream: Option<Arc<TcpStream>>,
    thread: JoinHandle<io::Result<()>>,
}

impl ThreadGroup {
    /// Starts a thread for `work`, which must check [`ThreadState::is_stopped`] at least every
    /// [`STOP_CHECK_INTERVAL`] unless it is blocked on `stream`.
    pub(crate) fn start(
        &mut self,
        stream: Option<Arc<TcpStream>>,
        work: impl FnOnce(&ThreadState) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let state = Arc::new(CachePadded::new(ThreadState::default()));
        let own = Arc::clone(&state);
        let thread =
            std::thread::Builder::new().name("bench".to_owned()).spawn(move || work(&own))?;
        self.members.push(Member { state, stream, thread });
        Ok(())
    }

    pub(crate) fn sample(&self) -> Sample {
        self.members.iter().fold(Sample::default(), |sum, member| Sample {
            done: sum.done + member.state.done.load(Ordering::Relaxed),
            failed: sum.failed + member.state.failed.load(Ordering::Relaxed),
        })
    }

    /// Returns the connections of all threads.
    pub(crate) fn streams(&self) -> impl Iterator<Item = &TcpStream> {
        self.members.iter().filter_map(|member| member.stream.as_deref())
    }

    /// Fails if a thread has exited before being stopped.
    pub(crate) fn check(&mut self) -> io::Result<()> {
        let Some(ix) = self.members.iter().position(|member| member.thread.is_finished()) else {
            return Ok(());
        };
        join(self.members.swap_remove(ix).thread)?;
        Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a connection was closed early"))
    }

    fn stop(&mut self) {
        for member in &self.members {
            member.state.stop.store(true, Ordering::Relaxed);
            if let Some(stream) = &member.stream {
                // Fails if the peer has already closed it, which also ends the thread.
                let _ = stream.shutdown(Shutdown::Both);
            }
        }
        for member in self.members.drain(..) {
            // Errors are expected here, because connections are shut down mid-transfer.
            let _ = join(member.thread);
        }
    }
}

impl Drop for ThreadGroup {
    fn drop(&mut self) {
        self.stop();
    }
}

fn join(thread: JoinHandle<io::Result<()>>) -> io::Result<()> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread has panicked")))
}
