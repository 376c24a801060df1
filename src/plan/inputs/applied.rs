//! The conversion of manifest files into objects to store, and of those for display. No I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::applied::{ApplyRequest, ObjectId};
use conf::cluster::gateway::Kind;
use conf::cluster::parse::probe::probes;
use conf::cluster::parse::{Ignored, ProxyObjects, documents, parse, parse_for_proxy};
use conf::cluster::{Change, ClusterState, Object, ObjectKind, ServiceExport, ServiceView};
use overlay::entries::VALUE_LEN_MAX;
use serde_json::{Value, json};

/// What is shown in place of a Secret's value.
const REDACTED: &str = "***";
const SECRET_FIELDS: [&str; 2] = ["data", "stringData"];

/// Maximum number of errors in a response.
const ERRORS_MAX: usize = 20;

/// A valid object of a request.
#[derive(Debug)]
pub struct Submitted {
    pub id: ObjectId,
    /// `None` for a kind that Weft does not use.
    pub object: Option<Value>,
    pub warnings: Vec<String>,
}

pub fn is_namespaced(kind: &str) -> bool {
    let known = ObjectKind::ALL.into_iter().find(|known| known.as_str() == kind);
    known.map_or(!matches!(kind, "IngressClass" | "GatewayClass"), ObjectKind::is_namespaced)
}

/// Returns the identity of an object. `namespace` is the default, which it must not contradict.
pub fn identify(object: &Value, namespace: Option<&str>) -> Result<ObjectId, String> {
    let text = |path| object.pointer(path).and_then(Value::as_str).filter(|text| !text.is_empty());
    let (Some(kind), Some(name)) = (text("/kind"), text("/metadata/name")) else {
        return Err("kind and metadata.name are required".to_owned());
    };
    let namespace = match (text("/metadata/namespace"), namespace) {
        _ if !is_namespaced(kind) => "",
        (Some(own), Some(given)) if own != given => {
            return Err(format!("the object's namespace {own:?} does not match {given:?}"));
        }
        (own, given) => own.or(given).unwrap_or("default"),
    };
    Ok(ObjectId { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() })
}

/// Validates the files of a request. One invalid object rejects them all.
pub fn prepare(request: &ApplyRequest) -> Result<Vec<Submitted>, String> {
    let (mut all, mut errors, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (file, text) in &request.files {
        let refused = parse_for_proxy(text).0.refused;
        let problems = refused.iter().flat_map(|refusal| &refusal.problems);
        errors.extend(problems.map(|problem| format!("{file}:{}: {problem}", problem.line)));
        for document in if refused.is_empty() { documents(text) } else { Vec::new() } {
            match submit(json!(document), request.namespace.as_deref()) {
                Ok(one) if one.object.is_none() || seen.insert(one.id.clone()) => all.push(one),
                Ok(one) => {
                    errors.push(format!("{file}:{}: {} is defined twice", document.line(), one.id));
                }
                Err(why) => errors.push(format!("{file}:{}: {why}", document.line())),
            }
        }
    }
    errors.truncate(ERRORS_MAX);
    match (errors.is_empty(), all.is_empty()) {
        (true, false) => Ok(all),
        (true, true) => Err("the files contain no objects".to_owned()),
        (false, _) => Err(errors.join("\n")),
    }
}

fn submit(mut object: Value, namespace: Option<&str>) -> Result<Submitted, String> {
    let id = identify(&object, namespace)?;
    if !id.namespace.is_empty() {
        object["metadata"]["namespace"] = json!(id.namespace);
    }
    // This is a copy of the whole object, including a Secret's values.
    if let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") {
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    }
    let text = object.to_string();
    let (manifests, ProxyObjects { config_maps, .. }) = parse_for_proxy(&text);
    if let Some(problem) = manifests.refused.iter().flat_map(|refusal| &refusal.problems).next() {
        return Err(problem.to_string());
    }
    if let Some(problem) = manifests.ignored.iter().find_map(Ignored::policy_problem) {
        return Err(problem);
    }
    if let Some(unused) = manifests.ignored.iter().find(|ignored| ignored.pod.is_none()) {
        return Ok(Submitted { id, object: None, warnings: vec![unused.reason.to_string()] });
    }
    if text.len() > VALUE_LEN_MAX {
        let reason = format!("has {} bytes as JSON; the limit is {VALUE_LEN_MAX}", text.len());
        // Large ConfigMaps hold an application's files, and must not block its other objects.
        return match config_maps.is_empty() {
            true => Err(format!("{id} {reason}")),
            false => Ok(Submitted { id, object: None, warnings: vec![reason] }),
        };
    }
    if secret_values(&mut object)
        .any(|(_, value)| value.as_str().is_some_and(|text| text.starts_with(REDACTED)))
    {
        return Err(format!("{id} has redacted values; export it with --show-secrets"));
    }
    let notes =
        manifests.accepted.iter().flat_map(|accepted| &accepted.notes).map(ToString::to_string);
    let warnings =
        notes.chain(probes(&text).into_iter().filter_map(|rule| rule.probe.err())).collect();
    Ok(Submitted { id, object: Some(object), warnings })
}

/// Gives an EgressAddress, a ServiceExport or a Gateway API object the creation time of its stored version, or else
/// `now`. A new object then cannot take the traffic of an older one.
pub fn record_age(object: &mut Value, before: &Value, now: Option<jiff::Timestamp>) {
    let metadata = [before, object].map(|version| &version["metadata"]["creationTimestamp"]);
    let known = metadata.into_iter().find(|time| !time.is_null()).cloned();
    if object["kind"].as_str().is_some_and(|kind| {
        [ObjectKind::EgressAddress.as_str(), ServiceExport::KIND].contains(&kind)
            || Kind::named(kind).is_some()
    }) && let Some(time) = known.or_else(|| Some(format!("{:.3}", now?).into()))
    {
        object["metadata"]["creationTimestamp"] = time;
    }
}

/// Maximum number of warnings about Services whose LoadBalancer IP changes.
const MOVED_SHOWN_MAX: usize = 10;

/// Writes each Service's cluster IPs into its object, so that other Services cannot displace it.
/// Fails if a Service would be rejected, or would take something from another one.
pub fn pin_addresses(all: &mut [Submitted], state: &ClusterState) -> Result<(), String> {
    let mut services = Vec::from_iter(
        all.iter_mut().filter(|submitted| submitted.id.kind == "Service").filter_map(|submitted| {
            Some((&submitted.id, submitted.object.as_mut()?, &mut submitted.warnings))
        }),
    );
    if services.is_empty() {
        return Ok(());
    }
    let (mut trial, mut changes) = (state.clone(), Vec::new());
    for (id, object, _) in &mut services {
        if let Some(known) = state.service(&id.namespace, &id.name) {
            pin(object, &known.cluster_ips[..known.cluster_ips.len().min(1)]);
        }
        let accepted = parse(&object.to_string()).accepted.into_iter();
        changes.extend(
            accepted
                .map(|accepted| accepted.object)
                .filter(|object| matches!(object, Object::Service(_)))
                .map(Change::Set),
        );
    }
    let mut affected = trial.apply(changes).services;
    for (id, object, warnings) in &mut services {
        let Some(view) = trial.service(&id.namespace, &id.name) else { continue };
        if let Some(refused) = &view.refused {
            return Err(format!("{id}: {}: {}", refused.field, refused.reason));
        }
        if let Some(why) = taken_request(view, &trial) {
            return Err(why);
        }
        warnings.extend(
            view.problems.iter().map(|problem| format!("{}: {}", problem.field, problem.reason)),
        );
        affected.remove(&view.service.id);
        pin(object, &view.cluster_ips);
    }
    let mut moved = Vec::new();
    for id in &affected {
        let [Some(before), Some(after)] =
            [state, &trial].map(|state| state.service(&id.namespace, &id.name))
        else {
            continue;
        };
        for lost in
            before.load_balancer_ips.iter().filter(|ip| !after.load_balancer_ips.contains(ip))
        {
            if before.service.requests(*lost) {
                return Err(format!(
                    "Service {id} has requested the LoadBalancer IP {lost}; choose another"
                ));
            }
            moved.push(format!(
                "Service {id} loses its LoadBalancer IP {lost}; see `weft services`"
            ));
        }
    }
    if let Some((_, _, warnings)) = services.first_mut() {
        warnings.extend(moved.into_iter().take(MOVED_SHOWN_MAX));
    }
    let held = |state: &ClusterState, id: &conf::cluster::ObjectName| {
        let view = state.service(&id.namespace, &id.name)?;
        view.refused.is_none().then(|| (view.cluster_ips.clone(), view.node_ports.clone()))
    };
    match affected
        .iter()
        .find(|id| held(state, id).is_some_and(|addresses| Some(addresses) != held(&trial, id)))
    {
        Some(other) => Err(format!(
            "Service {other} would lose its address or node port; set another clusterIP or nodePort"
        )),
        None => Ok(()),
    }
}

/// Describes a LoadBalancer IP that a Service requests, and that another one has.
fn taken_request(view: &ServiceView, state: &ClusterState) -> Option<String> {
    let is_missed =
        |ip: &&IpAddr| view.service.requests(**ip) && !view.load_balancer_ips.contains(ip);
    let mut others = state.services().take_while(|_| !view.problems.is_empty());

    others.find_map(|other| {
        let address = other.load_balancer_ips.iter().find(is_missed)?;
        Some(format!(
            "Service {} has the LoadBalancer IP {address}; choose another",
            other.service.id
        ))
    })
}

/// Sets the cluster IPs of a Service that has none, or adds the second one.
fn pin(service: &mut Value, addresses: &[IpAddr]) {
    let (Some(first), Some(spec)) = (addresses.first(), service.get_mut("spec")) else { return };
    if spec["type"] == "ExternalName" || spec["clusterIPs"][0].is_string() {
        return;
    }
    if spec["clusterIP"].as_str().is_none_or(str::is_empty) {
        spec["clusterIP"] = json!(first);
    }
    if addresses.len() > 1 {
        spec["clusterIPs"] = json!(addresses);
    }
}

/// Iterates over the values of a Secret, each with its field and key.
fn secret_values(object: &mut Value) -> impl Iterator<Item = ([&str; 2], &mut Value)> {
    let is_secret = object["kind"] == "Secret";
    let fields = object.as_object_mut().filter(|_| is_secret).into_iter().flatten();
    fields.filter(|(field, _)| SECRET_FIELDS.contains(&field.as_str())).flat_map(|(field, map)| {
        map.as_object_mut()
            .into_iter()
            .flatten()
            .map(|(key, value)| ([field.as_str(), key.as_str()], value))
    })
}

/// Hides the values of a Secret, and marks those that differ in `before`.
pub fn redacted(mut object: Value, before: Option<&Value>) -> Value {
    for ([field, key], value) in secret_values(&mut object) {
        let is_changed =
            before.is_some_and(|before| !before.is_null() && before[field][key] != *value);
        *value =
            json!(if is_changed { format!("{REDACTED} (changed)") } else { REDACTED.to_owned() });
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepare_config_map(value: &Value) -> Result<Submitted, String> {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"b": value}
        });
        let files = vec![("a.json".to_owned(), object.to_string())];
        Ok(prepare(&ApplyRequest { files, ..ApplyRequest::default() })?.remove(0))
    }

    #[test]
    fn stores_valid_config_maps() {
        let submitted = prepare_config_map(&json!("true")).unwrap();
        assert_eq!(submitted.id.key(), "ConfigMap/default/a");
        assert_eq!(submitted.object.unwrap()["data"], json!({"b": "true"}));
        let error = prepare_config_map(&json!(true)).unwrap_err();
        assert!(error.starts_with("a.json:1: data[b]: Invalid type"), "{error}");
    }

    #[test]
    fn stores_an_egress_address_without_a_namespace_and_with_its_age() {
        let text = "{apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {name: a}, \
                    spec: {addresses: [192.0.2.1], namespaceSelector: {}}}";
        let files = vec![("a.yaml".to_owned(), text.to_owned())];
        let submitted =
            prepare(&ApplyRequest { files, ..ApplyRequest::default() }).unwrap().remove(0);
        let mut object = submitted.object.unwrap();
        record_age(&mut object, &Value::Null, Some(jiff::Timestamp::UNIX_EPOCH));
        assert_eq!(
            object["metadata"],
            json!({"name": "a", "creationTimestamp": "1970-01-01T00:00:00.000Z"})
        );
    }

    #[test]
    fn rejects_only_the_policies_of_other_products_that_restrict_access() {
        let for_route = "{targetRefs: [{kind: HTTPRoute, name: web}]}";
        for (api_version, kind, spec, is_rejected) in [
            ("cilium.io/v2", "CiliumClusterwideNetworkPolicy", "{}", true),
            ("projectcalico.org/v3", "NetworkPolicy", "{}", true),
            ("security.istio.io/v1", "AuthorizationPolicy", "{}", true),
            ("gateway.envoyproxy.io/v1alpha1", "SecurityPolicy", for_route, true),
            ("gateway.envoyproxy.io/v1alpha1", "BackendTrafficPolicy", for_route, false),
            ("policy/v1", "PodDisruptionBudget", "{}", false),
        ] {
            let text = format!(
                "{{apiVersion: {api_version}, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}"
            );
            let files = vec![("a.yaml".to_owned(), text)];

            let error = prepare(&ApplyRequest { files, ..ApplyRequest::default() }).err();
            assert_eq!(error.is_some(), is_rejected, "{kind}: {error:?}");
            assert!(error.is_none_or(|error| error.contains("is not enforced")), "{kind}");
        }
    }

    #[test]
    fn ignores_oversized_config_maps_with_a_warning() {
        let submitted = prepare_config_map(&json!("a".repeat(VALUE_LEN_MAX))).unwrap();
        assert_eq!(submitted.object, None);
        assert!(submitted.warnings[0].contains("the limit is"), "{:?}", submitted.warnings);
    }
}
