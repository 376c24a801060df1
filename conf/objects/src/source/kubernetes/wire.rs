//! Request paths and response parsing for the Kubernetes API. Performs no I/O.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::reflector::{Failure, Page, Seen, Step};
use super::resource::Resource;
use super::store::{Judged, name_of};
use crate::cluster::ObjectKind;
use crate::cluster::parse::ApiObject;

/// Maximum number of characters kept from a server's error message.
const MESSAGE_LEN_MAX: usize = 500;

/// Returns the path and query for a step, or `None` for [`Step::Wait`].
pub fn request(resource: &Resource, step: &Step) -> Option<String> {
    request_at(resource.path(), step)
}

pub(super) fn request_at(path: String, step: &Step) -> Option<String> {
    let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    match step {
        Step::Wait(_) => None,
        // Omitting resourceVersion requests the latest state, so the cache never goes back in time.
        Step::List { limit: None, from: _ } => Some(path),
        Step::List { limit: Some(limit), from: None } => Some(format!("{path}?limit={limit}")),
        Step::List { limit: Some(limit), from: Some(from) } => {
            Some(format!("{path}?limit={limit}&continue={}", encoded(from)))
        }
        Step::Watch { version, timeout_s } => Some(format!(
            "{path}?watch=true&allowWatchBookmarks=true&resourceVersion={}&timeoutSeconds={timeout_s}",
            encoded(version)
        )),
    }
}

/// Parses a list response.
///
/// # Errors
/// Fails if the body is not a list, for example because it was truncated.
pub fn page(kind: ObjectKind, body: &[u8]) -> Result<Page, Failure> {
    let (items, version, next) = raw_page(body)?;
    let items = items.iter().filter_map(|object| Judged::new(kind, object)).collect();
    Ok(Page { items, version, next })
}

/// Returns the objects of a list response, its resource version and its continue token.
pub(super) fn raw_page(body: &[u8]) -> Result<(Vec<ApiObject>, String, Option<String>), Failure> {
    let List { metadata, items } = serde_json::from_slice(body).map_err(|error| garbled(&error))?;
    Ok((items.unwrap_or_default(), metadata.version, metadata.next.filter(|next| !next.is_empty())))
}

/// Parses one line of a watch. Returns `None` for unknown event types.
///
/// # Errors
/// Fails if the line is an error event or is malformed.
pub fn event(kind: ObjectKind, line: &[u8]) -> Result<Option<Seen>, Failure> {
    let (what, object) = raw_event(line)?;
    let version = object.version().to_owned();
    Ok(match what.as_str() {
        "ADDED" | "MODIFIED" => Judged::new(kind, &object).map(|judged| Seen::Set(judged, version)),
        "DELETED" => name_of(&object).map(|name| Seen::Deleted(name, version)),
        "BOOKMARK" => Some(Seen::Bookmark(version)),
        _ => None,
    })
}

/// Returns the type and the object of a watch event that is not an error.
pub(super) fn raw_event(line: &[u8]) -> Result<(String, ApiObject), Failure> {
    let Event { what, object } = serde_json::from_slice(line).map_err(|error| garbled(&error))?;
    if what == "ERROR" {
        let code = object.number("code").and_then(|code| u16::try_from(code).ok());
        return Err(failure_of(code.unwrap_or(500), None, &object));
    }
    Ok((what, object))
}

/// Classifies an error response. `body` is a `Status` object unless it comes from a proxy.
pub fn failure(status: u16, retry_after: Option<Duration>, body: &[u8]) -> Failure {
    match serde_json::from_slice::<ApiObject>(body) {
        Ok(object) => failure_of(status, retry_after, &object),
        Err(_) if status == 410 => Failure::Expired,
        Err(_) if status == 404 => Failure::NotServed,
        Err(_) => Failure::Refused { status, message: format!("status {status}"), retry_after },
    }
}

/// Whether `body` is a `Status` object with the code 404.
pub(super) fn is_not_found(body: &[u8]) -> bool {
    serde_json::from_slice::<ApiObject>(body).is_ok_and(|status| status.number("code") == Some(404))
}

fn failure_of(status: u16, retry_after: Option<Duration>, object: &ApiObject) -> Failure {
    let message: String = object.text("message").chars().take(MESSAGE_LEN_MAX).collect();
    match (status, object.text("reason")) {
        (410, _) | (_, "Expired" | "Gone") => Failure::Expired,
        // The server was restored to an earlier state and timed out waiting for this version.
        (_, "Timeout") if message.contains("Too large resource version") => Failure::Expired,
        (404, _) => Failure::NotServed,
        (_, reason) => {
            let message = match (message.as_str(), reason) {
                ("", "") => format!("status {status}"),
                ("", reason) => format!("status {status}, {reason}"),
                (message, _) => format!("status {status}, {message}"),
            };
            Failure::Refused { status, message, retry_after }
        }
    }
}

fn garbled(error: &serde_json::Error) -> Failure {
    Failure::Unreachable(format!("cannot parse response: {error}"))
}

#[derive(Deserialize)]
struct List {
    metadata: ListMeta,
    items: Option<Vec<ApiObject>>,
}

#[derive(Deserialize)]
struct ListMeta {
    #[serde(rename = "resourceVersion", default)]
    version: String,
    #[serde(rename = "continue", default)]
    next: Option<String>,
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    what: String,
    object: ApiObject,
}

#[cfg(test)]
mod tests {
    use super::super::resource::WATCHED;
    use super::*;

    #[test]
    fn classifies_error_responses() {
        let status = |code: u16, reason: &str, message: &str| {
            format!(
                r#"{{"kind":"Status","apiVersion":"v1","metadata":{{}},"status":"Failure","message":"{message}","reason":"{reason}","code":{code}}}"#
            )
        };
        let expired = status(410, "Expired", "too old resource version: 1 (2)");
        assert_eq!(failure(410, None, expired.as_bytes()), Failure::Expired);
        assert_eq!(failure(410, None, b"<html>"), Failure::Expired);
        assert_eq!(failure(404, None, b"404 page not found"), Failure::NotServed);
        let line = format!(r#"{{"type":"ERROR","object":{expired}}}"#);
        assert_eq!(event(ObjectKind::Pod, line.as_bytes()).unwrap_err(), Failure::Expired);
        let set_back = status(504, "Timeout", "Too large resource version: 9, current: 5");
        assert_eq!(failure(504, None, set_back.as_bytes()), Failure::Expired);
        let Failure::Refused { status: 403, message, .. } =
            failure(403, None, status(403, "Forbidden", "pods is forbidden").as_bytes())
        else {
            panic!("expected status 403");
        };
        assert_eq!(message, "status 403, pods is forbidden");
    }

    #[test]
    fn builds_request_paths() {
        let pods = WATCHED.iter().find(|resource| resource.kind == ObjectKind::Pod).unwrap();
        let list = |from: Option<&str>| Step::List { limit: Some(2), from: from.map(Into::into) };
        assert_eq!(request(pods, &list(None)).unwrap(), "/api/v1/pods?limit=2");
        let next = request(pods, &list(Some("a=&b"))).unwrap();
        assert_eq!(next, "/api/v1/pods?limit=2&continue=a%3D%26b");
        let watch = Step::Watch { version: "7".into(), timeout_s: 300 };
        assert_eq!(
            request(pods, &watch).unwrap(),
            "/api/v1/pods?watch=true&allowWatchBookmarks=true&resourceVersion=7&timeoutSeconds=300"
        );
    }

    #[test]
    fn rejects_malformed_events_and_skips_unknown_types() {
        let cut = br#"{"type":"ADDED","object":{"metadata":{"name":"a"#;
        assert!(matches!(event(ObjectKind::Pod, cut), Err(Failure::Unreachable(_))));
        let unknown = br#"{"type":"RENAMED","object":{"metadata":{"name":"a"}}}"#;
        assert!(event(ObjectKind::Pod, unknown).unwrap().is_none());
        assert!(page(ObjectKind::Pod, br#"{"kind":"PodList","items":["#).is_err());
        let empty = page(ObjectKind::Pod, br#"{"metadata":{"resourceVersion":"3"},"items":null}"#);
        assert_eq!(empty.unwrap().version, "3");
    }
}
