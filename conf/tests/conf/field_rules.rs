//! The boundary values in `field_rules.txt`, each parsed from a file and as an API object.
//!
//! | verdict | API server | from a file | from an API server |
//! |---|---|---|---|
//! | `valid` | accepts | accepted | accepted |
//! | `invalid` | rejects | rejected | |
//! | `warned` | rejects | accepted with a warning, since earlier releases serve it | |
//! | `legacy` | accepts in old objects | rejected | accepted |
//! | `unusable` | accepts | rejected, since it cannot have an effect | accepted |
//! | `unsupported` | accepts | rejected | rejected |

use conf::cluster::ObjectKind;
use conf::cluster::parse::config_map::config_map_of_api;
use conf::cluster::parse::ingress::{HttpObject, class_of_api, ingress_of_api};
use conf::cluster::parse::{
    ApiObject, FieldProblem, ProxyObjects, documents, parse_api, parse_for_proxy,
};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Accepted,
    Warned,
    Rejected,
}

#[test]
fn boundary_values() {
    let lines = include_str!("field_rules.txt").lines();
    let (mut rule, mut failures, mut count) = (Vec::new(), Vec::new(), 0);
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Some(values) = line.strip_prefix("  ") else {
            rule = line.split(" | ").collect();
            continue;
        };
        let [kind, field, template] = rule[..] else { panic!("malformed rule: {rule:?}") };
        let (verdict, values) = values.split_once(' ').expect("values follow the verdict");
        for value in values.split(" | ") {
            let text = manifest(kind, &template.replace('$', &expand(value)));
            if let Err(why) = check(verdict, kind, field, &text) {
                failures.push(format!("{kind} {field}: {verdict} {value}: {why}"));
            }
            count += 1;
        }
    }
    assert!(count > 0 && failures.is_empty(), "{}", failures.join("\n"));
}

fn check(verdict: &str, kind: &str, field: &str, text: &str) -> Result<(), String> {
    let (expected, is_accepted_from_api) = match verdict {
        "valid" => (Outcome::Accepted, Some(true)),
        "invalid" => (Outcome::Rejected, None),
        "warned" => (Outcome::Warned, None),
        "legacy" | "unusable" => (Outcome::Rejected, Some(true)),
        "unsupported" => (Outcome::Rejected, Some(false)),
        _ => panic!("unknown verdict {verdict}"),
    };
    let (outcome, messages) = from_file(text);
    if outcome != expected || messages.iter().any(|message| !message.field.starts_with(field)) {
        return Err(format!("from a file: {outcome:?}: {messages:?}"));
    }
    // Weft watches EndpointSlices instead of Endpoints.
    match is_accepted_from_api.filter(|_| kind != "Endpoints") {
        Some(expected) if accepts_from_api(kind, text) != expected => {
            Err(format!("from an API server: accepted is {}", !expected))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the outcome with the errors or warnings that explain it.
fn from_file(text: &str) -> (Outcome, Vec<FieldProblem>) {
    let (manifests, ProxyObjects { http, config_maps, .. }) = parse_for_proxy(text);
    if let Some(refused) = manifests.refused.first() {
        return (Outcome::Rejected, refused.problems.clone());
    }
    let mut notes = match (manifests.accepted.first(), http.first(), config_maps.first()) {
        (Some(accepted), ..) => accepted.notes.clone(),
        (_, Some(HttpObject::Ingress(ingress)), _) => ingress.notes.to_vec(),
        (_, Some(HttpObject::Class(_)), _) | (.., Some(_)) => Vec::new(),
        (None, None, None) => panic!("ignored: {manifests:?}"),
    };
    notes.retain(|note| note.reason.starts_with("invalid in Kubernetes"));
    (if notes.is_empty() { Outcome::Accepted } else { Outcome::Warned }, notes)
}

fn accepts_from_api(kind: &str, text: &str) -> bool {
    let json = serde_json::to_string(&documents(text)[0]).expect("a document is JSON");
    let object: ApiObject = serde_json::from_str(&json).expect("any JSON is an object");
    match kind {
        "Ingress" => ingress_of_api(&object).is_some_and(|ingress| ingress.problems.is_empty()),
        "IngressClass" => class_of_api(&object).is_some(),
        "ConfigMap" => config_map_of_api(&object).is_some(),
        _ => parse_api(object_kind(kind), &object).is_ok(),
    }
}

fn manifest(kind: &str, fields: &str) -> String {
    let version = match kind {
        "Ingress" | "IngressClass" => "networking.k8s.io/v1",
        "ConfigMap" | "Endpoints" => "v1",
        _ => object_kind(kind).api_version(),
    };
    let name = if fields.starts_with("metadata") { "" } else { "metadata: {name: a}, " };
    format!("{{apiVersion: {version}, kind: {kind}, {name}{fields}}}")
}

fn object_kind(name: &str) -> ObjectKind {
    ObjectKind::ALL.into_iter().find(|kind| kind.as_str() == name).expect("the kind exists")
}

/// Replaces each `<text*N>`, innermost first.
fn expand(value: &str) -> String {
    let Some((head, after)) = value.split_once('>') else { return value.to_owned() };
    let (before, repetition) = head.rsplit_once('<').expect("brackets are balanced");
    let (text, count) = repetition.rsplit_once('*').expect("a repetition has a count");
    let counters = 1..=count.parse::<usize>().expect("the count is a number");
    let repeated: String = match text.contains('@') {
        true => counters.map(|counter| text.replace('@', &counter.to_string())).collect(),
        false => text.repeat(counters.count()),
    };
    expand(&format!("{before}{repeated}{after}"))
}
