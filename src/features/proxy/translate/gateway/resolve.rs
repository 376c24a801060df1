//! References to certificates and authorities, and the ReferenceGrants that allow references.

use std::collections::BTreeSet;
use std::sync::Arc;

use objects::cluster::ObjectName;
use objects::cluster::gateway::{Key, Kind, Reference, Spec};

use super::status::Problem;
use crate::routing::certificates::Identity;
use crate::routing::trust::Trust;
use crate::translate::objects::Objects;
use crate::translate::protections::Protections;
use crate::translate::references::References;

pub(super) struct Resolver<'a> {
    pub(super) objects: &'a Objects,
    pub(super) references: &'a mut References,
    pub(super) protections: &'a Protections,
    /// The Secrets, ConfigMaps and Services that have been referred to.
    pub(super) used: BTreeSet<ObjectName>,
}

impl Resolver<'_> {
    /// Checks that `from` may refer to `to`. It comes before any lookup, so that a status does not
    /// reveal what exists in another namespace.
    pub(super) fn permit(&mut self, from: &Key, to: &Reference) -> Result<(), Problem> {
        self.used.insert(to.id.clone());
        let mut grants = self.objects.gateways.in_namespace(Kind::ReferenceGrant, &to.id.namespace);
        let is_allowed = from.id.namespace == to.id.namespace
            || grants.any(|grant| {
                grant.errors.is_empty()
                    && matches!(&grant.spec, Spec::Grant(spec) if spec.allows(from, to))
            });
        if !is_allowed {
            let (kind, namespace) = (from.kind.as_str(), &from.id.namespace);
            return Err(Problem::new(
                "RefNotPermitted",
                format!("no ReferenceGrant lets {kind}s in {namespace} refer to {to}"),
            ));
        }

        Ok(())
    }

    /// `reason` is that for an unusable Secret.
    pub(super) fn identity(
        &mut self,
        from: &Key,
        to: &Reference,
        reason: &'static str,
    ) -> Result<Arc<Identity>, Problem> {
        self.permit(from, to)?;
        if !to.is("", "Secret") {
            return Err(Problem::new(reason, format!("{to} is not a Secret")));
        }
        self.references
            .identity(&self.objects.state, &to.id)
            .map_err(|why| Problem::new(reason, why))
    }

    /// Returns the valid authorities among `all`, and the first problem with any of them.
    pub(super) fn trust(
        &mut self,
        from: &Key,
        all: &[Reference],
    ) -> (Result<Arc<Trust>, Problem>, Option<Problem>) {
        let (mut bundle, mut first) = (Vec::new(), None);
        for to in all {
            match self.authorities(from, to) {
                Ok(pem) => bundle.push(pem),
                Err(problem) => first = first.or(Some(problem)),
            }
        }
        let trust = self.references.bundle(&bundle.join(&b'\n')).map_err(|why| {
            Problem::new(
                "NoValidCACertificate",
                first.as_ref().map_or(why, |first| first.message.clone()),
            )
        });
        (trust, first)
    }

    fn authorities(&mut self, from: &Key, to: &Reference) -> Result<Vec<u8>, Problem> {
        const KEY: &str = "ca.crt";
        self.permit(from, to)?;
        let Objects { state, config_maps, .. } = self.objects;
        let pem = if to.is("", "ConfigMap") {
            config_maps.get(&to.id).and_then(|map| Some(map.as_ref()?.data.get(KEY)?.as_bytes()))
        } else if to.is("", "Secret") {
            state
                .secret(&to.id.namespace, &to.id.name)
                .and_then(|secret| Some(&**secret.data.get(KEY)?))
        } else {
            let reason =
                if from.kind == Kind::Gateway { "InvalidCACertificateKind" } else { "InvalidKind" };
            return Err(Problem::new(reason, format!("{to} is neither a ConfigMap nor a Secret")));
        };
        let invalid = |why| Problem::new("InvalidCACertificateRef", why);
        let pem =
            pem.ok_or_else(|| invalid(format!("{to} does not exist, or lacks the key {KEY}")))?;
        self.references.bundle(pem).map_err(|why| invalid(format!("{to} is invalid: {why}")))?;
        Ok(pem.into())
    }
}
