//! Which Ingresses this controller serves, and with whose behavior.

use std::collections::BTreeMap;
use std::sync::Arc;

use conf::cluster::parse::ingress::{Ingress, IngressClass};

use super::reader::{CLASS, has_nginx_annotations};

const WEFT_CONTROLLER: &str = "weft.io/ingress";
const NGINX_CONTROLLER: &str = "k8s.io/ingress-nginx";

/// The behavior of a class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::ingress) enum Flavor {
    Weft,
    Nginx,
}

impl Flavor {
    pub(in crate::ingress) fn name(self) -> &'static str {
        match self {
            Self::Weft => "weft",
            Self::Nginx => "nginx",
        }
    }
}

/// Returns the behavior of an Ingress's class, or the class's name if it is another controller's.
pub(super) fn flavor<'a>(
    ingress: &'a Ingress,
    classes: &'a BTreeMap<Arc<str>, IngressClass>,
) -> Result<Flavor, &'a str> {
    let annotated =
        || ingress.annotations.iter().find(|(key, _)| &**key == CLASS).map(|(_, value)| &**value);
    let default = || classes.values().find(|class| class.is_default).map(|class| &*class.name);
    let named = ingress
        .class
        .as_deref()
        .or_else(annotated)
        .filter(|name| !name.is_empty())
        .or_else(default);
    let name =
        named.unwrap_or_else(|| if has_nginx_annotations(ingress) { "nginx" } else { "weft" });
    match (classes.get(name).map(|class| class.controller.as_str()), name) {
        (Some(WEFT_CONTROLLER), _) | (None, "weft") => Ok(Flavor::Weft),
        (Some(NGINX_CONTROLLER), _) | (None, "nginx") => Ok(Flavor::Nginx),
        _ => Err(name),
    }
}
