//! The `[objects]` section.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::top::Seed;
use crate::node::check::parses;
use crate::node::field::{Default as Omitted, Field, Kind, PATH, Section, as_text};

/// The `[objects]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ObjectsConfig {
    /// The source of cluster objects.
    pub source: ObjectSource,
    /// The directory of manifests.
    pub dir: PathBuf,
    /// Path of the kubeconfig. `None` uses the in-cluster service account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubeconfig: Option<PathBuf>,
    /// API servers that override the in-cluster or kubeconfig address.
    pub api_servers: Vec<ApiServer>,
    /// The kubelet's kubeconfig, whose server is used when `api_servers` is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubelet_kubeconfig: Option<PathBuf>,
    /// How node subnets are assigned.
    pub pod_cidrs: PodCidrs,
}

impl Default for ObjectsConfig {
    fn default() -> Self {
        Self {
            source: ObjectSource::default(),
            dir: "/etc/weft/manifests".into(),
            kubeconfig: None,
            api_servers: Vec::new(),
            kubelet_kubeconfig: None,
            pod_cidrs: PodCidrs::default(),
        }
    }
}

/// The source of cluster objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectSource {
    /// A directory of manifests.
    #[default]
    Manifests,
    /// The API server of a Kubernetes cluster.
    Kubernetes,
}

/// How node subnets are assigned in a Kubernetes cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PodCidrs {
    /// Like `Node` if any Node object has `spec.podCIDRs`, otherwise like `Claim`.
    #[default]
    Auto,
    /// Use `spec.podCIDRs`. The node has no subnet until the control plane sets it.
    Node,
    /// Nodes claim subnets through gossip and ignore `spec.podCIDRs`.
    Claim,
}

/// The URL of an API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ApiServer(String);

impl FromStr for ApiServer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
        let host = rest.ok_or("the URL must start with https://")?;
        // The host and port have the same syntax as a seed.
        let seed: Seed = host.strip_suffix('/').unwrap_or(host).parse()?;
        if seed.host.contains(':') && !host.starts_with('[') {
            return Err("an IPv6 address must be in brackets".into());
        }
        Ok(Self(text.into()))
    }
}

impl fmt::Display for ApiServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

as_text!(ApiServer);

pub(crate) const SCHEMA: Section = Section {
    name: "objects",
    doc: "The source of Services and related cluster objects. All nodes must see the same objects. \
          See [services.md](services.md) for the supported kinds.",
    fields: &[
        Field {
            name: "source",
            kind: Kind::Choice(&["manifests", "kubernetes"]),
            default: Omitted::Fixed,
            doc: "Read objects from the manifest files in `dir`, or from a Kubernetes API server \
                  (see [kubernetes.md](kubernetes.md)). With `kubernetes`, the control plane \
                  allocates Service addresses and ports, and endpoints come only from \
                  EndpointSlices. Must be the same on all nodes.",
        },
        Field {
            name: "dir",
            kind: PATH,
            default: Omitted::Fixed,
            doc: "Directory that is searched recursively for `.yaml`, `.yml` and `.json` \
                  manifests. Changes are applied within a second. An invalid or unsupported object \
                  is rejected and listed by `weft objects`, while the rest of its file is loaded. \
                  A rejected update leaves the previous version active. A directory that has never \
                  had a file need not exist; `weft status` reports that unless it is the default. \
                  If one with files vanishes, the daemon keeps their objects and refuses new pods. \
                  Ignored with `source = \"kubernetes\"`.",
        },
        Field {
            name: "kubeconfig",
            kind: PATH,
            default: Omitted::Found("the service account of the daemon's pod"),
            doc: "Kubeconfig with the API server address and this node's credentials, for `source \
                  = \"kubernetes\"`. The current context is used. The file is reloaded when the \
                  server rejects the credentials, so certificates can be renewed without a \
                  restart.",
        },
        Field {
            name: "api_servers",
            kind: Kind::List {
                form: "URLs like https://192.168.10.11:6443",
                check: parses::<ApiServer>,
                count_min: 0,
                count_max: 16,
            },
            default: Omitted::Fixed,
            doc: "API servers to use, in failover order. If empty, Weft uses the server from the \
                  kubeconfig or `KUBERNETES_SERVICE_HOST`. The latter is a ClusterIP, which is \
                  unreachable before the daemon has synced unless the node runs another Service \
                  proxy. Without such a proxy, list the real addresses here or set \
                  `kubelet_kubeconfig`.",
        },
        Field {
            name: "kubelet_kubeconfig",
            kind: PATH,
            default: Omitted::Found("not set"),
            doc: "The kubelet's kubeconfig. When `api_servers` is empty, Weft reads the API server \
                  address, and nothing else, from this file. Ignored while the file does not \
                  exist.",
        },
        Field {
            name: "pod_cidrs",
            kind: Kind::Choice(&["auto", "node", "claim"]),
            default: Omitted::Fixed,
            doc: "How node subnets are assigned with `source = \"kubernetes\"`. `node` treats the \
                  Node's `spec.podCIDRs` like `lease.fixed`; the node has no subnet until the \
                  controller manager sets that field. `claim` lets nodes claim subnets through \
                  gossip. `auto` selects `node` if any Node has a pod CIDR, and `claim` otherwise. \
                  A subnet that is in use is never changed.",
        },
    ],
};
