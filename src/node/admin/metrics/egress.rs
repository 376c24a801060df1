//! The metrics of egress addresses.

use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let (held, unheld) = control.map(|control| control.egress().counts()).unwrap_or_default();
    Sample::new(move |out| {
        out.gauge(
            "weft_egress_addresses_held",
            "Egress addresses that this node holds",
            held as f64,
        )?;
        out.gauge(
            "weft_egress_addresses_unheld",
            "Egress addresses that no node holds, so that their traffic is dropped",
            unheld as f64,
        )
    })
}
