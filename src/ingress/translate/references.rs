//! The Services and Secrets that Ingresses refer to. Results are reused while the object is unchanged.

use std::hash::Hash;
use std::net::SocketAddr;
use std::sync::Arc;

use conf::cluster::parse::ingress::IngressBackend;
use conf::cluster::{
    ClusterState, Delta, IpFamily, ObjectName, Protocol as Transport, Secret, ServiceView,
};
use foldhash::{HashMap, HashMapExt as _};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;

use crate::ingress::routing::backend::{Backend, Endpoint, Protocol, Targets};
use crate::ingress::routing::htpasswd::{self, Users};

/// Values derived from objects of type `S`. An entry that one compilation does not use is dropped.
#[derive(Debug)]
struct Memo<K, S, V> {
    previous: HashMap<K, (Option<Arc<S>>, V)>,
    current: HashMap<K, (Option<Arc<S>>, V)>,
}

impl<K, S, V> Default for Memo<K, S, V> {
    fn default() -> Self {
        Self { previous: HashMap::new(), current: HashMap::new() }
    }
}

impl<K: Eq + Hash, S, V: Clone> Memo<K, S, V> {
    /// `derive` gets the value for the previous version of `source`, if there is one.
    fn get(&mut self, key: K, source: Option<&Arc<S>>, derive: impl FnOnce(Option<V>) -> V) -> V {
        let entry =
            self.current.entry(key).or_insert_with_key(|key| match self.previous.remove(key) {
                Some(entry) if entry.0.as_ref().map(Arc::as_ptr) == source.map(Arc::as_ptr) => {
                    entry
                }
                outdated => (source.cloned(), derive(outdated.map(|(_, value)| value))),
            });
        entry.1.clone()
    }

    fn finish(&mut self) {
        self.previous.clear();
        std::mem::swap(&mut self.previous, &mut self.current);
    }
}

/// The users of a Secret, and the names of those whose hash format is unknown.
type UserList = (Arc<Users>, Arc<[String]>);

#[derive(Debug, Default)]
pub(super) struct References {
    backends: Memo<(Arc<str>, IngressBackend), ServiceView, Arc<Backend>>,
    certificates: Memo<ObjectName, Secret, Result<Arc<CertifiedKey>, String>>,
    users: Memo<(ObjectName, bool), Secret, Result<UserList, String>>,
}

impl References {
    pub(super) fn backend(
        &mut self,
        state: &ClusterState,
        namespace: &Arc<str>,
        backend: &IngressBackend,
    ) -> Arc<Backend> {
        let view = match backend {
            IngressBackend::Number(name, _) | IngressBackend::Name(name, _) => {
                state.service(namespace, name)
            }
            IngressBackend::Unusable => None,
        };
        self.backends.get((Arc::clone(namespace), backend.clone()), view, |previous| {
            Arc::new(resolve(namespace, backend, view.map(Arc::as_ref), previous.as_deref()))
        })
    }

    pub(super) fn certificate(
        &mut self,
        state: &ClusterState,
        id: &ObjectName,
    ) -> Result<Arc<CertifiedKey>, String> {
        let secret = state.secret(&id.namespace, &id.name);
        self.certificates.get(id.clone(), secret, |_| {
            let data = &secret.ok_or_else(|| format!("TLS Secret {id} does not exist"))?.data;
            let pair = data
                .get("tls.crt")
                .zip(data.get("tls.key"))
                .ok_or_else(|| "it needs the keys tls.crt and tls.key".to_owned());
            let key = pair.and_then(|(chain, key)| certified_key(chain, key));
            key.map(Arc::new).map_err(|why| format!("TLS Secret {id} is invalid: {why}"))
        })
    }

    pub(super) fn users(
        &mut self,
        state: &ClusterState,
        id: &ObjectName,
        is_map: bool,
    ) -> Result<UserList, String> {
        let secret = state.secret(&id.namespace, &id.name);
        self.users.get((id.clone(), is_map), secret, |_| {
            let data =
                &secret.ok_or_else(|| format!("authentication Secret {id} does not exist"))?.data;
            let (users, unknown) =
                if is_map {
                    Users::new(data.iter().filter_map(|(name, hash)| {
                        Some((&**name, str::from_utf8(hash).ok()?.trim()))
                    }))
                } else {
                    let file = data
                        .get("auth")
                        .ok_or_else(|| format!("authentication Secret {id} lacks the key auth"))?;
                    Users::new(htpasswd::entries(&String::from_utf8_lossy(file)))
                };
            Ok((Arc::new(users), unknown.into()))
        })
    }

    /// Whether the latest compilation used one of the changed objects.
    pub(super) fn depend_on(&self, delta: &Delta) -> bool {
        let is_changed = |(namespace, backend): &(Arc<str>, IngressBackend)| match backend {
            IngressBackend::Number(name, _) | IngressBackend::Name(name, _) => {
                delta.services.contains(&ObjectName::new(Arc::clone(namespace), Arc::clone(name)))
            }
            IngressBackend::Unusable => false,
        };
        let mut secrets =
            self.certificates.previous.keys().chain(self.users.previous.keys().map(|(id, _)| id));
        (!delta.services.is_empty() && self.backends.previous.keys().any(is_changed))
            || (!delta.secrets.is_empty() && secrets.any(|id| delta.secrets.contains(id)))
    }

    /// Ends a compilation.
    pub(super) fn finish(&mut self) {
        self.backends.finish();
        self.certificates.finish();
        self.users.finish();
    }
}

/// Parses a certificate chain and its private key in PEM format.
pub(in crate::ingress) fn certified_key(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let chain =
        chain.ok().filter(|chain| !chain.is_empty()).ok_or("tls.crt has no PEM certificate")?;
    // The parser's errors may quote the key.
    let key = PrivateKeyDer::from_pem_slice(key)
        .map_err(|_| "tls.key has no unencrypted PEM private key")?;
    CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| error.to_string())
}

fn resolve(
    namespace: &str,
    backend: &IngressBackend,
    view: Option<&ServiceView>,
    previous: Option<&Backend>,
) -> Backend {
    let (name, number, port_name) = match backend {
        IngressBackend::Number(service, port) => {
            (format!("{namespace}/{service}:{port}"), Some(*port), None)
        }
        IngressBackend::Name(service, port) => {
            (format!("{namespace}/{service}:{port}"), None, Some(port))
        }
        IngressBackend::Unusable => {
            return Backend::new(
                "",
                Targets::None("the backend is not a Service".into()),
                Protocol::default(),
            );
        }
    };
    let mut ports = view
        .into_iter()
        .flat_map(|view| &view.service.ports)
        .filter(|port| port.protocol == Transport::Tcp);
    let port = ports.find(|port| Some(port.port) == number || Some(&port.name) == port_name);
    let protocol = match port.and_then(|port| port.app_protocol.as_deref()) {
        Some("kubernetes.io/h2c" | "grpc") => Protocol { is_tls: false, is_http2: true },
        Some("https" | "kubernetes.io/wss") => Protocol { is_tls: true, is_http2: false },
        Some(_) | None => Protocol::default(),
    };
    let external = view
        .and_then(|view| view.service.external_name.as_ref())
        .zip(number.or_else(|| port.map(|it| it.port)));
    let targets = match (view, external, port) {
        (None, ..) => Targets::None(format!("Service {name} does not exist")),
        (_, Some((host, port)), _) => Targets::Host(host.trim_end_matches('.').into(), port),
        (_, None, None) => Targets::None(format!("Service {name} has no such TCP port")),
        (Some(view), None, Some(port)) => {
            let known: HashMap<SocketAddr, &Arc<Endpoint>> = previous
                .into_iter()
                .flat_map(Backend::endpoints)
                .map(|it| (it.address, it))
                .collect();
            let endpoint = |address| {
                known
                    .get(&address)
                    .map_or_else(|| Arc::new(Endpoint::new(&name, address)), |it| Arc::clone(it))
            };
            match ready_addresses(view, &port.name) {
                addresses if addresses.is_empty() => {
                    Targets::None(format!("Service {name} has no ready endpoint"))
                }
                addresses => Targets::Endpoints(addresses.into_iter().map(endpoint).collect()),
            }
        }
    };
    Backend::new(name, targets, protocol)
}

/// Returns the ready endpoints. A dual-stack Service lists each pod twice, so one family is used.
fn ready_addresses(view: &ServiceView, port: &str) -> Vec<SocketAddr> {
    let port = view.endpoints.port(port, Transport::Tcp);
    let ready = port
        .into_iter()
        .flat_map(|port| view.endpoints.of_port(port))
        .filter(|(endpoint, _)| endpoint.ready);
    let all = ready.map(|(endpoint, port)| SocketAddr::new(endpoint.address, port));
    let (primary, other): (Vec<_>, Vec<_>) =
        all.partition(|it| view.families.first() == Some(&IpFamily::of(it.ip())));
    if primary.is_empty() { other } else { primary }
}
