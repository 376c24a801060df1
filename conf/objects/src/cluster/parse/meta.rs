//! Object `metadata`.

use std::sync::Arc;

use super::reader::{Fields, Item};
use crate::cluster::labels::Labels;
use crate::cluster::names;
use crate::cluster::object::ObjectName;

/// The namespace of objects that specify none.
pub(super) const DEFAULT_NAMESPACE: &str = "default";

/// Maximum total size of the annotations' keys and values in bytes (`TotalAnnotationSizeLimitB`).
const ANNOTATIONS_LEN_MAX: usize = 256 << 10;

/// The supported `metadata` fields.
#[derive(Debug)]
pub(super) struct Meta<'n> {
    pub(super) name: Arc<str>,
    pub(super) namespace: Arc<str>,
    pub(super) labels: Labels,
    /// Annotations with string values. Keys may be invalid.
    pub(super) annotations: Vec<(&'n str, Item<'n>)>,
    pub(super) terminating: bool,
}

impl Meta<'_> {
    pub(super) fn id(&self) -> ObjectName {
        ObjectName { namespace: Arc::clone(&self.namespace), name: Arc::clone(&self.name) }
    }
}

/// Reads `metadata`. Returns `None` if the name or namespace is unusable.
pub(super) fn meta<'n>(
    object: &mut Fields<'n>,
    check: fn(&str) -> Result<(), String>,
    is_namespaced: bool,
) -> Option<Meta<'n>> {
    let mut fields = object.need("metadata")?.fields()?;
    fields.pass(&[
        "uid",
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionGracePeriodSeconds",
        "ownerReferences",
        "finalizers",
        "managedFields",
        "selfLink",
        "generateName",
    ]);
    let name = match fields.get("name") {
        Some(name) => name.name(check),
        None if fields.get("generateName").is_some() => {
            fields.refuse("generateName", "Forbidden: not supported; set metadata.name");
            None
        }
        None => {
            fields.refuse("name", "Required value");
            None
        }
    };
    let namespace = fields.get("namespace").filter(|item| item.text() != Some(""));
    let namespace = match namespace {
        Some(item) if is_namespaced => item.name(names::dns1123_label),
        Some(item) => {
            // Kustomize adds a namespace to custom resources, and the API server drops it.
            item.note("ignored on a cluster-scoped kind");
            Some("".into())
        }
        None if is_namespaced => Some(DEFAULT_NAMESPACE.into()),
        None => Some("".into()),
    };
    let labels = fields.get("labels").map(|item| labels(&item)).unwrap_or_default();
    let annotations = fields.get("annotations").map(|item| item.entries()).unwrap_or_default();
    let annotations = annotations.into_iter().filter_map(|(entry, item)| {
        if item.is_null() {
            return None;
        }
        item.text()?;
        Some((entry.key.as_str(), item))
    });
    let annotations: Vec<_> = annotations.collect();
    check_annotations(&fields, &annotations);
    let terminating = fields.get("deletionTimestamp").is_some();
    fields.finish();
    Some(Meta { name: name?, namespace: namespace?, labels, annotations, terminating })
}

/// Warns about violations of `ValidateAnnotations`.
fn check_annotations(metadata: &Fields<'_>, annotations: &[(&str, Item<'_>)]) {
    let mut len = 0;
    for (key, item) in annotations {
        if let Err(why) = names::qualified_name(&key.to_ascii_lowercase()) {
            item.tolerate(format!("the key {why}"));
        }
        len += key.len() + item.text().map_or(0, str::len);
    }
    if len > ANNOTATIONS_LEN_MAX {
        metadata.tolerate("annotations", &format!("must have at most {ANNOTATIONS_LEN_MAX} bytes"));
    }
}

/// Reads a map of labels.
pub(super) fn labels(item: &Item<'_>) -> Labels {
    let pair = |(entry, item): (&super::tree::Entry, Item<'_>)| {
        if let Err(why) = names::qualified_name(&entry.key) {
            item.refuse(format!("Invalid value: {:?}: {why}", super::shorten(&entry.key)));
            return None;
        }
        // The API server decodes null as an empty string.
        let value = if item.is_null() { "".into() } else { item.name(names::label_value)? };
        Some((Arc::<str>::from(entry.key.as_str()), value))
    };
    item.entries().into_iter().filter_map(pair).collect()
}
