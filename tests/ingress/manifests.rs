//! The Kubernetes objects of a row.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::backend::{SERVICE_PORT, SERVICES};
use crate::certificates::CERTIFICATES;
use crate::gateway_rows;
use crate::table::{Map, Row, Table};

/// The names and addresses of one row in one class.
#[derive(Clone, Copy)]
pub(crate) struct Site {
    pub(crate) number: u8,
    pub(crate) class: &'static str,
}

const SHARED: Site = Site { number: 0, class: "" };

/// Names for an endpoint of `auth` and one of `api`.
pub(crate) const HOSTS_FILE: &str =
    "198.18.0.5 auth.test misnamed.test pods.shared.svc\n198.18.0.2 device.test\n";

impl Site {
    pub(crate) fn namespace(&self) -> String {
        if self.number == 0 { "shared".to_owned() } else { format!("row-{}", self.number) }
    }

    pub(crate) fn host(&self) -> String {
        format!("{}.test", self.namespace())
    }

    pub(crate) fn client(&self) -> String {
        format!("198.19.0.{}", self.number)
    }

    /// Returns one of the ten ports for the row's Gateways.
    pub(crate) fn port(&self, ix: u16) -> u16 {
        20_000 + 10 * u16::from(self.number) + ix
    }

    /// Replaces the placeholders in a row.
    pub(crate) fn expand(&self, row: &Row) -> Row {
        let text = serde_json::to_string(row).unwrap().replace("<host>", &self.host());
        let mut text = text.replace("<ns>", &self.namespace()).replace("<client>", &self.client());
        for (name, port) in (0..10).map(|ix| (format!("<port{ix}>"), self.port(ix).to_string())) {
            text = text.replace(&format!("{name:?}"), &port).replace(&name, &port);
        }
        serde_json::from_str(&text).unwrap()
    }

    /// Returns the row's Ingresses and objects, and the Services and Secrets that they name.
    pub(crate) fn objects(&self, row: &Row) -> Vec<Value> {
        let mut objects = row.objects.clone();
        let (mut services, mut secrets) = (BTreeSet::new(), BTreeSet::new());
        let text;
        if row.is_gateway() {
            objects.extend(gateway_rows::objects(row, self.port(0)));
            text = json!(objects).to_string();
            services.extend(text.split('"'));
            secrets.extend(text.split('"'));
        }
        for (name, ingress) in row.ingresses() {
            objects.push(self.ingress(&name, ingress));
            services.extend(paths(ingress).into_iter().map(|[_, _, service]| service));
            services.extend(ingress.default_backend.as_deref());
            secrets.extend(ingress.tls.as_deref());
            for (name, value, _) in ingress.all_annotations() {
                if name == "default-backend" {
                    services.insert(value);
                } else if name.ends_with("-secret") {
                    secrets.extend(value.rsplit('/').next());
                }
            }
        }
        let services = SERVICES.iter().filter(|(name, _)| services.contains(name));
        objects.extend(services.flat_map(|(name, endpoints)| self.service(name, endpoints)));
        objects.extend(secrets.into_iter().filter_map(|name| self.secret(name)));
        self.place(objects)
    }

    fn place(&self, mut objects: Vec<Value>) -> Vec<Value> {
        for object in &mut objects {
            let metadata = object["metadata"].as_object_mut().unwrap();
            metadata.entry("namespace").or_insert_with(|| self.namespace().into());
        }
        objects
    }

    fn ingress(&self, name: &str, row: &Row) -> Value {
        let backend =
            |service| json!({"service": {"name": service, "port": {"number": SERVICE_PORT}}});
        let path = |[kind, path, service]: [_; 3]| {
            let backend = backend(service);
            json!({"path": path, "pathType": kind, "backend": backend})
        };
        let paths: Vec<_> = paths(row).into_iter().map(path).collect();
        let rule = |host| match paths.as_slice() {
            [] => json!({"host": host}),
            paths => json!({"host": host, "http": {"paths": paths}}),
        };
        let hosts = row.hosts.clone().unwrap_or_else(|| vec![self.host()]);
        let class = row.class.as_deref().unwrap_or(self.class);
        let mut spec =
            json!({"ingressClassName": class, "rules": hosts.iter().map(rule).collect::<Value>()});
        if let Some(secret) = &row.tls {
            spec["tls"] =
                json!([{"hosts": row.tls_hosts.as_ref().unwrap_or(&hosts), "secretName": secret}]);
        }
        if let Some(service) = &row.default_backend {
            spec["defaultBackend"] = backend(service);
        }
        let annotations: Map = row
            .all_annotations()
            .map(|(name, value, _)| (full_name(name), value.to_owned()))
            .collect();
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": name, "annotations": annotations}, "spec": spec,
        })
    }

    /// Returns a Service, with an EndpointSlice per endpoint because their ports may differ.
    pub(crate) fn service(&self, name: &str, endpoints: &[(u8, u16)]) -> Vec<Value> {
        let ix = SERVICES.iter().position(|(own, _)| *own == name).unwrap();
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {
                "clusterIP": format!("10.96.{}.{}", self.number, 100 + ix),
                "ports": [{"name": "main", "port": SERVICE_PORT}],
            },
        });
        let slices = endpoints.iter().map(|(byte, port)| {
            json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {
                    "name": format!("slice-{byte}"),
                    "labels": {"kubernetes.io/service-name": name},
                },
                "ports": [{"name": "main", "port": port}],
                "endpoints": [{"addresses": [format!("198.18.{}.{byte}", self.number)]}],
            })
        });
        self.place(slices.chain([service]).collect())
    }

    fn secret(&self, name: &str) -> Option<Value> {
        let data = CERTIFICATES.secret(name, &self.host())?;
        let kind = if data.get("tls.key").is_some() { "kubernetes.io/tls" } else { "Opaque" };
        Some(json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
            "type": kind, "stringData": data,
        }))
    }
}

/// Returns the objects that belong to no row.
pub(crate) fn shared(table: &Table) -> Vec<Value> {
    let mut objects = table.objects.clone();
    let services = SERVICES.iter().filter(|(name, _)| ["auth", "errors"].contains(name));
    objects.extend(services.flat_map(|(name, endpoints)| SHARED.service(name, endpoints)));
    objects.extend(["site", "ca", "users"].into_iter().filter_map(|name| SHARED.secret(name)));
    if !table.configmap.is_empty() {
        objects.push(json!({
            "apiVersion": "v1", "kind": "ConfigMap", "data": table.configmap,
            "metadata": {"name": "ingress-nginx-controller", "namespace": "ingress-nginx"},
        }));
    }
    SHARED.place(objects)
}

pub(crate) fn full_name(annotation: &str) -> String {
    let prefix = if annotation.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
    format!("{prefix}{annotation}")
}

fn paths(row: &Row) -> Vec<[&str; 3]> {
    let Some(paths) = &row.paths else { return vec![["Prefix", "/", "web"]] };
    paths.iter().map(|path| path.split(' ').collect::<Vec<_>>().try_into().unwrap()).collect()
}
