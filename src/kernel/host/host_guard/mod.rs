//! The table that drops what the [`detour`] would have encrypted, for the times when the main table is missing.
//!
//! It belongs to a netlink socket of the daemon, so `nft flush ruleset` leaves it alone and it ends with the
//! daemon. At boot, a table without an owner takes its place until the daemon runs.
//!
//! [`detour`]: plan::outputs::ruleset::detour

mod expression;
mod messages;
mod ranges;

use std::collections::BTreeSet;
use std::io;

use plan::outputs::host_guard::HostGuard;
use rustix::net::netlink;

use self::messages::Transaction;
use self::ranges::Element;
use super::neighbor_guard::is_unsupported;
use super::netlink::{Family, NftMonitor, Socket};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Table {
    Boot,
    Owned,
}

impl Table {
    fn name(self) -> &'static str {
        match self {
            Self::Boot => "weft.guard",
            // `nft -f` rejects a whole saved ruleset if it names another process's table. It reads this name
            // without the space, so it creates a copy instead, which ends with `nft`.
            Self::Owned => "weft.guard ",
        }
    }
}

/// Loads the table that lasts until a daemon replaces it, unless it exists.
pub fn load_for_boot(guard: &HostGuard) -> io::Result<()> {
    if has_boot_table()? {
        return Ok(());
    }

    let mut socket = open()?;
    boot_transactions(guard).iter().try_for_each(|transaction| socket.transact(transaction))
}

/// Returns the netlink messages that load it.
pub fn boot_transactions(guard: &HostGuard) -> Vec<Vec<u8>> {
    let structure = messages::table(guard, Table::Boot);
    let elements = ranges::of(guard, Table::Boot);
    let additions = messages::changes(Table::Boot, &BTreeSet::new(), &elements);

    [structure].iter().chain(&additions).map(Transaction::encode).collect()
}

pub(super) fn is_guard(table: &str) -> bool {
    [Table::Boot, Table::Owned].map(Table::name).contains(&table)
}

/// Deletes the table of the boot, if it exists.
pub fn remove_boot_table() -> io::Result<()> {
    if has_boot_table()? { open()?.transact(&messages::removal().encode()) } else { Ok(()) }
}

fn has_boot_table() -> io::Result<bool> {
    let name = Table::Boot.name();
    match NftMonitor::open().and_then(|mut monitor| monitor.has_table(Family::Inet, name)) {
        Err(error) if is_unsupported(&error) => Ok(false),
        found => found,
    }
}

fn open() -> io::Result<Socket> {
    Socket::open(Some(netlink::NETFILTER), &[])
}

/// The daemon's table. Dropping this deletes it.
#[derive(Debug)]
pub(super) struct OwnedTable {
    socket: Socket,
    /// `None` until the table exists.
    elements: Option<BTreeSet<Element>>,
}

impl OwnedTable {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self { socket: open()?, elements: None })
    }

    /// Returns the transactions that lead to `guard`. The table must be dropped if one of them fails.
    pub(super) fn update(&mut self, guard: &HostGuard) -> Vec<Transaction> {
        let after = ranges::of(guard, Table::Owned);
        let before = self.elements.take();
        let structure = before.is_none().then(|| messages::table(guard, Table::Owned));
        let changes = messages::changes(Table::Owned, &before.unwrap_or_default(), &after);

        self.elements = Some(after);
        structure.into_iter().chain(changes).collect()
    }

    pub(super) fn commit(&mut self, transaction: &Transaction) -> io::Result<()> {
        self.socket.transact(&transaction.encode())
    }
}
