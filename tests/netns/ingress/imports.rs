//! The Services of a linked cluster as backends.

use conf::cluster::linked::derived_name;
use weft::lab::{Cluster, LabConfig};

use super::Site;
use crate::common::links::{apply, clusters_lab, exported, link};
use crate::common::manual::shell;
use crate::common::require_labs;

/// Returns a route for `HOST.test` in `namespace` to the import `lab/web`.
fn route(host: &str, namespace: &str) -> String {
    format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: {host}, namespace: {namespace}}}, \
         spec: {{parentRefs: [{{name: edge, namespace: lab}}], hostnames: [{host}.test], rules: [{{backendRefs: \
         [{{group: multicluster.x-k8s.io, kind: ServiceImport, name: web, namespace: lab, port: 80}}]}}]}}}}\n---\n"
    )
}

fn grant(group: &str, kind: &str) -> String {
    format!(
        "{{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, metadata: {{name: all, namespace: lab}}, \
         spec: {{from: [{{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: default}}], \
         to: [{{group: '{group}', kind: {kind}}}]}}}}\n---\n"
    )
}

#[test]
fn routes_and_ingresses_reach_an_import() {
    require_labs();
    let clusters = [("east", Cluster::of(&["n1"])), ("west", Cluster::of(&["n2"]))];
    let site = Site::on(clusters_lab(LabConfig::new("imports"), &clusters));
    let lab = &site.lab;
    site.serve("n2-p1");
    link(lab, ("n1", "--name east"), ("n2", "--name west"));
    let gateway = "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: lab}, \
        spec: {gatewayClassName: weft, listeners: [{name: http, port: 80, protocol: HTTP, \
        allowedRoutes: {namespaces: {from: All}}}]}}\n---\n";
    let ingress = format!(
        "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: old, namespace: lab}}, spec: \
         {{ingressClassName: weft, rules: [{{host: old.test, http: {{paths: [{{path: /, pathType: Prefix, \
         backend: {{service: {{name: {}, port: {{number: 80}}}}}}}}]}}}}]}}}}\n---\n",
        derived_name("web")
    );
    let routes = [route("own", "lab"), route("other", "default"), grant("", "Service"), ingress];
    apply(lab, "n1", &(routes.concat() + gateway));
    site.expect("own.test", "/", 500);

    apply(
        lab,
        "n2",
        &exported("web", "selector: {app: lab}, ports: [{port: 80, targetPort: 8080}]"),
    );
    for host in ["own.test", "old.test"] {
        site.expect(host, "/", 200);
        assert!(site.get(host, "/", "").1.contains("pod n2-p1"));
    }
    assert_eq!(site.get("other.test", "/", "").0, 500);
    apply(lab, "n1", &grant("multicluster.x-k8s.io", "ServiceImport"));
    site.expect("other.test", "/", 200);

    // The backend speaks no TLS, so it no longer gets any request.
    let policy = "{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {name: web, namespace: lab}, \
        spec: {targetRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: web}], \
        validation: {hostname: web.test, caCertificateRefs: [{group: '', kind: ConfigMap, name: missing}]}}}";
    apply(lab, "n1", policy);
    site.expect("own.test", "/", 500);

    shell(lab, "weft link remove --node n1 west");
    site.expect("old.test", "/", 503);
}
