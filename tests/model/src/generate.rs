//! Random scenarios.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::cluster::{Cluster, Feature, Node};
use crate::objects::{
    Action, App, Backend, Direction, Egress, Exposure, Namespace, ObjectName, POD_NAMES, Peer,
    Policy, PolicyName, Pool, Protocol, SERVICE_NAMES, Service,
};
use crate::operation::{Adjustment, DaemonEvent, Damage, Operation, Outage, ProxyEvent, StateFile};
use crate::scenario::Scenario;
use crate::tenants::TENANT_NAMES;
use crate::world::World;

/// Draws that may be impossible are repeated this often.
const ATTEMPTS_MAX: usize = 100;

type Draw = fn(&mut Generator) -> Operation;

/// What a driver can do.
#[derive(Debug, Clone, Copy)]
pub struct Repertoire {
    pub lacks: &'static [Feature],
    pub can_apply: fn(Operation) -> bool,
}

impl Repertoire {
    const ALL: Self = Self { lacks: &[], can_apply: |_| true };

    /// Returns the scenario of `seed`. More rounds extend it.
    pub fn scenario(self, seed: u64, rounds: usize) -> Scenario {
        // A stream of their own keeps the backgrounds from changing what the other draws of a seed mean.
        let mut background_rng = StdRng::seed_from_u64(!seed);
        let mut restart_rng = StdRng::seed_from_u64(seed.rotate_left(32));

        with_steps(seed, self, |generator| {
            for round in 0..rounds {
                if round > 0 {
                    generator.add(|_| Operation::Settle);
                }
                if restart_rng.random_bool(0.3) {
                    let name = restart_rng.random_range(1..=POD_NAMES);
                    generator.add(|_| Operation::RestartPod(name));
                }
                let operation = background(&mut background_rng);
                generator.add(|_| operation);
                generator.round();
            }
        })
    }
}

/// The same with all features and operations.
pub fn scenario(seed: u64, rounds: usize) -> Scenario {
    Repertoire::ALL.scenario(seed, rounds)
}

/// Returns a scenario that upgrades the cluster of `seed` node by node, with a change after each.
pub fn upgrade(seed: u64) -> Scenario {
    with_steps(seed, Repertoire::ALL, |generator| {
        for node in generator.world.cluster.nodes() {
            if node != Node::FIRST {
                generator.add(|_| Operation::Settle);
            }
            generator.add(|_| Operation::Daemon(node, DaemonEvent::Upgrade));
            generator.add(Generator::change);
        }
    })
}

/// Returns an operation that begins a round, so that the others happen while it takes effect.
fn background(rng: &mut StdRng) -> Operation {
    match rng.random_range(0..16) {
        0..=5 => Operation::ToggleTenant(rng.random_range(1..=TENANT_NAMES)),
        6..=8 => Operation::ToggleFirewall,
        9 | 10 => Operation::LinkOverNetwork,
        11 | 12 => Operation::Proxy(ProxyEvent::Protect),
        13 => Operation::Proxy(ProxyEvent::Unprotect),
        14 => Operation::Proxy(ProxyEvent::Invalidate),
        _ => Operation::Proxy(ProxyEvent::Restart),
    }
}

fn with_steps(
    seed: u64,
    repertoire: Repertoire,
    add_steps: impl FnOnce(&mut Generator),
) -> Scenario {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = cluster(&mut rng);
    cluster.features.retain(|feature| !repertoire.lacks.contains(feature));
    let mut generator =
        Generator { rng, repertoire, world: World::new(cluster.clone()), operations: Vec::new() };

    generator.set_up();
    let setup_len = generator.operations.len();
    add_steps(&mut generator);

    let steps = generator.operations.split_off(setup_len);
    Scenario { cluster, setup: generator.operations, steps }
}

fn cluster(rng: &mut StdRng) -> Cluster {
    loop {
        let drawn =
            Feature::ALL.into_iter().filter(|feature| rng.random_bool(probability(*feature)));
        let mut cluster = Cluster { features: drawn.collect(), nodes: 0, focus: None };
        cluster.nodes = [2, 2, 2, 2, 2, 3, 3, 3, 3, 3, 4, 5][rng.random_range(0..12)];

        // Two sites need a third node.
        if cluster.has(Feature::Nat) {
            cluster.features.insert(Feature::RequireEncryption);
            cluster.nodes = cluster.nodes.max(3);
        }
        if cluster.is_supported() {
            return cluster;
        }
    }
}

/// Features are drawn independently. Those that exclude others, or that cost much time, are rarer.
fn probability(feature: Feature) -> f64 {
    match feature {
        Feature::Nat => 0.2,
        Feature::StickyAddresses | Feature::Link | Feature::PreferEncryption => 0.25,
        Feature::Applied | Feature::RequireEncryption | Feature::DualStack | Feature::FlowLog => {
            0.35
        }
        Feature::Kubernetes | Feature::FastPath => 0.5,
        Feature::SecondNetwork | Feature::Egress => 0.65,
    }
}

struct Generator {
    rng: StdRng,
    repertoire: Repertoire,
    world: World,
    operations: Vec<Operation>,
}

impl Generator {
    fn set_up(&mut self) {
        let nodes = self.world.cluster.nodes;
        for name in 1..=nodes.max(4) {
            let node = Node((name - 1) % nodes + 1);
            self.add(|generator| Operation::AddPod { name, node, app: generator.app() });
        }

        for name in 1..=SERVICE_NAMES {
            self.add(|generator| Operation::SetBackend(name, generator.backend()));
            self.add(|generator| Operation::SetService(name, generator.service()));
        }

        for _ in 0..self.pick(&[0, 1, 2, 2, 3, 3]) {
            self.add(Self::set_policy);
        }
        self.add(Self::set_egress);
        self.add(|_| Operation::Link);
    }

    /// Faults hide where things coincide, so most rounds have a disturbance and a change during it.
    fn round(&mut self) {
        let draws: &[Draw] = match self.rng.random_range(0..10) {
            0 => &[Self::change, Self::change],
            1 | 2 => &[Self::outage, Self::replace_pod, Self::pause],
            3 => &[Self::outage, Self::change, Self::pause],
            4 => &[Self::outage, Self::daemon, Self::pause],
            5 => &[Self::daemon, Self::change, Self::pause],
            6 => &[Self::daemon, Self::daemon],
            7 => &[Self::shutdown, Self::daemon],
            _ => &[Self::host, Self::host, Self::change],
        };
        for draw in draws {
            self.add(draw);
        }
    }

    /// Adds the first drawn operation that is possible, if there is one.
    fn add(&mut self, draw: impl Fn(&mut Self) -> Operation) {
        for _ in 0..ATTEMPTS_MAX {
            let operation = draw(self);
            if self.world.permits(operation) && (self.repertoire.can_apply)(operation) {
                self.operations.push(operation);
                self.world.apply(operation, self.operations.len());
                return;
            }
        }
    }

    fn change(&mut self) -> Operation {
        let app = self.app();
        let pod = self.rng.random_range(1..=POD_NAMES);
        let service = self.rng.random_range(1..=SERVICE_NAMES);

        match self.rng.random_range(0..20) {
            0 | 1 => Operation::AddPod { name: pod, node: self.node(), app },
            2 | 3 => self.replace_pod(),
            4..=7 => self.set_policy(),
            8 => Operation::RemovePod(pod),
            9 => Operation::Relabel { name: pod, app },
            10 | 11 => Operation::SetService(service, self.service()),
            12 => Operation::SetBackend(service, self.backend()),
            13 | 14 => self.set_egress(),
            15..=17 => Operation::Delete(self.object()),
            18 => Operation::Invalidate(self.object()),
            _ => self.pick(&[Operation::Link, Operation::Unlink]),
        }
    }

    /// Gives a pod's name, on the same node, to a pod with the other label.
    fn replace_pod(&mut self) -> Operation {
        let pods = Vec::from_iter(self.world.pods.values().copied());
        if pods.is_empty() {
            return self.change();
        }

        let former = self.pick(&pods);
        let app = if former.app == App::Web { App::Db } else { App::Web };
        Operation::AddPod { name: former.id.name, node: former.id.node, app }
    }

    /// Takes a daemon down for the rest of the round.
    fn shutdown(&mut self) -> Operation {
        let event = self.pick(&[DaemonEvent::Stop, DaemonEvent::Kill]);
        Operation::Daemon(self.node(), event)
    }

    fn daemon(&mut self) -> Operation {
        let node = self.node();
        let files = [StateFile::NodeId, StateFile::Gossip, StateFile::Sites, StateFile::Egress];

        let event = match self.rng.random_range(0..16) {
            0..=2 => DaemonEvent::Stop,
            3..=5 => DaemonEvent::Kill,
            6..=8 => DaemonEvent::Restart,
            9 | 10 => DaemonEvent::Crash,
            11 | 12 => DaemonEvent::HandOver,
            13 => DaemonEvent::SwitchDataPath,
            14 => DaemonEvent::LoseFile(self.pick(&files)),
            _ => return Operation::Reboot(node),
        };
        Operation::Daemon(node, event)
    }

    fn host(&mut self) -> Operation {
        let node = self.node();
        let adjustments = [Adjustment::RoutingRule, Adjustment::TcFilter, Adjustment::Capture];
        let damages = [Damage::DeleteInterface, Damage::DeleteRoutes, Damage::DisableForwarding];

        match self.rng.random_range(0..13) {
            0 => Operation::Damage(node, Damage::FlushRuleset),
            1..=3 => Operation::Damage(node, Damage::ReloadFirewall),
            4 | 5 => Operation::Damage(node, self.pick(&damages)),
            6 | 7 => Operation::Adjust(node, self.pick(&adjustments)),
            8 => Operation::ToggleMtu(node),
            9 => Operation::Renumber(node),
            10 => Operation::MoveAddress(node),
            11 => Operation::ResetNat(node),
            _ => Operation::RenumberNat(node),
        }
    }

    /// The outages that need a feature are likelier, because fewer clusters permit them.
    fn outage(&mut self) -> Operation {
        let node = self.node();
        Operation::Outage(match self.rng.random_range(0..14) {
            0 => Outage::Partition(node),
            1 => Outage::Unplug(node),
            2 => Outage::BlockTunnel(node),
            3 => Outage::Degrade,
            4..=8 => Outage::SecondNetwork,
            _ => Outage::DelayWatches,
        })
    }

    /// The long wait outlasts the detection of a failed node, or of a failed path behind NAT.
    fn pause(&mut self) -> Operation {
        let long = Operation::Wait(if self.world.cluster.has(Feature::Nat) { 14 } else { 6 });
        self.pick(&[Operation::Wait(1), long, long, Operation::Diagnose])
    }

    fn set_policy(&mut self) -> Operation {
        let app = self.app();
        let namespace = self.pick(&[Namespace::Shop, Namespace::Ops]);
        let name = self.policy_name();

        let action = match self.rng.random_range(0..5) {
            0..=2 if name.is_cluster_wide() => Action::Deny,
            3 if name.is_cluster_wide() => Action::Pass,
            _ => Action::Accept,
        };
        let peer = match self.rng.random_range(0..8) {
            0 => Peer::Any,
            1 => Peer::Namespace(namespace),
            2 => Peer::ExternalNetwork,
            3..=5 if name.is_cluster_wide() => Peer::Nodes,
            6 if name == PolicyName::Admin => Peer::ExternalName,
            _ => Peer::App(app),
        };

        let mut policy = Policy {
            subject: self.pick(&[None, Some(App::Web), Some(App::Db)]),
            direction: self.pick(&[Direction::Ingress, Direction::Egress]),
            action,
            peer,
            protocol: self.pick(&[None, None, Some(Protocol::Tcp), Some(Protocol::Udp)]),
        };
        if peer == Peer::ExternalName {
            policy.direction = Direction::Egress;
            policy.action = Action::Accept;
        }
        Operation::SetPolicy(name, policy)
    }

    fn set_egress(&mut self) -> Operation {
        let node = self.node();
        let holder = self.pick(&[None, Some(node), Some(node)]);
        Operation::SetEgress(Egress { app: self.app(), holder })
    }

    fn service(&mut self) -> Service {
        let pool = self.pick(&[Pool::First, Pool::Second]);
        Service {
            exposure: self.pick(&[
                Exposure::ClusterIp,
                Exposure::NodePort,
                Exposure::LoadBalancer(pool),
            ]),
            is_local: self.rng.random_bool(0.3),
        }
    }

    fn backend(&mut self) -> Backend {
        let node = self.node();
        self.pick(&[Backend::Pods(App::Web), Backend::Pods(App::Db), Backend::Host(node)])
    }

    fn object(&mut self) -> ObjectName {
        let service = self.rng.random_range(1..=SERVICE_NAMES);
        let policy = ObjectName::Policy(self.policy_name());
        self.pick(&[ObjectName::Service(service), policy, policy, ObjectName::Egress])
    }

    fn policy_name(&mut self) -> PolicyName {
        self.pick(&[PolicyName::Admin, PolicyName::First, PolicyName::Second, PolicyName::Baseline])
    }

    fn app(&mut self) -> App {
        self.pick(&[App::Web, App::Db])
    }

    fn node(&mut self) -> Node {
        Node(self.rng.random_range(1..=self.world.cluster.nodes))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_data_path_is_common_with_and_without_encryption() {
        let clusters = Vec::from_iter((0..1000).map(|seed| scenario(seed, 0).cluster));
        let is_encrypted = |cluster: &Cluster| {
            cluster.has(Feature::PreferEncryption) || cluster.has(Feature::RequireEncryption)
        };

        for has_fast_path in [false, true] {
            let same_path = clusters.iter().filter(|it| it.has(Feature::FastPath) == has_fast_path);
            let (encrypted, plain): (Vec<_>, Vec<_>) = same_path.partition(|it| is_encrypted(it));
            assert!(encrypted.len() > 200, "{}", encrypted.len());
            assert!(plain.len() > 200, "{}", plain.len());
        }
    }
}
