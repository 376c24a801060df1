//! References between objects.

use std::fmt;
use std::sync::Arc;

use crate::cluster::linked;
use crate::cluster::object::ObjectName;

pub const GROUP: &str = "gateway.networking.k8s.io";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    pub group: Arc<str>,
    pub kind: Arc<str>,
    pub id: ObjectName,
}

impl Reference {
    pub fn is(&self, group: &str, kind: &str) -> bool {
        *self.group == *group && *self.kind == *kind
    }

    /// Returns the Service that it stands for, if it is a Service or a ServiceImport.
    pub fn service(&self) -> Option<ObjectName> {
        if self.is(linked::ServiceExport::GROUP, "ServiceImport") {
            return Some(linked::derived_id(&self.id));
        }
        self.is("", "Service").then(|| self.id.clone())
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.group {
            "" | GROUP => write!(f, "{} {}", self.kind, self.id),
            group => write!(f, "{}.{group} {}", self.kind, self.id),
        }
    }
}
