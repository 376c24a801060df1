//! Prometheus metrics in OpenMetrics text format, from the same values as `weft -o json`.
//!
//! All packet counters obey the conservation law of [`vswitch::counters`]:
//! `received + originated = delivered + answered + sum(dropped) + queued`. Label cardinality is
//! bounded: reasons are a fixed list, pods are limited by `[switch] ports_max` and nodes by the
//! gossip limit.

use std::collections::BTreeMap;
use std::fmt;

use conf::source::manifests::Counts;
use overlay::gossip::Ages;
use overlay::subnet::MemberState;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use vswitch::verdict::Reason;

use crate::api::bgp::BgpSession;
use crate::api::capability::{CapabilityName, CapabilityScope};
use crate::api::encryption::{EncryptionStatus, LinkState};
use crate::api::fast_path::FastPathStatus;
use crate::api::ipam::IpamPool;
use crate::api::ports::SegmentStatus;
use crate::api::{KernelDropped, PathStatus, PodStatus, PolicyCounts, ProbesReport};
pub use crate::control::Report;
use crate::control::{PodNumbers, is_up};
use crate::dns::report::DnsStatus;
use crate::dns::stats::LATENCY_BOUNDS_US;

/// Writes the report as OpenMetrics text.
///
/// # Errors
/// Never in practice: writing to a `String` cannot fail.
pub fn encode(report: Report) -> Result<String, fmt::Error> {
    encode_with(report, Extras::default())
}

/// Like [`encode`], with the values that [`Report`] has no field for.
pub(super) fn encode_with(report: Report, extras: Extras) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(report));
    registry.register_collector(Box::new(extras));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(text)
}

#[derive(Debug, Clone, Default)]
pub(super) struct Extras {
    pub(super) host_repairs: BTreeMap<&'static str, u64>,
    pub(super) fast_path: FastPathStatus,
    pub(super) segments: Vec<SegmentStatus>,
    pub(super) segment_strays: u64,
    pub(super) bgp: Vec<BgpSession>,
    pub(super) encryption: EncryptionStatus,
}

impl Collector for Extras {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Writer { encoder };
        out.counters(
            "weft_host_repairs",
            "Changes to the host by other programs that Weft reverted",
            self.host_repairs.iter().map(|(part, count)| ([("part", (*part).to_owned())], *count)),
        )?;
        let mut dropped = BTreeMap::from([("unknown_vni", self.segment_strays)]);
        for (reason, count) in self.segments.iter().flat_map(|segment| &segment.dropped) {
            *dropped.entry(reason).or_default() += count;
        }
        out.counters(
            "weft_segment_dropped",
            "Frames dropped in L2 segments",
            dropped.into_iter().map(|(reason, count)| ([("reason", reason.to_owned())], count)),
        )?;
        let by_router = |value: fn(&BgpSession) -> usize| {
            self.bgp.iter().map(move |session| {
                ([("router", session.router.to_string())], value(session) as f64)
            })
        };
        out.gauges(
            "weft_bgp_session_up",
            "1 if the BGP session is established",
            by_router(|session| session.established.into()),
        )?;
        out.gauges(
            "weft_bgp_announced_prefixes",
            "Prefixes announced to the router",
            by_router(|session| session.announced),
        )?;
        let EncryptionStatus { links, dropped, .. } = &self.encryption;
        out.gauges(
            "weft_encryption_links",
            "Links to live peers, by state",
            LinkState::ALL.map(|state| {
                let count = links.values().filter(|link| link.state == state).count();
                ([("state", state.name().to_owned())], count as f64)
            }),
        )?;
        out.counters(
            "weft_encryption_dropped",
            "Datagrams dropped by tunnel encryption, by reason",
            dropped.iter().map(|(reason, count)| ([("reason", reason.clone())], *count)),
        )?;
        let FastPathStatus { active, flows, packets, direct_packets, .. } = self.fast_path;
        out.gauge(
            "weft_fast_path_active",
            "1 if the kernel fast path is in use",
            u8::from(active).into(),
        )?;
        out.gauge("weft_fast_path_flows", "Connections cached in the kernel", flows as f64)?;
        out.counter("weft_fast_path_packets", "Packets forwarded in the kernel", packets)?;
        out.counter(
            "weft_direct_packets",
            "Packets sent to other nodes without encapsulation",
            direct_packets,
        )
    }
}

impl Collector for Report {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Writer { encoder };
        self.packets(&mut out)?;
        self.policies(&mut out)?;
        self.capabilities(&mut out)?;
        self.pods(&mut out)?;
        self.paths(&mut out)?;
        self.dns(&mut out)?;
        self.membership(&mut out)
    }
}

/// Maximum number of per-policy series. Those with the most denials are kept.
const POLICIES_SHOWN: usize = 100;

impl Report {
    fn policies(&self, out: &mut Writer<'_>) -> fmt::Result {
        let of_rules = |policy: &PolicyCounts, direction: &str| -> u64 {
            let rules = policy.rules.iter().filter(|rule| rule.direction == direction);
            rules.map(|rule| rule.denied).sum()
        };
        let mut denied: Vec<_> = self
            .policies
            .policies
            .iter()
            .flat_map(|policy| {
                [("egress", policy.denied_egress), ("ingress", policy.denied_ingress)].map(
                    |(direction, isolated)| {
                        let count = isolated + of_rules(policy, direction);
                        (policy.name.clone(), policy.tier.clone(), direction, count)
                    },
                )
            })
            .filter(|(.., count)| *count > 0)
            .collect();
        denied.sort_by(|a, b| b.3.cmp(&a.3).then_with(|| a.cmp(b)));
        denied.truncate(POLICIES_SHOWN);
        let denied = denied.into_iter().map(|(name, tier, direction, count)| {
            ([("policy", name), ("tier", tier), ("direction", direction.to_owned())], count)
        });
        out.counters(
            "weft_policy_denied_packets",
            "Packets denied or audited, by policy (top 100); a packet counts for every policy \
             that isolates the pod",
            denied,
        )?;
        let count = self.policies.policies.len();
        out.gauge("weft_policies", "Active policies", count as f64)?;
        out.counter(
            "weft_policy_denials_untold",
            "Policy denials that were not logged individually",
            self.policies.denials_untold,
        )
    }

    fn packets(&self, out: &mut Writer<'_>) -> fmt::Result {
        let counters = &self.counters;
        out.counter(
            "weft_received_packets",
            "Packets received from ports and tunnel",
            counters.received,
        )?;
        out.counter(
            "weft_originated_packets",
            "Packets generated by the switch",
            counters.originated,
        )?;
        out.counter(
            "weft_delivered_packets",
            "Packets delivered to a port or the underlay",
            counters.delivered,
        )?;
        out.counter(
            "weft_answered_packets",
            "Packets addressed to the switch itself",
            counters.answered,
        )?;
        out.counter(
            "weft_received_bytes",
            "Bytes received from ports and tunnel",
            counters.received_bytes,
        )?;
        out.counter(
            "weft_delivered_bytes",
            "Bytes delivered to a port or the underlay",
            counters.delivered_bytes,
        )?;
        out.gauge(
            "weft_queued_packets",
            "Packets received but not yet delivered, answered or dropped",
            counters.queued as f64,
        )?;
        let dropped = Reason::ALL.iter().map(|reason| {
            let count = counters.dropped.get(reason.as_str()).copied().unwrap_or(0);
            ([("reason", reason.as_str().to_owned())], count)
        });
        out.counters("weft_dropped_packets", "Packets dropped, by reason", dropped)?;
        let refused =
            counters.gossip_refused.iter().map(|(reason, n)| ([("reason", reason.clone())], *n));
        out.counters(
            "weft_gossip_refused",
            "Gossip datagrams or records rejected, by reason",
            refused,
        )?;
        let KernelDropped { tunnel, host, ports } = counters.kernel_dropped;
        let dropped = [
            (CapabilityScope::Tunnel, tunnel),
            (CapabilityScope::Host, host),
            (CapabilityScope::Port, ports),
        ];
        let dropped = dropped.map(|(at, count)| ([("at", at.as_str().to_owned())], count));
        out.counters(
            "weft_kernel_dropped_packets",
            "Packets dropped by the kernel before the switch received them",
            dropped,
        )
    }

    /// A port capability is reported as on only if every port has it, which avoids one series per
    /// port. `weft status` lists the ports that lack it.
    fn capabilities(&self, out: &mut Writer<'_>) -> fmt::Result {
        let mut found: BTreeMap<(CapabilityName, CapabilityScope), bool> = BTreeMap::new();
        for capability in &self.status.capabilities {
            let on = found.entry((capability.name, capability.at)).or_insert(true);
            *on &= capability.on;
        }
        let labels = |name: CapabilityName, at: CapabilityScope| {
            [("name", name.as_str().to_owned()), ("at", at.as_str().to_owned())]
        };
        let gauges =
            (found.iter()).map(|((name, at), on)| (labels(*name, *at), f64::from(u8::from(*on))));
        out.gauges(
            "weft_capability",
            "Whether a kernel capability is in use; for ports, whether all ports use it",
            gauges,
        )?;
        let counts = self.counters.fallbacks.iter();
        out.counters(
            "weft_fallbacks",
            "Times the kernel rejected an offload that it normally accepts, including retries",
            counts.map(|fallback| (labels(fallback.name, fallback.at), fallback.count)),
        )
    }

    fn pods(&self, out: &mut Writer<'_>) -> fmt::Result {
        let labelled = |value: fn(&PodStatus) -> u64| {
            self.pods.iter().map(move |pod| {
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
        out.gauge("weft_pods", "Attached pods", self.pods.len() as f64)?;
        let pools = || self.ipam.pools.iter();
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
            self.ipam.shortened,
        )?;
        let PodNumbers { known, kept_out, learned } = &self.pod_numbers;
        out.gauge("weft_map_pods", "Known pods on all live nodes", *known as f64)?;
        out.gauge(
            "weft_map_pods_kept_out",
            "Advertised pods that are ignored because an address does not belong to their node",
            *kept_out as f64,
        )?;
        out.ages(
            "weft_map_pod_learned_seconds",
            "Age of new remote pods when this node learned of them",
            learned,
        )
    }

    /// Writes one series per reachable node.
    fn paths(&self, out: &mut Writer<'_>) -> fmt::Result {
        let labelled = |value: fn(&PathStatus) -> Option<f64>| {
            self.nodes.iter().filter_map(move |node| {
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
        let ProbesReport { sent, replies, unasked } = self.counters.probes;
        let counts = [("sent", sent), ("replies", replies), ("unasked", unasked)];
        let counts = counts.map(|(what, count)| ([("what", what.to_owned())], count));
        out.counters("weft_path_probes", "Probes of the paths to other nodes", counts)
    }

    /// Labels are bounded: zones are those of the configuration.
    fn dns(&self, out: &mut Writer<'_>) -> fmt::Result {
        let Some(dns) = &self.dns else { return Ok(()) };
        let responses = dns.responses.iter().map(|response| {
            let labels = [
                ("zone", response.zone.clone()),
                ("part", response.part.clone()),
                ("rcode", response.rcode.clone()),
            ];
            (labels, response.count)
        });
        out.counters("weft_dns_responses", "DNS responses, by zone and response code", responses)?;
        out.latency("weft_dns_response_seconds", "Time from DNS query to response", dns)?;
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

    fn membership(&self, out: &mut Writer<'_>) -> fmt::Result {
        let status = &self.status;
        let states = MemberState::ALL.map(|state| {
            let count = self.nodes.iter().filter(|node| node.state == state).count();
            ([("state", state.name().to_owned())], count as f64)
        });
        out.gauges("weft_nodes", "Known nodes, by state", states)?;
        let used =
            status.addresses.iter().map(|p| ([("prefix", p.prefix.to_string())], p.used as f64));
        out.gauges("weft_addresses_used", "Allocated pod addresses, by leased prefix", used)?;
        let free =
            status.addresses.iter().map(|p| ([("prefix", p.prefix.to_string())], p.free as f64));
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

/// An encoder with one method per metric type.
pub(crate) struct Writer<'a> {
    pub(crate) encoder: DescriptorEncoder<'a>,
}

impl Writer<'_> {
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let encoder = self.encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(value).encode(encoder)
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        let encoder = self.encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(value).encode(encoder)
    }

    pub(crate) fn counters<const N: usize>(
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

    fn ages(&mut self, name: &str, help: &str, ages: &Ages) -> fmt::Result {
        let encoder = self.encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        AgesMetric(ages).encode(encoder)
    }

    fn latency(&mut self, name: &str, help: &str, dns: &DnsStatus) -> fmt::Result {
        let encoder = self.encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        LatencyMetric(dns).encode(encoder)
    }

    pub(crate) fn gauges<const N: usize>(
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
