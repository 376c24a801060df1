//! The addresses by which nodes behind NAT are known. Networks do not route them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::node_id::NodeId;

/// The number of bits that are taken from the node ID.
pub(crate) const BITS: u32 = 26;
const MASK: u32 = (1 << BITS) - 1;

/// A part of the reserved range 240.0.0.0/4 (RFC 1112 §4), and a unique local prefix (RFC 4193).
const V4: Ipv4Addr = Ipv4Addr::new(248, 0, 0, 0);
const V6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0x6566, 0x7400, 0, 0, 0, 0, 0);

/// Returns the alias of the node `id`, in the IP family of `underlay`.
pub fn of(id: NodeId, underlay: IpAddr) -> IpAddr {
    // The first bytes may be a MAC address that was taken over from flannel.
    let [.., a, b, c, d] = id.0;
    let number = u32::from_be_bytes([a, b, c, d]) & MASK;
    match underlay {
        IpAddr::V4(_) => Ipv4Addr::from_bits(V4.to_bits() | number).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(V6.to_bits() | u128::from(number)).into(),
    }
}

/// Whether `address` is the alias of some node.
pub fn is_alias(address: IpAddr) -> bool {
    number(address).is_some()
}

/// Whether each site may use the address for itself (RFC 1918, RFC 6598 and RFC 4193).
pub fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_private() || matches!(v4.octets(), [100, 64..128, ..]),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

/// Whether packets to or from the address may cross the Internet. Besides private addresses, those for
/// benchmarks (RFC 2544), link-local and loopback addresses do not.
pub fn is_public(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || matches!(v4.octets(), [198, 18..20, ..]),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !(is_local || address.is_loopback() || is_private(address))
}

/// Returns the bits of an alias that come from the node ID.
pub(crate) fn number(address: IpAddr) -> Option<u32> {
    let offset = match address {
        IpAddr::V4(v4) => v4.to_bits() ^ V4.to_bits(),
        IpAddr::V6(v6) => u32::try_from(v6.to_bits() ^ V6.to_bits()).ok()?,
    };
    (offset <= MASK).then_some(offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_outside_the_local_ranges_is_public() {
        let local = "10.0.0.1 172.31.255.255 192.168.0.1 100.64.0.0 100.127.255.255 198.18.0.0 \
                     198.19.255.255 169.254.0.1 127.0.0.1 fc00::1 fdff::1 fe80::1 ::1 ::ffff:10.0.0.1";
        let public = "8.8.8.8 172.32.0.0 100.128.0.0 198.17.255.255 198.20.0.0 192.0.2.1 248.0.0.1 \
                      2001:db8::1 64:ff9b::a00:1 ::ffff:8.8.8.8";
        for (addresses, expected) in [(local, false), (public, true)] {
            for address in addresses.split(' ') {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }

    #[test]
    fn aliases_fill_their_ranges_and_nothing_else() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (byte, underlay, expected) in [
            (0, "192.0.2.1", "248.0.0.0"),
            (255, "192.0.2.1", "251.255.255.255"),
            (255, "2001:db8::1", "fd77:6566:7400::3ff:ffff"),
        ] {
            assert_eq!(of(NodeId([byte; 16]), ip(underlay)), ip(expected));
            assert!(is_alias(ip(expected)));
        }
        for other in ["247.255.255.255", "252.0.0.0", "fd77:6566:7400::400:0", "::f800:1"] {
            assert!(!is_alias(ip(other)), "{other}");
        }
    }
}
