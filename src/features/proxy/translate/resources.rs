//! The lookup of the objects that an Ingress's annotations name.

use std::sync::Arc;

use objects::cluster::{ClusterState, ObjectName, TargetPort};

use super::annotations::upstream::TlsWishes;
use super::config_map::{ConfigMaps, header_edits};
use super::options::Options;
use super::parsed::Parsed;
use super::references::{References, ServiceRef, find_port};
use crate::routing::backend::{Backend, Targets};
use crate::routing::route::Resources;
use crate::routing::snippet::Edit;
use crate::routing::template::Template;
use crate::routing::tls::{BackendTls, Same, Verification};

/// Maximum number of warnings about the users of one Secret.
const USER_WARNINGS_MAX: usize = 10;

/// Resolves names while one host is built, and collects the warnings.
pub(super) struct Lookup<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) config_maps: &'a ConfigMaps,
    pub(super) options: &'a Options,
    pub(super) references: &'a mut References,
    /// Each with the Ingress that it is about.
    pub(super) warnings: Vec<(ObjectName, String)>,
}

impl Lookup<'_> {
    pub(super) fn warn(&mut self, parsed: &Parsed, warning: String) {
        self.warnings.push((parsed.ingress.id.clone(), warning));
    }

    /// Returns a backend, with a warning if it has no endpoints.
    pub(super) fn backend(&mut self, parsed: &Parsed, service: &ServiceRef) -> Arc<Backend> {
        let backend = self.references.backend(self.state, service);
        if let Targets::None(why) = &backend.targets {
            self.warn(parsed, why.clone());
        }
        backend
    }

    /// Returns the backend of `--default-backend`.
    pub(super) fn default_backend(&mut self) -> Option<Arc<Backend>> {
        let service = ServiceRef::new(self.options.default_backend.clone()?, None, true);
        Some(self.references.backend(self.state, &service))
    }

    /// Returns what the routes of an Ingress need, or why they must be closed. `tls` may come from
    /// another Ingress of the host.
    pub(super) fn resources(
        &mut self,
        parsed: &Parsed,
        tls: Option<&TlsWishes>,
    ) -> Result<Resources, String> {
        let (wishes, policy) = (parsed.wishes(), parsed.policy());
        let mut resources = Resources::default();
        if let Some((id, is_map)) = &wishes.auth.users {
            let users = resources.users.insert(self.references.users(self.state, id, *is_map)?);
            for user in users.unusable().iter().take(USER_WARNINGS_MAX) {
                self.warn(
                    parsed,
                    format!("user {user:?} in Secret {id} cannot log in: use bcrypt or apr1"),
                );
            }
        }
        if let Some(auth) = &policy.access.external {
            let port =
                auth.port.unwrap_or_else(|| if auth.is_tls == Some(true) { 443 } else { 80 });
            let service = wishes
                .auth
                .service
                .clone()
                .map(|id| ServiceRef::new(id, Some(TargetPort::Number(port)), true));
            let service = service.filter(|service| !self.needs_dns(service));
            resources.auth_backend = service.map(|service| self.backend(parsed, &service));
            let verification = match &wishes.auth.authorities {
                Some(id) => {
                    Verification::Trust(Same(self.references.trust(self.state, id)?), usize::MAX)
                }
                None if wishes.auth.service.is_some() => Verification::None,
                None => Verification::System,
            };

            resources.auth_tls = Some(Arc::new(BackendTls {
                sends_name: true,
                verification,
                ..BackendTls::default()
            }));
        }
        if let Some(id) = &wishes.auth.headers {
            resources.auth_headers = self.headers(id, |value| Template::parse(value, &[]))?;
        }
        if let Some(id) = &wishes.custom_headers {
            resources.response_headers = self.headers(id, |value| Ok(Template::literal(value)))?;
            let is_allowed = |edit: &&Edit| {
                let allowed = parsed.dialect.custom_headers.as_ref();
                allowed.is_none_or(|names| {
                    names.iter().any(|name| name.eq_ignore_ascii_case(&edit.name))
                })
            };
            if let Some(edit) = resources.response_headers.iter().find(|edit| !is_allowed(edit)) {
                return Err(format!(
                    "header {} in ConfigMap {id} is not in global-allowed-response-headers",
                    edit.name
                ));
            }
        }
        resources.backend_name = tls.and_then(|tls| tls.name.clone());
        resources.backend_tls = tls.map(|tls| self.backend_tls(tls)).transpose()?.map(Arc::new);
        let own = wishes
            .default_backend
            .clone()
            .map(|id| self.backend(parsed, &ServiceRef::new(id, None, true)));
        resources.has_standby = own.as_ref().is_some_and(|backend| backend.is_usable());
        if !resources.has_standby && policy.error_pages.statuses.is_empty() {
            return Ok(resources);
        }
        resources.error_backend =
            own.filter(|backend| backend.is_usable()).or_else(|| self.default_backend());
        if resources.error_backend.is_none() && wishes.default_backend.is_none() {
            self.warn(
                parsed,
                "custom-http-errors needs default-backend or the flag --default-backend".into(),
            );
        }
        Ok(resources)
    }

    /// Whether the Service in a URL must be resolved by name, because its endpoints are unknown.
    fn needs_dns(&self, service: &ServiceRef) -> bool {
        let (namespace, watched) = (&*service.id.namespace, &self.options.namespaces);
        match self.state.service(namespace, &service.id.name) {
            // A headless Service's name resolves to its pods, on which any port may be open.
            Some(view) => view.service.is_headless() && find_port(service, view).is_none(),
            None => !watched.is_empty() && watched.iter().all(|name| name != namespace),
        }
    }

    fn headers(
        &self,
        id: &ObjectName,
        value: impl Fn(&str) -> Result<Template, String>,
    ) -> Result<Vec<Edit>, String> {
        let map = self.config_maps.get(id).and_then(Option::as_ref);
        header_edits(
            map.ok_or_else(|| format!("ConfigMap {id} does not exist or is invalid"))?,
            value,
        )
        .collect()
    }

    fn backend_tls(&mut self, wishes: &TlsWishes) -> Result<BackendTls, String> {
        let TlsWishes { secret, depth, sends_name, versions, .. } = wishes;
        let versions = versions.clone();
        let mut tls = BackendTls { sends_name: *sends_name, versions, ..BackendTls::default() };
        let Some(id) = secret else { return Ok(tls) };
        let has_key = self
            .state
            .secret(&id.namespace, &id.name)
            .is_some_and(|secret| secret.data.contains_key("tls.key"));
        if has_key {
            tls.identity = Some(Same(self.references.identity(self.state, id)?));
        }
        if depth.is_some() || !has_key {
            let trust = Same(self.references.trust(self.state, id)?);
            tls.verification =
                depth.map_or(Verification::None, |depth| Verification::Trust(trust, depth));
        }
        Ok(tls)
    }
}
