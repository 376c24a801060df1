//! A node's inputs, for the unit tests of planning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::LeasePhase;
use conf::NodeConfig;
use conf::cluster::parse::parse;
use conf::cluster::{Change, ClusterState};
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::{Claim, Lease, Member, MemberState, Profile, SubnetMap};
use overlay::underlay::Underlay;

use crate::compile::{Compiler, Target};
use crate::draft::Draft;
use crate::inputs::attributes::{Advertised, Attributes};
use crate::inputs::host::Host;
use crate::inputs::ports::Ports;
use crate::inputs::stored::Stored;
use crate::inputs::{HeldLease, Identity, Inputs, Probes, Run};
use crate::{Plan, plan};

pub(crate) const REQUIRE: &str = "encryption.mode = 'require'";
pub(crate) const ENCRYPTING: &str = "weft/9+wg.only";
pub(crate) const AUTOMATIC: &str = "weft/9+ebpf+auto";
pub(crate) const DENY_ALL: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, spec: {podSelector: {}}}";

/// Returns an arbitrary start for virtual time.
#[expect(clippy::disallowed_methods, reason = "there is no other way to make an `Instant`")]
pub(crate) fn epoch() -> Instant {
    Instant::now()
}

/// The node `n1` at 192.0.2.1, which holds 10.244.1.0/24.
pub(crate) struct Node {
    config: NodeConfig,
    identity: Identity,
    state: ClusterState,
    compiled: Compiler,
    plan: Plan,
    pub(crate) subnets: Vec<IpNetwork>,
    pub(crate) now: Instant,
    pub(crate) unix_s: u64,
    pub(crate) run: Run,
    pub(crate) phase: LeasePhase,
    pub(crate) gossip: Arc<SubnetMap>,
    pub(crate) attributes: Advertised,
    pub(crate) host: Host,
    pub(crate) ports: Ports,
    pub(crate) probes: Probes,
    pub(crate) stored: Stored,
}

impl Node {
    /// `settings` are further lines of `weft.toml`.
    pub(crate) fn new(settings: &str) -> Self {
        let text = format!("network = 'test'\nseeds = []\n{settings}");
        let config = conf::parse("weft.toml".as_ref(), &text).unwrap();
        let state = config.cluster_state();
        let address = [192, 0, 2, 1].into();
        let host = Host {
            underlay: Some(Underlay { address, interface: "eth0".to_owned(), mtu: 1500 }),
            has_interface: true,
            addresses: [address].into(),
            ..Host::default()
        };

        let now = epoch();
        let mut node = Self {
            compiled: Compiler::new(&config, "n1", &state),
            identity: Identity { id: id(1), name: "n1".to_owned(), boot_id: String::new() },
            config,
            gossip: Arc::default(),
            state,
            plan: Plan::default(),
            subnets: vec!["10.244.1.0/24".parse().unwrap()],
            now,
            unix_s: 0,
            run: Run::new(false, now),
            phase: LeasePhase::Held,
            attributes: Advertised::default(),
            host,
            ports: Ports::default(),
            probes: Probes::default(),
            stored: Stored::default(),
        };
        node.attributes.own.pools = node.state.pools().digest();
        node.apply("");
        node.with_peer(1, ENCRYPTING)
    }

    /// Adds the live node `nNUMBER` at 192.0.2.NUMBER.
    pub(crate) fn with_peer(mut self, number: u8, software: &str) -> Self {
        Arc::make_mut(&mut self.gossip).members.insert(id(number), member(number, software));
        self
    }

    pub(crate) fn member(&mut self, number: u8) -> &mut Member {
        Arc::make_mut(&mut self.gossip).members.get_mut(&id(number)).unwrap()
    }

    pub(crate) fn lease_to(&mut self, number: u8, subnet: &str) {
        let prefix = subnet.parse().unwrap();
        let lease = Lease { prefix, claim: Claim::Held, epoch: 1, fixed: false, contested: false };
        self.member(number).leases = [lease].into();
    }

    /// Returns a peer's attributes, which it advertises from now on.
    pub(crate) fn attributes_of(&mut self, number: u8) -> &mut Attributes {
        self.attributes.others.entry(id(number)).or_default()
    }

    pub(crate) fn apply(&mut self, manifest: &str) {
        let changes = parse(manifest).accepted.into_iter().map(|found| Change::Set(found.object));
        self.change(changes);
    }

    pub(crate) fn change(&mut self, changes: impl IntoIterator<Item = Change>) {
        let delta = self.state.apply(changes);
        let target = Target {
            config: &self.config,
            name: "n1",
            state: &self.state,
            underlay: self.host.underlay.as_ref().map(|underlay| underlay.address),
            addresses: &self.host.addresses,
        };
        self.compiled.update(target, &delta, true);
    }

    /// Plans, and lets time pass.
    pub(crate) fn wait(&mut self, seconds: u64) {
        self.plan();
        self.now += Duration::from_secs(seconds);
        self.run.caught_up = self.now;
    }

    pub(crate) fn plan(&mut self) -> &Plan {
        self.plan = self.with_inputs(|inputs| plan(inputs, &self.plan, self.now));
        &self.plan
    }

    /// Runs a single stage.
    pub(crate) fn with_draft<T>(&self, stage: impl FnOnce(&mut Draft<'_>) -> T) -> T {
        self.with_inputs(|inputs| {
            stage(&mut Draft::new(inputs, &self.gossip, &BTreeSet::new(), self.now))
        })
    }

    fn with_inputs<T>(&self, work: impl FnOnce(&Inputs<'_>) -> T) -> T {
        work(&Inputs {
            config: &self.config,
            identity: &self.identity,
            run: self.run,
            unix_s: self.unix_s,
            lease: HeldLease::new(&self.subnets),
            phase: self.phase,
            gossip: &self.gossip,
            attributes: &self.attributes,
            flannel: &[],
            links: &BTreeMap::new(),
            removed_links: &[],
            state: &self.state,
            compiled: &self.compiled,
            ports: &self.ports,
            host: &self.host,
            probes: &self.probes,
            stored: &self.stored,
        })
    }
}

pub(crate) fn id(number: u8) -> NodeId {
    NodeId([number; 16])
}

/// Returns a live node without a subnet.
pub(crate) fn member(number: u8, software: &str) -> Member {
    let id = id(number);
    let profile = Profile {
        id,
        name: format!("n{number}"),
        underlay: [192, 0, 2, number].into(),
        vxlan_port: 4789,
        gossip_port: 7946,
        vtep_mac: id.vtep_mac(),
        underlay_mtu: 1500,
        software: software.to_owned(),
        origin: None,
        keys: Vec::new(),
        asked: Vec::new(),
        grants: BTreeMap::new(),
        version: 0,
    };
    Member {
        profile: Arc::new(profile),
        leases: Arc::default(),
        exceptions: Vec::new(),
        state: MemberState::Alive,
        since: epoch(),
        shadowed: false,
    }
}
