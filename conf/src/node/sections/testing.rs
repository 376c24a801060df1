//! The `[testing]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[testing]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TestingConfig {
    /// Whether the node accepts network faults.
    pub faults: bool,
    /// Whether the node may merge packets and leave their checksums unfinished.
    pub offloads: bool,
}

impl Default for TestingConfig {
    fn default() -> Self {
        Self { faults: false, offloads: true }
    }
}

impl TestingConfig {
    /// Whether the switch has to see every packet.
    pub fn is_active(&self) -> bool {
        self.faults || !self.offloads
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "testing",
    doc: "Settings for [packet-level tests](packet-tests.md), which a lab makes by itself. With either \
          of them changed, the daemon forwards all packets in userspace.",
    fields: &[
        Field {
            name: "faults",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Accept loss, delay and other faults at the admin socket. `weft status` shows each.",
        },
        Field {
            name: "offloads",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "With `false`, pods get each packet as it was sent: unmerged, and with a finished \
                  checksum. A wrong checksum is then left for the pod to detect.",
        },
    ],
};
