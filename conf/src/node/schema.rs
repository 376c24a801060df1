//! Schema of `weft.toml`: the description and accepted values of every field.
//!
//! Validation, `docs/configuration.md` and `conf/examples/full.toml` are all driven by this table.
//! Default values are defined only in [`crate::NodeConfig`] and are read from there.

pub use super::field::{Check, Default, Field, Kind, Section};
use super::sections;

/// The minimal configuration, suggested when the file or a required field is missing.
pub const TWO_LINES: &str =
    "two lines are enough: network = \"prod\" and seeds = [\"192.168.10.11\"]";

/// All sections.
pub static SECTIONS: &[Section] = &[
    sections::top::SCHEMA,
    sections::underlay::SCHEMA,
    sections::advertise::SCHEMA,
    sections::overlay::SCHEMA,
    sections::lease::SCHEMA,
    sections::reclaim::SCHEMA,
    sections::ipam::SCHEMA,
    sections::switch::SCHEMA,
    sections::fast_path::SCHEMA,
    sections::routing::SCHEMA,
    sections::segments::SCHEMA,
    sections::encryption::SCHEMA,
    sections::sites::SCHEMA,
    sections::links::SCHEMA,
    sections::bgp::SCHEMA,
    sections::peers::SCHEMA,
    sections::host::SCHEMA,
    sections::firewall::SCHEMA,
    sections::link_local::SCHEMA,
    sections::objects::SCHEMA,
    sections::manifests::SCHEMA,
    sections::services::SCHEMA,
    sections::policy::SCHEMA,
    sections::domain_policy::SCHEMA,
    sections::dns::SCHEMA,
    sections::dns_recursion::SCHEMA,
    sections::node_ports::SCHEMA,
    sections::paths::SCHEMA,
    sections::flow_log::SCHEMA,
    sections::testing::SCHEMA,
    sections::metrics::SCHEMA,
    sections::log::SCHEMA,
];

/// A second spelling of a key.
#[derive(Debug)]
pub(crate) struct Alias {
    /// The section and key as they are written.
    pub(crate) written: (&'static str, &'static str),
    /// The section and field that they set.
    pub(crate) target: (&'static str, &'static str),
}

pub(crate) static ALIASES: &[Alias] = &[
    Alias { written: ("underlay", "advertise"), target: ("advertise", "address") },
    Alias { written: ("dns", "recursion_clients"), target: ("dns_recursion", "clients") },
];

impl Section {
    /// Looks up a section by name.
    pub fn find(name: &str) -> Option<&'static Self> {
        SECTIONS.iter().find(|section| section.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let mut all: Vec<String> = SECTIONS
            .iter()
            .flat_map(|section| section.fields.iter().map(|field| section.path(field.name)))
            .chain(SECTIONS.iter().map(|section| section.name.into()))
            .collect();
        let count = all.len();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), count);
    }
}
