//! The pods and nodes that EgressAddresses select. No I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{Authority, ClusterState, EgressAddress, Labels, PodView};
use overlay::config::overlaps;

use super::policies::{is_policy_subject, owner};

/// The label that names a node. The kubelet sets it, but a host may have no Node object.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// An interface that this node has attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    pub addresses: Vec<IpAddr>,
    /// The namespace of its pod, if the runtime has named one.
    pub namespace: Option<String>,
}

/// The addresses of the pods that concern one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// The local pods that may turn out to be selected, once their labels are known.
    pub pending: BTreeSet<IpAddr>,
    /// The pods of each object, in the order of [`ClusterState::egress_addresses`].
    pub by_object: Vec<BTreeSet<IpAddr>>,
}

impl Selection {
    /// Selects among the `local` pods, and among all pods for the objects that this node holds.
    pub fn new(
        state: &ClusterState,
        local: &[Attached],
        awaiting_object: &BTreeSet<IpAddr>,
        is_held: impl Fn(&EgressAddress) -> bool,
    ) -> Self {
        let objects = state.egress_addresses();
        let mut selection =
            Self { by_object: vec![BTreeSet::new(); objects.len()], ..Self::default() };
        for Attached { addresses, namespace } in local {
            let awaits_object = addresses.iter().any(|address| awaiting_object.contains(address));
            let view = addresses.iter().find_map(|address| owner(state, *address));
            match (
                view.filter(|view| !awaits_object && is_declared(state, &view.id.namespace)),
                namespace,
            ) {
                (Some(view), _) => selection.add(state, view, addresses),
                (None, Some(namespace)) if may_be_selected(state, namespace) => {
                    selection.pending.extend(addresses);
                }
                (None, _) => {}
            }
        }
        for view in
            objects.iter().filter(|object| is_held(object)).flat_map(|object| pods(state, object))
        {
            let is_its = |address: &&IpAddr| {
                owner(state, **address).is_some_and(|owner| Arc::ptr_eq(owner, view))
            };
            selection.add(
                state,
                view,
                &Vec::from_iter(view.addresses.iter().filter(is_its).copied()),
            );
        }
        selection
    }

    fn add(&mut self, state: &ClusterState, view: &PodView, addresses: &[IpAddr]) {
        for (ix, _) in selecting(state, view) {
            self.by_object[ix].extend(addresses);
        }
    }
}

/// Whether a namespace's labels are known. On Kubernetes, its pods may arrive first.
fn is_declared(state: &ClusterState, namespace: &str) -> bool {
    state.config().authority == Authority::Weft || state.namespace(namespace).is_some()
}

fn may_be_selected(state: &ClusterState, namespace: &str) -> bool {
    let labels = state.namespace_labels(namespace);
    let mut objects = state.egress_addresses().iter();
    objects.any(|object| !is_declared(state, namespace) || object.namespaces.selects(&labels))
}

/// Iterates over the objects that select a pod, each with its index.
fn selecting<'s>(
    state: &'s ClusterState,
    view: &'s PodView,
) -> impl Iterator<Item = (usize, &'s EgressAddress)> {
    let namespace = state.namespace_labels(&view.id.namespace);
    let objects = state.egress_addresses().iter().enumerate();
    objects.filter(move |(_, object)| {
        object.pods.selects(&view.labels) && object.namespaces.selects(&namespace)
    })
}

/// Iterates over the pods of all nodes that an object selects.
pub fn pods<'s>(
    state: &'s ClusterState,
    object: &'s EgressAddress,
) -> impl Iterator<Item = &'s Arc<PodView>> {
    // The pods are sorted by namespace.
    let mut last: Option<(&Arc<str>, bool)> = None;
    state.pods().filter(move |view| {
        let namespace = &view.id.namespace;
        last.take_if(|(name, _)| *name != namespace);
        let (_, is_selected) = last.get_or_insert_with(|| {
            (namespace, object.namespaces.selects(&state.namespace_labels(namespace)))
        });
        *is_selected && object.pods.selects(&view.labels) && is_policy_subject(state, view)
    })
}

/// Returns the object that applies to a connection from a pod to an external `destination`.
pub(crate) fn applying(
    state: &ClusterState,
    pod: IpAddr,
    destination: IpAddr,
) -> Option<&EgressAddress> {
    let mut objects = selecting(state, owner(state, pod)?).map(|(_, object)| object);
    objects.find(|object| {
        object
            .destinations_of(destination.is_ipv4())
            .iter()
            .any(|range| range.contains(destination))
    })
}

/// Describes an older object that takes some of the traffic of `object`.
pub fn overlap(state: &ClusterState, object: &EgressAddress) -> Option<String> {
    let shares_destinations = |older: &EgressAddress| {
        [true, false].into_iter().any(|is_ipv4| {
            let own = object.destinations_of(is_ipv4);
            older
                .destinations_of(is_ipv4)
                .iter()
                .any(|range| own.iter().any(|other| overlaps(*range, *other)))
        })
    };
    let older = state.egress_addresses().iter().take_while(|older| older.name != object.name);
    let rivals = BTreeSet::from_iter(
        older.filter(|older| shares_destinations(older)).map(|older| &older.name),
    );
    if rivals.is_empty() {
        return None;
    }
    pods(state, object).find_map(|view| {
        let (_, older) = selecting(state, view).find(|(_, older)| rivals.contains(&older.name))?;
        Some(format!(
            "EgressAddress {} also selects pod {}, and takes precedence for its destinations",
            older.name, view.id
        ))
    })
}

/// Returns the labels that a `nodeSelector` is matched against.
pub fn node_labels(state: &ClusterState, name: &str) -> Labels {
    let declared = state.node(name).into_iter().flat_map(|node| node.labels.iter());
    // The last value of a key counts.
    [(HOSTNAME.into(), name.into())]
        .into_iter()
        .chain(declared.map(|(key, value)| (Arc::clone(key), Arc::clone(value))))
        .collect()
}

#[cfg(test)]
mod tests {
    use conf::cluster::ServiceConfig;

    use super::*;

    #[test]
    fn pods_wait_for_their_labels_and_the_holder_knows_those_of_other_nodes() {
        let namespace = |name| {
            format!(
                "{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}, labels: {{team: {name}}}}}}}"
            )
        };
        let pod = |namespace, last: u8| {
            format!(
                "{{apiVersion: v1, kind: Pod, metadata: {{name: p{last}, namespace: {namespace}}}, \
                 spec: {{containers: [{{name: c, image: c}}]}}, status: {{podIP: 10.244.0.{last}}}}}"
            )
        };
        let object = "{apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {name: a}, \
                      spec: {addresses: [192.0.2.1], namespaceSelector: {matchLabels: {team: a}}}}";
        let text = [
            namespace("a"),
            namespace("b"),
            pod("a", 1),
            pod("a", 2),
            pod("b", 3),
            pod("late", 4),
            object.into(),
        ];
        let config = ServiceConfig { authority: Authority::Kubernetes, ..ServiceConfig::default() };
        let mut state = ClusterState::new(config);
        let accepted = conf::cluster::parse::parse(&text.join("\n---\n")).accepted;
        state.apply(accepted.into_iter().map(|found| conf::cluster::Change::Set(found.object)));

        let set = |lasts: &[u8]| {
            BTreeSet::from_iter(lasts.iter().map(|last| IpAddr::from([10, 244, 0, *last])))
        };
        // The pods 5 and 6 have no Pod object yet.
        let local =
            [(1, "a"), (3, "b"), (4, "late"), (5, "a"), (6, "b")].map(|(last, namespace)| {
                Attached {
                    addresses: Vec::from_iter(set(&[last])),
                    namespace: Some(namespace.into()),
                }
            });
        for (is_held, selected) in [(false, set(&[1])), (true, set(&[1, 2]))] {
            let expected = Selection { pending: set(&[4, 5]), by_object: vec![selected] };
            assert_eq!(Selection::new(&state, &local, &set(&[]), |_| is_held), expected);
        }
    }
}
