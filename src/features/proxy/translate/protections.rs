//! Other implementations' access controls. The proxy cannot enforce them, so they close their routes.

use std::sync::Arc;

use foldhash::HashMap;
use objects::cluster::ObjectName;
use objects::cluster::gateway::{Key, Protection, Rule};

/// The arguments of `--ignore-foreign`.
#[derive(Debug, Clone, Default)]
pub(super) struct Ignored(pub(super) Vec<String>);

impl Ignored {
    /// Whether the routes of an annotation or of a kind of policy stay open.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|own| own == name || own == "all")
    }

    /// Says what becomes of those routes.
    pub(super) fn consequence(&self, name: &str) -> String {
        match self.has(name) {
            true => "belongs to another proxy; its routes are served without it".to_owned(),
            false => format!(
                "belongs to another proxy, so its routes are closed; remove it, or pass --ignore-foreign={name}"
            ),
        }
    }
}

/// The protections of Gateway API objects and their backends.
#[derive(Debug, Default)]
pub(super) struct Protections {
    /// By the name of a target. The empty name has those that select by labels.
    by_name: HashMap<Arc<str>, Vec<Arc<Protection>>>,
    pub(super) ignored: Ignored,
}

impl Protections {
    pub(super) fn new<'p>(all: impl Iterator<Item = &'p Protection>, ignored: Ignored) -> Self {
        let mut by_name = HashMap::<_, Vec<_>>::default();
        for protection in all.cloned().map(Arc::new) {
            for target in &protection.targets {
                let name = target.name.clone().unwrap_or_default();
                by_name.entry(name).or_default().push(Arc::clone(&protection));
            }
        }
        Self { by_name, ignored }
    }

    /// Whether a rule has an access control: one of its filters, or another implementation's.
    pub(super) fn guard(&self, route: &Key, rule: &Rule) -> bool {
        let section = rule.name.as_deref().unwrap_or_default();
        let foreign = self.of(route.kind.as_str(), &route.id, section);
        rule.may_protect || foreign.iter().any(|protection| !self.ignored.has(&protection.name))
    }

    /// Returns those of an object's listener or rule.
    pub(super) fn of(&self, kind: &str, id: &ObjectName, section: &str) -> Vec<&Protection> {
        let candidates = [&*id.name, ""].into_iter().filter_map(|name| self.by_name.get(name));
        let applies = |protection: &&Protection| {
            protection.targets.iter().any(|target| target.covers(kind, id, section))
        };
        candidates.flatten().map(|protection| &**protection).filter(applies).collect()
    }
}
