//! The `[fast_path]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The size of the largest table.
const ENTRIES_MAX: u32 = 131_072;

/// The `[fast_path]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FastPathConfig {
    /// Whether eBPF programs forward packets.
    pub mode: FastPathMode,
    /// Whether their packets to and from other nodes skip the host's IP stack.
    pub bypass: Bypass,
    /// Upper bound on the size of each table for Services and policy verdicts.
    pub entries_max: u32,
}

impl Default for FastPathConfig {
    fn default() -> Self {
        Self { mode: FastPathMode::default(), bypass: Bypass::default(), entries_max: ENTRIES_MAX }
    }
}

/// When the fast path skips the host's firewall and routing rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Bypass {
    /// While the host has no rule that could apply.
    #[default]
    Auto,
    /// Even if it has.
    Always,
    /// Never.
    Never,
}

/// Whether the kernel fast path is used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FastPathMode {
    /// The switch forwards every packet.
    Off,
    /// The fast path is used where it is available.
    #[default]
    Auto,
    /// The daemon does not start without it.
    #[serde(alias = "require")]
    Required,
}

impl FastPathMode {
    /// The names in the configuration file.
    pub const NAMES: [&str; 3] = ["off", "auto", "required"];

    /// Returns the name in the configuration file.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Looks up a mode by its name.
    pub fn of_name(name: &str) -> Option<Self> {
        [Self::Off, Self::Auto, Self::Required].into_iter().find(|mode| mode.name() == name)
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "fast_path",
    doc: "The [kernel fast path](fast-path.md): eBPF programs that forward what the switch has decided.",
    fields: &[
        Field {
            name: "mode",
            kind: Kind::Choice(&["off", "auto", "required", "require"]),
            default: Omitted::Fixed,
            doc: "With `auto`, the switch forwards every packet where eBPF is unavailable or `[testing]` is in use, and `weft \
              status` gives the reason. With `required` or `require`, the daemon does not start there. The flag \
              `weftd --fast-path` overrides this field, and `weftd --default-fast-path` replaces its \
              default.",
        },
        Field {
            name: "bypass",
            kind: Kind::Choice(&["auto", "always", "never"]),
            default: Omitted::Fixed,
            doc: "Whether packets between nodes [skip the host's stack](fast-path.md#the-hosts-rules). With \
              `auto`, they do while no firewall rule, routing rule or tc filter could apply to them. With \
              `always`, such rules have no effect on them.",
        },
        Field {
            name: "entries_max",
            kind: Kind::Whole { min: 16, max: ENTRIES_MAX as u64, unit: "" },
            default: Omitted::Fixed,
            doc: "Upper bound on the size of each of the kernel's [tables](limits.md#fast-path) for Services and \
              policy verdicts, which limits their memory. The switch handles what does not fit. Traffic \
              pauses briefly in a restart that changes it.",
        },
    ],
};
