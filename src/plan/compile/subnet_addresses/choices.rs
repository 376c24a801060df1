//! What a node remembers of its choices, so that it makes no conflicting ones while it is cut off. No I/O.

use std::collections::VecDeque;
use std::net::IpAddr;

use ipam::Ipam;
use serde::{Deserialize, Serialize};

use super::{Share, chosen};
use crate::inputs::membership::{self, CHOSEN};

/// How many interfaces are remembered.
const CHOICES_MAX: usize = 1024;

/// The addresses that this node's containers have had, running or not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choices {
    share: Option<Share>,
    /// The oldest first.
    interfaces: VecDeque<Choice>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Choice {
    network: String,
    name: String,
    addresses: Vec<IpAddr>,
}

impl Choices {
    /// Returns the `current` share, unless the node has known more nodes, which may only be out of reach.
    pub(super) fn share(&self, current: Share) -> Share {
        self.share.filter(|former| former.count > current.count).unwrap_or(current)
    }

    pub(super) fn of(&self, network: &str, name: &str) -> &[IpAddr] {
        let mut all = self.interfaces.iter();
        let found = all.find(|it| it.network == network && it.name.eq_ignore_ascii_case(name));
        found.map_or(&[], |choice| &choice.addresses)
    }

    /// Records the present addresses. Returns whether anything has changed.
    pub fn update(&mut self, ipam: &Ipam, current: Share) -> bool {
        let mut has_changed = false;
        for held in ipam.iter().filter(|held| held.record.labels.contains_key(CHOSEN)) {
            let Some(own) = membership::of_interface(held) else { continue };
            let Some(name) = own.aliases.into_iter().next() else { continue };
            has_changed |= self.set(Choice { network: own.network, name, addresses: chosen(held) });
        }

        let share = (!self.interfaces.is_empty()).then(|| self.share(current));
        has_changed |= share != self.share;
        self.share = share;
        has_changed
    }

    fn set(&mut self, new: Choice) -> bool {
        if self.interfaces.contains(&new) {
            return false;
        }

        self.interfaces.retain(|old| old.network != new.network || old.name != new.name);
        if self.interfaces.len() >= CHOICES_MAX {
            self.interfaces.pop_front();
        }
        self.interfaces.push_back(new);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_grows_with_the_cluster_but_outlasts_a_partition() {
        let choices = Choices { share: Some(Share::of(&1, 0..3)), ..Choices::default() };

        assert_eq!(choices.share(Share::of(&1, 1..2)), Share::of(&1, 0..3));
        assert_eq!(choices.share(Share::of(&1, 0..4)), Share::of(&1, 0..4));
    }

    #[test]
    fn the_latest_choices_are_kept() {
        let choice = |number: usize, host| Choice {
            network: "app".to_owned(),
            name: format!("c{number}"),
            addresses: vec![[172, 22, 1, host].into()],
        };
        let mut choices = Choices::default();
        assert!((0..=CHOICES_MAX).all(|number| choices.set(choice(number, 2))));
        assert!(choices.set(choice(5, 3)));
        assert!(!choices.set(choice(5, 3)));

        assert_eq!(choices.of("app", "C5"), choice(5, 3).addresses);
        assert_eq!(choices.of("app", "c1"), choice(1, 2).addresses);
        assert!(choices.of("app", "c0").is_empty());
        assert!(choices.of("other", "c1").is_empty());
    }
}
