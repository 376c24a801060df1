//! The comparison of what a settled cluster says about itself with the model.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::cluster::{Feature, Node};
use crate::objects::{Exposure, ObjectName, PodId};
use crate::route::{Host, Route, Target, Transport};
use crate::violation::{Symptom, Violation};
use crate::world::World;

/// The statuses of the proxy's route: for any client, for the privileged address, and while it is closed.
pub const PROXY_OPEN: u16 = 302;
pub const PROXY_PRIVILEGED: u16 = 301;
const PROXY_CLOSED: u16 = 500;

/// What one node reports.
#[derive(Debug, Clone)]
pub struct NodeReport {
    pub node: Node,
    /// The problems in `weft status`, and the reason why the node is not ready.
    pub problems: Vec<String>,
    pub inventory: Inventory,
    /// The addresses of its pods and the first one of each subnet.
    pub addresses: Vec<IpAddr>,
    /// Whether it has the subnets and its pods the addresses that they were given.
    pub keeps_addresses: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    pub objects: BTreeSet<ObjectName>,
    /// The pods that are attached to the node.
    pub local_pods: BTreeSet<PodId>,
    /// The nodes that it takes to be alive.
    pub nodes: usize,
}

/// What `weft explain` says about a route.
#[derive(Debug, Clone)]
pub struct Explanation {
    pub is_forwarded: bool,
    /// The eligible endpoints, before policies.
    pub endpoints: BTreeSet<Host>,
    /// The node that it names as the destination.
    pub node: Option<Node>,
    pub reason: String,
}

impl World {
    pub fn check_reports(&self, reports: &[NodeReport]) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut addresses = BTreeSet::new();

        for report in reports {
            let mut fail = |symptom, detail: String| {
                violations.push(Violation::new(symptom, format!("{}: {detail}", report.node)));
            };

            let mut problems = report.problems.clone();
            problems.retain(|problem| !self.is_real(problem));
            match (self.invalid.first(), problems.is_empty()) {
                (None, false) => fail(Symptom::FalseAlarm, problems.join("; ")),
                (Some(name), true) => fail(Symptom::SilentFault, format!("{name:?} is invalid")),
                _ => {}
            }

            let expected = self.inventory(report.node);
            if report.inventory != expected {
                fail(
                    Symptom::WrongInventory,
                    format!("{:?} instead of {expected:?}", report.inventory),
                );
            }

            if !report.keeps_addresses {
                fail(
                    Symptom::WrongAllocation,
                    format!("its addresses are now {:?}", report.addresses),
                );
            }
            for address in &report.addresses {
                if !addresses.insert(*address) {
                    fail(Symptom::WrongAllocation, format!("{address} is used twice"));
                }
            }
        }
        violations
    }

    /// Whether a problem in the status describes a limit that this cluster has reached.
    fn is_real(&self, problem: &str) -> bool {
        (self.has_hidden_balancer() && problem.contains("is unreachable on its link"))
            || (self.has_narrow_relay() && problem.contains("path MTU"))
            || (self.has_firewall && problem.contains("a host firewall drops external"))
    }

    /// Whether only nodes behind NAT may announce some LoadBalancer IP.
    fn has_hidden_balancer(&self) -> bool {
        self.services.iter().any(|(&name, service)| {
            let Exposure::LoadBalancer(pool) = service.exposure else { return false };
            let target = Target::LoadBalancer(name, pool);
            let route = Route { client: Host::External, target, transport: Transport::Tcp };

            let nodes = Vec::from_iter(self.endpoints(route).into_iter().filter_map(Host::node));
            let is_public = |node: &Node| self.cluster.is_public(*node);
            service.is_local && !nodes.is_empty() && !nodes.iter().any(is_public)
        })
    }

    /// Whether the path between two sites may be narrower than their own links.
    fn has_narrow_relay(&self) -> bool {
        self.cluster.has(Feature::Nat) && self.narrow.contains(&Node::FIRST)
    }

    pub(crate) fn inventory(&self, node: Node) -> Inventory {
        let mut objects = BTreeSet::from_iter(self.egress.map(|_| ObjectName::Egress));
        objects.extend(self.services.keys().copied().map(ObjectName::Service));
        objects.extend(self.policies.keys().copied().map(ObjectName::Policy));

        let pods = self.pods.values().map(|pod| pod.id);
        let local_pods = pods.filter(|id| id.node == node).collect();

        Inventory { objects, local_pods, nodes: self.cluster.nodes.into() }
    }

    /// Returns the routes to ask `weft explain` about, on the node of their client.
    pub fn explained_routes(&self) -> Vec<Route> {
        // A former NodePort or LoadBalancer IP is an ordinary address, of which Weft knows nothing.
        let is_former = |target: Target| {
            matches!(target, Target::NodePort(..) | Target::LoadBalancer(..))
                && self.service_at(target).is_none()
        };

        let mut routes = self.routes();
        routes
            .retain(|route| route.transport == Transport::OpenTcp && route.client.node().is_some());

        // The last release does not continue an explanation at another node.
        let is_cut_short = |route: &Route| {
            self.has_release
                && route.target.entry_node().is_some_and(|node| Some(node) != route.client.node())
        };
        let depends_on_release = |route: &Route| {
            let mut servers = self.endpoints(*route).into_iter();
            servers.any(|server| {
                self.may_be_exempt(route.client, server) && !self.must_allow(*route, server)
            })
        };
        routes
            .into_iter()
            .filter(|route| {
                !is_former(route.target) && !is_cut_short(route) && !depends_on_release(route)
            })
            .collect()
    }

    pub fn check_explanation(&self, route: Route, explanation: &Explanation) -> Option<Violation> {
        let allowed = self.allowed_endpoints(route);
        let has_right_verdict = explanation.is_forwarded != allowed.is_empty();

        // A node knows only its own choice of endpoints.
        let is_own_choice =
            matches!(route.target, Target::ClusterIp(..)) && explanation.is_forwarded;
        let has_right_endpoints =
            !is_own_choice || explanation.endpoints == BTreeSet::from_iter(self.endpoints(route));

        // The last release names no node for a further address.
        let is_floating = route.target == Target::FloatingAddress && !self.has_release;
        let has_right_node = !is_floating || explanation.node == self.floating;

        let detail = format!("{explanation:?}, but it may reach {allowed:?}");
        (!has_right_verdict || !has_right_endpoints || !has_right_node)
            .then(|| Violation::on(route, Symptom::WrongExplanation, detail))
    }

    /// Checks the status of the proxy's response to a client that claims a privileged address.
    pub fn check_proxy(&self, status: u16) -> Option<Violation> {
        let expected = if self.is_protected? { PROXY_CLOSED } else { PROXY_OPEN };
        let symptom = match status {
            PROXY_OPEN | PROXY_PRIVILEGED => Symptom::DeniedArrival,
            _ => Symptom::Unreachable,
        };
        let detail = format!("the proxy answers {status} instead of {expected}");
        (status != expected).then(|| Violation::new(symptom, detail))
    }

    /// Checks whether a pod's lookup of a Service has returned its cluster IP.
    pub fn check_lookup(&self, client: PodId, service: u8, is_found: bool) -> Option<Violation> {
        let exists = self.services.contains_key(&service);
        let detail = format!(
            "for {client:?}, Service {service} {}",
            if is_found { "exists" } else { "is missing" }
        );
        (is_found != exists).then(|| Violation::new(Symptom::WrongDnsAnswer, detail))
    }
}
