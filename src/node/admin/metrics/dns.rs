//! The metrics of the DNS server.

use std::fmt;

use dns::stats::LATENCY_BOUNDS_US;
use plumbing::metrics::Writer;

use crate::control::Report;

/// Labels are bounded: zones are those of the configuration.
pub(super) fn write(report: &Report, out: &mut Writer<'_>) -> fmt::Result {
    let Some(dns) = &report.dns else { return Ok(()) };
    let responses = dns.responses.iter().map(|response| {
        let labels = [
            ("zone", response.zone.clone()),
            ("part", response.part.clone()),
            ("rcode", response.rcode.clone()),
        ];
        (labels, response.count)
    });
    out.counters("weft_dns_responses", "DNS responses, by zone and response code", responses)?;
    let bounds = LATENCY_BOUNDS_US.map(|bound| bound as f64 / 1e6);
    let sum = dns.latency_sum_us as f64 / 1e6;
    out.histogram(
        "weft_dns_response_seconds",
        "Time from DNS query to response",
        &bounds,
        &dns.latency,
        sum,
    )?;
    let events = dns.totals.iter().map(|(what, count)| ([("event", what.clone())], *count));
    out.counters("weft_dns_events", "Other DNS server events", events)?;
    let servers = dns.upstreams.iter().map(|server| {
        let labels = [("zone", server.zone.clone()), ("server", server.address.to_string())];
        (labels, f64::from(u8::from(server.healthy)))
    });
    out.gauges("weft_dns_upstream_up", "Whether the upstream resolver is healthy", servers)?;
    let synced = f64::from(u8::from(dns.synced));
    out.gauge("weft_dns_synced", "Whether the cluster's DNS records are loaded", synced)?;
    out.gauge("weft_dns_cached", "Cached upstream responses", dns.cached as f64)
}
