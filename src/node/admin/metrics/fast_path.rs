//! The metrics of the kernel fast path.

use api::fast_path::FastPathStatus;
use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let fast_path = control.map(|control| control.fast_path_status()).unwrap_or_default();
    Sample::new(move |out| {
        let FastPathStatus { active, flows, packets, direct_packets, .. } = fast_path;
        out.gauge(
            "weft_fast_path_active",
            "1 if the kernel fast path is in use",
            u8::from(active).into(),
        )?;
        out.gauge("weft_fast_path_flows", "Connections cached in the kernel", flows as f64)?;
        out.counter("weft_fast_path_packets", "Packets forwarded in the kernel", packets)?;
        out.counter(
            "weft_direct_packets",
            "Packets sent to other nodes without encapsulation",
            direct_packets,
        )
    })
}
