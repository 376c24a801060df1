//! The `[log]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[log]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// The minimum level to log.
    pub level: LogLevel,
}

/// Log verbosity. Each level includes the preceding ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Failures.
    Error,
    /// Degraded operation.
    Warn,
    /// Changes to nodes, pods and leases.
    #[default]
    Info,
    /// The reasons for decisions.
    Debug,
    /// Every message.
    Trace,
}

impl LogLevel {
    /// Returns the level's name in log filter syntax.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "log",
    doc: "Logging. The daemon logs to standard error, which systemd sends to the journal.",
    fields: &[Field {
        name: "level",
        kind: Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        default: Omitted::Fixed,
        doc: "Minimum level to log. No level logs individual frames; use counters and packet \
              captures for those.",
    }],
};
