//! Counters of packets that the kernel drops at a TAP device before the switch reads them.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};

use cni::link::Netlink;

/// Longest list of interfaces that is read. A pod can have many more than its own.
const LIST_MAX: u64 = 64 << 10;

/// The packets that the kernel behind a TAP had for it, and did not queue: the switch read too slowly.
///
/// They are counted in the interface's network namespace. Of all that tells the counter there, an open
/// `net/dev` of proc(5) costs the least: neither a thread to enter the namespace nor the lock of rtnetlink.
#[derive(Debug)]
pub(crate) struct TxDrops {
    counter: Counter,
    interface: String,
    told: u64,
}

/// Who tells the counter.
#[derive(Debug)]
enum Counter {
    List(File),
    /// On the host, whose list has three interfaces for each pod with a veth pair.
    Netlink(Netlink),
}

impl TxDrops {
    /// Begins to count for `interface` of the network namespace of the calling thread.
    ///
    /// # Errors
    /// When /proc does not tell.
    pub(crate) fn open(interface: &str) -> io::Result<Self> {
        Self::begin(Counter::List(File::open("/proc/thread-self/net/dev")?), interface)
    }

    /// The same, for one of the host's many.
    pub(crate) fn of_host(interface: &str) -> io::Result<Self> {
        Self::begin(Counter::Netlink(Netlink::open().map_err(io::Error::other)?), interface)
    }

    fn begin(counter: Counter, interface: &str) -> io::Result<Self> {
        let mut drops = Self { counter, interface: interface.to_owned(), told: 0 };
        drops.take()?;
        Ok(drops)
    }

    /// Packets dropped since the last call.
    ///
    /// # Errors
    /// When /proc does not tell.
    pub(crate) fn take(&mut self) -> io::Result<u64> {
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
        // Whoever owns the namespace may have renamed the interface, or made it anew: then nothing is known.
        let Some(count) = count else { return Ok(0) };
        let new = count.checked_sub(self.told).unwrap_or(count);
        self.told = count;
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
pub(crate) fn found(interface: &str, drops: io::Result<TxDrops>) -> Option<TxDrops> {
    drops
        .inspect_err(|error| {
            tracing::warn!(
                interface,
                "packets that the kernel drops before the switch are not counted here: {error}"
            );
        })
        .ok()
}

/// The drops of an interface; one that vanishes has no more of them, and its port tells that.
pub(crate) fn counted(interface: &str, drops: Option<io::Result<u64>>) -> u64 {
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
    fn the_drops_of_one_interface_are_found() {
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
    fn drops_are_told_once_and_an_unknown_interface_has_none() {
        let mut drops = TxDrops::open("lo").unwrap();
        assert_eq!(drops.take().unwrap(), 0);
        drops.told = u64::MAX;
        assert_eq!(drops.take().unwrap(), drops.told, "it was made anew, and counts from 0");
        assert_eq!(TxDrops::open("nowhere").unwrap().take().unwrap(), 0);
    }
}
