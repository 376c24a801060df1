//! A node without a data path that the test controls, as a peer of the daemon of `n1`.

use std::cell::RefCell;
use std::time::Duration;

use lab::Lab;
use overlay::agent::{Agent, AgentConfig, AgentHandle, AgentOptions, Sharing};
use overlay::config::LeaseConfig;
use overlay::entries::Key;
use overlay::gossip::{GossipConfig, LocalNode, PersistedState};
use overlay::node_id::NodeId;
use overlay::pods::{LocalPod, Pod};
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::sync::broadcast;

use crate::common::within;
use crate::support::DEADLINE;

pub(crate) const ID: NodeId = NodeId([2; 16]);

/// The time after which a direct message counts as lost.
const RETRY: Duration = Duration::from_millis(500);

pub(crate) struct Member {
    agent: AgentHandle,
    sharing: Sharing,
    incoming: RefCell<broadcast::Receiver<(NodeId, String)>>,
    daemon: NodeId,
    runtime: Runtime,
}

pub(crate) fn id_of(lab: &Lab, node: &str) -> NodeId {
    lab.admin(node).unwrap().status().unwrap().node_id.parse().unwrap()
}

impl Member {
    /// Joins from the idle node `name` of the lab `compat`, with the subnet 10.244.2.0/24.
    pub(crate) fn join(lab: &Lab, name: &str, software: &str) -> Self {
        let own = lab.state().node(name).unwrap();
        let lease = LeaseConfig {
            ranges: vec!["10.244.0.0/16".parse().unwrap()],
            fixed: vec!["10.244.2.0/24".parse().unwrap()],
            ..LeaseConfig::default()
        };
        let config = AgentConfig {
            gossip: GossipConfig::new("lab-compat", lease),
            local: LocalNode {
                id: ID,
                name: name.to_owned(),
                underlay: own.underlay,
                gossip_port: 7946,
                vxlan_port: 4789,
                underlay_mtu: own.mtu,
                software: software.into(),
                has_seeds: true,
                memory: PersistedState::default(),
            },
            seeds: vec![lab.state().node("n1").unwrap().underlay.to_string()],
            state_file: lab.dir().join("member.json"),
            key_file: Some(lab.key_file("n1")),
        };
        let sharing = Sharing::default();
        let incoming = RefCell::new(sharing.incoming.subscribe());
        let options = AgentOptions { sharing: Some(sharing.clone()), ..AgentOptions::default() };

        // The runtime's thread inherits the namespace.
        let start = || {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            let runtime = builder.worker_threads(1).enable_all().build().unwrap();
            let agent = runtime.block_on(Agent::spawn_with(config, &options)).unwrap();
            Self { agent, sharing, incoming, daemon: id_of(lab, "n1"), runtime }
        };
        lab.namespace(name).unwrap().run(start).unwrap()
    }

    /// Waits until `node` advertises attributes that are `ready`, and returns them.
    #[track_caller]
    pub(crate) fn attributes(&self, node: NodeId, ready: impl Fn(&Value) -> bool) -> Value {
        within(DEADLINE, || {
            let replica = self.sharing.replica.borrow();
            let text = replica.entries.get(&Key::Node(node)).and_then(|entry| entry.value());
            let attributes = serde_json::from_str(text.unwrap_or("null")).unwrap();
            if ready(&attributes) { Ok(attributes) } else { Err(attributes) }
        })
    }

    pub(crate) fn has_entry(&self, key: &str) -> bool {
        self.sharing.replica.borrow().entries.get(&Key::Object(key.to_owned())).is_some()
    }

    /// The daemon's pod records.
    pub(crate) fn pods(&self) -> Vec<Pod> {
        let map = self.agent.pods();
        let map = map.borrow();
        map.of_node(self.daemon).map(|entry| Pod::clone(&entry.pod)).collect()
    }

    pub(crate) fn set_attributes(&self, attributes: &Value) {
        self.sharing.own.send_modify(|own| own.attributes = attributes.to_string());
    }

    pub(crate) fn set_pods(&self, pods: Vec<Pod>) {
        let pods = pods.into_iter().map(|pod| LocalPod { pod, age: Duration::ZERO });
        self.agent.set_pods(pods.collect()).unwrap();
    }

    /// Sends a direct message to the daemon.
    pub(crate) fn send(&self, text: String) {
        self.sharing.outgoing.send((self.daemon, text)).unwrap();
    }

    /// Returns the next direct message, unless none arrives soon.
    pub(crate) fn receive(&self) -> Option<String> {
        let mut incoming = self.incoming.borrow_mut();
        let next = incoming.recv();
        let received = self.runtime.block_on(async { tokio::time::timeout(RETRY, next).await });
        received.ok().map(|message| message.unwrap().1)
    }

    pub(crate) fn leave(self) {
        self.runtime.block_on(self.agent.leave());
    }
}
