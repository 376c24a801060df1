//! The node's problems. Each is logged once when it is raised and once when it is cleared.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use ipam::Attachment;

use super::refused::Refused;
use super::repairs::{Repairs, Subject};
use crate::api::ProblemTopic;
use crate::events::{Code, EventLog, ExtraCode};

/// The subject of a problem. Each topic has at most one open problem.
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
