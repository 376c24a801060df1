//! The file that carries the addresses of containers over a reboot.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use ipam::{Allocation, Ipam};
use overlay::state_file;
use plan::compile::subnet_addresses::{Choices, Share};
use plan::inputs::membership;
use serde::{Deserialize, Serialize};

use super::docker::{DockerEndpoint, DockerState};
use super::restarts::{Former, Holder};
use crate::control::pods::device;

const FILE: &str = "docker-addresses.json";
const VERSION: u32 = 1;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Document {
    version: u32,
    /// The pod addresses of stopped Docker containers, in the order of their release.
    addresses: Vec<Former>,
    /// The pod addresses that Docker containers have asked for.
    #[serde(default)]
    fixed: BTreeSet<IpAddr>,
    /// The addresses in subnets, of both runtimes.
    #[serde(default)]
    subnets: Choices,
}

impl DockerState {
    /// Reads the file in the directory `state`.
    pub(in crate::control) fn load_former_addresses(&mut self, state: &Path) {
        match read(&state.join(FILE)) {
            Ok(Document { addresses, fixed, subnets, .. }) => {
                self.restarts.fixed = fixed;
                addresses.into_iter().for_each(|it| self.restarts.release(it, Instant::now()));
                self.choices = subnets;
            }
            Err(why) => tracing::warn!("stopped containers get new addresses: {FILE}: {why:#}"),
        }
    }

    /// Keeps the addresses of the Docker containers among those that are `gone`, for their next start.
    pub(in crate::control) fn remember(&mut self, gone: &[Allocation], state: &Path) {
        let released = Vec::from_iter(gone.iter().flat_map(former_addresses));
        if released.is_empty() {
            return;
        }
        released.into_iter().for_each(|it| self.restarts.release(it, Instant::now()));
        self.save_addresses(state);
    }

    /// Keeps whether a container has asked for the pod address that it gets.
    pub(super) fn remember_request(&mut self, address: IpAddr, is_fixed: bool, state: &Path) {
        if self.restarts.set_fixed(address, is_fixed) {
            self.save_addresses(state);
        }
    }

    /// Keeps the addresses that containers have in their subnets.
    pub(super) fn remember_choices(&mut self, ipam: &Ipam, share: Share, state: &Path) {
        if self.choices.update(ipam, share) {
            self.save_addresses(state);
        }
    }

    fn save_addresses(&mut self, state: &Path) {
        let addresses = self.restarts.list(Instant::now());
        let fixed = self.restarts.fixed.clone();
        let document =
            Document { version: VERSION, addresses, fixed, subnets: self.choices.clone() };
        let write = || Ok(state_file::write(&state.join(FILE), &serde_json::to_vec(&document)?)?);
        write().unwrap_or_else(|why: anyhow::Error| {
            tracing::warn!("stopped containers get new addresses after a reboot: {why:#}");
        });
    }
}

fn read(path: &Path) -> Result<Document> {
    let document: Document = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Document::default()),
        bytes => serde_json::from_slice(&bytes?)?,
    };
    ensure!(document.version == VERSION, "version {} is unknown", document.version);
    Ok(document)
}

fn former_addresses(held: &Allocation) -> Vec<Former> {
    let own = membership::of_interface(held).filter(|_| device::is_docker(held));
    let Some(name) = own.and_then(|own| own.aliases.into_iter().next()) else { return Vec::new() };

    let id = DockerEndpoint::of(held).container;
    let holder = Holder { name, id, rank: membership::rank(held) };
    held.addresses().map(|address| Former { holder: holder.clone(), address }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::containers::Candidates;

    #[test]
    fn the_file_of_release_0_1_3_loads_completely() {
        let path = "../../tests/compat/fixtures/0.1.3/state";
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path).join(FILE);
        let released: serde_json::Value =
            serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();

        assert_eq!(serde_json::to_value(read(&path).unwrap()).unwrap(), released);
    }

    #[test]
    fn the_last_address_in_the_file_is_offered_first_and_damage_loses_only_the_list() {
        let state = tempfile::tempdir().unwrap();
        let offer_after = |text: &str| {
            fs::write(state.path().join(FILE), text).unwrap();
            let mut docker = DockerState::default();
            docker.load_former_addresses(state.path());
            docker.restarts.offer(&Candidates::Unknown, true, Instant::now())
        };
        let text = r#"{"version": 1, "later": true, "addresses": [
            {"holder": {"name": "job", "id": null, "rank": 0}, "address": "10.244.1.9"},
            {"holder": {"name": "web", "id": "c0ffee", "rank": 0}, "address": "10.244.1.2"}]}"#;

        assert_eq!(offer_after(text), Some([10, 244, 1, 2].into()));
        assert_eq!(offer_after(&text.replace(": 1,", ": 2,")), None);
        assert_eq!(offer_after(&text[..40]), None);
    }
}
