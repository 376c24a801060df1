//! The configuration file, read again while the daemon runs (SIGHUP): what it says of leases is put in force
//! at once, all else waits for a restart.

use std::collections::BTreeSet;
use std::path::PathBuf;

use conf::{NodeConfig, NodeName, Settings};
use serde_json::{Map, Value};

/// Where the configuration comes from, now and whenever it is read again.
#[derive(Debug)]
pub struct Origin {
    /// The configuration file.
    pub file: PathBuf,
    /// The node's name, where the command line says it instead of the file.
    pub node_name: Option<NodeName>,
}

impl Origin {
    /// Reads it.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn load(&self) -> Result<NodeConfig, conf::Errors> {
        self.load_settings().map(|settings| settings.node)
    }

    /// Reads every section of the file.
    pub(crate) fn load_settings(&self) -> Result<Settings, conf::Errors> {
        let mut settings = conf::load_settings(&self.file)?;
        if let Some(name) = &self.node_name {
            settings.node.name = Some(name.clone());
        }
        Ok(settings)
    }
}

/// What a changed file means.
#[derive(Debug, Clone, PartialEq)]
pub struct Reload {
    /// What is in force from now on: as before, with the file's `[lease]`.
    pub config: NodeConfig,
    /// Whether `[lease]` has changed.
    pub is_new: bool,
    /// What has changed besides, and waits for a restart.
    pub waiting: Vec<String>,
}

impl Reload {
    /// Compares what is in force with what the file says.
    pub fn new(current: &NodeConfig, file: NodeConfig) -> Self {
        Self::of_settings(&current.clone().into(), &file.into())
    }

    /// Compares every section of the active configuration with the file.
    pub(crate) fn of_settings(current: &Settings, file: &Settings) -> Self {
        let mut next = current.clone();
        next.node.lease = file.lease.clone();
        let (before, now) = (parts(&next), parts(file));
        let keys: BTreeSet<&String> = before.keys().chain(now.keys()).collect();
        let waiting = keys.into_iter().filter(|key| before.get(*key) != now.get(*key));
        let waiting = waiting.map(|key| match now.get(key).or_else(|| before.get(key)) {
            Some(Value::Object(_)) => format!("[{key}]"),
            Some(_) | None => key.clone(),
        });
        Self { is_new: next.lease != current.lease, waiting: waiting.collect(), config: next.node }
    }

    /// What was done about the file, in words.
    pub fn describe(&self) -> String {
        let lease = match self.is_new {
            true => "[lease] is in force as the file has it now",
            false => "nothing has changed in [lease]",
        };
        match self.waiting.is_empty() {
            true => format!("the configuration was read again: {lease}"),
            false => format!(
                "the configuration was read again: {lease}; {} changed, too, and waits for a restart",
                self.waiting.join(", ")
            ),
        }
    }
}

/// The parts of a configuration, by their names in the file.
fn parts(config: &Settings) -> Map<String, Value> {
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
    fn a_name_of_the_command_line_is_no_change_of_the_file() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("weft.toml");
        fs::write(&file, "network = \"prod\"\nseeds = []\n").unwrap();
        let origin = Origin { file, node_name: Some("node-a".parse().unwrap()) };
        let current = origin.load().unwrap();
        assert_eq!(current.name, origin.node_name);
        let again = Reload::new(&current, origin.load().unwrap());
        assert_eq!(again.waiting, Vec::<String>::new());
    }

    #[test]
    fn leases_are_taken_up_and_the_rest_is_named() {
        let current = NodeConfig::new("prod", Vec::new());
        let mut file = current.clone();
        assert_eq!(Reload::new(&current, file.clone()).config, current);
        file.lease.ranges.push("10.245.0.0/16".parse().unwrap());
        let wider = Reload::new(&current, file.clone());
        assert!(wider.is_new && wider.waiting.is_empty(), "{wider:?}");
        assert_eq!(wider.config, file);

        file.network = "other".to_owned();
        file.overlay.nodes_max = 7;
        let partly = Reload::new(&current, file.clone());
        assert_eq!(partly.waiting, ["network", "[overlay]"]);
        assert_eq!(partly.config.network, "prod");
        assert_eq!(partly.config.lease, file.lease);
        let text = partly.describe();
        assert!(
            text.ends_with("network, [overlay] changed, too, and waits for a restart"),
            "{text}"
        );
    }
}
