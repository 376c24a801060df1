//! `weft ingress serve`: the process around the [`proxy`] crate.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`source`] | objects from manifests or from the API server |
//! | [`gateway`] | the Services and statuses of Gateways in a cluster |
//! | [`admin`] | the admin socket and metrics |
//! | [`process`] | startup, the supervisor and shutdown |

pub mod admin;
mod gateway;
pub mod process;
mod source;

use std::path::Path;

use conf::NodeConfig;
use conf::cluster::ClusterState;
use conf::source::scan::Found;
use conf::source::scan_loop::Scan;
use plan::policy::{Pods, read_manifests};
pub use proxy::check_parsers;
use proxy::explain::{self, Explanation, UrlQuery};
use proxy::report::Report;
use proxy::translate::{Binding, Compiled, Compiler, NO_ENDPOINT, Options};

pub use self::process::RouteArgs;
use self::source::manifests::Manifests;

/// The routes of a manifest directory, without a running proxy.
#[derive(Debug)]
pub struct Offline {
    compiled: Compiled,
    state: ClusterState,
}

impl Offline {
    /// Reads a directory or a file. Each workload stands for one ready pod.
    pub fn read(path: &Path, config: &NodeConfig, arguments: &RouteArgs) -> Result<Self, String> {
        let mut manifests = Manifests::new(config);
        manifests.apply(Scan::Found(conf::source::read(path)?));
        manifests.objects.state = read_manifests(path, config, Pods::OfWorkloads)?.state;
        manifests.import_own_exports();
        let compiled = arguments.compiler(arguments.options()).compile(&mut manifests.objects);
        Ok(Self { compiled, state: manifests.objects.state })
    }

    /// Returns the objects that the routes come from.
    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    /// Lists the routes and what was rejected.
    pub fn report(&self) -> Report {
        Report::new(&self.compiled)
    }

    /// Says which route a request would take.
    pub fn explain(&self, query: &UrlQuery) -> Result<Explanation, String> {
        explain::explain(&self.compiled, query)
    }
}

/// Checks `objects`, which are JSON texts, for a proxy on a node with the default flags.
pub fn check(objects: impl Iterator<Item = (String, String)>) -> Report {
    let mut source = Manifests::new(&NodeConfig::new("", Vec::new()));
    source.apply(Scan::Found(objects.map(|(file, text)| Found::Text { file, text }).collect()));
    let binding = Binding::Node { http: Some(80), https: Some(443) };
    let options = Options { serves_nginx: true, binding, ..Options::default() };
    let mut report = Report::new(&Compiler::new(options).compile(&mut source.objects));
    // The objects say nothing about running containers.
    let of_ingresses = report.ingresses.iter_mut().map(|ingress| &mut ingress.warnings);
    for warnings in
        of_ingresses.chain(report.gateway_api.iter_mut().map(|object| &mut object.status.warnings))
    {
        warnings.retain(|warning| !warning.ends_with(NO_ENDPOINT));
    }
    report
}

/// Returns the path that the backend for `url` gets. This is the entry point for fuzzing.
pub fn forwarded_path(manifests: &str, url: &str) -> Option<String> {
    let mut source = Manifests::new(&NodeConfig::new("", Vec::new()));
    source
        .apply(Scan::Found(vec![Found::Text { file: String::new(), text: manifests.to_owned() }]));
    let options = Options { serves_nginx: true, allows_snippets: true, ..Options::default() };
    let compiled = Compiler::new(options).compile(&mut source.objects);
    explain::explain(&compiled, &UrlQuery { url: url.to_owned(), ..UrlQuery::default() }).ok()?.path
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use conf::cluster::gateway::Kind;
    use rand::rngs::StdRng;
    use rand::seq::IteratorRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations: {nginx.ingress.kubernetes.io/auth-url: 'http://login.auth.svc.cluster.local/'}
spec:
  ingressClassName: weft
  defaultBackend: {service: {name: web, port: {number: 80}}}
";

    #[test]
    fn auth_url_in_an_unwatched_namespace_is_resolved_by_name() {
        let misses_service = |namespaces: &[&str]| {
            let mut source = Manifests::new(&NodeConfig::new("", Vec::new()));
            let file = Found::Text { file: String::new(), text: INGRESS.to_owned() };
            source.apply(Scan::Found(vec![file]));
            let namespaces = namespaces.iter().map(ToString::to_string).collect();
            let mut compiler = Compiler::new(Options { namespaces, ..Options::default() });
            let compiled = compiler.compile(&mut source.objects);
            compiled.complaints().any(|complaint| format!("{complaint:?}").contains("auth/login"))
        };
        assert!(misses_service(&[]) && misses_service(&["default", "auth"]));
        assert!(!misses_service(&["default"]));
    }

    /// Each line is a kind, a name and the alternatives for the rest of the object.
    const VERSIONS: &str = "\
        GatewayClass a/weft spec: {controllerName: weft.io/gateway} | spec: {controllerName: a/b}
        Gateway a/g spec: {gatewayClassName: weft, allowedListeners: LABELLED, listeners: [WEB]} \
          | spec: {gatewayClassName: weft, listeners: [{name: h, port: 80, protocol: HTTP, hostname: h, allowedRoutes: LABELLED}, WEB]} \
          | spec: {gatewayClassName: weft, listeners: [{name: h, port: 80, protocol: HTTP, hostname: i, allowedRoutes: LABELLED}]} \
          | spec: {gatewayClassName: weft, listeners: [{name: t, port: 81, protocol: TCP}]} \
          | spec: {gatewayClassName: weft, listeners: [WEB], tls: {backend: {clientCertificateRef: {name: x}}}} \
          | spec: {gatewayClassName: weft, allowedListeners: LABELLED, listeners: [{name: t, port: 81, protocol: TCP}, WEB]}
        Gateway a/e spec: {gatewayClassName: weft, allowedListeners: LABELLED, listeners: [{name: a, port: 82, protocol: HTTP}]}
        ListenerSet b/s spec: {parentRef: GATEWAY, listeners: [{name: a, port: 81, protocol: HTTP}]} \
          | spec: {parentRef: {name: e, namespace: a}, listeners: [{name: a, port: 81, protocol: HTTP}]}
        HTTPRoute b/r spec: {parentRefs: [GATEWAY, {kind: ListenerSet, name: s}], RULES} | spec: {parentRefs: [GATEWAY], hostnames: [h], RULES}
        HTTPRoute a/r spec: {parentRefs: [GATEWAY, {name: e}], RULES}
        ReferenceGrant a/g spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: b}], to: [{kind: Service}]}
        BackendTLSPolicy a/p spec: {targetRefs: [{name: s}], validation: {hostname: a, wellKnownCACertificates: System}} \
          | spec: {targetRefs: [{name: s, sectionName: a}], validation: {hostname: a, caCertificateRefs: [{kind: ConfigMap, name: c}]}}
        ConfigMap a/c data: {ca.crt: garbage}
        Service a/s spec: {ports: [{name: a, port: 80}]} | spec: {ports: [{port: 80}]}
        Namespace b/b spec: {}";

    const ABBREVIATIONS: [(&str, &str); 4] = [
        ("WEB", "{name: web, port: 80, protocol: HTTP, allowedRoutes: LABELLED}"),
        ("LABELLED", "{namespaces: {from: Selector, selector: {matchLabels: {a: b}}}}"),
        ("GATEWAY", "{name: g, namespace: a}"),
        ("RULES", "rules: [{backendRefs: [{name: s, namespace: a, port: 80}]}]"),
    ];

    #[test]
    fn a_series_of_gateway_changes_ends_like_a_fresh_start() {
        let versions = ABBREVIATIONS
            .iter()
            .fold(VERSIONS.to_owned(), |text, (short, long)| text.replace(short, long));
        let start = || {
            (Manifests::new(&NodeConfig::new("", Vec::new())), Compiler::new(Options::default()))
        };
        let apply = |(source, compiler): &mut (Manifests, Compiler),
                     files: BTreeMap<String, String>| {
            let found = files.into_iter().map(|(file, text)| Found::Text { file, text }).collect();
            compiler.notice(&source.apply(Scan::Found(found)).unwrap_or_default());
            serde_json::json!(Report::new(&compiler.compile(&mut source.objects)))
        };
        let (mut running, mut files, mut rng) =
            (start(), BTreeMap::new(), StdRng::seed_from_u64(1));
        for _ in 0..600 {
            let line = versions.lines().choose(&mut rng).unwrap().trim();
            let [kind, namespace, name, rest] =
                Vec::from_iter(line.splitn(4, [' ', '/'])).try_into().unwrap();
            let group = if Kind::named(kind).is_some() { "gateway.networking.k8s.io/" } else { "" };
            let metadata = format!("{{name: {name}, namespace: {namespace}, labels: {{a: b}}}}");
            let rest = rest.split('|').choose(&mut rng).filter(|_| rng.random_bool(0.75));
            let text = rest.map(|rest| {
                format!("{{apiVersion: {group}v1, kind: {kind}, metadata: {metadata}, {rest}}}")
            });
            let change = (format!("{kind}{namespace}{name}"), text.unwrap_or_default());
            files.extend([change.clone()]);
            let report = apply(&mut running, [change].into());
            assert_eq!(report["errors"], serde_json::json!([]));
            assert_eq!(report, apply(&mut start(), files.clone()), "after {line}");
        }
    }
}
