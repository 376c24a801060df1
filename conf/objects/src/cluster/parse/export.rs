//! The reader for `ServiceExport`.

use super::meta::{labels, meta};
use super::reader::{Item, Report};
use super::tree::Node;
use super::{FieldProblem, Origin, Parser, parse_documents};
use crate::cluster::{Labels, ServiceExport, names};

/// Returns the valid ServiceExports of a manifest file.
pub(crate) fn exports(text: &str) -> Vec<ServiceExport> {
    // Most files have none, and need not be parsed again.
    if !text.contains(ServiceExport::GROUP) {
        return Vec::new();
    }
    parse_documents(text, Parser::default()).exports
}

/// Reads an object. A rejection has at least one error.
pub(super) fn read(node: &Node, origin: Origin) -> Result<ServiceExport, Vec<FieldProblem>> {
    let report = Report::new(origin);
    let object = read_fields(&report.root(node), origin);
    let created =
        node.field("metadata").and_then(|meta| meta.field("creationTimestamp")?.as_text());
    let problems = report.finish().problems;
    let object = object.filter(|_| problems.is_empty()).ok_or(problems)?;
    Ok(ServiceExport { created: created.map(Box::from), ..object })
}

fn read_fields(root: &Item<'_>, origin: Origin) -> Option<ServiceExport> {
    let mut fields = root.fields()?;
    fields.pass(&["kind", "status"]);
    if let Some(version) = fields.get("apiVersion") {
        version.one_of(&ServiceExport::API_VERSIONS.map(|version| (version, ())));
    }
    let (meta, spec) = (meta(&mut fields, names::dns1123_label, true), fields.map("spec"));
    fields.finish();
    let (mut exported, mut annotations) = Default::default();
    if let Some(mut spec) = spec {
        let read = if origin == Origin::Api { valid_labels } else { labels };
        exported = spec.get("exportedLabels").map(|item| read(&item)).unwrap_or_default();
        let entries =
            spec.get("exportedAnnotations").map(|item| item.entries()).unwrap_or_default();
        annotations = entries
            .iter()
            .filter_map(|(entry, item)| Some((entry.key.clone(), item.text()?.to_owned())))
            .collect();
        spec.finish();
    }
    Some(ServiceExport { id: meta?.id(), created: None, labels: exported, annotations })
}

/// The CRD admits any text. A label that no ServiceImport can have must not end the export.
fn valid_labels(item: &Item<'_>) -> Labels {
    let entries = item.entries();
    let pairs = entries.iter().filter_map(|(entry, item)| Some((entry.key.as_str(), item.text()?)));
    pairs
        .filter(|(key, value)| {
            names::qualified_name(key).is_ok() && names::label_value(value).is_ok()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::parse::parse;

    #[test]
    fn both_versions_are_read_and_mistakes_are_rejected() {
        let object = |version, rest| {
            format!(
                "apiVersion: multicluster.x-k8s.io/{version}\nkind: ServiceExport\nmetadata: {{name: web}}\n{rest}"
            )
        };
        let spec = "spec: {exportedLabels: {a: b}, exportedAnnotations: {c: d e}}";
        for version in ["v1alpha1", "v1beta1"] {
            let [export] = &exports(&object(version, spec))[..] else { panic!("{version}") };
            assert_eq!(
                (export.id.to_string(), &*export.annotations["c"]),
                ("default/web".into(), "d e")
            );
            assert_eq!(export.labels, [("a", "b")].into_iter().collect());
        }
        for (version, rest, field) in
            [("v2", "", "apiVersion"), ("v1beta1", "spec: {labels: {}}", "spec.labels")]
        {
            assert_eq!(exports(&object(version, rest)), []);
            assert_eq!(parse(&object(version, rest)).refused[0].problems[0].field, field);
        }
    }
}
