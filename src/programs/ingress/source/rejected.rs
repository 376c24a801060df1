//! Invalid updates that have an access control.
//!
//! The previous version of the object may lack that control, so it cannot stay active. It cannot
//! vanish either, because the update may be too damaged to name the paths that it has protected.
//! Both versions therefore reject their requests until the file is valid.

use std::sync::Arc;

use conf::cluster::ObjectName;
use conf::cluster::gateway::{Object, is_protective};
use conf::cluster::parse::ingress::Ingress;
use conf::cluster::parse::{FieldProblem, parse_for_proxy};

use super::definitions::Definitions;
use super::unreadable::words;

/// The error of a closed version.
const CLOSED: &str = "it is closed because an invalid update of its file has an access control";

/// A version of an object that routes requests.
pub(super) trait Version: Clone + PartialEq {
    /// Whether it was valid when it was read, even if it has been closed since.
    fn was_valid(&self) -> bool;

    /// Makes it reject all of its requests.
    fn close(&mut self);

    /// Returns a copy under another name, if it names requests of its own.
    fn copy_as(&self, id: &ObjectName) -> Option<Self>;
}

/// Whether an invalid document of `text` mentions authentication or a restriction of its clients.
pub(super) fn has_access_control(text: &str) -> bool {
    let is_control = |word: &str| {
        is_protective(word, "true")
            || ["ExternalAuth", "ExtensionRef"].iter().any(|name| name.eq_ignore_ascii_case(word))
            || word.starts_with("global-auth-")
            || word.ends_with("-source-range")
    };

    text.split("\n---").any(|document| {
        let has = |wanted: &str| words(document).any(|word| word == wanted);
        let validates_clients = has("Gateway") && has("caCertificateRefs");
        let may_protect = validates_clients || words(document).any(is_control);
        may_protect && !parse_for_proxy(document).0.refused.is_empty()
    })
}

/// Closes the previous versions of a file's objects, and adds closed copies of their invalid
/// updates to `objects`. A valid update still replaces its previous version.
pub(super) fn close<T: Version>(
    definitions: &mut Definitions<T>,
    file: &str,
    objects: &mut Vec<(ObjectName, T)>,
) {
    definitions.edit_file(file, |id, previous| {
        if !previous.was_valid() {
            return;
        }
        previous.close();

        let copy_id = ObjectName::new(Arc::clone(&id.namespace), format!("{} (update)", id.name));
        let update = objects.iter().find(|(other, update)| other == id && !update.was_valid());
        if let Some(mut copy) = update.and_then(|(_, update)| update.copy_as(&copy_id)) {
            copy.close();
            objects.push((copy_id, copy));
        }
    });
}

impl Version for Arc<Ingress> {
    fn was_valid(&self) -> bool {
        self.problems.iter().all(|problem| problem.reason == CLOSED)
    }

    fn close(&mut self) {
        if self.problems.is_empty() {
            let problem = FieldProblem { line: 1, field: String::new(), reason: CLOSED.to_owned() };
            Self::make_mut(self).problems = [problem].into();
        }
    }

    fn copy_as(&self, id: &ObjectName) -> Option<Self> {
        Some(Self::new(Ingress { id: id.clone(), ..Ingress::clone(self) }))
    }
}

impl Version for Arc<Object> {
    fn was_valid(&self) -> bool {
        self.errors.iter().all(|error| error == CLOSED)
    }

    fn close(&mut self) {
        if !self.errors.iter().any(|error| error == CLOSED) {
            Self::make_mut(self).errors.push(CLOSED.to_owned());
        }
    }

    fn copy_as(&self, id: &ObjectName) -> Option<Self> {
        let mut copy = self.key.kind.is_http().then(|| Object::clone(self))?;
        copy.key.id = id.clone();
        Some(Self::new(copy))
    }
}
