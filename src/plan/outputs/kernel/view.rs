//! The state against which everything in the kernel's cache is checked.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::pipeline::cache::CachedFlow;
use vswitch::pipeline::cache::frontends::NodePorts;
use vswitch::tables::{Route, Tables};

/// The switch's tables, and which of their ends the programs reach.
#[derive(Debug)]
pub struct View {
    /// The tables.
    pub tables: Arc<Tables>,
    /// The local pods that the programs forward for.
    pub pods: HashSet<IpAddr>,
    /// The subnets of nodes that may be forwarding without their daemon.
    pub absent: Vec<IpNetwork>,
    /// The subnets of nodes that have just returned, whose pods may not be known yet.
    pub returned: Vec<IpNetwork>,
    /// Whether the programs forward to and from the host.
    pub has_host: bool,
    /// The same for other nodes.
    pub has_tunnel: bool,
    /// The nodes that only the switch reaches all the same, because their tunnel is encrypted.
    pub encrypted: BTreeSet<Mac>,
    /// The addresses that have NodePorts.
    pub node_ports: Vec<(NodePorts, IpAddr)>,
}

impl View {
    /// Whether the programs forward for both ends of the flow.
    pub fn carries(&self, flow: &CachedFlow, is_via_holder: bool) -> bool {
        flow.ends().into_iter().all(|end| match self.tables.route(end) {
            Route::Port(_) => self.pods.contains(&end),
            Route::Node(node) => {
                let peer = self.tables.peer(node);
                self.has_tunnel && peer.is_none_or(|peer| !self.encrypted.contains(&peer.vtep_mac))
            }
            Route::Nobody => self.has_tunnel,
            Route::Host | Route::Outside => self.has_host && (self.has_tunnel || !is_via_holder),
            Route::Router => false,
        })
    }

    /// Whether `address` is on a node that forwards although its pods may be unknown.
    pub fn is_unknown(&self, address: IpAddr) -> bool {
        let subnets =
            if self.tables.route(address) == Route::Nobody { &self.absent } else { &self.returned };
        subnets.iter().any(|subnet| subnet.contains(address))
    }
}
