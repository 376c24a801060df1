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

use ipnetwork::IpNetwork;
use plan::compile::exposure::Exposed;
use plan::inputs::attributes::HostPortRange;
use rustix::net::netlink;
use serde::{Deserialize, Serialize};
use vswitch::service;

use self::messages::Transaction;
use self::ranges::Element;
use super::desired::DesiredHost;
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

/// The destinations that the host must reach only through the tunnel. The default guards nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostGuard {
    interface: String,
    tunnel_port: u16,
    nodes: Vec<IpNetwork>,
    node_ports: BTreeSet<NodePort>,
    /// The host ports of other nodes, and the ports of external IPs.
    ports: BTreeSet<HostPortRange>,
    /// What the host routes to the interface. Those routes outlast a flush, but not a reboot.
    routed: Vec<IpNetwork>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct NodePort {
    is_ipv4: bool,
    protocol: u8,
    port: u16,
}

impl HostGuard {
    /// Returns the guard that matches the main table, or `None` until that table is known.
    pub fn of(desired: &DesiredHost) -> Option<Self> {
        let host = desired.table.as_ref()?.host.as_ref()?;
        let Some(own) = &host.encrypted_beyond else { return Some(Self::default()) };

        // The tunnel carries only the address families of the pods.
        let is_diverted = |prefix: &&IpNetwork| {
            host.gateways.iter().any(|gateway| gateway.is_ipv4() == prefix.is_ipv4())
        };
        let nodes = Vec::from_iter(host.detour.tunnelled.iter().filter(is_diverted).copied());
        let is_of_node = |range: &&HostPortRange| nodes.iter().any(|node| node.contains(range.0));

        // The host keeps a network that lies in a Service range by mistake.
        let is_unused = |range: &&IpNetwork| !own.iter().any(|own| range.contains(own.ip()));
        let service_ranges = host.service_ranges.iter().filter(is_unused);

        let mut guard = Self {
            interface: host.interface.clone(),
            tunnel_port: host.detour.tunnel_port,
            node_ports: BTreeSet::new(),
            ports: host.detour.host_ports.iter().filter(is_of_node).copied().collect(),
            routed: host.ranges.iter().chain(service_ranges).copied().collect(),
            nodes,
        };
        desired.steering.iter().flat_map(|rules| rules.items()).for_each(|item| guard.add(item));
        Some(guard)
    }

    fn add(&mut self, item: Exposed) {
        match item {
            Exposed::NodePort(family, protocol, port) => {
                let is_ipv4 = family == service::Family::V4;
                self.node_ports.insert(NodePort { is_ipv4, protocol: protocol.number(), port });
            }
            Exposed::Port(address, protocol, port) => {
                self.ports.insert(HostPortRange(address, protocol.number(), port, port));
            }
            Exposed::Address(address) => self.routed.push(address.into()),
        }
    }

    /// Whether it guards nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Loads the table that lasts until a daemon replaces it, unless it exists.
    pub fn load_for_boot(&self) -> io::Result<()> {
        if has_boot_table()? {
            return Ok(());
        }

        let mut socket = open()?;
        self.boot_transactions().iter().try_for_each(|transaction| socket.transact(transaction))
    }

    /// Returns the netlink messages that load it.
    pub fn boot_transactions(&self) -> Vec<Vec<u8>> {
        let structure = messages::table(self, Table::Boot);
        let elements = ranges::of(self, Table::Boot);
        let additions = messages::changes(Table::Boot, &BTreeSet::new(), &elements);

        [structure].iter().chain(&additions).map(Transaction::encode).collect()
    }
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
