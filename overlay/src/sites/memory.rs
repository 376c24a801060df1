//! What a node remembers about its place, so that a restart needs neither detection nor its seeds.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::lans::Neighbor;
use crate::error::Error;
use crate::state_file;

/// The file's name in the state directory.
pub const FILE: &str = "sites.json";

/// Maximum number of remembered relays.
pub(super) const RELAYS_MAX: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Memory {
    /// The address that NAT last gave this node's packets. It becomes the node's own if that is public.
    pub(crate) public: Option<IpAddr>,
    /// Whether another node has reached this one as its seed, from beyond any NAT.
    pub(super) is_reachable: bool,
    pub(super) relays: Vec<SocketAddr>,
    pub(crate) neighbors: Vec<Neighbor>,
}

#[derive(Serialize)]
struct Versioned<'m> {
    version: u32,
    #[serde(flatten)]
    memory: &'m Memory,
}

impl Memory {
    /// Reads the file. Everything in it can be learned again, so a damaged one is only logged.
    pub(crate) fn load(path: &Path) -> Self {
        let read = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Self::default(),
            bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice::<Self>(&bytes)?)),
        };
        let mut memory = read.unwrap_or_else(|error| {
            tracing::warn!("ignoring {}: {error}", path.display());
            Self::default()
        });
        memory.relays.truncate(RELAYS_MAX);
        memory
    }

    pub(crate) fn save(&self, path: &Path) -> Result<(), Error> {
        let text = serde_json::to_vec(&Versioned { version: 1, memory: self });
        state_file::write(path, &text.expect("it has no maps"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_round_trips_and_may_be_damaged_or_newer() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        assert_eq!(Memory::load(&path), Memory::default());
        let text = concat!(
            r#"{"version":1,"public":"192.0.2.1","is_reachable":true,"relays":["192.0.2.2:4789"],"#,
            r#""neighbors":[{"peer":"248.0.0.1","endpoint":"10.0.0.2:4789","own":"10.0.0.1"}]}"#
        );
        fs::write(&path, text.replace('}', r#","later":1}"#)).unwrap();
        Memory::load(&path).save(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        fs::write(&path, &text[..20]).unwrap();
        assert_eq!(Memory::load(&path), Memory::default());
    }
}
