//! Netlink helpers for the lab's bridges, veth pairs, addresses and routes.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context, Result};
use cni::link::{Netlink, Route};
use cni::netns::Netns;
use ipnetwork::IpNetwork;

use super::namespace::Namespace;

/// Brings up loopback and disables duplicate address detection (RFC 4862 §5.4), which would delay
/// every IPv6 address by a second.
pub(super) fn prepare(namespace: &Namespace) -> Result<()> {
    for group in ["all", "default"] {
        write_setting(namespace, &format!("/proc/sys/net/ipv6/conf/{group}/accept_dad"), "0")?;
    }
    set_up(namespace, "lo", true)
}

/// Enables IP forwarding in `namespace`.
pub(super) fn enable_forwarding(namespace: &Namespace) -> Result<()> {
    write_setting(namespace, "/proc/sys/net/ipv4/ip_forward", "1")?;
    write_setting(namespace, "/proc/sys/net/ipv6/conf/all/forwarding", "1")
}

/// Makes the interface `name` keep its IPv6 addresses while it is down, as it does its IPv4 ones.
pub(super) fn keep_addresses(namespace: &Namespace, name: &str) -> Result<()> {
    let path = format!("/proc/sys/net/ipv6/conf/{name}/keep_addr_on_down");
    write_setting(namespace, &path, "1")
}

/// Writes a sysctl. Does nothing if it does not exist, as on kernels without IPv6.
fn write_setting(namespace: &Namespace, path: &str, value: &str) -> Result<()> {
    let write = || if fs::exists(path)? { fs::write(path, value) } else { Ok(()) };
    namespace.run(write)?.with_context(|| format!("writing {value} to {path}"))
}

/// Whether the interface `name` has these `addresses`, and their families have default routes.
pub(super) fn is_configured(
    namespace: &Namespace,
    name: &str,
    addresses: &[IpAddr],
) -> Result<bool> {
    let mut netlink = open(namespace)?;
    let Some(link) = netlink.find_link(name)? else { return Ok(false) };
    let held = netlink.addresses(Some(link.index))?;
    let mut defaults = netlink.routes()?;
    defaults.retain(|route| route.destination.prefix() == 0);

    Ok(addresses.iter().all(|address| {
        held.iter().any(|held| held.address.ip() == *address)
            && defaults.iter().any(|route| route.destination.is_ipv4() == address.is_ipv4())
    }))
}

/// Creates a bridge and brings it up.
pub(super) fn add_bridge(namespace: &Namespace, name: &str, mtu: u16) -> Result<()> {
    let mut netlink = open(namespace)?;
    netlink.create_bridge(name)?;
    let index = netlink.link(name)?.index;
    Ok(netlink.set_mtu(index, mtu.into())?)
}

/// One end of a veth pair.
#[derive(Debug)]
pub(super) struct End<'a> {
    /// The namespace of this end.
    pub(super) namespace: &'a Namespace,
    /// The interface name.
    pub(super) name: &'a str,
}

/// Creates a veth pair and brings both ends up.
pub(super) fn add_veth(near: &End<'_>, far: &End<'_>, mtu: u16) -> Result<()> {
    let far_netns = Netns::open(far.namespace.path())?;
    open(near.namespace)?.create_veth(near.name, far.name, Some(&far_netns))?;
    for end in [near, far] {
        set_mtu(end.namespace, end.name, mtu)?;
        set_up(end.namespace, end.name, true)?;
    }
    Ok(())
}

/// Removes a link, if it exists. Removing one end of a veth pair also removes the other.
pub(super) fn remove_link(namespace: &Namespace, name: &str) -> Result<()> {
    let mut netlink = open(namespace)?;
    match netlink.find_link(name)? {
        Some(link) => Ok(netlink.delete_link(link.index)?),
        None => Ok(()),
    }
}

/// Makes `name` a port of `bridge`.
pub(super) fn join_bridge(namespace: &Namespace, name: &str, bridge: &str) -> Result<()> {
    let mut netlink = open(namespace)?;
    let (index, bridge) = (netlink.link(name)?.index, netlink.link(bridge)?.index);
    Ok(netlink.set_master(index, Some(bridge))?)
}

/// Sets a link up or down.
pub(super) fn set_up(namespace: &Namespace, name: &str, up: bool) -> Result<()> {
    let mut netlink = open(namespace)?;
    let index = netlink.link(name)?.index;
    Ok(if up { netlink.set_up(index) } else { netlink.set_down(index) }?)
}

/// Sets a link's MTU.
pub(super) fn set_mtu(namespace: &Namespace, name: &str, mtu: u16) -> Result<()> {
    let mut netlink = open(namespace)?;
    let index = netlink.link(name)?.index;
    Ok(netlink.set_mtu(index, mtu.into())?)
}

/// Adds an address to a link.
pub(super) fn add_address(namespace: &Namespace, name: &str, address: IpNetwork) -> Result<()> {
    let mut netlink = open(namespace)?;
    let index = netlink.link(name)?.index;
    Ok(netlink.add_address(index, address)?)
}

/// Adds a route through the link `name`.
pub(super) fn add_route(
    namespace: &Namespace,
    name: &str,
    destination: IpNetwork,
    gateway: IpAddr,
) -> Result<()> {
    let mut netlink = open(namespace)?;
    let index = netlink.link(name)?.index;
    let destination = IpNetwork::new(destination.network(), destination.prefix())?;
    Ok(netlink.set_route(&Route::via(destination, gateway, index))?)
}

fn open(namespace: &Namespace) -> Result<Netlink> {
    Ok(Netlink::open_in(namespace.path())?)
}
