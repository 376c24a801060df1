//! Local pods without a Pod object: force-deleted ones, and static pods that have no mirror pod.
//!
//! Their labels are unknown, so the switch denies their traffic. That is needless if no policy could select them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use vswitch::policy::Enforcement;

use super::compiler::Compiler;
use super::successors::{NamedPod, Owner, Successors};

/// How long a pod may wait for its object before it is reported.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Orphans {
    /// The addresses of those that need no labels.
    pub(crate) open: BTreeSet<IpAddr>,
    /// Since when each of the others has waited, by name.
    closed: BTreeMap<String, Instant>,
}

impl Orphans {
    pub(crate) fn plan(
        pods: &[NamedPod],
        compiled: &Compiler,
        successors: &Successors,
        previous: &Self,
        now: Instant,
    ) -> Self {
        let mut next = Self::default();
        let policies = compiled.policies();
        if !compiled.is_synced() || policies.enforcement() == Enforcement::Off {
            return next;
        }

        for pod in pods.iter().filter(|pod| pod.owner == Owner::Unknown) {
            if pod.addresses.iter().all(|address| policies.subject(*address).is_some()) {
                continue;
            }

            // The object of any other pod is late, and so may be the policies that came with it.
            let expects_none = pod.is_static || successors.was_confirmed(pod);
            if expects_none && !compiled.policy_tables().may_select_in(&pod.id.namespace) {
                next.open.extend(&pod.addresses);
            } else {
                let name = pod.id.to_string();
                let since = previous.closed.get(&name).copied().unwrap_or(now);
                next.closed.insert(name, since);
            }
        }
        next
    }

    pub(crate) fn problem(&self, now: Instant) -> Option<String> {
        let (name, _) = self.closed.iter().find(|(_, since)| now >= **since + PATIENCE)?;
        Some(format!(
            "the pod {name} has no network, because policies may apply to it and it has no Pod object. \
             Stop it if it was force-deleted. For a static pod, see the kubelet's log for why its mirror pod is missing"
        ))
    }
}
