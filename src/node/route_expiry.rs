//! A process that outlives the daemon, and empties `kernel_table` unless the daemon returns in time.
//!
//! IPv4 routes cannot expire, and FRR ignores the expiry of their next hop. Only a deletion makes every
//! routing daemon withdraw them.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;
use cni::link::{LinkError, Netlink};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The routes that expire after the daemon has ended.
#[derive(Debug)]
pub struct Expiry {
    /// The admin socket, on which a daemon listens once it has started its own such process.
    pub socket: PathBuf,
    /// The interface of the routes.
    pub interface: String,
    /// Their routing table.
    pub table: u32,
    /// How long they outlast the daemon.
    pub delay: Duration,
}

impl Expiry {
    /// Starts the process. Its standard input ends with the daemon.
    pub(crate) fn spawn(&self) -> io::Result<Child> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("weft").args(["bgp", "--socket"]).arg(&self.socket).arg("expire");
        command.arg(&self.interface).arg(self.table.to_string());
        command.arg(self.delay.as_secs().to_string());
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());

        let mut child = command.spawn()?;
        // The pipe must outlast the caller and the admin socket, which would otherwise pass for a successor's.
        std::mem::forget(child.stdin.take());
        Ok(child)
    }

    /// The body of the process.
    pub fn run(&self) -> Result<()> {
        io::copy(&mut io::stdin(), &mut io::sink())?;

        // After a crash, the kernel may close the socket just after the pipe.
        let is_replaced = async {
            sleep(POLL_INTERVAL).await;
            while UnixStream::connect(&self.socket).is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        match runtime.block_on(async { timeout(self.delay, is_replaced).await }) {
            Ok(()) => Ok(()),
            Err(_late) => Ok(empty_table(&self.interface, self.table)?),
        }
    }
}

/// Removes the routes through `interface` from `table`.
pub(crate) fn empty_table(interface: &str, table: u32) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let Some(link) = netlink.find_link(interface)? else { return Ok(()) };
    netlink.replace_routes(table, link.index, &BTreeSet::new())
}
