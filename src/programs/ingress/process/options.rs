//! The arguments of `weft ingress serve`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use clap::{ArgGroup, Args, ValueEnum};
use conf::cluster::{ObjectName, names};
use conf::{NodeConfig, ObjectSource};
use ipnetwork::IpNetwork;
use proxy::translate::{Binding, Compiler, Options};

use crate::admin::DEFAULT_SOCKET;

/// The flags that decide what Ingresses mean, which checking them offline needs too.
#[derive(Debug, Args)]
pub struct RouteArgs {
    /// Translate the nginx snippets of Ingresses instead of closing their routes
    #[arg(long)]
    allow_snippets: bool,

    /// Serve routes without this annotation or kind of policy of another proxy, or without `all`, instead of closing them (repeatable)
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    ignore_foreign: Vec<String>,

    /// ingress-nginx's ConfigMap, which applies to its classes [default: the one with its usual name]
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = object_name)]
    configmap: Option<ObjectName>,

    /// ingress-nginx's --controller-class, whose classes to serve (repeatable) [default: k8s.io/ingress-nginx]
    #[arg(long, value_name = "NAME")]
    nginx_controller: Vec<String>,

    /// ingress-nginx's --ingress-class: the value of kubernetes.io/ingress.class to serve (repeatable) [default: nginx, or the controller's only class]
    #[arg(long, value_name = "NAME")]
    nginx_class: Vec<String>,

    /// Service for requests that match no route, and for custom-http-errors
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = object_name)]
    default_backend: Option<ObjectName>,
}

impl RouteArgs {
    /// Whether any of these flags is set.
    pub fn is_given(&self) -> bool {
        self.allow_snippets
            || !self.ignore_foreign.is_empty()
            || self.configmap.is_some()
            || self.default_backend.is_some()
            || !self.nginx_controller.is_empty()
            || !self.nginx_class.is_empty()
    }

    pub(crate) fn compiler(&self, options: Options) -> Compiler {
        Compiler::new(options).ignoring(self.ignore_foreign.clone())
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            serves_nginx: true,
            allows_snippets: self.allow_snippets,
            nginx_controllers: self.nginx_controller.clone(),
            nginx_classes: self.nginx_class.clone(),
            config_map: self.configmap.clone(),
            default_backend: self.default_backend.clone(),
            ..Options::default()
        }
    }
}

/// Run the proxy for Ingresses and Gateways
///
/// Writes an access log to standard output. SIGTERM finishes the requests in progress and exits.
/// Without --kubernetes, SIGHUP switches to the currently installed binary and loses no request.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("source").required(true).multiple(true))]
// A deployment may append a flag to those of the shipped manifest.
#[command(args_override_self = true)]
#[command(after_help = "\
Examples:
  sudo weft ingress serve --attach            ports 80 and 443 of a node without Kubernetes
  weft ingress serve --kubernetes --publish-service weft-ingress/weft-ingress
  weft ingress serve --manifests manifests/ --http 127.0.0.1:8080 --https 127.0.0.1:8443")]
pub struct ServeArgs {
    /// Join this node's network as a pod, and serve the Ingresses in the daemon's manifests
    #[arg(long, group = "source")]
    pub(super) attach: bool,

    /// Serve the Ingresses in DIR. Without --attach, endpoints must be declared there too
    #[arg(long, value_name = "DIR", group = "source")]
    manifests: Option<PathBuf>,

    /// The daemon's configuration file [default with --attach: /etc/weft/weft.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Serve the Ingresses of a Kubernetes cluster
    #[arg(long, group = "source", conflicts_with_all = ["attach", "manifests", "config"])]
    pub(super) kubernetes: bool,

    /// Address for HTTP, or `off`. `[::]` includes IPv4
    #[arg(long, value_name = "ADDRESS", default_value = "[::]:80", value_parser = listen)]
    pub(super) http: Listen,

    /// Address for HTTPS, or `off`
    #[arg(long, value_name = "ADDRESS", default_value = "[::]:443", value_parser = listen)]
    pub(super) https: Listen,

    /// Address for /metrics, /healthz and /readyz, or `off`
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:10254", value_parser = listen)]
    pub(super) metrics: Listen,

    /// Path of the proxy's admin socket
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET)]
    pub(super) socket: PathBuf,

    /// Number of threads that serve requests [default: one per CPU]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(super) threads: Option<u16>,

    /// TLS Secret for hosts without a certificate [default: a self-signed certificate]
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = object_name)]
    default_certificate: Option<ObjectName>,

    /// Accept X-Forwarded-* headers from these load balancers (repeatable)
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    trusted_proxy: Vec<IpNetwork>,

    /// Require a PROXY protocol header on connections from these load balancers (repeatable)
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub(super) proxy_protocol: Vec<IpNetwork>,

    /// Compress text responses with gzip
    #[arg(long)]
    compress: bool,

    #[command(flatten)]
    routes: RouteArgs,

    /// Do not write an access log
    #[arg(long)]
    pub(super) no_access_log: bool,

    /// Seconds to keep accepting connections after SIGTERM, while traffic moves elsewhere
    #[arg(long, value_name = "SECONDS", default_value_t = 0, requires = "kubernetes")]
    pub(super) shutdown_delay: u16,

    /// Seconds that requests and WebSockets may continue after that
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub(super) drain_timeout: u16,

    /// Credentials for the API server [default: the pod's service account]
    #[arg(long, value_name = "FILE", requires = "kubernetes")]
    pub(super) kubeconfig: Option<PathBuf>,

    /// Watch only these namespaces (repeatable) [default: all]
    #[arg(long, value_name = "NAME", requires = "kubernetes", value_delimiter = ',', value_parser = namespace)]
    pub(super) namespace: Vec<String>,

    /// Serve Gateway API in a cluster, and create the Gateways' Services in this namespace, which has the proxy's pods
    #[arg(long, value_name = "NAME", requires = "kubernetes", value_parser = namespace)]
    pub(super) gateway_namespace: Option<String>,

    /// What to do with a cluster's Ingresses for ingress-nginx
    #[arg(long, value_enum, value_name = "MODE", default_value_t = Nginx::Off, requires = "kubernetes")]
    pub(super) nginx: Nginx,

    /// Write the LoadBalancer and external IPs of this Service into the status of Ingresses
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "kubernetes", value_parser = object_name)]
    pub(super) publish_service: Option<ObjectName>,

    /// Write the addresses of the nodes with that Service's ready endpoints instead
    #[arg(long, requires = "publish_service")]
    pub(super) publish_nodes: bool,

    /// Write this IP address or host name into the status (repeatable)
    #[arg(long, value_name = "ADDRESS", requires = "kubernetes", value_delimiter = ',', value_parser = address)]
    pub(super) publish_address: Vec<String>,

    /// Run as the child of a supervisor
    #[arg(long, hide = true)]
    pub(super) child: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Listen(pub(super) Option<SocketAddr>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Nginx {
    /// Ignore them
    Off,
    /// Serve them, and leave their status to ingress-nginx
    Serve,
    /// Serve them and write their status
    Own,
}

impl ServeArgs {
    pub(super) fn options(&self) -> Options {
        let [http, https] = [self.http, self.https].map(|listen| Some(listen.0?.port()));
        Options {
            binding: if self.kubernetes {
                Binding::Services
            } else {
                Binding::Node { http, https }
            },
            is_cluster: self.kubernetes,
            namespaces: self.namespace.clone(),
            serves_nginx: !self.kubernetes || self.nginx != Nginx::Off,
            compresses: self.compress,
            default_certificate: self.default_certificate.clone(),
            trusted: self.trusted_proxy.clone(),
            ..self.routes.options()
        }
    }

    pub(super) fn compiler(&self) -> Compiler {
        self.routes.compiler(self.options())
    }

    /// Returns the directory that systemd provides, or else one beside the admin socket.
    pub(super) fn state_directory(&self) -> PathBuf {
        std::env::var_os("STATE_DIRECTORY")
            .map_or_else(|| self.socket.with_extension("state"), PathBuf::from)
    }

    /// Returns the address on which Gateways listen without Kubernetes.
    pub(super) fn gateway_address(&self) -> IpAddr {
        self.http
            .0
            .or(self.https.0)
            .map_or_else(|| Ipv6Addr::UNSPECIFIED.into(), |address| address.ip())
    }

    /// Returns the daemon's configuration or the defaults, with the manifest directory to use.
    pub(super) fn node_config(&self) -> Result<NodeConfig> {
        let file =
            self.config.as_deref().or_else(|| self.attach.then(|| Path::new(conf::DEFAULT_PATH)));
        let mut config = match file {
            Some(file) => conf::load(file).map_err(|errors| anyhow!("{errors}"))?,
            None => NodeConfig::new("", Vec::new()),
        };
        ensure!(
            config.objects.source == ObjectSource::Manifests,
            "this node takes its objects from Kubernetes; run the proxy in the cluster, with --kubernetes"
        );
        config.objects.dir = self.manifests.clone().unwrap_or(config.objects.dir);
        Ok(config)
    }
}

fn listen(text: &str) -> Result<Listen, &'static str> {
    let address = (text != "off").then(|| text.parse()).transpose();
    address
        .map(Listen)
        .map_err(|_| "expected an address and a port, such as 0.0.0.0:8080, or `off`")
}

fn namespace(text: &str) -> Result<String, String> {
    names::dns1123_label(text).map(|()| text.to_owned())
}

fn object_name(text: &str) -> Result<ObjectName, String> {
    let (space, name) = text.split_once('/').ok_or("expected NAMESPACE/NAME")?;
    names::dns1123_subdomain(name)?;
    Ok(ObjectName::new(namespace(space)?, name))
}

fn address(text: &str) -> Result<String, String> {
    text.parse::<IpAddr>()
        .map(|ip| ip.to_string())
        .or_else(|_| names::dns1123_subdomain(text).map(|()| text.to_owned()))
}
