//! Generators for the configuration reference and the full example, both driven by the schema.

use std::fmt::Write as _;

use crate::cluster::PoolConfig;
use crate::node::NodeConfig;
use crate::node::schema::{ALIASES, Default, Field, Kind, SECTIONS, Section, TWO_LINES};
use crate::node::sections::pools;

/// Renders `docs/configuration.md`.
pub fn markdown() -> String {
    let mut out = String::from(
        "# Configuration\n\n\
         <!-- Generated from conf/src/node/sections. Edit those files, then run\n     \
         WEFT_WRITE_DOCS=1 cargo test -p conf --test reference -->\n\n\
         `weftd --config FILE` reads one TOML file, by default `/etc/weft/weft.toml`. Only two fields \
         are required:\n\n\
         ```toml\n\
         network = \"prod\"\n\
         seeds = [\"192.168.10.11\"]\n\
         ```\n\n\
         All other fields have defaults. `weftd --check --config FILE` validates the file without \
         starting the daemon and reports every error as `file:line: what, why, fix`. Unknown fields \
         and out-of-range values are errors. Restart the daemon to apply a change, except in \
         `[lease]`, which is reloaded at run time. Pods keep their connections across a restart.\n\n\
         Examples are in `conf/examples/`, where `full.toml` lists every field with its default.\n",
    );
    let defaults = defaults();
    for section in SECTIONS.iter().chain([&pools::SCHEMA]) {
        let title = match section.name {
            "" => "Top level".into(),
            name => format!("`[{name}]`"),
        };
        let _infallible = write!(out, "\n## {title}\n\n{}\n", section.doc);
        for field in section.fields {
            let Field { name, kind, doc, .. } = field;
            let default = match default_of(&defaults, section, field) {
                Shown::Value(value) => format!("`{value}`"),
                Shown::Words(words) => words.into(),
                Shown::Required(example) => format!("none (required), for example `{example}`"),
            };
            let values = accepted_values(kind);
            let _infallible = write!(
                out,
                "\n### `{}`\n\n{doc}\n\n- Values: {values}\n- Default: {default}\n",
                section.path(name)
            );
            for alias in ALIASES.iter().filter(|alias| alias.target == (section.name, name)) {
                let (section, key) = alias.written;
                let _infallible = writeln!(out, "- Also accepted as: `{section}.{key}`");
            }
        }
    }
    out
}

/// Renders `conf/examples/full.toml`, which lists every field with its default.
///
/// Required fields get an example value. Fields determined at startup appear as comments.
pub fn full_example() -> String {
    let mut out = format!(
        "# Every field of weft.toml with its default. Set only the fields that you need to change;\n# {TWO_LINES}.\n\
         # Reference: docs/configuration.md.\n"
    );
    let defaults = defaults();
    for section in SECTIONS {
        if section.name.is_empty() {
            out.push('\n');
        } else {
            let _infallible = write!(out, "\n[{}]\n", section.name);
        }
        for field in section.fields {
            let name = field.name;
            let _infallible = match default_of(&defaults, section, field) {
                Shown::Value(value) => {
                    // Setting the IPv6 prefix length without an IPv6 range is an error.
                    let hash = if name == "prefix_len_v6" { "# " } else { "" };
                    writeln!(out, "{hash}{name} = {value}")
                }
                Shown::Words(words) => writeln!(out, "# {name}: {words}"),
                Shown::Required(example) => writeln!(out, "{name} = {example}"),
            };
        }
    }
    let _infallible = write!(out, "\n# [{}]\n", pools::SCHEMA.name);
    for field in pools::SCHEMA.fields {
        let _infallible = match default_of(&defaults, &pools::SCHEMA, field) {
            Shown::Value(value) => writeln!(out, "# {} = {value}", field.name),
            Shown::Words(text) | Shown::Required(text) => {
                writeln!(out, "# {} = {text}", field.name)
            }
        };
    }
    out
}

enum Shown {
    Value(toml::Value),
    Words(&'static str),
    Required(&'static str),
}

/// Serializes the default settings.
fn defaults() -> toml::Table {
    let all = toml::Table::try_from(NodeConfig::new("", Vec::new()));
    let all = all.and_then(|mut all| {
        all.insert(pools::SCHEMA.name.into(), toml::Value::try_from(PoolConfig::default())?);
        Ok(all)
    });
    all.expect("the default settings are representable in TOML")
}

fn default_of(defaults: &toml::Table, section: &Section, field: &Field) -> Shown {
    match field.default {
        Default::Required(example) => Shown::Required(example),
        Default::Found(words) => Shown::Words(words),
        Default::Fixed => {
            let table = match section.name {
                "" => Some(defaults),
                name => defaults.get(name).and_then(toml::Value::as_table),
            };
            let value = table.and_then(|table| table.get(field.name));
            Shown::Value(value.expect("every schema field exists in NodeConfig").clone())
        }
    }
}

fn accepted_values(kind: &Kind) -> String {
    match kind {
        Kind::Text { form, .. } => format!("a string: {form}"),
        Kind::Whole { min, max, unit } => format!("an integer from {min} to {max} {unit}"),
        Kind::Switch => "`true` or `false`".into(),
        Kind::Choice(words) => format!("one of \"{}\"", words.join("\", \"")),
        Kind::List { form, count_min, count_max, .. } => {
            format!("a list of {count_min} to {count_max} strings: {form}")
        }
    }
    .trim_end()
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The schema and the types have the same fields, and the schema accepts every default.
    #[test]
    fn schema_matches_types() {
        let defaults = defaults();
        for (name, value) in &defaults {
            let of_pools = Some(&pools::SCHEMA).filter(|section| section.name == name);
            let Some(section) = Section::find(name).or(of_pools) else {
                assert!(Section::find("").unwrap().field(name).is_some(), "{name}");
                continue;
            };
            for field in value.as_table().unwrap().keys() {
                assert!(section.field(field).is_some(), "{name}.{field} is not in the schema");
            }
        }
        for section in SECTIONS {
            for field in section.fields {
                if let Shown::Value(value) = default_of(&defaults, section, field) {
                    let text = format!(
                        "network = \"a\"\nseeds = []\n{} = {value}",
                        section.path(field.name)
                    );
                    if field.name != "prefix_len_v6" {
                        assert!(crate::node::document::parse(&text).is_ok(), "{text}");
                    }
                }
            }
        }
    }

    /// Each bound is accepted, and the next value beyond it is rejected.
    #[test]
    fn integer_bounds_are_enforced() {
        let ranges = "lease.ranges = [\"11.0.0.0/8\", \"fd00::/8\"]\n";
        for section in SECTIONS {
            for field in section.fields {
                let Kind::Whole { min, max, .. } = field.kind else { continue };
                let path = section.path(field.name);
                // The minimum MTU is too small for an IPv6 range.
                let ranges = if path == "underlay.mtu" { "" } else { ranges };
                let parse = |value: u64| {
                    crate::node::document::parse(&format!(
                        "network = \"a\"\nseeds = []\n{ranges}{path} = {value}\n"
                    ))
                };
                for value in [min, max] {
                    assert!(parse(value).is_ok(), "{path} = {value}: {:?}", parse(value));
                }
                assert!(parse(max + 1).is_err(), "{path} = {}", max + 1);
                assert!(min == 0 || parse(min - 1).is_err(), "{path} below {min}");
            }
        }
    }
}
