//! The kernel capabilities in use.

use std::collections::BTreeMap;
use std::fmt;

use api::capability::{CapabilityName, CapabilityScope};
use plumbing::metrics::Writer;

use crate::control::Report;

/// A port capability is reported as on only if every port has it, which avoids one series per
/// port. `weft status` lists the ports that lack it.
pub(super) fn write(report: &Report, out: &mut Writer<'_>) -> fmt::Result {
    let mut found: BTreeMap<(CapabilityName, CapabilityScope), bool> = BTreeMap::new();
    for capability in &report.status.capabilities {
        let on = found.entry((capability.name, capability.at)).or_insert(true);
        *on &= capability.on;
    }
    let labels = |name: CapabilityName, at: CapabilityScope| {
        [("name", name.as_str().to_owned()), ("at", at.as_str().to_owned())]
    };
    let gauges =
        (found.iter()).map(|((name, at), on)| (labels(*name, *at), f64::from(u8::from(*on))));
    out.gauges(
        "weft_capability",
        "Whether a kernel capability is in use; for ports, whether all ports use it",
        gauges,
    )?;
    let counts = report.counters.fallbacks.iter();
    out.counters(
        "weft_fallbacks",
        "Times the kernel rejected an offload that it normally accepts, including retries",
        counts.map(|fallback| (labels(fallback.name, fallback.at), fallback.count)),
    )
}
