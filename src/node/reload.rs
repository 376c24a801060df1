//! Configuration reload on SIGHUP. `[lease]` is applied immediately; all else needs a restart.

use std::collections::BTreeSet;
use std::path::PathBuf;

use conf::{NodeConfig, NodeName};
use serde_json::{Map, Value};

/// The source of the configuration, at startup and on reload.
#[derive(Debug)]
pub struct Origin {
    /// The configuration file.
    pub file: PathBuf,
    /// The node name from the command line, which overrides the file.
    pub node_name: Option<NodeName>,
}

impl Origin {
    /// Loads the configuration.
    ///
    /// # Errors
    /// Returns all errors in the file.
    pub fn load(&self) -> Result<NodeConfig, conf::Errors> {
        let mut settings = conf::load_for_this_machine(&self.file)?;
        if let Some(name) = &self.node_name {
            settings.name = Some(name.clone());
        }
        Ok(settings)
    }
}

/// The effect of a reload.
#[derive(Debug, Clone, PartialEq)]
pub struct Reload {
    /// The new active configuration: the previous one with the file's `[lease]`.
    pub config: NodeConfig,
    /// Whether `[lease]` has changed.
    pub is_new: bool,
    /// The other changed keys and sections, which need a restart.
    pub waiting: Vec<String>,
}

impl Reload {
    /// Compares the active configuration with the file.
    pub fn new(current: &NodeConfig, file: &NodeConfig) -> Self {
        let mut next = current.clone();
        next.lease = file.lease.clone();
        let (before, now) = (parts(&next), parts(file));
        let keys: BTreeSet<&String> = before.keys().chain(now.keys()).collect();
        let waiting = keys.into_iter().filter(|key| before.get(*key) != now.get(*key));
        let waiting = waiting.map(|key| match now.get(key).or_else(|| before.get(key)) {
            Some(Value::Object(_)) => format!("[{key}]"),
            Some(_) | None => key.clone(),
        });
        Self { is_new: next.lease != current.lease, waiting: waiting.collect(), config: next }
    }

    /// Describes the result for the log.
    pub fn describe(&self) -> String {
        let lease = match self.is_new {
            true => "changes in [lease] were applied",
            false => "[lease] is unchanged",
        };
        match self.waiting.is_empty() {
            true => format!("configuration reloaded: {lease}"),
            false => format!(
                "configuration reloaded: {lease}; changes in {} need a restart",
                self.waiting.join(", ")
            ),
        }
    }
}

/// Returns the top-level keys and sections of a configuration.
fn parts(config: &NodeConfig) -> Map<String, Value> {
    match serde_json::to_value(config) {
        Ok(Value::Object(parts)) => parts,
        other => unreachable!("a configuration is a table of tables: {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn node_name_override_is_not_a_change() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("weft.toml");
        fs::write(&file, "network = \"prod\"\nseeds = []\n").unwrap();
        let origin = Origin { file, node_name: Some("node-a".parse().unwrap()) };
        let current = origin.load().unwrap();
        assert_eq!(current.name, origin.node_name);
        let again = Reload::new(&current, &origin.load().unwrap());
        assert_eq!(again.waiting, Vec::<String>::new());
    }

    #[test]
    fn lease_is_applied_and_other_changes_are_listed() {
        let current = NodeConfig::new("prod", Vec::new());
        let mut file = current.clone();
        assert_eq!(Reload::new(&current, &file).config, current);
        file.lease.ranges.push("10.245.0.0/16".parse().unwrap());
        let wider = Reload::new(&current, &file);
        assert!(wider.is_new && wider.waiting.is_empty(), "{wider:?}");
        assert_eq!(wider.config, file);

        file.network = "other".to_owned();
        file.overlay.nodes_max = 7;
        let partly = Reload::new(&current, &file);
        assert_eq!(partly.waiting, ["network", "[overlay]"]);
        assert_eq!(partly.config.network, "prod");
        assert_eq!(partly.config.lease, file.lease);
        let text = partly.describe();
        assert!(text.ends_with("changes in network, [overlay] need a restart"), "{text}");
    }
}
