//! Which Ingresses this controller serves, and with whose behavior.

use std::collections::BTreeMap;
use std::sync::Arc;

use objects::cluster::parse::ingress::{Ingress, IngressClass};

use super::options::Options;
use super::reader::{CLASS, nginx_annotations};

const WEFT_CONTROLLER: &str = "weft.io/ingress";
const NGINX_CONTROLLER: &str = "k8s.io/ingress-nginx";

/// How reports name the class of an Ingress without one.
pub(super) const NO_CLASS: &str = "(none)";

/// The behavior of a class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flavor {
    Weft,
    Nginx,
    /// That of ingress-nginx before release 0.9, whose annotations had another prefix. It is
    /// assumed for an Ingress that has only such annotations, and no class.
    OldNginx,
}

impl Flavor {
    pub(crate) fn is_nginx(self) -> bool {
        self != Self::Weft
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Weft => "weft",
            Self::Nginx | Self::OldNginx => "nginx",
        }
    }
}

/// Returns the behavior of an Ingress's class, or the class's name if it is another controller's.
/// That name is [`NO_CLASS`] if an Ingress of a cluster has no class.
pub(super) fn flavor<'a>(
    ingress: &'a Ingress,
    classes: &'a BTreeMap<Arc<str>, IngressClass>,
    options: &Options,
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
    // As in ingress-nginx: another controller of the cluster may serve it, on a private address.
    if named.is_none() && options.is_cluster {
        return Err(NO_CLASS);
    }
    let (is_for_nginx, is_old) = nginx_annotations(ingress);
    // ingress-nginx may have served it, and the allowlist in its ConfigMap must then still apply.
    let is_nginx = is_for_nginx || options.config_map.is_some();
    // An annotation must not end its service: a shorter path would then expose its backend.
    let name = named.unwrap_or(if is_nginx && options.serves_nginx { "nginx" } else { "weft" });
    let nginx = if named.is_none() && is_old { Flavor::OldNginx } else { Flavor::Nginx };
    let is_replaced = |controller: &str| match &options.nginx_controllers[..] {
        [] => controller == NGINX_CONTROLLER,
        listed => listed.iter().any(|own| own == controller),
    };
    // ingress-nginx compares the annotation with a flag, so installations may share a controller name.
    let is_annotated = ingress.class.is_none() && annotated() == Some(name);
    let is_listed = options.nginx_classes.iter().any(|own| own == name);
    let has_rival =
        || classes.values().any(|class| *class.name != *name && is_replaced(&class.controller));
    let is_for_rival = || !options.nginx_classes.is_empty() || (name != "nginx" && has_rival());
    match (classes.get(name).map(|class| class.controller.as_str()), name) {
        (Some(WEFT_CONTROLLER), _) | (None, "weft") => Ok(Flavor::Weft),
        _ if is_annotated && is_listed => Ok(nginx),
        _ if is_annotated && is_for_rival() => Err(name),
        (Some(controller), _) if is_replaced(controller) => Ok(nginx),
        (None, "nginx") if is_replaced(NGINX_CONTROLLER) => Ok(nginx),
        _ if named.is_none() && options.config_map.is_none() => Ok(Flavor::Weft),
        _ => Err(name),
    }
}

#[cfg(test)]
mod tests {
    use objects::cluster::parse::ingress::HttpObject;
    use objects::cluster::parse::parse_for_proxy;

    use super::*;

    fn is_served(annotation: &str, classes: &[&str], flags: &[&str]) -> bool {
        let mut text = format!(
            "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: a, annotations: {{{CLASS}: {annotation}}}}}, \
             spec: {{rules: [{{host: a.test}}]}}}}"
        );
        for name in classes {
            text += &format!(
                "\n---\n{{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {{name: {name}}}, \
                 spec: {{controller: {NGINX_CONTROLLER}}}}}"
            );
        }
        let (mut ingresses, mut classes) = (Vec::new(), BTreeMap::new());
        for object in parse_for_proxy(&text).1.http {
            match object {
                HttpObject::Ingress(ingress) => ingresses.push(ingress),
                HttpObject::Class(class) => drop(classes.insert(Arc::clone(&class.name), class)),
            }
        }
        let nginx_classes = flags.iter().map(ToString::to_string).collect();
        flavor(&ingresses[0], &classes, &Options { nginx_classes, ..Options::default() }).is_ok()
    }

    #[test]
    fn annotation_of_another_installation_is_skipped() {
        let both = ["nginx", "private"];
        assert!(is_served("nginx", &both, &[]));
        assert!(!is_served("private", &both, &[]));
        assert!(is_served("private", &["private"], &[]));
        assert!(is_served("private", &[], &["private"]));
        assert!(!is_served("nginx", &both, &["private"]));
        assert!(is_served("weft", &both, &["private"]));
    }

    #[test]
    fn an_annotation_does_not_hide_an_ingress_without_a_class() {
        let text = "{apiVersion: networking.k8s.io/v1, kind: Ingress, spec: {rules: [{host: a.test}]}, \
            metadata: {name: a, annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8}}}";
        let HttpObject::Ingress(ingress) = parse_for_proxy(text).1.http.remove(0) else { panic!() };
        for (serves_nginx, controller, expected) in [
            (true, NGINX_CONTROLLER, Flavor::Nginx),
            (false, NGINX_CONTROLLER, Flavor::Weft),
            (true, "example.com/private", Flavor::Weft),
        ] {
            let nginx_controllers = vec![controller.to_owned()];
            let options = Options { serves_nginx, nginx_controllers, ..Options::default() };
            assert_eq!(flavor(&ingress, &BTreeMap::new(), &options), Ok(expected));
        }
    }
}
