//! The names, labels and health of podman and Docker containers.
//!
//! A runtime cannot always be queried while it starts a container. The container is then attached
//! with a marker label, which blocks its traffic until its labels, and thus its policies, are known.

mod docker;
mod health;
mod published;
mod restarts;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Instant;

use cni::handler::{Attach, PodIdentity};
use cni::result::Dns;
use conf::Settings;
use conf::cluster::{Labels, names};
use dns::search_domains;
use ipam::{AddressRequest, Allocation, Ipam, Record};
use ipnetwork::IpNetwork;
use tokio::sync::watch;

pub(super) use self::docker::Docker;
pub(super) use self::docker::DockerState;
pub(crate) use self::docker::{DockerEndpoint, docker_peer};
pub(crate) use self::health::FILE as HEALTH_FILE;
pub(super) use self::health::HealthStates;
pub(crate) use self::published::PortRequest;
pub(crate) use self::restarts::Candidates;
use super::diagnostics::Subject;
use super::pods::{AttachError, LocalPods, host_ports};
use super::{Control, now_unix_s};
use crate::api::containers::{Container, Health, HealthReport, PODMAN};
use crate::compile::container_view::{self, InterfaceView};
use crate::compile::pod_parts::{self, PART};
use crate::membership::{self, DEFAULT_NETWORK, ISOLATION, RANK};

/// The marker label. Its value is for the runtime's driver.
const UNIDENTIFIED: &str = "weft.io/unidentified";

/// The label that selects a container's namespace.
const NAMESPACE: &str = "weft.io/namespace";

/// How many seconds a container may be blocked before that is a problem.
const BLOCKED_MAX_S: u64 = 10;

type Identity = (ipam::Pod, BTreeMap<String, String>);

pub(super) fn unidentified(ipam: &Ipam) -> impl Iterator<Item = &Allocation> {
    ipam.iter().filter(|held| held.record.labels.contains_key(UNIDENTIFIED))
}

/// Returns the interfaces of the identified container with this ID.
pub(super) fn interfaces<'a>(ipam: &'a Ipam, id: &'a str) -> impl Iterator<Item = &'a Allocation> {
    ipam.iter().filter(move |held| {
        held.record.pod.as_ref().is_some_and(|pod| pod.uid.as_deref() == Some(id))
    })
}

/// Returns the addresses that other machines may connect to, unless that is all of them. Named networks
/// are closed, as Docker's bridges are, except where the operator has chosen to route to pods.
pub(super) fn routable(config: &Settings, ipam: &Ipam) -> Option<Vec<IpAddr>> {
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

fn is_routed(config: &Settings, network: &str) -> bool {
    network == DEFAULT_NETWORK
        || !config.host.masquerade
        || (config.bgp.is_enabled() && config.bgp.announce_pods)
}

/// The operations that both runtimes need.
#[derive(Debug)]
pub(crate) struct Containers<'c>(pub(super) &'c mut Control);

impl Containers<'_> {
    /// Subscribes to the changes that may affect [`Containers::views`].
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.0.pod_changes.subscribe()
    }

    pub(crate) fn views(&self) -> BTreeMap<PathBuf, Vec<InterfaceView>> {
        container_view::compile(
            self.0.pods.ipam(),
            &self.0.cluster.shared().read(),
            &self.0.node.gateways(),
        )
    }

    /// Whether a network can have `prefix` for its fixed addresses. IPAM decides on all others.
    fn is_translated(&self, prefix: IpNetwork) -> bool {
        let of_pods = &self.0.cx.config.lease.ranges;
        let mut ranges = of_pods.iter().chain(self.0.cluster.service_tables().ranges());
        of_pods.iter().any(|range| range.is_ipv4() == prefix.is_ipv4())
            && !ranges
                .any(|range| range.contains(prefix.network()) || prefix.contains(range.network()))
    }

    /// Returns the pod that represents a container, with the labels that are valid in Kubernetes.
    /// A new one is not ready before its runtime has reported its health.
    fn identity_of(&mut self, container: &Container) -> Option<Identity> {
        let mut labels = container.labels.clone()?;
        let namespace = labels
            .get(NAMESPACE)
            .map_or_else(|| "default".to_owned(), |namespace| dns_label(namespace));
        labels.retain(|key, value| {
            ![UNIDENTIFIED, PART].contains(&key.as_str())
                && !membership::is_reserved(key)
                && names::qualified_name(key).and_then(|()| names::label_value(value)).is_ok()
        });
        labels.insert(Labels::CONTAINER.to_owned(), "true".to_owned());
        if let Some(mut own) = container.membership.clone() {
            own.network = membership::label_name(&own.network);
            own.fixed.retain(|address| self.is_translated((*address).into()));
            own.subnets.retain(|subnet| self.is_translated(*subnet));
            labels.extend(own.labels(&container.name));
        }
        let known =
            interfaces(self.0.pods.ipam(), &container.id).find_map(|held| held.record.pod.clone());
        if known.is_none() && container.membership.is_some() {
            self.0.readiness.health.set(&container.id, Health::Starting, Instant::now());
        }
        let pod = ipam::Pod {
            namespace,
            name: dns_label(&container.name),
            uid: Some(container.id.clone()),
        };
        Some((known.unwrap_or_else(|| self.with_free_name(pod)), labels))
    }

    /// Runtimes keep names unique only on one host, and only before they are normalized.
    fn with_free_name(&self, pod: ipam::Pod) -> ipam::Pod {
        let (pods, node) = (&self.0.pods, &self.0.cx.identity);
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
        // A container that vanished without a DEL must not keep its name from its successor.
        self.0.release_gone();
        let (pod, labels) = self.identity_of(container).unzip();
        let fixed = container.membership.as_ref().map_or(&[][..], |own| &own.fixed);
        attach
            .ips
            .retain(|address| !fixed.contains(address) || !self.is_translated((*address).into()));
        let Control { cx, cluster, pods, .. } = &*self.0;
        let namespace = pod.as_ref().map_or("default", |pod| &pod.namespace);
        if cx.config.dns.enabled && attach.conf.dns.nameservers.is_empty() {
            attach.conf.dns = Dns {
                nameservers: cluster
                    .service_tables()
                    .names()
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
                search: search_domains(&cx.config, namespace),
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
        attach.conf.labels =
            labels.unwrap_or_else(|| [(UNIDENTIFIED.to_owned(), String::new())].into());
        let earlier =
            pods.ipam().iter().filter(|held| held.attachment.container_id == attach.container_id);
        attach.conf.labels.extend(membership::rank_after(earlier));
        attach.pod =
            pod.map(|ipam::Pod { namespace, name, uid }| PodIdentity { namespace, name, uid });
    }

    /// Moves the routes and published ports of an interface that is `gone` to the next one of its
    /// podman container.
    pub(super) fn replace_interface(&mut self, gone: Allocation) -> Result<(), AttachError> {
        let others = self.0.pods.ipam().iter().filter(|held| {
            held.record.network == PODMAN
                && held.attachment.container_id == gone.attachment.container_id
        });
        let Some(mut heir) = others.min_by_key(|held| membership::rank(held)).cloned() else {
            return Ok(());
        };
        LocalPods::configure(&self.0.cx, &self.0.node, &self.0.cluster, &heir)?;
        if gone.record.extras.host_ports.is_empty() || membership::is_internal(&heir) {
            return Ok(());
        }
        heir.record.extras.host_ports = gone.record.extras.host_ports;
        let saved = self.save(heir);
        self.0.advertise_pods();
        saved
    }

    /// Names and unblocks a podman container. Does nothing if it is gone or already identified.
    pub(crate) fn identify(&mut self, container: &Container) -> Result<(), AttachError> {
        let held = unidentified(self.0.pods.ipam()).find(|held| {
            held.attachment.container_id == container.id
                && container.interface.as_ref().is_none_or(|name| *name == held.attachment.ifname)
        });
        held.cloned().map_or(Ok(()), |held| self.name(held, container))
    }

    fn name(&mut self, held: Allocation, container: &Container) -> Result<(), AttachError> {
        let Some((pod, mut labels)) = self.identity_of(container) else { return Ok(()) };
        labels.extend(held.record.labels.get(RANK).map(|rank| (RANK.to_owned(), rank.clone())));
        let record = Record { pod: Some(pod), labels, ..held.record.clone() };
        if record == held.record {
            return Ok(());
        }
        let saved = self.save(Allocation { record, ..held });
        self.0.advertise_pods();
        saved
    }

    fn save(&mut self, held: Allocation) -> Result<(), AttachError> {
        let Control { cx, cluster, pods, node, .. } = &mut *self.0;
        pods.check_advertisable(node, &held.attachment, &held.record)?;
        let held =
            pods.ipam_mut().allocate(&held.attachment, held.record, &AddressRequest::default())?;
        pods.set_named(cx, &held.attachment);
        Ok(host_ports::apply(cx, cluster, &held)?)
    }

    /// Applies the results of health checks. Returns whether any of the containers is attached.
    pub(crate) fn set_health(&mut self, reports: &[HealthReport]) -> bool {
        let (mut is_attached, mut has_changed) = (false, false);
        let known = &mut self.0.readiness.health;
        for HealthReport { id, health, dns_failure } in reports {
            if interfaces(self.0.pods.ipam(), id).next().is_some() {
                has_changed |= known.set(id, *health, Instant::now());
                known.set_dns_failure(id, dns_failure.clone(), Instant::now());
                is_attached = true;
            }
        }
        if has_changed {
            self.0.probes().apply();
            self.0.reconcile();
        }
        is_attached
    }

    /// Renames a container whose name another node has taken at the same time, or in a partition.
    /// Of two such containers, the one on the node with the lower ID keeps it.
    fn yield_name(&mut self) -> Result<(), AttachError> {
        let (ipam, map, own) = (self.0.pods.ipam(), self.0.pods.pod_map(), self.0.cx.identity.id);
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
        let saved = all.into_iter().try_for_each(|mut held| {
            held.record.pod = Some(new.clone());
            self.save(held)
        });
        self.0.advertise_pods();
        saved
    }

    /// Releases the Docker endpoints that are gone, and reports blocked containers.
    pub(super) fn maintain(&mut self) {
        let failure = self.0.docker().release_stale().and_then(|()| Ok(self.yield_name()?)).err();
        let problem = failure.map(|why| format!("cannot release or rename a container: {why:#}"));
        self.0.report_problem(Subject::ContainerRelease, problem);
        self.0.docker.update(self.0.pods.ipam());
        let problem = docker::firewall_problem(
            self.0.pods.ipam(),
            self.0.host.docker_user_rules(),
            &self.0.cx.config.host.interface,
        );
        self.0.report_problem(Subject::DockerFirewall, problem);
        if let Err(why) = self.0.readiness.health.save(&self.0.cx.config.paths.run) {
            tracing::warn!("cannot save the health of the containers for the next daemon: {why:#}");
        }
        if self.0.readiness.health.expire(Instant::now()) {
            self.0.probes().apply();
        }
        let problem = self.0.readiness.health.dns_problem();
        self.0.report_problem(Subject::PodmanDns, problem);
        let blocked = unidentified(self.0.pods.ipam())
            .find(|held| held.record.created_unix_s + BLOCKED_MAX_S < now_unix_s());
        let problem = blocked.map(|held| {
            format!(
                "container {} is blocked because its runtime does not return its labels: see the \
                 daemon's log, and restart the container",
                held.attachment
            )
        });
        self.0.report_problem(Subject::BlockedContainer, problem);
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

    #[test]
    fn named_networks_are_routed_only_if_pods_are() {
        let routed = |change: fn(&mut Settings)| {
            let mut config = conf::NodeConfig::new("test", Vec::new()).into();
            change(&mut config);
            [DEFAULT_NETWORK, "back"].map(|network| is_routed(&config, network))
        };
        assert_eq!(routed(|_| {}), [true, false]);
        assert_eq!(routed(|config| config.node.host.masquerade = false), [true, true]);
        assert_eq!(
            routed(|config| (config.bgp.kernel_table, config.bgp.announce_pods) = (Some(100), true)),
            [true, true]
        );
        assert_eq!(
            routed(
                |config| (config.bgp.kernel_table, config.bgp.announce_pods) = (Some(100), false)
            ),
            [true, false]
        );
    }
}
