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
            /// [`Topic`] is public and cannot grow.
            Released(Topic),
            Part(Part),
            Planned(plan::Subject),
            $($($name,)*)*
        }

        impl Subject {
            /// Returns the topic as reported by the admin API.
            pub(in crate::control) fn kind(&self) -> ProblemTopic {
                match self {
                    Self::Released(topic) => topic.kind(),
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
        if let Self::Released(topic) = self {
            topic.codes()
        } else {
            Topic::Node(self.kind()).codes()
        }
    }
}

impl From<plan::Subject> for Subject {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only these three have a released topic")]
    fn from(subject: plan::Subject) -> Self {
        match subject {
            plan::Subject::Tables => Topic::Node(ProblemTopic::Tables).into(),
            plan::Subject::PathDown(node) => Topic::Data(node).into(),
            plan::Subject::PathNarrow(node) => Topic::Path(node).into(),
            other => Self::Planned(other),
        }
    }
}

impl From<Topic> for Subject {
    fn from(topic: Topic) -> Self {
        Self::Released(topic)
    }
}

/// The subjects of problems that release 0.1.0 had. Each has at most one open problem.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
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
    /// A part of Service handling outside the switch has failed.
    Services(&'static str),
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
}

impl Topic {
    /// Returns the event codes for raising and for clearing the problem.
    fn codes(&self) -> (Code, Code) {
        let raised = match self {
            Self::Path(_) => return (Code::PathNarrow, Code::PathWide),
            Self::Data(_) => return (Code::PathDown, Code::PathUp),
            Self::Sysctl(_) | Self::Priority => Code::ProblemSysctl,
            Self::Services(_) => Code::ProblemObjects,
            Self::Pod(_) | Self::Told(_) => Code::ProblemPod,
            Self::CutOff(_) => Code::ProblemCutOff,
            Self::Lending | Self::Snapshot | Self::Deletions => Code::ProblemStorage,
            Self::PodCidrs => Code::ProblemLease,
            Self::Node(topic) => match topic {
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
                ProblemTopic::Conflict | ProblemTopic::Path | ProblemTopic::Data => {
                    Code::ProblemOther
                }
            },
        };
        (raised, Code::ProblemSolved)
    }

    /// Returns the topic as reported by the admin API.
    fn kind(&self) -> ProblemTopic {
        match self {
            Self::Node(topic) => *topic,
            Self::Sysctl(_) | Self::Priority => ProblemTopic::Sysctl,
            Self::Services(_) => ProblemTopic::Objects,
            Self::PodCidrs => ProblemTopic::Lease,
            Self::Lending | Self::Snapshot | Self::Deletions => ProblemTopic::Storage,
            Self::Pod(_) | Self::Told(_) | Self::CutOff(_) => ProblemTopic::Pod,
            Self::Path(_) => ProblemTopic::Path,
            Self::Data(_) => ProblemTopic::Data,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_the_codes_of_its_topic() {
        assert_eq!(Subject::BgpTable.codes(), (Code::ProblemHost, Code::ProblemSolved));
        assert_eq!(Subject::Flannel.codes(), Topic::Services("flannel").codes());
        assert_eq!(
            Subject::from(Topic::Data([192, 0, 2, 1].into())).codes(),
            (Code::PathDown, Code::PathUp)
        );
    }
}
