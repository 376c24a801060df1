//! The files with which the next daemon resumes the links.
//!
//! The records are stored before they take effect. The catalogs change often and can be fetched again, so
//! they are stored in the background.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fs, mem};

use anyhow::{Context as _, Result, ensure};
use clusterset::link::LinkId;
use conf::ObjectSource;
use conf::cluster::ServiceExport;
use overlay::entries::Entry;
use overlay::state_file;
use serde::{Deserialize, Serialize};

use super::Links;
use crate::control::diagnostics::Subject;

const RECORDS: &str = "links.json";
const CATALOGS: &str = "link-catalogs.json";
const VERSION: u32 = 1;

/// The contents of either file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Saved {
    version: u32,
    entries: Vec<Arc<Entry>>,
    /// The clusters whose endpoints were in use.
    reachable: BTreeSet<LinkId>,
    /// The API server's objects, for which the format of its snapshot has no place.
    exports: Vec<ServiceExport>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) are_records_unsaved: bool,
    /// The digest of the entries, the reachable clusters and the exports that were last handed out for saving.
    saved: (u64, BTreeSet<LinkId>, Vec<ServiceExport>),
    errors: [Option<String>; 2],
}

impl Saved {
    fn load(path: &Path) -> Result<Self> {
        let saved: Self = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        ensure!(saved.version == VERSION, "unknown version {}", saved.version);
        Ok(saved)
    }

    fn save(&self, path: &Path) -> Result<()> {
        Ok(state_file::write_with_mode(path, &serde_json::to_vec(self)?, 0o600)?)
    }
}

/// Stores what [`Links::unsaved_catalogs`] has returned. Blocks.
pub(crate) fn save_catalogs((path, saved): &(PathBuf, Saved)) -> Result<()> {
    // A daemon that stops saves once more, while an earlier write may still be running.
    static WRITING: Mutex<()> = Mutex::new(());
    let _turn = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    saved.save(path)
}

impl Links<'_> {
    /// Without the records, the packets for linked clusters would leave as external traffic, so an error is fatal.
    pub(in crate::control) fn load(&mut self) -> Result<()> {
        let [records, catalogs] =
            [RECORDS, CATALOGS].map(|name| self.cx.config.paths.state.join(name));
        let context =
            || format!("cannot read {} (another node's copy can replace it)", records.display());
        let records = Saved::load(&records).with_context(context)?;
        let saved = Saved::load(&catalogs).unwrap_or_else(|why| {
            tracing::warn!("ignoring {}: {why:#}", catalogs.display());
            Saved::default()
        });
        self.state.table.merge(records.entries.iter().chain(&saved.entries));
        self.cx.stored.reachable_links = saved.reachable;
        if self.cx.config.objects.source == ObjectSource::Kubernetes {
            self.set_exports(
                saved.exports.into_iter().map(|export| (export.id.clone(), export)).collect(),
            );
        }
        self.share();
        Ok(())
    }

    /// Stores the records, with a `new` version of one of them.
    pub(super) fn save_records(&self, new: Option<&Arc<Entry>>) -> Result<()> {
        let entries = self.state.table.records().chain(new).cloned().collect();
        Saved { version: VERSION, entries, ..Saved::default() }
            .save(&self.cx.config.paths.state.join(RECORDS))
    }

    pub(super) fn save_received(&mut self) {
        if self.state.files.are_records_unsaved {
            let error = self.save_records(None).err();
            self.state.files.are_records_unsaved = error.is_some();
            self.report_files(0, error);
        }
    }

    /// Returns the catalogs if they have changed since the last call.
    pub(crate) fn unsaved_catalogs(&mut self) -> Option<(PathBuf, Saved)> {
        if !*self.state.is_used.borrow() {
            return None;
        }
        let (state, is_kubernetes) =
            (&mut *self.state, self.cx.config.objects.source == ObjectSource::Kubernetes);
        let exports = Vec::from_iter(state.exports.values().filter(|_| is_kubernetes).cloned());
        let current = (
            state.table.entries().objects_digest(),
            state
                .routes
                .iter()
                .filter(|(_, route)| route.is_reachable)
                .map(|(id, _)| *id)
                .collect(),
            exports,
        );
        let is_saved = mem::replace(&mut state.files.saved, current.clone()) == current
            && state.files.errors[1].is_none();
        let ((_, reachable, exports), entries) = (current, state.table.entries().iter().cloned());
        let path = self.cx.config.paths.state.join(CATALOGS);
        (!is_saved).then(|| {
            (path, Saved { version: VERSION, entries: entries.collect(), reachable, exports })
        })
    }

    pub(crate) fn catalogs_saved(&mut self, result: Result<()>) {
        self.report_files(1, result.err());
    }

    fn report_files(&mut self, file: usize, error: Option<anyhow::Error>) {
        let errors = &mut self.state.files.errors;
        errors[file] = error
            .map(|error| format!("cannot store the links to other clusters: {error:#}. Retrying"));
        self.cx
            .diagnostics
            .set_problem(Subject::LinkFiles, errors.iter().flatten().next().cloned());
    }
}
