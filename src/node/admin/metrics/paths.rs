//! The metrics of the paths to other nodes.

use std::fmt;

use api::{PathStatus, ProbesReport};
use plumbing::metrics::Writer;

use crate::control::{Report, is_up};

/// Writes one series per reachable node.
pub(super) fn write(report: &Report, out: &mut Writer<'_>) -> fmt::Result {
    let labelled = |value: fn(&PathStatus) -> Option<f64>| {
        report.nodes.iter().filter_map(move |node| {
            let value = value(node.path.as_ref()?)?;
            Some(([("node", node.name.clone()), ("node_id", node.node_id.clone())], value))
        })
    };
    out.gauges(
        "weft_path_up",
        "Whether the data path to the node is up; absent while unknown",
        labelled(|path| is_up(path.state).map(|up| f64::from(u8::from(up)))),
    )?;
    out.gauges(
        "weft_path_mtu_bytes",
        "Underlay path MTU to the node",
        labelled(|path| Some(f64::from(path.mtu))),
    )?;
    out.gauges(
        "weft_path_narrow",
        "Whether the path MTU to the node is below the interface MTU at both ends",
        labelled(|path| Some(f64::from(u8::from(path.mtu < path.mtu_max)))),
    )?;
    out.gauges(
        "weft_path_rtt_seconds",
        "Round-trip time to the node through the tunnel, smoothed",
        labelled(|path| path.rtt_us.map(|rtt| rtt as f64 / 1e6)),
    )?;
    out.gauges(
        "weft_path_loss_ratio",
        "Fraction of the last 32 or fewer probes to the node that were lost",
        labelled(|path| path.loss.map(f64::from)),
    )?;
    let ProbesReport { sent, replies, unasked } = report.counters.probes;
    let counts = [("sent", sent), ("replies", replies), ("unasked", unasked)];
    let counts = counts.map(|(what, count)| ([("what", what.to_owned())], count));
    out.counters("weft_path_probes", "Probes of the paths to other nodes", counts)
}
