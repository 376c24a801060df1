//! The things that happen to a cluster.

use serde::{Deserialize, Serialize};

use crate::cluster::Node;
use crate::objects::{App, Backend, Egress, ObjectName, Policy, PolicyName, Service};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Operation {
    /// Adds a pod, after removing any that has the name.
    AddPod {
        name: u8,
        node: Node,
        app: App,
    },
    RemovePod(u8),
    /// Restarts the pod as Docker restarts a container. It loses a label as it stops, and keeps its ID and
    /// addresses. In a calm cluster, its traffic has to resume at once.
    RestartPod(u8),
    Relabel {
        name: u8,
        app: App,
    },

    SetService(u8, Service),
    SetBackend(u8, Backend),
    SetPolicy(PolicyName, Policy),
    SetEgress(Egress),
    Delete(ObjectName),
    /// Makes an invalid edit to the object's manifest.
    Invalidate(ObjectName),
    /// Adds or deletes a LoadBalancer Service that requests none of its addresses and ports.
    ToggleTenant(u8),
    Proxy(ProxyEvent),

    Daemon(Node, DaemonEvent),
    /// Cuts the node's power, which ends its pods, and starts it again.
    Reboot(Node),

    Damage(Node, Damage),
    Adjust(Node, Adjustment),
    /// Adds or removes, on all nodes, a rule in `FORWARD` that drops the external host's connections to the pod range.
    ToggleFirewall,
    /// Gives the node's link a smaller MTU, or its former one.
    ToggleMtu(Node),
    /// Replaces the node's underlay address.
    Renumber(Node),
    /// Gives the node the floating address, as keepalived would.
    MoveAddress(Node),

    /// Begins an outage, which lasts until [`Self::Settle`].
    Outage(Outage),
    /// Makes the node's NAT router forget its mappings.
    ResetNat(Node),
    /// Replaces the public address of that router.
    RenumberNat(Node),
    Link,
    Unlink,
    /// Tries to link with an alias that covers the nodes' own network, which must be refused.
    LinkOverNetwork,

    /// Lets the traffic run for this many seconds.
    Wait(u8),
    /// Checks that `weft status` reports a problem, unless all allowed traffic flows despite the outages.
    Diagnose,
    /// Ends a round: ends all outages, starts all daemons, and checks that the cluster converges.
    Settle,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DaemonEvent {
    /// SIGTERM. The daemon stays down until [`Operation::Settle`].
    Stop,
    /// The same with SIGKILL.
    Kill,
    /// SIGTERM, and a new start.
    Restart,
    /// SIGKILL, and a new start.
    Crash,
    HandOver,
    /// A handover to the current version. Until then, the node runs the last release.
    Upgrade,
    /// A restart that turns the fast path on or off.
    SwitchDataPath,
    /// A restart after truncating a file that the daemon can recover.
    LoseFile(StateFile),
}

/// What happens to the proxy on the first node, which has one route. The first event starts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyEvent {
    /// Gives the route an access control that Weft cannot enforce.
    Protect,
    Unprotect,
    /// Truncates the file of that access control.
    Invalidate,
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateFile {
    NodeId,
    Gossip,
    Sites,
    Egress,
}

/// Another program's change to the host, which the daemon must undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Damage {
    FlushRuleset,
    /// Replaces the ruleset with a firewall's, which masquerades pods.
    ReloadFirewall,
    DeleteInterface,
    DeleteRoutes,
    DisableForwarding,
}

/// A change that can move traffic between the kernel and the switch, and must have no other effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Adjustment {
    RoutingRule,
    TcFilter,
    Capture,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Outage {
    /// The network drops everything that the node sends.
    Partition(Node),
    /// The node's link loses its carrier.
    Unplug(Node),
    /// The network drops the node's tunnel packets, but not its gossip.
    BlockTunnel(Node),
    /// All links lose, delay and reorder packets.
    Degrade,
    SecondNetwork,
    /// Nothing from the API server arrives.
    DelayWatches,
}

impl Operation {
    /// Returns the node that the operation names.
    pub(crate) fn node_mut(&mut self) -> Option<&mut Node> {
        match self {
            Self::AddPod { node, .. }
            | Self::SetBackend(_, Backend::Host(node))
            | Self::Daemon(node, _)
            | Self::Reboot(node)
            | Self::Damage(node, _)
            | Self::Adjust(node, _)
            | Self::ToggleMtu(node)
            | Self::Renumber(node)
            | Self::MoveAddress(node)
            | Self::Outage(
                Outage::Partition(node) | Outage::Unplug(node) | Outage::BlockTunnel(node),
            )
            | Self::ResetNat(node)
            | Self::RenumberNat(node) => Some(node),
            Self::SetEgress(egress) => egress.holder.as_mut(),
            Self::RemovePod(_)
            | Self::RestartPod(_)
            | Self::Relabel { .. }
            | Self::SetService(..)
            | Self::SetBackend(..)
            | Self::SetPolicy(..)
            | Self::Delete(_)
            | Self::Invalidate(_)
            | Self::ToggleTenant(_)
            | Self::Proxy(_)
            | Self::ToggleFirewall
            | Self::Outage(_)
            | Self::Link
            | Self::Unlink
            | Self::LinkOverNetwork
            | Self::Wait(_)
            | Self::Diagnose
            | Self::Settle => None,
        }
    }

    /// Whether the operation changes the objects that the nodes share.
    pub fn edits_objects(self) -> bool {
        matches!(
            self,
            Self::SetService(..)
                | Self::SetBackend(..)
                | Self::SetPolicy(..)
                | Self::SetEgress(_)
                | Self::Delete(_)
                | Self::Invalidate(_)
                | Self::ToggleTenant(_)
        )
    }

    /// Whether the operation changes which traffic is allowed, or where it goes.
    pub(crate) fn is_configuration(self) -> bool {
        self.edits_objects()
            || matches!(
                self,
                Self::AddPod { .. }
                    | Self::RemovePod(_)
                    | Self::Relabel { .. }
                    | Self::Reboot(_)
                    | Self::MoveAddress(_)
                    | Self::ToggleFirewall
                    | Self::Link
                    | Self::Unlink
            )
    }
}
