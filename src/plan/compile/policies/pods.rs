//! A snapshot of the pods that policies can apply to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{Authority, ClusterState, LabelSelector, Labels, ObjectName, PodView};
use vswitch::policy::Subject;
use vswitch::service::Protocol;

use super::selectors::NamedPort;
use crate::compile::protocol::protocol_of;
use crate::inputs::membership::labels_by_address;

/// Pods indexed by name and by named port.
#[derive(Debug, Default)]
pub(super) struct Pods {
    by_name: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Pod>>,
    /// Number of pods per port name, protocol and number.
    numbers: BTreeMap<(Arc<str>, Protocol), BTreeMap<u16, usize>>,
    /// Addresses of attached pods whose Pod object has not arrived yet.
    unknown: BTreeMap<ObjectName, Box<[IpAddr]>>,
}

/// The pod attributes that rules depend on.
#[derive(Debug)]
pub(super) struct Pod {
    pub(super) labels: Labels,
    /// See [`labels_by_address`].
    pub(super) address_labels: Vec<(IpAddr, Labels)>,
    pub(super) addresses: Box<[IpAddr]>,
    /// Sorted and deduplicated.
    pub(super) ports: Box<[NamedPort]>,
    /// The pod's table entry; `None` until it is built.
    pub(super) subject: Option<Arc<Subject>>,
    /// The entries that replace it at the addresses of a container with several networks.
    pub(super) by_address: BTreeMap<IpAddr, Arc<Subject>>,
}

/// Whether policies can apply to the pod and its labels are known.
pub(in crate::compile) fn is_policy_subject(state: &ClusterState, view: &PodView) -> bool {
    has_addresses(view) && is_known(state, view)
}

/// Whether a pod owns its addresses. Host-network and finished pods do not.
fn has_addresses(view: &PodView) -> bool {
    !view.host_network && !view.is_finished()
}

/// Whether a pod's labels are known. On Kubernetes they come only from the Pod object; until it
/// arrives, the pod has no identity and its port denies all traffic.
fn is_known(state: &ClusterState, view: &PodView) -> bool {
    view.manifest.is_some()
        || state.config().authority == Authority::Weft
        || state.unnamed_pod(&view.id).is_some()
}

/// Returns the pod that owns an address. In a conflict, an attached pod wins, then the first by
/// name, so all nodes agree. Returns `None` if the winner's labels are unknown, so that it does not
/// inherit the previous owner's identity.
///
/// An unnamed pod owns its addresses unless a Pod object lists one of them.
pub(crate) fn owner(state: &ClusterState, address: IpAddr) -> Option<&Arc<PodView>> {
    let claimant = |address: IpAddr| {
        let claim = state.pods_at(address).filter(|view| has_addresses(view));
        claim.min_by_key(|view| (!view.attached, &view.id))
    };
    let of_unnamed = || {
        let unnamed = state.unnamed_pod_at(address)?;
        let mut claimants = unnamed.addresses.iter().copied().filter_map(claimant);
        claimants.find(|view| !view.attached).or(Some(unnamed))
    };

    claimant(address).or_else(of_unnamed).filter(|view| is_known(state, view))
}

impl Pod {
    /// Whether `selector` applies at any of the pod's addresses.
    pub(super) fn is_selected_by(&self, selector: &LabelSelector) -> bool {
        selector.selects(&self.labels)
            || self.address_labels.iter().any(|(_, labels)| selector.selects(labels))
    }

    pub(super) fn subject_at(&self, address: IpAddr) -> Option<&Arc<Subject>> {
        self.by_address.get(&address).or(self.subject.as_ref())
    }

    pub(super) fn of(view: &PodView) -> Self {
        let named = view.ports().iter().filter(|port| !port.name.is_empty());
        let named = named.map(|port| NamedPort {
            name: Arc::clone(&port.name),
            protocol: protocol_of(port.protocol),
            number: port.port,
        });
        Self {
            labels: view.labels.clone(),
            address_labels: labels_by_address(&view.labels, &view.addresses),
            addresses: view.addresses.clone(),
            ports: named.collect::<BTreeSet<_>>().into_iter().collect(),
            subject: None,
            by_address: BTreeMap::new(),
        }
    }
}

impl Pods {
    pub(super) fn get(&self, id: &ObjectName) -> Option<&Pod> {
        self.by_name.get(&id.namespace)?.get(&id.name)
    }

    pub(super) fn get_mut(&mut self, id: &ObjectName) -> Option<&mut Pod> {
        self.by_name.get_mut(&id.namespace)?.get_mut(&id.name)
    }

    /// Tracks the addresses of a pod while its labels are unknown. Returns the addresses whose
    /// status may have changed.
    pub(super) fn set_unknown(
        &mut self,
        state: &ClusterState,
        id: &ObjectName,
        view: Option<&PodView>,
    ) -> Vec<IpAddr> {
        let unknown = view.filter(|view| has_addresses(view) && !is_known(state, view));
        let after = unknown.map(|view| view.addresses.clone());
        let before = match after.clone() {
            Some(addresses) => self.unknown.insert(id.clone(), addresses),
            None => self.unknown.remove(id),
        };
        if before == after {
            return Vec::new();
        }
        before.into_iter().chain(after).flatten().collect()
    }

    /// Replaces or removes a pod and returns the previous entry. Port names whose set of numbers
    /// changed are added to `names`.
    pub(super) fn set(
        &mut self,
        id: &ObjectName,
        pod: Option<Pod>,
        names: &mut BTreeSet<Arc<str>>,
    ) -> Option<Pod> {
        for port in pod.iter().flat_map(|pod| &pod.ports) {
            let numbers = self.numbers.entry((Arc::clone(&port.name), port.protocol)).or_default();
            let count = numbers.entry(port.number).or_default();
            *count += 1;
            if *count == 1 {
                names.insert(Arc::clone(&port.name));
            }
        }
        let before = match pod {
            Some(pod) => {
                let pods = self.by_name.entry(Arc::clone(&id.namespace)).or_default();
                pods.insert(Arc::clone(&id.name), pod)
            }
            None => self.by_name.get_mut(&id.namespace).and_then(|pods| pods.remove(&id.name)),
        };
        if self.by_name.get(&id.namespace).is_some_and(BTreeMap::is_empty) {
            self.by_name.remove(&id.namespace);
        }
        for port in before.iter().flat_map(|pod| &pod.ports) {
            let key = (Arc::clone(&port.name), port.protocol);
            let Some(numbers) = self.numbers.get_mut(&key) else { continue };
            let Some(count) = numbers.get_mut(&port.number) else { continue };
            *count -= 1;
            if *count == 0 {
                numbers.remove(&port.number);
                names.insert(Arc::clone(&port.name));
            }
            if numbers.is_empty() {
                self.numbers.remove(&key);
            }
        }
        before
    }

    /// The namespaces that have pods.
    pub(super) fn namespaces(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_name.keys()
    }

    /// The pods of a namespace.
    pub(super) fn of_namespace(&self, namespace: &str) -> impl Iterator<Item = (&Arc<str>, &Pod)> {
        self.by_name.get(namespace).into_iter().flatten()
    }

    /// All pods with their namespaces and names.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>, &Pod)> {
        self.by_name.iter().flat_map(|(namespace, pods)| {
            pods.iter().map(move |(name, pod)| (namespace, name, pod))
        })
    }

    /// Returns the distinct ports that pods declare under `name`.
    pub(super) fn numbers(&self, name: &Arc<str>, protocol: Option<Protocol>) -> Vec<NamedPort> {
        let protocols = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter();
        let protocols = protocols.filter(|one| protocol.is_none_or(|wanted| wanted == *one));
        let mut found = Vec::new();
        for protocol in protocols {
            let numbers = self.numbers.get(&(Arc::clone(name), protocol));
            let numbers = numbers.into_iter().flat_map(BTreeMap::keys);
            found.extend(numbers.map(|number| NamedPort {
                name: Arc::clone(name),
                protocol,
                number: *number,
            }));
        }
        found
    }

    /// Returns every address of the pods that declare `port`.
    pub(super) fn addresses_with<'p>(
        &'p self,
        port: &'p NamedPort,
    ) -> impl Iterator<Item = (ObjectName, IpAddr)> + 'p {
        let having = self.all().filter(|(_, _, pod)| pod.ports.binary_search(port).is_ok());
        having.flat_map(|(namespace, name, pod)| {
            let id = ObjectName::new(Arc::clone(namespace), Arc::clone(name));
            pod.addresses.iter().map(move |address| (id.clone(), *address))
        })
    }

    /// Returns the number of pods.
    pub(super) fn len(&self) -> usize {
        self.by_name.values().map(BTreeMap::len).sum()
    }
}
