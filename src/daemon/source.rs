//! The daemon's configuration file, with the flags that override it.

use std::ffi::OsString;

use conf::{FastPathMode, Settings};

use crate::reload::Origin;

/// The source of the settings, at startup and on reload.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) origin: Origin,
    pub(super) fast_path: Option<FastPathMode>,
}

impl Source {
    pub(super) fn load(&self) -> Result<Settings, conf::Errors> {
        let mut settings = self.origin.load_settings()?;
        settings.fast_path.mode = self.fast_path.unwrap_or(settings.fast_path.mode);
        Ok(settings)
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
        flags
    }
}
