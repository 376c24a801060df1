//! The seeds' addresses, as far as they determine the underlay address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use cni::link::Netlink;
use conf::NodeConfig;
use overlay::interfaces::InterfaceAddress;
use overlay::underlay::{Underlay, UnderlaySelector, select, source_towards};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout for resolving a seed's name.
const RESOLVE_MAX: Duration = Duration::from_secs(5);

/// How long a node that is alone tries each IP family of a seed's name.
const FAMILY_TURN: Duration = Duration::from_secs(10);

/// The address that every guest has behind the NAT of VirtualBox and QEMU.
const SHARED_GUEST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 15));

/// Returns `found`, or another interface if other guests cannot reach that address.
///
/// # Errors
/// Fails if the interfaces cannot be listed.
pub fn avoid_shared_guest_address(found: Underlay) -> Result<Underlay> {
    if found.address != SHARED_GUEST_ADDRESS {
        return Ok(found);
    }
    Ok(second_underlay(&found, &overlay::interfaces::interfaces()?)?.unwrap_or(found))
}

/// Returns an interface besides `first` that may lead to other hosts.
fn second_underlay(first: &Underlay, all: &[InterfaceAddress]) -> Result<Option<Underlay>> {
    let links = Netlink::open()?.links()?;
    let links = links.iter().filter(|link| !matches!(&*link.kind, "bridge" | "dummy" | "tun"));
    let is_other = |name: &str| name != first.interface && name != kernel::host::dns_device::NAME;

    Ok(links.filter(|link| is_other(&link.name)).find_map(|link| {
        select(&UnderlaySelector::Interface(link.name.clone()), &[], all, source_towards).ok()
    }))
}

/// The result of resolving all seeds.
#[derive(Debug, Clone, Default)]
pub(super) struct Seeds {
    /// The addresses other than loopback.
    pub(super) addresses: Vec<SocketAddr>,
    /// A name that resolves to loopback, as a host's own does on Debian and under Vagrant.
    own_name: Option<String>,
    /// Whether that is the only seed, on a host with several interfaces.
    is_ambiguous: bool,
}

impl Seeds {
    /// Resolves all seeds concurrently, and skips those that fail. Gossip reports these.
    ///
    /// A seed answers in only one family. Which comes first depends on how long this node has `searched`.
    pub(super) async fn resolve(config: &NodeConfig, searched: Duration) -> Self {
        let mut lookups = JoinSet::new();
        for (position, (host, port)) in config.seed_endpoints().enumerate() {
            let host = host.to_owned();
            lookups.spawn(async move {
                let found = timeout(RESOLVE_MAX, tokio::net::lookup_host((host.as_str(), port)));
                let found = found.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
                let addresses: Vec<_> = found.map(Iterator::collect).unwrap_or_else(|error| {
                    tracing::debug!(seed = host, %error, "cannot resolve the seed's name");
                    Vec::new()
                });
                (position, host, addresses)
            });
        }
        // The first seed decides, so the order must not depend on the resolver's speed.
        let mut found = lookups.join_all().await;
        found.sort_unstable();
        let mut seeds = Self::default();
        let prefers_ipv4 = (searched.as_secs() / FAMILY_TURN.as_secs()).is_multiple_of(2);
        for (_, host, mut addresses) in found {
            addresses.sort_by_key(|address| address.is_ipv4() != prefers_ipv4);
            for address in addresses {
                match address.ip().is_loopback() {
                    true => seeds.own_name = Some(host.clone()),
                    false => seeds.addresses.push(address),
                }
            }
        }
        seeds
    }

    /// Reviews the default route's address on a node whose only seed is its own name. Prefers
    /// another interface if other guests cannot reach that address.
    pub(super) fn review(&mut self, found: Underlay, all: &[InterfaceAddress]) -> Result<Underlay> {
        if self.own_name.is_none() || !self.addresses.is_empty() {
            return Ok(found);
        }
        let other = second_underlay(&found, all)?;
        self.is_ambiguous = other.is_some();
        Ok(other.filter(|_| found.address == SHARED_GUEST_ADDRESS).unwrap_or(found))
    }

    /// Describes the guess of the only seed. It stands until another node confirms it by joining.
    pub(super) fn guess_problem(&self, underlay: &Underlay) -> Option<String> {
        let name = self.own_name.as_ref().filter(|_| self.is_ambiguous)?;
        let Underlay { address, interface, .. } = underlay;
        Some(format!(
            "no node has joined yet, and the seed {name} resolves to a loopback address here, so \
             {address} on {interface} is a guess. If other nodes resolve it to another address, \
             set that as `address` under [underlay]"
        ))
    }
}
