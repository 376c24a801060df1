//! Manifests, named pods, and helpers for testing Services, policies and DNS.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use conf::cluster::parse::parse;
use conf::cluster::{Change, ClusterState};
use conf::source::Directory;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

use super::cluster::Cluster;
use super::objects;
use super::place::{Node, Pod};

const STEP: Duration = Duration::from_millis(1);
/// Long enough for neighbor discovery and one retransmission.
const PATIENCE: Duration = Duration::from_secs(4);
const DNS_CLIENT_PORT: u16 = 5353;

/// The errors in manifests, one per line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ManifestError(String);

impl Cluster {
    /// Replaces the cluster's objects with those in `yaml`, on all nodes at once.
    ///
    /// # Errors
    /// Fails, and changes nothing, if an object is invalid.
    pub fn set_manifests(&mut self, yaml: &str) -> Result<(), ManifestError> {
        let (mut directory, mut state) =
            (Directory::new(), ClusterState::new(objects::config(self.pod_ranges()).allocation()));
        let new = directory.set_file("manifests", parse(yaml));
        state.apply(new.clone());
        let errors = Vec::from_iter(directory.refused(&state).iter().map(ToString::to_string));
        if !errors.is_empty() {
            return Err(ManifestError(errors.join("\n")));
        }
        let old = self.manifests.replace(new.clone()).into_iter().flatten();
        let removed = old.filter_map(|change| {
            if let Change::Set(object) = change { Some(Change::Remove(object.key())) } else { None }
        });
        let changes = Vec::from_iter(removed.chain(new));
        for machine in &mut self.machines {
            machine.apply_objects(changes.clone(), self.underlay.clock.now());
        }
        Ok(())
    }

    /// Adds a pod that Services and policies can select, and runs until the reachable nodes know it.
    /// `name` is `NAMESPACE/NAME`, or a name in the namespace `default`.
    ///
    /// # Panics
    /// If the name or a label is invalid, and as [`Cluster::add_pod`].
    pub fn add_named_pod(&mut self, node: Node, name: &str, labels: &[(&str, &str)]) -> Pod {
        let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
        let pod = self.add_pod(node);
        let named = overlay::pods::Pod {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: None,
            addresses: self.addresses(pod.into()),
            labels: labels
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            host_network: false,
        };
        let (machine, port) = self.locate(pod.into());
        self.machines[machine].name_pod(port, named, self.underlay.clock.now());
        self.run_until(PATIENCE, |cluster| {
            let mut maps = cluster.machines.iter().filter_map(|machine| machine.gossip());
            maps.all(|gossip| gossip.pods().by_name(namespace, name).next().is_some())
        });
        pod
    }

    /// Sends a DNS query for a fully qualified name, and returns its IPv4 addresses.
    ///
    /// # Panics
    /// If `name` is not a DNS name.
    pub fn resolve(&mut self, from: Pod, name: &str) -> Vec<IpAddr> {
        let mut query = Message::query();
        query.metadata.id = 1;
        let name =
            Name::from_utf8(format!("{}.", name.trim_end_matches('.'))).expect("the name is valid");
        query.add_query(Query::query(name, RecordType::A));
        let server = SocketAddr::new(objects::config(self.pod_ranges()).dns.addresses[0], 53);
        let socket = self.host(from).udp_bind(DNS_CLIENT_PORT);
        self.host(from).udp_send(socket, server, &query.to_vec().expect("a query can be encoded"));
        let response = self.poll(|cluster| cluster.host(from).udp_receive(socket));
        self.host(from).udp_close(socket);
        let answers = response
            .and_then(|(_, bytes)| Message::from_vec(&bytes).ok())
            .map(|message| message.answers);
        answers.into_iter().flatten().filter_map(|record| record.data.ip_addr()).collect()
    }

    /// Opens a TCP connection to `to` while every pod listens on `port`. Returns the pod that
    /// accepted it, or `None` if it was refused or timed out.
    pub fn connect(&mut self, from: Pod, to: impl Into<SocketAddr>, port: u16) -> Option<Pod> {
        let servers = Vec::from_iter(
            self.pods().into_iter().map(|pod| (pod, self.host(pod).tcp_listen(port))),
        );
        let client = self.host(from).tcp_connect(to.into());
        let accepted = self.poll(|cluster| {
            let server =
                servers.iter().find(|(pod, socket)| cluster.host(*pod).tcp_is_connected(*socket));
            (server.is_some() || cluster.host(from).tcp_is_closed(client))
                .then(|| server.map(|(pod, _)| *pod))
        });
        for (pod, socket) in servers.into_iter().chain([(from, client)]) {
            self.host(pod).tcp_close(socket);
        }
        self.run_for(STEP);
        accepted.flatten()
    }

    fn poll<T>(&mut self, mut check: impl FnMut(&mut Self) -> Option<T>) -> Option<T> {
        let end = self.elapsed() + PATIENCE;
        while self.elapsed() < end {
            self.run_for(STEP);
            if let Some(value) = check(self) {
                return Some(value);
            }
        }
        None
    }
}
