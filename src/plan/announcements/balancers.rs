//! Which nodes announce each LoadBalancer IP, and the health checks of external load balancers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::LeasePhase;
use conf::ObjectSource;
use conf::cluster::{Announce, ObjectName};
use overlay::gossip::NAME_LEN_MAX;
use overlay::node_id::NodeId;
use vswitch::service::Protocol;

use super::health_checks::{HealthCheck, HealthChecks, NodeHealth};
use super::serving::Serving;
use super::{Announcement, Announcements, sites};
use crate::compile::balancer::Balancer;
use crate::compile::{Compiler, reserved};
use crate::draft::{Draft, LiveNode, Subject};
use crate::inputs::peer_capabilities::PeerCapabilities;

/// Node label that disables announcements, whatever its value (Kubernetes, "Well-Known Labels").
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Returns the LoadBalancer IPs with their nodes, and reports those that no node can announce.
pub(super) fn announcements(draft: &mut Draft<'_>, serving: &Serving<'_>) -> Vec<Announcement> {
    let compiled = draft.compiled;
    if compiled.balancers.is_empty() {
        return Vec::new();
    }

    let nodes = Nodes::new(draft);
    let mut by_address = BTreeMap::<IpAddr, Vec<(&ObjectName, &Balancer)>>::new();
    for (id, balancer) in &compiled.balancers {
        for address in &balancer.addresses {
            by_address.entry(*address).or_default().push((id, balancer));
        }
    }

    let mut list = Vec::new();
    let mut problem = None;
    for (address, sharers) in by_address {
        let Some((_, pool)) = draft.state.pools().of(address) else { continue };
        let each = || sharers.iter().map(|(_, balancer)| balancer);
        let eligible = in_common(each().map(|balancer| nodes.eligible(balancer)));
        let mut can_serve =
            in_common(each().map(|balancer| nodes.serving(draft, balancer, address, serving)));
        can_serve.retain(|id| eligible.contains(id));
        if eligible.is_empty() && each().any(|balancer| !nodes.eligible(balancer).is_empty()) {
            let names = Vec::from_iter(sharers.iter().take(4).map(|(id, _)| id.to_string()));
            problem.get_or_insert_with(|| {
                format!(
                    "{address} is not announced: no node has endpoints of all the Services that \
                     share it ({}). Run their pods together, or set externalTrafficPolicy to Cluster",
                    names.join(", ")
                )
            });
        }

        let is_hidden = |id: &NodeId| sites::is_hidden(draft, *id, address);
        let are_all_hidden = !eligible.is_empty() && eligible.iter().all(is_hidden);
        let is_routed = pool.announce != Announce::Layer2 && draft.config.bgp.is_enabled();
        if are_all_hidden && !is_routed && !nodes.all.iter().all(is_hidden) {
            problem.get_or_insert_with(|| {
                format!(
                    "{address} is unreachable: all its endpoints are behind NAT. Run one on a node \
                     with a public address, or set externalTrafficPolicy to Cluster"
                )
            });
        }

        list.push(Announcement {
            address,
            eligible,
            serving: can_serve,
            interfaces: pool.interfaces.clone(),
            layer2: pool.announce != Announce::Bgp,
            bgp: pool.announce != Announce::Layer2,
        });
    }

    draft.report(Subject::SharedAddress, problem);
    draft.report(Subject::ForeignEndpoints, served_only_by_foreign_nodes(draft));
    list
}

pub(super) fn health_checks(draft: &Draft<'_>) -> HealthChecks {
    let own_ports = reserved::own_ports(draft.config);
    let is_free = |port| reserved::purpose(&own_ports, Protocol::Tcp, port).is_none();
    let checks = draft.compiled.balancers.iter().filter_map(|(id, balancer)| {
        let (port, local_endpoints) = balancer.health.filter(|(port, _)| is_free(*port))?;
        Some((port, HealthCheck { service: id.clone(), local_endpoints }))
    });
    HealthChecks {
        ports: checks.collect(),
        is_healthy: draft.host.has_interface && draft.phase == LeasePhase::Held,
        // Only Kubernetes clusters probe kube-proxy's health endpoint.
        node: (draft.config.objects.source == ObjectSource::Kubernetes).then(|| {
            let node = draft.state.node(&draft.identity.name);
            NodeHealth { is_eligible: node.is_none_or(|node| !node.leaving) }
        }),
    }
}

/// Describes a Service with the policy `Local` whose endpoints are all on nodes that cannot announce.
fn served_only_by_foreign_nodes(draft: &Draft<'_>) -> Option<String> {
    let foreign =
        draft.map.members.values().filter(|member| !PeerCapabilities::of(member).runs_weft);
    let foreign = BTreeSet::from_iter(foreign.map(|member| &*member.name));
    draft.compiled.balancers.iter().find_map(|(id, balancer)| {
        let address = balancer.addresses.first()?;
        let nodes = balancer.nodes.as_ref()?;
        (!nodes.is_empty() && nodes.iter().all(|name| foreign.contains(&**name))).then(|| {
            format!(
                "{address} of the Service {id} is not announced: its externalTrafficPolicy is Local, \
                 and no node with an endpoint runs Weft"
            )
        })
    })
}

impl Announcements {
    /// Describes which node announces each LoadBalancer IP of a Service.
    /// `holders` are the results of this node's elections.
    pub fn describe(
        &self,
        compiled: &Compiler,
        id: &ObjectName,
        holders: &BTreeMap<IpAddr, Option<NodeId>>,
        name_of: impl Fn(NodeId) -> String,
    ) -> Vec<String> {
        let Some(balancer) = compiled.balancers.get(id) else { return Vec::new() };
        let describe = |address: &IpAddr| {
            let Ok(ix) = self.list.binary_search_by_key(address, |wanted| wanted.address) else {
                return format!("{address} is not announced yet");
            };
            let wanted = &self.list[ix];
            let expected = self.elsewhere.get(address).or_else(|| holders.get(address)).copied();
            let holder = self.kept_by.get(address).map(|id| Some(*id)).or(expected);
            let why = match (holder, &balancer.nodes) {
                (Some(Some(holder)), _) => {
                    return format!("{address} is announced by {}", name_of(holder));
                }
                (None, _) if wanted.layer2 => return format!("{address} is not announced yet"),
                _ if !wanted.layer2 && !wanted.serving.is_empty() => {
                    return format!("{address} is announced over BGP");
                }
                _ if !wanted.eligible.is_empty() && wanted.layer2 => {
                    "no eligible node has the pool's interface".to_owned()
                }
                _ if !wanted.eligible.is_empty() => "no node can reach an endpoint".to_owned(),
                (_, Some(nodes)) if nodes.is_empty() => {
                    "externalTrafficPolicy is Local and no node has a ready endpoint".to_owned()
                }
                _ => format!(
                    "every node lacks an endpoint that it needs, or has the label {EXCLUDED}"
                ),
            };
            format!("{address} is not announced: {why}")
        };
        balancer.addresses.iter().map(describe).collect()
    }
}

/// The nodes that may announce LoadBalancer IPs.
struct Nodes<'a> {
    all: BTreeSet<NodeId>,
    by_name: BTreeMap<&'a str, BTreeSet<NodeId>>,
    has_old_peer: bool,
}

impl<'a> Nodes<'a> {
    fn new(draft: &Draft<'a>) -> Self {
        let has_old_peer =
            draft.peers().any(|member| PeerCapabilities::of(member).lacks_long_names);
        let is_excluded = |name: &str| {
            is_known_to_all(name, has_old_peer)
                && draft.state.node(name).is_some_and(|node| node.labels.get(EXCLUDED).is_some())
        };
        let mut nodes = Self { all: BTreeSet::new(), by_name: BTreeMap::new(), has_old_peer };
        for LiveNode { id, name, .. } in draft.live_nodes().filter(|node| !is_excluded(node.name)) {
            nodes.all.insert(id);
            nodes.by_name.entry(name).or_default().insert(id);
        }
        nodes
    }

    fn eligible(&self, balancer: &Balancer) -> BTreeSet<NodeId> {
        match &balancer.nodes {
            None => self.all.clone(),
            Some(names) => local_candidates(names, &self.by_name, self.has_old_peer),
        }
    }

    /// Returns the nodes that can serve a Service's traffic to `address`.
    fn serving(
        &self,
        draft: &Draft<'_>,
        balancer: &Balancer,
        address: IpAddr,
        serving: &Serving<'_>,
    ) -> BTreeSet<NodeId> {
        let endpoints = balancer.endpoints.iter();
        let endpoints = endpoints.filter(|(endpoint, _)| endpoint.is_ipv4() == address.is_ipv4());
        if balancer.nodes.is_some() {
            // With the policy `Local`, an eligible node's endpoints may all be of the other family.
            let hosts = endpoints.filter_map(|(_, node)| self.by_name.get(node.as_deref()?));
            return hosts.flatten().copied().collect();
        }
        let places = serving.places(endpoints.map(|(endpoint, _)| endpoint));
        self.all.iter().copied().filter(|id| serving.can_serve(draft, *id, &places)).collect()
    }
}

/// Returns the nodes that suit all Services on an address. A Service that no node suits is down
/// anyway, and does not take the others with it.
fn in_common<Id: Ord + Copy>(sets: impl Iterator<Item = BTreeSet<Id>>) -> BTreeSet<Id> {
    sets.filter(|set| !set.is_empty()).reduce(|all, set| &all & &set).unwrap_or_default()
}

/// Whether every node can match this name with a gossip member. All nodes must elect an announcer
/// from the same candidates.
fn is_known_to_all(name: &str, has_old_peer: bool) -> bool {
    !has_old_peer || name.len() <= NAME_LEN_MAX
}

/// Returns the members named in `names`. Those that old peers cannot match are candidates only if
/// there are no others, in which case no old peer announces the address.
fn local_candidates<Id: Ord + Copy>(
    names: &BTreeSet<Arc<str>>,
    by_name: &BTreeMap<&str, BTreeSet<Id>>,
    has_old_peer: bool,
) -> BTreeSet<Id> {
    let members = |is_known: bool| -> BTreeSet<Id> {
        let names = names.iter().filter(|name| is_known_to_all(name, has_old_peer) == is_known);
        names.filter_map(|name| by_name.get(name.as_ref())).flatten().copied().collect()
    };
    let known = members(true);
    if known.is_empty() { members(false) } else { known }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Node;

    #[test]
    fn a_public_address_whose_endpoints_are_behind_nat_is_reported() {
        let problem_with = |policy: &str| {
            let pool = "services.load_balancer_pool = ['203.0.113.9/32']";
            let mut node = Node::new(pool).with_peer(2, "weft/9");
            node.attributes_of(2).site = Some([198, 51, 100, 2].into());
            node.apply(&format!(
                "{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {{type: LoadBalancer, \
                 externalTrafficPolicy: {policy}, ports: [{{port: 80}}]}}}}\n---\n\
                 {{apiVersion: v1, kind: Endpoints, metadata: {{name: web}}, \
                 subsets: [{{addresses: [{{ip: 10.244.2.2, nodeName: n2}}], ports: [{{port: 80}}]}}]}}"
            ));
            node.plan().problems.get(&Subject::SharedAddress).cloned()
        };

        assert_eq!(problem_with("Cluster"), None);
        assert!(problem_with("Local").unwrap().contains("all its endpoints are behind NAT"));
    }

    #[test]
    fn candidates_agree_with_peers_that_cannot_match_long_names() {
        let long = "n".repeat(64);
        let by_name = BTreeMap::from([("n1", [1].into()), (long.as_str(), [2].into())]);
        let of = |list: &[&str], old| {
            local_candidates(&list.iter().map(|name| Arc::from(*name)).collect(), &by_name, old)
        };
        assert_eq!(of(&["n1", &long], false), [1, 2].into());
        assert_eq!(of(&["n1", &long], true), [1].into());
        assert_eq!(of(&[&long], true), [2].into());
    }

    #[test]
    fn a_shared_address_needs_a_node_for_every_service_that_is_up() {
        let common =
            |sets: &[&[u8]]| in_common(sets.iter().map(|set| set.iter().copied().collect()));
        assert_eq!(common(&[&[1, 2], &[2, 3]]), [2].into());
        assert_eq!(common(&[&[1, 2], &[]]), [1, 2].into());
        assert_eq!(common(&[&[1], &[2], &[2]]), BTreeSet::<u8>::new());
    }
}
