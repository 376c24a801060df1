//! Pipeline verdicts and drop reasons.

use std::fmt;

use crate::ix::{NodeIx, PortIx};

/// Where a forwarded frame leaves the switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Egress {
    /// Through a local port: a pod's, or the host's.
    Port(PortIx),
    /// Through the tunnel, to another node.
    Node(NodeIx),
}

/// The result of running a frame through the pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Forward the frame.
    Forward(Egress),
    /// The switch answered the frame itself (ARP, ND, DHCP, or an echo request to its own address).
    Answered,
    /// Drop the frame.
    Drop(Reason),
}

macro_rules! reasons {
    ($($(#[doc = $doc:literal])+ $name:ident => $text:literal,)+) => {
        /// Why a frame was dropped. Each drop has exactly one reason, and each reason has a
        /// counter.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Reason {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Reason {
            /// All reasons, in numeric order.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Number of reasons.
            pub const COUNT: usize = Self::ALL.len();

            /// The name used in metrics and tables.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }

            /// A one-sentence description for users.
            pub fn describe(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($($doc),+).trim_ascii(),)+
                }
            }
        }
    };
}

reasons! {
    /// The frame is truncated or has inconsistent lengths.
    Malformed => "malformed",
    /// The frame is not IPv4, IPv6 or ARP.
    EtherType => "ethertype",
    /// The frame carries an 802.1Q or 802.1ad tag.
    VlanTagged => "vlan_tagged",
    /// A pod sent from a MAC or IP address that is not its own, or a host without nftables forwarded
    /// a packet with a pod's source address.
    Spoofed => "spoofed",
    /// The destination MAC address is neither the switch's nor a group address.
    NotForRouter => "not_for_router",
    /// Multicast and broadcast are not forwarded.
    Multicast => "multicast",
    /// The source or destination is not routable (loopback, unspecified, reserved, or link-local
    /// and not on this node).
    Martian => "martian",
    /// The packet is an ARP or neighbor request for an unassigned address, or an unsolicited reply.
    NeighborIgnored => "neighbor_ignored",
    /// The DHCP message is a release, is malformed, or is for another server.
    DhcpIgnored => "dhcp_ignored",
    /// The TTL or hop limit expired.
    TtlExpired => "ttl_expired",
    /// The destination is in the cluster range but is not assigned.
    NoSuchAddress => "no_such_address",
    /// The packet has to wait for a link or a node that is down, has just restarted, or may not know its destination yet.
    Awaited => "awaited",
    /// The packet exceeds the next-hop MTU and cannot be fragmented.
    TooBig => "too_big",
    /// A pod sent to the VXLAN or gossip port of a node, or of an external address that could be a
    /// node.
    TunnelPort => "tunnel_port",
    /// The layer 4 checksum is wrong.
    BadChecksum => "bad_checksum",
    /// The virtio-net header does not match the frame.
    BadOffload => "bad_offload",
    /// The host sent from a source address that the destination node would reject.
    ForeignSource => "foreign_source",
    /// The packet is too short for its VXLAN and Ethernet headers.
    VxlanTruncated => "vxlan_truncated",
    /// The VXLAN header's I flag is clear.
    VxlanFlag => "vxlan_flag",
    /// The VNI does not match this cluster's.
    VxlanVni => "vxlan_vni",
    /// The sender is not a live member.
    VxlanNotMember => "vxlan_not_member",
    /// The inner source address does not belong to the member that sent it.
    VxlanSource => "vxlan_source",
    /// The inner destination MAC address is not this node's VTEP address.
    VxlanVtep => "vxlan_vtep",
    /// The rate limit for path probes, per node or in total, was exceeded.
    ProbeExcess => "probe_excess",
    /// The tunnel packet's inner destination is not on this node.
    NotForUs => "not_for_us",
    /// The pod's receive queue is full.
    PortFull => "port_full",
    /// The pod's rate limit (`bandwidth`) was exceeded and its queue is full.
    RateLimit => "rate_limit",
    /// The port was removed while the frame was in flight.
    PortGone => "port_gone",
    /// The kernel rejected a write to the port.
    PortError => "port_error",
    /// The underlay is congested: the socket's send buffer is full, or a router set a congestion
    /// mark on a packet that does not support ECN.
    UnderlayFull => "underlay_full",
    /// The packet fits both nodes' interfaces but exceeds the path MTU between them (`weft
    /// status`).
    PathMtu => "path_mtu",
    /// The kernel could not send to the other node (no route, or a firewall), or there is no
    /// encrypted session with it.
    UnderlayError => "underlay_error",
    /// The node was removed while the frame was in flight.
    NodeGone => "node_gone",
    /// All of the worker's buffers are in use.
    PoolEmpty => "pool_empty",
    /// The packet is addressed to the switch but is not a neighbor request or an echo request.
    NoService => "no_service",
    /// The Service has no serving endpoints, so the connection was rejected.
    NoEndpoint => "no_endpoint",
    /// The Service's traffic policy is Local and it has no endpoints on this node.
    NoLocalEndpoint => "no_local_endpoint",
    /// The sender is not in the load balancer's source ranges.
    SourceRange => "source_range",
    /// The Service does not have this port, so the connection was rejected.
    NoSuchPort => "no_such_port",
    /// The destination is in a cluster IP range but is not assigned to a Service.
    NoSuchService => "no_such_service",
    /// The endpoint of a TCP connection was removed, so the connection was reset.
    EndpointGone => "endpoint_gone",
    /// The connection tracking table for Services and policies is full.
    FlowsFull => "flows_full",
    /// No SNAT address or port is available, or no node holds the pod's egress address (`weft
    /// status`).
    NatPorts => "nat_ports",
    /// The packet is a fragment to a Service or subject to a policy, and its first fragment is
    /// missing or too short. If that arrives within 3 s, a copy follows it.
    FragmentUnknown => "fragment_unknown",
    /// The sending pod's egress policies deny the packet (`weft policies`, `weft watch`).
    PolicyDeniedEgress => "policy_denied_egress",
    /// The receiving pod's ingress policies deny the packet (`weft policies`, `weft watch`).
    PolicyDeniedIngress => "policy_denied_ingress",
    /// The policies or the labels of one of the two pods are not loaded yet.
    PolicyPending => "policy_pending",
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_have_distinct_names_and_dense_numbers() {
        let mut names: Vec<_> = Reason::ALL.iter().map(|reason| reason.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Reason::COUNT);
        for (ix, reason) in Reason::ALL.iter().enumerate() {
            assert_eq!(*reason as usize, ix);
            assert!(reason.describe().ends_with('.'), "{reason}");
        }
    }
}
