//! The desired state of the host's network, and the reporting of its problems.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::EncryptionMode;
use ipam::Attachment;
use ipnetwork::IpNetwork;
use overlay::alias::is_alias;
use tokio::sync::watch;
use vswitch::runtime::engine::Port;
use vswitch::service::{Family, Protocol};
use vswitch::tables::LinkLocal;

use super::cluster::ClusterView;
use super::context::Context;
use super::diagnostics::{Repaired, Subject, Topic};
use super::node::NodeState;
use api::ProblemTopic;
use kernel::host::conntrack::{Cleaner, Stale, StaleEgress};
use kernel::host::desired::{DesiredHost, Interface, Table, TableHost};
use kernel::host::detour::Detour;
use kernel::host::egress::EgressRules;
use kernel::host::iptables::{self, AcceptRules};
use kernel::host::nat::Nat;
use kernel::host::reconciler::{Outcome, Part, Reconciler};
use kernel::host::subnets::{Subnet, Subnets};
use kernel::host::sysctl::Sysctls;
use kernel::host::tunnel_guard::TunnelGuard;
use kernel::host::{self, Host, link_local, nft};
use plan::compile::exposure::Exposed;
use plan::compile::ranges;

/// The problem that `weft0` is unusable. It makes the node not ready.
const INTERFACE: Topic = Topic::Node(ProblemTopic::Host);

/// The host network.
#[derive(Debug)]
pub(super) struct HostNetwork {
    device: Option<Host>,
    /// Whether the engine lacks the port of `device`.
    needs_port: bool,
    desired: DesiredHost,
    reconciler: Reconciler,
    conntrack: Cleaner,
    /// The egress rules that conntrack was last brought in line with.
    cleaned_egress: Arc<EgressRules>,
    /// Whether the DNS server has to listen on port 53, because nftables does not redirect it.
    dns_on_port_53: watch::Sender<bool>,
    /// The link-local addresses that pods may reach.
    link_local: LinkLocal,
    addresses: BTreeSet<IpAddr>,
    subnets: Subnets,
    /// Whether the pods of flannel nodes reach the host from their own addresses.
    expects_flannel_pods: bool,
    detour: Detour,
    nat: Option<Nat>,
    routable: Option<Vec<IpAddr>>,
    linked_ranges: Vec<IpNetwork>,
    /// Whether the nftables table drops spoofed cluster addresses.
    validates_sources: bool,
    kernel_drops: u64,
    /// GSO fallbacks of devices that have been closed.
    past_fallbacks: u64,
}

impl HostNetwork {
    pub(super) fn new(cx: &mut Context, now: Instant) -> Self {
        let reconciler = Reconciler::new(nft::table_of(&cx.config), now);
        let mut host = Self {
            device: None,
            needs_port: false,
            desired: DesiredHost::default(),
            validates_sources: reconciler.has_table(),
            reconciler,
            conntrack: Cleaner::default(),
            cleaned_egress: Arc::default(),
            dns_on_port_53: watch::Sender::new(false),
            link_local: LinkLocal::None,
            addresses: BTreeSet::new(),
            subnets: Subnets::default(),
            expects_flannel_pods: false,
            detour: Detour::default(),
            nat: None,
            routable: None,
            linked_ranges: Vec::new(),
            kernel_drops: 0,
            past_fallbacks: 0,
        };
        // The first Service table must have all NodePort addresses, or the host would reset their connections.
        host.read_addresses(cx);
        host
    }

    /// Updates the host's inputs to the switch's tables: opens `weft0` if it is needed and not open,
    /// and reads the host's addresses.
    pub(super) fn open(&mut self, cx: &mut Context, node: &NodeState) {
        if cx.dirty.host {
            self.read_addresses(cx);
        }
        if !cx.dirty.host || self.is_open(cx) || node.gateways().is_empty() {
            return;
        }
        match Host::open(&cx.config.host.interface) {
            Ok(mut host) => {
                if cx.config.bgp.kernel_table.is_some() {
                    host.precedence = cni::link::Precedence::Last;
                }
                self.device = Some(host);
            }
            Err(error) => return raise_unusable(cx, &error),
        }
        self.needs_port = true;
        cx.dirty.tables = true;
        cx.dirty.announcements = true;
    }

    /// Returns the switch port of a newly opened `weft0`. The tables must be published first.
    pub(super) fn take_port(&mut self, workers: usize) -> Option<Port> {
        let host = self.device.as_ref()?;
        mem::take(&mut self.needs_port).then(|| host.port(workers))
    }

    /// Deletes `weft0` after the engine has dropped its port. The next `reconcile` recreates it.
    pub(super) fn close(&mut self, cx: &mut Context) {
        let Some(host) = self.device.take() else { return };
        self.past_fallbacks += host.tap().gso_refused();
        if let Err(error) = host.delete() {
            tracing::debug!("{} is already deleted: {error}", cx.config.host.interface);
        }
        cx.dirty.tables = true;
        cx.dirty.host = true;
    }

    /// Recomputes the dirty parts of the desired state and applies them.
    pub(super) fn reconcile(
        &mut self,
        cx: &mut Context,
        node: &NodeState,
        cluster: &mut ClusterView,
    ) {
        let (changed, exposure) =
            (mem::take(&mut cx.dirty.host), mem::take(&mut cx.dirty.exposure));
        if (changed || exposure) && cluster.is_synced() && !cx.config.secondary {
            self.update_steering(cx, cluster, !changed);
        }
        if changed {
            self.update_desired(cx, node, cluster);
            let outcome = self.reconciler.apply(&self.desired, self.device.as_ref());
            self.report(cx, &outcome);
        }
    }

    /// Repairs drift and retries failed steps. `shared_subnets` may contain other plugins' routes.
    pub(super) fn check(&mut self, cx: &mut Context, shared_subnets: Vec<IpNetwork>) -> Outcome {
        cx.dirty.host |= !self.is_open(cx);
        let outcome = self.reconciler.check(&self.desired, self.device.as_ref(), shared_subnets);
        self.report(cx, &outcome);
        if outcome.links_checked || self.link_local == LinkLocal::None {
            self.read_addresses(cx);
        }
        outcome
    }

    fn read_addresses(&mut self, cx: &mut Context) {
        if cx.config.secondary {
            return;
        }
        let found = host::addresses().and_then(|all| {
            let subnets = Subnets::read(|address| {
                self.addresses.contains(&address) && !self.subnets.private.contains(&address)
            })?;
            cx.dirty.announcements |= subnets.up != self.subnets.up;
            if subnets.shared != self.subnets.shared {
                cx.dirty.announcements = true;
                cx.dirty.host |= cx.config.encryption.mode == EncryptionMode::Require;
            }
            self.subnets = subnets;
            Ok(all)
        });
        let problem = found.as_ref().err().map(|error| {
            format!("pods cannot reach this node's link-local addresses: {error}. Retrying")
        });
        cx.diagnostics.set_problem(Subject::LinkLocal, problem);
        let link_local = match (&found, cx.config.link_local.forward) {
            (_, true) => LinkLocal::All,
            (Ok(addresses), false) => LinkLocal::Assigned(link_local::assigned(addresses)),
            (Err(_), false) => LinkLocal::None,
        };
        // The switch never forwards IPv6 link-local addresses, and every veth pod adds one.
        let mut addresses = found.unwrap_or_default();
        addresses.retain(|ip| !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local()));
        cx.dirty.tables |= (&link_local, &addresses) != (&self.link_local, &self.addresses);
        (self.link_local, self.addresses) = (link_local, addresses);
    }

    pub(super) fn addresses(&self) -> &BTreeSet<IpAddr> {
        &self.addresses
    }

    pub(super) fn public_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.difference(&self.subnets.private).copied()
    }

    pub(super) fn expect_flannel_pods(&mut self, cx: &mut Context, expects: bool) {
        cx.dirty.host |= mem::replace(&mut self.expects_flannel_pods, expects) != expects;
    }

    pub(super) fn set_node_addresses(
        &mut self,
        cx: &mut Context,
        detour: Detour,
        nat: Option<Nat>,
    ) {
        cx.dirty.host |= (&detour, nat) != (&self.detour, self.nat);
        (self.detour, self.nat) = (detour, nat);
    }

    pub(super) fn links(&self) -> &Subnets {
        &self.subnets
    }

    pub(super) fn subnets(&self) -> &[Subnet] {
        &self.subnets.shared
    }

    /// Returns the host's own networks that lie in `ranges` by mistake. It must keep them.
    fn networks_in(&self, ranges: &[IpNetwork]) -> Vec<IpNetwork> {
        let is_inside = |address: &IpNetwork| {
            ranges
                .iter()
                .any(|range| range.contains(address.ip()) && range.prefix() < address.prefix())
        };
        let inside = self.subnets().iter().map(|subnet| subnet.address).filter(is_inside);
        inside.flat_map(|address| IpNetwork::new(address.network(), address.prefix())).collect()
    }

    /// Sets the ranges of the linked clusters, which the host treats like the cluster's own.
    pub(super) fn set_linked_ranges(&mut self, cx: &mut Context, ranges: Vec<IpNetwork>) {
        cx.dirty.host |= self.linked_ranges != ranges;
        self.linked_ranges = ranges;
    }

    /// Limits the pods that other machines may connect to directly.
    pub(super) fn set_routable(&mut self, cx: &mut Context, addresses: Option<Vec<IpAddr>>) {
        cx.dirty.host |= self.routable != addresses;
        self.routable = addresses;
    }

    pub(super) fn docker_user_rules(&self) -> &iptables::UserRules {
        &self.reconciler.user_rules
    }

    pub(super) fn link_local(&self) -> &LinkLocal {
        &self.link_local
    }

    /// Updates the steering rules. `routes` is false if all routes are compared next anyway, as at
    /// startup, when adding each one would find it present.
    fn update_steering(&mut self, cx: &mut Context, cluster: &mut ClusterView, routes: bool) {
        let steering = self.desired.steering.get_or_insert_default();
        let mut script = steering.set_nodes(cluster.service_tables().node_addresses());
        let exposure = cluster.exposure();
        let changed = exposure.take_changed();
        let changed: Vec<_> =
            changed.into_iter().map(|item| (item, exposure.holds(item))).collect();
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for (item, is_exposed) in &changed {
            if let (Exposed::Address(address), true) = (item, routes) {
                if *is_exposed { &mut added } else { &mut removed }.push(*address);
            }
        }
        let nodes = cluster.service_tables().node_addresses();
        let udp_ports =
            changed.iter().filter(|(item, is_exposed)| *is_exposed && !steering.has(item));
        let udp_ports = udp_ports.flat_map(|(item, _)| udp_ports_of(*item, nodes)).collect();
        script += &steering.update(changed);
        let outcome = self.reconciler.apply_steering(
            &self.desired,
            self.device.as_ref(),
            &script,
            [&added, &removed],
        );
        self.report(cx, &outcome);
        // Peers of a program that used such a port would otherwise keep sending it replies.
        self.conntrack.remove(Stale { udp_ports, ..Stale::default() });
    }

    /// Applies the rules for egress addresses at once, so that they precede the switch's tables.
    pub(super) fn set_egress(
        &mut self,
        cx: &mut Context,
        rules: EgressRules,
        subnets: &[IpNetwork],
    ) {
        if *self.desired.egress != rules {
            let before = mem::replace(&mut self.desired.egress, Arc::new(rules));
            let outcome = self.reconciler.apply_egress(&self.desired, &before);
            self.report(cx, &outcome);
        }
        if self.has_rules() == Some(true) && self.cleaned_egress != self.desired.egress {
            let rules = Arc::clone(&self.desired.egress);
            let before = mem::replace(&mut self.cleaned_egress, Arc::clone(&rules));
            let egress = StaleEgress {
                pods: rules.pods_to_clean(&before, subnets),
                former: before.addresses().collect(),
                rules,
            };
            self.conntrack.remove(Stale { egress, ..Stale::default() });
        }
    }

    /// Returns whether this daemon's nftables table is loaded, or `None` before the first attempt.
    pub(super) fn has_rules(&self) -> Option<bool> {
        self.desired.table.as_ref().map(|_| !self.reconciler.table_failed())
    }

    /// Removes the kernel's conntrack entries of released pod addresses.
    pub(super) fn forget(&mut self, cx: &Context, addresses: impl Iterator<Item = IpAddr>) {
        // A secondary network's addresses may also be in use on the host's network.
        if !cx.config.secondary && self.reconciler.has_table() {
            self.conntrack.remove(Stale { addresses: addresses.collect(), ..Stale::default() });
        }
    }

    /// Completes [`HostNetwork::forget`] for addresses that a pod is about to use.
    pub(super) fn prepare_for(&mut self, addresses: impl Iterator<Item = IpAddr>) {
        self.conntrack.remove(Stale { assigned: addresses.collect(), ..Stale::default() });
    }

    fn update_desired(&mut self, cx: &mut Context, node: &NodeState, cluster: &ClusterView) {
        let service_ranges = cluster.service_tables().ranges();
        let overlay = &cx.config.overlay;
        let bound = node.tunnel_device().zip(node.underlay_address());
        let guard = bound.map(|(device, address)| TunnelGuard {
            address: (address, overlay.vxlan_port).into(),
            device: device.to_owned(),
            vni: overlay.vni,
            has_fast_path: cx.fast_path.is_some(),
        });
        // The guard has to stay while the node has no address.
        let may_replace_table = node.underlay().is_some() || !self.reconciler.has_table();
        if cx.config.secondary {
            let untracked = vec![overlay.vxlan_port, overlay.gossip_port];
            if may_replace_table {
                self.desired.table = Some(Table { untracked, guard, host: None });
            }
            return;
        }
        let overlap =
            node.underlay_address().and_then(|own| ranges::underlay_problem(service_ranges, own));
        cx.diagnostics.set_problem(Subject::UnderlayOverlap, overlap);
        let mtu_problem = node.mtu_problem();
        // Below its minimum MTU, the kernel removes IPv6 from an interface. Keep IPv4 working.
        let is_usable = |address: IpAddr| address.is_ipv4() || mtu_problem.is_none();
        let gateways: Vec<IpAddr> =
            node.gateways().into_iter().filter(|ip| is_usable(*ip)).collect();
        let dns: Vec<IpAddr> =
            cluster.dns_addresses().borrow().iter().copied().filter(|ip| is_usable(*ip)).collect();
        cx.diagnostics.set_problem(Subject::Mtu, mtu_problem.clone());
        if gateways.is_empty() {
            return;
        }
        let config = &cx.config;
        let interface = &config.host.interface;
        // Until all of its inputs are known, the table of the previous run keeps connections alive.
        if cluster.is_synced() && may_replace_table {
            let of_flannel = config.lease.ranges.iter().filter(|_| self.expects_flannel_pods);
            let foreign = config.peers.vxlan.iter().map(|peer| &peer.subnet).chain(of_flannel);
            let host = TableHost {
                beside_tunnel: foreign
                    .filter_map(|subnet| Some((*subnet, node.underlay_address()?)))
                    .collect(),
                interface: interface.clone(),
                subnets: node.leases(),
                masqueraded: if config.host.masquerade { node.leases() } else { Vec::new() },
                exempt: config.routing.no_masquerade.clone(),
                ranges: [&config.lease.ranges[..], &self.linked_ranges].concat(),
                linked: self.linked_ranges.clone(),
                service_ranges: service_ranges.to_vec(),
                dns: dns.clone(),
                gateways: gateways.clone(),
                has_fast_path: cx.fast_path.is_some(),
                detour: self.detour.clone(),
                nat: self.nat,
                routable: self.routable.clone(),
                forwards_link_local: config.link_local.forward,
                encrypted_beyond: (config.encryption.mode == EncryptionMode::Require)
                    .then(|| [node.leases(), self.networks_in(service_ranges)].concat()),
            };
            // A node with an alias opens all its paths from the inside, as a stateful firewall expects.
            let own = node.map().members.get(&cx.identity.id);
            let has_alias = own.is_some_and(|own| is_alias(own.underlay));
            let untracked = Vec::from_iter((!has_alias).then_some(overlay.vxlan_port));
            self.desired.table = Some(Table { untracked, guard, host: Some(host) });
        }
        let has_enabled_forwarding = iptables::has_enabled_forwarding(&config.paths.run);
        self.desired.accept_rules =
            cluster.is_synced().then(|| match config.firewall.accept_rules {
                true => AcceptRules::new(interface, &gateways, &dns, has_enabled_forwarding),
                false => AcceptRules::default(),
            });
        // The programs' route lookups fail without forwarding.
        let looks_up_routes = cx.fast_path.is_some() && (bound.is_some() || config.routing.direct);
        let looked_up = node.underlay_address().filter(|_| looks_up_routes);
        self.desired.sysctls = Some(Sysctls {
            interface: interface.clone(),
            underlay: node.underlay().map(|underlay| underlay.interface.clone()),
            ipv6: gateways.iter().chain(&looked_up).any(IpAddr::is_ipv6),
        });
        let has_family =
            |range: &&IpNetwork| gateways.iter().any(|ip| ip.is_ipv4() == range.is_ipv4());
        let pod_ranges = config.lease.ranges.iter().filter(|range| is_usable(range.ip()));
        let others = service_ranges.iter().chain(&self.linked_ranges).filter(has_family);
        let ranges = pod_ranges.chain(others).copied().collect();
        self.desired.interface = Some(Interface { mtu: node.pod_mtu(), gateways, dns, ranges });
    }

    fn report(&mut self, cx: &mut Context, outcome: &Outcome) {
        for (part, problem) in &outcome.problems {
            let topic = match (part, problem) {
                // The caller recreates the interface at once.
                (Part::Interface, _) if outcome.interface_lost => continue,
                (Part::Interface, Some(error)) => {
                    raise_unusable(cx, error);
                    continue;
                }
                (Part::Interface, None) => INTERFACE.into(),
                (Part::Routes, _) => Subject::BalancerRoutes,
                (Part::Sysctls, _) => Topic::Sysctl("host").into(),
                (Part::Table, _) => Topic::Node(ProblemTopic::Masquerade).into(),
                (Part::Conflicts | Part::AcceptRules | Part::Firewall, _) => Subject::Part(*part),
            };
            cx.diagnostics.set_problem(topic, problem.clone());
        }
        for (part, drift) in &outcome.repairs {
            cx.diagnostics.repaired(Repaired::Part(*part), drift, Instant::now());
        }
        let validates = self.reconciler.validates_sources();
        cx.dirty.tables |= mem::replace(&mut self.validates_sources, validates) != validates;
        let on_53 = self.reconciler.table_failed();
        self.dns_on_port_53.send_if_modified(|old| mem::replace(old, on_53) != on_53);
    }

    pub(super) fn validates_sources(&self) -> bool {
        self.validates_sources
    }

    pub(super) fn dns_on_port_53(&self) -> watch::Receiver<bool> {
        self.dns_on_port_53.subscribe()
    }

    /// Returns whether new pods would reach the host.
    pub(super) fn is_ready(&self, cx: &Context) -> bool {
        self.is_open(cx) && !cx.diagnostics.is_open(INTERFACE)
    }

    /// Returns whether `weft0` is open, or not needed.
    fn is_open(&self, cx: &Context) -> bool {
        self.device.is_some() || cx.config.secondary
    }

    pub(super) fn collect_kernel_drops(&mut self) {
        self.kernel_drops += self.device.as_mut().map_or(0, Host::take_kernel_drops);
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
        let query = self.desired.steering.as_ref()?.query(&exposed);
        // A table that cannot be loaded is a problem of the node, not of the pod.
        if query.is_empty() || self.device.is_none() || self.reconciler.table_failed() {
            return None;
        }
        nft::look(&query)
            .err()
            .map(|error| format!("host ports: missing from the nftables table: {error}"))
    }
}

/// Returns the UDP destinations of a frontend. `nodes` are the addresses that serve NodePorts.
fn udp_ports_of(item: Exposed, nodes: &[IpAddr]) -> Vec<(IpAddr, u16)> {
    match item {
        Exposed::Port(address, Protocol::Udp, port) => vec![(address, port)],
        Exposed::NodePort(family, Protocol::Udp, port) => {
            let nodes = nodes.iter().filter(|node| Family::of(**node) == family);
            nodes.map(|node| (*node, port)).collect()
        }
        Exposed::Port(..) | Exposed::NodePort(..) | Exposed::Address(_) => Vec::new(),
    }
}

fn raise_unusable(cx: &mut Context, error: &dyn Display) {
    let interface = &cx.config.host.interface;
    let problem = format!(
        "cannot configure {interface}, so pods cannot reach this node, DNS or external hosts: {error}"
    );
    cx.diagnostics.raise(INTERFACE, problem);
}
