//! The saved addresses of all nodes, which a node that starts alone would not know.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use ipnetwork::IpNetwork;
use overlay::state_file;

/// The file in the state directory with one node address per line.
pub(super) const FILE: &str = "node-addresses";

/// How long after the first contact gossip may take to repeat a saved address.
const CONFIRMATION_TIME: Duration = Duration::from_secs(15);

/// The known addresses of all nodes.
#[derive(Debug, Default)]
pub(super) struct SavedAddresses {
    known: BTreeSet<IpAddr>,
    /// Those from the file that this run has yet to learn, and when they are forgotten.
    unconfirmed: BTreeSet<IpAddr>,
    deadline: Option<Instant>,
    file: File,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum File {
    #[default]
    Unread,
    /// It cannot be used, for this reason. Any address may then be a node's.
    Damaged(String),
    Outdated,
    Current,
}

impl SavedAddresses {
    /// Replaces the addresses. Unless `current` `is_complete`, the saved ones stay too.
    pub(super) fn update(
        &mut self,
        path: &Path,
        mut current: BTreeSet<IpAddr>,
        is_complete: bool,
        now: Instant,
    ) -> Result<()> {
        if matches!(self.file, File::Unread | File::Damaged(_)) {
            match read(path) {
                Ok(saved) => {
                    self.unconfirmed.clone_from(&saved);
                    (self.known, self.file) = (saved, File::Current);
                }
                Err(_) if is_complete => self.file = File::Outdated,
                Err(why) => self.file = File::Damaged(format!("{why:#}")),
            }
        }
        if let File::Damaged(why) = &self.file {
            anyhow::bail!(
                "{why}. Pods cannot reach external hosts until another node answers; on a single \
                 node, delete the file"
            );
        }
        let is_overdue =
            is_complete && now >= *self.deadline.get_or_insert(now + CONFIRMATION_TIME);
        self.unconfirmed.retain(|address| !is_overdue && !current.contains(address));
        current.extend(&self.unconfirmed);
        current.extend(self.known.iter().filter(|_| !is_complete));
        if current != self.known || self.file == File::Outdated {
            (self.known, self.file) = (current, File::Outdated);
            let text = String::from_iter(self.known.iter().map(|ip| format!("{ip}\n")));
            state_file::write(path, text.as_bytes())?;
            self.file = File::Current;
        }
        Ok(())
    }

    /// Drops an address that this node itself no longer has.
    pub(super) fn forget(&mut self, address: IpAddr) {
        self.unconfirmed.remove(&address);
        if self.known.remove(&address) {
            self.file = File::Outdated;
        }
    }

    /// Returns what pods must not reach through the host, which has the addresses `own`.
    pub(super) fn withheld(&self, own: &BTreeSet<IpAddr>) -> Vec<IpNetwork> {
        if matches!(self.file, File::Damaged(_)) {
            return everything();
        }
        self.known.difference(own).map(|ip| IpNetwork::from(*ip)).collect()
    }
}

pub(super) fn everything() -> Vec<IpNetwork> {
    let any = [IpAddr::from([0; 4]), IpAddr::from([0; 16])];
    any.into_iter().flat_map(|any| IpNetwork::new(any, 0)).collect()
}

fn read(path: &Path) -> Result<BTreeSet<IpAddr>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text?,
    };
    let parse = |line: &str| line.parse().with_context(|| format!("{line:.64?} is not an address"));
    text.lines().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(last_bytes: &[u8]) -> BTreeSet<IpAddr> {
        last_bytes.iter().map(|last| IpAddr::from([192, 0, 2, *last])).collect()
    }

    #[test]
    fn a_damaged_file_withholds_everything_until_the_nodes_are_known() {
        let (dir, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let (path, mut addresses) = (dir.path().join(FILE), SavedAddresses::default());
        fs::write(&path, "192.0.2.1\n192.0.\0\0").unwrap();
        assert!(addresses.update(&path, set(&[1]), false, now).is_err());
        assert!(addresses.withheld(&set(&[])).iter().map(IpNetwork::prefix).eq([0, 0]));
        addresses.update(&path, set(&[1, 2]), true, now).unwrap();

        let mut restarted = SavedAddresses::default();
        restarted.update(&path, set(&[1]), false, now).unwrap();
        assert_eq!(restarted.withheld(&set(&[1])), ["192.0.2.2/32".parse().unwrap()]);
        restarted.update(&path, set(&[1]), true, now).unwrap();
        assert_eq!(restarted.withheld(&set(&[1])).len(), 1, "gossip may be about to repeat it");
        restarted.update(&path, set(&[1]), true, now + CONFIRMATION_TIME).unwrap();
        assert_eq!(restarted.withheld(&set(&[1])), []);
    }
}
