//! The seeded traffic: the clients, targets and actions of exchanges.

use lab::{Family, WORLD};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Host {
    Node1,
    Node2,
    /// A pod of the first node.
    Pod,
    /// Another one.
    Sibling,
    /// The pod of the second node.
    RemotePod,
    /// An external host, whose router sends the cluster's ranges to the first node.
    World,
    /// A host behind that node's second uplink. Only a connection mark routes its replies.
    Branch,
}

impl Host {
    const ALL: [Self; 7] = [
        Self::Node1,
        Self::Node2,
        Self::Pod,
        Self::Sibling,
        Self::RemotePod,
        Self::World,
        Self::Branch,
    ];
    pub(super) const NODES: [Self; 2] = [Self::Node1, Self::Node2];
    pub(super) const PODS: [Self; 3] = [Self::Pod, Self::Sibling, Self::RemotePod];

    /// Returns its name in a lab.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Node1 => "n1",
            Self::Node2 => "n2",
            Self::Pod => "n1-p1",
            Self::Sibling => "n1-p2",
            Self::RemotePod => "n2-p1",
            Self::World => WORLD,
            Self::Branch => "branch",
        }
    }

    /// Returns the node that it is, or runs on.
    pub(super) fn node(self) -> Option<Self> {
        match self {
            Self::Node1 | Self::Pod | Self::Sibling => Some(Self::Node1),
            Self::Node2 | Self::RemotePod => Some(Self::Node2),
            Self::World | Self::Branch => None,
        }
    }
}

/// A NodePort Service with an external IP. It has at most one endpoint, so that both sides select the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Service {
    pub(super) number: u8,
    pub(super) endpoint: Option<Host>,
    /// Whether its external traffic policy is `Local`.
    pub(super) is_local: bool,
}

pub(super) const SERVICES: [Service; 7] = [
    Service { number: 1, endpoint: Some(Host::Pod), is_local: false },
    Service { number: 2, endpoint: Some(Host::RemotePod), is_local: false },
    Service { number: 3, endpoint: Some(Host::Pod), is_local: true },
    Service { number: 4, endpoint: Some(Host::RemotePod), is_local: true },
    Service { number: 5, endpoint: Some(Host::Node2), is_local: false },
    Service { number: 6, endpoint: Some(Host::World), is_local: false },
    Service { number: 7, endpoint: None, is_local: false },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frontend {
    ClusterIp,
    ExternalIp,
    /// The port on this node's address.
    NodePort(Host),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Direct(Host),
    Service(Service, Frontend),
}

impl Target {
    pub(super) fn server(self) -> Option<Host> {
        match self {
            Self::Direct(host) => Some(host),
            Self::Service(service, _) => service.endpoint,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

/// Which side of a TCP connection ends it, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    ClientCloses,
    ServerCloses,
    ClientResets,
    ServerResets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Sends `len` bytes each way. After a close, the other side sends as much again.
    Stream {
        len: usize,
        ending: Ending,
    },
    /// Has a datagram echoed.
    Datagram {
        len: usize,
        may_fragment: bool,
    },
    /// Connects to a port on which nothing listens.
    ClosedPort(Protocol),
    /// Connects to a Service and directly to its endpoint, from one source port.
    SharedPort {
        protocol: Protocol,
        is_direct_first: bool,
    },
    /// Sends a datagram with this TTL.
    Ttl(u8),
    /// Sends the last IPv4 fragment of a datagram first.
    ReversedFragments,
    /// Fetches a file from a TFTP server, which answers from a new port. The first node has the conntrack helper.
    Tftp,
    Ping {
        len: usize,
    },
}

impl Action {
    /// Whether its packets may exceed the pods' MTU.
    pub(super) fn is_large(self) -> bool {
        matches!(self, Self::Stream { len, .. } | Self::Datagram { len, .. } | Self::Ping { len } if len > 1300)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Exchange {
    pub(super) client: Host,
    pub(super) target: Target,
    pub(super) family: Family,
    /// With 0, the kernel chooses.
    pub(super) source_port: u16,
    pub(super) action: Action,
    /// Distinguishes its payload from that of earlier exchanges.
    pub(super) salt: u64,
}

/// The payloads on both sides of the pods' and the underlay's MTU, for IPv6 and IPv4.
const DATAGRAM_LENS: [usize; 11] =
    [8, 1402, 1403, 1422, 1423, 1452, 1453, 1472, 1473, 3000, 20_000];

impl Exchange {
    pub(super) fn draw(rng: &mut StdRng) -> Self {
        loop {
            let exchange = Self {
                client: pick(rng, &Host::ALL),
                target: draw_target(rng),
                family: pick(rng, &Family::ALL),
                source_port: pick(rng, &[0, 0, 0, 700, 701, 702, 20_000, 20_001, 20_002]),
                action: draw_action(rng),
                salt: rng.random(),
            };
            if exchange.is_possible() {
                return exchange;
            }
        }
    }

    fn is_possible(&self) -> bool {
        let server = self.target.server();
        let is_direct = matches!(self.target, Target::Direct(_));
        let passes_second_node = matches!(
            self.target,
            Target::Direct(Host::Node2) | Target::Service(_, Frontend::NodePort(Host::Node2))
        );
        // Only the first node knows the way back to the branch.
        let leaves_first_node = passes_second_node || self.target == Target::Direct(Host::World);
        let has_route = self.target != Target::Direct(self.client)
            && !(self.client == Host::Branch && leaves_first_node);

        has_route
            && match self.action {
                Action::SharedPort { .. } => {
                    let direct = server.map(|host| Self {
                        target: Target::Direct(host),
                        action: Action::Tftp,
                        ..*self
                    });
                    !is_direct
                        && self.source_port != 0
                        && direct.is_some_and(|direct| direct.is_possible())
                }
                Action::ReversedFragments => self.family == Family::V4,
                Action::Ping { .. } => is_direct,
                Action::Stream { .. }
                | Action::Datagram { .. }
                | Action::ClosedPort(_)
                | Action::Ttl(_)
                | Action::Tftp => true,
            }
    }
}

fn draw_target(rng: &mut StdRng) -> Target {
    if rng.random_bool(0.3) {
        let servers = [Host::Node1, Host::Node2, Host::Pod, Host::RemotePod, Host::World];
        return Target::Direct(pick(rng, &servers));
    }

    let node_port = Frontend::NodePort(pick(rng, &Host::NODES));
    let frontend = pick(rng, &[Frontend::ClusterIp, Frontend::ExternalIp, node_port, node_port]);
    Target::Service(pick(rng, &SERVICES), frontend)
}

fn draw_action(rng: &mut StdRng) -> Action {
    let protocol = pick(rng, &[Protocol::Tcp, Protocol::Udp]);
    let endings =
        [Ending::ClientCloses, Ending::ServerCloses, Ending::ClientResets, Ending::ServerResets];

    match rng.random_range(0..14) {
        0..3 => Action::Stream { len: pick(rng, &[8, 1400, 100_000]), ending: pick(rng, &endings) },
        3..6 => Action::Datagram { len: pick(rng, &DATAGRAM_LENS), may_fragment: rng.random() },
        6 => Action::ClosedPort(protocol),
        7 | 8 => Action::SharedPort { protocol, is_direct_first: rng.random() },
        9 => Action::Ttl(rng.random_range(1..=4)),
        10 => Action::ReversedFragments,
        11 => Action::Tftp,
        _ => Action::Ping { len: pick(rng, &[0, 56, 1422, 4000]) },
    }
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}
