//! The names that containers have within their networks. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{ObjectName, PodView};
use objects::membership::{DUAL_STACK, IPV6_DISABLED, Membership, OWN_DNS};

/// The label in which Compose records a container's project.
const PROJECT: &str = "com.docker.compose.project";

/// The runtime of a client, whose own name server sets the form of reverse names.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Runtime {
    Docker,
    Podman,
}

#[derive(Debug, Clone)]
struct Container {
    project: Option<Arc<str>>,
    /// In the order of their precedence. Each has the addresses that the container's names in it resolve to.
    networks: Vec<Membership>,
    has_own_dns: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ContainerNames {
    containers: HashMap<ObjectName, Container>,
    /// The containers with each network and name.
    named: HashMap<(String, String), BTreeMap<ObjectName, Vec<IpAddr>>>,
}

/// How far a container with a name is from a client. Earlier fields weigh more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    /// Whether it is outside the client's project.
    is_foreign: bool,
    /// The position of its network among the client's.
    network: usize,
    is_unready: bool,
}

impl Container {
    fn of(pod: &PodView) -> Option<Self> {
        let has_ipv6 = |own: &Membership| {
            pod.labels.get(&format!("{DUAL_STACK}{}", own.network)).is_some()
                && pod.labels.get(IPV6_DISABLED).is_none()
        };

        // As in Docker, networks with an IPv6 gateway come first, and internal ones last.
        let mut networks = Membership::all(&pod.labels);
        networks.sort_by_key(|own| {
            (own.is_internal, own.is_internal || !has_ipv6(own), own.network.clone())
        });
        for own in &mut networks {
            own.addresses = own.addresses_among(&pod.addresses).collect();
            if !has_ipv6(own) {
                own.addresses.truncate(1);
            }
        }

        (!networks.is_empty() && !pod.addresses.is_empty()).then(|| Self {
            project: pod.labels.get(PROJECT).cloned(),
            networks,
            has_own_dns: pod.labels.get(OWN_DNS).is_some(),
        })
    }

    fn names(&self) -> impl Iterator<Item = ((String, String), &[IpAddr])> {
        self.networks.iter().flat_map(|own| {
            let names = own.aliases.iter().map(|alias| (own.network.clone(), alias.clone()));
            names.map(|name| (name, &own.addresses[..]))
        })
    }
}

impl ContainerNames {
    /// Replaces or removes a pod.
    pub(crate) fn set(&mut self, id: &ObjectName, pod: Option<&PodView>) {
        for (name, _) in self.containers.remove(id).iter().flat_map(Container::names) {
            let holders = self.named.entry(name.clone()).or_default();
            holders.remove(id);
            if holders.is_empty() {
                self.named.remove(&name);
            }
        }
        let Some(container) = pod.and_then(Container::of) else { return };
        for (name, addresses) in container.names() {
            self.named.entry(name).or_default().insert(id.clone(), addresses.to_vec());
        }
        self.containers.insert(id.clone(), container);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.containers.is_empty()
    }

    pub(crate) fn contains(&self, id: &ObjectName) -> bool {
        self.containers.contains_key(id)
    }

    pub(crate) fn has_several_networks(&self, id: &ObjectName) -> bool {
        self.containers.get(id).is_some_and(|container| container.networks.len() > 1)
    }

    /// Whether the pod is a container that must not use the upstreams: it has its own servers for external
    /// names, or its networks are all internal.
    pub(crate) fn is_confined(&self, id: &ObjectName) -> bool {
        self.containers.get(id).is_some_and(|container| {
            container.has_own_dns || container.networks.iter().all(|network| network.is_internal)
        })
    }

    /// Whether both pods are containers, and share no network.
    pub(crate) fn are_apart(&self, one: &ObjectName, other: &ObjectName) -> bool {
        let (Some(one), Some(other)) = (self.containers.get(one), self.containers.get(other))
        else {
            return false;
        };
        !one.networks
            .iter()
            .any(|own| other.networks.iter().any(|theirs| theirs.network == own.network))
    }

    /// Returns the addresses of each container that `client` knows as `NAME` or `NAME.NETWORK`.
    ///
    /// Only the nearest count. Without any ready one the name still resolves, because a health check may
    /// depend on it.
    pub(crate) fn resolve(
        &self,
        client: &ObjectName,
        name: &str,
        unready: &BTreeSet<IpAddr>,
    ) -> Vec<IpAddr> {
        self.resolve_in(self, client, name, unready)
    }

    /// Like [`Self::resolve`], but looks for the name among the `others`.
    pub(crate) fn resolve_in(
        &self,
        others: &Self,
        client: &ObjectName,
        name: &str,
        unready: &BTreeSet<IpAddr>,
    ) -> Vec<IpAddr> {
        let Some(client) = self.containers.get(client) else { return Vec::new() };

        let mut found = Vec::new();
        for (position, Membership { network, .. }) in client.networks.iter().enumerate() {
            let short = name.strip_suffix(&format!(".{}", network.to_ascii_lowercase()));
            let names = short.into_iter().chain([name]);
            let holders =
                names.filter_map(|name| others.named.get(&(network.clone(), name.into())));

            for (id, addresses) in BTreeMap::from_iter(holders.flatten()) {
                let project = others.containers.get(id).and_then(|holder| holder.project.as_ref());
                let distance = Distance {
                    is_foreign: project.is_none() || project != client.project.as_ref(),
                    network: position,
                    is_unready: addresses.iter().any(|address| unready.contains(address)),
                };
                found.push((distance, addresses));
            }
        }

        let nearest = found.iter().map(|(distance, _)| *distance).min();
        let is_foreign = nearest.is_some_and(|distance| distance.is_foreign);
        found.retain(|(distance, _)| distance.is_foreign == is_foreign);

        // As in Docker, a later network provides the family that the first lacks.
        let mut all = Vec::new();
        for is_ipv4 in [true, false] {
            let of_family = found.iter().flat_map(|(distance, addresses)| {
                let own = addresses.iter().filter(|address| address.is_ipv4() == is_ipv4);
                own.map(|address| (*distance, *address))
            });
            let nearest = of_family.clone().map(|(distance, _)| distance).min();
            let kept = of_family.filter(|(distance, _)| Some(*distance) == nearest);
            all.extend(kept.map(|(_, address)| address));
        }
        all
    }

    /// Returns the name of a container's `address`, if it shares a network with `client`.
    pub(crate) fn name_of(
        &self,
        client: &ObjectName,
        id: &ObjectName,
        address: IpAddr,
        runtime: Runtime,
    ) -> Option<String> {
        let own = &self.containers.get(client)?.networks;
        let theirs = self.containers.get(id)?.networks.iter();
        let shared = theirs
            .filter(|theirs| own.iter().any(|own| own.network == theirs.network))
            .min_by_key(|theirs| !theirs.addresses.contains(&address))?;

        let name = shared.aliases.first()?;
        Some(match runtime {
            Runtime::Docker => format!("{name}.{}", shared.network),
            Runtime::Podman => name.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(host: u8) -> ObjectName {
        ObjectName::new("default", format!("c{host}"))
    }

    #[test]
    fn names_follow_networks_projects_and_readiness() {
        let address = |host| IpAddr::from([10, 244, 1, host]);
        let mut names = ContainerNames::default();
        for (host, project, network, alias) in [
            (1, "shop", "shared", "web"),
            (2, "shop", "shared", "db"),
            (3, "shop", "shared", "db"),
            (4, "blog", "shared", "db"),
            (5, "shop", "other", "db"),
            (6, "proxy", "shared", "proxy"),
        ] {
            let aliases = vec![alias.to_owned()];
            let membership =
                Membership { network: network.to_owned(), aliases, ..Membership::default() };
            let mut labels = membership.labels(&id(host).name);
            labels.insert(PROJECT.to_owned(), project.to_owned());
            let pod = PodView {
                id: id(host),
                labels: labels.into_iter().collect(),
                node: None,
                zone: None,
                addresses: [address(host)].into(),
                host_network: false,
                manifest: None,
                attached: true,
            };
            names.set(&id(host), Some(&pod));
        }
        for (client, name, unready, expected) in [
            (1, "db", &[][..], &[2, 3][..]),
            (1, "db.shared", &[2], &[3]),
            (1, "db", &[2, 3], &[2, 3]),
            (1, "c4", &[], &[4]),
            (1, "c5", &[], &[]),
            (6, "db", &[], &[2, 3, 4]),
        ] {
            let found =
                names.resolve(&id(client), name, &unready.iter().copied().map(address).collect());
            assert_eq!(found, Vec::from_iter(expected.iter().copied().map(address)), "{name}");
        }
        let name_of = |other, runtime| names.name_of(&id(1), &id(other), address(other), runtime);
        assert_eq!(name_of(2, Runtime::Docker).as_deref(), Some("c2.shared"));
        assert_eq!(name_of(2, Runtime::Podman).as_deref(), Some("c2"));
        assert_eq!(name_of(5, Runtime::Docker), None);
        (1..=6).for_each(|host| names.set(&id(host), None));
        assert!(names.named.is_empty());
    }
}
