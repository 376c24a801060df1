//! One copy in memory of each name, party and rule.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use foldhash::HashSet;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::model::{Connection, Edge, EdgeTotal, Party, Path, Rule};

/// The number of new paths after which the unused ones are freed.
const UNTIDY_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Interner {
    paths: HashSet<Arc<Path>>,
    parties: HashSet<Arc<Party>>,
    rules: HashSet<Arc<Rule>>,
    texts: HashSet<Arc<str>>,
    new_paths: usize,
}

impl Interner {
    pub(crate) fn path(&mut self, mut path: Path) -> Arc<Path> {
        if let Some(known) = self.paths.get(&path) {
            return Arc::clone(known);
        }
        self.new_paths += 1;
        if self.new_paths > UNTIDY_MAX {
            self.tidy();
        }
        self.edge(&mut path.edge);
        path.client_pod
            .iter_mut()
            .chain(&mut path.server_pod)
            .for_each(|pod| share(&mut self.texts, pod));
        let path = Arc::new(path);
        self.paths.insert(Arc::clone(&path));
        path
    }

    pub(crate) fn connection(&mut self, connection: Connection) -> Connection {
        Connection { path: self.path(Arc::unwrap_or_clone(connection.path)), ..connection }
    }

    pub(crate) fn total(&mut self, mut total: EdgeTotal) -> EdgeTotal {
        self.edge(&mut total.edge);
        total
    }

    pub(crate) fn edge(&mut self, edge: &mut Edge) {
        share(&mut self.parties, &mut edge.client);
        share(&mut self.parties, &mut edge.server);
        edge.egress
            .iter_mut()
            .chain(&mut edge.ingress)
            .for_each(|rule| share(&mut self.rules, rule));
        edge.service
            .iter_mut()
            .chain([&mut edge.protocol])
            .for_each(|text| share(&mut self.texts, text));
    }

    /// Frees what no record uses any more.
    pub(crate) fn tidy(&mut self) {
        self.new_paths = 0;
        self.paths.retain(is_used);
        self.parties.retain(is_used);
        self.rules.retain(is_used);
        self.texts.retain(is_used);
    }
}

pub(crate) fn edges<'de, D: Deserializer<'de>>(list: D) -> Result<Vec<EdgeTotal>, D::Error> {
    list.deserialize_seq(Interning(Interner::total))
}

pub(crate) fn connections<'de, D: Deserializer<'de>>(list: D) -> Result<Vec<Connection>, D::Error> {
    list.deserialize_seq(Interning(Interner::connection))
}

/// Interns each record of a list as soon as it is read. A record with its own labels takes kilobytes.
struct Interning<T>(fn(&mut Interner, T) -> T);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Interning<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let (mut interner, mut records) = (Interner::default(), Vec::new());
        while let Some(record) = list.next_element()? {
            records.push(self.0(&mut interner, record));
        }
        Ok(records)
    }
}

fn is_used<T: ?Sized>(value: &Arc<T>) -> bool {
    Arc::strong_count(value) > 1
}

fn share<T: Eq + Hash + ?Sized>(known: &mut HashSet<Arc<T>>, value: &mut Arc<T>) {
    match known.get(value) {
        Some(first) => *value = Arc::clone(first),
        None => _ = known.insert(Arc::clone(value)),
    }
}
