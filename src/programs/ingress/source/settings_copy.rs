//! A copy of ingress-nginx's ConfigMap in the proxy's own namespace.
//!
//! Uninstalling ingress-nginx deletes its ConfigMap, which may have the only allowlist. The copy then
//! takes its place, also for a proxy that starts later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use conf::cluster::ObjectName;
use conf::cluster::parse::config_map::ConfigMap;
use conf::source::kubernetes::Api;
use conf::source::kubernetes::writes::APPLY;
use http::Method;
use proxy::translate::USUAL_NAME;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::timeout;

/// The role in `conf/kubernetes/ingress` permits writing only this one.
const NAME: &str = "weft-nginx-settings";

/// Interval after which a failed write is retried.
const RETRY: Duration = Duration::from_secs(10);

/// By name. An invalid one is `None`.
type ConfigMaps = BTreeMap<ObjectName, Option<Arc<ConfigMap>>>;

pub(super) struct SettingsCopy {
    id: ObjectName,
    original: ObjectName,
    /// Whether the API server has the original.
    has_original: bool,
    /// The original, while the copy differs from it.
    unsaved: watch::Sender<Option<Arc<ConfigMap>>>,
}

impl SettingsCopy {
    /// Starts the task that writes the copy. Must be called within a tokio runtime.
    pub(super) fn start(api: Api, namespace: &str) -> Self {
        let id = ObjectName::new(namespace, NAME);
        let unsaved = watch::Sender::new(None);
        tokio::spawn(write(api, id.clone(), unsaved.subscribe()));

        let original = ObjectName::new(USUAL_NAME.0, USUAL_NAME.1);
        Self { id, original, has_original: false, unsaved }
    }

    /// Notes that the API server has or lacks a ConfigMap.
    pub(super) fn note(&mut self, id: &ObjectName, exists: bool) {
        if *id == self.original {
            self.has_original = exists;
        }
    }

    /// Saves the original or, without one, puts the copy in its place. Returns a warning in that case.
    pub(super) fn follow(&self, all: &mut ConfigMaps) -> Option<String> {
        let copy = all.get(&self.id).cloned().flatten();
        if !self.has_original {
            all.remove(&self.original);
        }

        let original = all.get(&self.original).cloned().flatten();
        let unsaved = original.filter(|it| copy.as_ref().is_none_or(|copy| copy.data != it.data));
        self.unsaved.send_if_modified(|known| std::mem::replace(known, unsaved) != *known);

        let copy = copy.filter(|_| !self.has_original)?;
        all.insert(self.original.clone(), Some(copy));
        Some(format!("ConfigMap {} was deleted, so its copy {} applies", self.original, self.id))
    }
}

/// Every replica writes the same data, so there is no leader.
async fn write(api: Api, id: ObjectName, mut unsaved: watch::Receiver<Option<Arc<ConfigMap>>>) {
    let ObjectName { namespace, name, .. } = &id;
    let path = format!(
        "/api/v1/namespaces/{namespace}/configmaps/{name}?fieldManager=weft-ingress&force=true"
    );

    while let Ok(Some(original)) = unsaved.wait_for(Option::is_some).await.map(|it| it.clone()) {
        let metadata = json!({"namespace": &**namespace, "name": &**name});
        let copy = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": original.data});
        if let Err(failure) = api.send(Method::PATCH, &path, APPLY, copy.to_string().into()).await {
            tracing::warn!("cannot save ConfigMap {} as {id}, retrying: {failure}", original.id);
        }

        // The watch confirms the write.
        if matches!(timeout(RETRY, unsaved.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}
