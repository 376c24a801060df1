//! The current route table, and its replacement.

use std::collections::HashSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::translate::{Compiled, Compiler, Objects};

/// Maximum number of complaints logged per change.
const LINES_MAX: usize = 50;

/// The state that the workers and the admin socket share.
#[derive(Debug, Default)]
pub struct Live {
    /// The current routes.
    pub compiled: ArcSwap<Compiled>,
    /// The number of tables so far. The proxy serves nothing before the first.
    pub generation: watch::Sender<u64>,
}

/// Compiles objects and publishes the result.
#[derive(Debug)]
pub struct Publisher {
    /// The compiler, which remembers the previous objects.
    pub compiler: Compiler,
    /// Where the routes go.
    pub live: Arc<Live>,
    logged: HashSet<String>,
}

impl Publisher {
    /// Creates a publisher, which has yet to publish.
    pub fn new(compiler: Compiler, live: Arc<Live>) -> Self {
        Self { compiler, live, logged: HashSet::new() }
    }

    /// Compiles `objects` and puts the result into effect.
    pub fn publish(&mut self, objects: &mut Objects) {
        let compiled = Arc::new(self.compiler.compile(objects));
        self.live.compiled.store(Arc::clone(&compiled));
        self.live.generation.send_modify(|generation| *generation += 1);
        self.log(compiled.complaints().collect());
    }

    /// Logs the complaints that are new.
    pub fn log(&mut self, complaints: HashSet<String>) {
        let mut new = complaints.difference(&self.logged);
        new.by_ref().take(LINES_MAX).for_each(|complaint| tracing::warn!("{complaint}"));
        if let more @ 1.. = new.count() {
            tracing::warn!("{more} more problems; see `weft ingress list`");
        }
        self.logged = complaints;
    }
}
