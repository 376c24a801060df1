//! The checks of the node that come before an attachment.

use api::{LeasePhase, ProblemTopic};

use super::device;
use super::error::AttachError;
use crate::control::context::Context;
use crate::control::diagnostics::Subject;
use crate::control::node::NodeState;

impl NodeState {
    /// Checks that addresses can be allocated. A lost lease must not be used for new pods.
    pub(in crate::control) fn check_ready(&self, cx: &Context) -> Result<(), AttachError> {
        if self.underlay().is_none() {
            return Err(AttachError::NoUnderlay);
        }
        if let Some(problem) = self.mtu_problem() {
            return Err(AttachError::MtuTooSmall(problem));
        }
        let why = || match cx.diagnostics.problems.get(&Subject::Node(ProblemTopic::Lease)) {
            Some(problem) => problem.clone(),
            None => format!("its lease is {}; try again later", self.phase().name()),
        };
        match self.phase() {
            LeasePhase::Held => Ok(()),
            LeasePhase::Exhausted => Err(AttachError::RangeExhausted(why())),
            LeasePhase::Waiting
            | LeasePhase::Claiming
            | LeasePhase::Returning
            | LeasePhase::Blocked
            | LeasePhase::Suspended
            | LeasePhase::Left => Err(AttachError::NoLease(why())),
        }
    }

    /// Checks that the host does not use `device`. Returns whether IPv6 is enabled on it.
    pub(in crate::control) fn check_host_device(
        &self,
        cx: &Context,
        device: &str,
    ) -> Result<bool, AttachError> {
        let underlay = self.underlay().into_iter().map(|underlay| underlay.interface.as_str());
        let own: Vec<_> = underlay.chain([cx.config.host.interface.as_str()]).collect();
        Ok(device::check_host_device(device, &own)?)
    }
}
