//! The metrics of the paths to nodes behind NAT.

use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let sites = control.map(|control| control.sites().status()).unwrap_or_default();
    Sample::new(move |out| {
        out.gauges(
            "weft_site_paths",
            "Paths to live peers in a cluster with nodes behind NAT, by kind",
            sites.counts().map(|(kind, count)| ([("kind", kind.to_owned())], count as f64)),
        )?;
        out.counter(
            "weft_site_relayed_bytes",
            "Bytes relayed between other nodes",
            sites.relayed_bytes,
        )?;
        out.counters(
            "weft_site_dropped",
            "Datagrams dropped on the paths to nodes behind NAT, by reason",
            sites.dropped.iter().map(|(reason, count)| ([("reason", reason.clone())], *count)),
        )
    })
}
