//! Scheduler settings that reduce a worker's wake-up latency on a busy CPU.
//!
//! The kernel's network path preempts all threads, but a worker is an ordinary thread and may wait
//! milliseconds for a CPU-bound one. With a short time slice, the scheduler runs a newly woken
//! worker first without increasing its CPU share (EEVDF with custom slices, Linux 6.12;
//! `sched_setattr(2)`).
//!
//! That share is not enough while small batches wait behind large ones ([`crate::runtime::queue`]).
//! The worker is then *urgent* and raises its priority.
//!
//! With nothing but streams, prompt wake-ups cost two context switches per frame. The worker then
//! takes `SCHED_BATCH`, under which it does not preempt the sender.
//!
//! The priority is not raised permanently. Yielding would no longer free the CPU, so busy-polling would
//! starve the pods, and batches would shrink, which lowers the small-packet rate. `SCHED_FIFO` gives the same
//! median latency, and could starve the pods too. Nice values count only within the daemon's cgroup.

// rustix has no sched_setattr.
#![allow(unsafe_code)]

use std::io;
use std::time::Duration;

/// The shortest slice that the kernel allows (`__setparam_fair`, `kernel/sched/syscalls.c`).
pub const SLICE: Duration = Duration::from_micros(100);

/// The slice of a worker that has only streams, in which it works off a sender's whole burst.
const BATCH_SLICE: Duration = Duration::from_millis(3);

/// The nice value of an urgent worker, which gives it nine times the CPU weight of an ordinary
/// thread (sched(7)).
pub const URGENT_NICE: i32 = -10;

/// The first version of `struct sched_attr` (`linux/sched/types.h`).
#[repr(C)]
struct SchedAttr {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    runtime: u64,
    deadline: u64,
    period: u64,
}

/// How a thread competes for a CPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// After waking, it waits for the running thread's slice to end.
    Batch,
    Ordinary,
    Urgent,
}

/// A thread's scheduling settings. Use it only on the thread that created it.
#[derive(Debug)]
pub struct Turn {
    /// The thread's original nice value.
    own_nice: i32,
    class: Class,
}

impl Turn {
    /// Gives the calling thread a short time slice and checks that it may raise its priority.
    /// Kernels before 6.12 ignore the slice.
    ///
    /// # Errors
    /// If a system call fails. The thread is then unchanged or has only the short slice.
    pub fn shorten() -> io::Result<Self> {
        let own_nice = rustix::process::getpriority_process(None)?;
        let mut turn = Self { own_nice, class: Class::Ordinary };
        turn.set_class(Class::Ordinary)?;
        turn.set_urgent(true)?;
        turn.set_urgent(false)?;
        Ok(turn)
    }

    /// Whether the thread's priority is raised.
    pub fn is_urgent(&self) -> bool {
        self.class == Class::Urgent
    }

    /// Raises or restores the thread's priority.
    ///
    /// # Errors
    /// If `sched_setattr` fails. The priority is then unchanged.
    pub fn set_urgent(&mut self, is_urgent: bool) -> io::Result<()> {
        self.set_class(if is_urgent { Class::Urgent } else { Class::Ordinary })
    }

    pub(super) fn class(&self) -> Class {
        self.class
    }

    pub(super) fn set_class(&mut self, class: Class) -> io::Result<()> {
        match class {
            Class::Batch => set(libc::SCHED_BATCH, self.own_nice, BATCH_SLICE)?,
            Class::Ordinary => set(libc::SCHED_OTHER, self.own_nice, SLICE)?,
            Class::Urgent => set(libc::SCHED_OTHER, self.own_nice.min(URGENT_NICE), SLICE)?,
        }
        self.class = class;
        Ok(())
    }
}

fn set(policy: libc::c_int, nice: i32, slice: Duration) -> io::Result<()> {
    let runtime = u64::try_from(slice.as_nanos()).unwrap_or(u64::MAX);
    let policy = policy.cast_unsigned();
    let size = u32::try_from(size_of::<SchedAttr>()).unwrap_or(0);
    let attr =
        SchedAttr { size, policy, flags: 0, nice, priority: 0, runtime, deadline: 0, period: 0 };
    // SAFETY: the kernel reads `size` bytes from `attr`, which has that size and outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attr, 0) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nice() -> i32 {
        rustix::process::getpriority_process(None).unwrap()
    }

    #[test]
    fn priority_is_raised_and_restored() {
        let own = nice();
        match Turn::shorten() {
            Ok(mut turn) => {
                assert_eq!((turn.is_urgent(), nice()), (false, own));
                turn.set_urgent(true).unwrap();
                assert_eq!((turn.is_urgent(), nice()), (true, own.min(URGENT_NICE)));
                turn.set_urgent(false).unwrap();
                assert_eq!((turn.is_urgent(), nice()), (false, own));
            }
            // Unprivileged users cannot raise the priority.
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::PermissionDenied),
        }
    }
}
