//! The reachability matrix of all ordered pairs of pods.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::PodView;
use serde::{Deserialize, Serialize};
use vswitch::policy::Traffic;
use vswitch::service::Protocol;

use super::{Evaluator, addresses_of};

/// Maximum number of pods in a matrix (four million pairs).
pub const PODS_MAX: usize = 2000;

/// The traffic to test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    /// The protocol; `None` for one without ports, such as ICMP.
    pub protocol: Option<Protocol>,
    /// The destination port.
    pub port: ProbePort,
}

/// A destination port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbePort {
    /// A port number.
    Number(u16),
    /// A container port name. A pod without that port counts as unreachable.
    Name(String),
}

/// Reachability by source and then destination, both as `namespace/name`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Matrix(pub BTreeMap<String, BTreeMap<String, bool>>);

impl ProbePort {
    /// Parses a port number, treating any other text as a name.
    pub fn parse(text: &str) -> Self {
        text.parse().map_or_else(|_| Self::Name(text.to_owned()), Self::Number)
    }
}

impl fmt::Display for ProbePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(port) => write!(f, "{port}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

impl Probe {
    /// Resolves the probe for a destination pod. Empty if the pod lacks the named port.
    pub fn traffic(&self, to: &PodView) -> Vec<Traffic> {
        let Some(protocol) = self.protocol else { return vec![Traffic::Portless] };
        match &self.port {
            ProbePort::Number(port) => vec![Traffic::Port { protocol, port: *port }],
            ProbePort::Name(name) => {
                let ports = to.ports().iter().filter(|port| {
                    port.name.as_ref() == name.as_str()
                        && crate::compile::policies::protocol_of(port.protocol) == protocol
                });
                ports.map(|port| Traffic::Port { protocol, port: port.port }).collect()
            }
        }
    }
}

impl Evaluator {
    /// Whether `from` may reach `to` in every IP family they share. `None` if they share none.
    pub fn reaches(&self, from: &PodView, to: &PodView, probe: &Probe) -> Option<bool> {
        if from.id == to.id {
            return Some(!probe.traffic(to).is_empty());
        }
        let addresses = addresses_of(from, to);
        let traffic = probe.traffic(to);
        let passes = |(from, to): &(IpAddr, IpAddr)| {
            traffic.iter().all(|traffic| self.judge(*from, *to, *traffic).passes())
        };
        let all = !traffic.is_empty() && addresses.iter().all(passes);
        (!addresses.is_empty()).then_some(all)
    }

    /// Computes the matrix for all pods.
    ///
    /// # Errors
    /// When there are more than [`PODS_MAX`] pods.
    pub fn matrix(&self, probe: &Probe) -> Result<Matrix, String> {
        let pods: Vec<&Arc<PodView>> = self.pods().collect();
        if pods.len() > PODS_MAX {
            return Err(format!(
                "{} pods exceed the matrix limit of {PODS_MAX}; use `weft explain` instead",
                pods.len()
            ));
        }
        let row = |from: &Arc<PodView>| {
            let reaches =
                |to: &&Arc<PodView>| Some((to.id.to_string(), self.reaches(from, to, probe)?));
            pods.iter().filter_map(reaches).collect()
        };
        Ok(Matrix(pods.iter().map(|from| (from.id.to_string(), row(from))).collect()))
    }
}
