//! The pods that have a fixed source address for external traffic, and the path of that traffic.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::fast::RandomState;
use ipnetwork::IpNetwork;

use super::{Gate, Route, Tables, TablesBuilder};
use crate::policy::{Enforcement, PolicyTableBuilder};

/// A policy generation that no compiled table reaches. Flows need one to skip the policy stage.
const UNENFORCED_GENERATION: u64 = u32::MAX as u64 - 1;

/// Where the external traffic of a selected pod goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EgressPath {
    /// To the host, which holds the address and applies SNAT.
    Host,
    /// Through the tunnel to the holder, which has this underlay address.
    Node(IpAddr),
    /// Nowhere for now, because no node holds the address.
    NoHolder,
    /// Nowhere for now, because the pod's labels are not known yet.
    Pending,
    /// Nowhere, because there is no address of this family. The pod gets an ICMP error.
    NoAddress,
}

/// The rules of the local pods, and of the pods whose address this node holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EgressTable {
    rules: Vec<(Vec<IpNetwork>, EgressPath)>,
    /// The indexes of the rules for each address of a pod. The first match applies.
    by_pod: HashMap<IpAddr, Vec<usize>, RandomState>,
    /// The addresses of nodes.
    exempt: HashSet<IpAddr, RandomState>,
}

impl EgressTable {
    /// Creates a table whose rules do not apply to the `exempt` destinations.
    pub fn new(exempt: impl IntoIterator<Item = IpAddr>) -> Self {
        Self { exempt: exempt.into_iter().collect(), ..Self::default() }
    }

    /// Appends a rule for the traffic from `pods` to `destinations`.
    pub fn push(&mut self, pods: &BTreeSet<IpAddr>, destinations: &[IpNetwork], path: EgressPath) {
        for pod in pods {
            self.by_pod.entry(*pod).or_default().push(self.rules.len());
        }
        self.rules.push((destinations.to_vec(), path));
    }

    fn rules(&self, pod: IpAddr) -> impl Iterator<Item = &(Vec<IpNetwork>, EgressPath)> {
        self.by_pod.get(&pod).into_iter().flatten().filter_map(|ix| self.rules.get(*ix))
    }
}

impl TablesBuilder {
    /// Sets the egress addresses. The connections of their pods are tracked, because replies to
    /// external clients are exempt.
    pub fn egress(&mut self, egress: Arc<EgressTable>) -> &mut Self {
        self.tables.egress = egress;
        self
    }

    pub(super) fn gate_egress_pods(&mut self) {
        let Tables { egress, ports, policies, .. } = &mut self.tables;
        if egress.by_pod.is_empty() {
            return;
        }

        for port in ports.iter_mut().flatten() {
            if port.entry.addresses.iter().any(|address| egress.by_pod.contains_key(address)) {
                port.gate = port.gate.and(Gate::STEERED);
            }
        }
        if policies.enforcement() == Enforcement::Off {
            let off = PolicyTableBuilder::new(Enforcement::Off);
            *policies = Arc::new(off.build(UNENFORCED_GENERATION));
        }
    }
}

impl Tables {
    /// Whether an egress address applies to any destination of `pod`.
    pub fn has_egress_rules(&self, pod: IpAddr) -> bool {
        self.egress.by_pod.contains_key(&pod)
    }

    /// The paths of all rules of `pod`.
    pub(crate) fn egress_paths(&self, pod: IpAddr) -> impl Iterator<Item = EgressPath> {
        self.egress.rules(pod).map(|(_, path)| *path)
    }

    /// The path of a connection that `pod` opens, if an egress address applies to it.
    pub fn egress_path(&self, pod: IpAddr, destination: IpAddr) -> Option<EgressPath> {
        let mut rules = self.egress.rules(pod);
        let (_, path) =
            rules.find(|(all, _)| all.iter().any(|range| range.contains(destination)))?;
        // Another node cannot know all addresses of this host, so it sends their traffic here.
        let is_local = matches!(self.route(pod), Route::Port(_));
        let is_exempt = self.route(destination) != Route::Outside
            || self.egress.exempt.contains(&destination)
            || matches!(destination, IpAddr::V4(v4) if v4.is_link_local())
            || (is_local && (self.is_host_address(destination) || self.is_own(destination)));
        (!is_exempt).then_some(*path)
    }

    /// The underlay address of the first other node that holds an egress address of `pod`. A cache
    /// forwards only through that one.
    pub fn first_egress_holder(&self, pod: IpAddr) -> Option<IpAddr> {
        self.egress_paths(pod).find_map(|path| match path {
            EgressPath::Node(holder) => Some(holder),
            EgressPath::Host
            | EgressPath::NoHolder
            | EgressPath::Pending
            | EgressPath::NoAddress => None,
        })
    }
}
