//! The Services and Secrets that routes refer to. Results are reused while the object is unchanged.

use std::hash::Hash;
use std::net::SocketAddr;
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt as _};
use objects::cluster::parse::ingress::IngressBackend;
use objects::cluster::{
    ClusterState, IpFamily, ObjectName, Protocol as Transport, Secret, ServicePort, ServiceView,
    TargetPort,
};

use crate::routing::backend::{Backend, Endpoint, Protocol, Targets};
use crate::routing::certificates::Identity;
use crate::routing::htpasswd::{self, Users};
use crate::routing::trust::Trust;

/// The end of the warning about a Service without backends.
pub const NO_ENDPOINT: &str = "has no ready endpoint";

/// Values derived from objects of type `S`.
#[derive(Debug)]
struct Memo<K, S, V>(HashMap<K, (Option<Arc<S>>, Arc<V>)>);

impl<K, S, V> Default for Memo<K, S, V> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash, S, V> Memo<K, S, V> {
    /// `derive` gets the value for the previous version of `source`, if there is one.
    fn get<E>(
        &mut self,
        key: K,
        source: Option<&Arc<S>>,
        derive: impl FnOnce(Option<&V>) -> Result<V, E>,
    ) -> Result<Arc<V>, E> {
        let value = match self.0.get(&key) {
            Some((known, value)) if known.as_ref().map(Arc::as_ptr) == source.map(Arc::as_ptr) => {
                return Ok(Arc::clone(value));
            }
            outdated => Arc::new(derive(outdated.map(|(_, value)| &**value))?),
        };
        self.0.insert(key, (source.cloned(), Arc::clone(&value)));
        Ok(value)
    }

    fn drop_unused(&mut self) {
        self.0.retain(|_, (_, value)| Arc::strong_count(value) > 1);
    }
}

/// A port of a Service, and how it is reached.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ServiceRef {
    pub(super) id: ObjectName,
    /// `None` is the Service's first port.
    pub(super) port: Option<TargetPort>,
    /// Whether ports are looked up as ingress-nginx does, which also considers target ports.
    pub(super) is_nginx: bool,
    pub(super) uses_cluster_ip: bool,
    pub(super) transport: Transport,
}

impl ServiceRef {
    pub(super) fn new(id: ObjectName, port: Option<TargetPort>, is_nginx: bool) -> Self {
        Self { id, port, is_nginx, uses_cluster_ip: false, transport: Transport::Tcp }
    }

    /// Returns `None` if the backend is not a Service.
    pub(super) fn of(
        namespace: &Arc<str>,
        backend: &IngressBackend,
        is_nginx: bool,
    ) -> Option<Self> {
        let (name, port) = match backend {
            IngressBackend::Number(name, port) => (name, TargetPort::Number(*port)),
            IngressBackend::Name(name, port) => (name, TargetPort::Name(Arc::clone(port))),
            IngressBackend::Unusable => return None,
        };
        Some(Self::new(
            ObjectName::new(Arc::clone(namespace), Arc::clone(name)),
            Some(port),
            is_nginx,
        ))
    }
}

#[derive(Debug, Default)]
pub(super) struct References {
    backends: Memo<ServiceRef, ServiceView, Backend>,
    identities: Memo<ObjectName, Secret, Identity>,
    trusts: Memo<ObjectName, Secret, Trust>,
    /// By their PEM text.
    bundles: Memo<Box<[u8]>, (), Trust>,
    users: Memo<(ObjectName, bool), Secret, Users>,
}

impl References {
    pub(super) fn backend(&mut self, state: &ClusterState, service: &ServiceRef) -> Arc<Backend> {
        let view = state.service(&service.id.namespace, &service.id.name);
        let Ok(backend) =
            self.backends.get::<std::convert::Infallible>(service.clone(), view, |previous| {
                Ok(resolve(service, view.map(Arc::as_ref), previous))
            });
        backend
    }

    pub(super) fn identity(
        &mut self,
        state: &ClusterState,
        id: &ObjectName,
    ) -> Result<Arc<Identity>, String> {
        let secret = secret(state, id, "TLS")?;
        self.identities.get(id.clone(), Some(secret), |_| {
            let pair = secret.data.get("tls.crt").zip(secret.data.get("tls.key"));
            let pair = pair.ok_or_else(|| "it needs the keys tls.crt and tls.key".to_owned());
            let identity = pair.and_then(|(chain, key)| Identity::parse(chain, key));
            identity.map_err(|why| format!("TLS Secret {id} is invalid: {why}"))
        })
    }

    pub(super) fn trust(
        &mut self,
        state: &ClusterState,
        id: &ObjectName,
    ) -> Result<Arc<Trust>, String> {
        let secret = secret(state, id, "CA")?;
        self.trusts.get(id.clone(), Some(secret), |_| {
            let authorities =
                secret.data.get("ca.crt").ok_or_else(|| "it needs the key ca.crt".to_owned());
            let lists = secret.data.get("ca.crl").map(|lists| &**lists);
            let trust = authorities.and_then(|authorities| Trust::parse(authorities, lists));
            trust.map_err(|why| format!("CA Secret {id} is invalid: {why}"))
        })
    }

    /// Parses certificate authorities. The same text gives the same value, so connections stay pooled.
    pub(super) fn bundle(&mut self, pem: &[u8]) -> Result<Arc<Trust>, String> {
        self.bundles.get(pem.into(), None, |_| Trust::parse(pem, None))
    }

    pub(super) fn users(
        &mut self,
        state: &ClusterState,
        id: &ObjectName,
        is_map: bool,
    ) -> Result<Arc<Users>, String> {
        let secret = secret(state, id, "authentication")?;
        self.users.get((id.clone(), is_map), Some(secret), |_| {
            if is_map {
                let entries = secret.data.iter();
                return Ok(Users::new(entries.filter_map(|(name, hash)| {
                    Some((&**name, str::from_utf8(hash).ok()?.trim()))
                })));
            }
            let file = secret
                .data
                .get("auth")
                .ok_or_else(|| format!("authentication Secret {id} lacks the key auth"))?;
            Ok(Users::new(htpasswd::entries(&String::from_utf8_lossy(file))))
        })
    }

    /// Forgets what no table uses any more.
    pub(super) fn drop_unused(&mut self) {
        self.backends.drop_unused();
        self.identities.drop_unused();
        self.trusts.drop_unused();
        self.users.drop_unused();
        self.bundles.drop_unused();
    }
}

fn secret<'s>(
    state: &'s ClusterState,
    id: &ObjectName,
    purpose: &str,
) -> Result<&'s Arc<Secret>, String> {
    state
        .secret(&id.namespace, &id.name)
        .ok_or_else(|| format!("{purpose} Secret {id} does not exist"))
}

fn resolve(
    service: &ServiceRef,
    view: Option<&ServiceView>,
    previous: Option<&Backend>,
) -> Backend {
    let port = view.and_then(|view| find_port(service, view));
    let name = match (&service.port, port) {
        (Some(TargetPort::Name(port)), _) => format!("{}:{port}", service.id),
        (Some(TargetPort::Number(port)), _) | (None, Some(ServicePort { port, .. })) => {
            format!("{}:{port}", service.id)
        }
        (None, None) => service.id.to_string(),
    };
    let protocol = match port
        .and_then(|port| port.app_protocol.as_deref())
        .map(str::to_ascii_lowercase)
        .as_deref()
    {
        Some("kubernetes.io/h2c" | "grpc") => Protocol { is_tls: false, is_http2: true },
        Some("https" | "kubernetes.io/wss") => Protocol { is_tls: true, is_http2: false },
        Some(_) | None => Protocol::default(),
    };
    let external =
        view.and_then(|view| view.service.external_name.as_ref()).zip(external_port(service, port));
    let targets = match (view, external, port) {
        (None, ..) => Targets::None(format!("Service {name} does not exist")),
        (_, Some((host, port)), _) => Targets::Host(host.trim_end_matches('.').into(), port),
        (_, None, None) => Targets::None(format!("Service {name} has no such TCP port")),
        (Some(view), None, Some(port)) => {
            let known = previous.into_iter().flat_map(Backend::endpoints);
            let known: HashMap<SocketAddr, &Arc<Endpoint>> =
                known.map(|endpoint| (endpoint.address, endpoint)).collect();
            let endpoint = |address| {
                known.get(&address).map_or_else(
                    || Arc::new(Endpoint::new(&name, address)),
                    |same| Arc::clone(same),
                )
            };
            let addresses = match view.cluster_ips.first().filter(|_| service.uses_cluster_ip) {
                Some(ip) => vec![SocketAddr::new(*ip, port.port)],
                None => ready_addresses(view, port, service.is_nginx),
            };
            if addresses.is_empty() {
                Targets::None(format!("Service {name} {NO_ENDPOINT}"))
            } else {
                Targets::Endpoints(addresses.into_iter().map(endpoint).collect())
            }
        }
    };
    let mut backend = Backend::new(name, targets, protocol);
    backend.app_protocol = port.and_then(|port| port.app_protocol.clone());
    backend
}

pub(super) fn find_port<'v>(
    service: &ServiceRef,
    view: &'v ServiceView,
) -> Option<&'v ServicePort> {
    let ports = || view.service.ports.iter().filter(|port| port.protocol == service.transport);
    let own = ports().find(|port| match &service.port {
        None => true,
        Some(TargetPort::Number(number)) => port.port == *number,
        Some(TargetPort::Name(name)) => port.name == *name,
    });
    own.or_else(|| {
        ports().find(|port| service.is_nginx && Some(&port.target) == service.port.as_ref())
    })
}

/// Returns the port to connect to if the Service is an ExternalName, which need not list it.
fn external_port(service: &ServiceRef, port: Option<&ServicePort>) -> Option<u16> {
    match (port, &service.port) {
        (Some(ServicePort { target: TargetPort::Number(target), .. }), _) if service.is_nginx => {
            Some(*target)
        }
        (Some(ServicePort { port, .. }), _) | (None, Some(TargetPort::Number(port))) => Some(*port),
        (None, _) => None,
    }
}

/// Returns the ready endpoints. A dual-stack Service lists each pod twice, so one family is used.
fn ready_addresses(view: &ServiceView, port: &ServicePort, is_nginx: bool) -> Vec<SocketAddr> {
    let endpoints = &view.endpoints;
    let listed: Vec<_> = match (endpoints.port(&port.name, port.protocol), &port.target) {
        (Some(named), _) => endpoints.of_port(named).collect(),
        // ingress-nginx tolerates hand-written endpoints whose port has another name.
        (None, _) if is_nginx && port.name.is_empty() => {
            let first = endpoints.ports.iter().find(|port| port.protocol == Transport::Tcp);
            first.into_iter().flat_map(|port| endpoints.of_port(port)).collect()
        }
        (None, TargetPort::Number(target)) if is_nginx => {
            endpoints.endpoints.iter().map(|endpoint| (endpoint, *target)).collect()
        }
        (None, _) => Vec::new(),
    };
    let ready = listed.into_iter().filter(|(endpoint, _)| endpoint.ready);
    let all = ready.map(|(endpoint, port)| SocketAddr::new(endpoint.address, port));
    let (primary, other): (Vec<_>, Vec<_>) =
        all.partition(|address| view.families.first() == Some(&IpFamily::of(address.ip())));
    if primary.is_empty() { other } else { primary }
}
