//! The `[policy]` section.

use serde::{Deserialize, Serialize};
use vswitch::policy::Established;

use crate::node::check::check_network;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[policy]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PolicyConfig {
    /// How established flows are handled when policies change.
    pub established: Established,
    /// Whether denials are only counted and not enforced.
    pub audit: bool,
    /// Namespaces in which denials are only counted and not enforced.
    pub audit_namespaces: Vec<String>,
}

pub(crate) const SCHEMA: Section = Section {
    name: "policy",
    doc: "Network policy enforcement on this node. See [policy.md](policy.md).",
    fields: &[
        Field {
            name: "established",
            kind: Kind::Choice(&["recheck", "keep"]),
            default: Omitted::Fixed,
            doc: "How established connections are handled when policies change. `recheck` \
                  re-evaluates each connection on its next packet in either direction and blocks \
                  it if it is no longer allowed. `keep` lets an allowed connection continue until \
                  it ends.",
        },
        Field {
            name: "audit",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Audit mode: traffic that policies would deny is allowed, counted and reported as \
                  an event.",
        },
        Field {
            name: "audit_namespaces",
            kind: Kind::List {
                form: "namespace names",
                check: check_network,
                count_min: 0,
                count_max: 1000,
            },
            default: Omitted::Fixed,
            doc: "Enable audit mode only for the ingress and egress of pods in these namespaces.",
        },
    ],
};
