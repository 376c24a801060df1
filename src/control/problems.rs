//! What is wrong with the node, told once when it begins and once when it is over.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use ipam::Attachment;

use super::refused::Refused;
use super::repairs::{Repairs, Subject};
use crate::api::ProblemTopic;
use crate::events::{Code, EventLog, ExtraCode};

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

/// The node's events, open problems and rejected traffic.
#[derive(Debug)]
pub(super) struct Diagnostics {
    pub(super) events: EventLog,
    pub(super) problems: BTreeMap<Topic, String>,
    /// Host problems without a [`Topic`] of their own.
    pub(super) host_problems: BTreeMap<Subject, String>,
    pub(super) repairs: Repairs,
    pub(super) refused: Refused,
    /// Policy denials that were counted but not logged individually.
    pub(super) denials_suppressed: u64,
}

impl Diagnostics {
    pub(super) fn new(node: &str) -> Self {
        Self {
            events: EventLog::new(node),
            problems: BTreeMap::new(),
            host_problems: BTreeMap::new(),
            repairs: Repairs::default(),
            refused: Refused::default(),
            denials_suppressed: 0,
        }
    }

    /// Records a problem and logs it, unless it is already open with the same text.
    pub(super) fn raise(&mut self, topic: Topic, problem: String) {
        if self.problems.get(&topic) != Some(&problem) {
            self.events.emit(topic.codes().0, problem.as_str(), &[]);
            self.problems.insert(topic, problem);
        }
    }

    /// Closes the problem with this topic, if there is one.
    pub(super) fn clear(&mut self, topic: &Topic) {
        if let Some(problem) = self.problems.remove(topic) {
            self.events.emit(topic.codes().1, format!("solved: {problem}"), &[]);
        }
    }

    /// Like [`Diagnostics::set_problem`], for a problem of the host.
    pub(super) fn set_host_problem(&mut self, subject: Subject, problem: Option<String>) {
        match problem {
            Some(problem) if self.host_problems.get(&subject) != Some(&problem) => {
                self.events.emit(Code::ProblemHost, problem.as_str(), &[]);
                self.host_problems.insert(subject, problem);
            }
            Some(_) => {}
            None => {
                if let Some(problem) = self.host_problems.remove(&subject) {
                    self.events.emit(Code::ProblemSolved, format!("solved: {problem}"), &[]);
                }
            }
        }
    }

    /// Counts and logs that a change by another program was reverted.
    pub(super) fn repaired(&mut self, subject: Subject, drift: &str, now: Instant) {
        if self.repairs.record(subject, drift, now) {
            self.events.emit_extra(
                ExtraCode::HostRepaired,
                format!("host state restored: {drift}"),
                &[],
            );
        }
    }

    /// Raises `problem`, or clears the topic if it is `None`.
    pub(super) fn set_problem(&mut self, topic: Topic, problem: Option<String>) {
        match problem {
            Some(problem) => self.raise(topic, problem),
            None => self.clear(&topic),
        }
    }
}
