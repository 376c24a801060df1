//! Checks for I1 and I2: duplicate addresses and subnets on joined nodes, and their deadlines.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::super::Network;
use super::pods::is_cut_off;
use super::{Double, Violation, Watch};
use crate::config::overlaps;

impl Watch {
    pub(super) fn find_doubles(&mut self, network: &Network) {
        let running: Vec<usize> =
            (0..self.nodes.len()).filter(|ix| self.nodes[*ix].is_running).collect();
        let mut found: BTreeSet<(Double, usize, usize)> = BTreeSet::new();
        let mut leases: Vec<(IpNetwork, usize)> = running
            .iter()
            .flat_map(|ix| self.nodes[*ix].held.iter().map(|(prefix, _)| (*prefix, *ix)))
            .collect();
        leases.sort_unstable();
        // Subnets overlap only with what follows them in this order, up to the first that does not.
        for (at, (prefix, one)) in leases.iter().enumerate() {
            for (other_prefix, other) in
                leases[at + 1..].iter().take_while(|(next, _)| overlaps(*next, *prefix))
            {
                if one != other {
                    let subnet =
                        if prefix.prefix() > other_prefix.prefix() { prefix } else { other_prefix };
                    found.insert((Double::Subnet(*subnet), *one.min(other), *one.max(other)));
                }
            }
        }
        for (address, users) in self.users.iter().filter(|(_, users)| users.len() > 1) {
            let users: Vec<_> = users.iter().filter(|ix| self.nodes[**ix].is_running).collect();
            for (at, one) in users.iter().enumerate() {
                for other in &users[at + 1..] {
                    found.insert((Double::Address(*address), **one, **other));
                }
            }
        }
        let fresh = found.difference(&self.overlaps);
        let subnets = fresh.filter(|(what, _, _)| matches!(what, Double::Subnet(_)));
        self.tally.disputes += subnets.count() as u64;
        let doubles = found.iter().filter_map(|double| {
            let (_, one, other) = double;
            let begun = self.joined.get(&(*one, *other))?;
            let until = self.settled_at(network, *one).max(begun.at + self.bounds.heal);
            Some((*double, until))
        });
        self.doubles = doubles.collect();
        self.next_due = self.doubles.values().min().copied();
        self.overlaps = found;
    }

    pub(super) fn check_doubles(&mut self, network: &Network) -> Result<(), Violation> {
        let now = network.now;
        for ((what, one, other), due) in &mut self.doubles {
            let Double::Address(address) = what else { continue };
            // A duplicate address is allowed if one pod is disconnected and awaiting deletion.
            let stands = |ix: &usize| !is_cut_off(network, *ix, *address);
            if now >= *due && !(stands(one) && stands(other)) {
                *due = now + Duration::from_secs(1);
            }
        }
        self.next_due = self.doubles.values().min().copied();
        let due = self.doubles.iter().find(|(_, due)| now >= **due);
        let Some(((what, one, other), _)) = due else { return Ok(()) };
        let name = |ix: usize| network.nodes[ix].local.name.as_str();
        let epoch = |ix: usize, prefix: IpNetwork| {
            let held = self.nodes[ix].held.iter().find(|(held, _)| overlaps(*held, prefix));
            held.map_or(0, |(_, epoch)| *epoch)
        };
        let (one, other) = (*one, *other);
        let since = self.joined.get(&(one, other)).map_or(network.now, |since| since.at);
        let together = (network.now - since).as_secs_f64();
        match *what {
            Double::Subnet(prefix) => {
                let text = format!(
                    "{} (epoch {}) and {} (epoch {}) hold {prefix} after being connected for {together:.1} s",
                    name(one),
                    epoch(one, prefix),
                    name(other),
                    epoch(other, prefix),
                );
                self.broken(network, "I2", text)
            }
            Double::Address(address) => {
                let text = format!(
                    "pods of {} and of {} use {address} after being connected for {together:.1} s",
                    name(one),
                    name(other),
                );
                self.broken(network, "I1", text)
            }
        }
    }
}
