//! What the daemon observes on its host.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnetwork::IpNetwork;
use overlay::underlay::Underlay;
use vswitch::mac::Mac;
use vswitch::tables::LinkLocal;

/// The host, as far as the plan depends on it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// The interface that carries the tunnel, once it is chosen.
    pub underlay: Option<Underlay>,
    /// Whether that interface has lost its address or its link.
    pub has_lost_underlay: bool,
    /// The only device through which the tunnel may send.
    pub tunnel_device: Option<String>,
    /// Whether `weft0` is open.
    pub has_interface: bool,
    /// Whether the eBPF programs run.
    pub has_fast_path: bool,
    /// The addresses of all interfaces, except IPv6 link-local ones.
    pub addresses: BTreeSet<IpAddr>,
    /// The networks of those interfaces.
    pub subnets: Subnets,
    /// The link-local addresses that pods may reach.
    pub link_local: LinkLocal,
    /// Whether the nftables table exists, possibly from the previous run.
    pub has_table: bool,
    /// Whether this run has loaded it. `None` before the first attempt.
    pub has_rules: Option<bool>,
    /// Whether it drops spoofed cluster addresses.
    pub validates_sources: bool,
    /// The endpoints outside the pod ranges to which it had open connections when the daemon started.
    pub inherited_endpoints: BTreeSet<IpAddr>,
    /// What other programs' iptables rules depend on.
    pub firewall: Firewall,
}

/// The state of iptables, as far as Weft's nftables table has to fit it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Firewall {
    /// The bridges of Docker that Weft's iptables rules take care of.
    pub covered_bridges: BTreeSet<String>,
    /// The ports that the operator's DNAT rules forward only for another interface.
    pub forwarded_ports: Vec<RangeInclusive<u16>>,
    /// The operator's rules that stop the forwarding from certain addresses to any interface.
    pub restrictions: Vec<Restriction>,
    /// Whether kube-proxy has rules on the host.
    pub has_kube_proxy: bool,
    /// For each family that an nftables input chain filters, whether that is IPv4.
    pub with_input_chain: BTreeSet<bool>,
    /// The sources that the operator's routing rules name.
    pub rule_sources: Vec<IpNetwork>,
}

/// A rule in `FORWARD` or `DOCKER-USER` that drops or rejects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restriction {
    /// The rule as `iptables -S` lists it.
    pub rule: String,
    /// The addresses that it restricts.
    pub source: IpNetwork,
    /// What it keeps them from, if it names that.
    pub destination: Option<IpNetwork>,
}

/// The networks to which the host is attached, and the addresses that mean nothing to other hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subnets {
    /// The networks that it shares with others.
    pub shared: Vec<Subnet>,
    /// The addresses at which other hosts do not reach this one. They often have the same.
    pub private: BTreeSet<IpAddr>,
    /// The ranges that the host accepts as a whole, if encryption is required.
    pub local_ranges: BTreeSet<IpNetwork>,
    /// The interfaces that are up and have a carrier.
    pub up: BTreeSet<String>,
    /// The MAC addresses of the virtual routers (RFC 9568 §7.3) that it may become.
    pub virtual_macs: BTreeSet<Mac>,
}

impl Subnets {
    pub(crate) fn is_on_link(&self, address: IpAddr) -> bool {
        self.shared.iter().any(|subnet| subnet.address.contains(address))
    }
}

/// A network that the host shares with others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subnet {
    /// The host's interface to it.
    pub interface: String,
    /// The host's address, with the network's prefix length.
    pub address: IpNetwork,
    /// The interface's address, if it has ARP and neighbor discovery.
    pub mac: Option<Mac>,
}

impl Subnet {
    /// Returns its broadcast address. IPv6 and the two longest prefixes have none (RFC 3021).
    pub fn broadcast(&self) -> Option<IpAddr> {
        (self.address.is_ipv4() && self.address.prefix() < 31).then(|| self.address.broadcast())
    }
}
