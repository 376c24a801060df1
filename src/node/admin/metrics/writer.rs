//! The encoding of metrics.

use dns::report::DnsStatus;
use dns::stats::LATENCY_BOUNDS_US;
use overlay::gossip::Ages;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use std::fmt;
use std::sync::Arc;

type Write = dyn Fn(&mut Writer<'_>) -> fmt::Result + Send + Sync;

/// A feature's values at one time. They are read under the control lock, and written without it.
#[derive(Clone)]
pub(in crate::admin) struct Sample(Arc<Write>);

impl Sample {
    pub(super) fn new(
        write: impl Fn(&mut Writer<'_>) -> fmt::Result + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(write))
    }
}

impl fmt::Debug for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sample")
    }
}

impl Collector for Sample {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0(&mut Writer { encoder })
    }
}

/// An encoder with one method per metric type.
#[doc(hidden)]
#[derive(Debug)]
pub struct Writer<'a> {
    pub encoder: DescriptorEncoder<'a>,
}

#[doc(hidden)]
impl Writer<'_> {
    pub fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let encoder = self.encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(value).encode(encoder)
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        let encoder = self.encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(value).encode(encoder)
    }

    pub fn counters<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = ([(&'static str, String); N], u64)>,
    ) -> fmt::Result {
        let mut family = self.encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, value) in values {
            ConstCounter::new(value).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    pub(super) fn ages(&mut self, name: &str, help: &str, ages: &Ages) -> fmt::Result {
        let encoder = self.encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        AgesMetric(ages).encode(encoder)
    }

    pub(super) fn latency(&mut self, name: &str, help: &str, dns: &DnsStatus) -> fmt::Result {
        let encoder = self.encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        LatencyMetric(dns).encode(encoder)
    }

    pub fn gauges<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = ([(&'static str, String); N], f64)>,
    ) -> fmt::Result {
        let mut family = self.encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value) in values {
            ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

/// Ages as a histogram.
#[derive(Debug)]
struct AgesMetric<'a>(&'a Ages);

impl EncodeMetric for AgesMetric<'_> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let Ages { counts, sum } = self.0;
        let bounds = Ages::BOUNDS_MS.iter().map(|bound| *bound as f64 / 1000.0);
        let buckets: Vec<_> = bounds.chain([f64::MAX]).zip(counts.iter().copied()).collect();
        encoder.encode_histogram::<NoLabelSet>(
            sum.as_secs_f64(),
            counts.iter().sum(),
            &buckets,
            None,
        )
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// DNS response latency as a histogram.
#[derive(Debug)]
struct LatencyMetric<'a>(&'a DnsStatus);

impl EncodeMetric for LatencyMetric<'_> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let counts = &self.0.latency;
        let bounds = LATENCY_BOUNDS_US.iter().map(|bound| *bound as f64 / 1e6);
        let buckets: Vec<_> = bounds.chain([f64::MAX]).zip(counts.iter().copied()).collect();
        let sum = self.0.latency_sum_us as f64 / 1e6;
        encoder.encode_histogram::<NoLabelSet>(sum, counts.iter().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
