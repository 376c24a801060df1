//! The tags that tell a container which of its added addresses a client has meant.
//!
//! The switch carries only pod addresses. A connection's first packets therefore name the added address
//! in their DSCP, with one of the 16 code points that RFC 2474 leaves to local use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Ip, Rule, when};

const TAGS: u8 = 16;

/// An address that a program in a container has added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tagged {
    /// The address.
    pub address: IpAddr,
    /// The pod address of that container.
    pub real: IpAddr,
    /// Its tag.
    pub dscp: u8,
}

impl Tagged {
    /// Returns the rule that tags the packets which show this destination.
    pub fn rule(self) -> Rule {
        let Self { address, dscp, .. } = self;
        let ip = Ip::of(address);
        when!("ct state new {ip} daddr {address}").rewrite(format!("{ip} dscp"), dscp)
    }
}

/// Tags the `added` addresses, which are mapped to their pod addresses. Clients learn of a change later
/// than its container does, so a tag depends on other addresses only if they collide.
pub fn assign(added: &BTreeMap<IpAddr, IpAddr>) -> Vec<Tagged> {
    let mut taken = BTreeMap::<IpAddr, BTreeSet<u8>>::new();
    let mut all = Vec::new();
    for (&address, &real) in added {
        let last_byte = match address {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };

        let taken = taken.entry(real).or_default();
        let mut tags = (0..TAGS).map(|step| last_byte.wrapping_add(step) % TAGS);
        let free = tags.find(|tag| taken.insert(*tag));
        all.extend(free.map(|tag| Tagged { address, real, dscp: (tag << 2) | 0b11 }));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_a_container_get_all_local_code_points_even_if_they_collide() {
        let real = IpAddr::from([10, 244, 1, 2]);
        let added = (0..16).map(|step| (IpAddr::from([172, 22, 1, step * 16 + 5]), real));
        let tagged = assign(&added.collect());

        let found = BTreeSet::from_iter(tagged.iter().map(|tagged| tagged.dscp));
        let of_pool_2 = (0..64).filter(|dscp| dscp % 4 == 3);
        assert_eq!(found, of_pool_2.collect());
    }
}
