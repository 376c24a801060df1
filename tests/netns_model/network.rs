//! The networks between the nodes, their outages, and the link to the other cluster.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use lab::{Impairment, LabConfig, Namespace, Nat, UNDERLAY};
use model::cluster::{Cluster, Feature, Node, Site};
use model::operation::Outage;
use model::route::Family;

use crate::addresses::{ALIASES, public_address, second_address};
use crate::common::TestLab;
use crate::manifests;
use crate::objects::API_SERVER;
use crate::testbed::{Testbed, retry, shell};

/// Creates a lab without daemons.
pub(crate) fn create(cluster: &Cluster) -> Result<TestLab> {
    let mut lab = TestLab::up(LabConfig { nodes: 0, ..LabConfig::new("model") });

    for (site, nat) in [(Site::Home, Nat::Masquerade), (Site::Mobile, Nat::Symmetric)] {
        let nodes = cluster.nodes().filter(|node| cluster.site_of(*node) == Some(site));
        let names = Vec::from_iter(nodes.map(|node| node.to_string()));
        if !names.is_empty() {
            lab.add_site(
                router_name(Some(site)),
                nat,
                &Vec::from_iter(names.iter().map(String::as_str)),
            )?;
        }
    }

    if let Some(node) = linked_node(cluster) {
        lab.add_cluster("west", lab::Cluster::of(&[&node.to_string()]))?;
    }
    for _ in all_nodes(cluster) {
        lab.add_idle_node()?;
    }

    let underlay = lab.namespace(UNDERLAY)?;
    shell(&underlay, "ip link add second up type bridge")?;
    for node in cluster.nodes().filter(|node| cluster.is_on_second_network(*node)) {
        let host = lab.namespace(&node.to_string())?;
        let path = host.path().display();
        shell(
            &underlay,
            &format!(
                "ip link add second-{node} up master second type veth peer name eth1 netns {path}"
            ),
        )?;
        shell(
            &host,
            &format!("ip address add {}/24 dev eth1; ip link set eth1 up", second_address(node)),
        )?;
    }
    Ok(lab)
}

/// The only node of the other cluster.
pub(crate) fn linked_node(cluster: &Cluster) -> Option<Node> {
    cluster.has(Feature::Link).then_some(Node(cluster.nodes + 1))
}

pub(crate) fn all_nodes(cluster: &Cluster) -> impl Iterator<Item = Node> + use<> {
    cluster.nodes().chain(linked_node(cluster))
}

/// The namespaces through which all packets between hosts pass.
pub(crate) fn routers(cluster: &Cluster) -> Vec<&'static str> {
    let mut names = Vec::from_iter(cluster.nodes().map(|node| router_name(cluster.site_of(node))));
    names.sort_unstable();
    names.dedup();
    names
}

fn router_name(site: Option<Site>) -> &'static str {
    match site {
        None => UNDERLAY,
        Some(Site::Home) => "home",
        Some(Site::Mobile) => "mobile",
    }
}

/// An nftables table in a router that drops packets.
struct Blockade {
    router: Namespace,
    table: String,
    chains: String,
}

impl Testbed {
    pub(crate) fn begin_outage(&mut self, outage: Outage) -> Result<()> {
        if let Some(Blockade { router, table, chains }) = self.blockade(outage)? {
            return shell(&router, &format!("nft 'table {table} {{ {chains} }}'"));
        }
        self.set_link_fault(outage, true)
    }

    pub(crate) fn end_outage(&mut self, outage: Outage) -> Result<()> {
        if let Some(Blockade { router, table, .. }) = self.blockade(outage)? {
            return shell(&router, &format!("nft delete table {table}"));
        }
        self.set_link_fault(outage, false)
    }

    fn blockade(&self, outage: Outage) -> Result<Option<Blockade>> {
        let underlay = self.lab.namespace(UNDERLAY)?;
        let router_of = |node| self.lab.namespace(router_name(self.cluster.site_of(node)));
        let from = |port: String, rule: &str| {
            format!(
                "chain from-{port} {{ type filter hook ingress device {port} priority 0; {rule}; }};"
            )
        };

        Ok(Some(match outage {
            Outage::Partition(node) => Blockade {
                router: router_of(node)?,
                table: format!("netdev partition-{node}"),
                chains: from(node.to_string(), "drop"),
            },
            Outage::BlockTunnel(node) => Blockade {
                router: router_of(node)?,
                table: format!("netdev tunnel-{node}"),
                chains: from(node.to_string(), "udp dport 4789 drop"),
            },
            Outage::SecondNetwork => Blockade {
                router: underlay,
                table: "netdev second-network".to_owned(),
                chains: (self
                    .cluster
                    .nodes()
                    .filter(|node| self.cluster.is_on_second_network(*node)))
                .map(|node| from(format!("second-{node}"), "drop"))
                .collect(),
            },
            Outage::DelayWatches => Blockade {
                router: underlay,
                table: "ip watches".to_owned(),
                chains: format!(
                    "chain out {{ type filter hook output priority 0; tcp sport {} drop; }};",
                    API_SERVER.port()
                ),
            },
            Outage::Unplug(_) | Outage::Degrade => return Ok(None),
        }))
    }

    fn set_link_fault(&mut self, outage: Outage, is_active: bool) -> Result<()> {
        if let Outage::Unplug(node) = outage {
            let name = node.to_string();
            return if is_active { self.lab.cut(&name) } else { self.lab.heal(&name) };
        }

        let mut impairment = Impairment::default();
        if is_active {
            impairment.loss = 0.05;
            impairment.delay_us = 100_000;
            impairment.jitter_us = 10_000;
        }
        self.lab.impair(|impairments| impairments.set(None, None, impairment))
    }

    /// Gives a router the address that the model has now. The kernel forgets the mappings of the one that it loses.
    pub(crate) fn reset_nat(&self, node: Node) -> Result<()> {
        let site = self.cluster.site_of(node);
        let address = public_address(&self.world(), site.unwrap(), Family::V4);
        let script = format!(
            "ip -4 address flush dev eth0; ip address add {address}/24 dev eth0; \
             ip route replace default via 192.168.77.254"
        );
        shell(&self.lab.namespace(router_name(site))?, &script)
    }

    /// The other cluster invites, because this one's gateways may be behind NAT. Returns its invitation.
    fn invite(&self) -> Result<String> {
        self.cluster.nodes().try_for_each(|node| self.wait_until_ready(node))?;

        let other = linked_node(&self.cluster).unwrap();
        self.weft(other, &["link", "invite", "--name", "west", "--alias", ALIASES[1]])
    }

    fn accept(&self, invitation: &str, alias: &str) -> Result<String> {
        self.weft(
            Node::FIRST,
            &["link", "accept", "--name", "east", "--alias", alias, invitation.trim()],
        )
    }

    pub(crate) fn link_over_network(&self) -> Result<()> {
        let result = self.accept(&self.invite()?, "192.168.0.0/16");
        let is_refused = result.as_ref().is_err_and(|error| error.to_string().contains("overlaps"));
        ensure!(is_refused, "the alias was not refused for its overlap: {result:?}");
        Ok(())
    }

    pub(crate) fn link(&self) -> Result<()> {
        self.accept(&self.invite()?, ALIASES[0])?;

        if self.cluster.has_import() {
            self.export_from(linked_node(&self.cluster).unwrap())?;
        }
        Ok(())
    }

    /// Exports the other cluster's Service, and waits for the address of its import.
    fn export_from(&self, other: Node) -> Result<()> {
        let dir = self.node_dir(other);
        let documents = Vec::from_iter(manifests::export().iter().map(ToString::to_string));
        fs::write(dir.join("export.yaml"), documents.join("\n---\n"))?;
        fs::rename(dir.join("export.yaml"), dir.join("manifests/export.yaml"))?;

        let address = retry(|| {
            let imports = self.admin(Node::FIRST).imports()?;
            let address = imports.first().and_then(|import| import.addresses.first());
            address.copied().with_context(|| format!("no import has an address: {imports:?}"))
        })?;
        self.edit_addresses(|addresses| addresses.import = Some(address));
        Ok(())
    }

    pub(crate) fn unlink(&self) -> Result<()> {
        self.wait_until_ready(Node::FIRST)?;
        self.weft(Node::FIRST, &["link", "remove", "west"])?;
        self.weft(linked_node(&self.cluster).unwrap(), &["link", "remove", "east"]).map(drop)
    }
}
