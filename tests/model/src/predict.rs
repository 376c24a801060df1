//! What happens to a new connection: its endpoints, its verdict, its source address and its encryption.

use crate::cluster::{Feature, Node, TargetKind};
use crate::objects::{Backend, Direction, Exposure, Namespace, Service};
use crate::route::{Family, Host, HostKind, Route, Target};
use crate::violation::Source;
use crate::world::World;

impl World {
    /// Returns the hosts that a new connection may be sent to, whatever the policies say.
    pub(crate) fn endpoints(&self, route: Route) -> Vec<Host> {
        if route.client == Host::LinkedPod && !self.is_linked {
            return Vec::new();
        }

        let only = match route.target {
            Target::ClusterIp(..) | Target::NodePort(..) | Target::LoadBalancer(..) => {
                return self.service_endpoints(route);
            }
            Target::Pod(id, _) if !self.cluster.has(Feature::StickyAddresses) => {
                self.pod(id).map(|_| Host::Pod(id))
            }
            // A successor on the same node has the same address or port.
            Target::Pod(id, _) | Target::HostPort(id) => {
                let namesake = self.pods.get(&id.name).map(|pod| pod.id);
                namesake.filter(|namesake| namesake.node == id.node).map(Host::Pod)
            }
            Target::Underlay(node) | Target::Gateway(node) | Target::SecondAddress(node) => {
                Some(Host::Node(node))
            }
            Target::FloatingAddress => self.floating.map(Host::Node),
            // A selected pod never leaves with another address, and there is none for IPv6.
            Target::External(Family::V6) if self.has_egress_address(route.client) => None,
            Target::External(_) => Some(Host::External),
            Target::LinkedPod | Target::Import => self.is_linked.then_some(Host::LinkedPod),
        };
        Vec::from_iter(only)
    }

    fn service_endpoints(&self, route: Route) -> Vec<Host> {
        let Some(name) = route.target.service() else { return Vec::new() };
        let Some(service) = self.service_at(route.target) else { return Vec::new() };

        let mut endpoints = match self.backend(name) {
            Backend::Pods(app) => {
                let pods = self.pods.values().filter(|pod| pod.app == app);
                let pods = pods.filter(|pod| pod.id.namespace() == Namespace::Shop);
                pods.map(|pod| Host::Pod(pod.id)).collect()
            }
            // A host is listed with its IPv4 address only.
            Backend::Host(_) if route.target == Target::ClusterIp(name, Family::V6) => Vec::new(),
            Backend::Host(node) => vec![Host::Node(node)],
        };

        if let Some(node) = local_node(route).filter(|_| service.is_local) {
            endpoints.retain(|endpoint| endpoint.node() == Some(node));
        }
        endpoints
    }

    /// Returns the Service that has the target as one of its frontends.
    pub(crate) fn service_at(&self, target: Target) -> Option<Service> {
        let service = *self.services.get(&target.service()?)?;
        let is_frontend = match (target, service.exposure) {
            (Target::ClusterIp(..), _) => true,
            (Target::NodePort(..), exposure) => exposure != Exposure::ClusterIp,
            (Target::LoadBalancer(_, pool), Exposure::LoadBalancer(own)) => pool == own,
            _ => false,
        };
        is_frontend.then_some(service)
    }

    /// Returns the endpoints that the policies also allow.
    pub(crate) fn allowed_endpoints(&self, route: Route) -> Vec<Host> {
        let mut endpoints = self.endpoints(route);
        endpoints.retain(|server| self.allows(route, *server));
        endpoints
    }

    /// Whether a new connection has to work, whichever endpoint it gets.
    pub(crate) fn must_connect(&self, route: Route) -> bool {
        let endpoints = self.endpoints(route);
        !endpoints.is_empty() && endpoints.iter().all(|server| self.must_allow(route, *server))
    }

    /// Kubernetes does not say whether policies see a host's address, or that of the node that forwards.
    pub(crate) fn must_allow(&self, route: Route, server: Host) -> bool {
        let forwarder = route.target.entry_node().filter(|_| route.client.kind() == HostKind::Node);
        let forwarded = Route { client: forwarder.map_or(route.client, Host::Node), ..route };
        let protocol = route.transport.protocol();
        self.allows(route, server)
            && self.policies_allow(route.client, Direction::Egress, server, protocol)
            && self.allows_ingress(forwarded, server)
    }

    pub(crate) fn allows(&self, route: Route, server: Host) -> bool {
        self.allows_egress(route, server) && self.allows_ingress(route, server)
    }

    pub(crate) fn allows_egress(&self, route: Route, server: Host) -> bool {
        let allows = |peer| self.allows_egress_to(route, peer);

        // Only its own node translates a host port or a `Local` NodePort, so the packet travels to that node.
        let is_translated_early =
            self.service_at(route.target).is_some_and(|service| !service.is_local);
        let via = route.target.entry_node().filter(|_| !is_translated_early);
        let via = via.filter(|node| Some(*node) != route.client.node());
        allows(server) && via.is_none_or(|node| allows(Host::Node(node)))
    }

    /// Whether the client's policies let it send to `peer`, which may be only the next node on the way.
    pub(crate) fn allows_egress_to(&self, route: Route, peer: Host) -> bool {
        self.may_be_exempt(route.client, peer)
            || self.policies_allow(
                route.client,
                Direction::Egress,
                peer,
                route.transport.protocol(),
            )
    }

    /// The last release lets every pod reach its own node.
    pub(crate) fn may_be_exempt(&self, client: Host, peer: Host) -> bool {
        self.has_release && client.node().map(Host::Node) == Some(peer)
    }

    pub(crate) fn allows_ingress(&self, route: Route, server: Host) -> bool {
        // The hosts' rule names the pod range. As under kube-proxy, it sees the endpoint's own address.
        let is_machine = matches!(server, Host::Node(_) | Host::External);
        let is_filtered = self.has_firewall && route.client == Host::External && !is_machine;
        let protocol = route.transport.protocol();
        !is_filtered && self.policies_allow(server, Direction::Ingress, route.client, protocol)
    }

    /// Whether the probes of a [greeted](Route::was_greeted) client may arrive as replies. They are replies for
    /// the host's conntrack, so its rule for the original direction misses them. The policies must either
    /// let the pod keep its flow, or let the client open one.
    pub(crate) fn allows_as_reply(&self, route: Route, server: Host) -> bool {
        let allows = |direction| {
            self.policies_allow(server, direction, route.client, route.transport.protocol())
        };
        route.was_greeted() && (allows(Direction::Egress) || allows(Direction::Ingress))
    }

    pub(crate) fn has_egress_address(&self, client: Host) -> bool {
        let Host::Pod(id) = client else { return false };
        let Some(pod) = self.pod(id) else { return false };
        self.egress.is_some_and(|egress| egress.app == pod.app)
    }

    /// Returns whose addresses the server may see as the source.
    pub(crate) fn sources(&self, route: Route, server: Host) -> Vec<Source> {
        let client = route.client;
        if server == Host::External && self.has_egress_address(client) {
            return vec![Source::EgressAddress];
        }
        if server == Host::External {
            return Vec::from_iter(client.node().map(Host::Node).map(Source::Host));
        }

        let mut sources = vec![Source::Host(client)];
        if !self.keeps_source(route, server) {
            sources.extend(self.cluster.nodes().map(Host::Node).map(Source::Host));
        }

        // A pool's address is external until it is a Service's.
        let is_unassigned = matches!(route.target, Target::LoadBalancer(..))
            && self.service_at(route.target).is_none();
        sources.extend(
            (is_unassigned && self.has_egress_address(client)).then_some(Source::EgressAddress),
        );
        sources
    }

    /// Whether Kubernetes promises the server the client's own address. Otherwise a node may apply SNAT.
    fn keeps_source(&self, route: Route, server: Host) -> bool {
        let is_pod = |host| matches!(host, Host::Pod(_) | Host::LinkedPod);
        if !is_pod(server) || server == route.client {
            return false;
        }

        match route.client {
            Host::Pod(_) | Host::LinkedPod => {
                [TargetKind::Pod, TargetKind::ClusterIp, TargetKind::LinkedPod]
                    .contains(&route.target.kind())
            }
            // A controller replaces a LoadBalancer IP later, so the former one may follow the new policy.
            Host::External => {
                let service = route.target.service().and_then(|name| self.services.get(&name));
                service.is_none_or(|service| service.is_local)
            }
            Host::Node(_) => false,
        }
    }

    /// Whether the connection's payload must be unreadable on a wire, inside or outside the tunnel.
    pub(crate) fn is_secret(&self, route: Route, is_in_tunnel: bool) -> bool {
        let is_required = self.cluster.has(Feature::RequireEncryption);
        if is_in_tunnel {
            return is_required;
        }
        if route.client == Host::LinkedPod || route.target.kind() == TargetKind::LinkedPod {
            return true;
        }
        if !is_required {
            return false;
        }

        // Encryption omits external hosts, and traffic between two hosts.
        let endpoints = self.endpoints(route);
        let is_pod = |host: &Host| matches!(host, Host::Pod(_));
        match (route.client, route.target) {
            (Host::External, _) | (_, Target::External(_)) => false,
            (_, Target::LoadBalancer(..)) if self.service_at(route.target).is_none() => false,
            (Host::Node(_), _) => !endpoints.is_empty() && endpoints.iter().all(is_pod),
            _ => true,
        }
    }
}

/// Returns the node to whose endpoints the traffic policy `Local` restricts a connection.
fn local_node(route: Route) -> Option<Node> {
    let own = route.client.node();
    if let Target::ClusterIp(..) = route.target {
        return own;
    }

    // As in kube-proxy, a node's own pods and processes are not external clients.
    route.target.entry_node().filter(|node| Some(*node) != own)
}
