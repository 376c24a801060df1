//! The daemon's configuration file, with the flags that override it.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use conf::{FastPathMode, NodeConfig};

use crate::reload::Origin;

/// The source of the settings, at startup and on reload.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) origin: Origin,
    pub(super) fast_path: Option<FastPathMode>,
    /// The mode for a file without one.
    pub(super) default_fast_path: Option<FastPathMode>,
    /// flannel's `net-conf.json`.
    pub(super) flannel: Option<PathBuf>,
}

impl Source {
    pub(super) fn load(&self) -> Result<NodeConfig> {
        let mut settings = self.origin.load()?;
        if let Some(mode) = self.default_fast_path
            && !self.names_fast_path_mode()?
        {
            settings.fast_path.mode = mode;
        }
        settings.fast_path.mode = self.fast_path.unwrap_or(settings.fast_path.mode);
        if let Some(path) = &self.flannel {
            let mut apply = || {
                let mut text = Vec::new();
                File::open(path)?.take(conf::FILE_LEN_MAX).read_to_end(&mut text)?;
                plan::inputs::flannel::apply_net_conf(&mut settings, &text)
            };
            apply()
                .with_context(|| format!("cannot join flannel's network in {}", path.display()))?;
        }
        Ok(settings)
    }

    fn names_fast_path_mode(&self) -> Result<bool> {
        let file: toml::Table = std::fs::read_to_string(&self.origin.file)?.parse()?;
        Ok(file.get("fast_path").is_some_and(|section| section.get("mode").is_some()))
    }

    /// Returns the flags that select the same settings.
    pub(super) fn flags(&self) -> Vec<OsString> {
        let mut flags = vec!["--config".into(), self.origin.file.clone().into()];
        if let Some(name) = &self.origin.node_name {
            flags.extend(["--node-name".into(), name.as_str().into()]);
        }
        if let Some(mode) = self.fast_path {
            flags.extend(["--fast-path".into(), mode.name().into()]);
        }
        if let Some(mode) = self.default_fast_path {
            flags.extend(["--default-fast-path".into(), mode.name().into()]);
        }
        if let Some(path) = &self.flannel {
            flags.extend(["--flannel".into(), path.into()]);
        }
        flags
    }
}
