//! Signal handling that lets a command clean up on Ctrl-C.

use anyhow::{Context, Result};
use lab::Interrupt;
use tokio::signal::unix::{SignalKind, signal};

/// Sets `interrupt` on SIGINT, SIGTERM or SIGHUP, from a dedicated thread. Further signals are
/// ignored so that they cannot abort the cleanup.
pub(super) fn install(interrupt: &Interrupt) -> Result<()> {
    let interrupt = interrupt.clone();
    let (ready, installed) = std::sync::mpsc::channel();
    let listen = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut int = signal(SignalKind::interrupt())?;
            let mut term = signal(SignalKind::terminate())?;
            let mut hup = signal(SignalKind::hangup())?;
            // Cannot fail: the receiver waits for this message.
            let _ = ready.send(());
            loop {
                tokio::select! {
                    _ = int.recv() => {}
                    _ = term.recv() => {}
                    _ = hup.recv() => {}
                }
                if !interrupt.is_set() {
                    eprintln!("\ninterrupted: cleaning up");
                }
                interrupt.set();
            }
        })
    };
    let spawned = std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let ended: std::io::Result<()> = listen();
        ended
    });
    let thread = spawned.context("cannot start the signal thread")?;
    if installed.recv().is_ok() {
        return Ok(());
    }
    match thread.join() {
        Ok(ended) => ended.context("cannot install signal handlers"),
        Err(panic) => std::panic::resume_unwind(panic),
    }
}
