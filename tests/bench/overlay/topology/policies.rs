//! Policies that isolate every pod in both directions and allow its peers by label, so that they
//! evaluate every measured flow.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use api::PolicyEnforcement;
use lab::{Interrupt, Wait};

use super::Ground;

/// The lab's pods are in one namespace.
const POLICY: &str = "apiVersion: networking.k8s.io/v1\n\
    kind: NetworkPolicy\n\
    metadata: {name: bench, namespace: lab}\n\
    spec:\n  \
      podSelector: {}\n  \
      policyTypes: [Ingress, Egress]\n  \
      ingress: [{from: [{podSelector: {}}]}]\n  \
      egress: [{to: [{podSelector: {}}]}]\n";

/// Timeout for all nodes to enforce the policies.
const LIMIT: Duration = Duration::from_secs(10);

/// Applies the policies on every node.
pub(super) fn apply(ground: &Ground, interrupt: &Interrupt) -> Result<()> {
    let lab = &ground.lab;
    let file = lab.manifests().join("policies.yaml");
    fs::write(&file, POLICY).with_context(|| format!("writing {}", file.display()))?;
    let pods: usize = ground.pods.iter().map(Vec::len).sum();
    for node in lab.nodes() {
        let admin = lab.admin(&node.name)?;
        interrupt.wait_for(LIMIT, || {
            let is_on = admin.policies()?.enforcement == PolicyEnforcement::On;
            let isolated =
                admin.policy_list()?.iter().map(|policy| policy.pods.len()).sum::<usize>();
            Ok(if is_on && isolated == pods {
                Wait::Done(())
            } else {
                Wait::NotYet(format!("{isolated} of {pods} pods are isolated on {}", node.name))
            })
        })?;
    }
    Ok(())
}
