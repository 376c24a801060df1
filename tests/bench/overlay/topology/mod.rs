//! The test topologies: one set of nodes and pods per contestant, differing only in the pod
//! network.
//!
//! ```text
//!   p1  p2            p1  p2       pods, each a network namespace
//!    └┬──┘             └┬──┘       what is measured: kernel bridge + vxlan, Weft, ...
//!     n1 ────────────── n2         two nodes: one veth pair; more: a bridge in a namespace of its own
//! ```
//!
//! The sets exist side by side; an idle one costs nothing.

mod contestant;
mod kernel;
mod nebula;
mod ovs;
mod policies;
mod service;
mod ufw;
mod weft;
mod wireguard;

use std::any::Any;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result};
use lab::{Family, Interrupt, Lab, LabConfig, Labs, Namespace, Plan, ProcessId, address_of};
use rustix::process::Signal;

use super::tools;
use super::wire::Wire;

pub(crate) use contestant::Contestant;
pub(crate) use service::{Frontend, Service, add_many_services};

/// A node's device on the wire.
pub(crate) const LINK: &str = "eth0";

/// The size of a topology.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    /// The number of nodes.
    pub(crate) nodes: u8,
    /// The number of pods per node.
    pub(crate) pods_per_node: u8,
}

/// A source or destination of traffic.
#[derive(Debug, Clone)]
pub(crate) struct Pod {
    /// Its network namespace.
    pub(crate) namespace: Namespace,
    /// Its addresses.
    pub(crate) addresses: Vec<IpAddr>,
}

impl Pod {
    /// Returns the pod's address in one IP family.
    pub(crate) fn address(&self, family: Family) -> Result<IpAddr> {
        address_of(&self.addresses, family).with_context(|| {
            format!("the pod has no {family:?} address, only {:?}", self.addresses)
        })
    }
}

/// A contestant's nodes and connected pods. Dropping it removes them.
#[derive(Debug)]
pub(crate) struct Stage {
    pub(crate) contestant: Contestant,
    /// A host outside the cluster, on another link of the first node.
    pub(crate) external: Pod,
    ground: Ground,
}

impl Stage {
    /// Builds the stage. The calling thread must outlive it, because its processes end with the
    /// thread.
    pub(crate) fn build(
        contestant: Contestant,
        wire: Wire,
        layout: Layout,
        site: &Site,
    ) -> Result<Self> {
        let what = || format!("building {contestant} on wire {}", wire.name());
        let mut ground = Ground::lay(contestant, wire, layout, site).with_context(what)?;
        if site.has_ufw {
            ufw::enable(&ground).with_context(what)?;
        }
        contestant.join_pods(&mut ground, &site.interrupt).with_context(what)?;
        Ok(Self { external: ground.add_external_host().with_context(what)?, contestant, ground })
    }

    /// The pods of the node with this index.
    pub(crate) fn pods(&self, node: usize) -> &[Pod] {
        self.ground.pods.get(node).map_or(&[], Vec::as_slice)
    }

    /// The namespace of the node with this index.
    pub(crate) fn node(&self, node: usize) -> Result<Namespace> {
        self.ground.node(node)
    }

    /// Returns the stage's lab.
    pub(crate) fn lab(&self) -> &Lab {
        &self.ground.lab
    }

    /// Removes the stage.
    pub(crate) fn down(self) -> Result<()> {
        let Ground { lab, daemons, .. } = self.ground;
        drop(daemons);
        lab.down()
    }
}

/// The settings shared by all stages.
#[derive(Debug)]
pub(crate) struct Site {
    /// The parent directory of the labs.
    pub(crate) labs: Labs,
    /// Set to stop the run.
    pub(crate) interrupt: Interrupt,
    /// The binary of another build.
    pub(crate) other_weft: Option<PathBuf>,
    /// Text for the `weft.toml` of every node.
    pub(crate) weft_extra: String,
    /// Whether the nodes have ufw's rules.
    pub(crate) has_ufw: bool,
}

/// Connected nodes, and the resources that a contestant adds to them.
#[derive(Debug)]
struct Ground {
    /// Other programs, which stop when dropped. That must happen before their namespaces are removed.
    daemons: Vec<Box<dyn Any>>,
    lab: Lab,
    wire: Wire,
    layout: Layout,
    pods: Vec<Vec<Pod>>,
}

impl Ground {
    /// Creates the underlay and nodes without daemons.
    fn lay(contestant: Contestant, wire: Wire, layout: Layout, site: &Site) -> Result<Self> {
        let is_over_v4 = contestant == Contestant::WeftOverV4;
        let underlay = if is_over_v4 { Family::V4 } else { wire.underlay() };
        let own = PathBuf::from(env!("CARGO_BIN_EXE_weft"));
        let other = site.other_weft.clone().filter(|_| contestant.is_other_build());
        let program = other.unwrap_or(own);
        let name = format!("{LAB_PREFIX}{}-{contestant}", std::process::id());
        let config = LabConfig {
            nodes: layout.nodes,
            pods_per_node: layout.pods_per_node,
            underlay,
            underlay_mtu: wire.mtu(),
            extra: site.weft_extra.clone() + &contestant.data_path(),
            program: Some(program),
            ..LabConfig::new(name)
        };
        let mut lab = Lab::create(&site.labs, config, site.interrupt.clone(), None)?;
        for _ in 0..layout.nodes {
            lab.add_idle_node()?;
        }
        let ground = Self { daemons: Vec::new(), lab, wire, layout, pods: Vec::new() };
        if layout.nodes == 2 {
            ground.join_directly()?;
        }
        ground.prepare_wires()?;
        Ok(ground)
    }

    /// Puts one veth pair between two nodes in place of the bridge.
    fn join_directly(&self) -> Result<()> {
        let (one, other) = (self.node(0)?, self.node(1)?);
        for namespace in [&one, &other] {
            tools::ip(namespace, &format!("link del {LINK}\n"))?;
        }
        let (mtu, path) = (self.wire.mtu(), other.path().display());
        let pair = format!(
            "link add {LINK} mtu {mtu} type veth peer name {LINK} mtu {mtu} netns {path}\n"
        );
        tools::ip(&one, &pair)?;
        for (node, namespace) in self.lab.nodes().iter().zip([&one, &other]) {
            let (v4, v6) =
                (Plan::node(Family::V4, node.number), Plan::node(Family::V6, node.number));
            let addresses = format!(
                "link set {LINK} up\naddress add {v4} dev {LINK}\naddress add {v6} dev {LINK} nodad\n"
            );
            tools::ip(namespace, &addresses)?;
        }
        Ok(())
    }

    fn add_external_host(&self) -> Result<Pod> {
        let (node, namespace) =
            (self.node(0)?, Namespace::create(self.lab.dir().join("ns/external"))?);
        let link = format!(
            "link add eth1 up type veth peer name eth0 netns {}",
            namespace.path().display()
        );
        tools::ip(&node, &format!("{link}\naddress add 198.18.0.1/24 dev eth1\n"))?;
        tools::ip(
            &namespace,
            "link set eth0 up\naddress add 198.18.0.2/24 dev eth0\nroute add default via 198.18.0.1\n",
        )?;
        kernel::forget_reset_connections(&node)?;
        Ok(Pod { namespace, addresses: vec![[198, 18, 0, 2].into()] })
    }

    fn prepare_wires(&self) -> Result<()> {
        for (ix, node) in self.lab.nodes().iter().enumerate() {
            self.wire.prepare(&self.node(ix)?, LINK)?;
            if self.layout.nodes > 2 {
                // The other end is a port of the bridge between the nodes.
                self.wire.prepare(&self.lab.namespace(lab::UNDERLAY)?, &node.name)?;
            }
        }
        Ok(())
    }

    fn node(&self, ix: usize) -> Result<Namespace> {
        let node = self.lab.nodes().get(ix).with_context(|| format!("there is no node {ix}"))?;
        self.lab.namespace(&node.name)
    }

    /// The underlay address of a node.
    fn underlay(&self, ix: usize) -> Result<IpAddr> {
        let node = self.lab.nodes().get(ix).with_context(|| format!("there is no node {ix}"))?;
        Ok(node.underlay)
    }

    /// Creates the namespace of a manually attached pod. It is removed with the lab.
    fn make_pod(&mut self, node: usize, addresses: Vec<IpAddr>) -> Result<Pod> {
        if self.pods.len() <= node {
            self.pods.resize_with(node + 1, Vec::new);
        }
        let name = format!("{}-p{}", self.lab.nodes()[node].name, self.pods[node].len() + 1);
        let namespace = Namespace::create(self.lab.dir().join("ns").join(&name))
            .with_context(|| format!("creating the namespace of pod {name}"))?;
        tools::ip(&namespace, "link set lo up\n")?;
        let pod = Pod { namespace, addresses };
        self.pods[node].push(pod.clone());
        Ok(pod)
    }
}

/// A process that is stopped when this is dropped.
#[derive(Debug)]
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited. One that does not stop is killed and leaves its
        // files.
        if let Ok(id) = ProcessId::of(self.0.id())
            && id.signal(Signal::TERM).is_ok()
        {
            let _ = id.wait_for_end(STOP_LIMIT);
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Removes the leftovers of benchmarks that were killed before they could clean up.
pub(crate) fn remove_abandoned(labs: &Labs) -> Result<()> {
    for name in labs.names()?.iter().filter(|name| name.starts_with(LAB_PREFIX)) {
        if labs.read(name).is_ok_and(|state| state.is_abandoned()) {
            Lab::remove(labs, name)?;
        }
    }
    Ok(())
}

/// Bytes that VXLAN over IPv4 adds: inner Ethernet, VXLAN, UDP, IPv4 (RFC 7348 §5).
const VXLAN_OVERHEAD: u16 = 50;

/// How long a process may take to stop before it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(2);

/// The prefix of the lab names.
const LAB_PREFIX: &str = "bench-";
