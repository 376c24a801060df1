//! The `[domain_policy]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[domain_policy]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DomainPolicyConfig {
    /// For how many seconds a DNS response allows new connections, if its TTL is shorter.
    pub lifetime_min_s: u32,
}

impl Default for DomainPolicyConfig {
    fn default() -> Self {
        Self { lifetime_min_s: 60 }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "domain_policy",
    doc: "Policy rules with `domainNames`. See [policies by domain name](policy.md#policies-by-domain-name).",
    fields: &[Field {
        name: "lifetime_min_s",
        kind: Kind::Whole { min: 1, max: 604_800, unit: "seconds" },
        default: Omitted::Fixed,
        doc: "How long a pod may open connections to an address that it has looked up, if the \
              record's TTL is shorter. Raise it for programs that keep addresses beyond their TTL.",
    }],
};
