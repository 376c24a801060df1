//! The addresses and host ports that this node advertises.

use std::collections::BTreeSet;
use std::net::IpAddr;

use conf::cluster::names::reachable_address;
use conf::{EncryptionMode, NodeConfig};

use super::{ADVERTISED_MAX, MACS_MAX, is_external, is_unmasqueraded, local_ranges};
use crate::compile::exposure::Exposed;
use crate::draft::Draft;
use crate::inputs::attributes::HostPortRange;
use crate::inputs::host::Subnet;

/// Maximum number of ranges of host ports that a node advertises.
pub(super) const PORT_RANGES_MAX: usize = 512;

/// The addresses of a node behind NAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Nat {
    /// The one that other nodes know.
    pub public: IpAddr,
    /// The one that its host has.
    pub private: IpAddr,
}

impl Nat {
    pub(super) fn of(draft: &Draft<'_>) -> Option<Self> {
        let public = draft.advertised_address()?;
        let private = draft.underlay_address()?;
        (public != private && public.is_ipv4() == private.is_ipv4())
            .then_some(Self { public, private })
    }
}

/// Whether a node with these settings may reach further addresses through the tunnel.
pub fn are_tunnelled(config: &NodeConfig) -> bool {
    config.encryption.mode != EncryptionMode::Off
        || !config.host.masquerade
        || !config.routing.no_masquerade.is_empty()
}

/// Whether the addresses of a host's `local` routes are its own. They are often a load balancer's, so they
/// count only if a mistake would leak.
pub fn include_local_routes(config: &NodeConfig) -> bool {
    config.encryption.mode == EncryptionMode::Require
}

/// Sets the attributes about this node's addresses. Returns a problem if they exceed a limit.
pub(super) fn advertise(
    draft: &mut Draft<'_>,
    nat: Option<Nat>,
    translated: Option<Nat>,
) -> Option<String> {
    let public = translated.filter(|_| translated != nat).map(|nat| nat.public);
    let guarded = guarded(draft, public);
    let further = Vec::from_iter(public.into_iter().chain(further(draft, &guarded)));
    let addresses = BTreeSet::from_iter(further.iter().copied().take(ADVERTISED_MAX));
    let host_ports = host_ports(draft, &addresses, nat, public);
    let serving = draft.compiled.service_tables.node_addresses().iter().copied().chain(public);

    draft.own.node_port_addresses = serving.filter(|own| addresses.contains(own)).collect();
    draft.own.host_ports = host_ports.iter().copied().take(PORT_RANGES_MAX).collect();
    draft.own.guarded_addresses = Some(&guarded & &addresses);
    draft.own.addresses = addresses;
    draft.own.local_ranges = local_ranges::own(draft);

    let mut macs = BTreeSet::from_iter(ethernet_subnets(draft).filter_map(|subnet| subnet.mac));
    macs.extend(&draft.host.subnets.virtual_macs);
    draft.own.macs = macs.into_iter().take(MACS_MAX).collect();

    if host_ports.len() > PORT_RANGES_MAX && (draft.encrypts() || draft.has_policies()) {
        return Some(format!(
            "this node has more than {PORT_RANGES_MAX} ranges of host ports; other nodes may reach the rest beside the tunnel"
        ));
    }
    (further.len() > ADVERTISED_MAX && are_tunnelled(draft.config)).then(|| {
        format!("this host has more than {ADVERTISED_MAX} addresses; pods reach the rest beside the tunnel")
    })
}

/// Whether this node leads addresses through the tunnel for the sake of policies.
pub(super) fn guards_ports(draft: &Draft<'_>) -> bool {
    // Release 0.1.3 does not follow, and changing the paths at this end alone breaks open connections.
    let mut peers = draft.advertising_peers();
    draft.has_declared_policies() && peers.all(|(_, node)| node.guarded_addresses.is_some())
}

/// Returns the addresses at which pods must reach this node's NodePorts and host ports through the tunnel.
/// Beside it they are masqueraded, and no node would see both the client and the endpoint.
///
/// An address stays among them when its last host port closes, because each change of its path ends the
/// pods' connections to it.
fn guarded(draft: &Draft<'_>, public: Option<IpAddr>) -> BTreeSet<IpAddr> {
    if !guards_ports(draft) {
        return BTreeSet::new();
    }

    let tables = &draft.compiled.service_tables;
    let mut guarded = draft.own.guarded_addresses.clone().unwrap_or_default();
    guarded.extend(tables.node_addresses().iter().copied().chain(public));

    for exposed in tables.all_exposed_host_ports() {
        if let Exposed::Port(address, ..) = exposed {
            guarded.insert(address);
        }
    }
    guarded
}

/// Returns the addresses at which only this node's pods reach its host, such as those of its bridges.
pub(super) fn unadvertised(draft: &Draft<'_>) -> BTreeSet<IpAddr> {
    let private = draft.host.addresses.intersection(&draft.host.subnets.private);
    let reachable = private.filter(|address| reachable_address(&address.to_string()).is_ok());
    reachable.chain(draft.compiled.service_tables.names()).copied().collect()
}

/// Iterates over the networks on which the host has neighbors.
pub(crate) fn ethernet_subnets<'a>(
    draft: &Draft<'a>,
) -> impl Iterator<Item = &'a Subnet> + use<'a> {
    let switch = &draft.config.host.interface;
    let shared = draft.host.subnets.shared.iter();
    shared.filter(move |subnet| subnet.mac.is_some() && subnet.interface != *switch)
}

/// Returns the host's other addresses that other nodes can reach.
fn further(draft: &Draft<'_>, guarded: &BTreeSet<IpAddr>) -> Vec<IpAddr> {
    let known = draft.advertised_address().or_else(|| draft.underlay_address());
    let needs_tunnel =
        |address| is_unmasqueraded(draft.config, address) || guarded.contains(&address);
    let is_further = |address: &IpAddr| {
        Some(*address) != known
            && !draft.is_in_cluster(*address)
            && (!is_external(draft.config, *address) || needs_tunnel(*address))
            && reachable_address(&address.to_string()).is_ok()
    };

    let shared = draft.host.addresses.difference(&draft.host.subnets.private);
    shared.copied().filter(is_further).collect()
}

/// Returns the host ports, which other nodes must not reach beside the tunnel.
fn host_ports(
    draft: &Draft<'_>,
    further: &BTreeSet<IpAddr>,
    nat: Option<Nat>,
    public: Option<IpAddr>,
) -> Vec<HostPortRange> {
    let mut ports = BTreeSet::new();
    for exposed in draft.compiled.service_tables.all_exposed_host_ports() {
        let Exposed::Port(address, protocol, port) = exposed else { continue };
        if further.contains(&address) {
            ports.insert((address, protocol.number(), port));
        }
        if draft.underlay_address() == Some(address) {
            ports.insert((nat.map_or(address, |nat| nat.public), protocol.number(), port));
            ports.extend(public.map(|public| (public, protocol.number(), port)));
        }
    }
    HostPortRange::merge(ports)
}
