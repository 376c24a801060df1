//! Offline network policy analysis: reachability, explanations and diffs.
//!
//! Results come from [`evaluate`] and the rules compiled by [`PolicyTables`]. The switch uses the same
//! code, so the two cannot disagree.

pub mod diff;
pub mod expect;
pub mod explain;
pub mod matrix;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use conf::NodeConfig;
use conf::cluster::parse::Workload;
use conf::cluster::{Change, ClusterState, Object, ObjectName, Pod, PodView};
use conf::source::{self, Listing};
use ipnetwork::IpNetwork;
use vswitch::policy::{PolicyVerdict, Question, Traffic, evaluate};

use crate::compile::policies::{Mode, PolicyTables, Scope};

/// A cluster state with its compiled policy rules.
#[derive(Debug)]
pub struct Evaluator {
    state: ClusterState,
    tables: PolicyTables,
}

impl Evaluator {
    /// Compiles the rules for the pods in `scope`, with enforcement on.
    pub fn new(state: ClusterState, scope: Scope) -> Self {
        let tables = PolicyTables::of(&state, scope);
        Self { state, tables }
    }

    /// Like [`Self::new`], but with an explicit mode such as audit.
    pub fn with_mode(state: ClusterState, scope: Scope, mode: Mode) -> Self {
        let mut tables = PolicyTables::new(scope, mode);
        tables.apply_all(&state);
        Self { state, tables }
    }

    /// Returns the cluster state.
    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    /// Returns the compiled rules.
    pub fn tables(&self) -> &PolicyTables {
        &self.tables
    }

    /// Evaluates the policies for traffic from `from` to `to`.
    pub fn judge(&self, from: IpAddr, to: IpAddr, traffic: Traffic) -> PolicyVerdict<'_> {
        let is_own_node = is_own_node(&self.state, from, to);
        evaluate(self.tables.table(), &Question { from, to, traffic, is_own_node })
    }

    /// Returns the unfinished pods that have an address, sorted by namespace and name. This
    /// includes host-network pods, which use the node's address and are not subject to policies.
    pub fn pods(&self) -> impl Iterator<Item = &Arc<PodView>> {
        let has_address = |view: &&Arc<PodView>| !view.is_finished() && !view.addresses.is_empty();
        self.state.pods().filter(has_address)
    }
}

/// Whether one address is a pod's and the other belongs to that pod's node.
pub fn is_own_node(state: &ClusterState, from: IpAddr, to: IpAddr) -> bool {
    let is_on = |pod: IpAddr, node: IpAddr| {
        let mut pods = state.pods_at(pod).filter(|view| !view.is_finished());
        pods.any(|view| {
            let own = view.node.as_ref().map(|name| state.node_addresses(name));
            own.is_some_and(|own| own.contains(&node))
        })
    };
    is_on(from, to) || is_on(to, from)
}

/// Returns a source and destination address for each family that both pods have.
pub fn addresses_of(from: &PodView, to: &PodView) -> Vec<(IpAddr, IpAddr)> {
    let of = |view: &PodView, is_ipv4| {
        view.addresses.iter().copied().find(|address| address.is_ipv4() == is_ipv4)
    };
    let common = |is_ipv4| of(from, is_ipv4).zip(of(to, is_ipv4));
    [true, false].into_iter().filter_map(common).collect()
}

/// Returns the display name of an address's family.
fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// Manifests loaded for evaluation.
#[derive(Debug)]
pub struct Manifests {
    /// The cluster state that they declare.
    pub state: ClusterState,
    /// The load status of each object.
    pub listing: Listing,
    /// Pods that were assigned a placeholder address because their manifest has none.
    pub stand_ins: Vec<ObjectName>,
}

/// The pods to include in an evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pods {
    /// Only declared pods.
    Declared,
    /// Declared pods plus one per workload (Deployment, CronJob, ...), with the workload's name and
    /// its template's labels and ports. A workload whose pods or owner are declared gets none.
    OfWorkloads,
}

/// Reads a directory of manifests, or one file.
///
/// A pod without an address gets one from the cluster ranges, as it would when running. These
/// addresses are allocated from the top of each range to avoid collisions.
///
/// # Errors
/// If `path` cannot be read.
pub fn read_manifests(path: &Path, config: &NodeConfig, pods: Pods) -> Result<Manifests, String> {
    read(path, config, pods).map(|(manifests, _)| manifests)
}

/// Like [`read_manifests`] with workloads, plus the other replicas of each StatefulSet, which have
/// their own DNS names.
pub fn read_with_replicas(path: &Path, config: &NodeConfig) -> Result<Manifests, String> {
    let (mut manifests, workloads) = read(path, config, Pods::OfWorkloads)?;
    let state = &mut manifests.state;
    let replicas = workloads.iter().flat_map(|workload| workload.replicas().skip(1));
    let replicas = replicas.filter(|pod| state.pod(&pod.id.namespace, &pod.id.name).is_none());
    let replicas: Vec<Change> = replicas.map(set_pod).collect();
    state.apply(replicas);
    manifests.stand_ins.extend(add_all_addresses(state, &config.lease.ranges));
    Ok(manifests)
}

fn read(
    path: &Path,
    config: &NodeConfig,
    pods: Pods,
) -> Result<(Manifests, Vec<Workload>), String> {
    let (directory, mut state, workloads) = source::load_into(path, config.cluster_state())?;
    if pods == Pods::OfWorkloads {
        add_workloads(&workloads, &mut state);
    }
    let stand_ins = add_all_addresses(&mut state, &config.lease.ranges);
    let listing = directory.listing(&state);
    Ok((Manifests { state, listing, stand_ins }, workloads))
}

fn set_pod(pod: Pod) -> Change {
    Change::Set(Object::Pod(Arc::new(pod)))
}

/// Adds a pod for each workload. If the name is taken, the kind is appended: `web-cronjob`.
fn add_workloads(workloads: &[Workload], state: &mut ClusterState) {
    for workload in workloads {
        let pod = workload.pod();
        let ObjectName { namespace, name } = &pod.id;
        let names = [name.to_string(), format!("{name}-{}", workload.kind().to_lowercase())];
        let free = names.into_iter().find(|name| state.pod(namespace, name).is_none());
        let Some(name) = free else { continue };
        let id = ObjectName::new(Arc::clone(namespace), name);
        state.apply([set_pod(Pod { id, ..pod })]);
    }
}

fn add_all_addresses(state: &mut ClusterState, ranges: &[IpNetwork]) -> Vec<ObjectName> {
    [add_addresses(state, ranges), add_host_addresses(state, ranges)].concat()
}

/// Assigns addresses to host-network pods that have none, and returns those pods. An unscheduled
/// pod is placed on the first node with an address. A node without one gets a placeholder from the
/// benchmarking ranges (RFC 2544, RFC 5180) in each family of `ranges`.
fn add_host_addresses(state: &mut ClusterState, ranges: &[IpNetwork]) -> Vec<ObjectName> {
    let first = state.nodes().find(|node| !node.addresses.is_empty());
    let first = first.map(|node| Arc::clone(&node.name));
    let lacking = state
        .pods()
        .filter(|view| view.addresses.is_empty() && view.host_network && !view.is_finished());
    let lacking: Vec<Arc<Pod>> = lacking.filter_map(|view| view.manifest.clone()).collect();
    let mut numbers = BTreeMap::new();
    let mut changes = Vec::new();
    for pod in &lacking {
        if pod.node.is_none() && first.is_some() {
            changes.push(set_pod(Pod { node: first.clone(), ..Pod::clone(pod) }));
            continue;
        }
        let next = u16::try_from(numbers.len() + 1).unwrap_or(u16::MAX);
        let number = *numbers.entry(pod.node.clone()).or_insert(next);
        let [high, low] = number.to_be_bytes();
        let placeholder = |range: &IpNetwork| match range {
            IpNetwork::V4(_) => IpAddr::from([198, 18, high, low]),
            IpNetwork::V6(_) => IpAddr::from([0x2001, 2, 0, 0, 0, 0, 0, number]),
        };
        let addresses = ranges.iter().map(placeholder).collect();
        changes.push(set_pod(Pod { addresses, ..Pod::clone(pod) }));
    }
    state.apply(changes);
    lacking.iter().map(|pod| pod.id.clone()).collect()
}

/// Assigns addresses to pods that have none, and returns those pods.
pub fn add_addresses(state: &mut ClusterState, ranges: &[IpNetwork]) -> Vec<ObjectName> {
    let taken: BTreeSet<IpAddr> = state.pods().flat_map(|view| &view.addresses).copied().collect();
    let lacking = state
        .pods()
        .filter(|view| view.addresses.is_empty() && !view.host_network && !view.is_finished());
    let lacking: Vec<Arc<Pod>> = lacking.filter_map(|view| view.manifest.clone()).collect();
    let mut sources: Vec<_> = ranges
        .iter()
        .map(|range| downwards(*range).filter(|address| !taken.contains(address)))
        .collect();
    let mut changes = Vec::new();
    let mut added = Vec::new();
    for pod in lacking {
        let addresses: Box<[IpAddr]> = sources.iter_mut().filter_map(Iterator::next).collect();
        added.push(pod.id.clone());
        changes.push(set_pod(Pod { addresses, ..(*pod).clone() }));
    }
    state.apply(changes);
    added
}

/// Iterates over a range in descending order, skipping the highest address.
fn downwards(range: IpNetwork) -> Box<dyn Iterator<Item = IpAddr>> {
    match range {
        IpNetwork::V4(range) => {
            let (first, last) = (range.network().to_bits(), range.broadcast().to_bits());
            Box::new((first..last).rev().map(|bits| Ipv4Addr::from_bits(bits).into()))
        }
        IpNetwork::V6(range) => {
            let (first, last) = (range.network().to_bits(), range.broadcast().to_bits());
            Box::new((first..last).rev().map(|bits| Ipv6Addr::from_bits(bits).into()))
        }
    }
}
