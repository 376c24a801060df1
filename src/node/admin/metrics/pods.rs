//! The metrics of pods and their addresses.

use std::fmt;

use api::PodStatus;
use api::ipam::IpamPool;
use overlay::gossip::Ages;
use plumbing::metrics::Writer;

use crate::control::{PodNumbers, Report};

pub(super) fn write(report: &Report, out: &mut Writer<'_>) -> fmt::Result {
    let labelled = |value: fn(&PodStatus) -> u64| {
        report.pods.iter().map(move |pod| {
            let labels = [
                ("namespace", pod.namespace.clone().unwrap_or_default()),
                ("pod", pod.name.clone().unwrap_or_else(|| pod.container_id.clone())),
                ("interface", pod.ifname.clone()),
            ];
            (labels, value(pod))
        })
    };
    out.counters(
        "weft_pod_sent_packets",
        "Packets sent by the pod",
        labelled(|p| p.traffic.received),
    )?;
    out.counters(
        "weft_pod_sent_bytes",
        "Bytes sent by the pod",
        labelled(|p| p.traffic.received_bytes),
    )?;
    out.counters(
        "weft_pod_received_packets",
        "Packets delivered to the pod",
        labelled(|p| p.traffic.delivered),
    )?;
    out.counters(
        "weft_pod_received_bytes",
        "Bytes delivered to the pod",
        labelled(|p| p.traffic.delivered_bytes),
    )?;
    out.counters(
        "weft_pod_dropped_packets",
        "Packets from or to the pod that were dropped",
        labelled(|p| p.traffic.dropped),
    )?;
    out.counters(
        "weft_pod_kernel_dropped_packets",
        "Packets from the pod dropped by the kernel before the switch received them",
        labelled(|p| p.kernel_dropped),
    )?;
    out.gauge("weft_pods", "Attached pods", report.pods.len() as f64)?;
    let pools = || report.ipam.pools.iter();
    let prefix = |pool: &IpamPool| [("prefix", pool.prefix.to_string())];
    out.gauges(
        "weft_ipam_used_addresses",
        "Allocated addresses in the node's subnet",
        pools().map(|pool| (prefix(pool), pool.used as f64)),
    )?;
    out.gauges(
        "weft_ipam_free_addresses",
        "Free addresses in the node's subnet, including those in their reuse delay",
        pools().map(|pool| (prefix(pool), pool.free as f64)),
    )?;
    out.gauges(
        "weft_ipam_resting_addresses",
        "Addresses in the node's subnet that are in their reuse delay",
        pools().map(|pool| (prefix(pool), pool.resting as f64)),
    )?;
    out.counter(
        "weft_ipam_reuse_delay_shortened",
        "Addresses allocated during their reuse delay because no other was free",
        report.ipam.shortened,
    )?;
    let PodNumbers { known, kept_out, learned } = &report.pod_numbers;
    out.gauge("weft_map_pods", "Known pods on all live nodes", *known as f64)?;
    out.gauge(
        "weft_map_pods_kept_out",
        "Advertised pods that are ignored because an address does not belong to their node",
        *kept_out as f64,
    )?;
    out.histogram(
        "weft_map_pod_learned_seconds",
        "Age of new remote pods when this node learned of them",
        &Ages::BOUNDS_MS.map(|bound| bound as f64 / 1000.0),
        &learned.counts,
        learned.sum.as_secs_f64(),
    )
}
