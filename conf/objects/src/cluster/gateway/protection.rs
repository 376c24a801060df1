//! The access controls of other proxies, which Weft cannot enforce.

use std::sync::Arc;

use crate::cluster::object::ObjectName;

/// The ends of the prefixes of other proxies' annotations.
const DOMAINS: [&str; 14] = [
    "apisix.apache.org",
    "appprotect.f5.com",
    "haproxy-ingress.github.io",
    "haproxy.com",
    "haproxy.org",
    "haproxy.router.openshift.io",
    "higress.io",
    "ingress.bluemix.net",
    "ingress.kubernetes.io",
    "ingress.pomerium.io",
    "konghq.com",
    "nginx.com",
    "nginx.org",
    "zalando.org",
];

/// The words in the names of those annotations that may restrict access.
const WORDS: [&str; 22] = [
    "allow",
    "auth",
    "blacklist",
    "blocklist",
    "cidr",
    "client-ca",
    "deny",
    "filter",
    "jwt",
    "middleware",
    "oidc",
    "plugin",
    "policies",
    "private-ip",
    "protect",
    "security-group",
    "snippet",
    "source-range",
    "tls.options",
    "verify-client",
    "waf",
    "whitelist",
];

/// Whether an annotation may be another proxy's access control.
pub fn is_protective(annotation: &str, value: &str) -> bool {
    let Some((prefix, name)) = annotation.split_once('/') else { return false };
    let is_foreign = DOMAINS.iter().any(|domain| prefix.ends_with(domain));
    let is_off = ["", "false", "none", "off"].contains(&value.trim());

    // Pomerium denies what its annotations do not allow.
    let restricts = prefix.ends_with("pomerium.io")
        || (WORDS.iter().any(|word| name.contains(word)) && !name.contains("cors"));

    is_foreign && restricts && !is_off
}

/// A policy or an annotation that may restrict access to its targets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Protection {
    /// The kind of the policy, or the annotation.
    pub name: Arc<str>,
    /// How messages name it.
    pub title: String,
    pub targets: Vec<Target>,
}

/// The objects that a protection applies to. `None` matches anything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Target {
    pub kind: Option<Arc<str>>,
    pub namespace: Option<Arc<str>>,
    pub name: Option<Arc<str>>,
    /// A listener or a rule.
    pub section: Option<Arc<str>>,
}

impl Target {
    /// `section` is empty for a part without a name.
    pub fn covers(&self, kind: &str, id: &ObjectName, section: &str) -> bool {
        let admits = |own: &Option<Arc<str>>, value| own.as_deref().is_none_or(|own| own == value);
        let is_cluster_wide = id.namespace.is_empty();

        admits(&self.kind, kind)
            && (is_cluster_wide || admits(&self.namespace, &id.namespace))
            && admits(&self.name, &id.name)
            && admits(&self.section, section)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_access_controls_of_other_proxies_are_protective() {
        for (annotation, value, expected) in [
            ("traefik.ingress.kubernetes.io/router.middlewares", "login@file", true),
            ("alb.ingress.kubernetes.io/auth-type", "oidc", true),
            ("alb.ingress.kubernetes.io/auth-type", "none", false),
            ("ingress.pomerium.io/policy", "[]", true),
            ("konghq.com/plugins", "key-auth", true),
            ("konghq.com/strip-path", "true", false),
            ("haproxy.org/cors-allow-origin", "*", false),
            ("cert-manager.io/allow-direct-injection", "true", false),
        ] {
            assert_eq!(is_protective(annotation, value), expected, "{annotation}: {value}");
        }
    }
}
