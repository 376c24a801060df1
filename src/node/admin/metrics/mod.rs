//! Prometheus metrics in OpenMetrics text format, from the same values as `weft -o json`.
//!
//! All packet counters obey the conservation law of [`vswitch::counters`]:
//! `received + originated = delivered + answered + sum(dropped) + queued`. Label cardinality is
//! bounded: reasons are a fixed list, pods are limited by `[switch] ports_max` and nodes by the
//! gossip limit.

mod bgp;
mod capabilities;
mod dns;
mod domains;
mod egress;
mod encryption;
mod fast_path;
mod flow_log;
mod host;
mod links;
mod membership;
mod packets;
mod paths;
mod pods;
mod policies;
mod segments;
mod sites;

use std::fmt;

use plumbing::metrics::{Sample, Writer};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;

use crate::control::Control;
pub use crate::control::Report;

/// Writes the report as OpenMetrics text.
///
/// # Errors
/// Never in practice: writing to a `String` cannot fail.
pub fn encode(report: Report) -> Result<String, fmt::Error> {
    encode_with(report, sample(None))
}

/// Reads the metrics of all features, for which [`Report`] has no fields. Without a control plane they are zero.
pub(super) fn sample(mut control: Option<&mut Control>) -> Vec<Sample> {
    let features = [
        host::sample,
        segments::sample,
        bgp::sample,
        encryption::sample,
        sites::sample,
        links::sample,
        fast_path::sample,
        domains::sample,
        egress::sample,
        flow_log::sample,
    ];
    features.map(|sample| sample(control.as_deref_mut())).into()
}

pub(super) fn encode_with(report: Report, samples: Vec<Sample>) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(report));
    samples.into_iter().for_each(|sample| registry.register_collector(Box::new(sample)));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(text)
}

impl Collector for Report {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Writer { encoder };
        let parts = [
            packets::write,
            policies::write,
            capabilities::write,
            pods::write,
            paths::write,
            dns::write,
            membership::write,
        ];
        parts.iter().try_for_each(|write| write(self, &mut out))
    }
}
