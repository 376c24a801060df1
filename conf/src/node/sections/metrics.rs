//! The `[metrics]` section.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::node::check::parses;
use crate::node::field::{Default as Omitted, Field, Kind, Section, as_text};

/// The `[metrics]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// Listen address of the metrics and health endpoints.
    pub listen: MetricsListen,
}

/// Listen address of the metrics and health endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum MetricsListen {
    /// Disabled.
    Off,
    /// Serve HTTP on this address and TCP port.
    At(SocketAddr),
}

impl Default for MetricsListen {
    fn default() -> Self {
        Self::At(SocketAddr::from(([127, 0, 0, 1], 9144)))
    }
}

impl FromStr for MetricsListen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "off" {
            return Ok(Self::Off);
        }
        match text.parse::<SocketAddr>() {
            Ok(at) if at.port() != 0 => Ok(Self::At(at)),
            Ok(_) => Err("port 0 would select a different port on every start".into()),
            Err(_) => Err("expected \"off\" or address:port".into()),
        }
    }
}

impl fmt::Display for MetricsListen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::At(at) => at.fmt(f),
        }
    }
}

as_text!(MetricsListen);

pub(crate) const SCHEMA: Section = Section {
    name: "metrics",
    doc: "The metrics and health endpoints.",
    fields: &[Field {
        name: "listen",
        kind: Kind::Text { form: "address:port, or \"off\"", check: parses::<MetricsListen> },
        default: Omitted::Fixed,
        doc: "TCP address for `/metrics` (Prometheus), `/healthz` and `/readyz`. They are \
              read-only and unauthenticated.",
    }],
};
