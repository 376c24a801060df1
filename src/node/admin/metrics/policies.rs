//! The metrics of network policies.

use std::fmt;

use api::PolicyCounts;
use plumbing::metrics::Writer;

use crate::control::Report;

/// Maximum number of per-policy series. Those with the most denials are kept.
const POLICIES_SHOWN: usize = 100;

pub(super) fn write(report: &Report, out: &mut Writer<'_>) -> fmt::Result {
    let of_rules = |policy: &PolicyCounts, direction: &str| -> u64 {
        let rules = policy.rules.iter().filter(|rule| rule.direction == direction);
        rules.map(|rule| rule.denied).sum()
    };
    let mut denied: Vec<_> = report
        .policies
        .policies
        .iter()
        .flat_map(|policy| {
            [("egress", policy.denied_egress), ("ingress", policy.denied_ingress)].map(
                |(direction, isolated)| {
                    let count = isolated + of_rules(policy, direction);
                    (policy.name.clone(), policy.tier.clone(), direction, count)
                },
            )
        })
        .filter(|(.., count)| *count > 0)
        .collect();
    denied.sort_by(|a, b| b.3.cmp(&a.3).then_with(|| a.cmp(b)));
    denied.truncate(POLICIES_SHOWN);
    let denied = denied.into_iter().map(|(name, tier, direction, count)| {
        ([("policy", name), ("tier", tier), ("direction", direction.to_owned())], count)
    });
    out.counters(
        "weft_policy_denied_packets",
        "Packets denied or audited, by policy (top 100); a packet counts for every policy \
             that isolates the pod",
        denied,
    )?;
    let count = report.policies.policies.len();
    out.gauge("weft_policies", "Active policies", count as f64)?;
    out.counter(
        "weft_policy_denials_untold",
        "Policy denials that were not logged individually",
        report.policies.denials_untold,
    )
}
