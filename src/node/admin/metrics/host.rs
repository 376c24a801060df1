//! The metrics of repairs of the host.

use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let repairs = control.map(|control| control.host_repairs()).unwrap_or_default();
    Sample::new(move |out| {
        out.counters(
            "weft_host_repairs",
            "Changes to the host by other programs that Weft reverted",
            repairs.iter().map(|(part, count)| ([("part", (*part).to_owned())], *count)),
        )
    })
}
