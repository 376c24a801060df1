//! The flags that affect the route table.

use ipnetwork::IpNetwork;
use objects::cluster::ObjectName;

/// The command-line options that affect routes.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Whether the objects come from a cluster, where not only the operator can create them.
    pub is_cluster: bool,
    /// The namespaces whose objects are known, or none for all.
    pub namespaces: Vec<String>,
    /// Whether the classes of ingress-nginx are served.
    pub serves_nginx: bool,
    /// The names of further ingress-nginx controllers, whose classes are served too.
    pub nginx_controllers: Vec<String>,
    /// The values of the class annotation that stand for ingress-nginx.
    pub nginx_classes: Vec<String>,
    /// Whether snippet annotations are accepted.
    pub allows_snippets: bool,
    /// Whether responses are compressed by default.
    pub compresses: bool,
    /// ingress-nginx's ConfigMap, if it is named.
    pub config_map: Option<ObjectName>,
    /// The Secret for hosts without a certificate of their own.
    pub default_certificate: Option<ObjectName>,
    /// The Service for requests without a route, and for error pages.
    pub default_backend: Option<ObjectName>,
    /// The proxies whose forwarding headers are believed.
    pub trusted: Vec<IpNetwork>,
    /// How Gateways get their ports.
    pub binding: Binding,
}

/// How Gateways get their ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Binding {
    /// They are only checked, as if each had an address of its own.
    #[default]
    Offline,
    /// All listen on the node.
    Node {
        /// The port of `--http`, which HTTP listeners can share.
        http: Option<u16>,
        /// The port of `--https`, which HTTPS and TLS listeners can share.
        https: Option<u16>,
    },
    /// Each has a LoadBalancer Service, whose target ports identify it.
    Services,
}
