//! The state of a cluster in virtual time.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use model::cluster::{Cluster, Node, Site};
use model::judge::Judge;
use model_drivers::addresses::Addresses;
use rand::rngs::StdRng;
use serde_json::Value;

use crate::daemon::{Daemon, Published};
use crate::machine::Machine;
use crate::nat::Nat;
use crate::probes::Sockets;

pub(crate) struct Datagram {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) bytes: Vec<u8>,
}

pub(crate) struct Simulation {
    pub(crate) cluster: Cluster,
    pub(crate) judge: Judge,
    pub(crate) addresses: Addresses,
    pub(crate) machines: BTreeMap<Node, Machine>,
    pub(crate) daemons: BTreeMap<Node, Daemon>,
    pub(crate) routers: BTreeMap<Site, Nat>,
    /// The node that has last answered ARP for each announced address.
    pub(crate) announced: BTreeMap<IpAddr, Node>,
    pub(crate) sockets: Sockets,
    pub(crate) random: StdRng,
    pub(crate) now: Instant,
    pub(crate) steps: u32,
    pub(crate) in_flight: Vec<Datagram>,
    pub(crate) published: Published,
    /// The contents of the published files.
    pub(crate) objects: BTreeMap<String, Value>,
    /// The step in which each daemon reads them.
    pub(crate) read_at: BTreeMap<Node, u32>,
}
