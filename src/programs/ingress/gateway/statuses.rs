//! Statuses in the form of the API. No I/O.

use std::net::IpAddr;

use conf::cluster::gateway::{GROUP, Kind};
use jiff::Timestamp;
use proxy::translate::gateway::{CONTROLLER, Condition, ListenerStatus, ParentStatus, Status};
use serde_json::{Value, json};

use super::observed::elements;

/// The release of Gateway API that is implemented.
const RELEASE: &str = "v1.6";

/// The features of the conformance suite that are supported, sorted by name.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule \
    Gateway GatewayAddressEmpty GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation \
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayPort8080 GatewayStaticAddresses HTTPRoute \
    HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode \
    HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket HTTPRouteBackendRequestHeaderModification \
    HTTPRouteBackendTimeout HTTPRouteCORS HTTPRouteDestinationPortMatching HTTPRouteHostRewrite \
    HTTPRouteMethodMatching HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect \
    HTTPRoutePathRewrite HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror \
    HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout \
    HTTPRouteResponseHeaderModification HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute \
    TLSRoute TLSRouteModeMixed TLSRouteModeTerminate UDPRoute";

/// The types of condition that this controller writes. It leaves others alone.
const OWN_TYPES: [&str; 8] = [
    "Accepted",
    "Conflicted",
    "InsecureFrontendValidationMode",
    "OverlappingTLSConfig",
    "PartiallyInvalid",
    "Programmed",
    "ResolvedRefs",
    "SupportedVersion",
];

/// The message of a true `Programmed` condition, by which a status is recognized as this controller's.
const SERVED: &str = "served by Weft";

/// Maximum length of a message in characters.
const MESSAGE_LEN_MAX: usize = 4096;

/// What a status depends on besides the compilation.
pub(super) struct Context<'a> {
    pub(super) generation: i64,
    pub(super) now: Timestamp,
    /// The installed release of Gateway API.
    pub(super) release: &'a str,
    /// Why the Gateway's Service cannot be written.
    pub(super) service_error: Option<&'a str>,
    /// The warnings about the object's own fields.
    pub(super) warnings: &'a [String],
}

impl Context<'_> {
    /// Returns the fields of the status to write, or `None` if `current` has them.
    pub(super) fn patch(&self, kind: Kind, status: &Status, current: &Value) -> Option<Value> {
        let wanted = match kind {
            Kind::ReferenceGrant => return None,
            Kind::GatewayClass | Kind::Gateway | Kind::ListenerSet if status.skipped.is_some() => {
                self.released(current)?
            }
            Kind::GatewayClass => self.class(status, current),
            Kind::Gateway => self.gateway(status, current),
            Kind::ListenerSet => self.with_listeners(status, current),
            Kind::BackendTlsPolicy => {
                json!({"ancestors": self.parents(status, ("ancestorRef", 16), &current["ancestors"])})
            }
            Kind::HttpRoute
            | Kind::GrpcRoute
            | Kind::TlsRoute
            | Kind::TcpRoute
            | Kind::UdpRoute => {
                json!({"parents": self.parents(status, ("parentRef", 32), &current["parents"])})
            }
        };
        let has = |(field, value): (&String, &Value)| {
            current[field] == *value || (current[field].is_null() && *value == json!([]))
        };
        (!wanted.as_object()?.iter().all(has)).then_some(wanted)
    }

    /// Returns the status for an object that this controller has served, and no longer does.
    fn released(&self, current: &Value) -> Option<Value> {
        elements(&current["conditions"]).find(|condition| condition["message"] == SERVED)?;
        let conditions = ["Accepted", "Programmed"].map(|kind| {
            json!({
                "type": kind, "status": "Unknown", "reason": "Pending", "message": "Waiting for controller",
                "observedGeneration": self.generation, "lastTransitionTime": format!("{:.0}", self.now),
            })
        });
        Some(
            json!({"conditions": conditions, "listeners": null, "addresses": null, "attachedListenerSets": null}),
        )
    }

    fn class(&self, status: &Status, current: &Value) -> Value {
        let is_supported =
            self.release.strip_prefix(RELEASE).is_some_and(|rest| rest.starts_with('.'));
        let version = Condition {
            kind: "SupportedVersion".into(),
            status: is_supported,
            reason: if is_supported { "SupportedVersion" } else { "UnsupportedVersion" }.into(),
            message: format!(
                "Weft implements {RELEASE}, and the CRDs are of release {:?}",
                self.release
            ),
        };
        let conditions = self.conditions(&[&status.conditions[..], &[version]].concat(), current);
        // These CRDs have another type for the features, and would refuse the whole status.
        if ["v1.0.", "v1.1."].iter().any(|old| self.release.starts_with(old)) {
            return json!({"conditions": conditions});
        }
        let features = Value::from_iter(FEATURES.split(' ').map(|name| json!({"name": name})));
        json!({"conditions": conditions, "supportedFeatures": features})
    }

    fn gateway(&self, status: &Status, current: &Value) -> Value {
        let mut status = status.clone();
        let programmed =
            status.conditions.iter_mut().find(|condition| condition.kind == "Programmed");
        if let Some((condition, error)) = programmed.zip(self.service_error) {
            condition.status = false;
            (condition.reason, condition.message) =
                ("NoResources".into(), format!("cannot write the Gateway's Service: {error}"));
        }
        let address = |value: &String| {
            let kind = if value.parse::<IpAddr>().is_ok() { "IPAddress" } else { "Hostname" };
            json!({"type": kind, "value": value})
        };
        let mut wanted = self.with_listeners(&status, current);
        wanted["addresses"] = status.addresses.iter().take(16).map(address).collect();
        wanted["attachedListenerSets"] = status.attached_listener_sets.into();
        wanted
    }

    fn with_listeners(&self, status: &Status, current: &Value) -> Value {
        let listener = |ListenerStatus { name, attached_routes, supported_kinds, conditions }: &ListenerStatus| {
            let old = elements(&current["listeners"]).find(|old| old["name"] == *name);
            let conditions = Context { warnings: &[], ..*self }.conditions(conditions, old.unwrap_or_default());
            let kinds = Value::from_iter(supported_kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind})));
            json!({"name": name, "attachedRoutes": attached_routes, "supportedKinds": kinds, "conditions": conditions})
        };
        let listeners = Value::from_iter(status.listeners.iter().map(listener));
        json!({"conditions": self.conditions(&status.conditions, current), "listeners": listeners})
    }

    /// `field` holds the reference in each entry, of which the API allows `len_max`.
    fn parents(
        &self,
        status: &Status,
        (field, len_max): (&str, usize),
        current: &Value,
    ) -> Vec<Value> {
        let is_own = |entry: &Value| entry["controllerName"] == CONTROLLER;
        let entry =
            |ParentStatus { kind, namespace, name, section, port, conditions }: &ParentStatus| {
                let fields = [
                    ("group", json!(GROUP)),
                    ("kind", json!(kind)),
                    ("namespace", json!(namespace)),
                    ("name", json!(name)),
                    ("sectionName", json!(section)),
                    ("port", json!(port)),
                ];
                let reference =
                    Value::from_iter(fields.into_iter().filter(|(_, value)| !value.is_null()));
                let old = elements(current).find(|old| is_own(old) && old[field] == reference);
                let conditions = self.conditions(conditions, old.unwrap_or_default());
                json!({field: reference, "controllerName": CONTROLLER, "conditions": conditions})
            };
        let mut all = merge(current, is_own, status.parents.iter().map(entry));
        all.truncate(len_max);
        all
    }

    /// `owner` is the current status, or the part of it that has these conditions.
    fn conditions(&self, wanted: &[Condition], owner: &Value) -> Vec<Value> {
        let current = &owner["conditions"];
        let one = |Condition { kind, status, reason, message }: &Condition| {
            let status = if *status { "True" } else { "False" };
            let old =
                elements(current).find(|old| old["type"] == **kind && old["status"] == status);
            let since = old.map_or_else(
                || format!("{:.0}", self.now).into(),
                |old| old["lastTransitionTime"].clone(),
            );
            let message = match (&**kind, message.as_str()) {
                ("Programmed", "") => SERVED,
                ("Accepted", "") => &self.warnings.join("; "),
                (_, message) => message,
            };
            json!({
                "type": kind, "status": status, "reason": reason, "message": format!("{message:.MESSAGE_LEN_MAX$}"),
                "observedGeneration": self.generation, "lastTransitionTime": since,
            })
        };
        merge(
            current,
            |old| OWN_TYPES.iter().any(|kind| old["type"] == *kind),
            wanted.iter().map(one),
        )
    }
}

/// Replaces this controller's entries of a list. The others keep their places, or two controllers
/// would reorder the list forever.
fn merge(
    current: &Value,
    is_own: impl Fn(&Value) -> bool,
    own: impl Iterator<Item = Value>,
) -> Vec<Value> {
    let own = Vec::from_iter(own);
    let listed = Vec::from_iter(elements(current).filter(|old| is_own(old)));
    if listed.len() == own.len() && own.iter().all(|entry| listed.contains(&entry)) {
        return elements(current).cloned().collect();
    }
    let mut own = own.into_iter();
    let mut all = Vec::from_iter(
        elements(current)
            .filter_map(|old| if is_own(old) { own.next() } else { Some(old.clone()) }),
    );
    all.extend(own);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time is the generation, in seconds.
    fn at(generation: i64) -> Context<'static> {
        let now = Timestamp::from_second(generation).unwrap();
        Context { generation, now, release: "v1.6.1", service_error: None, warnings: &[] }
    }

    fn condition(kind: &'static str, status: bool) -> Vec<Condition> {
        vec![Condition { kind: kind.into(), status, reason: kind.into(), message: String::new() }]
    }

    fn route(is_accepted: bool) -> Status {
        let conditions = condition("Accepted", is_accepted);
        let parent = ParentStatus {
            kind: "Gateway".into(),
            namespace: None,
            name: "a".into(),
            section: None,
            port: None,
            conditions,
        };
        Status { parents: vec![parent], ..Status::default() }
    }

    #[test]
    fn the_transition_time_changes_only_with_the_status() {
        let first = at(1).patch(Kind::HttpRoute, &route(true), &Value::Null).unwrap();
        assert_eq!(
            Context { generation: 1, ..at(2) }.patch(Kind::HttpRoute, &route(true), &first),
            None
        );
        for (is_accepted, time) in [(true, "1970-01-01T00:00:01Z"), (false, "1970-01-01T00:00:02Z")]
        {
            let second = at(2).patch(Kind::HttpRoute, &route(is_accepted), &first).unwrap();
            let condition = &second["parents"][0]["conditions"][0];
            assert_eq!(
                (&condition["observedGeneration"], &condition["lastTransitionTime"]),
                (&json!(2), &json!(time))
            );
        }
    }

    #[test]
    fn entries_of_other_controllers_stay_in_any_order() {
        let foreign = json!({"parents": [{"controllerName": "example.com/other"}]});
        let mut both = at(1).patch(Kind::HttpRoute, &route(true), &foreign).unwrap();
        both["parents"].as_array_mut().unwrap().reverse();
        assert_eq!(at(1).patch(Kind::HttpRoute, &route(true), &both), None);
        assert_eq!(at(2).patch(Kind::HttpRoute, &Status::default(), &both), Some(foreign));
        assert_eq!(at(2).patch(Kind::HttpRoute, &Status::default(), &Value::Null), None);
    }

    #[test]
    fn a_gateway_that_moves_to_another_class_is_reset_once() {
        let served = Status { conditions: condition("Programmed", true), ..Status::default() };
        let served = at(1).patch(Kind::Gateway, &served, &Value::Null).unwrap();
        let skipped = Status { skipped: Some(String::new()), ..Status::default() };
        let reset = at(2).patch(Kind::Gateway, &skipped, &served).unwrap();
        assert_eq!(reset["conditions"][1]["status"], "Unknown");
        assert_eq!(at(3).patch(Kind::Gateway, &skipped, &reset), None);
    }

    #[test]
    fn a_gateway_whose_service_is_refused_is_not_programmed() {
        let served = Status { conditions: condition("Programmed", true), ..Status::default() };
        let patch = Context { service_error: Some("quota"), ..at(1) }.patch(
            Kind::Gateway,
            &served,
            &Value::Null,
        );
        let condition = &patch.unwrap()["conditions"][0];
        assert_eq!([&condition["status"], &condition["reason"]], ["False", "NoResources"]);
    }

    #[test]
    fn the_class_reports_the_release_of_the_crds() {
        assert!(FEATURES.split(' ').is_sorted());
        for (release, expected) in
            [("v1.6.1", "True"), ("v1.60.0", "False"), ("v1.1.0", "False"), ("", "False")]
        {
            let patch = Context { release, ..at(1) }.patch(
                Kind::GatewayClass,
                &Status::default(),
                &Value::Null,
            );
            let patch = patch.unwrap();
            assert_eq!(patch["conditions"][0]["status"], expected, "{release}");
            assert_eq!(patch["supportedFeatures"].is_null(), release == "v1.1.0");
        }
    }
}
