//! The files with the other nodes' pods, which the next daemon cannot learn from a node without one.

use std::fs;
use std::io::ErrorKind;

use anyhow::{Context as _, Result};
use conf::NodeConfig;
use overlay::pods::saved::{self, SavedPods};
use overlay::state_file;

/// The file in the run directory. It is written first, so it takes precedence.
pub(crate) const FILE: &str = "departed-pods.json";

/// Its copy in the state directory, which outlasts a boot.
const LASTING_FILE: &str = "peer-pods.json";

#[derive(Debug, Default)]
pub(super) struct Files {
    /// What the volatile file has. `None` if that is not known.
    content: Option<SavedPods>,
    /// That as text, until the lasting file has it too.
    unsynced: Option<Vec<u8>>,
}

impl Files {
    pub(super) fn read(&mut self, config: &NodeConfig) -> Result<SavedPods> {
        self.content = None;

        for path in [config.paths.run.join(FILE), config.paths.state.join(LASTING_FILE)] {
            match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                bytes => {
                    let pods = bytes.and_then(|bytes| saved::decode(&bytes));
                    return pods.with_context(|| path.display().to_string());
                }
            }
        }

        self.content = Some(SavedPods::new());
        Ok(SavedPods::new())
    }

    /// Writes the volatile file, unless it has these `pods`.
    pub(super) fn write(&mut self, config: &NodeConfig, pods: SavedPods) -> Result<()> {
        if self.content.as_ref() == Some(&pods) {
            return Ok(());
        }
        self.content = None;

        let bytes = self.unsynced.insert(saved::encode(&pods)?);
        state_file::write_volatile(&config.paths.run.join(FILE), bytes)?;

        self.content = Some(pods);
        Ok(())
    }

    /// Brings the lasting file up to date, which waits for the disk. The next call retries a failure.
    pub(super) fn sync(&mut self, config: &NodeConfig) -> Result<()> {
        let Some(bytes) = &self.unsynced else { return Ok(()) };
        state_file::write(&config.paths.state.join(LASTING_FILE), bytes)?;

        self.unsynced = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lasting_file_is_written_once_the_disk_takes_it() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        let text = format!(
            "network = 'a'\nseeds = []\n[paths]\nrun = {:?}\nstate = {state:?}",
            dir.path()
        );
        let config = conf::parse("weft.toml".as_ref(), &text).unwrap();
        let mut files = Files::default();
        files.write(&config, SavedPods::new()).unwrap();

        fs::write(&state, "not a directory").unwrap();
        files.sync(&config).unwrap_err();

        fs::remove_file(&state).unwrap();
        fs::create_dir(&state).unwrap();
        files.sync(&config).unwrap();
        assert!(state.join(LASTING_FILE).exists());
    }
}
