//! The objects and statuses of the Multi-Cluster Services API, as an API server should have them.

use std::net::IpAddr;

use objects::cluster::{EndpointSlice, ObjectName, ServiceExport, TrafficDistribution, linked};
use serde_json::{Map, Value, json};

use crate::catalog::{Invalid, Port};
use crate::imports::{Import, port_name};

/// The label of all objects that Weft writes, with its value.
pub const OWNER: (&str, &str) = ("app.kubernetes.io/managed-by", "weft-link");

/// The annotation that shows whether an object still has fields that are no longer wanted.
const DIGEST: &str = "weft.io/digest";

fn object(
    kind: [&str; 2],
    id: &ObjectName,
    [labels, annotations]: [Value; 2],
    mut body: Value,
) -> Value {
    [body["apiVersion"], body["kind"]] = kind.map(Value::from);
    body["metadata"] = json!({"namespace": id.namespace, "name": id.name, "labels": labels, "annotations": annotations});
    body["metadata"]["labels"][OWNER.0] = OWNER.1.into();
    remove_nulls(&mut body);
    let digest = crate::digest(body.to_string().as_bytes());
    body["metadata"]["annotations"][DIGEST] = format!("{digest:x}").into();
    body
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| !field.is_null());
        fields.values_mut().for_each(remove_nulls);
    } else if let Value::Array(items) = value {
        items.iter_mut().for_each(remove_nulls);
    }
}

/// Whether `current` has all that is `wanted`. A server adds defaults, and omits what is empty.
pub fn covers(current: &Value, wanted: &Value) -> bool {
    if let Value::Object(fields) = wanted {
        // The items of a list have no type.
        let mut fields =
            fields.iter().filter(|(name, _)| !["apiVersion", "kind"].contains(&name.as_str()));
        fields.all(|(name, field)| covers(&current[name], field))
    } else if let Value::Array(items) = wanted {
        let others = current.as_array().map_or(&[][..], Vec::as_slice);
        others.len() == items.len()
            && others.iter().zip(items).all(|(other, item)| covers(other, item))
    } else {
        current == wanted || (current.is_null() && wanted == "")
    }
}

impl Import {
    /// Returns the fields that a ServiceImport and a Service have in common.
    fn spec(&self, name_of: impl Fn(&Port) -> Value) -> Value {
        let service = &self.service;
        let ports = service.ports.iter().map(|port| {
            json!({"name": name_of(port), "protocol": port.protocol, "port": port.number, "appProtocol": port.app_protocol})
        });
        // The older name is valid in all releases of Kubernetes.
        let distribution = service.distribution.map(|distribution| match distribution {
            TrafficDistribution::PreferSameZone => "PreferClose",
            TrafficDistribution::PreferSameNode => "PreferSameNode",
        });
        json!({
            "ports": Vec::from_iter(ports),
            "ipFamilies": service.families,
            "sessionAffinity": if service.affinity_s.is_some() { "ClientIP" } else { "None" },
            "sessionAffinityConfig": service.affinity_s.map(|seconds| json!({"clientIP": {"timeoutSeconds": seconds}})),
            "internalTrafficPolicy": service.internal_policy,
            "trafficDistribution": distribution,
        })
    }

    /// Returns the Service through which the API server allocates the import's address, and proxies find its endpoints.
    pub fn service_object(&self) -> Option<Value> {
        let mut spec = self.spec(|port| json!(port_name(&self.service, port)));
        let is_dual = self.service.families.len() > 1;
        spec["ipFamilyPolicy"] = if is_dual { "RequireDualStack" } else { "SingleStack" }.into();
        if self.service.is_headless {
            spec = json!({"clusterIP": "None", "ports": spec["ports"]});
        }
        let metadata = [json!({linked::SERVICE_NAME: self.service.id.name}), Value::Null];
        (self.service.is_headless || self.has_address())
            .then(|| object(["v1", "Service"], &self.derived_id(), metadata, json!({"spec": spec})))
    }

    /// Returns the ServiceImport. `addresses` are those of the derived Service.
    pub fn import_object(&self, api_version: &str, addresses: &[IpAddr]) -> Value {
        let (service, mut spec) = (&self.service, self.spec(|port| json!(port.name)));
        spec["type"] = if service.is_headless { "Headless" } else { "ClusterSetIP" }.into();
        spec["ips"] = json!(if self.has_address() { addresses } else { &[] });
        let labels = Map::from_iter(
            service.labels.iter().map(|(key, value)| (key.to_string(), json!(value))),
        );
        let metadata = [labels.into(), json!(service.annotations)];
        object([api_version, "ServiceImport"], &service.id, metadata, json!({"spec": spec}))
    }

    /// Returns the ServiceImport's status.
    pub fn status(&self, addresses: &[IpAddr]) -> Value {
        let ready = if self.service.is_headless || (self.has_address() && !addresses.is_empty()) {
            condition("Ready", true, "Ready", "the Service is imported")
        } else if self.has_address() {
            condition("Ready", false, "Pending", "the derived Service has no address yet")
        } else {
            condition(
                "Ready",
                false,
                "IPFamilyNotSupported",
                "this cluster has none of the Service's IP families",
            )
        };
        let clusters =
            Vec::from_iter(self.clusters.iter().map(|cluster| json!({"cluster": cluster})));
        json!({"clusters": clusters, "conditions": [ready]})
    }

    /// Returns the EndpointSlices for proxies and other programs. Weft's daemons ignore them.
    pub fn slice_objects(&self) -> impl Iterator<Item = Value> {
        self.slices.iter().map(|(cluster, slice)| {
            let labels = json!({
                linked::SERVICE_NAME: self.service.id.name,
                "multicluster.kubernetes.io/source-cluster": cluster,
                "kubernetes.io/service-name": slice.service,
                linked::SLICE_MANAGER.0: linked::SLICE_MANAGER.1,
            });
            object(
                ["discovery.k8s.io/v1", "EndpointSlice"],
                &slice.id,
                [labels, Value::Null],
                slice_body(slice),
            )
        })
    }
}

fn slice_body(slice: &EndpointSlice) -> Value {
    let endpoints = slice.endpoints.iter().map(|endpoint| {
        let conditions =
            json!({"ready": endpoint.ready, "serving": endpoint.serving, "terminating": endpoint.terminating});
        json!({"addresses": [endpoint.address], "conditions": conditions, "hostname": endpoint.hostname, "zone": endpoint.zone})
    });
    let ports = slice.ports.iter().map(|port| {
        json!({"name": port.name, "protocol": port.protocol, "port": port.port, "appProtocol": port.app_protocol})
    });
    json!({"addressType": slice.family, "endpoints": Vec::from_iter(endpoints), "ports": Vec::from_iter(ports)})
}

/// Returns the status of a [`ServiceExport`], given its import or why it has none.
pub fn export_status(export: Result<Option<&Import>, Invalid>) -> Value {
    let valid = condition("Valid", true, "Valid", "the Service can be exported");
    let (valid, ready) = match export {
        Ok(Some(_)) => (
            valid,
            condition("Ready", true, "Exported", "the Service is offered to the linked clusters"),
        ),
        Ok(None) => (valid, condition("Ready", false, "Pending", "this cluster has no link")),
        Err(invalid) => (
            condition("Valid", false, &format!("{invalid:?}"), invalid.describe()),
            condition("Ready", false, "Failed", invalid.describe()),
        ),
    };
    let conflict =
        export.ok().flatten().and_then(|import| import.conflict.zip(import.describe_conflict()));
    let conflict = match conflict {
        Some((reason, message)) => condition("Conflict", true, reason, &message),
        None => condition("Conflict", false, "NoConflicts", "all exports agree"),
    };
    json!({"conditions": [valid, ready, conflict]})
}

fn condition(kind: &str, holds: bool, reason: &str, message: &str) -> Value {
    json!({"type": kind, "status": if holds { "True" } else { "False" }, "reason": reason, "message": message})
}

/// Completes the conditions of `status` for the `current` object. Returns `None` if it already has them.
pub fn status_patch(mut status: Value, current: &Value, now: &str) -> Option<Value> {
    let before = current["status"]["conditions"].as_array().map_or(&[][..], Vec::as_slice);
    for condition in status["conditions"].as_array_mut()? {
        let is_same =
            |old: &&Value| ["type", "status"].iter().all(|field| old[field] == condition[field]);
        let since = before.iter().find(is_same).map(|old| old["lastTransitionTime"].clone());
        condition["lastTransitionTime"] = since.unwrap_or_else(|| now.into());
        condition["observedGeneration"] = current["metadata"]["generation"].clone();
    }
    (!covers(&current["status"], &status)).then(|| json!({"status": status}))
}

/// Returns the paths of a resource of the API, the preferred version first.
pub fn paths(plural: &str) -> Vec<String> {
    ServiceExport::API_VERSIONS.map(|version| format!("/apis/{version}/{plural}")).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{exported, imported, ip};

    #[test]
    fn an_import_has_the_fields_of_the_api() {
        let spec = "{ports: [{name: http, port: 80}], sessionAffinity: ClientIP}";
        let (_, import) = imported("", &exported("web", spec, &["10.244.1.5"]), true);
        let object = import.import_object("v", &[ip("10.96.0.7")]);
        let spec = json!({
            "type": "ClusterSetIP", "ips": ["10.96.0.7"], "ipFamilies": ["IPv4"],
            "ports": [{"name": "http", "protocol": "TCP", "port": 80}], "internalTrafficPolicy": "Cluster",
            "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10_800}},
        });
        assert_eq!(object["spec"], spec);
        assert!(!covers(&object, &import.import_object("v", &[])));
        let [slice] = &Vec::from_iter(import.slice_objects())[..] else { panic!("{import:?}") };
        assert_eq!(
            slice["metadata"]["labels"]["multicluster.kubernetes.io/source-cluster"],
            "west"
        );
        assert_eq!(slice["endpoints"][0]["addresses"], json!(["241.0.1.5"]));
    }

    #[test]
    fn a_condition_keeps_its_time_until_its_status_changes() {
        let mut current = json!({"metadata": {"generation": 1}});
        current["status"] =
            status_patch(export_status(Ok(None)), &current, "one").unwrap()["status"].take();
        assert_eq!(status_patch(export_status(Ok(None)), &current, "two"), None);
        let patch =
            status_patch(export_status(Err(Invalid::InvalidServiceType)), &current, "two").unwrap();
        let expected = json!([
            {"type": "Valid", "status": "False", "reason": "InvalidServiceType", "lastTransitionTime": "two"},
            {"type": "Ready", "status": "False", "reason": "Failed", "lastTransitionTime": "one"},
            {"type": "Conflict", "status": "False", "reason": "NoConflicts", "lastTransitionTime": "one"},
        ]);
        assert!(covers(&patch["status"]["conditions"], &expected), "{patch}");
    }
}
