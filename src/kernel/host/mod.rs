//! Host network configuration: the `weft0` interface, its addresses and routes, and masquerading.

pub mod big_tcp;
pub mod bridge_sources;
pub(crate) mod bypass;
mod chains;
pub mod closing_sockets;
pub mod command;
mod conflicts;
pub mod conntrack;
mod conntrack_usage;
pub mod container_dns;
pub mod container_networks;
mod container_subnets;
pub mod desired;
pub mod dns_device;
pub mod docker_config;
pub mod docker_nftables;
mod filters;
mod firewall_drops;
pub mod flannel_rules;
pub mod forwarding;
pub mod host_guard;
mod input_chains;
mod inventory;
pub(crate) mod ipsec;
pub mod iptables;
pub mod legacy_matches;
pub mod link_local;
mod neighbor_guard;
mod netlink;
mod new_bridges;
pub mod nft;
mod owner_rules;
pub mod private_link;
pub mod recent_count;
pub mod reconciler;
mod refused_clients;
mod refused_connections;
mod rewrites;
mod rule_changes;
pub mod site_ports;
pub mod subnets;
mod support;
pub mod sysctl;
mod table;
pub mod tx_drops;
mod udp_peers;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Instant;

use cni::link::{self, HostInterface, LinkError};
use conf::NodeConfig;
use plan::outputs::host::Interface;
use vswitch::device::tap::{Tap, TapError};
use vswitch::mac::Mac;
use vswitch::offload::LongFrames;
use vswitch::port::PortIx;
use vswitch::runtime::engine::Port;
use vswitch::tables::{ROUTER_V4, ROUTER_V6};

use self::tx_drops::TxDrops;

/// Returns the addresses of all interfaces.
pub fn addresses() -> Result<BTreeSet<IpAddr>, LinkError> {
    Ok(link::Netlink::open()?.addresses(None)?.iter().map(|held| held.address.ip()).collect())
}

/// The TAP interface that connects the host to the switch.
#[derive(Debug)]
pub struct Host {
    tap: Tap,
    opened: Instant,
    drops: Option<TxDrops>,
    /// The rank of the single-address routes.
    pub precedence: link::Precedence,
}

/// An error in setting up or removing the host interface.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The interface could not be created.
    #[error(transparent)]
    Tap(#[from] TapError),
    /// Addresses or routes could not be set, or the interface could not be removed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// A device could not be made to end with the process.
    #[error("cannot make {name} transient: {cause}")]
    Transient {
        /// The device.
        name: &'static str,
        /// The error of the ioctl.
        cause: std::io::Error,
    },
}

impl Host {
    /// Creates the interface, or reattaches to the one from a previous run.
    ///
    /// # Errors
    /// Fails if the TAP device cannot be opened.
    pub fn open(interface: &str) -> Result<Self, HostError> {
        let tap = Tap::open(interface)?;
        let drops = tx_drops::found(interface, TxDrops::open(interface));
        Ok(Self { tap, opened: Instant::now(), drops, precedence: link::Precedence::First })
    }

    /// The interface.
    pub fn tap(&self) -> &Tap {
        &self.tap
    }

    /// When it was opened.
    pub fn opened(&self) -> Instant {
        self.opened
    }

    /// Packets that the kernel dropped since the last call, before the switch saw them.
    pub fn take_kernel_drops(&mut self) -> u64 {
        tx_drops::counted(self.tap.name(), self.drops.as_mut().map(TxDrops::take))
    }

    /// The interface as a port for an engine with `workers` workers.
    pub fn port(&self, workers: usize) -> Port {
        Port {
            source: Box::new(self.tap.source(PortIx::HOST)),
            // No BIG TCP: the host may forward these packets through any of its devices.
            sinks: (0..workers)
                .map(|_| Box::new(self.tap.sink(PortIx::HOST, LongFrames::NONE)) as _)
                .collect(),
        }
    }

    /// Sets the interface's addresses, MTU and routes. May be called again with new values.
    ///
    /// The first address of each family is the node's source address. Routes to single addresses are
    /// left unchanged.
    ///
    /// # Errors
    /// Fails if a netlink request fails or a foreign route to the cluster range exists.
    fn configure(&self, wanted: &HostInterface) -> Result<(), HostError> {
        Ok(link::configure_host(None, self.tap.name(), wanted)?)
    }

    fn interface(addresses: &[IpAddr], planned: &Interface) -> HostInterface {
        HostInterface {
            mac: Mac::HOST.0,
            mtu: u32::from(planned.mtu),
            addresses: addresses.to_vec(),
            ranges: [&planned.ranges[..], &planned.container_subnets].concat(),
            ways: planned.detours.clone(),
            routers: vec![ROUTER_V4.into(), ROUTER_V6.into()],
        }
    }

    /// Deletes the interface, whatever its name and namespace are by now.
    pub fn delete(self) -> std::io::Result<()> {
        self.tap.delete()
    }

    /// Replaces the single-address routes to the switch with `addresses`. `sources` are the node's
    /// source addresses. Continues past errors and returns all of them.
    pub fn route_only(&self, addresses: &[IpAddr], sources: &[IpAddr]) -> Vec<LinkError> {
        link::set_single_routes_as(
            self.precedence,
            self.tap.name(),
            &Self::single_routes(sources),
            addresses,
            None,
        )
    }

    /// Adds routes to the switch for `added` and deletes those for `removed`. Continues past errors
    /// and returns all of them.
    pub fn change_routes(
        &self,
        added: &[IpAddr],
        removed: &[IpAddr],
        sources: &[IpAddr],
    ) -> Vec<LinkError> {
        link::set_single_routes_as(
            self.precedence,
            self.tap.name(),
            &Self::single_routes(sources),
            added,
            Some(removed),
        )
    }

    fn single_routes(sources: &[IpAddr]) -> link::SingleRoutes {
        link::SingleRoutes {
            sources: sources.to_vec(),
            routers: vec![ROUTER_V4.into(), ROUTER_V6.into()],
        }
    }
}

/// Removes the network's interface, routes, forwarding and firewall rules from the host. Continues
/// past errors and returns all of them.
pub fn remove(config: &NodeConfig) -> Vec<String> {
    let link = match config.secondary {
        // An interface with that name belongs to the primary network.
        true => Ok(()),
        false => link::unconfigure_host(None, &config.host.interface),
    };
    let link = link.map_err(|error| error.to_string());
    let table = remove_table(config);
    // A secondary network has no accept rules, and a kernel without nftables has no monitor.
    let rules = match config.secondary {
        true => Ok(()),
        false => iptables::AcceptRules::default()
            .apply(netlink::NftMonitor::open().ok().as_mut())
            .map(drop),
    };
    let rules = rules.map_err(|error| error.to_string());
    let guard = match config.secondary {
        true => Ok(()),
        false => neighbor_guard::remove().map_err(|error| error.to_string()),
    };
    let boot_guard = match config.secondary {
        true => Ok(()),
        false => host_guard::remove_boot_table().map_err(|error| error.to_string()),
    };
    let by_link = match config.secondary {
        true => Ok(()),
        false => link::Netlink::open().and_then(|mut netlink| {
            netlink.keep_in_main_table(&[])?;
            netlink.route_by_link(&[])
        }),
    };
    let by_link = by_link.map_err(|error| error.to_string());
    [link, table, rules, guard, boot_guard, by_link].into_iter().filter_map(Result::err).collect()
}

/// The table stays unless forwarding is disabled, because it keeps the host from being a router.
fn remove_table(config: &NodeConfig) -> Result<(), String> {
    if !config.secondary {
        forwarding::disable().map_err(|error| format!("{error}, so the nftables table stays"))?;
    }

    match nft::remove(&nft::table_of(config)) {
        // Without `nft`, the table was never created.
        Err(nft::Error::Missing) => Ok(()),
        other => other.map_err(|error| error.to_string()),
    }
}
