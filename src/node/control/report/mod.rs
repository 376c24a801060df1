//! The node's status reports for the admin API and metrics.

mod capabilities;
mod explain;
mod ipam;
mod leases;
mod policies;
mod services;

use std::time::Instant;

use ::ipam::{Allocation, PortKind};
use api::ipam::IpamReport;
use api::{
    ApiServerStatus, CountersReport, INSECURE, KernelDropped, LeasePhase, NodeStatus, PodStatus,
    PoliciesReport, PoolStatus, ProbesReport, Problem, ProblemTopic, Status,
};
use dns::report::DnsStatus;
use overlay::gossip::{Refused, UnauthenticatedPeer};
use overlay::path::peers::ProbeCounters;
use overlay::subnet::{Claim, Member, MemberState};
use plan::inputs::peer_capabilities::PeerCapabilities;
use vswitch::counters::PortTotals;
use vswitch::mac::Mac;
use vswitch::port::PortIx;
use vswitch::runtime::engine::Engine;
use vswitch::verdict::Reason;

pub use self::services::ServiceViews;
use super::cluster::ClusterView;
use super::context::{Context, now_unix_s};
use super::diagnostics::Subject;
use super::host::HostNetwork;
use super::node::{NodeState, path_status};
use super::pods::{LocalPods, PodNumbers, gateways_of, host_ports};

/// Maximum number of unauthenticated senders listed as problems.
const UNAUTHENTICATED_SHOWN: usize = 8;

/// Authentication failures per sender and minute from which corruption is ruled out as the cause.
const AUTH_FAILURES_MIN: u64 = 10;

/// A snapshot of all of a node's reports.
#[derive(Debug, Clone)]
pub struct Report {
    /// The node.
    pub status: Status,
    /// The known nodes.
    pub nodes: Vec<NodeStatus>,
    /// The pods on this node.
    pub pods: Vec<PodStatus>,
    /// The counters.
    pub counters: CountersReport,
    /// Statistics of the pods on all nodes.
    pub pod_numbers: PodNumbers,
    /// The DNS server, unless it is disabled.
    pub dns: Option<DnsStatus>,
    /// The policies.
    pub policies: PoliciesReport,
    /// The addresses.
    pub ipam: IpamReport,
}

/// Read-only access to all parts of the control plane.
pub(super) struct View<'a> {
    pub(super) cx: &'a Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
    pub(super) pods: &'a LocalPods,
    pub(super) host: &'a HostNetwork,
    pub(super) foreign: &'a super::foreign::ForeignPeers,
    pub(super) links: &'a super::links::LinksState,
    pub(super) engine: &'a Engine,
    pub(super) started: Instant,
    /// When socket buffers that are too small are next resized.
    pub(super) next_growth: Instant,
}

impl View<'_> {
    /// Returns the node's status and problems.
    pub(super) fn status(&self) -> Status {
        let held = self.node.phase() == LeasePhase::Held;
        let alive =
            self.node.map().members.values().filter(|member| member.state.is_active()).count();
        let own =
            self.cx.diagnostics.problems.iter().map(|(topic, text)| (topic.kind(), text.clone()));
        let host = self.cx.diagnostics.repairs.fights(Instant::now());
        let own = own.chain(host.map(|text| (ProblemTopic::Host, text)));
        let conflicts = self.node.map().conflicts.iter();
        let conflicts =
            conflicts.map(|conflict| (ProblemTopic::Conflict, self.node.map().describe(conflict)));
        Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            network: self.cx.config.network.clone(),
            secondary: self.cx.config.secondary,
            name: self.cx.identity.name.clone(),
            node_id: self.cx.identity.id.to_string(),
            underlay: self.node.underlay().map(|underlay| underlay.address),
            underlay_mtu: self.node.underlay().map(|underlay| underlay.mtu),
            pod_mtu: self.node.underlay().map(|_| self.node.pod_mtu()),
            vtep_mac: self.cx.identity.id.vtep_mac(),
            leases: if held { self.node.leases() } else { Vec::new() },
            lease_state: self.node.phase(),
            addresses: self.pools(),
            insecure: self.cx.config.overlay.insecure,
            keys: (self.node.map().members.get(&self.cx.identity.id))
                .map(|own| own.keys.clone())
                .unwrap_or_default(),
            nodes_alive: alive,
            map_generation: self.node.map().generation,
            tables_generation: self.engine.tables().generation,
            pods: self.pods.attached().len(),
            objects: self.cluster.object_counts(),
            api_server: self.cluster.api_health().map(|health| ApiServerStatus {
                server: health.server,
                synced: health.complete,
                // A restored snapshot's age takes precedence over the state of the connection.
                stale_s: self
                    .cluster
                    .snapshot_age_s()
                    .or_else(|| health.stale_since.map(|since| since.elapsed().as_secs())),
                remembered: self.cluster.snapshot_age_s().is_some(),
                reason: health.reason,
            }),
            uptime_s: self.started.elapsed().as_secs(),
            ready: self.is_ready(),
            problems: (own.chain(conflicts).chain(self.isolation()).chain(self.key_problems()))
                .map(|(topic, text)| Problem { topic, text })
                .collect(),
            capabilities: self.capabilities(Instant::now()),
        }
    }

    /// Returns whether pods can be attached.
    pub(super) fn is_ready(&self) -> bool {
        self.node.phase() == LeasePhase::Held
            && self.node.tunnel().is_some()
            && self.host.is_ready(self.cx)
            && self.node.mtu_problem().is_none()
            && self.cluster.is_synced()
            && !self.cx.diagnostics.is_open(Subject::Node(ProblemTopic::Underlay))
    }

    /// Reports that gossip is plaintext, or that other senders use a different key.
    fn key_problems(&self) -> impl Iterator<Item = (ProblemTopic, String)> {
        let insecure = self.cx.config.overlay.insecure.then(|| INSECURE.to_owned());
        // Corruption causes occasional failures, whereas a misconfigured sender keeps failing.
        let lasting = |peer: &&UnauthenticatedPeer| {
            peer.reason != Refused::Unauthentic || peer.count >= AUTH_FAILURES_MIN
        };
        let unauthenticated = self
            .cx
            .diagnostics
            .refused
            .unauthenticated
            .iter()
            .filter(lasting)
            .take(UNAUTHENTICATED_SHOWN);
        let texts = insecure.into_iter().chain(unauthenticated.map(ToString::to_string));
        texts.map(|text| (ProblemTopic::Keys, text))
    }

    /// Reports that other nodes are known but none is reachable.
    fn isolation(&self) -> Option<(ProblemTopic, String)> {
        let others =
            self.node.map().members.values().filter(|member| member.id != self.cx.identity.id);
        let mut others = others
            .filter(|member| {
                member.state != MemberState::Left && PeerCapabilities::of(member).runs_weft
            })
            .peekable();
        others.peek()?;
        // A kernel that answers shows that the link works, and has a problem of its own.
        if self.cx.plan.tunnels.unattended().next().is_some() {
            return None;
        }
        let port = self.cx.config.overlay.gossip_port;
        (!others.any(|member| member.state.is_active())).then(|| {
            let mut text = format!(
                "no other node answers: check the network link, and that UDP port {port} is \
                 open between the nodes"
            );
            let own = self.node.map().members.get(&self.cx.identity.id);
            if own.is_none_or(|own| !overlay::alias::is_alias(own.underlay)) {
                text += ". If this node is behind NAT, set `address` under [advertise] to its public address";
            }
            (ProblemTopic::Gossip, text)
        })
    }

    pub(super) fn dns_status(&self) -> Option<DnsStatus> {
        let resolver = self.cluster.resolver()?;
        Some(DnsStatus::of(resolver, &self.cx.config.dns, &self.cluster.dns_addresses().borrow()))
    }

    /// Returns all known nodes, sorted by name.
    pub(super) fn nodes(&self) -> Vec<NodeStatus> {
        let (now, paths) = (Instant::now(), self.node.paths().reports());
        let is_dead_foreign = |member: &Member| {
            self.node.dead_foreign_peers.contains(&member.underlay)
                && !PeerCapabilities::of(member).runs_weft
        };
        let members = self.node.map().members.values().map(|member| NodeStatus {
            name: member.name.clone(),
            node_id: member.id.to_string(),
            state: if is_dead_foreign(member) { MemberState::Dead } else { member.state },
            this_node: member.id == self.cx.identity.id,
            underlay: member.underlay,
            underlay_mtu: member.underlay_mtu,
            vtep_mac: member.vtep_mac,
            leases: (member.leases.iter())
                .filter(|lease| lease.claim == Claim::Held && !lease.contested)
                .map(|lease| lease.prefix)
                .collect(),
            version: member.version,
            since_s: now.saturating_duration_since(member.since).as_secs(),
            software: member.software.clone(),
            path: paths.get(&member.id).map(|report| path_status(member, report, now)),
            keys: member.keys.clone(),
        });
        let mut nodes: Vec<_> = members.collect();
        nodes.sort_by(|a, b| (&a.name, &a.node_id).cmp(&(&b.name, &b.node_id)));
        nodes
    }

    /// Returns the local pods.
    pub(super) fn pods(&self) -> Vec<PodStatus> {
        self.pods.ipam().iter().map(|allocation| self.pod(allocation)).collect()
    }

    /// Returns the packet counters.
    pub(super) fn counters(&self) -> CountersReport {
        let mut totals = self.engine.counters().sum();
        self.cx.read_fast_path(|fast_path| fast_path.add_totals(&mut totals));
        self.host.add_refusals(&mut totals);
        let dropped =
            Reason::ALL.iter().map(|reason| (reason.to_string(), totals.dropped(*reason)));
        CountersReport {
            received: totals.received,
            originated: totals.originated,
            delivered: totals.delivered,
            answered: totals.answered,
            queued: i64::try_from(totals.queued()).unwrap_or(i64::MAX),
            received_bytes: totals.received_bytes,
            delivered_bytes: totals.delivered_bytes,
            dropped: dropped.filter(|(_, count)| *count > 0).collect(),
            offenders: self
                .cx
                .diagnostics
                .refused
                .senders
                .iter()
                .map(|(sender, _)| sender.clone())
                .collect(),
            gossip_refused: self.cx.diagnostics.refused.gossip.clone(),
            kernel_dropped: KernelDropped {
                tunnel: self.node.kernel_drops(),
                host: self.host.kernel_drops(),
                ports: self.pods.counts().kernel_drops,
            },
            fallbacks: self.fallbacks(),
            probes: {
                let ProbeCounters { sent, replies, unasked } = self.node.paths().counters();
                ProbesReport { sent, replies, unasked }
            },
        }
    }

    /// Returns the inputs of the metrics.
    pub(super) fn report(&self) -> Report {
        Report {
            status: self.status(),
            nodes: self.nodes(),
            pods: self.pods(),
            counters: self.counters(),
            pod_numbers: self.pods.pod_numbers(),
            dns: self.dns_status(),
            policies: self.policies(),
            ipam: self.ipam(),
        }
    }

    pub(super) fn pod(&self, allocation: &Allocation) -> PodStatus {
        let attached = self.pods.attached().get(&allocation.attachment);
        let pod = allocation.record.pod.as_ref();
        PodStatus {
            namespace: pod.map(|pod| pod.namespace.clone()),
            name: pod.map(|pod| pod.name.clone()),
            container_id: allocation.attachment.container_id.clone(),
            ifname: allocation.attachment.ifname.clone(),
            netns: match &allocation.record.port {
                PortKind::Tap { netns }
                | PortKind::Pair { netns, .. }
                | PortKind::Foreign { netns } => Some(netns.path.display().to_string()),
                PortKind::AfPacket { .. } => None,
            },
            mac: attached.map_or(Mac(allocation.mac.0), |port| port.mac),
            addresses: allocation.addresses().collect(),
            gateways: gateways_of(self.node, allocation),
            mtu: attached.map_or_else(|| self.node.pod_mtu(), |attached| attached.mtu),
            port: attached.map(|attached| attached.port.0),
            traffic: attached.map(|attached| self.traffic(attached.port)).unwrap_or_default(),
            kernel_dropped: attached.map_or(0, |attached| attached.kernel_dropped),
            host_ports: host_ports::statuses(self.cluster, allocation),
        }
    }

    fn traffic(&self, port: PortIx) -> PortTotals {
        let mut totals = self.engine.counters().port(port);
        self.cx.read_fast_path(|fast_path| fast_path.add_port_totals(port, &mut totals));
        totals
    }

    fn pools(&self) -> Vec<PoolStatus> {
        let pool = |usage: ::ipam::Usage| {
            let free = u64::try_from(usage.free()).unwrap_or(u64::MAX);
            PoolStatus { prefix: usage.prefix, used: usage.used as u64, free }
        };
        self.pods.ipam().usage(now_unix_s()).into_iter().map(pool).collect()
    }
}
