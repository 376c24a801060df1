//! Object sources: a manifest directory or a Kubernetes API server. Both are watched and produce
//! the same kind of changes.

pub mod history;
#[cfg(feature = "kube")]
pub mod kubernetes;
mod listing;
pub mod manifests;
pub mod scan;
pub mod scan_loop;
pub mod watch;

use std::path::Path;

pub use manifests::{Directory, Listing};
pub use watch::{SharedDirectory, Update, Watcher};

use self::manifests::{Counts, RefusedObject};
use crate::cluster::holding::{Edit, Holding};
use crate::cluster::parse::{Workload, Workloads, parse_with_workloads};
use crate::cluster::{ClusterState, ServiceConfig};
use scan::{Found, Scanner};

/// Removes the records of allocations from the files of applied objects, and returns them.
pub fn take_holdings(files: &mut Vec<Found>) -> Vec<Edit> {
    let edit_of = |found: &Found| {
        let (file, text) = match found {
            Found::Text { file, text } => (file, Some(text)),
            Found::Gone { file } => (file, None),
            Found::Unreadable { .. } => return None,
        };
        let id = Holding::service_of(file.strip_prefix(manifests::APPLIED)?)?;

        let holding = text.map(|text| Holding::parse(text)).transpose().unwrap_or_else(|error| {
            tracing::warn!("ignoring the recorded addresses of Service {id}: {error}");
            None
        });
        Some(Edit { id, holding })
    };

    let mut edits = Vec::new();
    files.retain(|found| edit_of(found).map(|edit| edits.push(edit)).is_none());
    edits
}

/// Loads a manifest directory or a single file once, for offline queries.
///
/// # Errors
/// Fails if `path` cannot be read. [`Directory::listing`] reports errors in the contents.
pub fn load(path: &Path, config: ServiceConfig) -> Result<(Directory, ClusterState), String> {
    load_with_workloads(path, config).map(|(directory, state, _)| (directory, state))
}

/// Like [`load`], and also returns the workloads whose pods the manifests do not declare.
///
/// # Errors
/// Fails if `path` cannot be read.
pub fn load_with_workloads(
    path: &Path,
    config: ServiceConfig,
) -> Result<(Directory, ClusterState, Vec<Workload>), String> {
    load_into(path, ClusterState::new(config))
}

/// Like [`load_with_workloads`], but starts from `state`.
///
/// # Errors
/// Fails if `path` cannot be read.
pub fn load_into(
    path: &Path,
    mut state: ClusterState,
) -> Result<(Directory, ClusterState, Vec<Workload>), String> {
    let (mut directory, mut workloads) = (Directory::new(), Workloads::default());
    let mut changes = Vec::new();
    for found in read(path)? {
        match found {
            Found::Text { file, text } => {
                let (manifests, more) = parse_with_workloads(&text);
                changes.extend(directory.set_file(&file, manifests));
                workloads.merge(more);
            }
            Found::Unreadable { file, reason } => directory.set_unreadable(&file, reason),
            Found::Gone { .. } => {}
        }
    }
    state.apply(changes);
    Ok((directory, state, workloads.without_pods()))
}

/// Reads the files of a manifest directory, or a single file.
///
/// # Errors
/// Fails if `path` cannot be read.
pub fn read(path: &Path) -> Result<Vec<Found>, String> {
    if path.is_dir() { Scanner::new(path).scan() } else { Ok(vec![scan::read_one(path)?]) }
}

/// A shared handle to the objects of either source and their status.
#[derive(Debug, Clone)]
pub enum Objects {
    /// Objects from a manifest directory.
    Manifests(SharedDirectory),
    /// Objects from an API server.
    #[cfg(feature = "kube")]
    Kubernetes(kubernetes::SharedObjects),
}

impl Objects {
    /// Counts objects by status.
    pub fn counts(&self, state: &ClusterState) -> Counts {
        match self {
            Self::Manifests(directory) => directory.lock().counts(state),
            #[cfg(feature = "kube")]
            Self::Kubernetes(objects) => objects.counts(state),
        }
    }

    /// Returns the errors of all rejected objects.
    pub fn refused(&self, state: &ClusterState) -> Vec<RefusedObject> {
        match self {
            Self::Manifests(directory) => directory.lock().refused(state),
            #[cfg(feature = "kube")]
            Self::Kubernetes(objects) => objects.refused(state),
        }
    }

    /// Lists every object with its status.
    pub fn listing(&self, state: &ClusterState) -> Listing {
        match self {
            Self::Manifests(directory) => directory.lock().listing(state),
            #[cfg(feature = "kube")]
            Self::Kubernetes(objects) => objects.listing(state),
        }
    }
}
