//! Key file reloading.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;

use crate::seal::{FileError, KeyFile, KeyRing};

/// Polling interval for the key file.
const KEYS_PAUSE: Duration = Duration::from_secs(1);

/// Polls the key file in a separate task, so that a hung disk does not block gossip.
pub(super) fn watch_keys(
    path: PathBuf,
    keys: KeyRing,
    trouble: watch::Sender<Option<String>>,
) -> watch::Receiver<KeyRing> {
    let (publish, keys) = watch::channel(keys);
    tokio::spawn(async move {
        while !publish.is_closed() {
            tokio::time::sleep(KEYS_PAUSE).await;
            let file = path.clone();
            let read = tokio::task::spawn_blocking(move || load_keys(&file)).await;
            let found = match read {
                Ok(Ok(keys)) => {
                    publish.send_if_modified(|known| {
                        let changed = *known != keys;
                        if changed {
                            let ids = keys.ids();
                            tracing::info!(?ids, "the keys have changed; the first is in use");
                            *known = keys;
                        }
                        changed
                    });
                    None
                }
                Ok(Err(error)) => Some(format!("{error}. The previously loaded keys stay in use")),
                Err(error) => Some(format!("reading the keys was interrupted: {error}")),
            };
            trouble.send_if_modified(|known| {
                let changed = *known != found;
                if changed {
                    if let Some(found) = &found {
                        tracing::error!("{found}");
                    }
                    *known = found;
                }
                changed
            });
        }
    });
    keys
}

pub(super) fn load_keys(path: &Path) -> Result<KeyRing, FileError> {
    let no_key = || FileError::Missing { path: path.to_owned() };
    KeyFile::load(path)?.ring().ok_or_else(no_key)
}
