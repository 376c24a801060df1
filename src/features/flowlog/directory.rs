//! The current pods and Services, under the names that the log's records have.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use objects::cluster::{ClusterState, ServicePort, ServiceView};
use serde::{Deserialize, Serialize};

use crate::model::{Kind, Party};
use crate::names::{pod_at, unnamed};
use crate::workload::of_pod;

/// A pod, and its workload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PodEntry {
    /// Its name without the namespace.
    pub name: Arc<str>,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// Its workload.
    pub workload: Party,
}

/// A port of a Service.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ServiceEntry {
    /// `NAMESPACE/NAME`.
    pub service: String,
    /// The port's name, or else its number.
    pub port_name: String,
    /// Its number.
    pub port: u16,
    /// Its protocol.
    pub protocol: Arc<str>,
    /// Whether clients connect to the endpoints themselves, so that no record names the Service.
    pub is_headless: bool,
    /// Where it leads, whether or not those endpoints are ready.
    pub backends: BTreeSet<Backend>,
}

/// The endpoints of one workload, or one other endpoint.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backend {
    /// The server.
    pub server: Arc<Party>,
    /// Its target port.
    pub port: u16,
}

/// Returns the pods that have an address of their own.
pub fn pods(state: &ClusterState) -> Vec<PodEntry> {
    let pods =
        state.pods_with_linked().filter(|pod| !pod.host_network && !pod.addresses.is_empty());
    let entries = pods.map(|pod| PodEntry {
        name: Arc::clone(&pod.id.name),
        addresses: pod.addresses.to_vec(),
        workload: of_pod(&pod.id, &pod.labels),
    });
    entries.collect()
}

/// Returns the ports of all Services.
pub fn services(state: &ClusterState) -> Vec<ServiceEntry> {
    let mut servers = BTreeMap::new();
    let mut server = |address: IpAddr| {
        let describe = || match pod_at(state, address) {
            Some(pod) => of_pod(&pod.id, &pod.labels),
            None => unnamed(Kind::Address, address),
        };
        Arc::clone(servers.entry(address).or_insert_with(|| Arc::new(describe())))
    };

    let ports =
        state.services().flat_map(|view| view.service.ports.iter().map(move |port| (view, port)));
    ports.map(|(view, port)| entry(view, port, &mut server)).collect()
}

fn entry(
    view: &ServiceView,
    port: &ServicePort,
    server: &mut impl FnMut(IpAddr) -> Arc<Party>,
) -> ServiceEntry {
    let targets = view.endpoints.port(&port.name, port.protocol).into_iter();
    let targets = targets.flat_map(|targets| view.endpoints.of_port(targets));
    let backends =
        targets.map(|(endpoint, port)| Backend { server: server(endpoint.address), port });

    ServiceEntry {
        service: view.service.id.to_string(),
        port_name: if port.name.is_empty() { port.port.to_string() } else { port.name.to_string() },
        port: port.port,
        protocol: port.protocol.to_string().into(),
        is_headless: view.service.is_headless(),
        backends: backends.collect(),
    }
}
