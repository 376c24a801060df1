//! The MTU of pods.

use std::net::IpAddr;

use overlay::subnet::inner_mtu;
use overlay::underlay::Underlay;

use crate::inputs::HeldLease;

/// RFC 8200, section 5.
pub(super) const IPV6_MTU_MIN: u16 = 1280;

/// Returns the MTU of pod interfaces and `weft0`. Assumes Ethernet until the underlay is known.
pub fn of_pods(underlay: Option<&Underlay>, is_encrypted: bool) -> u16 {
    const ETHERNET_MTU: u16 = 1500;
    let mtu = underlay.map_or(ETHERNET_MTU, |underlay| underlay.mtu);
    let address = underlay.map_or_else(|| IpAddr::from([0; 4]), |underlay| underlay.address);
    inner_mtu(if is_encrypted { before_encryption(mtu) } else { mtu }, address)
}

/// Describes why the pods' MTU cannot carry IPv6, if they have IPv6 addresses.
pub fn problem(underlay: &Underlay, is_encrypted: bool, lease: HeldLease) -> Option<String> {
    let mtu = of_pods(Some(underlay), is_encrypted);
    (lease.v6.is_some() && mtu < IPV6_MTU_MIN).then(|| {
        format!(
            "the underlay MTU of {} on {} leaves pods an MTU of {mtu}, but IPv6 needs {IPV6_MTU_MIN}. Raise it to at \
             least {}, or remove the IPv6 range from `ranges` under [lease]",
            underlay.mtu,
            underlay.interface,
            underlay.mtu + (IPV6_MTU_MIN - mtu)
        )
    })
}

/// Returns the length of the longest VXLAN packet that fits `mtu` once it is encrypted.
pub(super) fn before_encryption(mtu: u16) -> u16 {
    /// The encapsulator reserves room for the overhead of a whole run of datagrams.
    const MTU_MAX: u16 = 63_000;
    mtu.min(MTU_MAX).saturating_sub(overlay::wireguard::OVERHEAD)
}
