//! The objects and statuses of the rows for Gateway API.
//!
//! A row has the Gateway `main`, with the listeners `http` on `<port0>` and `https` on `<port1>`, and
//! may use ports up to `<port9>`. Routes and ListenerSets belong to it by default. In a rule,
//! `to: SERVICE` stands for a single backend. A LoginPolicy belongs to another implementation.

use serde_json::{Value, json};

use crate::backend::SERVICE_PORT;
use crate::table::{Map, Row};

/// `first_port` is the row's `<port0>`.
pub(crate) fn objects(row: &Row, first_port: u16) -> Vec<Value> {
    let mut specs = row.api.clone();
    specs.entry("Gateway main".into()).or_insert_with(|| json!({}));
    specs.extend(row.rules.iter().map(|rules| ("HTTPRoute main".into(), json!({"rules": rules}))));
    specs.into_iter().map(|(title, spec)| object(&title, spec, first_port)).collect()
}

fn object(title: &str, mut spec: Value, first_port: u16) -> Value {
    let (kind, name) = title.split_once(' ').unwrap();
    let tls = json!({"certificateRefs": [{"name": "site"}]});
    let defaults = match kind {
        "Gateway" => json!({"gatewayClassName": "weft", "listeners": [
            {"name": "http", "port": first_port, "protocol": "HTTP"},
            {"name": "https", "port": first_port + 1, "protocol": "HTTPS", "tls": tls},
        ]}),
        "ListenerSet" => json!({"parentRef": {"name": "main"}}),
        _ if kind.ends_with("Route") => json!({"parentRefs": [{"name": "main"}]}),
        _ => json!({}),
    };
    for (field, value) in defaults.as_object().unwrap() {
        spec.as_object_mut().unwrap().entry(field).or_insert_with(|| value.clone());
    }
    for rule in spec.get_mut("rules").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(service) = rule.as_object_mut().unwrap().remove("to") {
            rule["backendRefs"] = json!([{"name": service, "port": SERVICE_PORT}]);
        }
    }
    let metadata = match name.split_once('/') {
        Some((namespace, name)) => json!({"namespace": namespace, "name": name}),
        None => json!({"name": name}),
    };
    let group = if kind == "LoginPolicy" { "example.com" } else { "gateway.networking.k8s.io" };
    json!({"apiVersion": format!("{group}/v1"), "kind": kind, "metadata": metadata, "spec": spec})
}

/// Flattens a report into the form of [`Row::status`]. Names in `namespace` are given without it.
pub(crate) fn statuses(report: &Value, namespace: &str) -> Map {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut all = Map::new();
    let mut add = |title: &str, status: &Value| {
        all.extend(
            status
                .as_object()
                .unwrap()
                .iter()
                .map(|(field, value)| (format!("{title} {field}"), text(value))),
        );
        for condition in status["conditions"].as_array().unwrap() {
            let [kind, status, reason] =
                ["type", "status", "reason"].map(|field| text(&condition[field]));
            all.insert(format!("{title} {kind}"), format!("{status} {reason}"));
        }
    };
    for object in report["gateway_api"].as_array().into_iter().flatten() {
        let title = format!(
            "{} {}",
            text(&object["kind"]),
            text(&object["name"]).replace(&format!("{namespace}/"), "")
        );
        object["parents"].as_array().unwrap().first().inspect(|parent| add(&title, parent));
        add(&title, object);
        for listener in object["listeners"].as_array().unwrap() {
            add(&format!("{title} {}", text(&listener["name"])), listener);
        }
    }
    all
}
