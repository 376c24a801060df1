//! The current state of what the controller writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use conf::cluster::ObjectName;
use conf::cluster::gateway::Key;
use conf::cluster::parse::ApiObject;
use serde_json::{Value, json};

/// As a label, it marks the Services of Gateways. As an annotation, it names the Gateway.
pub(super) const OWNER: &str = "weft.io/gateway";

/// The Services of Gateways, by their own names.
pub(super) type Services = BTreeMap<String, Value>;

#[derive(Debug, Clone, Default)]
pub(crate) struct Observed {
    /// The namespace of the proxy's pods.
    pub(super) namespace: String,
    pub(super) objects: BTreeMap<Key, Arc<Stored>>,
    pub(super) services: Arc<Services>,
    /// The release of Gateway API that is installed, such as `v1.6.1`.
    pub(super) release: Option<String>,
}

/// An object as the API server has it.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) api_version: Box<str>,
    pub(super) resource_version: Box<str>,
    pub(super) generation: i64,
    /// As JSON text, which takes a tenth of the memory of a tree.
    pub(super) status: Box<str>,
}

impl Observed {
    pub(crate) fn new(namespace: String) -> Self {
        Self { namespace, ..Self::default() }
    }

    /// Replaces or removes an object, which comes with its generation.
    pub(crate) fn set_object(&mut self, key: Key, object: Option<(&ApiObject, i64)>) {
        let Some((object, generation)) = object else { return drop(self.objects.remove(&key)) };
        let stored = Stored {
            api_version: object.text("apiVersion").into(),
            resource_version: object.version().into(),
            generation,
            status: object.json("status").to_string().into(),
        };
        self.objects.insert(key, Arc::new(stored));
    }

    /// Returns whether the Service may be a Gateway's.
    pub(crate) fn set_service(&mut self, id: &ObjectName, object: Option<&ApiObject>) -> bool {
        if *id.namespace != self.namespace {
            return false;
        }
        let services = Arc::make_mut(&mut self.services);
        services.remove(&*id.name);
        services.extend(object.filter(|object| !object.annotation(OWNER).is_empty()).map(
            |object| {
                let [metadata, spec, status] =
                    ["metadata", "spec", "status"].map(|field| object.json(field));
                (id.name.to_string(), json!({"metadata": metadata, "spec": spec, "status": status}))
            },
        ));
        true
    }

    /// Takes the CRD of GatewayClass.
    pub(crate) fn set_definition(&mut self, object: Option<&ApiObject>) {
        self.release = object
            .map(|object| object.annotation("gateway.networking.k8s.io/bundle-version").to_owned());
    }
}

/// Returns the elements of a value that may be an array.
pub(super) fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
