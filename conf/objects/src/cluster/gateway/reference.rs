//! References between objects.

use std::fmt;
use std::sync::Arc;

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
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.group {
            "" | GROUP => write!(f, "{} {}", self.kind, self.id),
            group => write!(f, "{}.{group} {}", self.kind, self.id),
        }
    }
}
