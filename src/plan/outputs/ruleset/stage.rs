//! The base chains, in the order in which a packet passes them. A table has only those that have a rule.
//!
//! Each stage and each rule in it costs every packet time. Features therefore share stages, and put
//! their rules behind one jump that most packets miss.
//!
//! Conntrack runs at the priority -200, and firewalls filter at 0. All NAT chains of a hook run together, and only for a
//! connection's first packet: at -100 for destinations and at 100 for sources. Their own priorities order them there.

use self::Hook::{Egress, Forward, Input, Output, Postrouting, Prerouting};

/// The priority of the host's rules that precede conntrack.
const RAW: i32 = -300;

/// A priority that follows all filter chains.
const LAST: i32 = 2_000_000_000;

// Before routing.

/// Checks sources, and exempts the tunnel and DNS from conntrack. Every table has this stage.
pub const UNTRACKED_IN: Stage = filter("untracked_in", Prerouting, -350);
/// Shows a member's address in the replies to another program's DNAT, as conntrack expects.
pub(super) const MEMBERS_REDIRECTED: Stage = filter("members_redirected", Prerouting, -340);
/// Notes the ports that pods use at the public address of the site.
pub(super) const SITE_PORTS: Stage = filter("site_ports", Prerouting, RAW);
/// Shows members' addresses to the routing rules.
pub(super) const MEMBERS_ROUTED: Stage = filter("members_routed", Prerouting, -199);
/// Leads from frontends to endpoints, before the DNAT of other programs. Those may be kube-proxy's former rules.
pub(super) const FRONTENDS_IN: Stage = nat("frontends_in", Prerouting, -110);
/// Stands in for the NAT gateway.
pub(super) const PUBLIC_ADDRESS: Stage = nat("public_address", Prerouting, -99);
/// Leads the tunnel and gossip from a second address to the underlay address.
pub(super) const FLOATING: Stage = nat("floating", Prerouting, -98);
/// Replaces [`FRONTENDS_IN`] without Kubernetes, where the host's DNAT may precede it as it may Docker's.
pub(super) const LATE_FRONTENDS_IN: Stage = nat("late_frontends_in", Prerouting, -95);
/// Leads from a container network's gateway to the host.
pub(super) const TO_GATEWAY: Stage = nat("to_gateway", Prerouting, -90);
/// Sends a packet to the switch if DNAT has directed it to another node.
pub(super) const DETOUR: Stage = filter("detour", Prerouting, -90);
/// Makes the replies to loopback addresses routable, and counts what the firewall has passed.
pub(super) const PREROUTING_PASSED: Stage = filter("prerouting_passed", Prerouting, LAST);

// To the host.

/// Restores members' pod addresses for Weft's checks.
pub(super) const MEMBERS_CHECKED_IN: Stage = filter("members_checked_in", Input, -360);
/// Drops packets before they are counted, so that no firewall is blamed.
pub(super) const INPUT_CHECKS: Stage = filter("input_checks", Input, -351);
/// Counts what the firewall is about to see.
pub(super) const INPUT_SEEN: Stage = filter("input_seen", Input, -350);
/// Drops tunnel packets from beside the VPN, and other nodes' probes.
pub(super) const TUNNEL_INPUT: Stage = filter("tunnel_input", Input, RAW);
/// Counts the pods that miss a forwarded port. Members still have their pod addresses.
pub(super) const UNFORWARDED: Stage = filter("unforwarded", Input, -200);
/// Shows members' addresses to the firewall.
pub(super) const MEMBERS_SHOWN_IN: Stage = filter("members_shown_in", Input, -199);
/// Closes the host's UDP ports to linked clusters.
pub(super) const LINKED: Stage = filter("linked", Input, 0);
/// Restores members' pod addresses for NAT.
pub(super) const MEMBERS_RESTORED_IN: Stage = filter("members_restored_in", Input, 99);
/// Gives the host's programs the members' addresses.
pub(super) const FROM_MEMBERS: Stage = nat("from_members", Input, 110);
/// Counts what the firewall has passed, and adapts it to the local sockets.
pub(super) const SOCKETS_IN: Stage = filter("sockets_in", Input, LAST + 1);
/// Admits the clients that the input chains have passed, before conntrack confirms their connection.
pub(super) const ADMIT: Stage = filter("admit", Input, i32::MAX - 1);

// Through the host.

/// Restores members' pod addresses for Weft's checks.
pub(super) const MEMBERS_CHECKED: Stage = filter("members_checked", Forward, -360);
/// Drops the packets for an address in a subnet that no member has.
pub(super) const MEMBERS_CLOSED: Stage = filter("members_closed", Forward, -352);
/// Drops packets before they are counted, so that no firewall is blamed.
pub(super) const FORWARD_CHECKS: Stage = filter("forward_checks", Forward, -351);
/// Has Weft's other checks. Then it counts what the firewall is about to see.
pub(super) const FORWARD_SEEN: Stage = filter("forward_seen", Forward, -350);
/// Shows members' addresses to the firewall.
pub(super) const MEMBERS_SHOWN: Stage = filter("members_shown", Forward, -340);
/// Keeps the packets for nodes on the VPN.
pub(super) const TUNNEL_FORWARD: Stage = filter("tunnel_forward", Forward, RAW);
/// Restores members' pod addresses.
pub(super) const MEMBERS_RESTORED: Stage = filter("members_restored", Forward, LAST);

// From the host.

/// Adapts the answers of local sockets, and exempts the tunnel and DNS from conntrack.
pub(super) const FIRST_OUT: Stage = filter("first_out", Output, RAW - 10);
/// Makes the packets from loopback addresses routable, drops invalid resets, and counts what the firewall is about to see.
pub(super) const OUTPUT_SEEN: Stage = filter("output_seen", Output, -199);
/// Leads from frontends to endpoints.
pub(super) const FRONTENDS_OUT: Stage = nat("frontends_out", Output, -110);
/// Leads from members' addresses to their pod addresses.
pub(super) const TO_MEMBERS: Stage = nat("to_members", Output, -90);
/// Rejects the packets for an address in a subnet that no member has.
pub(super) const NO_MEMBER: Stage = filter("no_member", Output, -98);
/// Shows members' addresses to the firewall.
pub(super) const MEMBERS_SHOWN_OUT: Stage = filter("members_shown_out", Output, -10);
/// Counts the host's refusals at the public address of its site.
pub(super) const PUBLIC_REFUSALS: Stage = filter("public_refusals", Output, 0);
/// Restores members' pod addresses.
pub(super) const MEMBERS_RESTORED_OUT: Stage = filter("members_restored_out", Output, 99);
/// Sends the packets for other nodes' ports to the switch. The firewall has seen their real destination.
pub const HOST_DETOUR: Stage = route("host_detour", Output, 200);

// After routing.

/// Drops tunnel packets that would leave beside the VPN.
pub(super) const TUNNEL_POSTROUTING: Stage = filter("tunnel_postrouting", Postrouting, RAW);
/// Ends the encrypted connections to an address that no node has any more.
pub(super) const TO_RELEASED: Stage = filter("to_released", Postrouting, -150);
/// Tells the fast path that sources are checked, and counts what the firewall has passed. It follows the
/// host's traffic classification, which sets priorities too.
pub(super) const LEAVING: Stage = filter("leaving", Postrouting, 90);
/// Applies egress addresses, at the earliest priority of NAT. The host's masquerading would choose another.
pub(super) const EGRESS_SOURCE: Stage = nat("egress_source", Postrouting, -199);
/// Gives diverted packets a source that other nodes accept from the tunnel.
pub(super) const HOST_DETOUR_SOURCE: Stage = nat("host_detour_source", Postrouting, 80);
/// Translates the sources that other sites would mistake.
pub(super) const SITE_SOURCES: Stage = nat("site_sources", Postrouting, 85);
/// Decides on the source of translated connections, and keeps forwarded packets from another program's masquerading.
pub(super) const FORWARDED: Stage = nat("forwarded", Postrouting, 90);
/// Shows members' addresses to the host's SNAT rules.
pub(super) const MEMBERS_BEFORE_SNAT: Stage = nat("members_before_snat", Postrouting, 99);
/// Restores members' pod addresses.
pub(super) const MEMBERS_AFTER_SNAT: Stage = nat("members_after_snat", Postrouting, 105);
/// Masquerades. The host's own SNAT rules come first, whenever they were loaded.
pub(super) const POSTROUTING: Stage = nat("postrouting", Postrouting, 110);
/// Drops what would leave unencrypted.
pub(super) const PLAINTEXT_OUT: Stage = filter("plaintext_out", Postrouting, 101);
/// Restores diverted destinations.
pub(super) const HOST_DETOUR_BACK: Stage = filter("host_detour_back", Postrouting, 102);
/// Drops a guest's packet that has taken one of the node's ports.
pub(super) const OWN_PORTS: Stage = filter("own_ports", Postrouting, 105);
/// Restores members' pod addresses in the firewall's rejections.
pub(super) const MEMBERS_LEAVING: Stage = filter("members_leaving", Postrouting, 200);

// On a device.

/// Drops pods' packets for the unannounced addresses of nodes. It is in the `netdev` table.
pub const NEIGHBOR_GUARD: Stage = filter("neighbor_guard", Egress, 0);

/// A base chain. Stages compare in the order in which a packet passes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stage {
    pub(super) hook: Hook,
    /// The priority at which the kernel runs it.
    position: i32,
    /// The priority that it is declared with.
    pub priority: i32,
    /// The chain's name.
    pub name: &'static str,
    pub(super) kind: Kind,
}

/// A point on a packet's way through the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    /// It has arrived.
    Prerouting,
    /// It is for the host.
    Input,
    /// It is for another machine or a pod.
    Forward,
    /// The host has sent it.
    Output,
    /// It is about to leave.
    Postrouting,
    /// It has its link-layer header.
    Egress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Filter,
    /// The packet is routed again if the chain changes it.
    Route,
    Nat,
}

const fn filter(name: &'static str, hook: Hook, priority: i32) -> Stage {
    Stage { hook, position: priority, priority, name, kind: Kind::Filter }
}

const fn route(name: &'static str, hook: Hook, priority: i32) -> Stage {
    Stage { kind: Kind::Route, ..filter(name, hook, priority) }
}

const fn nat(name: &'static str, hook: Hook, priority: i32) -> Stage {
    let position = if matches!(hook, Prerouting | Output) { -100 } else { 100 };
    Stage { hook, position, priority, name, kind: Kind::Nat }
}
