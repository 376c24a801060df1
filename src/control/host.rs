//! The host's side of the pod network: `weft0`, its routes, sysctls and the nftables table.

use std::fmt::Display;
use std::mem;
use std::net::IpAddr;

use ipam::Attachment;
use ipnetwork::IpNetwork;
use vswitch::runtime::engine::Port;

use super::cluster::ClusterView;
use super::context::Context;
use super::node::NodeState;
use super::problems::Topic;
use crate::api::ProblemTopic;
use crate::compile::exposure::Exposed;
use crate::compile::ranges;
use crate::host::steering::Ways;
use crate::host::{Host, nft, sysctl};

const ROUTES: Topic = Topic::Services("routes");

/// The host network.
#[derive(Debug, Default)]
pub(super) struct HostNetwork {
    device: Option<Host>,
    steering: Ways,
    /// Whether the nftables table exists, possibly from the previous run.
    has_table: bool,
    kernel_drops: u64,
    /// GSO fallbacks of devices that have been closed.
    past_fallbacks: u64,
}

impl HostNetwork {
    /// Opens `weft0` if it is needed and not open. The caller publishes the tables and then gives
    /// the returned port to the engine.
    pub(super) fn open(
        &mut self,
        cx: &mut Context,
        node: &NodeState,
        workers: usize,
    ) -> Option<Port> {
        if !cx.dirty.host || self.is_ready(cx) || node.gateways().is_empty() {
            return None;
        }
        let opened = Host::open(&cx.config.host.interface);
        let host = opened.inspect_err(|error| raise_unusable(cx, error)).ok()?;
        cx.dirty.tables = true;
        cx.dirty.announcements = true;
        Some(self.device.insert(host).port(workers))
    }

    /// Closes `weft0` after it failed. The next [`HostNetwork::check`] reopens it.
    pub(super) fn close(&mut self, cx: &mut Context, why: &str) {
        if let Some(host) = self.device.take() {
            self.past_fallbacks += host.tap().gso_refused();
        }
        let problem = format!("{} vanished: {why}. It is made again", cx.config.host.interface);
        cx.diagnostics.raise(Topic::Node(ProblemTopic::Host), problem);
        cx.dirty.tables = true;
    }

    /// Marks the host dirty if an earlier step failed.
    pub(super) fn check(&self, cx: &mut Context) {
        let is_of_host = |topic: &Topic| {
            use ProblemTopic::{Host, Masquerade};
            matches!(topic, Topic::Node(Host | Masquerade) | Topic::Sysctl(_)) || *topic == ROUTES
        };
        cx.dirty.host |= !self.is_ready(cx) || cx.diagnostics.problems.keys().any(is_of_host);
    }

    pub(super) fn reconcile(
        &mut self,
        cx: &mut Context,
        node: &NodeState,
        cluster: &mut ClusterView,
    ) {
        if mem::take(&mut cx.dirty.host) {
            self.set_up_host(cx, node, cluster);
        }
        if mem::take(&mut cx.dirty.exposure) {
            self.follow_exposure(cx, node, cluster);
        }
    }

    pub(super) fn collect_kernel_drops(&mut self) {
        self.kernel_drops += self.device.as_mut().map_or(0, Host::take_kernel_drops);
    }

    /// Returns whether the node is on the pod network, or does not need to be.
    pub(super) fn is_ready(&self, cx: &Context) -> bool {
        self.device.is_some() || cx.config.secondary
    }

    pub(super) fn device(&self) -> Option<&Host> {
        self.device.as_ref()
    }

    pub(super) fn kernel_drops(&self) -> u64 {
        self.kernel_drops
    }

    pub(super) fn gso_fallbacks(&self) -> u64 {
        self.past_fallbacks + self.device.as_ref().map_or(0, |host| host.tap().gso_refused())
    }

    /// Describes the host ports of an attachment that the nftables table lacks.
    pub(super) fn missing_host_ports(
        &self,
        cluster: &ClusterView,
        attachment: &Attachment,
    ) -> Option<String> {
        let exposed = cluster.service_tables().exposed_host_ports(&attachment.to_string());
        let query = self.steering.query(&exposed);
        // Without `nft`, or before the host is set up, that is a problem of the node.
        if query.is_empty() || self.device.is_none() {
            return None;
        }
        match nft::look(&query) {
            Ok(()) | Err(nft::Error::Missing) => None,
            Err(error) => Some(format!("host ports: not in the host's table: {error}")),
        }
    }

    /// Makes or adapts `weft0`, its routes and the masquerading; what does not work is a problem, and the
    /// rest goes on.
    fn set_up_host(&mut self, cx: &mut Context, node: &NodeState, cluster: &mut ClusterView) {
        if cx.config.secondary {
            return Self::set_up_table_apart(cx);
        }
        let underlay = node.underlay_address();
        let problem = underlay
            .and_then(|own| ranges::underlay_problem(cluster.service_tables().ranges(), own));
        cx.diagnostics.set_problem(Topic::Services("underlay"), problem);
        let gateways = node.gateways();
        if gateways.is_empty() {
            return;
        }
        // The table first: it drops what others send to where ways are. Until all is known that it is made of, that of an
        // earlier run keeps connections alive.
        let is_synced = cluster.is_synced();
        let is_known = is_synced && node.underlay().is_some();
        if !is_known {
            self.has_table = self.has_table || nft::stands();
        }
        if is_known || (is_synced && !self.has_table) {
            self.set_up_table(cx, node, cluster);
        }
        if let Some(host) = &self.device {
            let ranges = routed_ranges(cx, &gateways, cluster);
            let mut addresses = gateways;
            addresses.extend(cluster.dns_addresses().borrow().iter());
            match host.configure(&addresses, &ranges, self.has_table, node.pod_mtu()) {
                Ok(()) => {
                    cx.diagnostics.clear(&Topic::Node(ProblemTopic::Host));
                    self.route_balancers(cx, node, cluster);
                }
                Err(error) => raise_unusable(cx, &error),
            }
        }
        Self::set_up_forwarding(cx, node);
    }

    fn set_up_forwarding(cx: &mut Context, node: &NodeState) {
        let interface = cx.config.host.interface.clone();
        let settings = [
            ("forwarding", sysctl::enable_forwarding(node.gateways().iter().any(IpAddr::is_ipv6))),
            ("rp_filter", sysctl::loosen_reverse_path_filter(&interface)),
            ("accept_local", sysctl::accept_own_addresses(&interface)),
        ];
        for (name, set) in settings {
            match set {
                Ok(()) => cx.diagnostics.clear(&Topic::Sysctl(name)),
                Err(error) => cx.diagnostics.raise(Topic::Sysctl(name), error.to_string()),
            }
        }
    }

    /// All that a secondary network has in the node itself.
    fn set_up_table_apart(cx: &mut Context) {
        let overlay = &cx.config.overlay;
        let set = nft::apply(&nft::Ruleset {
            table: &nft::table_of(&cx.config),
            untracked: &[overlay.vxlan_port, overlay.gossip_port],
            host: None,
        });
        let topic = Topic::Node(ProblemTopic::Masquerade);
        match set {
            // Then nobody has masquerading by Weft, and little is tracked.
            Ok(()) | Err(nft::Error::Missing) => cx.diagnostics.clear(&topic),
            Err(error) => cx.diagnostics.raise(topic, error.to_string()),
        }
    }

    fn set_up_table(&mut self, cx: &mut Context, node: &NodeState, cluster: &mut ClusterView) {
        self.follow_ways(cluster);
        let leases = node.leases();
        let masquerades = cx.config.host.masquerade;
        let set = nft::apply(&nft::Ruleset {
            table: nft::TABLE,
            untracked: &[cx.config.overlay.vxlan_port],
            host: Some(nft::HostRules {
                interface: &cx.config.host.interface,
                masqueraded: if masquerades { &leases } else { &[] },
                ranges: &cx.config.lease.ranges,
                dns: &cluster.dns_addresses().borrow(),
                gateways: &node.gateways(),
                ways: &self.steering,
            }),
        });
        self.has_table |= set.is_ok();
        let problem = match set {
            Ok(()) => None,
            // Without `nft`, some things are not possible; they may not be wanted, either.
            Err(nft::Error::Missing) if !masquerades && self.steering.is_empty() => None,
            Err(error) => Some(error.to_string()),
        };
        cx.diagnostics.set_problem(Topic::Node(ProblemTopic::Masquerade), problem);
    }

    /// Takes up into the ways what has changed. Returns what changes the host's table alike, and the addresses of
    /// load balancers that have come and gone.
    fn follow_ways(&mut self, cluster: &mut ClusterView) -> (String, [Vec<IpAddr>; 2]) {
        let mut script = self.steering.set_nodes(cluster.service_tables().node_addresses());
        let exposure = cluster.exposure();
        let changed = exposure.take_changed();
        let changed: Vec<_> =
            changed.into_iter().map(|item| (item, exposure.holds(item))).collect();
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for (item, is_exposed) in &changed {
            if let Exposed::Address(address) = item {
                if *is_exposed { &mut added } else { &mut removed }.push(*address);
            }
        }
        script += &self.steering.update(changed);
        (script, [added, removed])
    }

    /// Makes the host route what is exposed now, and no more what was before. Nothing is done while there is no host
    /// to do it: whoever makes it does all.
    fn follow_exposure(&mut self, cx: &mut Context, node: &NodeState, cluster: &mut ClusterView) {
        if self.device.is_none() || !cluster.is_synced() {
            return;
        }
        let (script, [added, removed]) = self.follow_ways(cluster);
        if !script.is_empty()
            && let Err(error) = nft::change(&script)
        {
            // Somebody has changed the table, perhaps. It and the routes are made anew.
            tracing::debug!("{error}");
            return self.set_up_host(cx, node, cluster);
        }
        let sources = node.gateways();
        if let (Some(host), false) = (&self.device, added.is_empty() && removed.is_empty()) {
            let errors = host.change_routes(&added, &removed, &sources);
            if let Some(problem) = unrouted(&errors) {
                cx.diagnostics.raise(ROUTES, problem);
            }
        }
    }

    /// Routes the addresses of all load balancers to the switch, and no others.
    fn route_balancers(&mut self, cx: &mut Context, node: &NodeState, cluster: &mut ClusterView) {
        // Until the objects are known, those of an earlier run stay.
        if !cluster.is_synced() {
            return;
        }
        let balancers = cluster.exposure().iter().filter_map(|item| match item {
            Exposed::Address(address) => Some(address),
            Exposed::NodePort(..) | Exposed::Port(..) => None,
        });
        let balancers: Vec<IpAddr> = balancers.collect();
        let sources = node.gateways();
        let errors = self.device.as_ref().map(|host| host.route_only(&balancers, &sources));
        cx.diagnostics.set_problem(ROUTES, unrouted(&errors.unwrap_or_default()));
    }
}

/// What is wrong when some addresses could not be routed.
fn unrouted<E: ToString>(errors: &[E]) -> Option<String> {
    let all = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    (!all.is_empty())
        .then(|| format!("addresses of load balancers are not served from outside: {all}"))
}

fn raise_unusable(cx: &mut Context, error: &dyn Display) {
    let interface = &cx.config.host.interface;
    let problem = format!("{interface} cannot be set up, so this node reaches no pod: {error}");
    cx.diagnostics.raise(Topic::Node(ProblemTopic::Host), problem);
}

/// Returns the pod ranges, and the Service ranges of the families that the node has a gateway in.
fn routed_ranges(cx: &Context, gateways: &[IpAddr], cluster: &ClusterView) -> Vec<IpNetwork> {
    let has_family = |range: &&IpNetwork| gateways.iter().any(|ip| ip.is_ipv4() == range.is_ipv4());
    let services = cluster.service_tables().ranges().iter().filter(has_family);
    cx.config.lease.ranges.iter().chain(services).copied().collect()
}
