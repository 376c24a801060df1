//! What the reconciler keeps on the host.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use plan::outputs::host::{Interface, Sysctls, Table};
use plan::outputs::neighbor_guard::NeighborGuard;
use plan::outputs::ruleset::frontends::Frontends;
use plan::paths::egress::EgressRules;

use super::iptables::AcceptRules;

/// The [planned state](plan::outputs::host::HostState) that has been applied so far, with the parts that
/// depend on the host itself.
#[derive(Debug, Default)]
pub struct DesiredHost {
    /// The host's interface to the switch.
    pub interface: Option<Interface>,
    /// The kernel settings.
    pub sysctls: Option<Sysctls>,
    /// Weft's nftables table.
    pub table: Option<Table>,
    /// The filter for neighbor discovery.
    pub neighbor_guard: Option<NeighborGuard>,
    /// The rules in other programs' firewalls that accept Weft's traffic.
    pub accept_rules: Option<AcceptRules>,
    /// The Service ports and host ports in the table. Updated incrementally.
    pub frontends: Frontends,
    /// The LoadBalancer IPs that are routed to the switch, which refuses their other ports. Updated incrementally.
    pub balancers: Option<BTreeSet<IpAddr>>,
    /// The rules for egress addresses. Updated incrementally.
    pub egress: Arc<EgressRules>,
}

/// Returns whether any feature is lost if `nft` is not installed.
pub(super) fn is_needed(table: &Table, frontends: &Frontends) -> bool {
    table.guard.as_ref().is_some_and(|guard| guard.has_fast_path)
        || table.host.as_ref().is_some_and(|host| {
            !host.masqueraded.is_empty() || !host.linked.is_empty() || !frontends.is_empty()
        })
}
