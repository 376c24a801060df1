//! Resolution of a route's backends and filters. What cannot be resolved rejects its requests.

use std::sync::Arc;

use objects::cluster::gateway::{
    self as api, AuthProtocol, BackendRef, Filter, Key, Kind, Protection, Reference, Rewrite,
};
use objects::cluster::{ObjectName, Protocol as Transport, TargetPort};

use super::parsed::{Parsed, ParsedRule};
use super::resolve::Resolver;
use super::status::Problem;
use super::tls_policies::TlsPolicies;
use crate::routing::backend::{Backend, Protocol, Targets};
use crate::routing::certificates::Identity;
use crate::routing::filters::{Filters, Service, Step};
use crate::routing::header_values;
use crate::routing::route::{Resources, Route};
use crate::routing::rule::{Entry, Rule};
use crate::routing::tls::{BackendTls, Same};
use crate::translate::references::{ServiceRef, find_port};

/// The length from which a condition lists no further problems.
const MESSAGE_LEN_MAX: usize = 2000;

/// Resolves one route for one Gateway.
pub(super) struct Rules<'a, 'r> {
    pub(super) resolver: &'a mut Resolver<'r>,
    pub(super) route: &'a Key,
    pub(super) policies: &'a TlsPolicies,
    /// Whether the proxy has the plaintext. If not, the client's bytes may be TLS already.
    pub(super) is_decrypted: bool,
    /// The protections of the listener and its owners.
    pub(super) inherited: &'a [&'a Protection],
    pub(super) identity: &'a Result<Option<Arc<Identity>>, Problem>,
    pub(super) unresolved: &'a mut Option<Problem>,
    pub(super) warnings: &'a mut Vec<String>,
}

impl Rules<'_, '_> {
    pub(super) fn entries(&mut self, spec: &api::Route, parsed: &Parsed) -> Arc<[Entry]> {
        let mut entries = Vec::new();
        for (written, parsed) in spec.rules.iter().zip(&parsed.rules) {
            let mut shares = Vec::from_iter(
                written
                    .backends
                    .iter()
                    .map(|backend| (backend.weight, self.share(written, parsed, Some(backend)))),
            );
            shares.retain(|(weight, _)| *weight > 0);
            if shares.is_empty() {
                if !written.filters.iter().any(|filter| matches!(filter, Filter::Redirect(_))) {
                    self.warnings.push(format!(
                        "rule {} has no backend, so it rejects all traffic",
                        parsed.name
                    ));
                }
                shares.push((1, self.share(written, parsed, None)));
            }
            let rule = Arc::new(Rule { name: Arc::clone(&parsed.name), shares: shares.into() });
            let is_guarded = self.resolver.protections.guard(self.route, written);
            let widened = parsed.widened.iter().filter(|_| is_guarded);
            entries.extend(
                parsed.selectors.iter().chain(widened).map(|selector| Entry {
                    selector: Arc::clone(selector),
                    rule: Arc::clone(&rule),
                }),
            );
        }
        entries.into()
    }

    /// Returns the route for one backend's share of a rule.
    fn share(
        &mut self,
        rule: &api::Rule,
        parsed: &ParsedRule,
        backend: Option<&BackendRef>,
    ) -> Route {
        let service = backend.ok_or_else(|| "the rule has no backend".to_owned());
        let service =
            service.and_then(|backend| self.service(backend, self.route.kind == Kind::GrpcRoute));
        let filters = self
            .check_protections(rule, backend)
            .and_then(|()| self.filters(rule, backend.map_or(&[], |backend| &backend.filters)));
        let fault = match (&parsed.problem, &filters, &service) {
            (Some(Problem { message: why, .. }), ..) | (_, Err(why), _) => Some(why),
            (_, Ok(Some(filters)), _) if filters.redirect.is_some() => None,
            (_, _, service) => service.as_ref().err(),
        };
        let fault = fault.map(|why| why.as_str().into());
        let target = backend.map(|backend| &backend.target);
        let lacks_grant =
            target.is_some_and(|target| self.resolver.permit(self.route, target).is_err());
        let backend = match &service {
            Ok(service) => Arc::clone(&service.backend),
            Err(_) => Arc::new(Backend::new("", Targets::NotFound, Protocol::default())),
        };
        let resources = Resources {
            target: target.map(|target| target.id.clone()),
            lacks_grant,
            service: service.ok(),
            filters: filters.ok().flatten(),
            ..Resources::default()
        };
        Route {
            fault,
            ..Route::new("".into(), Arc::clone(&parsed.policy), backend, Arc::new(resources))
        }
    }

    /// Fails if another implementation would have restricted access to a backend's share of a rule.
    fn check_protections(
        &mut self,
        rule: &api::Rule,
        backend: Option<&BackendRef>,
    ) -> Result<(), String> {
        let protections = self.resolver.protections;
        let section = rule.name.as_deref().unwrap_or_default();
        let mut all = protections.of(self.route.kind.as_str(), &self.route.id, section);
        all.extend(self.inherited);
        if let Some(BackendRef { target, .. }) = backend {
            all.extend(protections.of(&target.kind, &target.id, ""));
        }

        for Protection { name, title, .. } in all {
            let message = format!("{title} {}", protections.ignored.consequence(name));
            if !protections.ignored.has(name) {
                return Err(self.report(Problem::new("InvalidKind", message)));
            }
            if !self.warnings.contains(&message) {
                self.warnings.push(message);
            }
        }
        Ok(())
    }

    fn filters(
        &mut self,
        rule: &api::Rule,
        of_backend: &[Filter],
    ) -> Result<Option<Box<Filters>>, String> {
        let [request, backend_request] = [rule.timeouts.request, rule.timeouts.backend_request]
            .map(|limit| limit.filter(|limit| !limit.is_zero()));
        if rule.filters.is_empty() && of_backend.is_empty() && request.or(backend_request).is_none()
        {
            return Ok(None);
        }
        let mut all =
            Filters { timeouts: api::Timeouts { request, backend_request }, ..Filters::default() };
        for filter in rule.filters.iter().chain(of_backend).cloned() {
            if let Filter::RequestHeaders(changes) | Filter::ResponseHeaders(changes) = &filter {
                let values = changes.set.iter().chain(&changes.add).map(|(_, value)| value);
                let unknown = values.flat_map(|value| header_values::unknown(value));
                self.warnings.extend(unknown.map(|name| {
                    format!("the variable {name} is not supported, and is sent as text")
                }));
            }

            match filter {
                Filter::RequestHeaders(changes) => all.steps.push(Step::Headers(changes)),
                Filter::ResponseHeaders(changes) => all.response_headers.push(changes),
                Filter::Redirect(redirect) => all.redirect = Some(redirect),
                Filter::Rewrite(new) => {
                    // The rule may change the path, and its backend the host.
                    let old = all.rewrite.as_deref().unwrap_or(&new).clone();
                    let Rewrite { hostname, path } = (*new).clone();
                    all.rewrite = Some(Arc::new(Rewrite {
                        hostname: hostname.or(old.hostname),
                        path: path.or(old.path),
                    }));
                }
                Filter::Cors(cors) => all.cors = Some(cors),
                // As the specification says, an invalid mirror is reported and left out.
                Filter::Mirror(mirror) => {
                    let service = self.service(&mirror.backend, self.route.kind == Kind::GrpcRoute);
                    all.mirrors.extend(service.map(|service| (mirror, service)));
                }
                Filter::ExternalAuth(auth) => {
                    let service =
                        self.service(&auth.backend, auth.protocol == AuthProtocol::Grpc)?;
                    all.steps.push(Step::Auth(auth, service));
                }
                Filter::Extension(to) => {
                    return Err(self.report(Problem::new(
                        "InvalidKind",
                        format!("the filter {to} belongs to another implementation"),
                    )));
                }
            }
        }
        Ok(Some(Box::new(all)))
    }

    /// The condition has the reason of the first problem, and the messages of all.
    fn report(&mut self, problem: Problem) -> String {
        let all = &mut self.unresolved.get_or_insert_with(|| problem.clone()).message;
        if all.len() < MESSAGE_LEN_MAX && !all.contains(&problem.message) {
            all.push_str("; ");
            all.push_str(&problem.message);
        }
        problem.message
    }

    fn service(&mut self, written: &BackendRef, is_grpc: bool) -> Result<Service, String> {
        let (backend, port_name) = self.backend(written).map_err(|problem| self.report(problem))?;
        if let (Targets::None(why), 1..) = (&backend.targets, written.weight) {
            self.warnings.push(why.clone());
        }
        let tls = self
            .tls(written, &port_name)
            .map_err(|why| self.report(Problem::new("InvalidBackendTLS", why)))?;
        let is_tls = tls.is_some() || (backend.protocol.is_tls && self.is_decrypted);
        let is_http2 = is_grpc || backend.protocol.is_http2;
        Ok(Service {
            backend,
            protocol: Protocol { is_tls, is_http2 },
            tls: tls.map(|(tls, name)| (Arc::new(tls), name)),
        })
    }

    fn tls(
        &self,
        written: &BackendRef,
        port_name: &Arc<str>,
    ) -> Result<Option<(BackendTls, Arc<str>)>, String> {
        if !self.is_decrypted && self.route.kind != Kind::TcpRoute {
            return Ok(None);
        }
        let Some(service) = written.target.service() else { return Ok(None) };
        let Some((tls, name)) =
            self.policies.find(&service, port_name, &self.resolver.objects.state)?
        else {
            return Ok(None);
        };
        let identity =
            self.identity.clone().map_err(|_| "the Gateway's client certificate is invalid")?;
        Ok(Some((BackendTls { identity: identity.map(Same), ..tls }, name)))
    }

    /// A name inside the cluster needs the same ReferenceGrant as a reference to its Service.
    fn check_external_name(&mut self, target: &Reference, host: &str) -> Result<(), Problem> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let labels = Vec::from_iter(host.split('.'));
        let unsupported =
            |why| Err(Problem::new("InvalidKind", format!("{target} is an ExternalName, {why}")));

        if self.route.kind == Kind::UdpRoute {
            return unsupported("which a UDPRoute cannot have");
        } else if labels.get(2) == Some(&"pod") {
            return unsupported("which must not name a pod");
        }

        let state = &self.resolver.objects.state;
        for (ix, pair) in labels.windows(2).enumerate() {
            let id = ObjectName::new(pair[1], pair[0]);
            self.resolver.used.insert(id.clone());

            // The resolver also tries a name with the cluster's domain after it.
            let is_service = labels.get(ix + 2).map_or_else(
                || state.service(&id.namespace, &id.name).is_some(),
                |next| *next == "svc",
            );
            if is_service {
                self.resolver.permit(
                    self.route,
                    &Reference { group: "".into(), kind: "Service".into(), id },
                )?;
            }
        }
        Ok(())
    }

    /// Returns the backend, and the name of its Service port.
    fn backend(
        &mut self,
        BackendRef { target, port, .. }: &BackendRef,
    ) -> Result<(Arc<Backend>, Arc<str>), Problem> {
        let Some((id, number)) = target.service().zip(*port) else {
            return Err(Problem::new(
                "InvalidKind",
                format!("{target} is not a Service or a ServiceImport with a port"),
            ));
        };
        self.resolver.permit(self.route, target)?;
        self.resolver.used.insert(id.clone());
        let state = &self.resolver.objects.state;
        let view = state
            .service(&id.namespace, &id.name)
            .ok_or_else(|| Problem::new("BackendNotFound", format!("{target} does not exist")))?;
        if let Some(host) = &view.service.external_name {
            self.check_external_name(target, host)?;
            let service = ServiceRef::new(id, Some(TargetPort::Number(number)), false);
            let port = find_port(&service, view).map(|port| Arc::clone(&port.name));
            return Ok((
                self.resolver.references.backend(state, &service),
                port.unwrap_or_default(),
            ));
        }
        let transport =
            if self.route.kind == Kind::UdpRoute { Transport::Udp } else { Transport::Tcp };
        let service = ServiceRef {
            transport,
            ..ServiceRef::new(id, Some(TargetPort::Number(number)), false)
        };
        let Some(port) = find_port(&service, view) else {
            let has_number = view.service.ports.iter().any(|port| port.port == number);
            let reason = if has_number { "UnsupportedProtocol" } else { "BackendNotFound" };
            return Err(Problem::new(reason, format!("{target} has no {transport} port {number}")));
        };
        Ok((self.resolver.references.backend(state, &service), Arc::clone(&port.name)))
    }
}
