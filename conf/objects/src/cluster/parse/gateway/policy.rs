//! ReferenceGrant and BackendTLSPolicy.

use std::sync::Arc;

use super::values::{
    SHORT_LIST, hostname, line, map, maps, optional, required_list, typed, unsupported,
};
use crate::cluster::gateway::{AlternativeName, Grant, Reference, TlsPolicy};
use crate::cluster::linked;
use crate::cluster::names;
use crate::cluster::object::ObjectName;
use crate::cluster::parse::reader::Fields;

pub(super) fn grant(spec: &mut Fields<'_>, namespace: &Arc<str>) -> Grant {
    let from = maps(&required_list(spec, "from", SHORT_LIST), |fields| {
        let namespace = fields.need("namespace")?.name(names::dns1123_label)?;
        fields.need("group")?;
        typed(fields, ("", ""), ObjectName::new(namespace, ""))
    });
    let to = maps(&required_list(spec, "to", SHORT_LIST), |fields| {
        let name = optional(fields, "name", |name| {
            if name.is_empty() { Err("must not be empty".into()) } else { line(name) }
        });
        typed(fields, ("", ""), ObjectName::new(Arc::clone(namespace), name.unwrap_or_default()))
    });
    Grant { from, to }
}

pub(super) fn backend_tls(spec: &mut Fields<'_>, namespace: &Arc<str>) -> TlsPolicy {
    unsupported(spec, &["options"]);
    let mut items = required_list(spec, "targetRefs", SHORT_LIST);
    // A policy in the form of v1alpha2 is invalid, but must still keep plaintext from its Service.
    if let Some(item) = spec.get("targetRef") {
        item.refuse("unknown field; did you mean targetRefs?");
        items.extend(if item.is_list() { item.list(SHORT_LIST) } else { vec![item] });
    }
    let targets = maps(&items, |fields| {
        let target = local_reference(fields, "Service", namespace)?;
        let section = optional(fields, "sectionName", line);
        let Some(service) = target.service() else {
            fields.refuse(
                "kind",
                "Unsupported value: the target must be a Service or a ServiceImport",
            );
            // Either may be meant.
            return Some(vec![
                (linked::derived_id(&target.id), section.clone()),
                (target.id, section),
            ]);
        };
        Some(vec![(service, section)])
    });
    let policy =
        spec.need("validation").and_then(|item| map(&item, |fields| validation(fields, namespace)));
    TlsPolicy { targets: targets.concat(), ..policy.unwrap_or_default() }
}

fn validation(fields: &mut Fields<'_>, namespace: &Arc<str>) -> Option<TlsPolicy> {
    let items = fields.list("caCertificateRefs", SHORT_LIST);
    let system =
        fields.non_empty("wellKnownCACertificates").map(|item| item.one_of(&[("System", ())]));
    if system.is_some() != items.is_empty() {
        fields.refuse(
            "caCertificateRefs",
            "Invalid value: specify either this or wellKnownCACertificates",
        );
    }
    Some(TlsPolicy {
        targets: Vec::new(),
        hostname: fields.need("hostname")?.name(names::dns1123_subdomain)?,
        authorities: maps(&items, |fields| local_reference(fields, "", namespace)),
        alternative_names: maps(&fields.list("subjectAltNames", SHORT_LIST), |fields| match fields
            .need("type")?
            .one_of(&[("Hostname", false), ("URI", true)])?
        {
            true => fields.need("uri")?.name(line).map(AlternativeName::Uri),
            false => fields.need("hostname")?.name(hostname).map(AlternativeName::Hostname),
        }),
    })
}

fn local_reference(fields: &mut Fields<'_>, kind: &str, namespace: &Arc<str>) -> Option<Reference> {
    let id = ObjectName::new(Arc::clone(namespace), fields.need("name")?.name(line)?);
    typed(fields, ("", kind), id)
}
