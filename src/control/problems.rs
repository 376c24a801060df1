//! What is wrong with the node, told once when it begins and once when it is over.

use std::net::IpAddr;

use ipam::Attachment;

use super::Control;
use crate::api::ProblemTopic;
use crate::events::Code;

/// What may be wrong with the node, one problem at a time for each.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// Something of the node as a whole.
    Node(ProblemTopic),
    /// A kernel setting could not be made.
    Sysctl(&'static str),
    /// The workers cannot have the priority that they ask for.
    Priority,
    /// A pod has no network, or an old configuration.
    Pod(Attachment),
    /// Addresses cannot be left to other nodes' pods.
    Lending,
    /// The address of a pod is another node's pod's, too, and that one keeps it.
    CutOff(IpAddr),
    /// A pod cannot be told to other nodes.
    Told(Attachment),
    /// A part of Services that is not the switch's.
    Services(&'static str),
    /// The control plane of Kubernetes gives this node no subnet, or another one than it has.
    PodCidrs,
    /// What is known of a Kubernetes cluster cannot be kept on disk.
    Snapshot,
    /// What the plugin noted while no daemon ran cannot be carried out.
    Deletions,
    /// The path to the node at this underlay address carries less than both ends.
    Path(IpAddr),
    /// No data passes to the node at this underlay address.
    Data(IpAddr),
}

impl Topic {
    /// The code of the event that there is such a problem, and of the one that it is solved.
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

    /// The topic as the admin socket names it.
    pub(super) fn kind(&self) -> ProblemTopic {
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

impl Control {
    /// Notes a problem, and logs it once.
    pub fn raise(&mut self, topic: Topic, problem: String) {
        if self.problems.get(&topic) != Some(&problem) {
            self.events.emit(topic.codes().0, problem.as_str(), &[]);
            self.problems.insert(topic, problem);
        }
    }

    /// Notes that there is no such problem, or no more.
    pub fn clear(&mut self, topic: &Topic) {
        if let Some(problem) = self.problems.remove(topic) {
            self.events.emit(topic.codes().1, format!("solved: {problem}"), &[]);
        }
    }

    /// Notes what is wrong, or that nothing is.
    pub fn set_problem(&mut self, topic: Topic, problem: Option<String>) {
        match problem {
            Some(problem) => self.raise(topic, problem),
            None => self.clear(&topic),
        }
    }
}
