//! The lookups in the state of a cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::{ClusterState, NodeEntry};
use crate::cluster::egress::EgressAddress;
use crate::cluster::fact::PodView;
use crate::cluster::labels::{LabelSelector, Labels};
use crate::cluster::linked;
use crate::cluster::object::{EndpointSlice, Namespace, Node, ObjectKind, ObjectName, Secret};
use crate::cluster::policy::{ClusterPolicy, NetworkPolicy};
use crate::cluster::service_map::{ServiceView, Used};

impl ClusterState {
    /// Looks up a Service.
    pub fn service(&self, namespace: &str, name: &str) -> Option<&Arc<ServiceView>> {
        self.services.get(namespace, name)
    }

    /// Iterates over all Services by namespace and name, including rejected ones (see
    /// [`ServiceView::refused`]).
    pub fn services(&self) -> impl Iterator<Item = &Arc<ServiceView>> {
        self.services.iter()
    }

    /// Iterates over the Services in a namespace.
    pub fn services_in(&self, namespace: &str) -> impl Iterator<Item = &Arc<ServiceView>> {
        self.services.in_namespace(namespace)
    }

    /// Looks up a Service by cluster IP.
    pub fn service_at(&self, address: IpAddr) -> Option<&Arc<ServiceView>> {
        let (found, id) =
            self.services_by_address.range((address, ObjectName::new("", ""))..).next()?;
        self.services.find(id).filter(|_| *found == address)
    }

    /// Looks up a pod.
    pub fn pod(&self, namespace: &str, name: &str) -> Option<&Arc<PodView>> {
        self.pods.get(namespace, name)?.view.as_ref()
    }

    /// Iterates over this cluster's pods by namespace and name.
    pub fn pods(&self) -> impl Iterator<Item = &Arc<PodView>> {
        self.pods_with_linked().filter(|pod| linked::cluster_of(&pod.id.namespace).is_none())
    }

    /// The same, with the pods of [linked clusters](linked::namespace).
    pub fn pods_with_linked(&self) -> impl Iterator<Item = &Arc<PodView>> {
        self.pods.iter().filter_map(|entry| entry.view.as_ref())
    }

    /// Iterates over the pods in a namespace.
    pub fn pods_in(&self, namespace: &str) -> impl Iterator<Item = &Arc<PodView>> {
        self.pods.in_namespace(namespace).filter_map(|entry| entry.view.as_ref())
    }

    /// Returns the pods with this address. Only host-network and terminated pods share an address.
    pub fn pods_at(&self, address: IpAddr) -> impl Iterator<Item = &Arc<PodView>> {
        let ids = self.pods_by_address.get(&address).into_iter().flatten();
        ids.filter_map(|id| self.pods.find(id)?.view.as_ref())
    }

    /// Returns the pods in `namespace` that have all of `labels`. An empty set matches every pod.
    pub fn pods_selected<'a>(
        &'a self,
        namespace: &'a str,
        labels: &'a Labels,
    ) -> impl Iterator<Item = &'a PodView> {
        let by_label = self.pods_by_label.get(namespace);
        // Start from the rarest label to minimize the number of candidates.
        let of_pair = |pair| by_label.and_then(|by_label| by_label.get(pair));
        let rarest =
            labels.pairs().iter().map(of_pair).min_by_key(|names| names.map_or(0, BTreeSet::len));
        let everywhere = rarest.is_none().then(|| self.pods_in(namespace));
        let names = rarest.flatten().into_iter().flatten();
        let labelled = names.filter_map(move |name| self.pod(namespace, name));
        labelled
            .filter(|pod| pod.labels.contains_all(labels))
            .chain(everywhere.into_iter().flatten())
            .map(AsRef::as_ref)
    }

    /// Looks up an EndpointSlice.
    pub fn slice(&self, namespace: &str, name: &str) -> Option<&Arc<EndpointSlice>> {
        self.slices.get(namespace, name)
    }

    /// Looks up a Secret.
    pub fn secret(&self, namespace: &str, name: &str) -> Option<&Arc<Secret>> {
        self.secrets.get(namespace, name)
    }

    /// Looks up a NetworkPolicy.
    pub fn network_policy(&self, namespace: &str, name: &str) -> Option<&Arc<NetworkPolicy>> {
        self.network_policies.get(namespace, name)
    }

    /// Iterates over all NetworkPolicies by namespace and name.
    pub fn network_policies(&self) -> impl Iterator<Item = &Arc<NetworkPolicy>> {
        self.network_policies.iter()
    }

    /// Looks up a cluster-scoped policy.
    pub fn cluster_policy(&self, kind: ObjectKind, name: &str) -> Option<&Arc<ClusterPolicy>> {
        self.cluster_policies.get(&(kind, Arc::from(name)))
    }

    /// Iterates over all cluster-scoped policies by kind and name.
    pub fn cluster_policies(&self) -> impl Iterator<Item = &Arc<ClusterPolicy>> {
        self.cluster_policies.values()
    }

    /// Returns the number of fail-closed substitutes for rejected policies.
    pub fn closed_policies(&self) -> usize {
        self.network_policies().filter(|policy| policy.is_closed).count()
            + self.cluster_policies().filter(|policy| policy.is_closed).count()
    }

    /// Looks up a Namespace object.
    pub fn namespace(&self, name: &str) -> Option<&Arc<Namespace>> {
        self.namespaces.get(name)
    }

    /// Iterates over the Namespace objects.
    pub fn namespaces(&self) -> impl Iterator<Item = &Arc<Namespace>> {
        self.namespaces.values().filter(|namespace| linked::cluster_of(&namespace.name).is_none())
    }

    /// Whether a namespace exists: it is declared, contains an object, or is built in.
    pub fn has_namespace(&self, name: &str) -> bool {
        ["default", "kube-system"].contains(&name)
            || self.namespaces.contains_key(name)
            || self.services.has_namespace(name)
            || self.pods.has_namespace(name)
            || self.slices.has_namespace(name)
            || self.secrets.has_namespace(name)
            || self.network_policies.has_namespace(name)
    }

    /// Returns a namespace's labels. An undeclared namespace has only
    /// `kubernetes.io/metadata.name`, which the API server always sets.
    pub fn namespace_labels(&self, name: &str) -> Labels {
        let declared = self.namespaces.get(name).map(|namespace| &namespace.labels);
        let (cluster, name) = linked::cluster_of(name)
            .map_or((self.cluster_set.name.as_deref(), name), |(cluster, name)| {
                (Some(cluster), name)
            });
        if let (Some(labels), None) = (declared, cluster) {
            return labels.clone();
        }
        let declared =
            declared.into_iter().flat_map(Labels::iter).map(|(key, value)| (&**key, &**value));
        let cluster = cluster.map(|cluster| (linked::CLUSTER, cluster));
        declared.chain([("kubernetes.io/metadata.name", name)]).chain(cluster).collect()
    }

    /// This cluster's name and its linked clusters.
    pub fn cluster_set(&self) -> &linked::ClusterSet {
        &self.cluster_set
    }

    /// Returns the EgressAddresses. Where they overlap, the first applies.
    pub fn egress_addresses(&self) -> &[EgressAddress] {
        &self.egress_addresses
    }

    /// Looks up a Node object.
    pub fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.nodes.get(name)?.object.as_ref()
    }

    /// Iterates over the Node objects.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values().filter_map(|entry| entry.object.as_ref())
    }

    /// Iterates by name over all nodes that have a Node object or are in the cluster map.
    pub fn known_nodes(&self) -> impl Iterator<Item = KnownNode<'_>> {
        self.nodes.iter().map(|(name, entry)| KnownNode {
            name,
            labels: entry.object.as_ref().map(|node| &node.labels).cloned().unwrap_or_default(),
            addresses: entry.addresses(),
        })
    }

    /// Returns the addresses in a node's Node object, falling back to those in the cluster map.
    pub fn node_addresses(&self, name: &str) -> &[IpAddr] {
        self.nodes.get(name).map_or(&[], NodeEntry::addresses)
    }

    /// Returns the other addresses at which pods reach a node's host, such as the first one of its subnet.
    pub fn further_addresses(&self, node: &str) -> impl Iterator<Item = IpAddr> {
        self.further_addresses.get(node).into_iter().flatten().copied()
    }

    /// Returns all addresses of the selected nodes, including the nodes that are down.
    pub fn addresses_of_nodes(&self, selector: &LabelSelector) -> BTreeSet<IpAddr> {
        let none = Labels::default();
        let is_selected =
            |name: &&Arc<str>| selector.selects(self.node(name).map_or(&none, |node| &node.labels));

        let names = self.nodes.keys().chain(self.further_addresses.keys()).filter(is_selected);
        names
            .flat_map(|name| {
                let local = self.local_addresses.get(name).into_iter().flatten();
                self.further_addresses(name)
                    .chain(self.node_addresses(name).iter().chain(local).copied())
            })
            .collect()
    }

    /// Returns the node that has a [further address](Self::further_addresses).
    pub fn node_with_further(&self, address: IpAddr) -> Option<&Arc<str>> {
        self.nodes_by_address.get(&address)
    }

    /// Returns a node's zone.
    pub fn zone_of(&self, node: &str) -> Option<&Arc<str>> {
        self.nodes.get(node)?.zone()
    }

    /// Returns the number of objects of a kind.
    pub fn count(&self, kind: ObjectKind) -> usize {
        match kind {
            ObjectKind::Namespace => self.namespaces().count(),
            ObjectKind::Node => self.nodes().count(),
            ObjectKind::ServiceCidr => self.service_cidrs.len(),
            ObjectKind::Pod => self.pods.iter().filter(|pod| pod.manifest.is_some()).count(),
            ObjectKind::Service => self.services.len(),
            ObjectKind::EndpointSlice => self.slices.len(),
            ObjectKind::EgressAddress => self.egress_addresses.len(),
            ObjectKind::Secret => self.secrets.len(),
            ObjectKind::NetworkPolicy => self.network_policies.len(),
            ObjectKind::ClusterNetworkPolicy
            | ObjectKind::AdminNetworkPolicy
            | ObjectKind::BaselineAdminNetworkPolicy => {
                self.cluster_policies.keys().filter(|(known, _)| *known == kind).count()
            }
        }
    }

    /// Returns the ranges of all ServiceCIDRs, ordered by object name.
    pub fn service_cidrs(&self) -> impl Iterator<Item = IpNetwork> {
        self.service_cidrs.values().flat_map(|cidr| cidr.ranges.iter().copied())
    }

    /// Returns the usage of the address and port pools.
    pub fn used(&self) -> Used {
        self.allocations.used()
    }
}

/// A node that has a Node object, is in the cluster map, or both.
#[derive(Debug, Clone)]
pub struct KnownNode<'s> {
    /// The node name.
    pub name: &'s Arc<str>,
    /// `metadata.labels` of the Node object, or empty without one.
    pub labels: Labels,
    /// The addresses in the Node object, falling back to those in the cluster map.
    pub addresses: &'s [IpAddr],
}
