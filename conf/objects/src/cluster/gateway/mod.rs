//! The objects of Gateway API 1.6, with their defaults filled in.
//!
//! They are not part of the cluster state. Only the proxy uses them.

#![allow(missing_docs, reason = "the undocumented items have the specification's names")]

mod listener;
mod protection;
mod reference;
mod route;

use std::fmt;
use std::sync::Arc;

pub use self::listener::{Address, ClientValidation, Listener, ListenerProtocol, Namespaces};
pub use self::protection::{Protection, Target, is_protective};
pub use self::reference::{GROUP, Reference};
pub use self::route::{
    AuthProtocol, BackendRef, Cors, ExternalAuth, Filter, HeaderChanges, Match, Mirror, ParentRef,
    PathChange, PathMatch, Redirect, Retry, Rewrite, Rule, Session, TextMatch, Timeouts,
};
use super::labels::Labels;
use super::object::ObjectName;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    GatewayClass,
    Gateway,
    ListenerSet,
    BackendTlsPolicy,
    ReferenceGrant,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    TcpRoute,
    UdpRoute,
}

impl Kind {
    pub const ALL: [Self; 10] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::ListenerSet,
        Self::BackendTlsPolicy,
        Self::ReferenceGrant,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::TcpRoute,
        Self::UdpRoute,
    ];

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    pub fn as_str(self) -> &'static str {
        self.names().0
    }

    /// Returns the name in API paths.
    pub fn plural(self) -> &'static str {
        self.names().1
    }

    /// Returns the versions to ask an API server for, which may have older CRDs.
    pub fn versions(self) -> &'static [&'static str] {
        self.names().2
    }

    fn names(self) -> (&'static str, &'static str, &'static [&'static str]) {
        match self {
            Self::GatewayClass => ("GatewayClass", "gatewayclasses", &["v1"]),
            Self::Gateway => ("Gateway", "gateways", &["v1"]),
            Self::ListenerSet => ("ListenerSet", "listenersets", &["v1"]),
            Self::BackendTlsPolicy => {
                ("BackendTLSPolicy", "backendtlspolicies", &["v1", "v1alpha3", "v1alpha2"])
            }
            Self::ReferenceGrant => ("ReferenceGrant", "referencegrants", &["v1", "v1beta1"]),
            Self::HttpRoute => ("HTTPRoute", "httproutes", &["v1"]),
            Self::GrpcRoute => ("GRPCRoute", "grpcroutes", &["v1", "v1alpha2"]),
            Self::TlsRoute => ("TLSRoute", "tlsroutes", &["v1", "v1alpha2"]),
            Self::TcpRoute => ("TCPRoute", "tcproutes", &["v1", "v1alpha2"]),
            Self::UdpRoute => ("UDPRoute", "udproutes", &["v1", "v1alpha2"]),
        }
    }

    pub fn is_route(self) -> bool {
        self.is_http() || matches!(self, Self::TlsRoute | Self::TcpRoute | Self::UdpRoute)
    }

    /// Whether it routes requests, rather than connections or datagrams.
    pub fn is_http(self) -> bool {
        matches!(self, Self::HttpRoute | Self::GrpcRoute)
    }
}

/// The identity of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub kind: Kind,
    pub id: ObjectName,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.as_str(), self.id)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub key: Key,
    /// `metadata.creationTimestamp`, as written.
    pub created: Option<Box<str>>,
    pub generation: i64,
    pub spec: Spec,
    /// Validation errors, each starting with its field. With any, the spec may be incomplete.
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

impl Object {
    /// Returns the rank in a conflict. The lowest wins.
    pub fn age(&self) -> impl Ord {
        (self.created.is_none(), &self.created, &self.key.id)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Spec {
    Class(Class),
    Gateway(Box<Gateway>),
    ListenerSet(ListenerSet),
    Route(Route),
    Grant(Grant),
    TlsPolicy(TlsPolicy),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Class {
    pub controller: Arc<str>,
    pub has_parameters: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gateway {
    pub class: Arc<str>,
    pub listeners: Vec<Listener>,
    pub addresses: Vec<Address>,
    pub allowed_listeners: Namespaces,
    /// `infrastructure.labels`.
    pub labels: Labels,
    /// `infrastructure.annotations`.
    pub annotations: Labels,
    pub has_parameters: bool,
    /// The certificate that backends get.
    pub client_certificate: Option<Reference>,
    pub default_validation: Option<ClientValidation>,
    pub port_validations: Vec<(u16, Option<ClientValidation>)>,
}

impl Gateway {
    /// Returns what a listener asks of client certificates. The default applies only to HTTPS.
    pub fn validation(&self, listener: &Listener) -> Option<&ClientValidation> {
        let protocol = listener.protocol.filter(|protocol| protocol.terminates_tls())?;
        match self.port_validations.iter().find(|(port, _)| *port == listener.port) {
            Some((_, validation)) => validation.as_ref(),
            None => self.default_validation.as_ref().filter(|_| protocol.is_http()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerSet {
    pub parent: Reference,
    pub listeners: Vec<Listener>,
}

/// A route of any kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Route {
    pub parents: Vec<ParentRef>,
    /// An empty name stands for all hosts. There are none only if the field cannot be read.
    pub hostnames: Vec<Arc<str>>,
    /// What its invalid host names stand for, which may be
    /// [`UNKNOWN_HOST`](super::parse::ingress::UNKNOWN_HOST).
    pub meant_hostnames: Vec<Arc<str>>,
    /// Whether a parent is missing because it cannot be read.
    pub lacks_parents: bool,
    pub rules: Vec<Rule>,
}

/// A ReferenceGrant. An empty name in a reference stands for all objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    pub from: Vec<Reference>,
    pub to: Vec<Reference>,
}

impl Grant {
    pub fn allows(&self, from: &Key, to: &Reference) -> bool {
        let is_source = |own: &Reference| {
            own.is(GROUP, from.kind.as_str()) && own.id.namespace == from.id.namespace
        };
        let is_target = |own: &Reference| {
            own.is(&to.group, &to.kind)
                && own.id.namespace == to.id.namespace
                && (own.id.name.is_empty() || own.id.name == to.id.name)
        };
        self.from.iter().any(is_source) && self.to.iter().any(is_target)
    }
}

/// A BackendTLSPolicy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsPolicy {
    /// The Services, each with the name of a port or with none.
    pub targets: Vec<(ObjectName, Option<Arc<str>>)>,
    pub hostname: Arc<str>,
    /// Without any, the system's authorities apply.
    pub authorities: Vec<Reference>,
    pub alternative_names: Vec<AlternativeName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AlternativeName {
    Hostname(Arc<str>),
    Uri(Arc<str>),
}
