//! What the nftables transactions since the last look can have changed about the host's filtering.
//!
//! A firewall may have many thousands of rules, and gain one every second. Most changes need no new reading of them.
//! Constants are from `linux/netfilter/nf_tables.h`.

use std::io;

use rustix::net::netlink::NETFILTER;

use super::chains::NFTA_CHAIN_HOOK;
use super::netlink::{NFNLGRP_NFTABLES, NOTIFICATIONS_MAX, Socket, attribute, body};
use super::owner_rules::is_owner_rule;

const NFT_MSG_NEWTABLE: u16 = 10 << 8;
const NFT_MSG_DELTABLE: u16 = 10 << 8 | 2;
const NFT_MSG_NEWCHAIN: u16 = 10 << 8 | 3;
const NFT_MSG_DELCHAIN: u16 = 10 << 8 | 5;
const NFT_MSG_NEWRULE: u16 = 10 << 8 | 6;
const NFT_MSG_DELRULE: u16 = 10 << 8 | 8;

/// The newer messages for deletions that succeed if the object is missing.
const NFT_MSG_DESTROYTABLE: u16 = 10 << 8 | 26;
const NFT_MSG_DESTROYCHAIN: u16 = 10 << 8 | 27;
const NFT_MSG_DESTROYRULE: u16 = 10 << 8 | 28;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RuleChanges {
    pub(super) may_filter_more: bool,
    pub(super) may_filter_less: bool,
    /// Whether a rule that matches an owner may have come, gone, or begun or ceased to apply.
    pub(super) concern_owners: bool,
}

impl RuleChanges {
    const UNKNOWN: Self =
        Self { may_filter_more: true, may_filter_less: true, concern_owners: true };

    /// Adds a notification with these attributes.
    fn note(&mut self, kind: u16, attributes: &[u8]) {
        match kind {
            NFT_MSG_NEWRULE => {
                self.may_filter_more = true;
                self.concern_owners |= is_owner_rule(attributes);
            }
            NFT_MSG_DELRULE | NFT_MSG_DESTROYRULE => {
                self.may_filter_less = true;
                self.concern_owners |= is_owner_rule(attributes);
            }
            NFT_MSG_NEWCHAIN if attribute(attributes, NFTA_CHAIN_HOOK).is_none() => {}
            NFT_MSG_NEWCHAIN | NFT_MSG_DELCHAIN | NFT_MSG_DESTROYCHAIN => *self = Self::UNKNOWN,
            NFT_MSG_NEWTABLE | NFT_MSG_DELTABLE | NFT_MSG_DESTROYTABLE => *self = Self::UNKNOWN,
            _ => {}
        }
    }
}

/// A subscription to them.
#[derive(Debug)]
pub(super) struct RuleMonitor(Socket);

impl RuleMonitor {
    pub(super) fn open() -> io::Result<Self> {
        Socket::open(Some(NETFILTER), &[NFNLGRP_NFTABLES]).map(Self)
    }

    /// Returns the changes since the last call.
    pub(super) fn poll(&mut self) -> io::Result<RuleChanges> {
        let mut changes = RuleChanges::default();
        let is_complete =
            self.0.drain(NOTIFICATIONS_MAX, |kind, payload| changes.note(kind, body(payload)))?;

        Ok(if is_complete { changes } else { RuleChanges::UNKNOWN })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bans_need_no_search_for_owners() {
        const NFT_MSG_NEWSETELEM: u16 = 10 << 8 | 12;

        let mut changes = RuleChanges::default();
        changes.note(NFT_MSG_NEWSETELEM, &[]);
        changes.note(NFT_MSG_NEWCHAIN, &[]);
        assert_eq!(changes, RuleChanges::default());

        changes.note(NFT_MSG_NEWRULE, &[]);
        assert_eq!(changes, RuleChanges { may_filter_more: true, ..RuleChanges::default() });
    }
}
