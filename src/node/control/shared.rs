//! Shared access to the control plane.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context as _;
use share::tasks::run_blocking;

use super::Control;

/// A cloneable handle to the control plane.
#[derive(Debug, Clone)]
pub struct SharedControl(Arc<Mutex<Control>>);

impl SharedControl {
    /// Shares `control`.
    pub fn new(control: Control) -> Self {
        Self(Arc::new(Mutex::new(control)))
    }

    /// Locks the control plane. Call this only on threads that may block.
    ///
    /// Ignores poisoning: every change ends with a new plan.
    pub fn lock(&self) -> MutexGuard<'_, Control> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` with the lock held, on a blocking thread.
    ///
    /// # Errors
    /// Fails if `work` panics.
    pub async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Control) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let control = self.clone();
        run_blocking(move || work(&mut control.lock())).await.context("the control plane panicked")
    }

    /// Like [`SharedControl::with`], inside [`Control::update`].
    pub(crate) async fn update<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Control) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        self.with(|control| control.update(change)).await
    }

    /// Returns the control plane if this is the last handle.
    pub fn into_inner(self) -> Option<Control> {
        Some(Arc::into_inner(self.0)?.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}
