//! What a problem can be about, with its topic in the admin API and its event codes.

use std::net::IpAddr;

use api::ProblemTopic;
use api::events::Code;
use ipam::Attachment;
use kernel::host::reconciler::Part;

/// Declares [`Subject`], with the variants grouped by their [`ProblemTopic`].
macro_rules! subjects {
    ($($topic:ident: [$($name:ident),* $(,)?])*) => {
        /// The subject of a problem. Each has at most one open problem.
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Subject {
            /// A node-wide problem.
            Node(ProblemTopic),
            /// A sysctl could not be set.
            Sysctl(&'static str),
            /// The workers' scheduling priority could not be set.
            Priority,
            /// A pod has no network, or an old configuration.
            Pod(Attachment),
            /// Addresses cannot be granted to pods on other nodes.
            Lending,
            /// A local pod's address belongs to a pod on another node.
            CutOff(IpAddr),
            /// A pod cannot be advertised to other nodes.
            Told(Attachment),
            /// The Node object has no podCIDRs, or they differ from the subnets in use.
            PodCidrs,
            /// The snapshot of the Kubernetes objects cannot be saved.
            Snapshot,
            /// The DELs that the plugin journaled while the daemon was down cannot be applied.
            Deletions,
            /// The path MTU to the node at this underlay address is below the MTU at both ends.
            Path(IpAddr),
            /// The data path to the node at this underlay address is down.
            Data(IpAddr),
            Part(Part),
            Planned(plan::Subject),
            $($($name,)*)*
        }

        impl Subject {
            /// Returns the topic as reported by the admin API.
            pub(in crate::control) fn kind(&self) -> ProblemTopic {
                match self {
                    Self::Node(topic) => *topic,
                    Self::Sysctl(_) | Self::Priority => ProblemTopic::Sysctl,
                    Self::PodCidrs => ProblemTopic::Lease,
                    Self::Lending | Self::Snapshot | Self::Deletions => ProblemTopic::Storage,
                    Self::Pod(_) | Self::Told(_) | Self::CutOff(_) => ProblemTopic::Pod,
                    Self::Path(_) => ProblemTopic::Path,
                    Self::Data(_) => ProblemTopic::Data,
                    Self::Part(_) => ProblemTopic::Host,
                    Self::Planned(
                        plan::Subject::KubeProxy | plan::Subject::MissedRule | plan::Subject::Mtu | plan::Subject::Unattended | plan::Subject::Sites,
                    ) => ProblemTopic::Host,
                    Self::Planned(_) => ProblemTopic::Objects,
                    $($(Self::$name)|* => ProblemTopic::$topic,)*
                }
            }
        }
    };
}

subjects! {
    Objects: [
        AddedAddresses,
        AddressFiles,
        AllocationRecords,
        Allocations,
        Announcing,
        ApiWrites,
        AppliedFile,
        BalancerRoutes,
        BlockedContainer,
        ContainerMembers,
        ContainerNetworks,
        ContainerRelease,
        ContainerShortfalls,
        DockerDns,
        DockerEngine,
        DockerFirewall,
        DockerLoopback,
        DockerNamespaces,
        DockerRelay,
        EgressAddresses,
        EgressFile,
        EgressObjects,
        ExportObjects,
        Flannel,
        FlannelRules,
        ForeignPolicies,
        ForeignTraffic,
        ForwardedPorts,
        HealthChecks,
        ImportWrites,
        LinkFiles,
        LinkLocal,
        Links,
        ManifestDirectory,
        NetworkOverlap,
        NodeAddress,
        OtherNetwork,
        PodmanDns,
        PolicyBypass,
        PrivateAddresses,
        RelayLimit,
        Replication,
        Runtimes,
        StrandedPods,
        UnknownPods,
    ]
    Host: [
        HostGuard,
        LinkRoutes,
        PodDevices,
        MetricsPort,
        FastPath,
        FastPathRoutes,
        TunnelSteering,
        Faults,
        DirectRouting,
        Ports,
        Segments,
        BgpExpiry,
        BgpSessions,
        BgpTable,
        StrayReplies,
        UnknownServices,
    ]
    Pod: [
        DownInterfaces,
        NextHops,
    ]
    Dns: [
        DnsUpstreams,
    ]
    Path: [
        ForeignPaths,
        LossyPath,
    ]
    Storage: [
        FlowLogFile,
    ]
}

impl Subject {
    /// Returns the event codes for raising and for clearing the problem.
    pub(super) fn codes(&self) -> (Code, Code) {
        let raised = match self.kind() {
            _ if matches!(self, Self::Path(_)) => return (Code::PathNarrow, Code::PathWide),
            _ if matches!(self, Self::CutOff(_)) => Code::ProblemCutOff,
            _ if matches!(self, Self::Data(_)) => return (Code::PathDown, Code::PathUp),
            ProblemTopic::Underlay => Code::ProblemUnderlay,
            ProblemTopic::Tunnel => Code::ProblemTunnel,
            ProblemTopic::Gossip => Code::ProblemGossip,
            ProblemTopic::Storage => Code::ProblemStorage,
            ProblemTopic::Lease => Code::ProblemLease,
            ProblemTopic::Host => Code::ProblemHost,
            ProblemTopic::Masquerade => Code::ProblemMasquerade,
            ProblemTopic::Sysctl => Code::ProblemSysctl,
            ProblemTopic::Pod => Code::ProblemPod,
            ProblemTopic::Tables => Code::ProblemTables,
            ProblemTopic::Objects => Code::ProblemObjects,
            ProblemTopic::Kubernetes => Code::ProblemKubernetes,
            ProblemTopic::Dns => Code::ProblemDns,
            ProblemTopic::Keys => Code::ProblemKeys,
            ProblemTopic::Addresses => Code::ProblemAddresses,
            ProblemTopic::Conflict | ProblemTopic::Path | ProblemTopic::Data => Code::ProblemOther,
        };
        (raised, Code::ProblemSolved)
    }
}

impl From<plan::Subject> for Subject {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "only these three have event codes of their own"
    )]
    fn from(subject: plan::Subject) -> Self {
        match subject {
            plan::Subject::Tables => Self::Node(ProblemTopic::Tables),
            plan::Subject::PathDown(node) => Self::Data(node),
            plan::Subject::PathNarrow(node) => Self::Path(node),
            other => Self::Planned(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_the_codes_of_its_topic() {
        assert_eq!(Subject::BgpTable.codes(), (Code::ProblemHost, Code::ProblemSolved));
        assert_eq!(Subject::Flannel.codes(), (Code::ProblemObjects, Code::ProblemSolved));
        assert_eq!(Subject::LossyPath.codes(), (Code::ProblemOther, Code::ProblemSolved));

        let address = [192, 0, 2, 1].into();
        assert_eq!(Subject::Data(address).codes(), (Code::PathDown, Code::PathUp));
        assert_eq!(Subject::Path(address).codes(), (Code::PathNarrow, Code::PathWide));
        assert_eq!(Subject::CutOff(address).codes(), (Code::ProblemCutOff, Code::ProblemSolved));
    }
}
