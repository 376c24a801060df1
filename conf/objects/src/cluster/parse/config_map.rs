//! v1 ConfigMap, by the rules of `ValidateConfigMap` in Kubernetes' `pkg/apis/core/validation`.
//!
//! ConfigMaps are not part of the cluster state: only the Ingress proxy uses them.

use std::collections::BTreeMap;

use super::meta::meta;
use super::reader::{Fields, Report};
use super::tree::Node;
use super::{ApiObject, FieldProblem, Origin};
use crate::cluster::names;
use crate::cluster::object::ObjectName;

/// The manifest's `kind` value.
pub(super) const KIND: &str = "ConfigMap";

/// Maximum total size of the values in bytes (`MaxSecretSize`).
const DATA_LEN_MAX: usize = 1 << 20;

/// A ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigMap {
    /// Namespace and name.
    pub id: ObjectName,
    /// `data`. `binaryData` is ignored.
    pub data: BTreeMap<Box<str>, Box<str>>,
}

/// Parses a ConfigMap from an API server. Returns `None` if it is invalid.
pub fn config_map_of_api(object: &ApiObject) -> Option<ConfigMap> {
    read(&object.0, Origin::Api).ok()
}

pub(super) fn read(node: &Node, origin: Origin) -> Result<ConfigMap, Vec<FieldProblem>> {
    let report = Report::new(origin);
    let found = report.root(node).fields().and_then(config_map);
    let problems = report.finish().problems;
    found.filter(|_| problems.is_empty()).ok_or(problems)
}

fn config_map(mut object: Fields<'_>) -> Option<ConfigMap> {
    object.pass(&["apiVersion", "kind", "binaryData", "immutable"]);
    let meta = meta(&mut object, names::dns1123_subdomain, true);
    let mut data: BTreeMap<Box<str>, Box<str>> = BTreeMap::new();
    for (entry, item) in object.get("data").map(|item| item.entries()).unwrap_or_default() {
        if let Err(why) = names::data_key(&entry.key) {
            item.refuse(format!("Invalid key: {why}"));
        }
        let value = item.text_or_empty();
        data.extend(value.map(|value| (entry.key.as_str().into(), value.into())));
    }
    let len: usize = data.values().map(|value| value.len()).sum();
    if len > DATA_LEN_MAX {
        let reason = format!("Too long: {len} bytes: must have at most {DATA_LEN_MAX} bytes");
        object.refuse("data", reason);
    }
    object.finish();
    Some(ConfigMap { id: meta?.id(), data })
}

#[cfg(test)]
mod tests {
    use super::super::{ProxyObjects, parse, parse_for_proxy, parse_with_ingresses};
    use super::*;

    fn manifest(fields: &str) -> String {
        format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: proxy}}\n{fields}\n")
    }

    fn pairs(map: &ConfigMap) -> Vec<(&str, &str)> {
        map.data.iter().map(|(key, value)| (&**key, &**value)).collect()
    }

    #[test]
    fn reads_data() {
        let text = manifest("data: {use-gzip: 'true', empty: null}\nbinaryData: {logo: AAAA}");
        let (manifests, ProxyObjects { config_maps: maps, .. }) = parse_for_proxy(&text);
        assert_eq!(manifests.refused, []);
        assert_eq!(maps[0].id.to_string(), "default/proxy");
        assert_eq!(pairs(&maps[0]), [("empty", ""), ("use-gzip", "true")]);
        assert_eq!(pairs(&parse_for_proxy(&manifest("data: null")).1.config_maps[0]), []);
    }

    #[test]
    fn reads_lists() {
        let text = "{apiVersion: v1, kind: ConfigMapList, items: [{metadata: {name: a}}]}";
        assert_eq!(parse_for_proxy(text).1.config_maps[0].id.to_string(), "default/a");
    }

    #[test]
    fn only_the_proxy_rejects_invalid_ones() {
        for (fields, field) in [
            ("data: {use-gzip: true}", "data[use-gzip]"),
            ("data: {keep-alive: 75}", "data[keep-alive]"),
            ("data: {use gzip: 'true'}", "data[use gzip]"),
            ("data: [a]", "data"),
            ("date: {}", "date"),
        ] {
            let text = manifest(fields);
            let (manifests, ProxyObjects { config_maps: maps, .. }) = parse_for_proxy(&text);
            let [refused] = &manifests.refused[..] else { panic!("{manifests:?}") };
            assert_eq!(refused.title.to_string(), "ConfigMap default/proxy");
            assert_eq!((refused.problems[0].field.as_str(), maps), (field, Vec::new()));
            for others in [parse(&text), parse_with_ingresses(&text).0] {
                assert_eq!((others.refused.len(), others.ignored.len()), (0, 1), "{fields}");
            }
        }
    }

    #[test]
    fn reads_api_objects() {
        let sent = r#"{"metadata": {"name": "a", "namespace": "b"}, "data": {"c": "d"}, "new": 1}"#;
        let map = config_map_of_api(&serde_json::from_str(sent).unwrap()).unwrap();
        assert_eq!((map.id.to_string().as_str(), pairs(&map)), ("b/a", vec![("c", "d")]));
    }
}
