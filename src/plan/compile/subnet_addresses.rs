//! The addresses that containers get in the subnets of their networks, unless they ask for one. No I/O.
//!
//! Each node chooses for its own containers, among the addresses that it knows to be free. It takes
//! those of its own [`Share`] first, so that two nodes do not choose one at the same time. A container
//! that finds another one at its address moves, so one that has asked for the address keeps it.

mod choices;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use conf::cluster::ClusterState;
use ipam::{Allocation, Ipam};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

pub use self::choices::Choices;
use crate::inputs::membership::{self, CHOSEN, MOVED, Membership};

/// How many addresses of a subnet are tried.
const ATTEMPTS_MAX: u128 = 65_536;

/// More nodes than this have shares in common, so that each has several addresses of a /24.
const SHARES_MAX: u32 = 32;

/// A node's part of each subnet: the addresses whose offset leaves the remainder `index`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    index: u32,
    count: u32,
}

impl Share {
    /// Returns the share of `own` among the cluster's `nodes`.
    pub fn of<T: Ord>(own: &T, nodes: impl Iterator<Item = T>) -> Self {
        let mut index = 0;
        let mut count = 1;
        for other in nodes.filter(|node| node != own) {
            index += u32::from(other < *own);
            count += 1;
        }
        Self { index: index % SHARES_MAX, count: count.min(SHARES_MAX) }
    }

    fn has(self, offset: u128) -> bool {
        offset.checked_rem(self.count.into()) == Some(self.index.into())
    }
}

/// The containers of this node and of all others.
#[derive(Debug, Clone, Copy)]
pub struct Members<'a> {
    /// This node's attachments.
    pub ipam: &'a Ipam,
    /// The pods of all nodes.
    pub state: &'a ClusterState,
    /// This node's part of each subnet.
    pub share: Share,
    /// The addresses that have been chosen before.
    pub choices: &'a Choices,
}

impl Members<'_> {
    /// Returns the labels of `own`, with an address in each family of its subnets. `held` is its
    /// interface, if that already has labels. `given` are the container's other labels.
    pub fn labels(
        self,
        mut own: Membership,
        name: &str,
        given: &BTreeMap<String, String>,
        held: Option<&Allocation>,
    ) -> BTreeMap<String, String> {
        let asked = own.fixed.len();
        let former = held.map(chosen).unwrap_or_default();
        if !own.subnets.is_empty() {
            let mut taken = self.taken(&own.network, held);
            taken.extend(membership::spared(&given.clone().into_iter().collect()));
            // Two replicas with one name that have met at an address must not move together.
            let real = held.and_then(|held| held.addresses().next());
            let seed = real.filter(|_| !former.is_empty()).map(|real| real.to_string());

            let preferred = [&former, self.choices.of(&own.network, name)].concat();
            let share = self.choices.share(self.share);
            complete(&mut own, &preferred, &taken, share, seed.as_deref().unwrap_or(name));
        }

        let count = own.fixed.len() - asked;
        let mut labels = own.labels(name);
        labels.extend((count > 0).then(|| (CHOSEN.to_owned(), count.to_string())));

        // Docker reveals the address of `network connect --ip` only after the container has joined.
        let is_replaced = |old: &IpAddr| {
            own.fixed[asked..].iter().any(|new| new.is_ipv4() == old.is_ipv4() && new != old)
        };
        let has_moved = former.iter().any(is_replaced);
        labels.extend(has_moved.then(|| (MOVED.to_owned(), String::new())));
        labels
    }

    /// Returns an interface that has to move or can get a missing address, with its new labels.
    pub fn next_move(self) -> Option<Allocation> {
        let mut by_network = BTreeMap::new();
        for held in self.ipam.iter() {
            let Some(own) = membership::of_interface(held).filter(|own| !own.subnets.is_empty())
            else {
                continue;
            };

            let network = own.network.clone();
            let holders = by_network.entry(network).or_insert_with(|| self.holders(&own.network));
            let chosen = chosen(held);
            let is_rival = |holder: &Holder| chosen.contains(&holder.fixed) && !holder.is(held);
            if holders.iter().any(is_rival) || full_subnet(&own).is_some() {
                let moved = self.relabeled(held, own);
                if moved.record != held.record {
                    return Some(moved);
                }
            }
        }
        None
    }

    fn relabeled(self, held: &Allocation, mut own: Membership) -> Allocation {
        let name = own.aliases.first().cloned().unwrap_or_default();
        let former = own.labels(&name);
        own.fixed.truncate(own.fixed.len() - chosen(held).len());

        let mut moved = held.clone();
        moved.record.labels.retain(|key, _| key != CHOSEN && !former.contains_key(key));
        moved.record.labels.extend(self.labels(own, &name, &held.record.labels, Some(held)));
        moved
    }

    /// Returns the addresses in `network` that others than `held` have.
    fn taken(self, network: &str, held: Option<&Allocation>) -> BTreeSet<IpAddr> {
        let holders = self.holders(network).into_iter();
        let others = holders.filter(|holder| held.is_none_or(|held| !holder.is(held)));
        others.map(|holder| holder.fixed).collect()
    }

    fn holders(self, network: &str) -> Vec<Holder> {
        let mut holders = Vec::new();
        let mut add = |own: Membership, added: Vec<IpAddr>, real: Vec<IpAddr>| {
            let fixed = own.fixed.into_iter().chain(added).filter(|_| own.network == network);
            holders.extend(fixed.map(|fixed| Holder { fixed, real: real.clone() }));
        };

        // The cluster's state lags behind this node's records.
        for held in self.ipam.iter() {
            if let Some(own) = membership::of_interface(held) {
                add(own, membership::added_to(held), held.addresses().collect());
            }
        }
        for pod in self.state.pods() {
            for own in Membership::all(&pod.labels) {
                let added = membership::added(&pod.labels, &own.network);
                add(own, added, pod.addresses.to_vec());
            }
        }
        holders
    }
}

/// A container at one of its addresses in a subnet.
struct Holder {
    fixed: IpAddr,
    real: Vec<IpAddr>,
}

impl Holder {
    fn is(&self, held: &Allocation) -> bool {
        held.addresses().any(|address| self.real.contains(&address))
    }
}

/// Returns the addresses that Weft has chosen for an interface.
fn chosen(held: &Allocation) -> Vec<IpAddr> {
    let count = held.record.labels.get(CHOSEN).and_then(|count| count.parse().ok());
    let fixed = membership::of_interface(held).map(|own| own.fixed).unwrap_or_default();
    fixed.into_iter().rev().take(count.unwrap_or(0)).collect()
}

/// Returns a subnet in whose family a container has no address.
pub(super) fn full_subnet(own: &Membership) -> Option<&IpNetwork> {
    membership::subnets_of(own).find(|subnet| lacks_family(&own.fixed, subnet))
}

fn lacks_family(addresses: &[IpAddr], subnet: &IpNetwork) -> bool {
    !addresses.iter().any(|address| address.is_ipv4() == subnet.is_ipv4())
}

/// Adds the missing addresses: the `former` ones if they are free, or else ones that `seed` selects.
fn complete(
    own: &mut Membership,
    former: &[IpAddr],
    taken: &BTreeSet<IpAddr>,
    share: Share,
    seed: &str,
) {
    for subnet in Vec::from_iter(membership::subnets_of(own).copied()) {
        if lacks_family(&own.fixed, &subnet) {
            let range = membership::range_of(own, &subnet);
            let kept = former.iter().copied().filter(|address| range.contains(*address));
            let reserved =
                [Some(subnet.network()), Some(subnet.broadcast()), membership::gateway_of(&subnet)];
            let is_free =
                |address: &IpAddr| !taken.contains(address) && !reserved.contains(&Some(*address));
            own.fixed
                .extend(kept.chain(addresses(range, share, membership::hash(seed))).find(is_free));
        }
    }
}

/// Iterates over the addresses of `share`, and then over the others, from a position that `seed` selects.
/// That lies in the subnet's third quarter. The ends come last, because people put fixed addresses there.
fn addresses(subnet: IpNetwork, share: Share, seed: u64) -> impl Iterator<Item = IpAddr> {
    let host_bits = IpNetwork::from(subnet.ip()).prefix() - subnet.prefix();
    let size = 2_u128.saturating_pow(host_bits.into()).min(ATTEMPTS_MAX);
    let at = move |offset: u128| match subnet.network() {
        IpAddr::V4(first) => {
            let bits = u32::try_from(u128::from(first.to_bits()) + offset).ok()?;
            Some(Ipv4Addr::from_bits(bits).into())
        }
        IpAddr::V6(first) => Some(Ipv6Addr::from_bits(first.to_bits() + offset).into()),
    };

    let start = size / 2 + u128::from(seed) % size.div_ceil(4);
    let mut offsets = Vec::from_iter((0..size).map(|step| (start + step) % size));
    offsets.sort_by_key(|offset| {
        let quarter = offset * 4 / size;
        (!share.has(*offset), quarter != 2, quarter != 1)
    });
    offsets.into_iter().filter_map(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALONE: Share = Share { index: 0, count: 1 };

    fn member(subnets: &[&str]) -> Membership {
        let subnets = subnets.iter().map(|subnet| subnet.parse().unwrap()).collect();
        Membership { subnets, ..Membership::default() }
    }

    #[test]
    fn a_subnet_gives_out_each_host_address_once_except_its_gateway() {
        let mut taken = BTreeSet::new();
        for _ in 0..8 {
            let mut own = member(&["172.22.1.0/29"]);
            complete(&mut own, &[], &taken, ALONE, "web");
            assert!(own.fixed.iter().all(|address| taken.insert(*address)));
        }
        assert_eq!(taken, (2..=6).map(|host| IpAddr::from([172, 22, 1, host])).collect());
    }

    #[test]
    fn nodes_that_have_not_heard_of_each_others_containers_choose_different_addresses() {
        let mut all = BTreeSet::new();
        for node in 0..3 {
            let mut taken = BTreeSet::new();
            for _ in 0..9 {
                let mut own = member(&["172.22.1.0/27"]);
                complete(&mut own, &[], &taken, Share::of(&node, 0..3), "web");
                taken.extend(own.fixed);
            }
            all.extend(taken);
        }
        assert_eq!(all.len(), 27);
    }

    #[test]
    fn the_usual_fixed_addresses_are_given_out_last() {
        for seed in 0..200 {
            let first = addresses("172.22.1.0/24".parse().unwrap(), ALONE, seed).next().unwrap();
            assert!("172.22.1.128/26".parse::<IpNetwork>().unwrap().contains(first));
        }
    }

    #[test]
    fn addresses_come_from_the_range_of_a_subnet() {
        let mut own = member(&["172.22.1.0/24", "172.22.1.8/31"]);
        complete(
            &mut own,
            &[[172, 22, 1, 3].into()],
            &[[172, 22, 1, 8].into()].into(),
            ALONE,
            "web",
        );
        assert_eq!(own.fixed, [IpAddr::from([172, 22, 1, 9])]);
    }

    #[test]
    fn a_container_keeps_what_it_has_asked_for_and_what_is_still_free() {
        let asked = IpAddr::from([172, 22, 1, 9]);
        let former: IpAddr = "fd01::ab".parse().unwrap();
        let dual = Membership { fixed: vec![asked], ..member(&["172.22.1.0/24", "fd01::/64"]) };

        let mut own = dual.clone();
        complete(&mut own, &[former], &[asked].into(), ALONE, "web");
        assert_eq!(own.fixed, [asked, former]);

        let mut own = dual;
        complete(&mut own, &[former], &[former].into(), ALONE, "web");
        assert_ne!(own.fixed[1], former);
        assert!(own.subnets[1].contains(own.fixed[1]));
    }
}
