//! The metrics of the cluster's nodes and objects.

use std::fmt;

use conf::source::manifests::Counts;
use overlay::subnet::MemberState;
use plumbing::metrics::Writer;

use crate::control::Report;

pub(super) fn write(report: &Report, out: &mut Writer<'_>) -> fmt::Result {
    let status = &report.status;
    let states = MemberState::ALL.map(|state| {
        let count = report.nodes.iter().filter(|node| node.state == state).count();
        ([("state", state.name().to_owned())], count as f64)
    });
    out.gauges("weft_nodes", "Known nodes, by state", states)?;
    let used = status.addresses.iter().map(|p| ([("prefix", p.prefix.to_string())], p.used as f64));
    out.gauges("weft_addresses_used", "Allocated pod addresses, by leased prefix", used)?;
    let free = status.addresses.iter().map(|p| ([("prefix", p.prefix.to_string())], p.free as f64));
    out.gauges("weft_addresses_free", "Free pod addresses, by leased prefix", free)?;
    let Counts { files: _, accepted, refused, ignored } = status.objects;
    let fates = [("accepted", accepted), ("refused", refused), ("ignored", ignored)];
    let fates = fates.map(|(fate, count)| ([("fate", fate.to_owned())], count as f64));
    out.gauges("weft_objects", "Cluster objects, by outcome", fates)?;
    if let Some(api) = &status.api_server {
        let stale = api.stale_s.map_or(0.0, |stale_s| stale_s as f64);
        out.gauge(
            "weft_api_server_stale_seconds",
            "Time since the objects were last in sync with the API server; 0 while in sync",
            stale,
        )?;
        out.gauge(
            "weft_api_server_synced",
            "Whether the initial sync with the API server has completed",
            f64::from(u8::from(api.synced)),
        )?;
    }
    out.gauge("weft_map_version", "Version of the subnet map", status.map_generation as f64)?;
    out.gauge(
        "weft_tables_version",
        "Version of the switch's tables",
        status.tables_generation as f64,
    )?;
    out.gauge(
        "weft_insecure",
        "Whether gossip is unauthenticated plaintext, so that any host that reaches its \
             port can join",
        f64::from(u8::from(status.insecure)),
    )?;
    out.gauge("weft_ready", "Whether pods can be attached", f64::from(u8::from(status.ready)))?;
    out.gauge(
        "weft_problems",
        "Open problems, as listed by weft status",
        status.problems.len() as f64,
    )?;
    out.gauge("weft_uptime_seconds", "Seconds since the daemon started", status.uptime_s as f64)
}
