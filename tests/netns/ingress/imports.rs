//! The Services of a linked cluster as backends.

use std::fs;

use conf::cluster::linked::derived_name;
use lab::{Cluster, LabConfig};

use super::Site;
use crate::common::links::{apply, clusters_lab, exported, link};
use crate::common::manual::shell;
use crate::common::{eventually, require_labs};

const WEB: &str = "selector: {app: lab}, ports: [{port: 80, targetPort: 8080}]";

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

    apply(lab, "n2", &exported("web", WEB));
    for host in ["own.test", "old.test"] {
        site.expect(host, "/", 200);
        assert!(site.get(host, "/", "").1.contains("pod n2-p1"));
    }
    assert_eq!(site.get("other.test", "/", "").0, 500);
    apply(lab, "n1", &grant("multicluster.x-k8s.io", "ServiceImport"));
    site.expect("other.test", "/", 200);

    let file = lab.dir().join("third.yaml");
    fs::write(&file, route("third", "lab")).unwrap();
    let output = shell(lab, &format!("weft apply --node n1 -f {}", file.display()));
    assert!(!output.contains("warning"), "{output}");
    fs::write(&file, [&route("own", "lab"), gateway, &exported("web", WEB)].concat()).unwrap();
    shell(lab, &format!("weft ingress check {}", file.display()));

    shell(lab, "weft delete --node n2 -n lab service web");
    apply(lab, "n2", &exported("web", &format!("clusterIP: None, {WEB}")));
    eventually("it is headless", || {
        lab.admin("n1").unwrap().imports().unwrap().iter().any(|it| it.headless)
    });
    // No request goes in plaintext under a policy that lacks its authority, has a wrong group, or is unreadable.
    let policy = "{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {name: web, namespace: lab}, \
        spec: {targetRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: web}], \
        validation: {hostname: web.test, caCertificateRefs: [{group: '', kind: ConfigMap, name: missing}]}}}";
    let file = conf::load(&lab.config_file("n1")).unwrap().objects.dir.join("policy.yaml");
    for text in [policy, &policy.replace("x-k8s", "k8s"), &policy[..policy.len() - 1]] {
        site.expect("own.test", "/", 200);
        fs::write(&file, text).unwrap();
        site.expect("own.test", "/", 500);
        fs::remove_file(&file).unwrap();
    }

    shell(lab, "weft link remove --node n1 west");
    site.expect("old.test", "/", 503);
}
