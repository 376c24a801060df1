//! The names and the verdict of a connection. They are looked up at once, because addresses are reused.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use objects::cluster::{ClusterState, PodView, linked, names};
use vswitch::flows::{Direction as FlowDirection, FlowTable, Tuple};
use vswitch::pipeline::domains::{Client, State};
use vswitch::pipeline::metered::Metered;
use vswitch::policy::{Direction, DirectionVerdict, Why};
use vswitch::tables::{Route, Tables};

use crate::exposed::Exposed;
use crate::intern::Interner;
use crate::model::{Edge, Kind, Party, Path, Rule, Verdict};
use crate::tracker::Network;
use crate::workload;

/// How long a deleted pod keeps its name, for its last packets.
const POD_MEMORY: Duration = Duration::from_secs(10);
const POLICIES_MAX: usize = 8;
const ALIASES_MAX: usize = 7;

/// The namespace of the pods of `weft check`, whose traffic is not recorded.
pub const TEST_NAMESPACE: &str = "weft-check";

/// The node's current view of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Cluster<'a> {
    /// This node's name.
    pub node: &'a str,
    /// The objects.
    pub state: &'a ClusterState,
    /// The switch's tables.
    pub tables: &'a Tables,
    /// Its flows and the pods' lookups.
    pub flows: &'a FlowTable,
    /// The current time.
    pub now: Instant,
}

/// What outlasts a [`Naming`].
#[derive(Debug, Default)]
pub(crate) struct Names {
    pub(crate) interner: Interner,
    pods: HashMap<IpAddr, KnownPod>,
    /// The generation of the tables whose local pods are known.
    generation: u64,
    exposed: Exposed,
}

#[derive(Debug)]
struct KnownPod {
    view: Arc<PodView>,
    workload: Arc<Party>,
    gone_since: Option<Instant>,
}

impl Names {
    pub(crate) fn of<'a>(&'a mut self, cluster: Cluster<'a>) -> Naming<'a> {
        if std::mem::replace(&mut self.generation, cluster.tables.generation)
            != cluster.tables.generation
        {
            // A short job may be gone by the time its packets are read.
            for address in cluster.tables.ports().flat_map(|(_, port)| &port.addresses) {
                self.pod(cluster.state, *address);
            }
        }
        Naming { names: self, cluster, paths: HashMap::default() }
    }

    fn pod(&mut self, state: &ClusterState, address: IpAddr) -> Option<&KnownPod> {
        if let Some(view) = pod_at(state, address)
            && !self.pods.get(&address).is_some_and(|known| Arc::ptr_eq(&known.view, view))
        {
            let workload = Arc::new(workload::of_pod(&view.id, &view.labels));
            self.pods
                .insert(address, KnownPod { view: Arc::clone(view), workload, gone_since: None });
        }
        self.pods.get(&address)
    }

    pub(crate) fn tidy(&mut self, Cluster { state, now, .. }: Cluster<'_>) {
        self.pods.retain(|address, pod| {
            pod_at(state, *address).is_some()
                || now < *pod.gone_since.get_or_insert(now) + POD_MEMORY
        });
        self.interner.tidy();
    }
}

pub(crate) fn pod_at(state: &ClusterState, address: IpAddr) -> Option<&Arc<PodView>> {
    state
        .pods_at(address)
        .filter(|pod| !pod.host_network && !pod.is_finished())
        .min_by_key(|pod| !pod.attached)
}

/// The lookups for one batch of samples.
pub(crate) struct Naming<'a> {
    names: &'a mut Names,
    cluster: Cluster<'a>,
    paths: HashMap<(Metered, bool), Option<Arc<Path>>>,
}

impl Network for Naming<'_> {
    fn path(&mut self, connection: Metered, answered: bool) -> Option<Arc<Path>> {
        if let Some(path) = self.paths.get(&(connection, answered)) {
            return path.clone();
        }
        let path = self.describe(&connection, answered).map(|path| self.names.interner.path(path));
        self.paths.insert((connection, answered), path.clone());
        path
    }

    fn is_reply(&self, tuple: &Tuple) -> Option<bool> {
        let Cluster { flows, now, .. } = self.cluster;
        Some(flows.find(tuple, flows.ticks(now))?.direction == FlowDirection::Reply)
    }

    fn policy_generation(&self) -> u64 {
        self.cluster.tables.policies().generation()
    }
}

impl Naming<'_> {
    fn describe(&mut self, connection: &Metered, answered: bool) -> Option<Path> {
        let cluster @ Cluster { tables, .. } = self.cluster;
        let at_server = !connection.begins_here(tables);
        if at_server && connection.denied.is_none() {
            return None;
        }
        let service =
            connection.service(tables).or_else(|| self.names.exposed.service(connection, tables));
        let service = service.map(|service| service.name().trim_end_matches(':'));
        let (client, client_pod) =
            self.party(connection.client, || external_client(connection.client));
        let (server, server_pod) = if connection.lacks_endpoint {
            (Arc::new(empty_service(service, connection.frontend.0)), None)
        } else if connection.is_for_dns(tables) {
            (Arc::new(Party::new(Kind::Dns, "cluster-dns")), None)
        } else {
            self.party(connection.endpoint.0, || external_server(cluster, connection))
        };
        if [&client, &server].iter().any(|party| party.namespace == TEST_NAMESPACE) {
            return None;
        }
        let (verdict, [egress, ingress]) = decision(cluster, connection, answered);
        let edge = Edge {
            client,
            server,
            service: service.map(Arc::from),
            protocol: connection.protocol.to_string().into(),
            port: connection.protocol.service().map_or(0, |_| connection.endpoint.1),
            verdict,
            egress,
            ingress,
            own_node: !connection.lacks_endpoint && connection.is_with_own_node(tables),
            at_server,
        };
        Some(Path { edge, client_pod, server_pod })
    }

    /// Also returns the name of the pod.
    fn party(
        &mut self,
        address: IpAddr,
        external: impl FnOnce() -> Party,
    ) -> (Arc<Party>, Option<Arc<str>>) {
        let Cluster { state, tables, .. } = self.cluster;
        let node = match self.names.pod(state, address) {
            Some(KnownPod { view, workload, .. }) => match linked::cluster_of(&view.id.namespace) {
                Some((cluster, linked::HOSTS)) => Some(format!("{cluster}:{}", view.id.name)),
                Some(_) | None => return (Arc::clone(workload), Some(Arc::clone(&view.id.name))),
            },
            None => node_at(self.cluster, address),
        };
        let party = match node {
            Some(name) => Party { address: Some(address), ..Party::new(Kind::Node, name) },
            None if tables.route(address) == Route::Outside => external(),
            None => unnamed(Kind::Unknown, address),
        };
        (Arc::new(party), None)
    }
}

fn node_at(Cluster { node, state, tables, .. }: Cluster<'_>, address: IpAddr) -> Option<String> {
    match tables.route(address) {
        Route::Host => Some(node.to_owned()),
        Route::Node(ix) if tables.is_node(address) || tables.is_host_elsewhere(address) => {
            Some(tables.peer(ix)?.name.clone())
        }
        Route::Outside
            if state
                .further_addresses(node)
                .chain(state.node_addresses(node).iter().copied())
                .any(|own| own == address) =>
        {
            Some(node.to_owned())
        }
        Route::Outside => state.node_with_further(address).map(ToString::to_string),
        Route::Node(_) | Route::Port(_) | Route::Router | Route::Nobody => None,
    }
}

pub(crate) fn unnamed(kind: Kind, address: IpAddr) -> Party {
    Party { address: Some(address), ..Party::new(kind, address.to_string()) }
}

/// The Service has no name if it was deleted meanwhile.
fn empty_service(name: Option<&str>, address: IpAddr) -> Party {
    match name.and_then(|name| name.split(':').next()?.split_once('/')) {
        Some((namespace, name)) => {
            Party { namespace: namespace.into(), ..Party::new(Kind::Service, name) }
        }
        None => unnamed(Kind::Unknown, address),
    }
}

fn external_client(address: IpAddr) -> Party {
    let is_private = match address {
        IpAddr::V4(v4) => {
            v4.is_private()
                || v4.is_link_local()
                || matches!(v4.octets(), [100, 64..128, ..] | [240..=255, ..])
        }
        IpAddr::V6(v6) => v6.segments()[0] >> 13 != 1,
    };
    if is_private {
        unnamed(Kind::Address, address)
    } else {
        Party::new(Kind::Internet, "internet")
    }
}

fn external_server(Cluster { tables, flows, now, .. }: Cluster<'_>, connection: &Metered) -> Party {
    let address = connection.endpoint.0;
    // The client of a Service has not looked up its endpoint.
    let client =
        Client::find(tables, flows, connection.client).filter(|_| connection.frontend.0 == address);
    let lookups = client.into_iter().flat_map(|client| client.names(address, now));
    named_by(address, lookups.map(|lookup| (lookup.name, lookup.state)))
}

/// Names a server by the first of the client's lookups. It keeps its address if a rule for the
/// names might not allow the connection.
fn named_by(address: IpAddr, lookups: impl Iterator<Item = (String, State)>) -> Party {
    let mut lookups = lookups.filter(|(_, state)| *state != State::Untrusted);
    let Some((name, state)) = lookups.next() else { return unnamed(Kind::Address, address) };
    let mut current = lookups.filter(|(_, state)| *state == State::Current).map(|(name, _)| name);
    let mut aliases = Vec::from_iter(current.by_ref().take(ALIASES_MAX));
    aliases.sort_unstable();
    let fits_a_rule = |name: &String| !name.contains('*') && names::domain_pattern(name).is_ok();
    let names_suffice = state == State::Current
        && current.next().is_none()
        && aliases.iter().chain([&name]).all(fits_a_rule);
    Party {
        aliases,
        address: (!names_suffice).then_some(address),
        ..Party::new(Kind::Domain, name)
    }
}

/// Returns the verdict with the rules for egress and ingress.
fn decision(
    Cluster { tables, flows, now, .. }: Cluster<'_>,
    connection: &Metered,
    answered: bool,
) -> (Verdict, [Option<Arc<Rule>>; 2]) {
    // Policies apply to endpoints.
    if connection.lacks_endpoint {
        return (Verdict::Allowed, [None, None]);
    }
    let rules = connection.evaluate(tables, flows, now);
    // The server's node enforces its rules, and this node has the same ones.
    let is_denied_there = !rules.ingress.passes() && !answered && !connection.ends_here(tables);
    let denied = connection.denied.or_else(|| is_denied_there.then_some(Direction::Ingress));
    let verdict = match denied {
        Some(_) => Verdict::Denied,
        None if rules.egress.is_audited || rules.ingress.is_audited => Verdict::Audited,
        None => Verdict::Allowed,
    };
    let egress = rule(&rules.egress, denied != Some(Direction::Egress));
    (verdict, [egress, rule(&rules.ingress, denied.is_none())])
}

/// Returns the deciding rule, unless it contradicts what has happened because it has just changed.
fn rule(verdict: &DirectionVerdict<'_>, has_passed: bool) -> Option<Arc<Rule>> {
    let (policies, index) = match verdict.why {
        _ if verdict.passes() != has_passed => return None,
        Why::Rule(rule) => (vec![rule.policy.to_string()], Some(rule.rule)),
        Why::NoMatch => {
            (verdict.isolating.iter().take(POLICIES_MAX).map(ToString::to_string).collect(), None)
        }
        Why::NoRules | Why::Itself | Why::OwnNode | Why::NotIsolated => return None,
    };
    Some(Arc::new(Rule { policies, index, denies: verdict.is_denied }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_keeps_its_address_unless_a_domain_rule_would_allow_it() {
        for (lookups, name, has_address) in [
            (
                &[("a.example.org", State::Current), ("nas", State::Expired)][..],
                "a.example.org",
                false,
            ),
            (&[("a.example.org", State::Current), ("nas", State::Current)], "a.example.org", true),
            (&[("a.example.org", State::Expired)], "a.example.org", true),
            (&[("a.example.org", State::Untrusted)], "192.0.2.1", true),
            (&[("nas", State::Current)], "nas", true),
        ] {
            let owned = lookups.iter().map(|(name, state)| ((*name).to_owned(), *state));
            let server = named_by([192, 0, 2, 1].into(), owned);
            assert_eq!(
                (server.name.as_str(), server.address.is_some()),
                (name, has_address),
                "{lookups:?}"
            );
        }
    }
}
