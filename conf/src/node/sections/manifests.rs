//! The `[manifests]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[manifests]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ManifestsConfig {
    /// Whether an emptied file loses its objects, and pods may start while a file is unreadable.
    pub fail_open: bool,
}

pub(crate) const SCHEMA: Section = Section {
    name: "manifests",
    doc: "Faults in the manifest directory, which is `dir` under `[objects]`.",
    fields: &[Field {
        name: "fail_open",
        kind: Kind::Switch,
        default: Omitted::Fixed,
        doc: "Delete the objects of a file that becomes empty, and admit new pods while a file \
              cannot be read. Either may leave a pod without its policy.",
    }],
};
