//! A node: what it keeps while its daemon is down.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use conf::NodeConfig;
use conf::cluster::parse::Manifests;
use ipnetwork::IpNetwork;
use model::cluster::{Cluster, Feature, Node, Site};
use model::objects::{App, PodId};
use model_drivers::addresses::{
    POD_RANGES, SERVICE_RANGES, on_underlay, on_underlay_v6, second_address,
};
use model_drivers::settings;
use overlay::gossip::PersistedState;
use overlay::node_id::NodeId;
use plan::inputs::stored::Stored;
use plan::inputs::{HeldLease, Identity};
use vswitch::mac::Mac;
use vswitch::port::PortIx;

use crate::kernel::Kernel;
use crate::switch::SavedFlows;

pub(crate) const MTU: u16 = 1500;

pub(crate) struct Machine {
    pub(crate) node: Node,
    pub(crate) site: Option<Site>,
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) identity: Identity,
    pub(crate) mtu: u16,
    pub(crate) kernel: Kernel,
    pub(crate) pods: BTreeMap<PodId, Sandbox>,
    /// The addresses of the last pod with each name.
    former: BTreeMap<u8, Vec<IpAddr>>,
    /// The number of pods so far.
    pod_count: u8,

    // The files.
    pub(crate) lease: HeldLease,
    pub(crate) gossip: PersistedState,
    pub(crate) stored: Stored,
    pub(crate) flows: Option<SavedFlows>,
    /// The last valid text of each manifest, and the invalid ones after it.
    pub(crate) history: BTreeMap<String, Vec<Arc<File>>>,
}

/// A manifest file, which is parsed once for all nodes.
#[derive(Debug)]
pub(crate) struct File {
    pub(crate) text: String,
    pub(crate) parsed: Manifests,
}

pub(crate) struct Sandbox {
    pub(crate) port: PortIx,
    pub(crate) app: App,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) created: Instant,
    pub(crate) is_stopping: bool,
}

impl Machine {
    pub(crate) fn new(cluster: &Cluster, node: Node, id: NodeId) -> Self {
        let families = if cluster.has(Feature::DualStack) { 2 } else { 1 };
        let text = format!(
            "network = 'model'\nseeds = []\nlease.ranges = {:?}\nservices.ranges = {:?}\n{}",
            &POD_RANGES[..families],
            &SERVICE_RANGES[..families],
            settings::sections(cluster)
        );

        Self {
            node,
            site: cluster.site_of(node),
            config: Arc::new(conf::parse("weft.toml".as_ref(), &text).unwrap()),
            identity: Identity { id, name: node.to_string(), boot_id: String::new() },
            mtu: MTU,
            kernel: Kernel::with_links(links(cluster, node)),
            pods: BTreeMap::new(),
            former: BTreeMap::new(),
            pod_count: 0,
            lease: HeldLease::default(),
            gossip: PersistedState::default(),
            stored: Stored::default(),
            flows: None,
            history: BTreeMap::new(),
        }
    }

    pub(crate) fn underlay(&self) -> IpAddr {
        self.kernel.links[0].ip()
    }

    /// All its links have this one.
    pub(crate) fn mac(&self) -> Mac {
        Mac([2, 0, 0, 0, 1, self.node.0])
    }

    /// The address in its gossip record.
    pub(crate) fn advertised(&self) -> IpAddr {
        match self.site {
            Some(_) => overlay::alias::of(self.identity.id, self.underlay()),
            None => self.underlay(),
        }
    }

    pub(crate) fn gossip_address(&self) -> SocketAddr {
        SocketAddr::new(self.advertised(), self.config.overlay.gossip_port)
    }

    /// Returns the new pod's addresses.
    pub(crate) fn add_pod(
        &mut self,
        id: PodId,
        app: App,
        is_sticky: bool,
        now: Instant,
    ) -> &[IpAddr] {
        self.pod_count += 1;
        let number = usize::from(self.pod_count) + 1;
        let fresh = self.lease.subnets().into_iter().filter_map(|subnet| subnet.iter().nth(number));

        let former = self.former.get(&id.name).filter(|_| is_sticky).cloned();
        let addresses = former.unwrap_or_else(|| fresh.collect());
        self.former.insert(id.name, addresses.clone());

        // The first ports are those of the host and of the link.
        let port = PortIx(u16::from(self.pod_count) + 1);
        let sandbox = Sandbox { port, app, addresses, created: now, is_stopping: false };
        &self.pods.entry(id).or_insert(sandbox).addresses
    }

    pub(crate) fn reboot(&mut self) {
        self.kernel.reboot();
        self.pods.clear();
        self.flows = None;
    }
}

/// Returns the same addresses as the node has in a lab.
fn links(cluster: &Cluster, node: Node) -> Vec<IpNetwork> {
    let site = cluster.site_of(node);
    let neighbors =
        cluster.nodes().filter(|other| *other < node && cluster.site_of(*other) == site);
    let number = 10 + u8::try_from(neighbors.count()).unwrap();

    let mut addresses = match site {
        Some(_) => {
            vec![[192, 168, 1, number].into(), [0xfd00, 1, 0, 0, 0, 0, 0, number.into()].into()]
        }
        None => vec![on_underlay(node.0), on_underlay_v6(node.0)],
    };
    addresses.extend(cluster.is_on_second_network(node).then(|| second_address(node)));
    addresses.into_iter().map(with_subnet).collect()
}

pub(crate) fn with_subnet(address: IpAddr) -> IpNetwork {
    IpNetwork::new(address, if address.is_ipv4() { 24 } else { 64 }).unwrap()
}
