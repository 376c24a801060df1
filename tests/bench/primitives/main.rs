//! Costs of the data path's primitives, and the resulting throughput bound for one stream.
//!
//! ```console
//! $ cargo bench --bench primitives
//! ```
//!
//! Each figure is the median of many single calls. *Same CPU*: the producer and consumer of the
//! data share a CPU, so the data is in its cache. *Other CPU*: the data comes from another CPU's
//! cache. Like the `overlay` benchmark, this one uses its own namespaces and needs an idle machine.
//!
//! **The bound.** Pods write and read each GSO frame of a stream, at the cost of TCP over a bare
//! `veth` pair. In between, the frame passes through the steps of the first table. The last figure
//! printed is the throughput if all CPUs did only this work and never waited.

#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod path;
mod tcp;

use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use lab::Namespace;
use rustix::event::{EventfdFlags, eventfd};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use vswitch::wire::checksum;

/// Payload bytes in a GSO frame: the most that one tunnel send holds at an MTU of 1450.
pub(crate) const SUPER_FRAME: usize = 44 * 1398;

/// Number of repetitions of each measurement.
const TIMES: usize = 400;

fn main() -> Result<()> {
    // Cargo passes `--bench` to every benchmark.
    if let Some(argument) = std::env::args().nth(1).filter(|argument| argument != "--bench") {
        anyhow::bail!("unexpected argument `{argument}`: this benchmark takes none");
    }
    lab::sandbox::enter_own()?;
    let cpus = cpus()?;
    println!("{:<52}{:>12}{:>12}", "", "same CPU", "other CPU");
    let directory = tempfile::tempdir().context("creating a directory for namespaces")?;
    let near = Namespace::create(directory.path().join("near"))?;
    let far = Namespace::create(directory.path().join("far"))?;
    let steps = path::measure(&cpus, &near, &far)?;
    println!();
    row(
        "reading the thread ID (a system call)",
        repeat(|| {
            black_box(rustix::thread::gettid());
        }),
        None,
    );
    row("sched_yield on an idle CPU", repeat(rustix::thread::sched_yield), None);
    copies();
    let (source, mut target) = (vec![1_u8; SUPER_FRAME], 0);
    row("checksum of 61.5 kB in the cache", repeat(|| target ^= checksum::internet(&source)), None);
    black_box(target);
    wakeups(&cpus)?;
    println!();

    let ends = tcp::seconds_per_gigabyte(&near, &far)?;
    let way = steps.as_secs_f64() / SUPER_FRAME as f64 * 1e9;
    let count = cpus.len() as f64;
    println!("{:<52}{ends:>12.2} s/GB", "TCP's ends, and a bare veth between them");
    println!("{:<52}{way:>12.2} s/GB", "pod-to-pod path: the table's first part");
    println!(
        "{:<52}{:>12.1} Gbit/s",
        format!("bound for one stream on {count} CPUs"),
        count / (ends + way) * 8.0
    );
    Ok(())
}

/// Prints one line of the table, in microseconds.
pub(crate) fn row(what: &str, same: Duration, other: Option<Duration>) {
    let text = |time: Duration| format!("{:.2} µs", time.as_secs_f64() * 1e6);
    println!("{what:<52}{:>12}{:>12}", text(same), other.map_or_else(String::new, text));
}

/// Returns the median time of `work`, which is too short to time with one clock reading per call.
fn repeat(mut work: impl FnMut()) -> Duration {
    const CALLS: u32 = 64;
    median(|| {
        let start = Instant::now();
        for _ in 0..CALLS {
            work();
        }
        Ok(start.elapsed() / CALLS)
    })
    .unwrap_or_default()
}

/// Returns the median result of `measure`.
pub(crate) fn median(mut measure: impl FnMut() -> Result<Duration>) -> Result<Duration> {
    let mut times = (0..TIMES).map(|_| measure()).collect::<Result<Vec<_>>>()?;
    times.sort();
    Ok(times[times.len() / 2])
}

/// Measures copying a GSO frame with a warm and a cold cache.
fn copies() {
    let (source, mut target) = (vec![1_u8; SUPER_FRAME], vec![0_u8; SUPER_FRAME]);
    let copy = || {
        target.copy_from_slice(&source);
        black_box(&mut target);
    };
    row("copying 61.5 kB in the cache", repeat(copy), None);

    // Much larger than any per-CPU cache.
    const LARGE: usize = 1024;
    let (source, mut target) = (vec![1_u8; LARGE * SUPER_FRAME], vec![0_u8; LARGE * SUPER_FRAME]);
    let mut at = 0;
    let copy = || {
        at = (at + 7) % LARGE * SUPER_FRAME;
        target[at..at + SUPER_FRAME].copy_from_slice(&source[at..at + SUPER_FRAME]);
        black_box(&mut target);
        at /= SUPER_FRAME;
    };
    row("copying 61.5 kB from memory to memory", repeat(copy), None);
}

/// Measures the wakeup latency of a blocked thread as half of a round trip.
fn wakeups(cpus: &[usize]) -> Result<()> {
    let mut times = Vec::new();
    for cpu in [cpus[0], *cpus.last().context("no CPU")?] {
        let (there, back) =
            (eventfd(0, EventfdFlags::empty())?, eventfd(0, EventfdFlags::empty())?);
        let time = std::thread::scope(|scope| -> Result<Duration> {
            let echo = scope.spawn(|| -> Result<()> {
                pin(cpu)?;
                for _ in 0..TIMES {
                    rustix::io::read(&there, &mut [0; 8])?;
                    rustix::io::write(&back, &1_u64.to_ne_bytes())?;
                }
                Ok(())
            });
            pin(cpus[0])?;
            let time = median(|| {
                let start = Instant::now();
                rustix::io::write(&there, &1_u64.to_ne_bytes())?;
                rustix::io::read(&back, &mut [0; 8])?;
                Ok(start.elapsed() / 2)
            })?;
            echo.join().map_err(|_| anyhow::anyhow!("a thread panicked"))??;
            Ok(time)
        })?;
        times.push(time);
    }
    row("waking a sleeping thread", times[0], Some(times[1]));
    Ok(())
}

/// The CPUs that this process may use.
fn cpus() -> Result<Vec<usize>> {
    let allowed = sched_getaffinity(None).context("reading the CPU affinity")?;
    Ok((0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect())
}

/// Moves the calling thread to a CPU.
pub(crate) fn pin(cpu: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(cpu);
    sched_setaffinity(None::<Pid>, &set).with_context(|| format!("moving to CPU {cpu}"))
}
