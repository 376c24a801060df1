//! The responses of the mock API server.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use rand::RngExt as _;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::store::{Happened, Recorded, Store, World};

const JSON: [(&str, &str); 1] = [("Content-Type", "application/json")];

/// The resource that a request path refers to.
struct Target {
    group: String,
    version: String,
    plural: String,
    namespace: String,
    name: String,
    sub: String,
}

impl Target {
    fn of(path: &str) -> Option<Self> {
        let mut parts = path.trim_matches('/').split('/');
        let group = match parts.next()? {
            "api" => String::new(),
            "apis" => parts.next()?.to_owned(),
            _ => return None,
        };
        let version = parts.next()?.to_owned();
        let rest: Vec<&str> = parts.collect();
        let (namespace, rest) = match &rest[..] {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
            rest => ("", rest),
        };
        let mut rest = rest.iter().map(|part| (*part).to_owned());
        Some(Self {
            group,
            version,
            plural: rest.next()?,
            namespace: namespace.to_owned(),
            name: rest.next().unwrap_or_default(),
            sub: rest.next().unwrap_or_default(),
        })
    }
}

fn status(code: StatusCode, reason: &str, message: &str) -> Value {
    json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": code.as_u16()
    })
}

fn refusal(code: StatusCode, reason: &str, message: &str) -> Response {
    (code, axum::Json(status(code, reason, message))).into_response()
}

pub(super) async fn answer(State(store): State<Store>, request: Request) -> Response {
    let method = request.method().clone();
    let uri = request.uri().clone();
    let token = request.headers().get("authorization").and_then(|value| value.to_str().ok());
    let token = token.and_then(|value| value.strip_prefix("Bearer ")).map(str::to_owned);
    let body = axum::body::to_bytes(request.into_body(), 4 << 20).await.unwrap_or_default();
    let query = |name: &str| {
        let pairs = uri.query().unwrap_or_default().split('&');
        let value = pairs.filter_map(|pair| pair.split_once('=')).find(|(key, _)| *key == name);
        value.map(|(_, value)| value.to_owned()).filter(|value| !value.is_empty())
    };
    if store.lock().is_hidden {
        return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
    }
    if uri.path() == "/version" {
        return axum::Json(json!({"major": "1"})).into_response();
    }
    let Some(target) = Target::of(uri.path()) else {
        return refusal(StatusCode::NOT_FOUND, "NotFound", "no such path");
    };
    let is_watch = query("watch").as_deref() == Some("true");
    let verb = match (&method, target.name.is_empty(), is_watch) {
        (&Method::GET, true, true) => "watch",
        (&Method::GET, true, false) => "list",
        (&Method::GET, false, _) => "get",
        (&Method::POST, ..) => "create",
        (&Method::PUT, ..) => "update",
        (&Method::PATCH, ..) => "patch",
        (&Method::DELETE, ..) => "delete",
        _ => return refusal(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", "no such verb"),
    };
    {
        let mut world = store.lock();
        if world.tokens.as_ref().is_some_and(|known| !token.is_some_and(|it| known.contains(&it))) {
            return refusal(StatusCode::UNAUTHORIZED, "Unauthorized", "Unauthorized");
        }
        let resource = match target.sub.as_str() {
            "" => target.plural.clone(),
            sub => format!("{}/{sub}", target.plural),
        };
        world.requests.push(Recorded {
            verb: verb.to_owned(),
            group: target.group.clone(),
            resource,
            namespace: target.namespace.clone(),
            name: target.name.clone(),
        });
        if world.absent.contains(&target.plural)
            || world.absent.contains(&format!("{}/{}", target.version, target.plural))
        {
            return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
        }
        let probability = world.faults.refuse;
        if world.by_chance(probability) {
            return if world.rng.random_bool(0.5) {
                refusal(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", "etcd has no leader")
            } else {
                let answer = refusal(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests", "slow down");
                ([("Retry-After", "0")], answer).into_response()
            };
        }
    }
    if verb == "list" {
        let mut held = store.lock().held.subscribe();
        if held.wait_for(|held| !held.contains(&target.plural)).await.is_err() {
            return refusal(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable", "it ends");
        }
    }
    match verb {
        "watch" => watch_kind(&store, &target, query("resourceVersion")),
        "list" => list(&store, &target, query("limit"), query("continue")),
        "get" => match store.get(&target.plural, &target.namespace, &target.name) {
            Some(object) => axum::Json(object).into_response(),
            None => refusal(StatusCode::NOT_FOUND, "NotFound", "there is none"),
        },
        "delete" => {
            store.delete(&target.plural, &target.namespace, &target.name);
            StatusCode::OK.into_response()
        }
        // Server-side apply creates a missing object.
        "patch"
            if query("fieldManager").is_some()
                && store.get(&target.plural, &target.namespace, &target.name).is_none() =>
        {
            write(&store, &target, "create", &body)
        }
        _ => write(&store, &target, verb, &body),
    }
}

fn list(store: &Store, target: &Target, limit: Option<String>, from: Option<String>) -> Response {
    let mut world = store.lock();
    let limit = limit.and_then(|limit| limit.parse().ok()).unwrap_or(usize::MAX);
    // Page size does not apply to an unpaginated list.
    let limit = if limit == usize::MAX { limit } else { limit.min(world.chunk_len_max) };
    let (number, offset) = match from {
        Some(from) => {
            let parts = from.split_once("%2D").and_then(|(number, offset)| {
                Some((number.parse::<usize>().ok()?, offset.parse::<usize>().ok()?))
            });
            let probability = world.faults.forget;
            match parts {
                Some(parts) if !world.by_chance(probability) => parts,
                _ => {
                    let text = "The provided continue parameter is too old";
                    return refusal(StatusCode::GONE, "Expired", text);
                }
            }
        }
        None => {
            let of_kind = world.objects.iter().filter(|((kind, namespace, _), _)| {
                *kind == target.plural
                    && (target.namespace.is_empty() || *namespace == target.namespace)
            });
            let items: Vec<Value> = of_kind
                .map(|(_, object)| {
                    let mut object = object.clone();
                    // Items of a typed list omit `kind` and `apiVersion`, unless they are custom resources.
                    if let Some(fields) =
                        object.as_object_mut().filter(|_| !target.group.starts_with("gateway."))
                    {
                        fields.remove("kind");
                        fields.remove("apiVersion");
                    }
                    object
                })
                .collect();
            let version = world.version;
            world.lists.push((version, items));
            (world.lists.len() - 1, 0)
        }
    };
    let (version, items) = &world.lists[number];
    let end = offset.saturating_add(limit).min(items.len());
    let mut meta = json!({"resourceVersion": version.to_string()});
    if end < items.len() {
        meta["continue"] = format!("{number}-{end}").into();
        meta["remainingItemCount"] = (items.len() - end).into();
    }
    let mut body = world.typed(&target.plural, "List");
    body["metadata"] = meta;
    body["items"] = json!(items[offset..end]);
    let mut bytes = body.to_string().into_bytes();
    let probability = world.faults.cut;
    if world.by_chance(probability) {
        let len = world.rng.random_range(1..bytes.len());
        bytes.truncate(len);
        return broken(vec![bytes.into()]);
    }
    (JSON, bytes).into_response()
}

/// A response that is cut short by a connection error.
fn broken(pieces: Vec<Bytes>) -> Response {
    let pieces = pieces.into_iter().map(Ok).chain([Err(std::io::Error::other("cut"))]);
    Body::from_stream(futures_util::stream::iter(pieces)).into_response()
}

fn watch_kind(store: &Store, target: &Target, version: Option<String>) -> Response {
    let mut version: u64 = version.and_then(|version| version.parse().ok()).unwrap_or(0);
    {
        let mut world = store.lock();
        // If the connection broke between two swapped events, resend the earlier one.
        if let Some([earlier, _]) = world.swapped.iter().find(|[_, later]| *later == version) {
            version = earlier - 1;
        }
        let probability = world.faults.forget;
        if version < world.forgotten || world.by_chance(probability) {
            let text = format!("too old resource version: {version} ({})", world.forgotten);
            let gone = status(StatusCode::GONE, "Expired", &text);
            return if world.rng.random_bool(0.5) {
                (StatusCode::GONE, axum::Json(gone)).into_response()
            } else {
                let line = json!({"type": "ERROR", "object": gone}).to_string() + "\n";
                line.into_response()
            };
        }
    }
    let (send, receive) = mpsc::channel::<Result<Bytes, std::io::Error>>(16);
    tokio::spawn(tell(store.clone(), target.plural.clone(), version, send));
    let stream = futures_util::stream::unfold(receive, |mut receive| async move {
        let next: Option<Result<Bytes, std::io::Error>> = receive.recv().await;
        next.map(|next| (next, receive))
    });
    (JSON, Body::from_stream(stream)).into_response()
}

/// How a watch proceeds.
enum Fate {
    Goes,
    Ends,
    Breaks,
}

async fn tell(
    store: Store,
    plural: String,
    mut version: u64,
    send: mpsc::Sender<Result<Bytes, std::io::Error>>,
) {
    let mut changed = store.lock().changed.subscribe();
    let mut told: Vec<String> = Vec::new();
    loop {
        changed.borrow_and_update();
        let (pieces, fate) = {
            let mut world = store.lock();
            let (pieces, fate) = lines(&mut world, &plural, version, &mut told);
            version = world.version;
            (pieces, fate)
        };
        for (ix, piece) in pieces.into_iter().enumerate() {
            if ix > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            if send.send(Ok(piece)).await.is_err() {
                return;
            }
        }
        match fate {
            Fate::Goes => {}
            Fate::Ends => return,
            Fate::Breaks => {
                // The client may have disconnected.
                let _ = send.send(Err(std::io::Error::other("cut"))).await;
                return;
            }
        }
        tokio::select! {
            _ = send.closed() => return,
            more = changed.changed() => if more.is_err() { return },
            () = tokio::time::sleep(Duration::from_millis(200)) => {
                // A real server sends these once a minute.
                let mut object = store.lock().typed(&plural, "");
                object["metadata"] = json!({"resourceVersion": version.to_string(), "creationTimestamp": null});
                object["spec"] = json!({});
                object["status"] = json!({});
                let mark = json!({"type": "BOOKMARK", "object": object});
                if send.send(Ok((mark.to_string() + "\n").into())).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Returns the chunks that a watch receives after a resource version.
fn lines(
    world: &mut World,
    plural: &str,
    version: u64,
    told: &mut Vec<String>,
) -> (Vec<Bytes>, Fate) {
    let faults = world.faults;
    let news: Vec<Happened> = (world.history.iter())
        .filter(|event| event.version > version && event.plural == plural)
        .cloned()
        .collect();
    let mut news = news.iter().map(|Happened { what, object, version, .. }| {
        (json!({"type": what, "object": object}).to_string() + "\n", *version)
    });
    let mut pieces: Vec<Bytes> = Vec::new();
    let mut text = String::new();
    while let Some((first, earlier)) = news.next() {
        if world.by_chance(faults.cut) {
            let len = world.rng.random_range(1..first.len());
            text.push_str(&first[..len]);
            pieces.push(text.into());
            return (pieces, Fate::Breaks);
        }
        if world.by_chance(faults.end) {
            pieces.push(text.into());
            return (pieces, Fate::Ends);
        }
        let second = if world.by_chance(faults.swap) { news.next() } else { None };
        world.swapped.extend(second.as_ref().map(|(_, later)| [earlier, *later]));
        for line in second.map(|(line, _)| line).into_iter().chain([first]) {
            if world.by_chance(faults.slow) {
                let middle = line.len() / 2;
                text.push_str(&line[..middle]);
                pieces.push(std::mem::take(&mut text).into());
                text.push_str(&line[middle..]);
            } else {
                text.push_str(&line);
            }
            told.push(line);
        }
        if world.by_chance(faults.again) {
            let ix = world.rng.random_range(0..told.len());
            text.push_str(&told[ix]);
        }
    }
    if !text.is_empty() {
        pieces.push(text.into());
    }
    (pieces, Fate::Goes)
}

/// Validates an `events.k8s.io/v1` event as Kubernetes 1.36 does
/// (pkg/apis/core/validation/events.go).
fn check_event(target: &Target, event: &Value) -> Result<(), String> {
    if target.plural != "events" {
        return Ok(());
    }
    let text = |field: &str| event[field].as_str().unwrap_or_default();
    for (field, len_max) in [("reportingController", 63 + 254), ("reportingInstance", 128)] {
        if text(field).is_empty() || text(field).len() > len_max {
            return Err(format!("{field}: Required, of at most {len_max} bytes"));
        }
    }
    for field in ["action", "reason"] {
        if text(field).is_empty() || text(field).len() > 128 {
            return Err(format!("{field}: Required, of at most 128 bytes"));
        }
    }
    if text("note").len() > 1024 {
        return Err("note: can have at most 1024 bytes".to_owned());
    }
    if !["Normal", "Warning"].contains(&text("type")) {
        return Err("type: has invalid value".to_owned());
    }
    // A MicroTime.
    let is_time = text("eventTime").len() == "2026-05-04T03:02:01.000000Z".len();
    if !is_time || !text("eventTime").ends_with('Z') {
        return Err("eventTime: Required".to_owned());
    }
    match event["regarding"]["namespace"].as_str().unwrap_or_default() {
        "" if target.namespace == "default" => Ok(()),
        of if !of.is_empty() && of == target.namespace => Ok(()),
        _ => Err("regarding.namespace: does not match event.namespace".to_owned()),
    }
}

fn write(store: &Store, target: &Target, verb: &str, body: &[u8]) -> Response {
    let Ok(mut object) = serde_json::from_slice::<Value>(body) else {
        return refusal(StatusCode::BAD_REQUEST, "BadRequest", "the body is no JSON");
    };
    let mut world = store.lock();
    if verb == "create" {
        if object["metadata"]["name"].is_null() {
            let prefix = object["metadata"]["generateName"].as_str().unwrap_or("x-").to_owned();
            object["metadata"]["name"] = format!("{prefix}{}", world.version).into();
        }
        object["metadata"]["namespace"] = target.namespace.clone().into();
        if let Err(why) = check_event(target, &object) {
            return refusal(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", &why);
        }
        let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let key = (target.plural.clone(), target.namespace.clone(), name);
        if world.objects.contains_key(&key) {
            return refusal(StatusCode::CONFLICT, "AlreadyExists", "it exists already");
        }
        let made = world.set(&target.plural, object);
        return (StatusCode::CREATED, axum::Json(made)).into_response();
    }
    let key = (target.plural.clone(), target.namespace.clone(), target.name.clone());
    let Some(known) = world.objects.get(&key).cloned() else {
        return refusal(StatusCode::NOT_FOUND, "NotFound", "there is none");
    };
    let new = if verb == "patch" {
        let mut new = known;
        merge(&mut new, &object);
        new
    } else {
        if object["metadata"]["resourceVersion"] != known["metadata"]["resourceVersion"] {
            let text = "the object has been modified";
            return refusal(StatusCode::CONFLICT, "Conflict", text);
        }
        object
    };
    axum::Json(world.set(&target.plural, new)).into_response()
}

/// JSON merge patch (RFC 7386), except that conditions merge by type as in a strategic merge patch.
fn merge(into: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        *into = patch.clone();
        return;
    };
    if !into.is_object() {
        *into = json!({});
    }
    for (name, value) in fields {
        match (name.as_str(), value) {
            (_, Value::Null) => {
                if let Some(fields) = into.as_object_mut() {
                    fields.remove(name);
                }
            }
            ("conditions", Value::Array(new)) => {
                let mut all = into[name].as_array().cloned().unwrap_or_default();
                all.retain(|old| new.iter().all(|new| new["type"] != old["type"]));
                all.extend(new.iter().cloned());
                into[name] = Value::Array(all);
            }
            (_, value) => merge(&mut into[name], value),
        }
    }
}
