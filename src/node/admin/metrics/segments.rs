//! The metrics of L2 segments.

use std::collections::BTreeMap;

use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let ports = control.map(Control::ports);
    let (segments, segment_strays) =
        ports.map(|ports| (ports.segments(), ports.segment_strays())).unwrap_or_default();
    Sample::new(move |out| {
        let mut dropped = BTreeMap::from([("unknown_vni", segment_strays)]);
        for (reason, count) in segments.iter().flat_map(|segment| &segment.dropped) {
            *dropped.entry(reason).or_default() += count;
        }
        out.counters(
            "weft_segment_dropped",
            "Frames dropped in L2 segments",
            dropped.into_iter().map(|(reason, count)| ([("reason", reason.to_owned())], count)),
        )
    })
}
