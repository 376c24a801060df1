//! The current route table, and its replacement.

use std::collections::HashSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::sockets::{self, Binder, Sockets};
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
    pub(crate) sockets: watch::Sender<Sockets>,
}

/// Compiles objects and publishes the result.
#[derive(Debug)]
pub struct Publisher {
    /// The compiler, which remembers the previous objects.
    pub compiler: Compiler,
    /// Where the routes go.
    pub live: Arc<Live>,
    binder: Box<dyn Binder>,
    logged: HashSet<String>,
}

impl Publisher {
    /// Creates a publisher, which has yet to publish.
    pub fn new(compiler: Compiler, live: Arc<Live>, binder: impl Binder + 'static) -> Self {
        Self { compiler, live, binder: Box::new(binder), logged: HashSet::new() }
    }

    /// Compiles `objects` and puts the result into effect.
    pub fn publish(&mut self, objects: &mut Objects) {
        let mut compiled = Arc::new(self.compiler.compile(objects));
        let mut open = self.live.sockets.borrow().clone();
        let unavailable = sockets::update(&mut open, &compiled.ports, &mut *self.binder);
        if unavailable != objects.gateways.unavailable {
            objects.gateways.unavailable = unavailable;
            compiled = Arc::new(self.compiler.compile(objects));
        }
        self.live.compiled.store(Arc::clone(&compiled));
        self.live
            .sockets
            .send_if_modified(|known| std::mem::replace(known, open).keys().ne(known.keys()));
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
