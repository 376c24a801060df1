//! Docker's bridges, and which of them the [iptables rules](super::iptables) cover.

use std::collections::BTreeSet;

use cni::link::{LinkError, Netlink};
use plan::outputs::ruleset::new_bridges::{BRIDGE_PREFIX, DEFAULT_BRIDGE};

/// Whether a device has a name that Docker gives its bridges.
pub(super) fn is_named_by_docker(device: &str) -> bool {
    let id = device.strip_prefix(BRIDGE_PREFIX).unwrap_or_default();
    device == DEFAULT_BRIDGE || (id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns the interfaces that may be Docker's bridges. nft can match only a prefix, and cannot quote a quote.
pub(super) fn candidates() -> Result<BTreeSet<String>, LinkError> {
    let names = Netlink::open()?.links()?.into_iter().map(|link| link.name);
    let is_candidate = |name: &String| {
        (name == DEFAULT_BRIDGE || name.starts_with(BRIDGE_PREFIX)) && !name.contains('"')
    };
    Ok(names.filter(is_candidate).collect())
}

/// The bridges that the iptables rules take care of.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Bridges {
    /// The [`candidates`] at the last update of those rules, if there has been any.
    seen: Option<BTreeSet<String>>,
    covered: BTreeSet<String>,
}

impl Bridges {
    /// Notes an update of the rules. Docker adds its own rules after the bridge, so that takes two updates.
    pub(super) fn note_update(&mut self, present: BTreeSet<String>) {
        let before = self.seen.as_ref().unwrap_or(&present);
        self.covered = before.intersection(&present).cloned().collect();
        self.seen = Some(present);
    }

    pub(super) fn covered(&self) -> &BTreeSet<String> {
        &self.covered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_bridge_is_covered_by_the_second_update() {
        let names = |names: &[&str]| BTreeSet::from_iter(names.iter().map(ToString::to_string));
        let mut bridges = Bridges::default();
        bridges.note_update(names(&["docker0"]));
        assert_eq!(*bridges.covered(), names(&["docker0"]), "it is older than the daemon");

        bridges.note_update(names(&["br-a"]));
        assert_eq!(*bridges.covered(), names(&[]));
        bridges.note_update(names(&["br-a"]));
        assert_eq!(*bridges.covered(), names(&["br-a"]));
    }
}
