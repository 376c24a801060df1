//! The flags that affect the route table.

use conf::cluster::ObjectName;
use ipnetwork::IpNetwork;

#[derive(Debug, Clone, Default)]
pub(crate) struct Options {
    /// Whether the objects come from a cluster, where not only the operator can create them.
    pub(crate) is_cluster: bool,
    /// The namespaces whose objects are known, or none for all.
    pub(crate) namespaces: Vec<String>,
    pub(crate) serves_nginx: bool,
    /// The names of further ingress-nginx controllers, whose classes are served too.
    pub(crate) nginx_controllers: Vec<String>,
    /// The values of the class annotation that stand for ingress-nginx.
    pub(crate) nginx_classes: Vec<String>,
    pub(crate) allows_snippets: bool,
    pub(crate) compresses: bool,
    /// ingress-nginx's ConfigMap, if it is named.
    pub(crate) config_map: Option<ObjectName>,
    pub(crate) default_certificate: Option<ObjectName>,
    /// The Service for requests without a route, and for error pages.
    pub(crate) default_backend: Option<ObjectName>,
    /// The proxies whose forwarding headers are believed.
    pub(crate) trusted: Vec<IpNetwork>,
}
