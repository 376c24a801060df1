//! The NAT routers of a lab's sites.

use anyhow::{Context as _, Result, ensure};
use ipnetwork::IpNetwork;
use kernel::host::nft;

use super::{BRIDGE, Lab, NODE_LINK, UNDERLAY};
use crate::config::{Family, Plan};
use crate::namespace::Namespace;
use crate::netlink::{self, End};
use crate::sites::{self, Nat, Site, Sites};

impl Lab {
    /// Adds a private network behind a NAT router, for `nodes` that are added later. The router's
    /// namespace has the site's name.
    ///
    /// # Errors
    /// Fails if a name is invalid or in use, or `nft` is missing.
    pub fn add_site(&mut self, name: &str, nat: Nat, nodes: &[&str]) -> Result<()> {
        ensure!(self.namespace(name).is_err(), "the lab already has a host named {name}");
        ensure!(
            nodes.iter().all(|node| self.state.node(node).is_err()),
            "add a site before its nodes"
        );
        let mut all = Sites::read(&self.dir)?;
        let site = all.add(name, nat, nodes)?.clone();
        all.write(&self.dir)?;
        let outer = self.make_router(&site.provider().unwrap_or_else(|| name.to_owned()), &site)?;
        self.plug_in(&outer, (UNDERLAY, name), |family| {
            [site.public(family), Plan::router(family)]
        })?;
        let mut inner = outer;
        if let Some(provider) = site.provider() {
            Self::add_bridge_addresses(&inner, sites::shared)?;
            inner = self.make_router(name, &site)?;
            self.plug_in(&inner, (&provider, name), |family| {
                [2, 1].map(|number| sites::shared(family, number))
            })?;
        }
        Self::add_bridge_addresses(&inner, sites::private)?;
        self.impair(|_| ())
    }

    fn make_router(&self, name: &str, site: &Site) -> Result<Namespace> {
        let router = self.make_namespace(name)?;
        netlink::enable_forwarding(&router)?;
        netlink::add_bridge(&router, BRIDGE, self.state.config.underlay_mtu)?;
        let loaded = router.run(|| nft::change(&site.rules(NODE_LINK)))?;
        ensure!(
            !matches!(loaded, Err(nft::Error::Missing)),
            "a lab with sites needs `nft` (package nftables)"
        );
        loaded.with_context(|| format!("cannot set up the router {name}"))?;
        Ok(router)
    }

    fn add_bridge_addresses(router: &Namespace, plan: fn(Family, u8) -> IpNetwork) -> Result<()> {
        Self::families()?
            .try_for_each(|family| netlink::add_address(router, BRIDGE, plan(family, 1)))
    }

    /// Connects `host` to the `port` of a router's bridge. `addresses` are its own and its gateway's.
    pub(super) fn plug_in(
        &self,
        host: &Namespace,
        (router, port): (&str, &str),
        addresses: impl Fn(Family) -> [IpNetwork; 2],
    ) -> Result<()> {
        let router = self.namespace(router)?;
        let (near, far) =
            (End { namespace: &router, name: port }, End { namespace: host, name: NODE_LINK });
        netlink::add_veth(&near, &far, self.state.config.underlay_mtu)?;
        netlink::join_bridge(&router, port, BRIDGE)?;
        for family in Self::families()? {
            let [own, gateway] = addresses(family);
            netlink::add_address(host, NODE_LINK, own)?;
            netlink::add_route(host, NODE_LINK, Plan::anywhere(family), gateway.ip())?;
        }
        Ok(())
    }

    /// The namespace with the bridge that a node is connected to.
    pub(super) fn router_of(&self, node: &str) -> Result<Namespace> {
        self.namespace(Sites::read(&self.dir)?.of(node).map_or(UNDERLAY, |site| &site.name))
    }

    /// The nodes and sites on the underlay's bridge, each with its number.
    pub fn underlay_ports(&self) -> Result<Vec<(u8, String)>> {
        let sites = Sites::read(&self.dir)?;
        let nodes = self.nodes().iter().filter(|node| sites.of(&node.name).is_none());
        let nodes = nodes.map(|node| (node.number, node.name.clone()));
        Ok(nodes.chain(sites.iter().map(|site| (site.number, site.name.clone()))).collect())
    }
}
