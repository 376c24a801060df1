//! The metrics of the flow log.

use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let log = control.and_then(|control| control.flow_log());
    Sample::new(move |out| {
        let (edges, lost) = log.as_ref().map(|log| log.counts()).unwrap_or_default();
        out.gauge("weft_flow_log_edges", "Edges in this node's flow log", edges as f64)?;
        out.counter(
            "weft_flow_log_lost_packets",
            "Packets that a full table has kept out of the flow log",
            lost,
        )
    })
}
