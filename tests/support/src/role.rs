//! RBAC permissions parsed from a manifest.

use std::collections::BTreeSet;

use serde_json::Value;

/// A single permission.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// `list`, `watch`, `get`, `create`, `update`, `patch`.
    pub verb: String,
    /// The API group; empty for the core.
    pub group: String,
    /// The resource, optionally followed by `/` and a subresource.
    pub resource: String,
    /// The namespace; empty for all.
    pub namespace: String,
    /// The name; empty for all.
    pub name: String,
}

/// Parses the YAML documents in a file.
pub fn documents(text: &str) -> Vec<Value> {
    let documents = text.split("\n---\n");
    documents
        .map(|text| serde_saphyr::from_str(text).unwrap_or_else(|e| panic!("{e}: {text}")))
        .collect()
}

/// Returns all permissions that the ClusterRoles and Roles in a file grant.
pub fn granted(text: &str) -> BTreeSet<Rule> {
    let mut granted = BTreeSet::new();
    for role in documents(text) {
        if role["kind"] != "ClusterRole" && role["kind"] != "Role" {
            continue;
        }
        let namespace = role["metadata"]["namespace"].as_str().unwrap_or_default();
        for rule in role["rules"].as_array().unwrap() {
            let words = |name: &str| -> Vec<String> {
                let list = rule[name].as_array().cloned().unwrap_or_default();
                list.iter().map(|word| word.as_str().unwrap().to_owned()).collect()
            };
            let names = match words("resourceNames") {
                names if names.is_empty() => vec![String::new()],
                names => names,
            };
            for verb in words("verbs") {
                for group in words("apiGroups") {
                    for resource in words("resources") {
                        granted.extend(names.iter().map(|name| Rule {
                            verb: verb.clone(),
                            group: group.clone(),
                            resource: resource.clone(),
                            namespace: namespace.to_owned(),
                            name: name.clone(),
                        }));
                    }
                }
            }
        }
    }
    granted
}
