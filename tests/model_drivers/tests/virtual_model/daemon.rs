//! One run of a node's daemon: it gathers inputs, plans, and applies the plan to its machine.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::LeasePhase;
use clusterset::gateway::LinkState;
use clusterset::link::{Link, LinkId};
use conf::cluster::{Change, ClusterState, Delta};
use conf::source::SharedDirectory;
use conf::source::scan::Found;
use ipnetwork::IpNetwork;
use model::objects::PodId;
use model_drivers::addresses::host_port;
use model_drivers::manifests::{app_name, namespace_name, pod_name};
use overlay::entries::{Contribution, Entries, Key};
use overlay::gossip::{Gossip, GossipConfig, Holdings, LeaseState, LocalNode, Protection};
use overlay::node_id::NodeId;
use overlay::pods::{LocalPod, Pod, PodMap};
use overlay::seal::{ClusterKey, KeyRing, Secrets};
use overlay::subnet::MemberState;
use overlay::underlay::Underlay;
use plan::compile::egress::Attached;
use plan::compile::facts::Facts;
use plan::compile::host_ports::{HostPort, Owner};
use plan::compile::{self, Compiler, Target};
use plan::inputs::attributes::{Advertised, PrivateLink};
use plan::inputs::host::{Host, Subnet};
use plan::inputs::peer_capabilities::userspace_software;
use plan::inputs::ports::{Container, LinkPort, Ports};
use plan::inputs::{Handover, HeldLease, Inputs, Probes, Run};
use plan::paths::GRACE_PERIOD;
use plan::{Plan, plan};
use rand::RngExt as _;
use rand::rngs::StdRng;
use vswitch::mac::Mac;
use vswitch::service::Protocol;

use crate::link::{self, LINK_PORT};
use crate::machine::{File, Machine, Sandbox};
use crate::switch::Switch;

/// The interval of the daemon's periodic work.
const TICK: Duration = Duration::from_secs(1);

/// How long a start waits for the other nodes to confirm its lease.
const LEASE_WAIT: Duration = Duration::from_secs(1);

/// No probe is near any MTU.
const POD_MTU: u16 = 1280;

/// It is 32 bytes in Base64. The simulated tunnel only needs to have a key.
const TUNNEL_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// What the operations have published for all nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Published {
    pub(crate) files: BTreeMap<String, Arc<File>>,
    pub(crate) links: BTreeMap<LinkId, Link>,
    pub(crate) removed_links: Vec<IpNetwork>,
}

/// The pods of a node that has just left.
struct Departed {
    pods: Arc<PodMap>,
    until: Instant,
}

pub(crate) struct Daemon {
    pub(crate) gossip: Gossip,
    pub(crate) switch: Switch,
    pub(crate) plan: Arc<Plan>,
    pub(crate) run: Run,
    pub(crate) phase: LeasePhase,
    pub(crate) attributes: Advertised,
    pub(crate) published: Published,
    pub(crate) directory: SharedDirectory,
    pub(crate) state: ClusterState,
    compiled: Compiler,
    facts: Facts,
    /// The changes of `state` that have not been compiled.
    delta: Delta,
    entries: Entries,
    pods: Arc<PodMap>,
    departed: BTreeMap<NodeId, Departed>,
    pub(crate) probes: Probes,
    pub(crate) is_unplugged: bool,
    /// When it has to plan although nothing has changed.
    pub(crate) plan_at: Instant,
}

impl Daemon {
    pub(crate) fn start(
        machine: &mut Machine,
        seed: Option<SocketAddr>,
        handover: Option<Handover>,
        random: &mut StdRng,
        now: Instant,
    ) -> Self {
        let config = &machine.config;
        let name = &machine.identity.name;
        let state = config.cluster_state();
        let is_restart = machine.lease != HeldLease::default();

        let mut attributes = Advertised::default();
        attributes.own.pools = state.pools().digest();
        if config.encryption.mode != conf::EncryptionMode::Off {
            TUNNEL_KEY.clone_into(&mut attributes.own.tunnel_key);
        }

        let mut daemon = Self {
            gossip: start_gossip(machine, seed, random, now),
            compiled: Compiler::new(config, name, &state),
            facts: Facts::new(name, now),
            switch: Switch::new(machine.flows.take(), random.random(), now),
            plan: Arc::default(),
            run: Run { is_starting: true, handover, ..Run::new(is_restart, now) },
            phase: if is_restart { LeasePhase::Returning } else { LeasePhase::Waiting },
            attributes,
            published: Published::default(),
            directory: SharedDirectory::default(),
            state,
            delta: Delta::default(),
            entries: Entries::default(),
            pods: Arc::default(),
            departed: BTreeMap::new(),
            probes: Probes::default(),
            is_unplugged: false,
            plan_at: now,
        };

        for (id, sandbox) in &machine.pods {
            daemon.set_host_ports(*id, &sandbox.addresses);
        }
        daemon.advertise(machine, now);
        daemon
    }

    /// Reads the earlier texts of the files that have become invalid.
    pub(crate) fn replay_history(&mut self, machine: &Machine, published: &Published) {
        let invalid = published.files.iter().filter(|(_, file)| !file.parsed.refused.is_empty());
        for (name, _) in invalid {
            for file in machine.history.get(name).into_iter().flatten() {
                let found = vec![Found::Text { file: name.clone(), text: file.text.clone() }];
                let update = self.directory.set_files(found, |_, _| file.parsed.clone());
                self.change(update.changes);
            }
        }
    }

    /// Starts gossip again, for a new underlay address or MTU.
    pub(crate) fn rejoin(
        &mut self,
        machine: &Machine,
        seed: Option<SocketAddr>,
        random: &mut StdRng,
        now: Instant,
    ) {
        self.gossip = start_gossip(machine, seed, random, now);
        self.advertise(machine, now);
    }

    /// Passes the local pods and the attributes to gossip.
    pub(crate) fn advertise(&mut self, machine: &Machine, now: Instant) {
        let pods = Vec::from_iter(machine.pods.iter().map(|(id, pod)| local_pod(*id, pod, now)));
        let changes = self.facts.set_own(pods.iter(), now);
        self.change(changes);

        let addresses = machine.pods.values().flat_map(|pod| pod.addresses.iter().copied());
        let holdings = Holdings { pods: addresses.collect(), grants: BTreeMap::new() };
        self.gossip.set_holdings(holdings, now);
        self.gossip.set_pods(pods, now).unwrap();
        self.contribute(now);
        self.plan_at = now;
    }

    /// Serves a pod's host ports, or none if it has no `addresses`.
    pub(crate) fn set_host_ports(&mut self, pod: PodId, addresses: &[IpAddr]) {
        if !pod.has_host_port() {
            return;
        }

        let port = host_port(pod);
        let of = |protocol| HostPort::of_pod(None, protocol, (port, port), addresses).unwrap();
        let ports = [of(Protocol::Tcp), of(Protocol::Udp)].concat();
        let owner = Owner { id: pod_name(pod), name: pod_name(pod) };
        self.compiled.services =
            self.compiled.service_tables.restore_host_ports(&self.state, &owner, ports);
    }

    pub(crate) fn read(&mut self, machine: &mut Machine, published: &Published, now: Instant) {
        let before = mem::replace(&mut self.published, published.clone());

        let gone = before.files.keys().filter(|name| !published.files.contains_key(*name));
        let mut found = Vec::from_iter(gone.map(|name| Found::Gone { file: name.clone() }));
        for (name, file) in &published.files {
            if before.files.get(name).is_none_or(|old| !Arc::ptr_eq(old, file)) {
                found.push(Found::Text { file: name.clone(), text: file.text.clone() });

                let texts = machine.history.entry(name.clone()).or_default();
                texts.retain(|_| !file.parsed.refused.is_empty());
                texts.push(Arc::clone(file));
            }
        }
        machine.history.retain(|name, _| published.files.contains_key(name));

        let update =
            self.directory.set_files(found, |name, _| published.files[name].parsed.clone());
        self.change(update.changes);

        let clusters = link::cluster_set(published.links.values().next());
        if *self.state.cluster_set() != clusters {
            self.delta.merge(self.state.set_cluster_set(clusters));
            self.change(link::catalog(!published.links.is_empty()));
        }
        self.plan_at = now;
    }

    /// Applies the news of gossip, and plans if there are any or if that is due.
    pub(crate) fn poll(&mut self, machine: &mut Machine, unix_s: u64, now: Instant) {
        let lease = self.gossip.lease_state();
        if let LeaseState::Held { prefixes } = &lease {
            machine.lease = HeldLease::new(prefixes);
        }
        let phase = mem::replace(&mut self.phase, LeasePhase::of(&lease));

        let is_ready = self.phase != LeasePhase::Returning || now >= self.run.started + LEASE_WAIT;
        let has_started = self.run.is_starting && is_ready;
        if has_started {
            self.run = Run { is_starting: false, started: now, ..self.run };
        }

        let has_new_attributes = self.read_attributes();
        let is_due = now >= self.plan_at
            || has_started
            || has_new_attributes
            || phase != self.phase
            || !Arc::ptr_eq(self.gossip.map(), &self.plan.nodes.map)
            || !Arc::ptr_eq(self.gossip.pods(), &self.pods);
        if is_due {
            self.run.caught_up = now;
            self.plan_at = now + TICK;
            self.read_pods(now);
            self.replan(machine, unix_s, now);
            self.apply(machine, now);
        }
    }

    fn change(&mut self, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.delta.merge(self.state.apply(changes));
        }
    }

    fn read_attributes(&mut self) -> bool {
        let entries = &self.gossip.replica().unwrap().entries;
        if entries.differing(&self.entries).next().is_none() && entries.len() == self.entries.len()
        {
            return false;
        }

        let attributes = entries.iter().filter_map(|entry| {
            let Key::Node(id) = entry.key() else { return None };
            Some((*id, serde_json::from_str(entry.value().unwrap_or("{}")).unwrap()))
        });
        self.attributes.others = attributes.collect();
        self.entries = entries.clone();
        true
    }

    /// The pods of a node that has left stay for a grace period.
    fn read_pods(&mut self, now: Instant) {
        let before = mem::replace(&mut self.pods, Arc::clone(self.gossip.pods()));
        for (id, member) in &self.gossip.map().members {
            if member.state == MemberState::Left && before.of_node(*id).next().is_some() {
                self.departed
                    .insert(*id, Departed { pods: Arc::clone(&before), until: now + GRACE_PERIOD });
            }
        }
        self.departed
            .retain(|id, departed| now < departed.until && self.pods.of_node(*id).next().is_none());

        let mut pods = Arc::clone(&self.pods);
        for (id, departed) in &self.departed {
            Arc::make_mut(&mut pods).restore_node(*id, &departed.pods);
        }
        let changes = self.facts.set_pods(pods);
        self.change(changes);
    }

    /// Plans until the compiled objects agree with the plan's nodes and addresses.
    fn replan(&mut self, machine: &Machine, unix_s: u64, now: Instant) {
        let host = self.observe(machine);
        let ports = self.ports(machine);
        let via = (!self.is_unplugged).then_some(link::ENDPOINT);
        let own_links = self.published.links.keys().filter(|_| ports.link.is_some());
        self.attributes.own.links =
            own_links.map(|id| (*id, LinkState { via, ..LinkState::default() })).collect();

        loop {
            let target = Target {
                config: &machine.config,
                name: &machine.identity.name,
                state: &self.state,
                underlay: Some(machine.underlay()),
                addresses: &host.addresses,
            };
            self.compiled.update(target, &mem::take(&mut self.delta), true);

            let inputs = Inputs {
                config: &machine.config,
                identity: &machine.identity,
                run: self.run,
                unix_s,
                lease: machine.lease,
                phase: self.phase,
                gossip: self.gossip.map(),
                attributes: &self.attributes,
                flannel: &[],
                links: &self.published.links,
                removed_links: &self.published.removed_links,
                state: &self.state,
                compiled: &self.compiled,
                ports: &ports,
                host: &host,
                probes: &self.probes,
                stored: &machine.stored,
            };
            let next = Arc::new(plan(&inputs, &self.plan, now));
            let previous = mem::replace(&mut self.plan, Arc::clone(&next));

            let has_new_map = !Arc::ptr_eq(&previous.nodes.map, &next.nodes.map);
            if has_new_map {
                let changes = self.facts.set_nodes(&next.nodes.map);
                self.change(changes);
                self.compiled.reserve_nodes(&self.state, &next.nodes.map);
            }
            if previous.addresses != next.addresses {
                let changes = self.facts.set_private_addresses(next.addresses.private());
                self.change(changes);
                self.delta.merge(self.state.set_further_addresses(next.addresses.further()));
            }
            if !has_new_map && self.delta.is_empty() {
                return;
            }
        }
    }

    fn apply(&mut self, machine: &mut Machine, now: Instant) {
        let plan = Arc::clone(&self.plan);
        let stored = &mut machine.stored;
        stored.egress_claims.clone_from(&plan.attributes.egress);
        if let Some(addresses) = plan.address_memory.node_addresses() {
            stored.node_addresses.clone_from(addresses);
        }
        stored.ledger = plan.ledger();

        self.attributes.own.clone_from(&plan.attributes);
        let private = plan.addresses.nat.map(|nat| nat.private);
        self.attributes.own.private_link =
            private.map(|address| PrivateLink { address, macs: [].into() });
        self.contribute(now);

        if !self.run.is_starting {
            machine.kernel.apply(&plan, &mut self.compiled);
        }
    }

    fn contribute(&mut self, now: Instant) {
        let own = Contribution {
            attributes: serde_json::to_string(&self.attributes.own).unwrap(),
            was_synced: true,
            ..Contribution::default()
        };
        self.gossip.contribute(&own, now);
    }

    fn observe(&self, machine: &Machine) -> Host {
        let interface = "eth0".to_owned();
        let mut host = Host {
            underlay: Some(Underlay { address: machine.underlay(), interface, mtu: machine.mtu }),
            has_lost_underlay: self.is_unplugged,
            has_interface: machine.lease != HeldLease::default(),
            addresses: machine.kernel.addresses().collect(),
            has_table: machine.kernel.table.is_some(),
            has_rules: machine.kernel.table.is_some().then_some(true),
            validates_sources: true,
            ..Host::default()
        };

        for &address in &machine.kernel.links {
            let is_second = address.is_ipv4() && !address.contains(machine.underlay());
            let interface = if is_second { "eth1" } else { "eth0" }.to_owned();
            host.subnets.up.insert(interface.clone());
            host.subnets.shared.push(Subnet { interface, address, mac: Some(machine.mac()) });
        }
        host
    }

    fn ports(&self, machine: &Machine) -> Ports {
        let pods = machine.pods.values().map(|pod| compile::Pod {
            port: pod.port,
            mac: Mac([2, 0, 0, 0, 0, u8::try_from(pod.port.0).unwrap()]),
            mtu: POD_MTU,
            addresses: pod.addresses.clone(),
            is_pod: true,
        });
        let allocations = machine.pods.iter().map(|(id, pod)| Attached {
            addresses: pod.addresses.clone(),
            namespace: Some(namespace_name(id.namespace())),
        });

        let containers = machine.pods.iter().flat_map(|(id, pod)| {
            let container = Container { id: format!("{id:?}"), informed: BTreeSet::new() };
            pod.addresses.iter().map(move |address| (*address, container.clone()))
        });

        let mut gateways = self.published.links.values().flat_map(|link| &link.own.gateways);
        let is_gateway = gateways.any(|gateway| gateway.node == machine.identity.name);
        Ports {
            pods: pods.collect(),
            allocations: allocations.collect(),
            containers: containers.collect(),
            link: is_gateway.then_some(LinkPort { port: LINK_PORT, mtu: POD_MTU }),
            ..Ports::default()
        }
    }
}

fn start_gossip(
    machine: &Machine,
    seed: Option<SocketAddr>,
    random: &mut StdRng,
    now: Instant,
) -> Gossip {
    let config = &machine.config;
    let local = LocalNode {
        id: machine.identity.id,
        name: machine.identity.name.clone(),
        underlay: machine.advertised(),
        gossip_port: config.overlay.gossip_port,
        vxlan_port: config.overlay.vxlan_port,
        underlay_mtu: machine.mtu,
        software: userspace_software(config.encryption.mode),
        has_seeds: seed.is_some(),
        memory: machine.gossip.clone(),
    };
    let secrets = Secrets::from_bytes(random.random(), random.random());
    let protection =
        Protection::Sealed { keys: KeyRing::new(ClusterKey::from_bytes([0; 32])), secrets };

    let settings = GossipConfig::new(&config.network, config.lease.clone());
    let mut gossip = Gossip::new(settings, local, protection, random.random(), now);
    for peer in seed.iter().chain(&machine.gossip.peers) {
        gossip.join(*peer, now);
    }
    gossip
}

fn local_pod(id: PodId, sandbox: &Sandbox, now: Instant) -> LocalPod {
    let mut labels = BTreeMap::from([("app".to_owned(), app_name(sandbox.app))]);
    labels.extend(sandbox.is_stopping.then(|| ("stopping".to_owned(), String::new())));

    let pod = Pod {
        namespace: namespace_name(id.namespace()),
        name: pod_name(id),
        uid: None,
        addresses: sandbox.addresses.clone(),
        labels,
        host_network: false,
    };
    LocalPod { pod, age: now - sandbox.created }
}
