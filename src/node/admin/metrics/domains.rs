//! The metrics of policy rules with domain names.

use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let lookups = control.map(|control| control.lookups());
    let (len, evicted) = lookups.map(|all| (all.len(), all.evicted())).unwrap_or_default();
    Sample::new(move |out| {
        out.gauge(
            "weft_domain_lookups",
            "Pairs of name and address that are recorded for pods with domainNames rules",
            len as f64,
        )?;
        out.counter(
            "weft_domain_lookups_evicted",
            "Recorded lookups that were evicted while they allowed traffic",
            evicted,
        )
    })
}
