//! The metrics of the links to other clusters.

use api::links::LinkPhase;
use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let status = control.map(|control| control.links().status()).unwrap_or_default();
    Sample::new(move |out| {
        let count = |phase| status.links.iter().filter(|link| link.state == phase).count() as f64;
        out.gauges(
            "weft_links",
            "Links to other clusters, by state",
            LinkPhase::ALL.map(|(phase, name)| ([("state", name.to_owned())], count(phase))),
        )?;
        out.gauge("weft_link_imports", "Services of the cluster set", status.imports as f64)?;
        out.counters(
            "weft_link_dropped",
            "Datagrams that this gateway has dropped on the port of the links, by reason",
            status.dropped.iter().map(|(reason, count)| ([("reason", reason.clone())], *count)),
        )
    })
}
