//! The current addresses of the gateways that other clusters know by a DNS name.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use clusterset::link::Link;
use conf::cluster::names::reachable_address;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::Links;

const LOOKUP_MAX: Duration = Duration::from_secs(5);

/// The last address of each name.
pub(super) type Addresses = BTreeMap<String, IpAddr>;

/// Returns the address of a gateway's name, in the IP family of `underlay`.
pub(crate) async fn resolve_gateway(host: &str, underlay: IpAddr) -> io::Result<IpAddr> {
    let found = timeout(LOOKUP_MAX, lookup_host((host, 0))).await??;
    let usable = found.map(|found| found.ip()).filter(|address| {
        address.is_ipv4() == underlay.is_ipv4() && reachable_address(&address.to_string()).is_ok()
    });
    usable.min().ok_or_else(|| {
        io::Error::other("it has no routable address in the IP family of the underlay")
    })
}

impl Links<'_> {
    pub(crate) fn underlay_address(&self) -> Option<IpAddr> {
        self.node.underlay_address()
    }

    /// Returns the names of the other clusters' gateways: `all`, or those of the links that are down.
    pub(crate) fn names_to_resolve(&self, all: bool) -> BTreeSet<String> {
        let is_down = |link: &Link| {
            self.cx.attributes.own.links.get(&link.id).is_some_and(|state| state.via.is_none())
        };
        let links = self.state.table.links().values().filter(|link| all || is_down(link));
        let names = links.filter_map(|link| link.peer.as_ref()).flat_map(|peer| &peer.names);
        names.flatten().map(|name| name.host.clone()).collect()
    }

    pub(crate) fn set_address_of(&mut self, host: String, address: IpAddr) {
        let known = self.names_to_resolve(true);
        self.state.named.insert(host, address);
        self.state.named.retain(|host, _| known.contains(host));
    }

    /// Returns `link` with the current addresses in place of the announced ones.
    pub(super) fn with_current_addresses(&self, link: &Link) -> Link {
        let mut link = link.clone();
        let Some(peer) = &mut link.peer else { return link };

        for (endpoint, name) in peer.endpoints.iter_mut().zip(&peer.names) {
            if let Some(name) = name
                && let Some(address) = self.state.named.get(&name.host)
            {
                *endpoint = Some((*address, name.port).into());
            }
        }
        link
    }
}
