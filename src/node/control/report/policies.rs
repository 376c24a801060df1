//! The report of the active policies and their counters.

use api::{PoliciesReport, PolicyCounts, PolicyEnforcement, PolicyRuleCounts};
use vswitch::policy::{Direction, Enforcement, Policy};

use super::View;

impl View<'_> {
    pub(in crate::control) fn policies(&self) -> PoliciesReport {
        let table = self.cluster.policies();
        let enforcement = match table.enforcement() {
            _ if !self.cluster.is_synced() => PolicyEnforcement::Pending,
            Enforcement::Off => PolicyEnforcement::Off,
            Enforcement::On => PolicyEnforcement::On,
            Enforcement::Audit => PolicyEnforcement::Audit,
        };
        PoliciesReport {
            enforcement,
            generation: table.generation(),
            addresses: table.len(),
            denials_untold: self.cx.diagnostics.denials_suppressed,
            policies: table.policies().into_iter().map(|policy| counts(policy)).collect(),
        }
    }
}

fn counts(policy: &Policy) -> PolicyCounts {
    let rules = policy.rules.iter().map(|rule| {
        let counts = rule.counts();
        PolicyRuleCounts {
            direction: rule.direction.to_string(),
            rule: rule.rule,
            matched: counts.matched,
            denied: counts.denied,
        }
    });
    PolicyCounts {
        tier: policy.name.tier().to_string(),
        name: policy.name.as_str().to_owned(),
        denied_egress: policy.name.denied(Direction::Egress),
        denied_ingress: policy.name.denied(Direction::Ingress),
        rules: rules.collect(),
    }
}
