//! Gateway and ListenerSet.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::values::{
    LONG_LIST, SHORT_LIST, hostname, ip_address, line, map, maps, nested, optional, reference,
    required_list, unsupported,
};
use crate::cluster::gateway::{
    Address, ClientValidation, GROUP, Gateway, Listener, ListenerProtocol, ListenerSet, Namespaces,
};
use crate::cluster::labels::Labels;
use crate::cluster::names;
use crate::cluster::parse::policy::selector;
use crate::cluster::parse::reader::Fields;

const SECRET: (&str, &str) = ("", "Secret");

pub(super) fn gateway(spec: &mut Fields<'_>, namespace: &Arc<str>) -> Option<Gateway> {
    unsupported(spec, &["defaultScope"]);
    let mut gateway = Gateway {
        class: spec.need("gatewayClassName")?.name(line)?,
        listeners: listeners(spec, namespace),
        addresses: maps(&spec.list("addresses", SHORT_LIST), address),
        ..Gateway::default()
    };
    if let Some(mut fields) = spec.map("allowedListeners") {
        gateway.allowed_listeners = namespaces(&mut fields).unwrap_or(Namespaces::None);
        fields.finish();
    }
    if let Some(mut fields) = spec.map("infrastructure") {
        gateway.labels = string_map(&mut fields, "labels");
        gateway.annotations = string_map(&mut fields, "annotations");
        gateway.has_parameters = fields.get("parametersRef").is_some();
        fields.finish();
    }
    if let Some(mut tls) = spec.map("tls") {
        if let Some(mut backend) = tls.map("backend") {
            gateway.client_certificate = nested(&mut backend, "clientCertificateRef", |fields| {
                reference(fields, SECRET, namespace)
            });
            backend.finish();
        }
        if let Some(mut frontend) = tls.map("frontend") {
            let read = |fields: &mut Fields<'_>| {
                Some(nested(fields, "validation", |fields| validation(fields, namespace)))
            };
            gateway.default_validation = nested(&mut frontend, "default", read).flatten();
            gateway.port_validations = maps(&frontend.list("perPort", LONG_LIST), |fields| {
                Some((fields.need("port")?.port()?, map(&fields.need("tls")?, read)?))
            });
            frontend.finish();
        }
        tls.finish();
    }
    Some(gateway)
}

pub(super) fn set(spec: &mut Fields<'_>, namespace: &Arc<str>) -> Option<ListenerSet> {
    let parent =
        map(&spec.need("parentRef")?, |fields| reference(fields, (GROUP, "Gateway"), namespace))?;
    Some(ListenerSet { parent, listeners: listeners(spec, namespace) })
}

fn string_map(fields: &mut Fields<'_>, name: &'static str) -> Labels {
    let entries = fields.get(name).map(|item| item.entries()).unwrap_or_default();
    entries
        .iter()
        .filter_map(|(entry, item)| Some((entry.key.as_str(), item.text_or_empty()?)))
        .collect()
}

fn address(fields: &mut Fields<'_>) -> Option<Address> {
    match (optional(fields, "type", line).as_deref(), fields.non_empty("value")) {
        (None | Some("IPAddress"), Some(value)) => value.address(ip_address).map(Address::Ip),
        (None | Some("IPAddress"), None) => Some(Address::Any),
        (Some(_), _) => Some(Address::Unsupported),
    }
}

fn validation(fields: &mut Fields<'_>, namespace: &Arc<str>) -> Option<ClientValidation> {
    const MODES: [(&str, bool); 2] = [("AllowValidOnly", false), ("AllowInsecureFallback", true)];
    let items = required_list(fields, "caCertificateRefs", SHORT_LIST);
    Some(ClientValidation {
        authorities: maps(&items, |fields| reference(fields, ("", ""), namespace)),
        is_optional: fields.get("mode").map_or(Some(false), |item| item.one_of(&MODES))?,
    })
}

/// Reads the field `namespaces`. Returns `None` if the default applies.
fn namespaces(parent: &mut Fields<'_>) -> Option<Namespaces> {
    let mut fields = parent.map("namespaces")?;
    // As elsewhere in Kubernetes, an absent selector selects nothing.
    let selected = fields
        .get("selector")
        .map_or(Namespaces::None, |item| Namespaces::Selector(selector(&item)));
    let from = fields.get("from");
    fields.finish();
    from?
        .one_of(&[
            ("All", &Namespaces::All),
            ("Selector", &selected),
            ("Same", &Namespaces::Same),
            ("None", &Namespaces::None),
        ])
        .cloned()
}

fn listeners(spec: &mut Fields<'_>, namespace: &Arc<str>) -> Vec<Listener> {
    let mut names = BTreeSet::new();
    maps(&required_list(spec, "listeners", LONG_LIST), |fields| {
        let listener = listener(fields, namespace)?;
        if !names.insert(Arc::clone(&listener.name)) {
            fields.refuse("name", "Duplicate value: listener names must be unique");
        }
        Some(listener)
    })
}

fn listener(fields: &mut Fields<'_>, namespace: &Arc<str>) -> Option<Listener> {
    let tls = nested(fields, "tls", |tls| {
        unsupported(tls, &["options"]);
        let certificates = maps(&tls.list("certificateRefs", LONG_LIST), |fields| {
            reference(fields, SECRET, namespace)
        });
        let mode = tls
            .get("mode")
            .and_then(|item| item.one_of(&[("Terminate", false), ("Passthrough", true)]));
        Some((mode.unwrap_or(false), certificates))
    });
    let (is_passthrough, certificates) = tls.unzip();
    let mut listener = Listener {
        name: fields.need("name")?.name(names::dns1123_subdomain)?,
        hostname: optional(fields, "hostname", hostname).unwrap_or_default(),
        port: fields.need("port")?.port()?,
        protocol: protocol(fields, is_passthrough),
        certificates: certificates.unwrap_or_default(),
        route_namespaces: Namespaces::Same,
        route_kinds: Vec::new(),
        has_filters: has_filters(fields),
    };
    if matches!(listener.protocol, Some(ListenerProtocol::Tcp | ListenerProtocol::Udp))
        && !listener.hostname.is_empty()
    {
        fields.refuse("hostname", "Forbidden: TCP and UDP listeners have no host name");
    }
    if let Some(mut allowed) = fields.map("allowedRoutes") {
        listener.route_namespaces = namespaces(&mut allowed).unwrap_or(Namespaces::Same);
        listener.route_kinds = maps(&allowed.list("kinds", SHORT_LIST), |fields| {
            let kind = fields.need("kind")?.name(line)?;
            let foreign = optional(fields, "group", line).filter(|group| **group != *GROUP);
            Some(foreign.map(|group| format!("{kind}.{group}").into()).unwrap_or(kind))
        });
        allowed.finish();
    }
    Some(listener)
}

/// Whether a listener has a filter in any phase, including those of later versions of the API.
fn has_filters(listener: &mut Fields<'_>) -> bool {
    let Some(filters) = listener.get("filters") else { return false };
    let phases = filters.entries();
    phases.iter().any(|(_, list)| !list.is_null() && !list.is_empty_list())
}

/// `is_passthrough` is `None` if the listener has no TLS settings.
fn protocol(fields: &mut Fields<'_>, is_passthrough: Option<bool>) -> Option<ListenerProtocol> {
    match (fields.need("protocol")?.text()?, is_passthrough) {
        ("HTTP", None) => return Some(ListenerProtocol::Http),
        ("TCP", None) => return Some(ListenerProtocol::Tcp),
        ("UDP", None) => return Some(ListenerProtocol::Udp),
        ("HTTPS", None | Some(false)) => return Some(ListenerProtocol::Https),
        ("TLS", None | Some(false)) => return Some(ListenerProtocol::TlsTerminate),
        ("TLS", Some(true)) => return Some(ListenerProtocol::TlsPassthrough),
        ("HTTPS", Some(true)) => {
            fields.refuse("tls", "Invalid value: the mode Passthrough needs the protocol TLS");
        }
        ("HTTP" | "TCP" | "UDP", Some(_)) => {
            fields.refuse("tls", "Forbidden: it needs the protocol HTTPS or TLS");
        }
        _ => {}
    }
    None
}
