//! The names, labels and health of podman and Docker containers.
//!
//! A runtime cannot always be queried while it starts a container. The container is then attached
//! with a marker label, which blocks its traffic until its labels, and thus its policies, are known.
//!
//! # Limits
//!
//! - The name servers of a podman network apply from a container's next start, and `podman network update` cannot
//!   drop those that the network was created with.
//! - Above 1000 pods in the cluster, a restarted daemon knows the names of another host's containers only once it
//!   hears that host, unless it had noticed its outage.
//! - A name has at most 63 characters, and an alias from `links` works only on its own host, because Compose
//!   resolves it there.
//! - If a container is also on a bridge, that bridge may get the default route. In Docker, the names on the bridge
//!   precede Weft's, which therefore wait until the Engine lists the container as running. In podman, Weft's names
//!   come first, because the bridge's server would end the search for a name that it lacks.
//! - podman reveals `--dns` and a container's bridges only after the start, so queries for external names wait
//!   until then. With CNI, a container with `--dns` resolves Weft's names only from then on.
//! - A container passes about 20 kB of labels to its pod.
//! - An applied ConfigMap that exceeds the size limit is ignored with a warning.

mod declared;
mod docker;
mod docker_ports;
mod docker_routes;
mod endpoints;
mod firewall;
mod former_addresses;
mod health;
mod idle_subnets;
mod late;
mod name_servers;
mod published;
mod restarts;
mod runtimes;
mod sandboxes;
mod shortfalls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Instant;

use api::containers::{Container, Health, HealthReport, PODMAN};
use cni::handler::{Attach, PodIdentity};
use cni::result::Dns;
use conf::cluster::{ClusterState, Labels, PodFact, names};
use conf::{NodeConfig, ObjectSource};
use dns::container_search_domains;
use ipam::{AddressRequest, Allocation, Ipam, Record};
use ipnetwork::IpNetwork;
use kernel::host::iptables::UserRules;
use plan::compile::container_view::{self, InterfaceView, Surroundings};
use plan::compile::pod_parts::{self, PART};
use plan::compile::subnet_addresses::{Members, Share};
use plan::inputs::membership::{
    self, DEFAULT_NETWORK, DOCKER_NETWORK, IPV6_DISABLED, ISOLATION, MOVED, ON_IPV6_LOOPBACK,
    OWN_DNS, RANK, UNINSPECTED,
};
use plan::outputs::unpublished::is_routed;

use self::declared::Declarations;
pub(super) use self::docker::{Docker, DockerState};
pub(crate) use self::docker::{DockerEndpoint, Joined, docker_peer};
pub(super) use self::endpoints::{EndpointHost, Endpoints};
pub(crate) use self::firewall::BRIDGE_LABEL;
pub(super) use self::firewall::{confined, missed_rule, proxied_ports};
pub(crate) use self::health::FILE as HEALTH_FILE;
pub(super) use self::health::{FailingPod, HealthStates};
pub(crate) use self::published::PortRequest;
pub(crate) use self::restarts::Candidates;
pub(crate) use self::sandboxes::{DnsPorts, HostsFile, Interception, Preparations};
use super::cluster::ClusterView;
use super::context::{Context, now_unix_s};
use super::diagnostics::Subject;
use super::node::NodeState;
use super::pods::device;
use super::pods::{AttachError, LocalPods, cluster_ranges, host_ports};

/// The marker label. Its value is for the runtime's driver.
const UNIDENTIFIED: &str = "weft.io/unidentified";

/// The label that selects a container's namespace.
const NAMESPACE: &str = "weft.io/namespace";

/// How many seconds a container may be blocked before that is a problem.
const BLOCKED_MAX_S: u64 = 10;

type Identity = (ipam::Pod, BTreeMap<String, String>);

fn unidentified(ipam: &Ipam) -> impl Iterator<Item = &Allocation> {
    ipam.iter().filter(|held| held.record.labels.contains_key(UNIDENTIFIED))
}

/// Whether a container's runtime has yet to describe it in full.
fn is_awaited(held: &Allocation) -> bool {
    [UNIDENTIFIED, UNINSPECTED].iter().any(|marker| held.record.labels.contains_key(*marker))
}

/// Returns the interfaces of the identified container with this ID.
pub(super) fn interfaces<'a>(ipam: &'a Ipam, id: &'a str) -> impl Iterator<Item = &'a Allocation> {
    ipam.iter().filter(move |held| {
        held.record.pod.as_ref().is_some_and(|pod| pod.uid.as_deref() == Some(id))
    })
}

/// Returns the addresses that other machines may connect to, unless that is all of them.
pub(super) fn routable(config: &NodeConfig, ipam: &Ipam) -> Option<Vec<IpAddr>> {
    let is_closed = |held: &&Allocation| {
        membership::is_internal(held)
            || membership::network_of(held).is_some_and(|name| !is_routed(config, name))
    };
    ipam.iter().find(is_closed)?;
    // Each change reloads the host's table, so a starting container must not cause any.
    let open = ipam
        .iter()
        .filter(|held| !is_closed(held) && !held.record.labels.contains_key(UNIDENTIFIED));
    Some(open.flat_map(Allocation::addresses).collect())
}

/// Refuses a new container in a network whose isolation does not apply.
pub(super) fn check_isolation(
    config: &NodeConfig,
    labels: &BTreeMap<String, String>,
) -> Result<(), AttachError> {
    let networks = labels.keys().filter_map(|key| key.strip_prefix(membership::NETWORK));
    open_network(config, networks).map_or(Ok(()), |why| Err(AttachError::OpenNetwork(why)))
}

/// Describes a network whose isolation does not apply, because the API server has all policies.
fn open_network<'a>(
    config: &NodeConfig,
    mut networks: impl Iterator<Item = &'a str>,
) -> Option<String> {
    if config.objects.source != ObjectSource::Kubernetes {
        return None;
    }
    let name = networks.find(|name| *name != DEFAULT_NETWORK)?;
    Some(format!(
        "the container network {name} is not isolated from the others, because the cluster uses \
         Kubernetes. Use the network {DEFAULT_NETWORK} and NetworkPolicies"
    ))
}

/// The containers of both runtimes, with the parts that record them.
pub(crate) struct Containers<'a> {
    pub(super) docker: &'a mut DockerState,
    pub(super) health: &'a mut HealthStates,
    pub(super) cx: &'a mut Context,
    pub(super) pods: &'a mut LocalPods,
    pub(super) cluster: &'a mut ClusterView,
    pub(super) node: &'a NodeState,
}

impl Containers<'_> {
    pub(crate) fn views(&self) -> BTreeMap<PathBuf, Vec<InterfaceView>> {
        let surroundings = Surroundings {
            state: &self.cluster.shared().read(),
            arriving: &self.cluster.arriving(),
            gateways: &self.node.gateways(),
            underlay: self.node.underlay_address(),
            node_ports: self.cx.config.services.node_ports,
            ranges: &cluster_ranges(self.cx, self.cluster),
        };
        container_view::compile(self.pods.ipam(), &surroundings)
    }

    pub(crate) fn pod_addresses(&self) -> BTreeMap<PathBuf, Vec<IpAddr>> {
        container_view::pod_addresses(self.pods.ipam())
    }

    /// Returns the members that [`Self::views`] has, but whose connections wait for [`Self::admit`].
    pub(crate) fn arriving(&self) -> Vec<PodFact> {
        self.cluster.arriving()
    }

    /// Admits those that the containers now know. From the first call, new members wait for this.
    pub(crate) fn admit(&mut self, known: &[PodFact]) {
        self.cluster.admit(self.cx, known);
    }

    /// Returns the IDs of the identified pods at `addresses`, on any node, or their names if they have none.
    pub(crate) fn holders(&self, addresses: &[IpAddr]) -> Vec<String> {
        let entries =
            addresses.iter().filter_map(|address| self.pods.pod_map().by_address(*address));
        let pods = entries.map(|entry| &entry.pod);
        let identified = pods.filter(|pod| !pod.labels.contains_key(UNIDENTIFIED));
        identified.map(|pod| pod.uid.as_ref().unwrap_or(&pod.name).clone()).collect()
    }

    fn members<'a>(&'a self, state: &'a ClusterState) -> Members<'a> {
        let choices = &self.docker.choices;
        Members { ipam: self.pods.ipam(), state, share: self.share(), choices }
    }

    fn share(&self) -> Share {
        Share::of(&self.cx.identity.id, self.node.map().members.keys().copied())
    }

    /// Whether a network can have `prefix` for its fixed addresses. IPAM decides on all others.
    fn is_translated(&self, prefix: IpNetwork) -> bool {
        let of_pods = &self.cx.config.lease.ranges;
        let overlaps = |range: &IpNetwork| {
            range.contains(prefix.network()) || prefix.contains(range.network())
        };
        let hides_dns = self.cluster.service_tables().names().iter().any(|ip| prefix.contains(*ip));

        of_pods.iter().any(|range| range.is_ipv4() == prefix.is_ipv4())
            && !of_pods.iter().any(overlaps)
            && !hides_dns
    }

    /// Returns the pod that represents a container, with the labels that are valid in Kubernetes.
    /// A new one is not ready before its runtime has reported its health.
    fn identity_of(&mut self, container: &Container) -> Option<Identity> {
        let mut labels = container.labels.clone()?;
        let declared =
            Declarations::new(&self.cluster.shared().read()).pod(&container.name, &labels);
        labels.retain(|key, value| {
            ![UNIDENTIFIED, PART, shortfalls::LABEL].contains(&key.as_str())
                && !membership::is_reserved(key)
                && names::qualified_name(key).and_then(|()| names::label_value(value)).is_ok()
        });
        labels.insert(Labels::CONTAINER.to_owned(), "true".to_owned());
        self.add_membership(container, &mut labels);

        let known =
            interfaces(self.pods.ipam(), &container.id).find_map(|held| held.record.pod.clone());
        if known.is_none() && container.membership.is_some() {
            self.health.set(&container.id, Health::Starting, Instant::now());
        }
        let pod = ipam::Pod { uid: Some(container.id.clone()), ..declared };
        Some((known.unwrap_or_else(|| self.with_free_name(pod)), labels))
    }

    /// Adds the labels for a container's network, with its addresses in the subnets.
    fn add_membership(&self, container: &Container, labels: &mut BTreeMap<String, String>) {
        let Some(mut own) = container.membership.clone() else { return };
        let shortfall = shortfalls::of(&own, &self.cx.config.lease.ranges);
        labels.extend(shortfall.map(|kind| (shortfalls::LABEL.to_owned(), kind.to_owned())));

        own.network = membership::label_name(&own.network);
        let families = membership::family_label(&own, &self.cx.config.lease.ranges);
        labels.extend(families.map(|key| (key, String::new())));

        own.fixed.retain(|address| self.is_translated((*address).into()));
        own.subnets.retain(|subnet| self.is_translated(*subnet));

        let ipam = self.pods.ipam();
        let blocked = unidentified(ipam).filter(|it| it.attachment.container_id == container.id);
        let held = interfaces(ipam, &container.id)
            .chain(blocked)
            .find(|held| membership::network_of(held) == Some(&own.network));
        let state = self.cluster.shared().read();
        let of_network = self.members(&state).labels(own, &container.name, labels, held);
        labels.extend(of_network);
    }

    /// Runtimes keep names unique only on one host, and only before they are normalized.
    fn with_free_name(&self, pod: ipam::Pod) -> ipam::Pod {
        let (pods, node) = (&self.pods, &self.cx.identity);
        let is_free = |name: &String| {
            let mut own = pods.ipam().iter().filter_map(|held| held.record.pod.as_ref());
            pods.pod_map().by_name(&pod.namespace, name).all(|entry| entry.node == node.id)
                && own.all(|other| (&other.namespace, &other.name) != (&pod.namespace, name))
        };
        let with = |suffix: &str| dns_label(&format!("{:.40}-{suffix}", pod.name));
        let name = [pod.name.clone(), with(&node.name)]
            .into_iter()
            .find(is_free)
            .unwrap_or_else(|| with(&format!("{:.12}", pod.uid.as_deref().unwrap_or_default())));
        ipam::Pod { name, ..pod }
    }

    /// Completes a request of the podman plugin with the container's identity and the cluster DNS.
    pub(super) fn complete_attach(&mut self, attach: &mut Attach, container: &Container) {
        let (pod, labels) = self.identity_of(container).unzip();
        let fixed = container.membership.as_ref().map_or(&[][..], |own| &own.fixed);
        attach
            .ips
            .retain(|address| !fixed.contains(address) || !self.is_translated((*address).into()));
        let Self { cx, cluster, pods, .. } = &*self;

        // `weft status` reports that the network lacks IPv6.
        let has_ipv6 = cx.config.lease.ranges.iter().any(IpNetwork::is_ipv6);
        let is_declared = |address: &IpAddr| {
            container.membership.iter().flat_map(|own| &own.subnets).any(|it| it.contains(*address))
        };
        attach.ips.retain(|address| address.is_ipv4() || has_ipv6 || !is_declared(address));

        // podman joins the search lists of all networks, and musl ignores more than 255 bytes.
        let is_first =
            pods.ipam().iter().all(|held| held.attachment.container_id != attach.container_id);
        let namespace = pod.as_ref().map_or("default", |pod| &pod.namespace);
        let search = is_first.then(|| container_search_domains(&cx.config, namespace));
        if cx.config.dns.enabled && attach.conf.dns.nameservers.is_empty() {
            attach.conf.dns = Dns {
                nameservers: cluster
                    .service_tables()
                    .names()
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
                search: search.unwrap_or_default(),
                ..Dns::default()
            };
        }
        // podman passes the ports to each of the container's networks.
        let has_them = |held: &Allocation| {
            held.attachment.container_id == attach.container_id
                && held.attachment.ifname != attach.ifname
                && !held.record.extras.host_ports.is_empty()
        };
        if pods.ipam().iter().any(has_them)
            || container.membership.as_ref().is_some_and(|own| own.is_internal)
        {
            attach.conf.port_mappings.clear();
        }
        if pods.ipam().lease().1.is_none() {
            published::drop_spare_ipv6(&mut attach.conf.port_mappings, |port| {
                (port.host_ip, (port.protocol, port.host_port))
            });
        }
        let marker = match labels {
            // A sender that names no network does not inspect the container later.
            Some(_) => container.membership.as_ref().map(|_| UNINSPECTED),
            None => Some(UNIDENTIFIED),
        };
        attach.conf.labels = labels.unwrap_or_default();
        if pod.is_none() {
            // The container starts before it is identified, and may bind its address in a subnet.
            self.add_membership(container, &mut attach.conf.labels);
        }
        attach.conf.labels.extend(marker.map(|marker| (marker.to_owned(), String::new())));
        let earlier =
            pods.ipam().iter().filter(|held| held.attachment.container_id == attach.container_id);
        attach.conf.labels.extend(membership::rank_after(earlier));

        // `podman network reload` repeats the request, and the container is not inspected again.
        let repeated = self.repeated(attach).map(|held| held.record.clone());
        let pod = repeated.as_ref().map_or(pod, |record| record.pod.clone());
        if let Some(record) = repeated {
            attach.conf.labels = record.labels;
        }

        attach.pod =
            pod.map(|ipam::Pod { namespace, name, uid }| PodIdentity { namespace, name, uid });
    }

    /// Returns the interface that a request asks for, if its container already has it.
    fn repeated(&self, attach: &Attach) -> Option<&Allocation> {
        let netns = device::identify(&attach.netns).ok()?;
        self.pods.ipam().iter().find(|held| {
            held.attachment.container_id == attach.container_id
                && held.attachment.ifname == attach.ifname
                && held.record.port.netns() == Some(&netns)
        })
    }

    /// Moves the routes and published ports of an interface that is `gone` to the next one of its
    /// podman container.
    pub(super) fn replace_interface(&mut self, gone: Allocation) -> Result<(), AttachError> {
        let others = self.pods.ipam().iter().filter(|held| {
            held.record.network == PODMAN
                && held.attachment.container_id == gone.attachment.container_id
        });
        let Some(mut heir) = others.min_by_key(|held| membership::rank(held)).cloned() else {
            return Ok(());
        };
        LocalPods::configure(self.cx, self.node, self.cluster, &heir)?;
        if gone.record.extras.host_ports.is_empty() || membership::is_internal(&heir) {
            return Ok(());
        }
        heir.record.extras.host_ports = gone.record.extras.host_ports;
        self.save(heir)
    }

    /// Names and unblocks a podman container, and records its own name servers. Does nothing if it is gone.
    pub(crate) fn identify(&mut self, container: &Container) -> Result<(), AttachError> {
        let has_own_dns =
            container.labels.as_ref().is_some_and(|labels| labels.contains_key(OWN_DNS));
        let mut outdated = self.pods.ipam().iter().filter(|held| has_own_dns || is_awaited(held));
        let held = outdated.find(|held| {
            held.attachment.container_id == container.id
                && container.interface.as_ref().is_none_or(|name| *name == held.attachment.ifname)
        });
        let held = held.cloned();
        drop(outdated);
        held.map_or(Ok(()), |held| self.name(held, container))
    }

    fn name(&mut self, held: Allocation, container: &Container) -> Result<(), AttachError> {
        let Some((pod, mut labels)) = self.identity_of(container) else { return Ok(()) };
        for key in [RANK, MOVED, ON_IPV6_LOOPBACK, IPV6_DISABLED, DOCKER_NETWORK] {
            labels.extend(held.record.labels.get(key).map(|value| (key.to_owned(), value.clone())));
        }
        if let Some(network) = membership::network_of(&held) {
            membership::set_added(&mut labels, network, &membership::added_to(&held));
        }

        let record = Record { pod: Some(pod), labels, ..held.record.clone() };
        if record == held.record {
            return Ok(());
        }

        if held.record.pod.is_none() {
            check_isolation(&self.cx.config, &record.labels)?;
        }

        self.docker.late.note(&held);
        self.save(Allocation { record, ..held })
    }

    fn save(&mut self, held: Allocation) -> Result<(), AttachError> {
        let Self { cx, cluster, pods, node, .. } = self;
        cx.dirty.pods = true;
        pods.check_advertisable(node, &held.attachment, &held.record)?;
        let held =
            pods.ipam_mut().allocate(&held.attachment, held.record, &AddressRequest::default())?;
        pods.set_named(&held.attachment);
        Ok(host_ports::apply(cluster, &held)?)
    }

    /// Applies the results of health checks. Returns whether any of the containers is attached.
    pub(crate) fn set_health(&mut self, reports: &[HealthReport]) -> bool {
        let (mut is_attached, mut has_changed) = (false, false);
        let known = &mut self.health;
        for HealthReport { id, health, dns_failure } in reports {
            if interfaces(self.pods.ipam(), id).next().is_some() {
                has_changed |= known.set(id, *health, Instant::now());
                known.set_dns_failure(id, dns_failure.clone(), Instant::now());
                is_attached = true;
            }
        }
        self.cx.dirty.readiness |= has_changed;
        is_attached
    }

    /// Renames a container whose name another node has taken at the same time, or in a partition.
    /// Of two such containers, the one on the node with the lower ID keeps it.
    fn yield_name(&mut self) -> Result<(), AttachError> {
        let (ipam, map, own) = (self.pods.ipam(), self.pods.pod_map(), self.cx.identity.id);
        let has_lost = |pod: &&ipam::Pod| {
            map.by_name(&pod.namespace, &pod.name).filter(|entry| entry.node != own).any(|other| {
                other.node < own
                    || pod_parts::whole(map, other)
                        .is_some_and(|pod| !pod.labels.contains_key(ISOLATION))
            })
        };
        let containers =
            ipam.iter().filter(|held| held.record.labels.contains_key(Labels::CONTAINER));
        let Some(old) = containers.filter_map(|held| held.record.pod.as_ref()).find(has_lost)
        else {
            return Ok(());
        };
        let new = self.with_free_name(old.clone());
        let all = Vec::from_iter(
            ipam.iter().filter(|held| held.record.pod.as_ref() == Some(old)).cloned(),
        );
        all.into_iter().try_for_each(|mut held| {
            held.record.pod = Some(new.clone());
            self.save(held)
        })
    }

    /// Moves a container whose address in a subnet another one has taken or asked for.
    fn yield_address(&mut self) -> Result<(), AttachError> {
        let moved = self.members(&self.cluster.shared().read()).next_move();
        moved.map_or(Ok(()), |held| self.save(held))
    }

    /// Passes on the addresses that containers have added or removed.
    pub(super) fn record_added_addresses(&mut self) {
        let changed = self.pods.with_changed_addresses();
        let failure = changed.into_iter().try_for_each(|held| self.save(held)).err();

        let problem = failure.map(|why| {
            format!("other containers miss a change of a container's addresses: {why:#}")
        });
        self.cx.diagnostics.set_problem(Subject::AddedAddresses, problem);
    }

    /// Resolves conflicts and reports problems. `released` is the result of
    /// [`Endpoints::release_stale`].
    pub(super) fn maintain(
        &mut self,
        released: anyhow::Result<()>,
        rules: &UserRules,
        of_host: &BTreeSet<IpAddr>,
    ) {
        let renamed = released.and_then(|()| Ok(self.yield_name()?));
        let failure = renamed.and_then(|()| Ok(self.yield_address()?)).err();
        let problem = failure.map(|why| format!("cannot release or rename a container: {why:#}"));
        self.cx.diagnostics.set_problem(Subject::ContainerRelease, problem);
        self.docker.remember_choices(self.pods.ipam(), self.share(), &self.cx.config.paths.state);
        self.docker.update(self.pods.ipam());
        let problem =
            firewall::problem(self.pods.ipam(), self.docker, rules, &self.cx.config, of_host);
        let problem = firewall::missed_bridge(self.pods.ipam(), rules).or(problem);
        let problem = problem.or_else(|| firewall::missed_ban(rules));
        let problem =
            problem.or_else(|| firewall::missed_redirect(self.pods.ipam(), rules, of_host));
        let interface = &self.cx.config.host.interface;
        let problem = problem.or_else(|| firewall::missed_port(self.pods.ipam(), rules, interface));
        let problem = problem.or_else(|| {
            let state = self.cluster.shared().read();
            firewall::missed_containers(self.pods.ipam(), rules, &state, of_host)
        });
        self.cx.diagnostics.set_problem(Subject::DockerFirewall, problem);
        if let Err(why) = self.health.save(&self.cx.config.paths.run) {
            tracing::warn!("cannot save the health of the containers for the next daemon: {why:#}");
        }
        self.cx.dirty.readiness |= self.health.expire(Instant::now());
        let problem = self.health.dns_problem();
        let problem = problem.or_else(|| name_servers::problem(self.pods.ipam(), now_unix_s()));
        self.cx.diagnostics.set_problem(Subject::PodmanDns, problem);
        let duplicate =
            container_view::duplicate_address(self.pods.ipam(), &self.cluster.shared().read());
        let full = container_view::missing_address(self.pods.ipam());
        let hidden =
            container_view::hidden_service(self.pods.ipam(), &self.cluster.shared().read());
        let open = container_view::open_member(self.pods.ipam(), &self.cluster.shared().read());
        let networks = self.pods.ipam().iter().filter_map(membership::network_of);
        let problem = open_network(&self.cx.config, networks).or(duplicate).or(full).or(hidden);
        let problem = problem.or(open);
        let problem = problem.or_else(|| container_view::shared_subnet(self.pods.ipam(), of_host));
        self.cx.diagnostics.set_problem(Subject::ContainerMembers, problem);
        let unlabelled = declared::problem(self.pods.ipam(), &self.cluster.shared().read());
        let problem = shortfalls::problem(self.pods, of_host).or(unlabelled);
        self.cx.diagnostics.set_problem(Subject::ContainerShortfalls, problem);
        let problem = runtimes::problem(self.pods.ipam(), self.node.underlay_address());
        self.cx.diagnostics.set_problem(Subject::Runtimes, problem);
        let blocked = unidentified(self.pods.ipam())
            .find(|held| held.record.created_unix_s + BLOCKED_MAX_S < now_unix_s());
        let problem = blocked.map(|held| {
            format!(
                "container {} is blocked because its runtime does not return its labels: see the \
                 daemon's log, and restart the container",
                held.attachment
            )
        });
        self.cx.diagnostics.set_problem(Subject::BlockedContainer, problem);
    }
}

/// Converts a name to a DNS label.
fn dns_label(name: &str) -> String {
    let name =
        name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    let name = format!("{:.63}", name.trim_matches('-'));
    if name.is_empty() { "unnamed".to_owned() } else { name.trim_end_matches('-').to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_named_network_is_reported_with_kubernetes() {
        let mut config = NodeConfig::new("test", Vec::new());
        assert_eq!(open_network(&config, ["back"].into_iter()), None);

        config.objects.source = ObjectSource::Kubernetes;
        assert_eq!(open_network(&config, [DEFAULT_NETWORK].into_iter()), None);
        assert!(
            open_network(&config, ["back"].into_iter()).unwrap().contains("back is not isolated")
        );
    }

    fn container(name: &str, labels: serde_json::Value) -> Container {
        let json = serde_json::json!({ "id": "c0ffee", "name": name, "labels": labels });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn a_new_container_in_a_named_network_is_refused_with_kubernetes() {
        let mut config = NodeConfig::new("test", Vec::new());
        let labels = |network| {
            BTreeMap::from([(format!("{}{network}", membership::NETWORK), String::new())])
        };
        assert!(check_isolation(&config, &labels("back")).is_ok());

        config.objects.source = ObjectSource::Kubernetes;
        assert!(check_isolation(&config, &labels(DEFAULT_NETWORK)).is_ok());
        assert!(matches!(
            check_isolation(&config, &labels("back")),
            Err(AttachError::OpenNetwork(_))
        ));
    }

    #[test]
    fn a_container_gets_a_valid_name_and_cannot_set_internal_labels() {
        let Parts { cx, node, cluster, pods, .. } = &mut Parts::new("");
        let (docker, health) = &mut Default::default();
        let mut containers = Containers { docker, health, cx, pods, cluster, node };
        let labels =
            serde_json::json!({ NAMESPACE: "Shop", UNIDENTIFIED: "", "note": "two words" });
        let (pod, labels) = containers.identity_of(&container("/Web_1", labels)).unwrap();
        assert_eq!((&*pod.namespace, &*pod.name), ("shop", "web-1"));
        assert_eq!(Vec::from_iter(labels.into_keys()), [Labels::CONTAINER, NAMESPACE]);
        assert_eq!(containers.identity_of(&container("web", serde_json::Value::Null)), None);
    }
}
