//! A lab's nodes and the links between them.

use std::fs::{self};
use std::os::unix::fs::symlink;

use anyhow::{Context, Result, bail};

use super::teardown::Errors;
use super::{BRIDGE, Lab, NODE_LINK, UNDERLAY, WORLD};
use crate::clusters::{self, Cluster, Clusters};
use crate::config::{NODES_MAX, Plan};
use crate::names::NAMESPACE;
use crate::namespace::{self, Namespace};
use crate::netlink::{self, End};
use crate::sites::{self, Sites};
use crate::state::NodeState;
use crate::{daemon, hosts};

/// The bridge for partitioned nodes.
const SECOND_BRIDGE: &str = "divided";

impl Lab {
    /// Creates the lab's files, the underlay bridge and router, and the external network.
    pub(super) fn lay_out(&self) -> Result<()> {
        for name in ["ns", "bin", "nodes"] {
            fs::create_dir(self.dir.join(name))?;
        }
        clusters::make_keys(&self.dir, None)?;
        let program = match &self.state.config.program {
            Some(program) => program.clone(),
            None => std::env::current_exe().context("locating the current executable")?,
        };
        for name in ["weft", "weftd", "weft-cni"] {
            symlink(&program, self.dir.join("bin").join(name))?;
        }
        hosts::write_resolv_conf(&self.dir, &self.state.config, NAMESPACE)
            .context("writing pods' resolv.conf")?;
        namespace::make_private(&self.dir.join("ns"))
            .context("mounting the namespace directory")?;
        let mtu = self.state.config.underlay_mtu;
        let underlay = self.make_namespace(UNDERLAY)?;
        netlink::enable_forwarding(&underlay)?;
        netlink::add_bridge(&underlay, BRIDGE, mtu)?;
        let world = self.make_namespace(WORLD)?;
        let near = End { namespace: &underlay, name: WORLD };
        netlink::add_veth(&near, &End { namespace: &world, name: NODE_LINK }, mtu)?;
        for family in Self::families()? {
            netlink::add_address(&underlay, BRIDGE, Plan::router(family))?;
            netlink::add_address(&underlay, WORLD, Plan::world_router(family))?;
            netlink::add_address(&world, NODE_LINK, Plan::world(family))?;
            let gateway = Plan::world_router(family).ip();
            netlink::add_route(&world, NODE_LINK, Plan::router(family), gateway)?;
        }
        Ok(())
    }

    /// Gives nodes that are added later a cluster of their own.
    ///
    /// # Errors
    /// Fails if the name is invalid or in use, or a node exists or has a cluster.
    pub fn add_cluster(&mut self, name: &str, cluster: Cluster) -> Result<()> {
        if cluster.nodes.iter().any(|node| self.state.node(node).is_ok()) {
            bail!("add a cluster before its nodes");
        }
        let mut all = Clusters::read(&self.dir)?;
        all.add(name, cluster)?;
        clusters::make_keys(&self.dir, Some(name))?;
        all.write(&self.dir)
    }

    /// Adds `count` nodes and waits until their daemons are ready for pods.
    ///
    /// # Errors
    /// Fails if a node cannot be created or its daemon does not become ready.
    pub fn add_nodes(&mut self, count: u8) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for _ in 0..count {
            names.push(self.add_node_link()?);
        }
        for name in &names {
            self.launch(name)?;
        }
        for name in &names {
            self.wait_until_ready(name)?;
        }
        Ok(names)
    }

    /// Adds one node; see [`Lab::add_nodes`].
    ///
    /// # Errors
    /// See [`Lab::add_nodes`].
    pub fn add_node(&mut self) -> Result<String> {
        let names = self.add_nodes(1)?;
        names.into_iter().next().context("no node was added")
    }

    /// Adds one node to the named cluster, or else to the nodes that are in none.
    pub fn add_node_to(&mut self, cluster: Option<&str>) -> Result<String> {
        let mut all = Clusters::read(&self.dir)?;
        if let Some(cluster) = cluster {
            all.add_node(cluster, format!("n{}", self.state.next_number))?;
            all.write(&self.dir)?;
        } else if !all.is_empty() && self.nodes().iter().all(|node| all.of(&node.name).is_some()) {
            bail!("pass --cluster with one of the lab's clusters: {}", all.names());
        }
        self.add_node()
    }

    /// Adds an underlay host without a daemon, for running other software. [`Lab::start`] turns it
    /// into a regular node.
    ///
    /// # Errors
    /// Fails if the node cannot be created.
    pub fn add_idle_node(&mut self) -> Result<String> {
        self.add_node_link()
    }

    /// Creates a node without starting its daemon.
    fn add_node_link(&mut self) -> Result<String> {
        let number = self.state.next_number;
        if number > NODES_MAX {
            bail!("cannot add a node: this lab has used all {NODES_MAX} node numbers");
        }
        self.interrupt.check()?;
        let name = format!("n{number}");
        let (config, all) = (&self.state.config, Sites::read(&self.dir)?);
        let (mtu, site) = (config.underlay_mtu, all.of(&name));
        let addresses = |family| match site.and_then(|site| site.address_of(&name, family)) {
            Some(own) => [own, sites::private(family, 1)],
            None => [Plan::node(family, number), Plan::router(family)],
        };
        self.state.next_number += 1;
        self.state.nodes.push(NodeState {
            name: name.clone(),
            number,
            underlay: addresses(config.underlay)[0].ip(),
            mtu,
            cut: false,
            daemon: None,
            next_pod: 1,
            pods: Vec::new(),
        });
        self.save()?;

        let router = site.map_or(UNDERLAY, |site| &site.name);
        self.plug_in(&self.make_namespace(&name)?, (router, &name), addresses)?;
        self.impair(|_| ())?;
        Ok(name)
    }

    /// Removes a node and its pods abruptly, as in a power failure.
    ///
    /// # Errors
    /// Fails if there is no such node or a part cannot be removed. Other parts are still removed.
    pub fn remove_node(&mut self, name: &str) -> Result<()> {
        let node = self.state.node(name)?.clone();
        let mut errors = Errors::default();
        errors.note(self.kill(name));
        for pod in &node.pods {
            errors.note(self.tear_down_namespace(&pod.name));
        }
        errors.note(self.tear_down_namespace(name));
        errors.note(netlink::remove_link(&self.router_of(name)?, name));
        errors.note(fs::remove_dir_all(daemon::dir(&self.dir, name)).map_err(Into::into));
        self.state.nodes.retain(|node| node.name != name);
        errors.note(self.save());
        errors.into_result()
    }

    /// Disconnects a node from the underlay. Both ends of the link lose carrier.
    ///
    /// # Errors
    /// When there is no such node.
    pub fn cut(&mut self, node: &str) -> Result<()> {
        self.set_cut(node, true)
    }

    /// Restores a link after [`Lab::cut`].
    ///
    /// # Errors
    /// When there is no such node.
    pub fn heal(&mut self, node: &str) -> Result<()> {
        self.set_cut(node, false)
    }

    fn set_cut(&mut self, node: &str, cut: bool) -> Result<()> {
        self.state.node_mut(node)?.cut = cut;
        netlink::set_up(&self.router_of(node)?, node, !cut)?;
        self.save()
    }

    /// Partitions the underlay: `nodes` reach each other, but not the other nodes or the router.
    /// Their links stay up.
    ///
    /// # Errors
    /// Fails if there is no such node or the underlay is already partitioned.
    pub fn divide(&self, nodes: &[&str]) -> Result<()> {
        self.require_bridge()?;
        let underlay = self.namespace(UNDERLAY)?;
        netlink::add_bridge(&underlay, SECOND_BRIDGE, self.state.config.underlay_mtu)?;
        self.move_to(&underlay, nodes, SECOND_BRIDGE)
    }

    /// Ends a partition created by [`Lab::divide`].
    ///
    /// # Errors
    /// When a link cannot be moved.
    pub fn unite(&self) -> Result<()> {
        let underlay = self.namespace(UNDERLAY)?;
        let ports = self.underlay_ports()?;
        let nodes = Vec::from_iter(ports.iter().map(|(_, name)| name.as_str()));
        self.move_to(&underlay, &nodes, BRIDGE)?;
        netlink::remove_link(&underlay, SECOND_BRIDGE)
    }

    fn move_to(&self, underlay: &Namespace, nodes: &[&str], bridge: &str) -> Result<()> {
        for node in nodes {
            self.namespace(node)?;
            netlink::join_bridge(underlay, node, bridge)
                .with_context(|| format!("moving {node} to {bridge}"))?;
        }
        Ok(())
    }

    /// Sets the MTU on both ends of a node's link. The router and other nodes are unaffected.
    ///
    /// # Errors
    /// When there is no such node, or the kernel refuses the MTU.
    pub fn set_mtu(&mut self, node: &str, mtu: u16) -> Result<()> {
        self.state.node_mut(node)?.mtu = mtu;
        netlink::set_mtu(&self.namespace(node)?, NODE_LINK, mtu)?;
        let router = self.router_of(node)?;
        netlink::set_mtu(&router, node, mtu)?;
        // Unless set explicitly, a bridge's MTU follows the smallest port MTU.
        netlink::set_mtu(&router, BRIDGE, self.state.config.underlay_mtu)?;
        self.save()
    }
}
