//! The validation of the prefixes that are routed to virtual machines.

use ipnetwork::IpNetwork;
use overlay::config::overlaps;

use super::{Addresses, GuestPrefix};
use crate::draft::Draft;

/// Maximum number of routed prefixes per node.
pub const PREFIXES_MAX: usize = 256;
const PREFIX_LEN_MIN: u8 = 8;

impl Addresses {
    /// Returns why `prefix` cannot be routed to a guest.
    pub fn prefix_fault(&self, prefix: IpNetwork) -> Option<&'static str> {
        let is_special = match prefix {
            IpNetwork::V4(v4) => matches!(v4.ip().octets(), [0 | 127 | 224.., ..] | [169, 254, ..]),
            IpNetwork::V6(v6) => matches!(v6.ip().octets(), [0 | 0xfe.., ..]),
        };
        let is_in_cluster = self.ranges.iter().any(|range| overlaps(*range, prefix));
        let next_node = self.underlays.range(prefix.network()..).next();

        let faults = [
            (prefix.ip() != prefix.network(), "has host bits set"),
            (prefix.prefix() < PREFIX_LEN_MIN, "is shorter than /8"),
            (is_special, "is not routable"),
            (is_in_cluster, "overlaps the pod or Service range"),
            (
                next_node.is_some_and(|node| prefix.contains(*node)),
                "contains the address of a node",
            ),
        ];
        faults.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }
}

/// Returns the valid prefixes of the live peers.
pub(super) fn of_peers(draft: &Draft<'_>, addresses: &Addresses) -> Vec<GuestPrefix> {
    let all = draft.advertising_peers().flat_map(|(node, attributes)| {
        let prefixes = attributes.prefixes.iter().take(PREFIXES_MAX);
        prefixes.map(|prefix| GuestPrefix { prefix: *prefix, node: node.underlay })
    });
    all.filter(|guest| addresses.prefix_fault(guest.prefix).is_none()).collect()
}

#[cfg(test)]
mod tests {
    use crate::testing::Node;

    #[test]
    fn a_prefix_must_be_routable_and_outside_the_cluster() {
        let mut node = Node::new("").with_peer(2, "weft/9");
        let addresses = &node.plan().addresses;
        let fault = |text: &str| addresses.prefix_fault(text.parse().unwrap());
        assert_eq!(fault("192.0.2.128/25"), None);
        for (prefix, why) in [
            ("192.0.2.129/25", "host bits"),
            ("64.0.0.0/7", "shorter"),
            ("169.254.0.0/16", "not routable"),
            ("10.244.1.0/24", "overlaps"),
            ("192.0.2.2/31", "address of a node"),
        ] {
            assert!(fault(prefix).unwrap().contains(why), "{prefix}");
        }
    }
}
