//! The further clusters of a lab, which share only its underlay.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use conf::cluster::names;
use overlay::seal::{ClusterKey, KeyFile};
use serde::{Deserialize, Serialize};

use super::config::LabConfig;

const FILE: &str = "clusters.json";

/// Name of the key file in the lab directory that is copied to new nodes.
const KEYS: &str = "keys";

/// Nodes that form a cluster of their own.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Cluster {
    /// The nodes.
    pub nodes: Vec<String>,
    /// It replaces [`LabConfig::lease`].
    pub lease: Option<String>,
    /// It replaces [`LabConfig::objects`].
    pub objects: Option<String>,
}

impl Cluster {
    /// A cluster with the lab's settings.
    pub fn of(nodes: &[&str]) -> Self {
        Self { nodes: nodes.iter().map(|node| (*node).to_owned()).collect(), ..Self::default() }
    }

    pub(super) fn config(&self, lab: &LabConfig) -> LabConfig {
        let (lease, objects) = (
            self.lease.as_ref().or(lab.lease.as_ref()),
            self.objects.as_ref().or(lab.objects.as_ref()),
        );
        LabConfig { lease: lease.cloned(), objects: objects.cloned(), ..lab.clone() }
    }
}

/// The nodes that are in none of these form one more cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Clusters(BTreeMap<String, Cluster>);

impl Clusters {
    pub(super) fn read(dir: &Path) -> Result<Self> {
        match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            bytes => serde_json::from_slice(&bytes?).context("reading the lab's clusters"),
        }
    }

    pub(super) fn write(&self, dir: &Path) -> Result<()> {
        Ok(overlay::state_file::write_volatile(&dir.join(FILE), &serde_json::to_vec(self)?)?)
    }

    pub(super) fn add(&mut self, name: &str, cluster: Cluster) -> Result<()> {
        names::dns1123_label(name).map_err(|why| anyhow!("cluster name: {why}"))?;
        ensure!(!self.0.contains_key(name), "the lab already has the cluster {name}");
        if let Some(node) = cluster.nodes.iter().find(|node| self.of(node).is_some()) {
            return Err(anyhow!("{node} is already in a cluster"));
        }
        self.0.insert(name.to_owned(), cluster);
        Ok(())
    }

    pub(super) fn add_node(&mut self, cluster: &str, node: String) -> Result<()> {
        let names = self.names();
        let cluster = self
            .0
            .get_mut(cluster)
            .with_context(|| format!("the lab has no cluster {cluster}; its clusters: {names}"))?;
        cluster.nodes.push(node);
        Ok(())
    }

    pub(super) fn names(&self) -> String {
        match self.is_empty() {
            true => "none".to_owned(),
            false => Vec::from_iter(self.0.keys().map(String::as_str)).join(", "),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn of(&self, node: &str) -> Option<(&str, &Cluster)> {
        let mut all = self.0.iter().map(|(name, cluster)| (name.as_str(), cluster));
        all.find(|(_, cluster)| cluster.nodes.iter().any(|member| member == node))
    }

    pub(super) fn are_together(&self, one: &str, other: &str) -> bool {
        self.of(one).map(|(name, _)| name) == self.of(other).map(|(name, _)| name)
    }
}

/// Returns the key file of a cluster in the lab `dir`.
pub(super) fn keys(dir: &Path, cluster: Option<&str>) -> PathBuf {
    dir.join(cluster.map_or_else(|| KEYS.to_owned(), |name| format!("{KEYS}-{name}")))
}

pub(super) fn make_keys(dir: &Path, cluster: Option<&str>) -> Result<()> {
    Ok(KeyFile::new(ClusterKey::generate()?, "made for this lab").save(&keys(dir, cluster))?)
}
