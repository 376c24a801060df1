//! Netlink operations on interfaces.
// Only a few variants of the netlink enums are relevant here.
#![allow(clippy::wildcard_enum_match_arm)]

use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, MacVlanMode,
};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use rtnetlink::{LinkBridge, LinkMacVlan, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVxlan};

use super::error::unless;
use super::{LinkError, Netlink};
use crate::netns::Netns;

/// An interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// Interface index within the namespace.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// MAC address; `None` unless the hardware address is six bytes long.
    pub mac: Option<[u8; 6]>,
    /// MTU in bytes.
    pub mtu: u32,
    /// Whether the interface is administratively up.
    pub is_up: bool,
    /// Whether the interface has carrier (`LOWER_UP`).
    pub has_carrier: bool,
    /// The bridge (or other master) to which it belongs.
    pub master: Option<u32>,
    /// Link kind, such as `veth` or `tun`; empty for physical devices.
    pub kind: String,
}

impl Netlink {
    /// Lists the interfaces in the namespace.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn links(&mut self) -> Result<Vec<Link>, LinkError> {
        Ok(self.links_with_aliases()?.into_iter().map(|(link, _)| link).collect())
    }

    /// Looks up an interface by name.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn find_link(&mut self, name: &str) -> Result<Option<Link>, LinkError> {
        Ok(self.query_link(name)?.as_ref().map(read_link))
    }

    /// Returns the interface's `tx_dropped` counter, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn tx_dropped(&mut self, name: &str) -> Result<Option<u64>, LinkError> {
        let mut attributes = self.query_link(name)?.into_iter().flat_map(|link| link.attributes);
        Ok(attributes.find_map(|attribute| match attribute {
            LinkAttribute::Stats64(counters) => Some(counters.tx_dropped),
            _ => None,
        }))
    }

    /// Returns whether the interface `name` exists and has ARP turned off (`NOARP`).
    pub(super) fn has_no_arp(&mut self, name: &str) -> Result<bool, LinkError> {
        let link = self.query_link(name)?;
        Ok(link.is_some_and(|link| link.header.flags.contains(LinkFlags::Noarp)))
    }

    /// Turns ARP on for an interface.
    pub(super) fn set_arp(&mut self, index: u32) -> Result<(), LinkError> {
        self.set(LinkUnspec::new_with_index(index).arp(true), || {
            format!("enable ARP on interface {index}")
        })
    }

    /// Returns all interfaces with their aliases.
    pub(super) fn links_with_aliases(&mut self) -> Result<Vec<(Link, Option<String>)>, LinkError> {
        let request = RouteNetlinkMessage::GetLink(LinkMessage::default());
        let links = self.dump(&request, "list the interfaces")?.into_iter().filter_map(|message| {
            let RouteNetlinkMessage::NewLink(link) = message else { return None };
            let alias = link.attributes.iter().find_map(|attribute| match attribute {
                LinkAttribute::IfAlias(alias) => Some(alias.clone()),
                _ => None,
            });
            Some((read_link(&link), alias))
        });
        Ok(links.collect())
    }

    /// Sets the free-form description of an interface.
    pub(super) fn set_alias(&mut self, index: u32, alias: String) -> Result<(), LinkError> {
        let message =
            LinkUnspec::new_with_index(index).append_extra_attribute(LinkAttribute::IfAlias(alias));
        self.set(message, || format!("set the alias of interface {index}"))
    }

    fn query_link(&mut self, name: &str) -> Result<Option<LinkMessage>, LinkError> {
        let request = LinkMessageBuilder::<LinkUnspec>::new().name(name).build();
        let answer =
            self.ask(RouteNetlinkMessage::GetLink(request), || format!("query interface {name}"))?;
        Ok(match answer {
            Some(RouteNetlinkMessage::NewLink(link)) => Some(link),
            _ => None,
        })
    }

    /// Looks up an interface that must exist.
    ///
    /// # Errors
    /// Returns [`LinkError::NoSuchLink`] if it does not exist.
    pub fn link(&mut self, name: &str) -> Result<Link, LinkError> {
        self.find_link(name)?.ok_or_else(|| LinkError::NoSuchLink { name: name.to_owned() })
    }

    /// Sets an interface up.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn set_up(&mut self, index: u32) -> Result<(), LinkError> {
        self.set(LinkUnspec::new_with_index(index).up(), || format!("set interface {index} up"))
    }

    /// Sets an interface down.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn set_down(&mut self, index: u32) -> Result<(), LinkError> {
        self.set(LinkUnspec::new_with_index(index).down(), || format!("set interface {index} down"))
    }

    /// Sets an interface's MTU, in bytes.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn set_mtu(&mut self, index: u32, mtu: u32) -> Result<(), LinkError> {
        self.set(LinkUnspec::new_with_index(index).mtu(mtu), || {
            format!("set the MTU of interface {index} to {mtu}")
        })
    }

    /// Sets an interface's Ethernet address.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn set_mac(&mut self, index: u32, mac: [u8; 6]) -> Result<(), LinkError> {
        self.set(LinkUnspec::new_with_index(index).address(mac.to_vec()), || {
            format!("set the MAC of interface {index} to {mac:02x?}")
        })
    }

    /// Disables neighbour resolution (`NOARP`), so all frames are sent to the interface's own MAC
    /// address. This also skips duplicate address detection: IPv6 addresses are usable immediately.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn set_no_arp(&mut self, index: u32) -> Result<(), LinkError> {
        self.set(LinkUnspec::new_with_index(index).arp(false), || {
            format!("set interface {index} to NOARP")
        })
    }

    /// Renames an interface, which has to be down (kernels before 6.2).
    ///
    /// # Errors
    /// Fails if the kernel rejects the request, for example because the name is in use.
    pub fn rename(&mut self, index: u32, name: &str) -> Result<(), LinkError> {
        self.set(LinkUnspec::new_with_index(index).name(name), || {
            format!("rename interface {index} to {name}")
        })
    }

    /// Attaches an interface to a bridge, or detaches it if `master` is `None`.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn set_master(&mut self, index: u32, master: Option<u32>) -> Result<(), LinkError> {
        let message = LinkUnspec::new_with_index(index).controller(master.unwrap_or(0));
        self.set(message, || format!("make interface {index} a port of {master:?}"))
    }

    /// Moves an interface to another namespace, which sets it down and removes its addresses.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request, for example because the name is in use there.
    pub fn move_to(&mut self, index: u32, netns: &Netns) -> Result<(), LinkError> {
        let message = LinkUnspec::new_with_index(index).setns_by_fd(netns.as_fd().as_raw_fd());
        self.set(message, || format!("move interface {index} to {}", netns.path().display()))
    }

    /// Sets the GSO limits of an interface, in bytes and segments.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request, for example above the driver's limit.
    pub fn set_gso_max(&mut self, index: u32, size: u32, segments: u32) -> Result<(), LinkError> {
        let message = LinkUnspec::new_with_index(index)
            .append_extra_attribute(LinkAttribute::GsoMaxSize(size))
            .append_extra_attribute(LinkAttribute::GsoMaxSegs(segments));
        self.set(message, || {
            format!("set the maximum GSO size of interface {index} to {size} bytes")
        })
    }

    /// Deletes an interface. Succeeds if it does not exist.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn delete_link(&mut self, index: u32) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::DelLink(LinkUnspec::new_with_index(index).build());
        let done = self.execute(message, 0, || format!("delete interface {index}"));
        unless(done, libc::ENODEV)
    }

    /// Creates a veth pair, with the peer in `peer_netns` if given.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request, for example because a name is in use.
    pub fn create_veth(
        &mut self,
        name: &str,
        peer: &str,
        peer_netns: Option<&Netns>,
    ) -> Result<(), LinkError> {
        let mut other = LinkMessageBuilder::<LinkUnspec>::new().name(peer);
        if let Some(netns) = peer_netns {
            other = other.setns_by_fd(netns.as_fd().as_raw_fd());
        }
        let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
            .name(name)
            .set_info_data(InfoData::Veth(InfoVeth::Peer(other.build())));
        self.create(pair, || format!("create the veth pair {name} and {peer}"))
    }

    /// Creates a promiscuous passthru macvlan that receives every frame of interface `lower`.
    pub(super) fn create_passthru(&mut self, name: &str, lower: u32) -> Result<(), LinkError> {
        let macvlan = LinkMacVlan::new(name, lower, MacVlanMode::Passthrough).promiscuous(true);
        self.create(macvlan, || format!("create {name}, which takes the module macvlan"))
    }

    /// Creates a bridge and sets it up.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn create_bridge(&mut self, name: &str) -> Result<(), LinkError> {
        self.create(LinkBridge::new(name), || format!("create the bridge {name}"))
    }

    /// Creates a kernel VXLAN interface like flannel's: learning is off and peers are configured
    /// externally.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn create_vxlan(
        &mut self,
        name: &str,
        vni: u32,
        port: u16,
        local: IpAddr,
        underlay_index: u32,
    ) -> Result<(), LinkError> {
        let vxlan = LinkVxlan::new(name, vni).port(port).dev(underlay_index).learning(false);
        let vxlan = match local {
            IpAddr::V4(local) => vxlan.local(local),
            IpAddr::V6(local) => vxlan.local6(local),
        };
        self.create(vxlan, || format!("create the VXLAN interface {name}"))
    }

    /// Creates a VXLAN interface in metadata mode, which receives every VNI on `port` once it is up
    /// and leaves the choice of peers to eBPF programs.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn create_external_vxlan(&mut self, name: &str, port: u16) -> Result<(), LinkError> {
        let vxlan = LinkMessageBuilder::<LinkVxlan>::new(name).port(port).collect_metadata(true);
        // The source ports of RFC 7348, section 5. The default is the host's local port range.
        let vxlan = vxlan.port_range(49_152, u16::MAX);
        let vxlan = vxlan.learning(false).udp_zero_csum6_rx(true).down();
        self.create(vxlan, || format!("create {name}, which takes the module vxlan"))
    }

    /// Sets the length of an interface's transmit queue, in packets.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn set_queue_len(&mut self, index: u32, len: u32) -> Result<(), LinkError> {
        let message = LinkUnspec::new_with_index(index)
            .append_extra_attribute(LinkAttribute::TxQueueLen(len));
        self.set(message, || format!("set the queue length of interface {index}"))
    }

    /// Returns the sum of an interface's drop and error counters, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn lost_packets(&mut self, name: &str) -> Result<Option<u64>, LinkError> {
        let mut attributes = self.query_link(name)?.into_iter().flat_map(|link| link.attributes);
        Ok(attributes.find_map(|attribute| match attribute {
            LinkAttribute::Stats64(it) => {
                Some(it.rx_dropped + it.rx_errors + it.tx_dropped + it.tx_errors)
            }
            _ => None,
        }))
    }

    fn create<T>(
        &mut self,
        message: LinkMessageBuilder<T>,
        what: impl FnOnce() -> String,
    ) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::NewLink(message.build());
        self.execute(message, NLM_F_CREATE | NLM_F_EXCL, what)
    }

    fn set(
        &mut self,
        message: LinkMessageBuilder<LinkUnspec>,
        what: impl FnOnce() -> String,
    ) -> Result<(), LinkError> {
        self.execute(RouteNetlinkMessage::SetLink(message.build()), 0, what)
    }
}

fn read_link(message: &LinkMessage) -> Link {
    let flags = message.header.flags;
    let mut link = Link {
        index: message.header.index,
        name: String::new(),
        mac: None,
        mtu: 0,
        is_up: flags.contains(LinkFlags::Up),
        has_carrier: flags.contains(LinkFlags::LowerUp),
        master: None,
        kind: String::new(),
    };
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name.clone_from(name),
            LinkAttribute::Address(mac) => link.mac = mac.as_slice().try_into().ok(),
            LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
            LinkAttribute::Controller(index) => link.master = Some(*index).filter(|ix| *ix != 0),
            LinkAttribute::LinkInfo(infos) => {
                let kind = infos.iter().find_map(|info| match info {
                    LinkInfo::Kind(kind) => Some(kind.to_string()),
                    _ => None,
                });
                link.kind = kind.unwrap_or_default();
            }
            _ => {}
        }
    }
    link
}
