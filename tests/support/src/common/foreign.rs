//! Cluster member with a third-party data plane. An in-process agent handles its gossip.

use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::Duration;

use api::NodeStatus;
use ipnetwork::IpNetwork;
use lab::{Lab, Namespace};
use overlay::agent::{Agent, AgentConfig};
use overlay::config::LeaseConfig;
use overlay::gossip::{GossipConfig, LeaseState, LocalNode, PersistedState};
use overlay::node_id::NodeId;
use tokio::sync::oneshot;
use vswitch::mac::Mac;

use super::place::skip_duplicate_detection;
use super::run;

/// Timeout for joining the cluster.
const JOIN_LIMIT: Duration = Duration::from_secs(20);

/// A lab machine that an in-process gossip agent represents.
pub struct Foreign {
    /// Name of the machine.
    pub name: String,
    /// Its namespace.
    pub namespace: Namespace,
    /// The address that its tunnel endpoint must have.
    pub vtep_mac: Mac,
    /// Its subnets.
    pub leases: Vec<IpNetwork>,
    /// MTU inside the tunnel.
    pub inner_mtu: u16,
    leave: oneshot::Sender<()>,
    gossip: JoinHandle<()>,
}

impl Foreign {
    /// Joins the idle machine `name` to the cluster and waits until all nodes see its leases.
    #[track_caller]
    pub fn join(lab: &Lab, name: &str) -> Self {
        Self::join_as(lab, name, "")
    }

    /// Joins the cluster, advertising the given software name and version.
    #[track_caller]
    pub fn join_as(lab: &Lab, name: &str, software: &str) -> Self {
        let node = lab.state().node(name).unwrap();
        let id = NodeId::generate().unwrap();
        let config = AgentConfig {
            gossip: GossipConfig::new(format!("lab-{}", lab.state().config.name), leases()),
            local: LocalNode {
                id,
                name: name.to_owned(),
                underlay: node.underlay,
                gossip_port: 7946,
                vxlan_port: 4789,
                underlay_mtu: node.mtu,
                software: software.to_owned(),
                has_seeds: true,
                memory: PersistedState::default(),
            },
            seeds: vec![lab.nodes()[0].underlay.to_string()],
            state_file: lab.dir().join(format!("{name}-gossip.json")),
            key_file: Some(lab.dir().join("keys")),
        };
        let namespace = lab.namespace(name).unwrap();
        let (leave, left) = oneshot::channel();
        let (tell, told) = std::sync::mpsc::channel();
        let inside = namespace.clone();
        let gossip = std::thread::spawn(move || {
            inside.run(move || gossip(config, &tell, left)).unwrap();
        });
        let leases = told.recv_timeout(JOIN_LIMIT).expect("the agent gets a lease");
        let all: Vec<_> = lab.nodes().iter().map(|node| node.name.as_str()).collect();
        lab.wait_for_map(&all, JOIN_LIMIT).unwrap();
        let inner_mtu = overlay::subnet::inner_mtu(node.mtu, node.underlay);
        let vtep_mac = id.vtep_mac();
        Self { name: name.to_owned(), namespace, vtep_mac, leases, inner_mtu, leave, gossip }
    }

    /// The other members, as reported by one of them.
    pub fn peers(&self, lab: &Lab) -> Vec<NodeStatus> {
        let mut nodes = lab.admin(&lab.nodes()[0].name).unwrap().nodes().unwrap();
        nodes.retain(|node| node.name != self.name);
        nodes
    }

    /// Leaves the cluster gracefully.
    pub fn leave(self) {
        self.leave.send(()).unwrap();
        self.gossip.join().unwrap();
    }

    /// Creates a namespace on this machine, connected by a plain veth pair: `eth0` inside, `name`
    /// outside.
    pub fn add_pod(&self, lab: &Lab, name: &str) -> Namespace {
        let path: PathBuf = lab.dir().join("ns").join(format!("{}-{name}", self.name));
        let pod = Namespace::create(&path).unwrap();
        skip_duplicate_detection(&pod);
        run(&pod, "ip link set lo up");
        let (path, mtu) = (path.display(), self.inner_mtu);
        run(&self.namespace, &format!("ip link add {name} type veth peer name eth0 netns {path}"));
        run(&self.namespace, &format!("ip link set {name} mtu {mtu} up"));
        run(&pod, &format!("ip link set eth0 mtu {mtu} up"));
        pod
    }
}

/// The lab nodes' settings. All members must allocate subnets the same way.
fn leases() -> LeaseConfig {
    let ranges = ["10.244.0.0/16", "fd00:10:244::/56"];
    let ranges = ranges.iter().map(|range| range.parse().unwrap()).collect();
    LeaseConfig { ranges, ..LeaseConfig::default() }
}

fn gossip(
    config: AgentConfig,
    tell: &std::sync::mpsc::Sender<Vec<IpNetwork>>,
    left: oneshot::Receiver<()>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let agent = Agent::spawn(config).await.unwrap();
        let mut lease = agent.lease();
        let state = lease.wait_for(|state| matches!(state, LeaseState::Held { .. })).await.unwrap();
        tell.send(state.held().to_vec()).unwrap();
        drop(state);
        // A failed test drops the sender, which also ends the wait.
        let _failed = left.await;
        agent.leave().await;
    });
}

/// The `n`th address of the lease of a family.
pub fn address(leases: &[IpNetwork], is_v4: bool, n: u8) -> std::net::IpAddr {
    let lease = leases.iter().find(|lease| lease.is_ipv4() == is_v4).expect("one of each family");
    match lease.network() {
        std::net::IpAddr::V4(base) => (base.to_bits() + u32::from(n)).to_be_bytes().into(),
        std::net::IpAddr::V6(base) => (base.to_bits() + u128::from(n)).to_be_bytes().into(),
    }
}
