//! One listener during compilation: its problems, and the routes that are attached to it.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use objects::cluster::gateway::{
    self as api, ClientValidation, Key, Kind, ListenerProtocol, Object, Spec,
};

use super::resolve::Resolver;
use super::status::Problem;
use crate::routing::access::{ClientAuth, Demand};
use crate::routing::certificates::Identity;
use crate::routing::class::Class;
use crate::routing::listener::{Listener, ListenerSettings, covering_keys};
use crate::routing::port::Port;
use crate::routing::route::{Server, ServerSettings, SharedMap};
use crate::routing::rule::{Entry, HostRules};
use crate::routing::table::host_key;

const NO_FILTERS: &str = "the filters ExternalAuth and ExtensionRef are not supported on a listener, \
    so it is closed; move ExternalAuth to the rules of its routes";

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) spec: api::Listener,
    pub(super) kinds: Vec<Kind>,
    pub(super) rejection: Option<Problem>,
    pub(super) conflict: Option<Problem>,
    pub(super) unresolved: Option<Problem>,
    pub(super) overlap: Option<Problem>,
    /// `None` if it has no claim on its port and host name. An invalid listener keeps its claim, so
    /// that a less specific one does not get its traffic.
    pub(super) listener: Option<Listener>,
    pub(super) attached_routes: usize,
    /// By host key.
    routes: HashMap<Arc<str>, Vec<Attached>>,
    /// The host keys whose entries in `listener` are out of date.
    stale: HashSet<Arc<str>>,
}

#[derive(Debug)]
struct Attached {
    route: Arc<Object>,
    entries: Arc<[Entry]>,
    /// See [`breadth`]. Reading it from each route would make a large host slow to rebuild.
    breadth: Option<usize>,
}

impl Slot {
    /// `validation` comes with the Gateway that asks for it, which may be the parent of `owner`.
    pub(super) fn new(
        (owner, spec): (&Key, &api::Listener),
        validation: Option<(&Key, &ClientValidation)>,
        class: &Arc<Class>,
        resolver: &mut Resolver<'_>,
    ) -> Self {
        let (kinds, unresolved) = kinds(spec);
        let mut slot = Self {
            spec: spec.clone(),
            kinds,
            rejection: None,
            conflict: None,
            unresolved,
            overlap: None,
            listener: None,
            attached_routes: 0,
            routes: HashMap::default(),
            stale: HashSet::default(),
        };
        let Some(protocol) = spec.protocol else {
            slot.rejection = Some(Problem::new(
                "UnsupportedProtocol",
                "the protocol must be HTTP, HTTPS, TLS, TCP or UDP",
            ));
            return slot;
        };
        let certificates = protocol.terminates_tls().then(|| slot.certificates(owner, resolver));

        let settings =
            validation.map(|validation| Box::new(slot.client_auth(validation, resolver)));
        if spec.has_filters {
            slot.rejection = Some(Problem::new("UnsupportedValue", NO_FILTERS));
        }
        let is_unusable = slot.kinds.is_empty() || certificates.as_ref().is_some_and(Vec::is_empty);
        let fault =
            slot.rejection.as_ref().or_else(|| slot.unresolved.as_ref().filter(|_| is_unusable));
        let mut server =
            Server::new(Arc::clone(&spec.hostname), Arc::clone(class), Vec::new(), None);
        server.settings = settings;
        let settings = ListenerSettings {
            name: format!("{}/{}", owner.id, spec.name),
            port: spec.port,
            protocol,
            certificates: certificates.unwrap_or_default(),
            server,
            fault: fault.map(|problem| problem.message.clone()),
        };
        slot.listener =
            Some(Listener { settings: Arc::new(settings), hosts: SharedMap::default() });
        slot
    }

    fn certificates(&mut self, owner: &Key, resolver: &mut Resolver<'_>) -> Vec<Arc<Identity>> {
        const REASON: &str = "InvalidCertificateRef";
        if self.spec.certificates.is_empty() {
            self.unresolved = Some(Problem::new(REASON, "tls.certificateRefs is required"));
        }
        let resolved = self.spec.certificates.iter().map(|to| resolver.identity(owner, to, REASON));
        resolved
            .filter_map(|result| result.map_err(|problem| self.unresolved = Some(problem)).ok())
            .collect()
    }

    fn client_auth(
        &mut self,
        (gateway, validation): (&Key, &ClientValidation),
        resolver: &mut Resolver<'_>,
    ) -> ServerSettings {
        let (trust, unresolved) = resolver.trust(gateway, &validation.authorities);
        self.unresolved = self.unresolved.take().or(unresolved);
        self.rejection = trust.clone().err();
        let demand = if validation.is_optional { Demand::Any } else { Demand::Required };
        let auth = ClientAuth {
            demand,
            depth: usize::MAX,
            subject: None,
            error_page: None,
            passes_certificate: false,
        };
        let client_auth = Some((Arc::new(auth), trust.map_err(|problem| problem.message)));
        ServerSettings { client_auth, ..ServerSettings::default() }
    }

    pub(super) fn port(&self) -> Port {
        Port { number: self.spec.port, is_udp: self.spec.protocol == Some(ListenerProtocol::Udp) }
    }

    /// Whether routes attach to both listeners alike.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let essence = |slot: &Self| api::Listener { certificates: Vec::new(), ..slot.spec.clone() };
        self.spec.name == other.spec.name
            && essence(self) == essence(other)
            && self.listener.is_some() == other.listener.is_some()
    }

    /// Takes the routes of its previous version, which [is like](Self::is_like) it.
    pub(super) fn inherit(&mut self, old: Self) {
        (self.routes, self.attached_routes) = (old.routes, old.attached_routes);
        if let Some((new, old)) = self.listener.as_mut().zip(old.listener) {
            new.hosts = old.hosts;
        }
    }

    pub(super) fn attach(
        &mut self,
        route: &Arc<Object>,
        hosts: &[Arc<str>],
        entries: &Arc<[Entry]>,
    ) {
        for host in hosts {
            let all = self.routes.entry(Arc::clone(host)).or_insert_with(|| Vec::with_capacity(1));

            let ix = all.partition_point(|other| other.route.age() < route.age());
            all.insert(
                ix,
                Attached {
                    route: Arc::clone(route),
                    entries: Arc::clone(entries),
                    breadth: breadth(route, host),
                },
            );
        }
        self.stale.extend(hosts.iter().cloned());
    }

    pub(super) fn detach(&mut self, route: &Arc<Object>, hosts: &[Arc<str>]) {
        for host in hosts {
            let all = self.routes.entry(Arc::clone(host)).or_default();
            all.retain(|other| !Arc::ptr_eq(&other.route, route));
            if all.is_empty() {
                self.routes.remove(host);
            }
        }
        self.stale.extend(hosts.iter().cloned());
    }

    /// Rebuilds the entries of the hosts whose routes have changed.
    pub(super) fn refresh(&mut self) {
        let stale = std::mem::take(&mut self.stale);
        let Some(listener) = &mut self.listener else { return };
        for host in stale {
            let Some(all) = self.routes.get(&host) else {
                listener.hosts.remove_mut(&*host);
                continue;
            };
            let entries = in_order(all);

            listener.hosts.insert_mut((*host).into(), HostRules::new(entries));
        }
    }
}

/// Returns the matches of the routes for a host key, which are oldest first, in order of precedence.
///
/// A route's own host name counts before its paths. A route without one has the listener's, so its
/// paths compete with those of the most specific routes, as in other implementations. It loses a tie.
fn in_order(routes: &[Attached]) -> Box<[Entry]> {
    let (narrowest, mut ranked) =
        (routes.iter().filter_map(|route| route.breadth).min(), Vec::with_capacity(routes.len()));
    for Attached { entries, breadth, .. } in routes {
        ranked.extend(
            entries.iter().map(|entry| {
                ((breadth.or(narrowest), entry.selector.rank, breadth.is_none()), entry)
            }),
        );
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, entry)| entry.clone()).collect()
}

/// Returns by how many labels the route's own name for a host key is less specific, if it has one.
fn breadth(route: &Object, host: &str) -> Option<usize> {
    let Spec::Route(spec) = &route.spec else { return None };
    let names = || spec.hostnames.iter().chain(&spec.meant_hostnames);
    covering_keys(host).position(|key| !key.is_empty() && names().any(|name| host_key(name) == key))
}

/// Returns the kinds of route that may attach, and the problem with any other that is listed.
fn kinds(spec: &api::Listener) -> (Vec<Kind>, Option<Problem>) {
    let possible: &[Kind] = match spec.protocol {
        Some(ListenerProtocol::Http | ListenerProtocol::Https) => {
            &[Kind::HttpRoute, Kind::GrpcRoute]
        }
        Some(ListenerProtocol::TlsPassthrough) => &[Kind::TlsRoute],
        Some(ListenerProtocol::TlsTerminate) => &[Kind::TlsRoute, Kind::TcpRoute],
        Some(ListenerProtocol::Tcp) => &[Kind::TcpRoute],
        Some(ListenerProtocol::Udp) => &[Kind::UdpRoute],
        None => &[],
    };
    let listed = &spec.route_kinds;
    let is_listed =
        |kind: &Kind| listed.is_empty() || listed.iter().any(|name| **name == *kind.as_str());
    let invalid =
        listed.iter().find(|name| Kind::named(name).is_none_or(|kind| !possible.contains(&kind)));
    let problem = invalid.map(|name| {
        Problem::new(
            "InvalidRouteKinds",
            format!("a {name} cannot attach to a listener of this protocol"),
        )
    });
    (possible.iter().copied().filter(is_listed).collect(), problem)
}
