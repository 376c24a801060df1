//! What a daemon's prober, NAT traversal and announcer would find, taken from the state of the network.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use model::cluster::{Feature, Node};
use model::operation::Outage;
use model::route::Family;
use model_drivers::addresses::{public_address, second_address};
use overlay::node_id::NodeId;
use overlay::path::probe::{PathReport, PathState};
use overlay::sites::{PeerPath, Report};
use plan::announcements::election::rank;
use plan::inputs::Probes;

use crate::daemon::Daemon;
use crate::machine::Machine;
use crate::simulation::Simulation;

/// How long a path must be silent to be down.
const PATH_TIMEOUT: Duration = Duration::from_secs(3);

impl Simulation {
    /// Updates the probes of all daemons, and the owners of the announced addresses.
    pub(crate) fn observe(&mut self) {
        for node in self.cluster.nodes() {
            let Some(daemon) = self.daemons.get(&node) else { continue };
            let probes = Probes {
                paths: self.paths(node, daemon),
                sites: Arc::new(self.sites(node)),
                holders: self.holders(node, daemon),
                ..Probes::default()
            };
            self.announce(node, &probes.holders);

            let is_unplugged = self.has(Outage::Unplug(node));
            let daemon = self.daemons.get_mut(&node).unwrap();
            let known = &daemon.probes;
            if probes.paths != known.paths
                || probes.sites != known.sites
                || probes.holders != known.holders
                || is_unplugged != daemon.is_unplugged
            {
                daemon.probes = probes;
                daemon.is_unplugged = is_unplugged;
                daemon.plan_at = self.now;
            }
        }
    }

    fn node_with(&self, id: NodeId) -> Node {
        self.machines.values().find(|machine| machine.identity.id == id).unwrap().node
    }

    fn has_tunnel(&self, one: Node, other: Node) -> bool {
        self.daemons.contains_key(&other)
            && self.carries_tunnel(one, other)
            && self.carries_tunnel(other, one)
    }

    /// A path that has fallen silent is `Untested` until it is down.
    fn paths(&self, node: Node, daemon: &Daemon) -> BTreeMap<NodeId, PathReport> {
        let reports = daemon.plan.tunnels.targets.iter().map(|target| {
            let before = daemon.probes.paths.get(&target.id);
            let is_overdue = |report: &PathReport| match report.state {
                PathState::Up => false,
                PathState::Untested => self.now >= report.since + PATH_TIMEOUT,
                PathState::Down => true,
            };
            let state = match self.has_tunnel(node, self.node_with(target.id)) {
                true => PathState::Up,
                false if before.is_some_and(is_overdue) => PathState::Down,
                false => PathState::Untested,
            };

            let since = before.filter(|it| it.state == state).map_or(self.now, |it| it.since);
            let max = target.max;
            (
                target.id,
                PathReport { state, since, rtt: None, loss: None, mtu: max, max, back: None },
            )
        });
        reports.collect()
    }

    fn sites(&self, node: Node) -> Report {
        let mut report = Report::default();
        if !self.cluster.has(Feature::Nat) {
            return report;
        }

        let own = &self.machines[&node];
        report.public = own.site.map(|site| public_address(self.judge.world(), site, Family::V4));
        report.is_relay = own.site.is_none();
        let relay = own.site.filter(|_| self.has_tunnel(node, Node::FIRST));
        report.relays.extend(relay.map(|_| self.machines[&Node::FIRST].underlay()));

        let others = self.machines.values().filter(|other| other.node != node);
        report.paths = others.map(|other| (other.advertised(), self.path(own, other))).collect();
        report
    }

    fn path(&self, own: &Machine, other: &Machine) -> PeerPath {
        let socket = |address| SocketAddr::new(address, own.config.overlay.vxlan_port);
        let has_second = [own, other].iter().all(|it| self.cluster.is_on_second_network(it.node))
            && !self.has(Outage::SecondNetwork);

        match other.site {
            _ if !self.has_tunnel(own.node, other.node) => PeerPath::Missing(Vec::new()),
            None => PeerPath::Direct(socket(other.underlay())),
            Some(_) if other.site == own.site => PeerPath::Local(socket(other.underlay())),
            Some(_) if has_second => PeerPath::Direct(socket(second_address(other.node))),
            Some(_) if own.site.is_some() => {
                PeerPath::Relayed(self.machines[&Node::FIRST].underlay())
            }
            Some(site) => {
                PeerPath::Direct(socket(public_address(self.judge.world(), site, Family::V4)))
            }
        }
    }

    /// Elects the holder of each address, or else the first candidate that the node can hear.
    fn holders(&self, node: Node, daemon: &Daemon) -> BTreeMap<IpAddr, Option<NodeId>> {
        let announcements = &daemon.plan.announcements;
        let is_heard = |id: &NodeId| {
            let other = self.node_with(*id);
            other == node || (self.daemons.contains_key(&other) && self.carries(other, node))
        };

        let wanted = announcements.plans.values().flat_map(|plan| &plan.wanted.addresses);
        let holders = wanted.map(|(address, candidates)| {
            let incumbent = announcements.incumbents.holders.get(address).copied().flatten();
            let incumbent = incumbent.filter(|id| candidates.contains(id));
            (*address, incumbent.into_iter().chain(rank(*address, candidates)).find(is_heard))
        });
        holders.collect()
    }

    /// Gives the node the addresses that it has won, unless their owner still answers.
    fn announce(&mut self, node: Node, holders: &BTreeMap<IpAddr, Option<NodeId>>) {
        let answers = |node: Node, holders: &BTreeMap<_, _>, address: &IpAddr| {
            holders.get(address) == Some(&Some(self.machines[&node].identity.id))
                && self.cluster.is_public(node)
                && self.can_send(node)
        };
        let is_won = |address: &&IpAddr| {
            let owner = self.announced.get(address).copied().filter(|owner| *owner != node);
            let rival = owner.and_then(|owner| Some((owner, self.daemons.get(&owner)?)));
            answers(node, holders, address)
                && rival
                    .is_none_or(|(owner, daemon)| !answers(owner, &daemon.probes.holders, address))
        };

        for address in Vec::from_iter(holders.keys().filter(is_won).copied()) {
            if self.announced.insert(address, node).is_some_and(|former| former != node) {
                self.judge.failed_over();
            }
        }
    }
}
