//! Counters of packets that the kernel drops at a TAP device before the switch reads them.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};

use cni::link::Netlink;

/// Maximum number of bytes read from `net/dev`. A pod can create any number of interfaces.
const LIST_MAX: u64 = 64 << 10;

/// The count of packets that the kernel dropped at a TAP device because the switch read too slowly.
///
/// The counter lives in the interface's network namespace. An open `net/dev` (proc(5)) is the
/// cheapest way to read it, because it needs neither a thread in the namespace nor the RTNL lock.
#[derive(Debug)]
pub struct TxDrops {
    counter: Counter,
    interface: String,
    reported: u64,
}

/// The source of the counter.
#[derive(Debug)]
enum Counter {
    List(File),
    /// Used on the host, where `net/dev` lists three interfaces for each pod with a veth pair.
    Netlink(Netlink),
}

impl TxDrops {
    /// Starts counting for `interface` in the calling thread's network namespace.
    ///
    /// # Errors
    /// Fails if `/proc` cannot be read.
    pub fn open(interface: &str) -> io::Result<Self> {
        Self::begin(Counter::List(File::open("/proc/thread-self/net/dev")?), interface)
    }

    /// Like [`Self::open`], but uses netlink, for the host namespace with its many interfaces.
    pub fn of_host(interface: &str) -> io::Result<Self> {
        Self::begin(Counter::Netlink(Netlink::open().map_err(io::Error::other)?), interface)
    }

    fn begin(counter: Counter, interface: &str) -> io::Result<Self> {
        let mut drops = Self { counter, interface: interface.to_owned(), reported: 0 };
        drops.take()?;
        Ok(drops)
    }

    /// Packets dropped since the last call.
    ///
    /// # Errors
    /// Fails if the counter cannot be read.
    pub fn take(&mut self) -> io::Result<u64> {
        let count = match &mut self.counter {
            Counter::List(list) => {
                list.rewind()?;
                let mut text = String::new();
                list.take(LIST_MAX).read_to_string(&mut text)?;
                tx_dropped(&text, &self.interface)
            }
            Counter::Netlink(netlink) => {
                netlink.tx_dropped(&self.interface).map_err(io::Error::other)?
            }
        };
        // The namespace's owner may have renamed or recreated the interface.
        let Some(count) = count else { return Ok(0) };
        let new = count.checked_sub(self.reported).unwrap_or(count);
        self.reported = count;
        Ok(new)
    }
}

/// The twelfth value of the interface's line: `drop` under `Transmit` (proc_pid_net(5)).
fn tx_dropped(list: &str, interface: &str) -> Option<u64> {
    const TRANSMIT_DROP: usize = 11;
    let mut lines = list.lines().filter_map(|line| line.trim_start().rsplit_once(':'));
    let (_, values) = lines.find(|(name, _)| *name == interface)?;
    values.split_ascii_whitespace().nth(TRANSMIT_DROP)?.parse().ok()
}

/// Logs why the drops of an interface cannot be counted, if they cannot.
pub fn found(interface: &str, drops: io::Result<TxDrops>) -> Option<TxDrops> {
    drops
        .inspect_err(|error| {
            tracing::warn!(
                interface,
                "packets that the kernel drops before the switch are not counted here: {error}"
            );
        })
        .ok()
}

/// Returns the drop count, or 0 on error. The port reports a removed interface separately.
pub fn counted(interface: &str, drops: Option<io::Result<u64>>) -> u64 {
    let counted = drops.unwrap_or(Ok(0));
    counted.unwrap_or_else(|error| {
        tracing::debug!(interface, "the kernel's drops cannot be read: {error}");
        0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_tx_drops_of_one_interface() {
        let list = "\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:       0       0    0    1    0     0          0         0        0       0    0    2    0     0       0          0
  eth0: 1234567    1000    0    3    0     0          0         0  7654321    2000    0   45    0     0       0          0
 eth0:1:      0       0    0    0    0     0          0         0        0       0    0    9    0     0       0          0
";
        assert_eq!(tx_dropped(list, "eth0"), Some(45));
        assert_eq!(tx_dropped(list, "lo"), Some(2));
        assert_eq!(tx_dropped(list, "eth"), None);
        assert_eq!(tx_dropped("eth0: 1 2 3\n", "eth0"), None);
        assert_eq!(tx_dropped("", "eth0"), None);
    }

    #[test]
    fn handles_counter_reset_and_unknown_interface() {
        let mut drops = TxDrops::open("lo").unwrap();
        assert_eq!(drops.take().unwrap(), 0);
        drops.reported = u64::MAX;
        assert_eq!(drops.take().unwrap(), drops.reported, "a recreated interface counts from 0");
        assert_eq!(TxDrops::open("nowhere").unwrap().take().unwrap(), 0);
    }
}
